//! What is wrong with this machine: its network, its disks, and the programs that run for the agent.

use agent_api::notices::Notices;
use agent_api::problem::Problem;
use agent_api::sentence::{Command, Sentence};
use agent_api::services::{DeviceStatus, HookStatus};
use agent_api::status::{Status, UnreadFile};
use agent_api::time::span;
use agent_api::words::Word::{Known, Other};
use agent_api::words::{InterfaceState, LineState, ProgramState};

use crate::channels::notes::AddressGuard;

/// A hook that starts one daemon for each group leaves fewer.
const BACKGROUND_MANY: usize = 20;

pub(super) fn of(status: &Status) -> Vec<Problem> {
    let unsent = status.send_failures.iter();
    let unsent = unsent.map(|(link, error)| format!("Heartbeats cannot be sent on {link}: {error}"));
    let mut found: Vec<Problem> = unsent.map(Problem::of).collect();
    found.extend(of_interfaces(status));
    found.extend(of_own_disks(status));
    let lost = status.lines.iter().filter(|line| line.state == Known(LineState::Lost));
    found.extend(lost.map(|line| Problem::of(format!("The serial line {} is lost", line.device))));
    found.extend(of_executor(status));
    found.extend(of_etcd(status));
    let ended = status.programs.iter().filter(|program| program.state == Known(ProgramState::Ended));
    let failed = ended.filter(|program| program.last.failure.is_some());
    found.extend(failed.map(|program| Problem::of(program.last.to_text(&program.run))));
    found.extend(of_hooks(status));
    found.extend(of_process(status));
    found.extend(status.notices.iter().filter_map(of_notices));
    found
}

/// Nobody is told by a notice that notices do not arrive: it would not arrive either.
fn of_notices(notices: &Notices) -> Option<Problem> {
    let failure = notices.failure.as_ref().filter(|_| notices.waiting > 0)?;
    let (to, waiting) = (&notices.to, notices.waiting);
    let time = notices.failing.map_or_else(String::new, |time| format!(" for {}", span(time)));
    let what = format!("Notices to {to} have not been delivered{time} ({waiting} wait): {failure}");
    let test = Command::new("xbeat notice --test");
    let remedy = Sentence::from("Mend the cause; they are sent again. ") + test + " here tries it at once";
    Some(Problem::new(what, remedy))
}

fn of_interfaces(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for interface in &status.interfaces {
        let name = &interface.name;
        match interface.state {
            Known(InterfaceState::Up) => {}
            Known(InterfaceState::Down) if interface.set_down => {
                let remedy = format!("`ip link set {name} up` sets it up again");
                found.push(Problem::new(format!("Somebody has set interface {name} down"), remedy));
            }
            Known(InterfaceState::Down | InterfaceState::Gone) | Other(_) => {
                found.push(Problem::of(format!("Interface {name} is {}", interface.state)));
            }
        }
        if interface.state != Known(InterfaceState::Gone)
            && interface.gate.as_deref() == AddressGuard::Missing.label()
        {
            found.push(Problem::of(format!("Interface {name} has no gate: nothing is served on it")));
        }
        if interface.ingress_qdisc && interface.gate.is_some() {
            let what = format!(
                "Interface {name} has an ingress qdisc, beside which Linux before 6.6 has no room for the whole gate"
            );
            let remedy = Sentence::from("Move its filters to a clsact qdisc, then run ");
            found.push(Problem::new(what, remedy + Command::new("systemctl restart xbeat")));
        }
    }
    found
}

/// Fence devices that keep this node from its own disks.
fn refusing(status: &Status) -> impl Iterator<Item = &DeviceStatus> {
    let own = status.nodes.iter().filter(|node| node.name == status.node);
    let devices = own.flat_map(|node| &node.fence).flat_map(|fence| &fence.devices);
    devices.filter(|device| device.last.failure.is_some())
}

pub(super) fn lacks_disks(status: &Status) -> bool {
    refusing(status).next().is_some()
}

fn of_own_disks(status: &Status) -> Vec<Problem> {
    let problem = |device: &DeviceStatus| {
        let what = format!("Exclusive services wait for this node's disks: {}", device.agent);
        Problem::of(device.last.to_text(&what))
    };
    refusing(status).map(problem).collect()
}

/// Hooks that leave more and more processes behind.
fn of_hooks(status: &Status) -> Vec<Problem> {
    let piling = status.hooks.iter().filter(|hook| hook.background >= BACKGROUND_MANY);
    let problem = |HookStatus { run, background }: &HookStatus| {
        let what = format!(
            "Hook {run} fills the machine: {background} of its runs have left processes in the background that still live"
        );
        let remedy = Sentence::from("Let it look whether its daemon runs before it starts one. ");
        Problem::new(what, remedy + Command::new("systemd-cgls -u xbeat-executor") + " shows them")
    };
    piling.map(problem).collect()
}

fn of_executor(status: &Status) -> Option<Problem> {
    let executor = status.executor.as_ref()?;
    if let Some(obstacle) = &executor.obstacle {
        return Some(Problem::of(Sentence::from("Services: ") + obstacle.clone()));
    }
    let version = executor.version.as_ref().filter(|_| executor.is_left_behind)?;
    let what = format!("The executor runs xbeat {version}, and the agent {}", status.version);
    let restart = Command::new("xbeat restart && systemctl restart xbeat-executor");
    Some(Problem::new(what, Sentence::from("run ") + restart + ". Services run on meanwhile"))
}

fn of_etcd(status: &Status) -> Option<Problem> {
    let failure = status.etcd.as_ref()?.last.failure.as_ref()?;
    Some(Problem::of(format!(
        "The etcd does not answer: {failure}. Until it does, neither node can take over from the other"
    )))
}

/// After the next boot the node has another configuration, or none.
fn of_unread(UnreadFile { file, parts, error }: &UnreadFile) -> Problem {
    if let Some(error) = error {
        let what = format!("{file} was changed, and an agent that starts now ends at once: {error}");
        return Problem::new(what, Sentence::from("Run ") + Command::new("xbeat check"));
    }
    let parts = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
    let what = format!("{file} was changed{parts}, and this node has not read it again");
    Problem::new(what, Sentence::from("run ") + Command::new("xbeat reload"))
}

fn of_process(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    if let Some(why) = &status.process.cannot_save {
        let what = format!("The agent cannot save what it must remember: {why}");
        let remedy = "Make room there, or make the directory writable again. If it was removed, run ";
        found.push(Problem::new(what, Sentence::from(remedy) + Command::new("systemctl restart xbeat")));
    }
    if status.process.shares_state {
        let what = "Another agent on this machine has the same `state_dir`: each overwrites what the other must remember";
        found.push(Problem::new(what, "give this one its own in [runtime]"));
    }
    found.extend(status.process.unread.iter().map(of_unread));
    if let Some(failure) = &status.process.failure {
        found.push(Problem::of(format!("The last restart was given up: {failure}")));
    }
    found
}
