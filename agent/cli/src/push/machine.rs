//! Runs the steps of a push on one node. `xbeat config` changes its files, and its shell rolls them back if
//! the connection ends before the commit.

use std::path::{Path, PathBuf};

use agent_api::request::Preparation;
use agent_api::sentence::{Command, Sentence};
use agent_api::status::Status;
use agent_api::version;
use agent_config::comparison::ComparedPath;
use agent_config::shell::shell_word;
use agent_config::{encoding, reader};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::change::listing::Listing;
use crate::change::transition::{Files, Roles, Transition, is_config_edited, parse_for};
use crate::change::{LOCK, Plan, Request};
use crate::print::{self, Exit, Failure};
use crate::push::shell::{CloseError, CommandOutput, Shell};
use crate::{CONFIG, user_directory};

/// The shell's exit code for a missing program.
const NOT_FOUND: i32 = 127;
const MISSING_REMEDY: &str = "fix that, or push with --allow-missing";

/// The guards that the operator has overridden.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allowances {
    pub(super) missing: bool,
    pub(super) in_use: bool,
}

pub(super) struct Machine {
    pub(super) name: String,
    shell: Shell,
    /// The command that runs `xbeat` there.
    program: String,
    /// The paths of its configuration and its keys.
    pub(super) config: String,
    pub(super) key_file: String,
    /// The text of its current configuration.
    pub(super) text: Option<String>,
    /// The cluster's state before this node loads new files. `None` if no agent runs.
    pub(super) before: Option<Box<Status>>,
    /// Set for a witness that runs as the login user.
    pub(super) is_unprivileged: bool,
    /// The files that it has validated and is about to get.
    pub(super) request: Option<Request>,
    /// The roles of its data in the databases that those files add.
    pub(super) roles: Roles,
    /// Set if a rollback restores a configuration that the operator has overwritten.
    pub(super) can_roll_back: bool,
}

impl Machine {
    /// Reads the node's configuration and status.
    pub(super) fn new(name: &str, shell: Shell, program: String, config: &str) -> Result<Self, Failure> {
        let mut machine = Self {
            name: name.to_owned(),
            is_unprivileged: shell.directory.is_some(),
            shell,
            program,
            config: config.to_owned(),
            key_file: String::new(),
            text: None,
            before: None,
            request: None,
            roles: Roles::new(),
            can_roll_back: false,
        };
        let bytes = machine.read(config)?;
        machine.text = bytes.map(|bytes| encoding::decode(&bytes));
        machine.refresh_baseline()?;
        Ok(machine)
    }

    pub(super) fn directory(&self) -> PathBuf {
        Path::new(&self.config).parent().unwrap_or(Path::new("/")).to_owned()
    }

    /// Saves the current status as the baseline in `before`.
    pub(super) fn refresh_baseline(&mut self) -> Result<(), Failure> {
        self.before = self.status()?;
        Ok(())
    }

    pub(super) fn failure(&self, why: &str) -> Failure {
        Failure::new(Exit::Failed, format!("{}: {why}", self.name))
    }

    /// Prints output of this node, with its name as a prefix. Write errors are ignored, so that a closed pipe
    /// cannot interrupt the push.
    fn log(&self, output: &str) {
        print::err(&output.lines().map(|line| format!("{}: {line}\n", self.name)).collect::<String>());
    }

    fn run(&mut self, command: &str) -> Result<CommandOutput, Failure> {
        self.shell.run(command).map_err(|_| self.failure("the connection has ended"))
    }

    /// Runs a command that must succeed, and returns its output.
    fn run_checked(&mut self, command: &str) -> Result<String, Failure> {
        let CommandOutput { code, text } = self.run(command)?;
        let output = String::from_utf8_lossy(&text).trim().to_owned();
        match code {
            0 => Ok(output),
            code if output.is_empty() => Err(self.failure(&format!("exit code {code}"))),
            _ => Err(self.failure(output.trim_start_matches("xbeat: "))),
        }
    }

