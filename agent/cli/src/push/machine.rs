//! A node's files and agent. New files lie beside the old ones until the agent reads them, and the old ones beside the new until all nodes are well.

use std::path::Path;

use agent_api::status::Status;
use agent_config::shell::shell_word;
use agent_config::text;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::CONFIG;
use crate::print::{self, Exit, Failure};
use crate::push::shell::{Answer, Shell};

/// How often a node tries to go back to its old configuration. Where several do so at once, one may have to wait for the others.
const ATTEMPTS: u32 = 6;
/// What a shell says of a program that is not there.
const NOT_FOUND: i32 = 127;
const ALLOW: &str = "mend that, or push with --allow-missing";
/// Lies beside the configuration.
const LOCK: &str = ".push.lock";

pub(super) struct Machine {
    pub(super) name: String,
    shell: Shell,
    /// Runs `xbeat` there.
    program: String,
    /// The path of the configuration, the same on every node.
    config: String,
    /// The configuration that it has.
    pub(super) text: Option<String>,
    /// How the cluster is before this node reads new files. `None` if no agent runs.
    pub(super) before: Option<Box<Status>>,
    /// Files whose new version lies beside them.
    staged: Vec<String>,
    has_new_keys: bool,
    /// Whether the node can go back, although somebody has written over the old configuration there.
    pub(super) may_return: bool,
    /// Commands that put back what was changed, in the order of the changes.
    undo: Vec<String>,
    /// Copies of the old files, as words for the shell.
    copies: Vec<String>,
}

impl Machine {
    /// Reads what the node has.
    pub(super) fn new(name: &str, shell: Shell, program: String, config: &str) -> Result<Self, Failure> {
        let mut machine = Self {
            name: name.to_owned(),
            shell,
            program,
            config: config.to_owned(),
            text: None,
            before: None,
            staged: Vec::new(),
            has_new_keys: false,
            may_return: false,
            undo: Vec::new(),
            copies: Vec::new(),
        };
        let bytes = machine.read(config)?;
        machine.text = bytes.map(|bytes| text::decode(&bytes, text::NO_TEXT));
        machine.look()?;
        Ok(machine)
    }

    /// Remembers how the cluster is.
    pub(super) fn look(&mut self) -> Result<(), Failure> {
        self.before = self.status()?;
        Ok(())
    }

    pub(super) fn failed(&self, why: &str) -> Failure {
        Failure::new(Exit::No, format!("{}: {why}", self.name))
    }

    /// Whoever reads this may go away without stopping anything in the middle.
    fn tell(&self, said: &str) {
        print::err(&said.lines().map(|line| format!("{}: {line}\n", self.name)).collect::<String>());
    }

    fn run(&mut self, command: &str) -> Result<Answer, Failure> {
        self.shell.run(command).map_err(|_| self.failed("the connection has ended"))
    }

    /// What a command says that must succeed.
    fn ask(&mut self, command: &str) -> Result<String, Failure> {
        let Answer { code, text } = self.run(command)?;
        let said = String::from_utf8_lossy(&text).trim().to_owned();
        match code {
            0 => Ok(said),
            code if said.is_empty() => Err(self.failed(&format!("exit code {code}"))),
            _ => Err(self.failed(said.trim_start_matches("xbeat: "))),
        }
    }

