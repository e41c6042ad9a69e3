//! Reports where the scripts of one node behave differently after the conversion.

use std::collections::BTreeSet;

use super::command::{Command, User, basename};
use super::script_validation::DEFAULT_USER;
use super::scripts::{Notify, State, Tracking};
use super::tracker::Tracker;
use super::{Conf, Instance};
use crate::import::Diagnostics;

pub(super) fn report(conf: &Conf, diagnostics: &mut Diagnostics) {
    for command in conf.trackings().flat_map(Tracking::commands) {
        command.report(diagnostics);
        report_addresses(command, conf, diagnostics);
    }
    for tracking in conf.trackings() {
        report_stop(tracking, diagnostics);
        let notify = tracking.notify.iter().map(|notify| &notify.command);
        let executed = tracking.trackers.iter().filter_map(Tracker::executed_command).chain(notify);
        for command in executed.filter(|command| !matches!(command.user, User::Named(_))) {
            let text = format!(
                "{} runs as root, but keepalived uses {DEFAULT_USER} if that user exists: run this on a node",
                command.program()
            );
            diagnostics.warning_at(&command.location, text);
        }
    }
    for instance in &conf.instances {
        report_weights(instance, conf, diagnostics);
        report_slow_script(instance, conf, diagnostics);
        for tracker in conf.trackers(instance) {
            report_check(tracker, instance, conf, diagnostics);
        }
    }
}

/// Reports a script that would no longer recognize a virtual IP in the output of `ip` or `ifconfig`.
fn report_addresses(command: &Command, conf: &Conf, diagnostics: &mut Diagnostics) {
    let addresses =
        conf.instances.iter().flat_map(|instance| &instance.addresses).filter(|vip| vip.address.is_ipv4());
    let subnets = addresses
        .filter_map(|vip| Some(format!("{}/{}", vip.address, vip.prefix.filter(|prefix| *prefix < 32)?)));
    let mut names = subnets.chain(conf.labels.iter().cloned());
    if let Some(name) = names.find(|name| command.lines().any(|line| line.contains(name))) {
        let text = format!(
            "{} mentions {name}, but xbeat adds the address without a label, and usually as a /32: match the address alone",
            command.program()
        );
        diagnostics.warning_at(&command.location, text);
    }
}

/// Reports what happens when the agent stops. systemd kills the processes of notify scripts with keepalived.
fn report_stop(tracking: &Tracking, diagnostics: &mut Diagnostics) {
    let has_backup = tracking.notify.iter().any(|notify| notify.state == Some(State::Backup));
    for Notify { state, command } in &tracking.notify {
        let text = match state {
            Some(State::Backup) => "this also runs when the holder's agent stops or dies",
            Some(State::Master) | None if !has_backup => {
                "background processes of this script keep running when xbeat stops"
            }
            Some(State::Master | State::Fault) | None => continue,
        };
        diagnostics.note_at(&command.location, text);
    }
}

fn report_weights(instance: &Instance, conf: &Conf, diagnostics: &mut Diagnostics) {
    for tracker in conf.trackers(instance).into_iter().filter(|tracker| tracker.is_weighted()) {
        if let Some(notify) = instance.tracking.notify.iter().find(|notify| notify.state.is_none()) {
            let text =
                "the last argument is always the priority of a healthy node, even while weighted checks fail";
            diagnostics.note_at(&notify.command.location, text);
        }
        if !conf.siblings(instance).all(|sibling| tracks(conf, sibling, tracker)) {
            let text = format!(
                "the weight of `{}` counts for the whole sync group; with keepalived, the other members kept it from failing over",
                tracker.name
            );
            diagnostics.warning_at(&tracker.location, text);
        }
    }
}

/// Reports a bug of keepalived 2.2 that xbeat does not share (acassen/keepalived#2304).
fn report_slow_script(instance: &Instance, conf: &Conf, diagnostics: &mut Diagnostics) {
    let mut required = conf.trackers(instance);
    required.retain(|tracker| !tracker.is_weighted());
    if let Some(slow) = required.iter().find(|slow| required.iter().any(|other| slow.may_outlast(other))) {
        let text = format!(
            "if another script fails and recovers before `{}` has its first result, keepalived 2.2 does not serve, but xbeat does",
            slow.name
        );
        diagnostics.note_at(&slow.location, text);
    }
}

fn report_check(tracker: &Tracker, instance: &Instance, conf: &Conf, diagnostics: &mut Diagnostics) {
    let Some(command) = tracker.command() else { return };
    let name = &tracker.name;
    if tracker.executed_command().is_none() {
        if let Some(user) = command.user.name().filter(|_| basename(command.program()) == "killall") {
            let text =
                format!("`{name}` finds the processes of all users; `killall` found only those of {user}");
            diagnostics.warning_at(&command.location, text);
        }
        return;
    }
    if tracker.weight.is_reversed {
        let text = format!("if `{name}` times out, that counts against the node, despite `reverse`");
        diagnostics.note_at(&tracker.location, text);
    }
    let siblings = BTreeSet::from_iter(conf.siblings(instance).map(|sibling| &sibling.name));
    if conf.instances.iter().any(|other| !siblings.contains(&other.name) && tracks(conf, other, tracker)) {
        let text = format!("each group runs `{name}` itself, where keepalived ran it once for all");
        if command.must_run_alone() {
            diagnostics.warning_at(
                &command.location,
                format!("{text}: make sure that simultaneous runs do not find or disturb each other"),
            );
        } else {
            diagnostics.note_at(&command.location, text);
        }
    }
}

fn tracks(conf: &Conf, instance: &Instance, tracker: &Tracker) -> bool {
    conf.trackers(instance).iter().any(|own| own.name == tracker.name)
}
