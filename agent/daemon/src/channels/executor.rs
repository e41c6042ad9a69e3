//! Passes service commands, fencing requests and their results between the realtime thread and the `services`
//! thread. Each value overwrites the previous one, so nothing queues or is dropped.

use std::array;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use agent_api::executor::protocol::{EtcdReport, FenceReport, GroupReport, ProgramReport};
use agent_api::problem::Details;
use agent_api::sentence::Sentence;
use agent_api::states::State as _;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::{GroupId, NodeId, NodeSet, Progress};
use agent_core::replication::Watermarks;
use agent_core::{
    FailedChecks, Instant, PeerState, ServicesCommand, ServicesReport, ServicesState, Snapshot,
};
use agent_kernel::waker::Waker;

use crate::channels::group_states::GroupStates;

/// Lock-free state shared by the realtime thread and the `services` thread.
pub struct ExecutorMailbox {
    groups: [GroupSlot; MAX_GROUPS],
    pub group_states: GroupStates,
    /// Indexed by the node to fence.
    fences: [FenceSlot; MAX_NODES],
    /// Times until which the etcd vote is needed, and until which this node has it.
    etcd_vote_needed_until: AtomicU64,
    etcd_vote_until: AtomicU64,
    /// Maximum duration of a fencing operation, in nanoseconds.
    fence_time: AtomicU64,
    /// Bitmap of the dead nodes.
    dead: AtomicU32,
    /// See [`GroupContext::can_commit_without_predecessor`].
    can_commit_without_predecessor: AtomicBool,
    /// Set while there are reports that the realtime thread has not read.
    has_reports: AtomicBool,
    /// Wakes the realtime thread.
    rt: Waker,
    /// Wakes the `services` thread.
    services: Waker,
}

/// The state of one group. In `command` and `report`, the command number is stored above the lowest byte.
#[derive(Default)]
struct GroupSlot {
    command: AtomicU64,
    report: AtomicU64,
    healthy_until: AtomicU64,
    /// Start of the current outage; 0 while the services respond.
    unresponsive_since: AtomicU64,
    sync_version: AtomicU32,
    in_sync_replicas: AtomicU32,
    /// The weight of the failed checks, shifted left by one, plus 1 if they are minor. 0 for none.
    failed_checks: AtomicU32,
    has_unsettled_check: AtomicBool,
    /// Seqlock counter of the report: odd during an update.
    changes: AtomicU32,
    /// Id of the current or last holder, plus 1. 0 if there was none.
    holder: AtomicU32,
    /// The highest `sync_version` that a majority has on disk.
    committed_version: AtomicU32,
    is_switchover_pending: AtomicBool,
}

/// The cluster state that the replicated services of a group depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupContext {
    /// The current or last holder.
    pub holder: Option<NodeId>,
    pub dead: NodeSet,
    /// The highest version of this node's sync set that a majority has on disk.
    pub committed_version: u32,
    /// Set if a majority can commit a sync set without the previous holder, which takes more than two voters.
    pub can_commit_without_predecessor: bool,
    /// Set if the local services must prepare for a switchover.
    pub is_switchover_pending: bool,
}

/// The fencing state of one node. Requests are numbered from 1.
#[derive(Default)]
struct FenceSlot {
    requested: AtomicU32,
    /// Number of the cancelled request, 0 for none.
    cancelled: AtomicU32,
    /// Number of the last completed request, shifted left by one. The lowest bit is set on success. 0 once
    /// read.
    answered: AtomicU64,
}

/// Flag in a packed report: this node should serve the group only as a last resort.
const LAST_RESORT: u64 = 128;
/// A resource of the group is in use outside the cluster's control.
const USED_EXTERNALLY: u64 = 64;
/// The services must prepare for a switchover.
const MUST_PREPARE: u64 = 32;
const OUTDATED: u64 = 16;

impl ExecutorMailbox {
    /// Creates the mailbox. `healthy_until` starts as "never", since a group need not have a health check.
    pub fn new(rt: Waker, services: Waker) -> Self {
        let slot = |_| GroupSlot { healthy_until: AtomicU64::new(Instant::NEVER.0), ..GroupSlot::default() };
        Self {
            groups: array::from_fn(slot),
            group_states: GroupStates::default(),
            fences: array::from_fn(|_| FenceSlot::default()),
            etcd_vote_needed_until: AtomicU64::new(0),
            etcd_vote_until: AtomicU64::new(0),
            fence_time: AtomicU64::new(0),
            dead: AtomicU32::new(0),
            can_commit_without_predecessor: AtomicBool::new(false),
            has_reports: AtomicBool::new(false),
            rt,
            services,
        }
    }