    /// `None` if there is no such file.
    pub(super) fn read(&mut self, file: &str) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
        let file = shell_word(file);
        let Answer { code, text } = self.run(&format!("test -e {file} && cat {file}"))?;
        let text = Zeroizing::new(text);
        match code {
            0 => Ok(Some(text)),
            _ if text.is_empty() => Ok(None),
            _ => Err(self.failed(&String::from_utf8_lossy(&text))),
        }
    }

    /// Tells files apart whose text nobody may see. `None` if there is no such file.
    pub(super) fn hash(&mut self, file: &str) -> Result<Option<String>, Failure> {
        if !self.has("-e", file)? {
            return Ok(None);
        }
        self.ask(&format!("sha256sum <{}", shell_word(file))).map(Some)
    }

    /// When the configuration there was last changed, in seconds since 1970.
    pub(super) fn changed_at(&mut self) -> Result<u64, Failure> {
        let said = self.ask(&format!("stat -Lc %Y {}", shell_word(&self.config)))?;
        said.parse().map_err(|_| self.failed(&said))
    }

    /// Who may read a file there.
    pub(super) fn mode(&mut self, file: &str) -> Result<u32, Failure> {
        let said = self.ask(&format!("stat -Lc %a {}", shell_word(file)))?;
        u32::from_str_radix(&said, 8).map_err(|_| self.failed(&said))
    }

    /// `None` if no agent runs.
    pub(super) fn status(&mut self) -> Result<Option<Box<Status>>, Failure> {
        let command = format!("{} status --json --config {}", self.program, shell_word(&self.config));
        let Answer { code, text } = self.run(&command)?;
        if code == NOT_FOUND {
            return Err(self.failed("xbeat is not installed there"));
        } else if [Exit::NotRunning as i32, Exit::Configuration as i32].contains(&code) {
            return Ok(None);
        }
        // There may be notes before it.
        let last = text.rsplit(|byte| *byte == b'\n').find(|line| !line.is_empty()).unwrap_or_default();
        let said = || self.failed(String::from_utf8_lossy(last).trim_start_matches("xbeat: "));
        serde_json::from_slice(last).map(Some).map_err(|_| said())
    }

    /// Keeps others from pushing to this node until the connection ends. Nobody but root can open the file, so nobody else can lock it.
    pub(super) fn lock(&mut self) -> Result<(), Failure> {
        let directory = Path::new(&self.config).parent().unwrap_or(Path::new("/"));
        let (directory, lock) = (shell_word(directory.display()), shell_word(directory.join(LOCK).display()));
        let make = format!("mkdir -p {directory} && (umask 077; : >>{lock}) && chmod 600 {lock}");
        let Answer { code, text } = self.run(&format!("{make} && exec 9<{lock} && flock -n 9"))?;
        match code {
            0 => Ok(()),
            _ if text.is_empty() => Err(self.failed("somebody else is pushing to it: try again afterwards")),
            _ => Err(self.failed(String::from_utf8_lossy(&text).trim())),
        }
    }

    /// Makes a change after the shell has learned how to undo it.
    fn change(&mut self, command: &str, undo: String) -> Result<(), Failure> {
        self.undo.push(undo);
        self.ask(&format!("undo={}; {command}", shell_word(self.undo_all()))).map(drop)
    }

    /// The last command ends the shell, with an error if something could not be undone.
    fn undo_all(&self) -> String {
        let steps: String = self.undo.iter().rev().map(|step| format!("{step} || failed=1; ")).collect();
        format!("{steps}exit ${{failed:-0}}")
    }

    /// Writes a file beside the present one, `FILE.pushed`, with the same owner, and open to nobody whom `mode` or the present one keeps out; `FILE.old`
    /// is a copy of the present one. What was not there gets its place at once: no agent uses it, and `check` looks for it there.
    pub(super) fn stage(&mut self, file: &str, text: &[u8], mode: u32) -> Result<(), Failure> {
        let ([new, old], name) = (beside(file), shell_word(file));
        if self.has("-h", file)? {
            return Err(self.failed(&format!("{file} is a link: put the file itself there")));
        }
        let is_there = self.has("-e", file)?;
        let prepare = if is_there {
            let mode = mode & self.mode(file)?;
            format!("cp -p {name} {old} && cp -p {name} {new} && chmod {mode:o} {new}")
        } else {
            format!("(umask 077; : >{new}) && chmod {mode:o} {new}")
        };
        self.copies.push(old.clone());
        self.change(&format!("rm -f {new} {old} && {prepare}"), format!("rm -f {new} {old}"))?;
        self.ask(&write(text, &new))?;
        if is_there {
            self.staged.push(file.to_owned());
            return Ok(());
        }
        self.change(&format!("mv -f {new} {name}"), format!("rm -f {name}"))
    }

    /// Whether a test of `test` is true of a file.
    fn has(&mut self, test: &str, file: &str) -> Result<bool, Failure> {
        Ok(self.run(&format!("test {test} {}", shell_word(file)))?.code == 0)
    }

    /// Gives the node other keys at once: `check` reads them where they belong, the agent not before it is told to.
    pub(super) fn replace_keys(&mut self, file: &str, text: &[u8], mode: u32) -> Result<(), Failure> {
        self.stage(file, text, mode)?;
        self.has_new_keys = true;
        self.put()
    }

    /// Has `xbeat` there judge the configuration that it is to have. `may_lack`: the node need not have all that the configuration names.
    pub(super) fn check(&mut self, may_lack: bool) -> Result<(), Failure> {
        let [new, _] = beside(&self.config);
        let file = if self.staged.contains(&self.config) { new } else { shell_word(&self.config) };
        let command = |option| format!("{} check{option} --config {file}", self.program);
        let (complete, plain) = (command(" --complete"), command(""));
        let mut answer = self.run(&complete)?;
        if answer.code == Exit::Usage as i32 {
            // An earlier release only warns of what the node lacks.
            answer = self.run(&plain)?;
        }
        let Answer { code, text } = answer;
        let said = String::from_utf8_lossy(&text).replace(&format!("{}.pushed", self.config), &self.config);
        let of = |kind: &str| said.lines().filter(|line| line.contains(kind)).collect::<Vec<_>>().join("\n");
        let mistakes = of(": error: ");
        let wrong = if mistakes.is_empty() { said.trim() } else { &mistakes };
        let is_lack = code == Exit::No as i32;
        if code == 0 || is_lack && may_lack {
            self.tell(&if code == 0 { of(": warning: ") } else { wrong.to_owned() });
            Ok(())
        } else if is_lack {
            Err(self.failed(&format!("the configuration does not work there:\n{wrong}\n{ALLOW}")))
        } else {
            Err(self.failed(&format!("`xbeat check` refuses the configuration there:\n{wrong}")))
        }
    }

    /// Puts the new files in the places of the old ones, each whole.
    pub(super) fn put(&mut self) -> Result<(), Failure> {
        for file in std::mem::take(&mut self.staged) {
            let ([new, old], file) = (beside(&file), shell_word(&file));
            self.change(&format!("mv -f {new} {file}"), format!("mv -f {old} {file}"))?;
        }
        Ok(())
    }

    /// Has the agent read the new files.
    pub(super) fn take_up(&mut self) -> Result<(), Failure> {
        let (reload, again) = self.reload();
        // With an old key it hears nobody, and then its agent reads nothing but keys.
        let was_deaf = self.has_new_keys && self.before.as_ref().is_some_and(|status| !status.quorum);
        if was_deaf {
            self.run(&reload)?;
        }
        self.put()?;
        // With a broken file, nobody could ask the agent before.
        if self.before.is_none() && self.status()?.is_none() {
            self.enable();
            self.tell("no agent runs there. `systemctl enable --now xbeat` starts it");
            return Ok(());
        }
        if !self.undo.is_empty() {
            // Undone is the last change first, so this comes when all files are back.
            self.undo.insert(0, again.clone());
            self.ask(&format!("undo={}", shell_word(self.undo_all())))?;
        }
        let said = self.ask(if was_deaf { &again } else { &reload })?;
        self.tell(&said);
        Ok(())
    }

    /// The command with which the agent reads its files, and one that repeats it if it fails.
    fn reload(&self) -> (String, String) {
        let reload = format!("{} reload --config {}", self.program, shell_word(&self.config));
        let again = format!(
            "(try=0; until said=$({reload} 2>&1); do try=$((try + 1)); \
             test $try -lt {ATTEMPTS} || {{ echo \"$said\"; exit 1; }}; sleep $try; done; echo \"$said\")"
        );
        (reload, again)
    }

    /// A new node is to start at its next boot. One that had a configuration may be switched off on purpose.
    fn enable(&mut self) {
        if self.text.is_some() || self.config != CONFIG {
            return;
        }
        let command = |verb| format!("test ! -d /run/systemd/system || systemctl {verb} --quiet xbeat");
        if let Err(failure) = self.change(&command("enable"), command("disable")) {
            // Somebody may have installed only the program.
            self.tell(&format!("it does not start at boot: {}", &*failure.text));
        }
    }

    /// Lets this node go back to what its agent had before. Somebody has written the new configuration over that, and finds it in `FILE.new` then.
    pub(super) fn allow_return(&mut self, before: &str) -> Result<(), Failure> {
        let ([_, old], file) = (beside(&self.config), shell_word(&self.config));
        let new = shell_word(format!("{}.new", self.config));
        self.copies.push(old.clone());
        self.change(&format!("rm -f {old} && cp -p {file} {old}"), format!("rm -f {old}"))?;
        self.ask(&write(before.as_bytes(), &old))?;
        self.undo = vec![self.reload().1, format!("mv -f {file} {new} && mv -f {old} {file}")];
        self.ask(&format!("undo={}", shell_word(self.undo_all())))?;
        self.may_return = true;
        Ok(())
    }

    /// The new files stay.
    pub(super) fn keep(&mut self) -> Result<(), Failure> {
        self.undo.clear();
        self.ask(&format!("undo=; rm -f {}", self.copies.join(" "))).map(drop)
    }

    /// Puts back what was not kept.
    pub(super) fn give_back(self) -> Result<(), String> {
        let (name, advice) = (self.name, "if it runs, it goes back by itself within 10 minutes");
        self.shell.end().map_err(|said| match said.as_str() {
            "" => format!("{name} is not reached any more: {advice}"),
            _ => format!("{name} could not go back: {said}"),
        })
    }
}

/// The command that writes a file. It is one line of input, so that no part of the text is ever taken for a command.
fn write(text: &[u8], file: &str) -> Zeroizing<String> {
    let text = Zeroizing::new(STANDARD.encode(text));
    Zeroizing::new(format!("printf %s {} | base64 -d >{file} && sync {file}", text.as_str()))
}

/// Words for the shell: where the new file lies, and the old one.
fn beside(file: &str) -> [String; 2] {
    ["pushed", "old"].map(|end| shell_word(format!("{file}.{end}")))
}
