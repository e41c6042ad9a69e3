//! Services, checks and programs in `status`.

use std::time::Duration;

use agent_api::executor::protocol::{
    CheckReport, DeviceReport, Failure, FenceReport, GroupReport, HowOff, LeftOff, ProgramReport,
    ServiceReport,
};
use agent_api::executor::service::{
    ACCEPT_TIMEOUT, FAILOVER_DELAY, Halt, Interference, Phase, RESTART_GRACE, UPGRADE_GRACE,
};
use agent_api::sentence::{Command, Sentence};
use agent_api::services::{
    CheckStatus, DeviceStatus, EtcdStatus, ExecutorStatus, FenceStatus, HookStatus, LastFailure,
    ProgramStatus, ServiceStatus, ServicesStatus,
};
use agent_api::version;
use agent_api::words::{CheckState, DeviceState, ProgramState, Word::Known};
use agent_common::NodeId;
use agent_config::services::{ServiceKind, ServiceSettings, is_database};
use agent_config::settings::{GroupSettings, Settings};
use agent_config::value::show_duration;
use agent_core::{Instant, NodeView, PeerState, ServicesState};

use crate::channels::executor::{ExecutorView, advice};

/// An upgrade of one node restarts the agent and then the executor, and is over by then.
const NODE_UPGRADE_TIME: Duration = Duration::from_secs(600);

/// The etcd that has the third vote.
pub(in crate::control) fn etcd(view: &ExecutorView, now: Instant) -> EtcdStatus {
    let report = view.register.as_ref();
    let failure = report.and_then(|report| report.failure.as_ref());
    EtcdStatus {
        state: Known(DeviceState::of(report.map(|_| failure.is_none()))),
        voted_for: report.and_then(|report| report.holder.clone()),
        last: last_failure(failure, now),
    }
}

/// What can switch a node off. `None` for a node without a device. For this one, `None` unless a device keeps it from its own disks.
pub(in crate::control) fn fence(
    settings: &Settings,
    view: &ExecutorView,
    node: &NodeView,
    id: NodeId,
    now: Instant,
) -> Option<FenceStatus> {
    let name = settings.node_name(id);
    if !settings.fences.iter().any(|fence| fence.node == name) {
        return None;
    }
    let report = view.fences.get(name);
    let devices = report.map_or(&[][..], |report| &report.devices);
    if id == settings.me && devices.iter().all(|device| device.failure.is_none()) {
        return None;
    }
    let state = if node.is_being_fenced { DeviceState::Ordered } else { together(devices) };
    Some(FenceStatus {
        state: Known(state),
        devices: devices.iter().map(|report| device(report, now)).collect(),
        left_off: report.and_then(|report| left_off(report, node.state)).map(Known),
    })
}

/// Whether no device can switch that node off, as far as this one has asked them.
pub(in crate::control) fn cannot_fence(view: &ExecutorView, node: &str) -> bool {
    view.fences.get(node).is_some_and(|report| together(&report.devices) == DeviceState::Failed)
}

/// All devices of a node together. One level is enough, and all devices of a level are needed.
fn together(devices: &[DeviceReport]) -> DeviceState {
    let is_usable = |level: u8| {
        let mut of_level = devices.iter().filter(|device| device.level == level);
        of_level.all(|device| device.works == Some(true))
    };
    if devices.iter().any(|device| is_usable(device.level)) {
        DeviceState::Ready
    } else if devices.iter().all(|device| device.works.is_some()) && !devices.is_empty() {
        DeviceState::Failed
    } else {
        DeviceState::Unknown
    }
}

fn device(report: &DeviceReport, now: Instant) -> DeviceStatus {
    DeviceStatus {
        agent: report.agent.clone(),
        level: report.level,
        state: Known(DeviceState::of(report.works)),
        last: last_failure(report.failure.as_ref(), now),
    }
}

/// Why a node cannot come back by itself. Who is heard again is on, whatever a device said before; its disks may be cut off all the same.
fn left_off(report: &FenceReport, state: PeerState) -> Option<HowOff> {
    let LeftOff { how, .. } = report.left_off?;
    let is_heard = matches!(state, PeerState::Up | PeerState::Late);
    (how == HowOff::Disks || !is_heard).then_some(how)
}