    /// Posts a new command. Called by the realtime thread.
    pub fn post_command(&self, group: GroupId, number: u32, command: ServicesCommand) {
        let Some(slot) = self.groups.get(group.index()) else { return };
        slot.command.store(u64::from(number) << 8 | command as u64, Ordering::Release);
        self.services.wake();
    }

    /// Returns the latest command for a group and its number, which is 0 before the first.
    pub fn latest_command(&self, group: GroupId) -> (u32, ServicesCommand) {
        let packed = self.groups.get(group.index()).map_or(0, |slot| slot.command.load(Ordering::Acquire));
        let command = match packed & 255 {
            0 => ServicesCommand::Run,
            1 => ServicesCommand::Stop,
            2 => ServicesCommand::Kill,
            _ => ServicesCommand::Unmanage,
        };
        let number = (packed >> 8) as u32;
        (number, if number == 0 { ServicesCommand::Unmanage } else { command })
    }

    /// Posts a report from the executor. Called by the `services` thread.
    pub fn report(&self, group: GroupId, report: ServicesReport) {
        let Some(slot) = self.groups.get(group.index()) else { return };
        let state =
            ServicesState::ALL.iter().position(|state| *state == report.state).unwrap_or_default() as u64;
        let flags = [
            (report.is_last_resort, LAST_RESORT),
            (report.is_used_externally, USED_EXTERNALLY),
            (report.must_prepare, MUST_PREPARE),
            (report.is_outdated, OUTDATED),
        ];
        let flags = flags.iter().filter(|(is_set, _)| *is_set).fold(0, |flags, (_, flag)| flags | flag);
        slot.changes.fetch_add(1, Ordering::AcqRel);
        slot.healthy_until.store(report.healthy_until.0, Ordering::Release);
        slot.unresponsive_since
            .store(report.unresponsive_since.map_or(0, |since| since.0), Ordering::Release);
        slot.sync_version.store(report.sync_set_version, Ordering::Release);
        slot.in_sync_replicas.store(report.in_sync_replicas.0, Ordering::Release);
        let failed_checks = report
            .failed_checks
            .map_or(0, |checks| u32::from(checks.weight) << 1 | u32::from(checks.are_minor));
        slot.failed_checks.store(failed_checks, Ordering::Release);
        slot.has_unsettled_check.store(report.has_unsettled_check, Ordering::Release);
        slot.report.store(u64::from(report.number) << 8 | flags | state, Ordering::Release);
        slot.changes.fetch_add(1, Ordering::AcqRel);
        self.has_reports.store(true, Ordering::Release);
        self.rt.wake();
    }

    /// Publishes the cluster state from a new snapshot. Returns whether a service is waiting for its sync set
    /// to be committed, and so needs the next snapshot without delay.
    pub fn publish_context(&self, view: &Snapshot) -> bool {
        let nodes = NodeId::all().zip(&view.nodes);
        let dead: NodeSet =
            nodes.filter(|(_, node)| node.state == PeerState::Dead).map(|(id, _)| id).collect();
        let can_commit = view.voters.membership.voter_config.voters.len() > 2;
        let mut has_changed = self.dead.swap(dead.0, Ordering::AcqRel) != dead.0;
        has_changed |= self.can_commit_without_predecessor.swap(can_commit, Ordering::AcqRel) != can_commit;
        has_changed |= self.group_states.publish(view);
        let mut awaits_commit = false;
        for (slot, group) in self.groups.iter().zip(&view.groups) {
            // Replicas must not follow a node that may have stale data.
            if let Some(holder_id) = group.holder.filter(|_| group.progress != Progress::Waiting) {
                let holder = u32::from(holder_id.raw()) + 1;
                has_changed |= slot.holder.swap(holder, Ordering::AcqRel) != holder;
            }
            has_changed |= slot.is_switchover_pending.swap(group.is_switchover_pending, Ordering::AcqRel)
                != group.is_switchover_pending;
            has_changed |= slot.committed_version.swap(group.committed_version, Ordering::AcqRel)
                != group.committed_version;
            let sync_version = slot.sync_version.load(Ordering::Acquire);
            awaits_commit |= sync_version != 0 && sync_version != group.committed_version;
        }
        if has_changed {
            self.services.wake();
        }
        awaits_commit
    }

