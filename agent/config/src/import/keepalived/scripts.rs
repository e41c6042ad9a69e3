//! Reads what instances and sync groups track, and their notify scripts. As with keepalived, a tracked
//! script must be defined above.

use super::Reader;
use super::command::{Command, User, names_keepalived};
use super::statement::Statement;
use super::tracker::Tracker;
use crate::value::is_name_char;

/// The health checks and notify scripts of an instance or a sync group.
#[derive(Clone, Debug, Default)]
pub(super) struct Tracking {
    pub(super) trackers: Vec<Tracker>,
    pub(super) notify: Vec<Notify>,
}

/// A `vrrp_script` or `vrrp_track_process`.
pub(super) struct Definition {
    keyword: String,
    pub(super) name: String,
    /// `None` if it is left out.
    tracker: Option<Tracker>,
    pub(super) is_tracked: bool,
}

/// A command that keepalived runs when its state changes.
#[derive(Clone, Debug)]
pub(super) struct Notify {
    /// The state that triggers it. `None` for `notify`, which gets each state as an argument.
    pub(super) state: Option<State>,
    pub(super) command: Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Master,
    Backup,
    Fault,
}

impl Tracking {
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.trackers
            .iter()
            .filter_map(Tracker::command)
            .chain(self.notify.iter().map(|notify| &notify.command))
    }
}

impl Reader<'_> {
    /// Reads a `vrrp_script` or `vrrp_track_process`.
    pub(super) fn define(&mut self, block: &Statement) {
        let name = block.value();
        if self.definition(block.key(), name).is_some() {
            let text =
                format!("there is a `{name}` already, and keepalived ignores this one: so does this import");
            return self.diagnostics.note_at(&block.location, text);
        }
        let is_script = block.key() == "vrrp_script";
        let Some(line) = (if is_script { block.find_last("script") } else { block.find("process") }) else {
            let text = format!("`{}` was not imported: it has no script", block.words.join(" "));
            return self.diagnostics.error_at(&block.location, text);
        };
        let command = line.values().join(" ");
        let tracker = if names_keepalived(&command) && !command.contains(['&', '|', ';']) {
            // It would always fail after the migration, and the node would never serve.
            let text =
                format!("`{name}` was left out: it checks for keepalived itself, which no longer runs");
            self.diagnostics.note_at(&block.location, text);
            None
        } else if is_script {
            self.script(block, line)
        } else {
            Some(Tracker::from_process(block, line, self.diagnostics))
        };
        let keyword = block.key().to_owned();
        self.definitions.push(Definition { keyword, name: name.to_owned(), tracker, is_tracked: false });
    }

    fn definition(&mut self, keyword: &str, name: &str) -> Option<&mut Definition> {
        self.definitions.iter_mut().find(|known| known.keyword == keyword && known.name == name)
    }

    fn script(&mut self, block: &Statement, line: &Statement) -> Option<Tracker> {
        let user = block
            .find_last("user")
            .and_then(|user| User::read(user.values(), &user.location, self.diagnostics));
        let command = self.command(line, user)?;
        if line.values().len() > 1 {
            let text = "keepalived ignores the words after the first, and so does this import: put the whole command in quotes";
            self.diagnostics.warning_at(&line.location, text);
        }
        if command.stops_keepalived() {
            let text = format!(
                "`{}` stops keepalived when the service is down: make it exit with 1 instead",
                command.text
            );
            self.diagnostics.error_at(&line.location, text);
        }
        Some(Tracker::from_script(block, command, self.diagnostics))
    }

    fn command(&mut self, line: &Statement, user: Option<User>) -> Option<Command> {
        let user = user.or_else(|| self.script_user.clone()).unwrap_or(User::Default);
        let command = Command::read(line, user, self.include);
        if command.is_none() {
            let text = format!(
                "`{}` was left out, as keepalived does: it is empty, or a quote is not closed",
                line.key()
            );
            self.diagnostics.warning_at(&line.location, text);
        }
        command
    }

    /// Applies a `track_*` or `notify*` line of an instance or a sync group, or reports it as invalid.
    pub(super) fn apply_tracking(&mut self, tracking: &mut Tracking, line: &Statement) {
        let tracked = line.block.iter();
        match line.key() {
            "track_script" => {
                tracking.trackers.extend(tracked.filter_map(|line| self.track("vrrp_script", line)))
            }
            "track_process" => {
                tracking.trackers.extend(tracked.filter_map(|line| self.track("vrrp_track_process", line)));
            }
            "track_interface" if line.block.is_empty() => {
                let text = format!(
                    "`track_interface` needs a block: write `track_interface {{ {} }}`",
                    line.values().join(" ")
                );
                self.diagnostics.error_at(&line.location, text);
            }
            "track_interface" => tracking.trackers.extend(
                tracked.map(|line| Tracker::from_interface(line.key(), &line.location).tracked_at(line)),
            ),
            "notify_master" => self.notify(Some(State::Master), line, tracking),
            "notify_backup" => self.notify(Some(State::Backup), line, tracking),
            "notify_fault" => self.notify(Some(State::Fault), line, tracking),
            "notify" => self.notify(None, line, tracking),
            _ => {}
        }
    }

    fn track(&mut self, keyword: &str, line: &Statement) -> Option<Tracker> {
        let name = line.key();
        if line.values().first().is_some_and(|option| option != "weight") {
            let text = format!(
                "only `{name}` was imported, and keepalived ignores the whole line: write one name on each"
            );
            self.diagnostics.warning_at(&line.location, text);
        }
        if let Some(definition) = self.definition(keyword, name) {
            definition.is_tracked = true;
            return Some(definition.tracker.clone()?.tracked_at(line));
        }
        let mut blocks =
            self.file.iter().filter(|block| matches!(block.key(), "vrrp_script" | "vrrp_track_process"));
        if blocks.any(|block| block.value() == name) {
            let text =
                format!("`{name}` was left out, as keepalived does: its {keyword} must be above this line");
            self.diagnostics.warning_at(&line.location, text);
        } else {
            let text = format!("`{name}` was not imported: no vrrp_script has this name");
            self.diagnostics.error_at(&line.location, text);
        }
        None
    }

    fn notify(&mut self, state: Option<State>, line: &Statement, tracking: &mut Tracking) {
        if tracking.notify.iter().any(|known| known.state == state) {
            let text = format!("keepalived runs only the first `{}`, so this one was left out", line.key());
            return self.diagnostics.note_at(&line.location, text);
        }
        let account = line.values().get(1..).unwrap_or_default();
        let user = if account.first().is_some_and(|user| !user.chars().all(is_name_char)) {
            let text = format!(
                "`{}` takes one program, and after it only the name of a user: have one script run everything",
                line.key()
            );
            self.diagnostics.error_at(&line.location, text);
            None
        } else {
            User::read(account, &line.location, self.diagnostics)
        };
        tracking.notify.extend(self.command(line, user).map(|command| Notify { state, command }));
    }
}
