//! What is wrong with another node: seven questions, each with an answer of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_api::executor::protocol::HowOff;
use agent_api::problem::Problem;
use agent_api::sentence::{Command, Sentence};
use agent_api::services::DeviceStatus;
use agent_api::status::{GroupStatus, LinkStatus, NodeStatus, Status};
use agent_api::time::{ago, fine};
use agent_api::words::Word;
use agent_api::words::Word::{Known, Other};
use agent_config::alike;
use agent_core::LinkState;
use agent_core::PeerState::{Dead, Late, Leaving, Unknown, Up};

use crate::control::problems::refused::refusal;

/// Who stops or reboots a node on purpose has it back by then, or is told of it.
const BACK_BY: Duration = Duration::from_secs(30 * 60);
/// A node that was late in so many minutes of an hour is late again and again. One bad moment is no pattern, however often it is late in it.
const LATE_MINUTES: usize = 5;

pub(super) fn of(node: &NodeStatus, status: &Status) -> Vec<Problem> {
    if node.joined && !matches!(node.state, Known(Up | Late)) {
        // Nobody needs it.
        return Vec::new();
    }
    let mut found = Vec::from_iter(is_away(node, status));
    found.extend(silent_links(node));
    found.extend(lacks_disks(node));
    found.extend(does_not_hear(node));
    found.extend(often_late(node));
    found.extend(differs(node, status));
    found.extend(cannot_be_fenced(node));
    found
}

/// Whether only `xbeat status` on that node says what is wrong there.
pub(super) fn must_be_asked(node: &str, status: &Status) -> bool {
    let found = status.nodes.iter().find(|known| known.name == node);
    found.is_some_and(|known| {
        let is_heard = matches!(known.state, Known(Up | Late | Leaving));
        is_heard && known.version.as_ref() != Some(&status.version)
    })
}

/// Whether something is wrong with the node that nobody has ordered.
pub(super) fn is_unexpected(node: &NodeStatus, status: &Status) -> bool {
    if matches!(node.state, Known(Up | Late)) {
        return has_silent_links(node)
            || !does_not_hear(node).is_empty()
            || !cannot_be_fenced(node).is_empty();
    }
    let was_told = node.stopped || status.reboots.as_ref() == Some(&node.name);
    let is_expected = was_told && node.last_heard.is_some_and(|time| time < BACK_BY);
    !node.joined && !is_expected && is_away(node, status).is_some()
}

/// Whether nothing is heard of the node.
pub(super) const fn is_silent(node: &NodeStatus) -> bool {
    matches!(node.state, Known(Unknown | Dead))
}

pub(super) fn has_silent_links(node: &NodeStatus) -> bool {
    !silent_links(node).is_empty()
}

/// The node whose turn it is to be away on purpose. The others wait for it.
pub(super) fn reboots(status: &Status) -> Option<Problem> {
    let name = status.reboots.as_ref()?;
    let is_there = |node: &&NodeStatus| node.name == *name && matches!(node.state, Known(Up | Late));
    status.nodes.iter().find(is_there)?;
    Some(Problem::of(format!(
        "It is the turn of {name} to reboot, or to fail in a drill: no other node does before it is back"
    )))
}

/// The same once it is away.
fn is_away_on_purpose(name: &String) -> Problem {
    let what = format!(
        "{name} is away on purpose, for a reboot or a drill: no other node reboots before it is back"
    );
    let give_up = Command::new("xbeat maintenance off --without").arg(name);
    let by_hand = "If it does not come back, start it; if it is gone for good, switch it off and run ";
    Problem::new(what, Sentence::from(by_hand) + give_up)
}

/// Is it there?
fn is_away(node: &NodeStatus, status: &Status) -> Option<Problem> {
    let name = &node.name;
    if !is_silent(node) {
        return None;
    }
    if let Some(reason) = refusal(status, node) {
        let what = format!("{name} runs, but this node refuses its heartbeats ({})", reason.label());
        return Some(Problem::new(what, reason.text()));
    }
    if status.reboots.as_ref() == Some(name) {
        return Some(is_away_on_purpose(name));
    }
    if node.last_heard.is_some() {
        return (node.state == Known(Dead)).then(|| fell_silent(node, status));
    }
    let way = mend_way(node);
    Some(if node.heartbeats > 0 {
        Problem::new(format!("{name} is heard, but does not hear this node"), way)
    } else {
        let remedy = format!("start xbeat there, and {way}");
        Problem::new(format!("{name} was not heard since this agent started"), remedy)
    })
}

/// A node that was heard, and is silent now.
fn fell_silent(node: &NodeStatus, status: &Status) -> Problem {
    let (name, heard) = (&node.name, ago(node.last_heard));
    if status.groups.iter().any(|group| group.perhaps.contains(name)) {
        let what = format!(
            "{name} is silent, last heard {heard}. If it runs, it serves clients, too: two nodes cannot tell a dead node from a cut \
             link"
        );
        return Problem::new(what, format!("Look at {name} itself: start it, or mend the link"));
    }
    match left_off(node) {
        Some(Known(HowOff::Fenced)) => Problem::new(
            format!("{name} was switched off by this node, and could not be switched on again"),
            "switch it on",
        ),
        Some(Known(HowOff::Found)) => {
            Problem::new(format!("{name} is switched off, as its fence device says"), "switch it on")
        }
        Some(Known(HowOff::Disks) | Other(_)) | None if node.stopped => {
            let start = Command::new("systemctl start xbeat").there(vec![name.clone()]);
            Problem::new(format!("{name} was stopped {heard}"), Sentence::from("run ") + start)
        }
        Some(Known(HowOff::Disks) | Other(_)) | None => {
            Problem::of(format!("{name} is dead: last heard {heard}"))
        }
    }
}