    /// Reads a file. Returns `None` if it does not exist.
    pub(super) fn read(&mut self, file: &str) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
        let file = shell_word(file);
        let CommandOutput { code, text } = self.run(&format!("test -e {file} && cat {file}"))?;
        let text = Zeroizing::new(text);
        match code {
            0 => Ok(Some(text)),
            _ if text.is_empty() => Ok(None),
            _ => Err(self.failure(&String::from_utf8_lossy(&text))),
        }
    }

    /// Returns the text of the key file, if there is one.
    pub(super) fn keys(&mut self) -> Result<Option<Zeroizing<String>>, Failure> {
        let bytes = self.read(&self.key_file.clone())?;
        Ok(bytes.map(|bytes| Zeroizing::new(encoding::decode(&bytes))))
    }

    /// Reads the configuration, and the key file that it names.
    pub(super) fn files(&mut self) -> Result<Files, Failure> {
        let config = self.read_text(&self.config.clone())?;
        Ok(Files { keys: self.keys_named_in(&config)?, config })
    }

    fn keys_named_in(&mut self, config: &str) -> Result<String, Failure> {
        let path = match parse_for(&self.name, &self.config, config) {
            Some(settings) if self.is_unprivileged && settings.key_file == Path::new(reader::KEY_FILE) => {
                self.directory().join("keys.toml")
            }
            Some(settings) => settings.key_file,
            None => return Ok(String::new()),
        };
        self.read_text(&path.display().to_string())
    }

    /// Returns an empty text if the file does not exist.
    fn read_text(&mut self, file: &str) -> Result<String, Failure> {
        Ok(self.read(file)?.map_or_default(|bytes| encoding::decode(&bytes)))
    }

    /// Returns the node's current state with the planned files, or `None` if no agent runs.
    pub(super) fn transition(&mut self) -> Result<Option<Transition>, Failure> {
        let (Some(status), Some(request)) = (self.status()?, &self.request) else { return Ok(None) };
        let config = request.config.clone();
        let keys = request.keys.clone().map_or_else(|| self.keys_named_in(&config), Ok)?;
        let loaded = self.loaded_config(&status)?;
        Ok(Some(Transition {
            status,
            old: self.files()?,
            new: Files { config, keys },
            loaded,
            roles: self.roles.clone(),
        }))
    }

    /// Returns the configuration that the agent runs with, if its file was edited since.
    pub(super) fn loaded_config(&mut self, status: &Status) -> Result<Option<String>, Failure> {
        let is_invalid = status.process.modified_files.iter().any(|file| file.error.is_some());
        if !is_config_edited(status) && !is_invalid {
            return Ok(None);
        }
        let output = self.run_checked(&self.command("loaded"))?;
        let text: Option<String> = serde_json::from_str(output.lines().last().unwrap_or_default()).ok();
        Ok(text.filter(|text| !text.is_empty()))
    }

    pub(super) fn list(&mut self, path: &ComparedPath) -> Result<Listing, Failure> {
        let input = serde_json::to_string(path)?;
        let CommandOutput { code, text } =
            self.run(&format!("{} | {}", *print_command(&input), self.command("list")))?;
        let output = String::from_utf8_lossy(&text);
        let listing = serde_json::from_str(output.lines().last().unwrap_or_default());
        Ok(listing.unwrap_or_else(|_| Err(format!("`xbeat config list` has failed with exit code {code}"))))
    }

    /// Reloads the agent if its key file was edited, unless that would change its configuration too.
    pub(super) fn load_edited_keys(&mut self) -> Result<(), Failure> {
        let Some(status) = self.status()? else { return Ok(()) };
        if self.files()?.loaded_keys(&status).is_none() && !is_config_edited(&status) {
            self.run_checked(&format!("{} reload --config {}", self.program, shell_word(&self.config)))?;
        }
        Ok(())
    }

    /// Returns the configuration's modification time, in Unix seconds.
    pub(super) fn modified_at(&mut self) -> Result<u64, Failure> {
        let output = self.run_checked(&format!("stat -Lc %Y {}", shell_word(&self.config)))?;
        output.parse().map_err(|_| self.failure(&output))
    }

    /// Returns the permissions of the configuration.
    pub(super) fn mode(&mut self) -> Result<u32, Failure> {
        let output = self.run_checked(&format!("stat -Lc %a {}", shell_word(&self.config)))?;
        u32::from_str_radix(&output, 8).map_err(|_| self.failure(&output))
    }

    /// Returns `None` if no agent runs.
    pub(super) fn status(&mut self) -> Result<Option<Box<Status>>, Failure> {
        let command = format!("{} status --json --config {}", self.program, shell_word(&self.config));
        let CommandOutput { code, text } = self.run(&command)?;
        if code == NOT_FOUND {
            return Err(self.failure("xbeat is not installed there"));
        } else if [Exit::NotRunning as i32, Exit::Configuration as i32].contains(&code) {
            return Ok(None);
        }
        // Notes may precede the JSON line.
        let last = text.rsplit(|byte| *byte == b'\n').find(|line| !line.is_empty()).unwrap_or_default();
        serde_json::from_slice(last)
            .map(Some)
            .map_err(|_| self.failure(String::from_utf8_lossy(last).trim_start_matches("xbeat: ")))
    }

    /// Refuses a node whose installed program, agent or peers have an unsupported release.
    pub(super) fn require_supported(&mut self) -> Result<(), Failure> {
        let printed = self.run_checked(&format!("{} --version", self.program))?;
        version::require_supported(&self.name, version::parts(printed.trim_prefix("xbeat ")).0)?;
        Ok(self.before.iter().try_for_each(|status| status.require_supported())?)
    }

    /// Locks this node against other pushes until the connection ends. Only root can open the lock file, so
    /// no other user can hold it.
    pub(super) fn lock(&mut self) -> Result<(), Failure> {
        let lock = shell_word(self.directory().join(LOCK).display());
        let directory = shell_word(self.directory().display());
        let make = format!("mkdir -p {directory} && (umask 077; : >>{lock}) && chmod 600 {lock}");
        let CommandOutput { code, text } = self.run(&format!("{make} && exec 9<{lock} && flock -n 9"))?;
        match code {
            0 => Ok(()),
            _ if text.is_empty() => Err(self.failure("another push is in progress: try again later")),
            _ => Err(self.failure(String::from_utf8_lossy(&text).trim())),
        }
    }

    /// Has the node validate the new files.
    pub(super) fn plan(&mut self, request: Request, allowed: Allowances) -> Result<Plan, Failure> {
        if self.is_unprivileged && self.text.is_none() {
            self.run_checked(&self.command("setup-user"))?;
        }
        let missing = if allowed.missing { " --allow-missing" } else { "" };
        let in_use = if allowed.in_use { " --allow-in-use" } else { "" };
        let command = self.with_input(&format!("plan{missing}{in_use}"), &request)?;
        self.request = Some(request);
        let CommandOutput { code, text } = self.run(&command)?;
        let output = String::from_utf8_lossy(&text);
        let output = output.trim().trim_start_matches("xbeat: ");
        if code == Exit::Failed as i32 {
            return Err(
                self.failure(&format!("the configuration does not work there:\n{output}\n{MISSING_REMEDY}"))
            );
        } else if code != 0 {
            return Err(self.failure(&format!("`xbeat check` refuses the configuration there:\n{output}")));
        }
        serde_json::from_str(self.show_messages(output)).map_err(|_| self.failure(output))
    }

    /// Drops the backups of an earlier change, and makes the shell roll this one back unless it is committed.
    pub(super) fn begin(&mut self) -> Result<(), Failure> {
        let undo = shell_word(self.command("rollback"));
        self.run_checked(&format!("{} && undo={undo}", self.command("commit"))).map(drop)
    }

    pub(super) fn prepare(&mut self, preparation: &Preparation) -> Result<(), Failure> {
        if self.before.is_none() {
            return Ok(());
        }
        let input = serde_json::to_string(preparation)?;
        self.run_checked(&format!("{} | {}", *print_command(&input), self.command("prepare"))).map(drop)
    }

    /// Replaces the files, and reloads the agent. `previous` is what a rollback restores if the file was edited in place.
    pub(super) fn apply(&mut self, previous: Option<String>, moves: bool) -> Result<(), Failure> {
        let Some(mut request) = self.request.take() else { return Ok(()) };
        request.previous = previous;
        self.can_roll_back = request.previous.is_some();
        let moves = if moves { " --move" } else { "" };
        // `plan` has checked the new addresses, and the caller checks the health.
        let verb = format!("apply{moves} --allow-in-use --no-wait");
        let output = self.run_checked(&self.with_input(&verb, &request)?)?;
        self.show_messages(&output);
        Ok(())
    }

    /// Keeps the new files.
    pub(super) fn drop_backups(&mut self) -> Result<(), Failure> {
        self.run_checked(&format!("undo=; {}", self.command("commit"))).map(drop)
    }

    /// Keeps the new files, and enables the agent of a new node.
    pub(super) fn commit(&mut self) -> Result<(), Failure> {
        self.drop_backups()?;
        // The agent could not be queried earlier if the old file was invalid.
        if self.before.is_none() && self.status()?.is_none() {
            self.enable();
            let start = if self.is_unprivileged {
                user_directory::enable_command(&self.directory())
            } else {
                Command::new("systemctl enable --now xbeat")
            };
            self.log(&(Sentence::from("no agent runs there. ") + start + " starts it"));
        }
        Ok(())
    }

    /// Rolls back what was not committed.
    pub(super) fn roll_back(self) -> Result<(), Failure> {
        let name = self.name;
        let advice = "if it runs, it rolls back by itself within 10 minutes";
        self.shell.close().map_err(|error| {
            let text = match error {
                CloseError::Disconnected => format!("{name} is no longer reachable: {advice}"),
                CloseError::UndoFailed(output) => format!("{name} could not roll back: {output}"),
            };
            Failure::new(Exit::Failed, text)
        })
    }

    /// Returns the command line for a verb of `xbeat config`.
    fn command(&self, verb: &str) -> String {
        format!("{} config {verb} --locked --config {}", self.program, shell_word(&self.config))
    }

    fn with_input(&self, verb: &str, request: &Request) -> Result<Zeroizing<String>, Failure> {
        let input = Zeroizing::new(serde_json::to_string(request)?);
        Ok(Zeroizing::new(format!("{} | {}", *print_command(&input), self.command(verb))))
    }

    /// Prints the messages of `xbeat config`, and returns the JSON that follows them.
    fn show_messages<'a>(&self, output: &'a str) -> &'a str {
        let (messages, json) = output.rsplit_once('\n').unwrap_or(("", output));
        self.log(messages);
        json
    }

    /// Enables the agent at boot on a new node. A node that already had a configuration may be disabled on
    /// purpose.
    fn enable(&mut self) {
        if self.text.is_some() || self.config != CONFIG {
            return;
        }
        if let Err(failure) =
            self.run_checked("test ! -d /run/systemd/system || systemctl enable --quiet xbeat")
        {
            // The binary may be installed without its unit.
            self.log(&format!("it does not start at boot: {}", &*failure.text));
        }
    }
}

/// Returns a one-line command that prints `text`. Base64 keeps the shell from interpreting the text, and
/// `printf` is a builtin, so it appears in no process list.
fn print_command(text: &str) -> Zeroizing<String> {
    let encoded = Zeroizing::new(STANDARD.encode(text));
    Zeroizing::new(format!("printf %s {} | base64 -d", encoded.as_str()))
}