/// The services of a group on this node. `None` without services and checks.
pub(in crate::control) fn of_group(
    group: &GroupSettings,
    view: &ExecutorView,
    settings: &Settings,
    now: Instant,
) -> Option<ServicesStatus> {
    let (here, report) = (group.services.on(settings.me), view.groups.get(&group.name));
    if here.services.is_empty() && here.checks.is_empty() {
        return None;
    }
    let state = report.map_or(ServicesState::Unknown, |report| report.state);
    let can_move = here.can_move_at_once();
    let list = here.services.iter().map(|settings| {
        let failures = view.failures.get(&(group.name.clone(), settings.name.clone()));
        service(settings, reported(report, settings), can_move, failures.copied().unwrap_or(0), now)
    });
    let questions = here.services.iter().filter_map(|settings| {
        let shares = reported(report, settings).and_then(|report| report.shares.as_deref());
        question(group, settings, shares)
    });
    let caveats = report.iter().flat_map(|report| &report.caveats);
    Some(ServicesStatus {
        state: Known(state),
        fit: report.is_some_and(|report| is_fit(report, now)),
        restarts_left: report.map(|report| report.restarts_left),
        reason: report
            .and_then(|report| obstacle(report, settings.node_name(settings.me)))
            .or_else(|| advice(state, &group.name)),
        caveats: caveats.cloned().chain(questions).collect(),
        list: list.collect(),
        checks: report.iter().flat_map(|report| &report.checks).map(|report| check(report, now)).collect(),
    })
}

/// What the executor says of one service.
fn reported<'a>(report: Option<&'a GroupReport>, settings: &ServiceSettings) -> Option<&'a ServiceReport> {
    report?.services.iter().find(|report| report.name == settings.name)
}

/// What keeps the services of a group from running here.
fn obstacle(report: &GroupReport, me: &str) -> Option<Sentence> {
    let doubt = report.doubt.as_ref().map(|doubt| format!("{me} {doubt}").into());
    report.obstacle.clone().or(doubt)
}

fn service(
    settings: &ServiceSettings,
    report: Option<&ServiceReport>,
    can_move: bool,
    failures: u64,
    now: Instant,
) -> ServiceStatus {
    let interference = report.and_then(|report| report.interference);
    let ignored_at = report.and_then(|report| report.ignored_at.as_ref());
    let neglect = ignored_at.map(|address| neglect(address).into());
    ServiceStatus {
        name: settings.name.clone(),
        state: Known(report.map_or(Phase::Unknown, |report| report.phase)),
        note: interference.map(|interference| note(interference, settings, can_move)).or(neglect),
        failures,
        last: last_failure(report.and_then(|report| report.failure.as_ref()), now),
    }
}

fn check(report: &CheckReport, now: Instant) -> CheckStatus {
    CheckStatus {
        name: report.name.clone(),
        state: Known(CheckState::of(report.passes)),
        last: last_failure(report.failure.as_ref(), now),
        warning: report.warning.clone(),
    }
}

/// Asks whether two copies of a service do harm, where they may and the file does not say so.
fn question(group: &GroupSettings, service: &ServiceSettings, shares: Option<&str>) -> Option<String> {
    let ServiceKind::Systemd { unit } = &service.kind else { return None };
    let why = match shares {
        Some(place) => format!("has data in {place}, where other nodes can reach it"),
        None if is_database(unit) => "is a database".to_owned(),
        None => return None,
    };
    group.undecided.contains(unit).then(|| {
        format!(
            "{unit} {why}. Write exclusive = true beside its `unit` if two copies would write to the same data, else exclusive = false"
        )
    })
}

