//! Runs the commands from a page of the manual as root, each on the machine that its prompt names.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context as _, Result, ensure};

use crate::lab::clock::TIMEOUT;
use crate::lab::machines::{Machines, NODES};
use crate::lab::session::page::{Host, Prompted, commands};
use crate::lab::systemd::Systemd;

/// The marker that the shell prints after each command, followed by its exit code.
const END: &str = "-- ended:";
/// The last line of the token that `xbeat init` prints.
const TOKEN_END: &str = "-----END XBEAT TOKEN-----";
const SSH_CONFIG: &str = "StrictHostKeyChecking accept-new\n";
/// Authorizes the SSH key `$0` of root on alpha, and starts sshd.
const AUTHORIZE_KEY: &str = "\
mkdir -p -m 700 /root/.ssh /run/sshd
echo \"$0\" >/root/.ssh/authorized_keys
systemctl start ssh";

/// A persistent shell, which keeps its variables between commands.
struct Shell {
    child: Child,
    input: ChildStdin,
    /// The shell's output, line by line.
    output: Receiver<String>,
    /// The last command, if it may still be running.
    command: Option<String>,
}

/// Runs all commands of a section, with the page's addresses mapped to the lab network.
pub fn run_section(page: &str, section: &str, machines: &Machines) -> Result<()> {
    let text = page.split("\n## ").find(|text| text.starts_with(section)).context("no such section")?;
    let text = text.replace("10.0.0.", "10.77.0.");
    let mut shells = Vec::new();
    for node in 0..NODES.len() {
        shells.push(Shell::open(machines.get(node)?)?);
    }
    let mut token = String::new();
    for Prompted { host, command, .. } in commands(&text) {
        let Host::Node(node) = host else { continue };
        eprintln!("{}# {command}", NODES[node]);
        // The nodes of a new cluster wait for each other, so their commands run at the same time.
        if command.starts_with("xbeat init") {
            shells[node].send(&command)?;
            token = shells[node].read_until(|line| line == TOKEN_END)?;
        } else if command == "xbeat join" {
            shells[node].send(&format!("xbeat join <<'END'\n{token}END"))?;
        } else {
            // Wait for the last node first. If joining fails, that node has the error, while the first one
            // only waits.
            shells.iter_mut().rev().try_for_each(Shell::finish)?;
            shells[node].send(&command)?;
            shells[node].finish()?;
        }
    }
    Ok(())
}

/// Gives root on alpha SSH access to the other machines, by their names.
pub fn set_up_ssh(machines: &Machines) -> Result<()> {
    let alpha = machines.get(0)?;
    let make =
        "rm -rf /root/.ssh; mkdir -m 700 /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519";
    alpha.exec(&["sh", "-ec", make])?;
    alpha.write("/root/.ssh/config", SSH_CONFIG)?;
    let key = alpha.exec(&["cat", "/root/.ssh/id_ed25519.pub"])?;
    let hosts: String =
        NODES.iter().zip(1..).map(|(name, last)| format!("10.77.0.{last} {name}\n")).collect();
    for node in 0..NODES.len() {
        let machine = machines.get(node)?;
        machine.write("/etc/hosts", &format!("127.0.0.1 localhost\n{hosts}"))?;
        if node > 0 {
            machine.exec(&["sh", "-ec", AUTHORIZE_KEY, &key])?;
        }
    }
    Ok(())
}

impl Shell {
    fn open(machine: &Systemd) -> Result<Self> {
        let mut command = machine.command(&["env", "HOME=/root", "bash", "-c", "cd; exec bash 2>&1"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().context("no input")?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let (sender, output) = channel();
        // The thread exits with the shell.
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { child, input, output, command: None })
    }

    fn send(&mut self, command: &str) -> Result<()> {
        writeln!(self.input, "{command}\necho \"{END} $?\"")?;
        self.command = Some(command.to_owned());
        Ok(())
    }

    /// Waits until the last command has ended successfully.
    fn finish(&mut self) -> Result<()> {
        let Some(command) = self.command.take() else { return Ok(()) };
        let output = self.read_until(|line| line.starts_with(END)).with_context(|| command.clone())?;
        ensure!(output.ends_with(&format!("{END} 0\n")), "`{command}` failed: {output}");
        Ok(())
    }

    fn read_until(&mut self, is_last: impl Fn(&str) -> bool) -> Result<String> {
        let mut output = String::new();
        loop {
            let line =
                self.output.recv_timeout(TIMEOUT).with_context(|| format!("incomplete output: {output}"))?;
            eprintln!("{line}");
            output += &format!("{line}\n");
            if is_last(&line) {
                return Ok(output);
            }
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Programs that the shell has started in the background keep running.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
