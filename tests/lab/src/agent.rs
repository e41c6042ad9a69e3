//! Runs a real `xbeat` agent as a child process, with its own configuration, keys, socket and state.
//!
//! The process is killed at the latest when the thread that started it exits.

use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::events::Events;
use super::netns::Netns;
use super::{clock, control};

/// Maximum number of log lines kept per agent.
const LOG_LINES_MAX: usize = 10_000;

#[derive(Debug)]
pub struct Agent {
    name: String,
    directory: PathBuf,
    binary: Option<PathBuf>,
    variables: Vec<(String, String)>,
    child: Option<Child>,
    log: Arc<Mutex<Vec<String>>>,
}

impl Agent {
    /// Writes the agent's files to `directory`. Does not start it.
    pub fn new(name: &str, directory: &Path, config: &str, keys: &str) -> Result<Self> {
        fs::create_dir_all(directory.join("state")).context("cannot create the agent's directory")?;
        fs::write(directory.join("xbeat.toml"), config).context("cannot write the agent's configuration")?;
        let (name, directory) = (name.to_owned(), directory.to_owned());
        let agent =
            Self { name, directory, binary: None, variables: Vec::new(), child: None, log: Arc::default() };
        agent.write_keys(keys)?;
        Ok(agent)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Makes later starts of the agent run another binary.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = Some(binary.to_owned());
    }

    /// Sets an environment variable for later starts of the agent.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn socket(&self) -> PathBuf {
        self.directory.join("xbeat.sock")
    }

    pub fn config_path(&self) -> PathBuf {
        self.directory.join("xbeat.toml")
    }

    /// Replaces the agent's key file. The agent reads it at startup and on SIGHUP.
    pub fn write_keys(&self, keys: &str) -> Result<()> {
        let path = self.directory.join("keys.toml");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(keys.as_bytes()).context("cannot write the key file")
    }

    pub fn start(&mut self, netns: &Netns) -> Result<()> {
        if self.child.is_some() {
            bail!("the agent of {} is already running", self.name);
        }
        let mut child = netns
            .command(self.binary.clone().map_or_else(xbeat_binary, Ok)?)
            .args(["run", "--config"])
            .arg(self.config_path())
            // Under systemd, the agent would expect a unit to start the executor.
            .env_remove("INVOCATION_ID")
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start xbeat")?;
        if let Some(stderr) = child.stderr.take() {
            let log = Arc::clone(&self.log);
            thread::Builder::new().name("log".into()).spawn(move || {
                for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                    let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
                    if log.len() < LOG_LINES_MAX {
                        log.push(line);
                    }
                }
            })?;
        }
        self.child = Some(child);
        Ok(())
    }

    pub fn pid(&self) -> Result<u32> {
        self.child.as_ref().map(Child::id).ok_or_else(|| anyhow!("the agent of {} does not run", self.name))
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.pid()?)?), signal)
            .with_context(|| format!("cannot send {signal} to the agent of {}", self.name))
    }

    /// Sends SIGKILL without waiting. Call [`Agent::reap`] afterwards.
    pub fn kill(&self) -> Result<()> {
        self.signal(Signal::SIGKILL)
    }

    pub fn reap(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let name = self.name.clone();
        let child = self.child.as_mut().ok_or_else(|| anyhow!("the agent of {name} does not run"))?;
        let status =
            clock::wait_for(&format!("the agent of {name} to exit"), timeout, || Ok(child.try_wait()?))?;
        self.child = None;
        Ok(status)
    }

    pub fn stop(&mut self, timeout: Duration) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        let status = self.reap(timeout)?;
        if !status.success() {
            bail!("the agent of {} ended with {status} on SIGTERM", self.name);
        }
        Ok(())
    }

    /// Returns the agent's exit status, if it has exited.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        match self.child.as_mut() {
            Some(child) => Ok(child.try_wait()?),
            None => Ok(None),
        }
    }

    /// Runs `xbeat ARGS --config FILE`, which must succeed. Returns its standard output.
    pub fn cli(&self, args: &[&str]) -> Result<String> {
        check_output(Command::new(xbeat_binary()?).args(args).arg("--config").arg(self.config_path()))
            .map_err(|error| anyhow!("xbeat {} for {}: {error:#}", args.join(" "), self.name))
    }

    /// Waits for the control socket, as `systemctl start` does. An agent may serve before it listens.
    pub fn wait_listening(&self) -> Result<()> {
        clock::wait_for("the control socket", clock::TIMEOUT, || Ok(self.status().ok())).map(drop)
    }

    pub fn status(&self) -> Result<Value> {
        control::status(&self.socket()).with_context(|| format!("status of {}", self.name))
    }

    /// Subscribes to the agent's events. Returns once the stream is connected, so no later event is missed.
    pub fn events(&self, netns: &Netns) -> Result<Events> {
        let mut command = netns.command(xbeat_binary()?);
        command.args(["events", "--follow", "--json", "--config"]).arg(self.config_path());
        let events = Events::follow(command, &self.name)?;
        // The stream begins with past events, which include the agent's start.
        events.wait(0, &[], clock::TIMEOUT)?;
        Ok(events)
    }

    /// Returns everything that the agent has logged since its first start.
    pub fn log(&self) -> Vec<String> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn has_logged(&self, text: &str) -> bool {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|line| line.contains(text))
    }

    /// Waits for a line with this text. A thread copies the log, and may lag behind the agent's replies.
    pub fn wait_logged(&self, text: &str) -> Result<()> {
        clock::wait_until(&format!("the log line {text:?}"), || Ok(self.has_logged(text)))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Some(child) = self.child.as_mut() {
            // The agent may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        // Saved in case the test has failed.
        let _ = fs::write(self.directory.join("agent.log"), self.log().join("\n"));
    }
}

/// Returns the path of the daemon: `XBEAT_BINARY`, or `xbeat` in the nearest directory above this executable.
pub fn xbeat_binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("XBEAT_BINARY") {
        return Ok(path.into());
    }
    let me = std::env::current_exe().context("cannot find this executable")?;
    let candidates = me.ancestors().skip(1).map(|directory| directory.join("xbeat"));
    candidates
        .into_iter()
        .find(|path| path.is_file())
        .ok_or_else(|| anyhow!("there is no xbeat above {}: build it with `cargo xtask build`", me.display()))
}

/// Returns the contents of a new key file from `xbeat keygen`.
pub fn new_keys(directory: &Path) -> Result<String> {
    let path = directory.join(format!("keygen-{}.toml", clock::now_ns()));
    check_output(Command::new(xbeat_binary()?).args(["keygen", "--out"]).arg(&path))?;
    let keys = fs::read_to_string(&path).context("xbeat keygen wrote no file")?;
    fs::remove_file(&path).context("cannot remove the key file")?;
    Ok(keys)
}

/// Runs a command that must succeed. Returns its standard output.
fn check_output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().context("cannot run xbeat")?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    ensure!(output.status.success(), "{}: {}", output.status, text(&output.stderr).trim());
    Ok(text(&output.stdout))
}
