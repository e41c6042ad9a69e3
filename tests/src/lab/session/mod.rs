//! Runs the console blocks of a page of the manual on three machines, and compares their output with the page.
//! With `UPDATE_PAGES` set, it writes the output into the page instead.

mod output;
pub mod page;
mod terminal;

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};

use self::page::{Host, Prompted, Step};
use self::terminal::{Outcome, Terminal};
use super::installation::install_package;
use super::machines::{Machines, NODES};
use super::network::Port;
use super::{Nodes as _, clock};

const TOP: &str = "xbeat top";
/// Commands that change nothing. They are repeated until the cluster has reached the state that the page shows.
const QUERIES: [&str; 11] = [
    TOP,
    "xbeat status",
    "xbeat why",
    "xbeat clients",
    "xbeat tune",
    "xbeat doctor",
    "xbeat check",
    "curl ",
    "ip ",
    "cat /",
    "journalctl ",
];
/// For how long a query is repeated before its output replaces that of the page.
const SETTLING_TIME: Duration = Duration::from_secs(6);
const ENVIRONMENT: [&str; 7] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/root",
    "LANG=C.UTF-8",
    "TERM=dumb",
    "NO_COLOR=1",
    "PAGER=cat",
    "SYSTEMD_PAGER=",
];
const TOKEN_BEGIN: &str = "-----BEGIN XBEAT TOKEN-----";
const TOKEN_END: &str = "-----END XBEAT TOKEN-----";
const HOSTS: &str = "127.0.0.1 localhost\n10.0.0.1 alpha\n10.0.0.2 beta\n10.0.0.3 gamma\n10.0.0.4 client\n";
/// Every node gets the same key for root, and accepts it.
const MAKE_SSH_KEY: &str = "test -x /usr/sbin/sshd || exit 0
ssh-keygen -q -t ed25519 -N '' -f /tmp/key; cat /tmp/key";
const INSTALL_SSH_KEY: &str = r#"test -x /usr/sbin/sshd || exit 0
rm -rf /root/.ssh; mkdir -m 700 /root/.ssh; cd /root/.ssh; umask 077
echo "$0" >id_ed25519; ssh-keygen -y -f id_ed25519 >authorized_keys
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >config"#;
const START_SSHD: &str = "test -x /usr/sbin/sshd || exit 0; mkdir -p /run/sshd; systemctl start ssh";
/// The quick start's first command.
const INIT: &str = "xbeat init alpha beta --witness gamma --address 10.0.0.100/24 --no-wait";

struct Session {
    machines: Machines,
    /// What the last `xbeat init` or `xbeat token` has printed.
    token: String,
    is_updating: bool,
}

/// Runs all sessions of a page.
pub fn run(path: &Path) -> Result<()> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let steps = page::steps(&text)?;
    ensure!(!steps.is_empty(), "{} has no session", path.display());
    let is_updating = env::var_os("UPDATE_PAGES").is_some();
    let mut changes = Vec::new();
    let result = run_steps(&steps, is_updating, &mut changes);
    if is_updating && !changes.is_empty() {
        ensure!(fs::read_to_string(path)? == text, "{} was edited during the run", path.display());
        fs::write(path, rewrite(&text, changes))?;
    }
    result.with_context(|| path.display().to_string())
}

/// Collects the commands whose output differs from the page, with their real output.
type Changes<'a> = Vec<(&'a Prompted, Vec<String>)>;

fn run_steps<'a>(steps: &'a [Step], is_updating: bool, changes: &mut Changes<'a>) -> Result<()> {
    for steps in steps.chunk_by(|_, next| !matches!(next, Step::Start { .. })) {
        let Some((&Step::Start { image, has_cluster }, steps)) = steps.split_first() else {
            bail!("no session has started")
        };
        let mut session = Session::start(image, is_updating)?;
        if has_cluster {
            session.create_cluster()?;
        }
        steps.iter().try_for_each(|step| session.take(step, changes))?;
    }
    Ok(())
}

