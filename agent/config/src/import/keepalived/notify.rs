//! Converts keepalived's notify scripts to `[[hook]]` sections. Each user gets one hook, which runs the
//! scripts of all groups.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use agent_common::{NodeId, NodeSet};

use super::command::hidden_script;
use super::scripts::{Notify, State, Tracking};
use crate::services::{HookSettings, OnNodes};
use crate::shell::shell_word;

/// The changes of a node's role, as `FROM:TO`, each with the script and the argument of `notify` for it. The
/// first match applies.
const TRANSITIONS: [(&[&str], Option<State>, &str); 5] = [
    (&["*:holder"], Some(State::Master), "MASTER"),
    (&["*:standby", "*:lost"], Some(State::Backup), "BACKUP"),
    (&["*:fault"], Some(State::Fault), "FAULT"),
    // systemd kills a job of `notify_master` with keepalived. Here, only `notify_backup` can stop it.
    (&["holder:stopped"], Some(State::Backup), "STOP"),
    (&["*:stopped"], None, "STOP"),
];

/// The end of a hook. keepalived neither waits for a script nor kills it, but by default it stays a backup for 3 s,
/// so that `notify_backup` rarely overlaps with `notify_master`.
const END: &str = "\
esac >/dev/null 2>&1 &
# Scripts have no time limit, but the next ones wait at most 3 s for them.
for _ in $(seq 60); do kill -0 $! 2>/dev/null || break; sleep 0.05; done";

/// The commands of one hook, by group and index in [`TRANSITIONS`].
type Commands = BTreeMap<(String, usize), Vec<String>>;

/// Collects the scripts of all nodes.
#[derive(Default)]
pub(super) struct Notifier {
    by_user: BTreeMap<(Option<String>, NodeId), Commands>,
}

/// A keepalived instance or sync group, as notify scripts see it.
pub(super) struct Source<'s> {
    /// `INSTANCE` or `GROUP`.
    pub(super) kind: &'static str,
    pub(super) name: &'s str,
    pub(super) priority: i32,
    pub(super) tracking: &'s Tracking,
}

impl Notifier {
    pub(super) fn add(&mut self, node: NodeId, group: &str, source: &Source<'_>) {
        let Source { kind, name, priority, tracking } = source;
        for Notify { state, command } in &tracking.notify {
            let commands = self.by_user.entry((command.user.name(), node)).or_default();
            for (index, (_, script, argument)) in TRANSITIONS.iter().enumerate() {
                let line = match state {
                    None => {
                        format!("{} {kind} {} {argument} {priority}", command.shell_line(), shell_word(name))
                    }
                    Some(_) if state == script => command.shell_line(),
                    Some(_) => continue,
                };
                commands.entry((group.to_owned(), index)).or_default().push(line);
            }
        }
    }

    /// Builds the hooks. `all` are the nodes whose files were read. Nodes with the same commands share a hook.
    pub(super) fn hooks(self, all: NodeSet) -> Vec<HookSettings> {
        let mut hooks: Vec<HookSettings> = Vec::new();
        for ((user, node), commands) in self.by_user {
            let arguments = hidden_script(&script(&commands));
            match hooks.iter_mut().find(|hook| hook.user == user && hook.arguments == arguments) {
                Some(hook) => hook.nodes = hook.nodes.with(node).normalized(all),
                None => hooks.push(HookSettings {
                    on: vec!["role".to_owned()],
                    run: PathBuf::from("/bin/sh"),
                    arguments,
                    timeout: Duration::from_secs(30),
                    user,
                    nodes: OnNodes::Only(NodeSet::from_iter([node])).normalized(all),
                }),
            }
        }
        hooks
    }
}

fn script(commands: &Commands) -> String {
    let mut script = "case $XBEAT_GROUP:$XBEAT_FROM:$XBEAT_TO in\n".to_owned();
    for ((group, index), lines) in commands {
        let changes = TRANSITIONS.get(*index).into_iter().flat_map(|(changes, ..)| *changes);
        let pattern = Vec::from_iter(changes.map(|change| format!("{group}:{change}"))).join(" | ");
        let wait = if lines.len() > 1 { " & wait" } else { "" };
        // Writing to a String does not fail.
        let _ = writeln!(script, "{pattern}) {}{wait} ;;", lines.join(" & "));
    }
    script + END
}