    pub fn context(&self, group: GroupId) -> GroupContext {
        let Some(slot) = self.groups.get(group.index()) else { return GroupContext::default() };
        let holder = slot.holder.load(Ordering::Acquire).checked_sub(1);
        GroupContext {
            holder: holder.and_then(|id| NodeId::new(u8::try_from(id).ok()?)),
            dead: NodeSet(self.dead.load(Ordering::Acquire)),
            committed_version: slot.committed_version.load(Ordering::Acquire),
            can_commit_without_predecessor: self.can_commit_without_predecessor.load(Ordering::Acquire),
            is_switchover_pending: slot.is_switchover_pending.load(Ordering::Acquire),
        }
    }

    /// Requests that `node` be fenced. Called by the realtime thread.
    pub fn request_fence(&self, node: NodeId) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.requested.fetch_add(1, Ordering::AcqRel);
        self.services.wake();
    }

    /// Cancels the latest fencing request, because `node` is reachable again.
    pub fn cancel_fence(&self, node: NodeId) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.cancelled.store(slot.requested.load(Ordering::Acquire), Ordering::Release);
        self.services.wake();
    }

    /// Returns the number of the cancelled fencing request for `node`, 0 for none.
    pub fn cancelled_fence(&self, node: NodeId) -> u32 {
        self.fences.get(node.index()).map_or(0, |slot| slot.cancelled.load(Ordering::Acquire))
    }

    /// Returns the number of the latest fencing request for `node`, 0 for none.
    pub fn requested_fence(&self, node: NodeId) -> u32 {
        self.fences.get(node.index()).map_or(0, |slot| slot.requested.load(Ordering::Acquire))
    }

    /// Posts the result of a fencing request.
    pub fn complete_fence(&self, node: NodeId, number: u32, is_fenced: bool) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.answered.store(u64::from(number) << 1 | u64::from(is_fenced), Ordering::Release);
        self.has_reports.store(true, Ordering::Release);
        self.rt.wake();
    }

    /// Takes the result of the latest fencing request: whether the node was fenced.
    pub fn take_fence(&self, node: NodeId) -> Option<bool> {
        let slot = self.fences.get(node.index())?;
        let answered = slot.answered.swap(0, Ordering::AcqRel);
        let is_newest = answered >> 1 == u64::from(slot.requested.load(Ordering::Acquire));
        (answered != 0 && is_newest).then_some(answered & 1 == 1)
    }

    /// Records how long a fence device may take, if that is a new maximum.
    pub fn raise_fence_time(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        if self.fence_time.fetch_max(nanos, Ordering::AcqRel) < nanos {
            self.has_reports.store(true, Ordering::Release);
            self.rt.wake();
        }
    }

    /// Returns the longest duration that any fence device has reported.
    pub fn fence_time(&self) -> Duration {
        Duration::from_nanos(self.fence_time.load(Ordering::Acquire))
    }

    /// Requests the etcd vote until this time. Called by the realtime thread.
    pub fn request_etcd_vote(&self, until: Instant) {
        self.etcd_vote_needed_until.store(until.0, Ordering::Release);
        self.services.wake();
    }

    pub fn etcd_vote_needed_until(&self) -> Instant {
        Instant(self.etcd_vote_needed_until.load(Ordering::Acquire))
    }

    /// Records that etcd has granted its vote until this time.
    pub fn grant_etcd_vote(&self, until: Instant) {
        self.etcd_vote_until.store(until.0, Ordering::Release);
        self.has_reports.store(true, Ordering::Release);
        self.rt.wake();
    }

    pub fn etcd_vote_until(&self) -> Instant {
        Instant(self.etcd_vote_until.load(Ordering::Acquire))
    }

    /// Returns whether there are unread reports, and clears the flag.
    pub fn take_has_reports(&self) -> bool {
        self.has_reports.swap(false, Ordering::AcqRel)
    }

    /// Reads the latest report for the realtime thread. Returns `None` during an update; the thread is woken
    /// afterwards.
    pub fn try_read_report(&self, group: GroupId) -> Option<ServicesReport> {
        let changes = || self.groups.get(group.index()).map(|slot| slot.changes.load(Ordering::Acquire));
        let before = changes()?;
        let report = self.reported(group);
        (before.is_multiple_of(2) && changes() == Some(before)).then_some(report)
    }

    /// Reads the latest report without the seqlock. For the `services` thread, which is the only writer.
    pub fn reported(&self, group: GroupId) -> ServicesReport {
        let Some(slot) = self.groups.get(group.index()) else { return ServicesReport::default() };
        let packed = slot.report.load(Ordering::Acquire);
        let state = ServicesState::ALL.get((packed & (OUTDATED - 1)) as usize).copied().unwrap_or_default();
        let checks = slot.failed_checks.load(Ordering::Acquire);
        ServicesReport {
            number: (packed >> 8) as u32,
            state,
            is_last_resort: packed & LAST_RESORT != 0,
            failed_checks: (checks != 0)
                .then_some(FailedChecks { weight: (checks >> 1) as u16, are_minor: checks & 1 != 0 }),
            is_used_externally: packed & USED_EXTERNALLY != 0,
            healthy_until: Instant(slot.healthy_until.load(Ordering::Acquire)),
            unresponsive_since: Some(Instant(slot.unresponsive_since.load(Ordering::Acquire)))
                .filter(|since| *since != Instant::ZERO),
            sync_set_version: slot.sync_version.load(Ordering::Acquire),
            in_sync_replicas: NodeSet(slot.in_sync_replicas.load(Ordering::Acquire)),
            has_unsettled_check: slot.has_unsettled_check.load(Ordering::Acquire),
            must_prepare: packed & MUST_PREPARE != 0,
            is_outdated: packed & OUTDATED != 0,
        }
    }
}

