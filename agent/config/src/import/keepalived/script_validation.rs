//! Applies what only a node can know about its scripts: their user, and whether they can run. keepalived logs a
//! script that cannot, ignores it and keeps serving. In xbeat the check would fail, and its node would not serve.

use std::collections::BTreeSet;

use super::Conf;
use super::command::{Command, User};
use super::scripts::Tracking;
use super::tracker::{Subject, Tracker};
use crate::import::Diagnostics;

/// The user that runs scripts by default, if it exists.
pub const DEFAULT_USER: &str = "keepalived_script";

/// The program of a script, as keepalived would run it.
#[derive(Clone, Debug)]
pub struct TrackScript {
    /// A path, or a name to look up in PATH.
    pub program: String,
    /// `None` for root.
    pub user: Option<String>,
    /// Whether `enable_script_security` is set: root then runs only scripts that no other user can modify.
    pub has_script_security: bool,
}

impl TrackScript {
    fn new(command: &Command, has_script_security: bool) -> Self {
        Self { program: command.program().to_owned(), user: command.user.name(), has_script_security }
    }
}

impl Conf {
    pub(super) fn trackings(&self) -> impl Iterator<Item = &Tracking> {
        let from_instances = self.instances.iter().map(|instance| &instance.tracking);
        from_instances.chain(self.syncs.iter().map(|sync| &sync.tracking))
    }

    fn trackings_mut(&mut self) -> impl Iterator<Item = &mut Tracking> {
        let from_instances = self.instances.iter_mut().map(|instance| &mut instance.tracking);
        from_instances.chain(self.syncs.iter_mut().map(|sync| &mut sync.tracking))
    }

    /// Sets the user of the scripts that name none. `exists` is whether the nodes have [`DEFAULT_USER`].
    pub fn set_default_user(&mut self, exists: bool, diagnostics: &mut Diagnostics) {
        let user = if exists { Some(DEFAULT_USER) } else { (!self.has_script_security).then_some("root") };
        for tracking in self.trackings_mut() {
            tracking.notify.retain_mut(|notify| set_user(&mut notify.command, user, diagnostics));
            tracking.trackers.retain_mut(|tracker| match &mut tracker.subject {
                Subject::Script(command) => set_user(command, user, diagnostics),
                Subject::Process { .. } | Subject::Interface => true,
            });
        }
    }

    /// Drops the checks that keepalived would ignore, and reports notify scripts that cannot run. `problem`
    /// returns why a script cannot run on this file's node.
    pub fn drop_unrunnable_scripts(
        &mut self,
        problem: impl Fn(&TrackScript) -> Option<String>,
        diagnostics: &mut Diagnostics,
    ) {
        let is_secure = self.has_script_security;
        let has_checks = self
            .trackings()
            .flat_map(|tracking| &tracking.trackers)
            .any(|tracker| tracker.command().is_some());
        for tracking in self.trackings_mut() {
            tracking.trackers.retain(|tracker| {
                let Some(command) = tracker.command() else { return true };
                let Some(problem) = problem(&TrackScript::new(command, is_secure)) else { return true };
                if tracker.executed_command().is_none() {
                    report_revived(command, &problem, diagnostics);
                    return true;
                }
                let text = format!(
                    "`{}` was left out, as keepalived does: {problem}. Add it as a [[group.check]] once it works",
                    tracker.name
                );
                diagnostics.error_at(&command.location, text);
                false
            });
            for command in tracking.notify.iter().map(|notify| &notify.command) {
                // Exit codes are stable, and an insecure script is an error only in a file with checks.
                if let Some(problem) = problem(&TrackScript::new(command, is_secure && has_checks)) {
                    let text = format!("the [[hook]] for `{}` cannot run: {problem}", command.text);
                    diagnostics.error_at(&command.location, text);
                } else if let Some(problem) = problem(&TrackScript::new(command, is_secure)) {
                    report_revived(command, &problem, diagnostics);
                }
            }
        }
    }

    /// Reports the scripts that a node needs in order to serve. Their presence on that node cannot be checked
    /// from here.
    pub fn report_required_scripts(&self, node: &str, diagnostics: &mut Diagnostics) {
        let required =
            self.trackings().flat_map(|tracking| &tracking.trackers).filter(|tracker| !tracker.is_weighted());
        let commands = Vec::from_iter(required.filter_map(Tracker::executed_command));
        if let Some(first) = commands.first() {
            let programs = BTreeSet::from_iter(commands.iter().map(|command| command.program()));
            let needed = Vec::from_iter(programs).join(", ");
            let text = format!(
                "{node} does not serve without {needed}, so run `xbeat check` there to see that it exists"
            );
            diagnostics.note_at(&first.location, text);
        }
    }
}

/// Resolves the user of a command. Returns whether keepalived runs it.
fn set_user(command: &mut Command, default: Option<&str>, diagnostics: &mut Diagnostics) -> bool {
    match (&command.user, default) {
        (User::Named(_), _) => {}
        (User::Default, Some(user)) => command.user = User::Named(user.to_owned()),
        (User::Default, None) => {
            let text = format!(
                "{} was left out, as keepalived does: with script security, it needs `script_user` or the user {DEFAULT_USER}",
                command.program()
            );
            diagnostics.warning_at(&command.location, text);
            return false;
        }
    }
    true
}

fn report_revived(command: &Command, problem: &str, diagnostics: &mut Diagnostics) {
    diagnostics.warning_at(
        &command.location,
        format!("keepalived ignores this script, but xbeat does not: {problem}"),
    );
}
