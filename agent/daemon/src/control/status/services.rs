//! Converts the executor's reports on services, checks, fence devices, programs and hooks into their status.

use std::time::Duration;

use agent_api::executor::protocol::{
    CheckReport, DeviceReport, Failure, FenceReport, GroupReport, OffReason, OffState, ProgramReport,
};
use agent_api::executor::service::Phase;
use agent_api::services::{
    CheckStatus, DeviceStatus, EtcdStatus, ExecutorStatus, FenceStatus, HookStatus, LastFailure,
    ProgramStatus, ServiceStatus, ServicesStatus,
};
use agent_api::states::{CheckState, DeviceState, ProgramState, Word::Known};
use agent_api::version;
use agent_common::NodeId;
use agent_config::services::ServiceSettings;
use agent_config::settings::{GroupSettings, Settings};
use agent_core::{Instant, NodeView, PeerState, ServicesState};

use crate::channels::executor::ExecutorView;
use crate::control::problems::services::{anomaly, blocker};

/// Time within which the upgrade of one node restarts both the agent and the executor.
const NODE_UPGRADE_TIME: Duration = Duration::from_secs(600);

/// Returns the status of the etcd that provides the third vote of a two-node cluster.
pub(in crate::control) fn etcd(view: &ExecutorView, now: Instant) -> EtcdStatus {
    let report = view.etcd.as_ref();
    let failure = report.and_then(|report| report.failure.as_ref());
    EtcdStatus {
        state: Known(DeviceState::from_result(report.map(|_| failure.is_none()))),
        voted_for: report.and_then(|report| report.holder.clone()),
        last: last_failure(failure, now),
    }
}

/// Returns the status of a node's fence devices. Returns `None` if it has none, and for this node unless a
/// device fails to restore its disk access.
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
    let state = if node.is_being_fenced { DeviceState::Fencing } else { combined_state(devices) };
    Some(FenceStatus {
        state: Known(state),
        devices: devices.iter().map(|report| device(report, now)).collect(),
        remains_off: report.and_then(|report| fence_result(report, node.state)).map(Known),
    })
}

/// Returns whether this node has found that no fence device of `node` works.
pub(in crate::control) fn cannot_fence(view: &ExecutorView, node: &str) -> bool {
    view.fences.get(node).is_some_and(|report| combined_state(&report.devices) == DeviceState::Failed)
}

/// Returns the combined state of a node's devices. One working level is enough, but a level needs all its
/// devices.
fn combined_state(devices: &[DeviceReport]) -> DeviceState {
    let is_usable = |level: u8| {
        let mut in_level = devices.iter().filter(|device| device.level == level);
        in_level.all(|device| device.works == Some(true))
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
        state: Known(DeviceState::from_result(report.works)),
        last: last_failure(report.failure.as_ref(), now),
    }
}

/// Returns how a node was fenced, if that prevents it from rejoining on its own. A reachable node is powered
/// on, whatever a device reported earlier, but its disks may still be fenced.
fn fence_result(report: &FenceReport, state: PeerState) -> Option<OffReason> {
    let OffState { how, .. } = report.remains_off?;
    let is_reachable = matches!(state, PeerState::Up | PeerState::Late);
    (how == OffReason::Disks || !is_reachable).then_some(how)
}

/// Returns the status of a group's services on this node, or `None` if it has neither services nor checks.
pub(in crate::control) fn for_group(
    group: &GroupSettings,
    view: &ExecutorView,
    settings: &Settings,
    now: Instant,
) -> Option<ServicesStatus> {
    let local = group.services.on(settings.me);
    if local.services.is_empty() && local.checks.is_empty() {
        return None;
    }
    let me = settings.node_name(settings.me);
    let can_fail_over = local.can_move_at_once();
    let list = local
        .services
        .iter()
        .map(|settings| service(settings, &group.name, me, can_fail_over, view, now))
        .collect();
    let Some(report) = view.groups.get(&group.name) else {
        return Some(ServicesStatus {
            state: Known(ServicesState::Unknown),
            is_healthy: false,
            restarts_left: None,
            reason: None,
            list,
            checks: Vec::new(),
        });
    };
    Some(ServicesStatus {
        state: Known(report.state),
        is_healthy: is_fit(report, now),
        restarts_left: Some(report.restarts_left),
        reason: blocker(report, &local, me).map(|problem| problem.on(me).in_group(&group.name).text()),
        list,
        checks: report.checks.iter().map(|report| check(report, now)).collect(),
    })
}

fn service(
    settings: &ServiceSettings,
    group: &str,
    me: &str,
    can_fail_over: bool,
    view: &ExecutorView,
    now: Instant,
) -> ServiceStatus {
    let name = &settings.name;
    let report =
        view.groups.get(group).and_then(|group| group.services.iter().find(|service| service.name == *name));
    let note = report.and_then(|report| anomaly(report, settings, can_fail_over));
    ServiceStatus {
        name: name.clone(),
        state: Known(report.map_or(Phase::Unknown, |report| report.phase)),
        note: note.map(|details| details.on(me).in_group(group).text()),
        failures: view.failures.get(&(group.to_owned(), name.clone())).copied().unwrap_or(0),
        last: last_failure(report.and_then(|report| report.failure.as_ref()), now),
    }
}

fn check(report: &CheckReport, now: Instant) -> CheckStatus {
    CheckStatus {
        name: report.name.clone(),
        state: Known(CheckState::from_result(report.passes)),
        last: last_failure(report.failure.as_ref(), now),
        warning: report.warning.clone(),
    }
}

pub(super) fn is_fit(report: &GroupReport, now: Instant) -> bool {
    let can_run = match report.state {
        ServicesState::Stopped
        | ServicesState::Starting
        | ServicesState::Running
        | ServicesState::Stopping => true,
        ServicesState::Unknown | ServicesState::Failed | ServicesState::Stuck => false,
    };
    can_run && !report.is_last_resort && report.healthy_until.is_none_or(|until| until > now)
}

fn last_failure(failure: Option<&Failure>, now: Instant) -> LastFailure {
    LastFailure {
        failure: failure.map(|failure| failure.reason.clone()),
        failed: failure.map(|failure| now.since(failure.at)),
    }
}

/// Returns the executor's status. `agent_uptime` is the time since the agent's last start or restart.
pub(in crate::control) fn executor(view: &ExecutorView, agent_uptime: Duration) -> ExecutorStatus {
    let build = view.version.as_deref().map(version::parts);
    let version = build.map(|(version, _)| version.to_owned());
    let is_other = version.as_ref().is_some_and(|version| *version != agent_core::RELEASE.to_string());
    ExecutorStatus {
        version,
        unreachable_reason: view.unreachable_reason.clone(),
        commit: build.and_then(|(_, commit)| commit).map(str::to_owned),
        is_outdated: is_other && agent_uptime >= NODE_UPGRADE_TIME,
    }
}

pub(in crate::control) fn program(report: &ProgramReport, now: Instant) -> ProgramStatus {
    ProgramStatus {
        run: report.run.clone(),
        state: Known(ProgramState::from_running(report.runs)),
        restarts: report.restarts,
        last: last_failure(report.failure.as_ref(), now),
    }
}

/// Returns the hooks that have left background processes.
pub(in crate::control) fn hooks(view: &ExecutorView) -> Vec<HookStatus> {
    let left = view.background.iter().filter(|(_, runs)| **runs > 0);
    left.map(|(hook, runs)| HookStatus { run: hook.clone(), background: *runs }).collect()
}