/// The executor's latest report, for `status` and metrics.
#[derive(Clone, Debug, Default)]
pub struct ExecutorView {
    /// The reason why the executor is unreachable; `None` while it responds.
    pub unreachable_reason: Option<Sentence>,
    /// The executor's version; `None` until it has responded.
    pub version: Option<String>,
    /// Keyed by group name.
    pub groups: BTreeMap<String, GroupReport>,
    pub programs: Vec<ProgramReport>,
    /// Keyed by hook: the number of its runs whose background processes are still alive.
    pub background: BTreeMap<String, usize>,
    /// Keyed by the node that the device fences.
    pub fences: BTreeMap<String, FenceReport>,
    pub etcd: Option<EtcdReport>,
    /// Failure counts since this process started, keyed by group name and service name.
    pub failures: BTreeMap<(String, String), u64>,
}

/// Capacity of the request queue.
pub const REQUESTS: usize = 256;

/// A request from the control thread to the `services` thread. It stays queued until the executor is
/// reachable.
pub enum ExecutorRequest {
    /// An event for the hooks.
    Event { kind: String, event: serde_json::Value },
    /// The state of maintenance mode.
    Maintenance(bool),
    /// What the voters remember about a group's database.
    Watermarks { group: GroupId, watermarks: Box<Watermarks> },
    /// Clear the failures of these groups, then report whether the executor received the request.
    Cleanup { groups: Vec<String>, done: Box<dyn FnOnce(Result<(), ForwardError>) + Send> },
}

/// The reason why a request did not reach the executor.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error("the executor has not processed its previous requests: try again")]
    QueueFull,
    #[error("the executor is unavailable: {0}")]
    Unavailable(io::ErrorKind),
}

/// Returns the problem of a group whose services are in this state, with its remedy.
pub fn advice(state: ServicesState, group: &str) -> Option<Sentence> {
    let details = match state {
        ServicesState::Failed => Details::ServiceFailed { service: None, unit: None, reason: None },
        ServicesState::Stuck => Details::ServiceStuck { service: None, reason: None },
        ServicesState::Unknown
        | ServicesState::Stopped
        | ServicesState::Starting
        | ServicesState::Running
        | ServicesState::Stopping => return None,
    };
    Some(details.on("this node").in_group(group).text())
}

#[cfg(test)]
mod tests {
    use agent_core::{GroupView, NodeView};

    use super::*;