fn rewrite(text: &str, mut changes: Changes<'_>) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    changes.sort_by_key(|(prompted, _)| prompted.lines.start);
    for (prompted, output) in changes.into_iter().rev() {
        let indent = " ".repeat(prompted.indent);
        let output = omit_tokens(output);
        let indented = output.iter().map(|line| format!("{indent}{line}").trim_end().to_owned());
        lines.splice(prompted.lines.clone(), indented);
    }
    lines.join("\n") + "\n"
}

/// Replaces each join token by an ellipsis, since it contains a key.
fn omit_tokens(output: Vec<String>) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    let mut is_in_token = false;
    for line in output {
        is_in_token &= line != TOKEN_END;
        if line == TOKEN_BEGIN {
            is_in_token = true;
            kept.extend([line, "...".to_owned()]);
        } else if !is_in_token {
            kept.push(line);
        }
    }
    kept
}

impl Session {
    fn start(image: &'static str, is_updating: bool) -> Result<Self> {
        let machines = Machines::boot_all([Some(image); 3])?;
        let key = machines.sh(0, MAKE_SSH_KEY)?;
        for machine in machines.running() {
            machine.write("/etc/hosts", HOSTS)?;
            machine.exec(&["sh", "-ec", INSTALL_SSH_KEY, &key])?;
            install_package(machine)?;
        }
        let session = Self { machines, token: String::new(), is_updating };
        session.readdress(NODES.len())?;
        (0..NODES.len()).try_for_each(|node| session.connect(node))?;
        Ok(session)
    }

    /// Gives a host the manual's address in place of the lab's.
    fn readdress(&self, host: usize) -> Result<()> {
        let interface = Port { host, bridge: 0 }.interface();
        let commands =
            format!("addr flush dev {interface}\naddr add 10.0.0.{}/24 brd + dev {interface}", host + 1);
        self.machines.host(host)?.ip(&commands)
    }

    fn connect(&self, node: usize) -> Result<()> {
        self.readdress(node)?;
        self.machines.sh(node, START_SSHD).map(drop)
    }

    fn create_cluster(&mut self) -> Result<()> {
        self.token = self.machines.sh(0, INIT)?;
        for node in 1..NODES.len() {
            self.machines.sh(node, &format!("xbeat join --no-wait <<'END'\n{}\nEND", self.token))?;
        }
        self.machines.move_all_to(0)?;
        self.wait_until_well()
    }

    fn wait_until_well(&self) -> Result<()> {
        let first_line = || self.machines.sh(0, "xbeat status | head -n 1");
        let waited = clock::wait_until("a healthy cluster", || Ok(first_line()?.ends_with("all is well")));
        waited.with_context(|| format!("{:#?}", self.machines.status(0).map(|status| status.problems)))
    }