/// What somebody else has done to a service, and what follows. `can_move`: whether another node could run the group's services at once.
fn note(interference: Interference, service: &ServiceSettings, can_move: bool) -> Sentence {
    let (wait, longest) = (show_duration(RESTART_GRACE), show_duration(UPGRADE_GRACE));
    let moves = if can_move {
        format!(". After {}, a node that is ready takes the group", show_duration(FAILOVER_DELAY))
    } else {
        String::new()
    };
    match interference {
        Interference::Started => {
            let unit = if let ServiceKind::Systemd { unit } = &service.kind { unit } else { &service.name };
            let harm = if service.exclusive { ", and two copies harm its data" } else { "" };
            let what = format!("somebody else started it here, where its group is not served{harm}. Run ");
            Sentence::from(what) + Command::new("systemctl stop").arg(unit)
        }
        Interference::Stopped(Halt::Change) => "somebody else is restarting or stopping it".into(),
        Interference::Stopped(Halt::Return) => {
            format!("somebody else stopped it. xbeat starts it unless it is back within {wait}{moves}").into()
        }
        Interference::Stopped(Halt::Upgrade) => {
            format!(
                "somebody else stopped it, and packages are being installed. xbeat starts it after that, or after {longest}{moves}"
            )
            .into()
        }
    }
}

/// A service lets clients wait at this address, and may have a reason.
fn neglect(address: &str) -> String {
    format!(
        "clients at {address} have waited for more than {}, and nobody takes their connections. xbeat does not restart it, since it is at \
         work, or waits for others: its log may say for whom",
        show_duration(ACCEPT_TIMEOUT)
    )
}

fn is_fit(report: &GroupReport, now: Instant) -> bool {
    let can_run = match report.state {
        ServicesState::AtRest
        | ServicesState::Starting
        | ServicesState::Running
        | ServicesState::Stopping => true,
        ServicesState::Unknown | ServicesState::Failed | ServicesState::Stuck => false,
    };
    can_run && !report.comes_last && report.passes_until.is_none_or(|until| until > now)
}

fn last_failure(failure: Option<&Failure>, now: Instant) -> LastFailure {
    LastFailure {
        failure: failure.map(|failure| failure.reason.clone()),
        failed: failure.map(|failure| now.since(failure.at)),
    }
}

/// `agent_runs_for`: since the agent was started, or restarted.
pub(in crate::control) fn executor(view: &ExecutorView, agent_runs_for: Duration) -> ExecutorStatus {
    let build = view.version.as_deref().map(version::parts);
    let version = build.map(|(version, _)| version.to_owned());
    let is_other = version.as_ref().is_some_and(|version| *version != agent_core::RELEASE.to_string());
    ExecutorStatus {
        version,
        obstacle: view.obstacle.clone(),
        commit: build.and_then(|(_, commit)| commit).map(str::to_owned),
        is_left_behind: is_other && agent_runs_for >= NODE_UPGRADE_TIME,
    }
}

pub(in crate::control) fn program(report: &ProgramReport, now: Instant) -> ProgramStatus {
    ProgramStatus {
        run: report.run.clone(),
        state: Known(ProgramState::of(report.runs)),
        restarts: report.restarts,
        last: last_failure(report.failure.as_ref(), now),
    }
}

/// The hooks that have left something in the background.
pub(in crate::control) fn hooks(view: &ExecutorView) -> Vec<HookStatus> {
    let left = view.background.iter().filter(|(_, runs)| **runs > 0);
    left.map(|(hook, runs)| HookStatus { run: hook.clone(), background: *runs }).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_config::services::{OnNodes, ServiceTimes};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_that_lets_clients_wait_is_shown_with_their_address() {
        let settings = ServiceSettings {
            name: "nginx".to_owned(),
            kind: ServiceKind::Systemd { unit: "nginx.service".to_owned() },
            times: ServiceTimes::default(),
            exclusive: false,
            nodes: OnNodes::All,
        };
        let report = json!({ "name": "nginx", "phase": "running", "ignored_at": "0.0.0.0:80" });
        let report: ServiceReport = serde_json::from_value(report).unwrap();
        let shown = service(&settings, Some(&report), true, 0, Instant(1));
        let note = String::from(shown.note.unwrap());
        assert!(note.starts_with("clients at 0.0.0.0:80 have waited for more than 30s"), "{note}");
    }
}