    #[test]
    fn both_sides_see_the_newest_value_and_wake_for_it() {
        let (rt, services) = (Waker::new().unwrap(), Waker::new().unwrap());
        let mailbox = ExecutorMailbox::new(rt.clone(), services.clone());
        let group = GroupId::new(63).unwrap();
        assert_eq!(mailbox.latest_command(group), (0, ServicesCommand::Unmanage));
        assert_eq!(mailbox.reported(group), ServicesReport::default());
        for command in
            [ServicesCommand::Run, ServicesCommand::Stop, ServicesCommand::Kill, ServicesCommand::Unmanage]
        {
            mailbox.post_command(group, u32::MAX, command);
            assert_eq!(mailbox.latest_command(group), (u32::MAX, command));
        }
        assert!(services.reset() && !mailbox.take_has_reports());
        for &state in ServicesState::ALL {
            let report = ServicesReport {
                number: 7,
                state,
                is_last_resort: true,
                failed_checks: Some(FailedChecks { weight: 4080, are_minor: true }),
                is_used_externally: true,
                healthy_until: Instant(9),
                unresponsive_since: Some(Instant(8)),
                sync_set_version: 3,
                in_sync_replicas: NodeSet(0b110),
                has_unsettled_check: true,
                must_prepare: true,
                is_outdated: true,
            };
            mailbox.report(group, report);
            assert_eq!((mailbox.reported(group), mailbox.try_read_report(group)), (report, Some(report)));
        }
        mailbox.groups[group.index()].changes.fetch_add(1, Ordering::AcqRel);
        assert_eq!(mailbox.try_read_report(group), None, "an update is in progress");
        assert!(rt.reset() && mailbox.take_has_reports() && !mailbox.take_has_reports());
    }

    fn expected_context(holder: Option<NodeId>, dead: NodeSet, committed: u32) -> GroupContext {
        GroupContext {
            holder,
            dead,
            committed_version: committed,
            can_commit_without_predecessor: true,
            is_switchover_pending: false,
        }
    }

    #[test]
    fn services_thread_wakes_when_the_context_changes() {
        let services = Waker::new().unwrap();
        let mailbox = ExecutorMailbox::new(Waker::new().unwrap(), services.clone());
        let (group, last, dead) = (GroupId::FIRST, NodeId::new(31), NodeSet(0b10));
        let mut view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        view.nodes = vec![NodeView::default(); 2];
        mailbox.report(group, ServicesReport { sync_set_version: 7, ..ServicesReport::default() });
        assert!(
            mailbox.publish_context(&view) && !services.reset(),
            "nothing has changed, and a commit is pending"
        );

        view.voters.membership.voter_config.voters = NodeSet(0b111);
        for (holder_id, state, committed, expected) in [
            (last, PeerState::Up, 0, expected_context(last, NodeSet::EMPTY, 0)),
            (None, PeerState::Dead, 0, expected_context(last, dead, 0)),
            (None, PeerState::Dead, 7, expected_context(last, dead, 7)),
            (
                Some(NodeId::FIRST),
                PeerState::Leaving,
                7,
                expected_context(Some(NodeId::FIRST), NodeSet::EMPTY, 7),
            ),
        ] {
            view.groups[0].holder = holder_id;
            view.groups[0].committed_version = committed;
            view.nodes[1].state = state;
            for has_changed in [true, false] {
                assert_eq!(mailbox.publish_context(&view), committed == 0);
                assert_eq!((services.reset(), mailbox.context(group)), (has_changed, expected));
            }
        }
    }

    #[test]
    fn only_the_latest_fence_result_is_returned_and_only_once() {
        let mailbox = ExecutorMailbox::new(Waker::new().unwrap(), Waker::new().unwrap());
        let node = NodeId::new(31).unwrap();
        assert_eq!((mailbox.requested_fence(node), mailbox.take_fence(node)), (0, None));
        mailbox.request_fence(node);
        mailbox.complete_fence(node, 1, true);
        mailbox.request_fence(node);
        assert_eq!((mailbox.requested_fence(node), mailbox.take_fence(node)), (2, None));
        assert_eq!(mailbox.cancelled_fence(node), 0);
        mailbox.cancel_fence(node);
        assert_eq!(mailbox.cancelled_fence(node), 2);
        for is_fenced in [false, true] {
            mailbox.complete_fence(node, 2, is_fenced);
            assert_eq!((mailbox.take_fence(node), mailbox.take_fence(node)), (Some(is_fenced), None));
        }
    }

    #[test]
    fn slowest_device_determines_the_fence_timeout() {
        let mailbox = ExecutorMailbox::new(Waker::new().unwrap(), Waker::new().unwrap());
        for (seconds, longest, has_changed) in
            [(0, 0, false), (25, 25, true), (155, 155, true), (60, 155, false)]
        {
            mailbox.raise_fence_time(Duration::from_secs(seconds));
            assert_eq!((mailbox.fence_time().as_secs(), mailbox.take_has_reports()), (longest, has_changed));
        }
    }
}