fn left_off(node: &NodeStatus) -> Option<&Word<HowOff>> {
    node.fence.as_ref()?.left_off.as_ref()
}

/// On which links is it not heard, though it is there?
fn silent_links(node: &NodeStatus) -> Vec<Problem> {
    if !matches!(node.state, Known(Up | Late)) {
        return Vec::new();
    }
    let is_silent = |link: &&LinkStatus| matches!(link.state, Known(LinkState::Dead | LinkState::Unknown));
    let problem = |link: &LinkStatus| {
        let port = link.port.map_or_else(String::new, |port| format!(" (UDP port {port})"));
        Problem::of(format!("{} is not heard on {}{port}", node.name, link.link))
    };
    node.links.iter().filter(is_silent).map(problem).collect()
}

/// Was it cut off from its disks?
fn lacks_disks(node: &NodeStatus) -> Option<Problem> {
    let name = &node.name;
    let what = format!("{name} is cut off from its disks, so that others can use them");
    (left_off(node) == Some(&Known(HowOff::Disks))).then(|| Problem::new(what, format!("reboot {name}")))
}

/// Does it hear this node, and in time?
fn does_not_hear(node: &NodeStatus) -> Vec<Problem> {
    let name = &node.name;
    let mut found = Vec::new();
    if node.deaf {
        found.push(Problem::new(format!("{name} does not hear this node"), mend_way(node)));
    }
    if node.delayed {
        found.push(Problem::of(format!(
            "The heartbeats of {name} come too late to count: something on the way holds them back, or {name} stands still again and again"
        )));
    }
    found
}

/// Is it about to be taken for dead?
pub(super) fn often_late(node: &NodeStatus) -> Option<Problem> {
    let late = node.late.as_ref().filter(|late| late.minutes >= LATE_MINUTES && !is_silent(node))?;
    let (name, minutes, lasted, why) = (&node.name, late.minutes, fine(late.last.lasted()), late.last.why());
    let what = format!("{name} was late in {minutes} of the last 60 minutes, last for {lasted}: {why}");
    let tune = Sentence::from("Mend that before it is taken for dead, or run ") + Command::new("xbeat tune");
    Some(Problem::new(what, tune + " for a deadtime that allows for it"))
}

/// What lets heartbeats pass between the two nodes.
fn mend_way(node: &NodeStatus) -> String {
    let ports = node.links.iter().filter_map(|link| link.port);
    let ports: BTreeSet<String> = ports.map(|port| format!("UDP port {port}")).collect();
    if !ports.is_empty() {
        format!("open {} in the firewalls of both nodes", Vec::from_iter(ports).join(" and "))
    } else if node.joined {
        "stop xbeat there, or give it a [[node]] here".to_owned()
    } else {
        "look at the serial cable".to_owned()
    }
}

/// Does it have the same configuration?
fn differs(node: &NodeStatus, status: &Status) -> Option<Problem> {
    let effects: Vec<String> =
        status.groups.iter().filter_map(|group| serves_without(group, &node.name)).collect();
    let effect =
        if effects.is_empty() { String::new() } else { format!(", so it {}", effects.join(" and ")) };
    let differs = !node.differs.is_empty();
    differs.then(|| Problem::of_difference(alike::sentence(&node.name, &node.differs) + &effect))
}

/// What of a group a node does not serve, since its configuration does not have it.
fn serves_without(group: &GroupStatus, node: &str) -> Option<String> {
    let addresses = group.unlisted_on(node);
    let verb = if group.owner.as_deref() == Some(node) { "serves" } else { "would serve" };
    (!addresses.is_empty()).then(|| format!("{verb} {} without {}", group.name, addresses.join(" and ")))
}

/// What lets others have the services of a dead node that nothing can switch off.
pub(super) fn if_without_power(name: &str) -> Sentence {
    let confirm = Command::new("xbeat confirm-down").arg(name);
    Sentence::from(format!("If you have seen that {name} has no power, run ")) + confirm
}

/// Could it be switched off?
fn cannot_be_fenced(node: &NodeStatus) -> Vec<Problem> {
    let name = &node.name;
    let confirm = if node.state == Known(Dead) { if_without_power(name) } else { Sentence::default() };
    let devices = node.fence.iter().flat_map(|fence| &fence.devices);
    let problem = |device: &DeviceStatus| {
        let what = device.last.to_text(&format!("The fence device {} of {name}", device.agent));
        Problem::new(what, confirm.clone())
    };
    devices.filter(|device| device.last.failure.is_some()).map(problem).collect()
}

pub(super) fn outdated(node: &NodeStatus) -> Option<Problem> {
    let (version, newer) = (node.version.as_ref()?, node.newer?);
    let name = &node.name;
    let what = format!("{name} runs xbeat {version}, and other nodes run {newer}");
    Some(Problem::new(what, format!("upgrade {name} when you can")))
}