    fn take<'a>(&mut self, step: &'a Step, changes: &mut Changes<'a>) -> Result<()> {
        match step {
            Step::Start { .. } => bail!("the session has already started"),
            Step::Hidden { host, command, is_repeated } => {
                let timeout = if *is_repeated { clock::TIMEOUT } else { Duration::ZERO };
                let outcome = self.repeat(*host, command, timeout, |outcome| outcome.is_success)?;
                ensure!(outcome.is_success, "`{command}` failed:\n{}", outcome.lines.join("\n"));
                self.remember_token(&outcome.lines);
                Ok(())
            }
            Step::Ready => self.wait_until_well(),
            Step::File { nodes, path, text, is_appended } => nodes.iter().try_for_each(|node| {
                let machine = self.machines.get(*node)?;
                let old = if *is_appended { fs::read_to_string(machine.path(path))? } else { String::new() };
                machine.write(path, &(old + text))
            }),
            Step::PowerOff(node) => self.machines.cut_power(*node).map(drop),
            Step::Boot(node) => {
                self.machines.boot(*node)?;
                self.connect(*node)?;
                // These machines boot only to `basic.target`.
                let start = "! systemctl -q is-enabled xbeat || systemctl start --no-block xbeat";
                self.machines.sh(*node, start).map(drop)
            }
            Step::Isolate(node) => self.machines.isolate(*node).map(drop),
            Step::Rejoin => self.machines.rejoin(),
            Step::Block(commands) => self.run_block(commands, changes),
        }
    }

    fn run_block<'a>(&mut self, commands: &'a [Prompted], changes: &mut Changes<'a>) -> Result<()> {
        // `init` and `join` wait until all nodes have joined, so they run side by side.
        let is_setup = |prompted: &Prompted| {
            ["xbeat init", "xbeat join"].iter().any(|name| prompted.command.starts_with(name))
        };
        for commands in
            commands.chunk_by(|first, next| is_setup(first) && next.command.starts_with("xbeat join"))
        {
            let outcomes = match commands {
                [prompted] => vec![self.run_command(prompted)?],
                _ => self.run_together(commands)?,
            };
            for (prompted, outcome) in commands.iter().zip(outcomes) {
                self.remember_token(&outcome.lines);
                self.compare(prompted, outcome, changes)?;
            }
        }
        Ok(())
    }

    fn run_command(&self, prompted: &Prompted) -> Result<Outcome> {
        let Prompted { host, command, output, .. } = prompted;
        let is_change =
            command.contains(['>', ';']) || command.contains(" add ") || command.contains(" set ");
        let is_query = QUERIES.iter().any(|query| command.starts_with(query)) && !is_change;
        let timeout = match (is_query, self.is_updating) {
            (false, _) => Duration::ZERO,
            (true, true) => SETTLING_TIME,
            (true, false) => clock::TIMEOUT,
        };
        self.repeat(*host, command, timeout, |outcome| output::matches(output, &outcome.lines))
    }

    fn run_together(&mut self, commands: &[Prompted]) -> Result<Vec<Outcome>> {
        let mut terminals = Vec::new();
        for Prompted { host, command, .. } in commands {
            let mut terminal = Terminal::start(self.shell(*host, command)?, &self.token)?;
            self.remember_token(&terminal.wait_for_text(TOKEN_END)?);
            terminals.push(terminal);
        }
        // If joining fails, the last node has the error, while the first one only waits.
        let mut outcomes = terminals.into_iter().rev().map(Terminal::finish).collect::<Result<Vec<_>>>()?;
        outcomes.reverse();
        Ok(outcomes)
    }

    /// Runs a command until its outcome is the expected one, or `timeout` has passed.
    fn repeat(
        &self,
        host: Host,
        command: &str,
        timeout: Duration,
        is_expected: impl Fn(&Outcome) -> bool,
    ) -> Result<Outcome> {
        let end_ns = clock::now_ns() + clock::ns(timeout);
        loop {
            let shell = self.shell(host, command)?;
            let outcome = if command == TOP {
                Terminal::screenshot(shell)
            } else {
                Terminal::start(shell, &self.token)?.finish()
            };
            let outcome = outcome.with_context(|| command.to_owned())?;
            if is_expected(&outcome) || clock::now_ns() >= end_ns {
                return Ok(outcome);
            }
            clock::pause(Duration::from_millis(300))?;
        }
    }

    fn shell(&self, host: Host, command: &str) -> Result<Command> {
        let mut shell = match host {
            Host::Node(node) => self.machines.get(node)?.command(&["env", "-C", "/root"]),
            Host::Client => self.machines.client()?.command("env"),
        };
        shell.arg("-i").args(ENVIRONMENT).args(["bash", "-c", command]);
        Ok(shell)
    }

    fn remember_token(&mut self, lines: &[String]) {
        let position = |marker| lines.iter().position(|line| line == marker);
        if let Some(token) =
            position(TOKEN_BEGIN).zip(position(TOKEN_END)).and_then(|(begin, end)| lines.get(begin..=end))
        {
            self.token = token.join("\n");
        }
    }

    fn compare<'a>(&self, prompted: &'a Prompted, outcome: Outcome, changes: &mut Changes<'a>) -> Result<()> {
        let Prompted { command, output: shown, lines, .. } = prompted;
        let real = outcome.lines.join("\n");
        eprintln!("# {command}\n{real}");
        if output::matches(shown, &outcome.lines) {
            ensure!(outcome.is_success || output::shows_text(shown), "`{command}` failed:\n{real}");
            return Ok(());
        }
        ensure!(
            self.is_updating,
            "line {}: `{command}` printed\n{real}\n\nbut the page shows\n{}\n\nUPDATE_PAGES=1 rewrites it",
            lines.start,
            shown.join("\n")
        );
        changes.push((prompted, outcome.lines));
        Ok(())
    }
}
