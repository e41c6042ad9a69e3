//! What the realtime thread wants of the services of each group, and how they do. Only the newest value counts, so nothing can queue or be lost.

use std::array;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use agent_api::executor::protocol::{FenceReport, GroupReport, ProgramReport, RegisterReport};
use agent_api::problem::Details;
use agent_api::sentence::Sentence;
use agent_api::words::State as _;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::{GroupId, NodeId, NodeSet, Progress};
use agent_core::{Instant, PeerState, ServicesOrder, ServicesReport, ServicesState, Snapshot};
use agent_kernel::bell::Bell;

/// Between the realtime thread and the services thread. Neither waits for the other.
pub struct ExecutorBoard {
    groups: [GroupSlot; MAX_GROUPS],
    /// By the node that is to be switched off.
    fences: [FenceSlot; MAX_NODES],
    /// Until when the vote of the etcd is needed, and until when this node has it.
    register_wanted: AtomicU64,
    register_until: AtomicU64,
    /// How long an order to switch a node off may take, nanoseconds.
    fence_time: AtomicU64,
    /// Bit for each node that is dead.
    dead: AtomicU32,
    /// See [`Surroundings::can_write_without_predecessor`].
    can_write_without_predecessor: AtomicBool,
    /// Whether a report came that the realtime thread has not read.
    has_reports: AtomicBool,
    /// Wakes the realtime thread.
    rt: Bell,
    /// Wakes the services thread.
    services: Bell,
}

/// The values of a group, each with its number above its lowest byte.
#[derive(Default)]
struct GroupSlot {
    order: AtomicU64,
    report: AtomicU64,
    passes_until: AtomicU64,
    /// 0 while clients get answers.
    unanswered_since: AtomicU64,
    edition: AtomicU32,
    successors: AtomicU32,
    /// Counts the beginnings and the ends of changes to the report, so it is odd during one.
    changes: AtomicU32,
    /// The id of the node that has the group or had it last, plus 1. 0 before the first.
    holder: AtomicU32,
    /// The newest `edition` that a majority has on disk.
    written: AtomicU32,
    is_departing: AtomicBool,
}

/// What services that replicate must know of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// The node that has the group, or had it last.
    pub holder: Option<NodeId>,
    pub dead: NodeSet,
    /// The newest [`ServicesReport::edition`] of this node that a majority has on disk.
    pub written: u32,
    /// Whether a majority can write a list of successors down without the node that had the group before: more than two nodes vote.
    pub can_write_without_predecessor: bool,
    /// Whether the services here must prepare for a planned move.
    pub is_departing: bool,
}

/// Orders to switch a node off are numbered from 1.
#[derive(Default)]
struct FenceSlot {
    ordered: AtomicU32,
    /// The order that is taken back, 0 for none.
    spared: AtomicU32,
    /// The number that was answered last, above a bit that says whether the node was off. 0 once it is read.
    answered: AtomicU64,
}

/// Of a packed report: this node should serve the group only if no other can.
const COMES_LAST: u64 = 128;
/// Somebody else uses what belongs to the group.
const FOREIGN: u64 = 64;
/// The services must prepare for a planned move.
const MUST_PREPARE: u64 = 32;
const OUTDATED: u64 = 16;

impl ExecutorBoard {
    /// Without a health check that must pass, a group may be served for ever.
    pub fn new(rt: Bell, services: Bell) -> Self {
        let slot = |_| GroupSlot { passes_until: AtomicU64::new(Instant::NEVER.0), ..GroupSlot::default() };
        Self {
            groups: array::from_fn(slot),
            fences: array::from_fn(|_| FenceSlot::default()),
            register_wanted: AtomicU64::new(0),
            register_until: AtomicU64::new(0),
            fence_time: AtomicU64::new(0),
            dead: AtomicU32::new(0),
            can_write_without_predecessor: AtomicBool::new(false),
            has_reports: AtomicBool::new(false),
            rt,
            services,
        }
    }

    /// The realtime thread orders something new.
    pub fn order(&self, group: GroupId, number: u32, order: ServicesOrder) {
        let Some(slot) = self.groups.get(group.index()) else { return };
        slot.order.store(u64::from(number) << 8 | order as u64, Ordering::Release);
        self.services.ring();
    }

    /// The newest order for a group, with its number: 0 before the first.
    pub fn ordered(&self, group: GroupId) -> (u32, ServicesOrder) {
        let packed = self.groups.get(group.index()).map_or(0, |slot| slot.order.load(Ordering::Acquire));
        let order = match packed & 255 {
            0 => ServicesOrder::Run,
            1 => ServicesOrder::Stop,
            2 => ServicesOrder::Kill,
            _ => ServicesOrder::Leave,
        };
        let number = (packed >> 8) as u32;
        (number, if number == 0 { ServicesOrder::Leave } else { order })
    }

    /// The services thread has heard from the executor.
    pub fn report(&self, group: GroupId, report: ServicesReport) {
        let Some(slot) = self.groups.get(group.index()) else { return };
        let state =
            ServicesState::ALL.iter().position(|state| *state == report.state).unwrap_or_default() as u64;
        let flags = [
            (report.comes_last, COMES_LAST),
            (report.is_foreign, FOREIGN),
            (report.must_prepare, MUST_PREPARE),
            (report.is_outdated, OUTDATED),
        ];
        let flags = flags.iter().filter(|(is_set, _)| *is_set).fold(0, |flags, (_, flag)| flags | flag);
        slot.changes.fetch_add(1, Ordering::AcqRel);
        slot.passes_until.store(report.passes_until.0, Ordering::Release);
        slot.unanswered_since.store(report.unanswered_since.map_or(0, |since| since.0), Ordering::Release);
        slot.edition.store(report.edition, Ordering::Release);
        slot.successors.store(report.successors.0, Ordering::Release);
        slot.report.store(u64::from(report.number) << 8 | flags | state, Ordering::Release);
        slot.changes.fetch_add(1, Ordering::AcqRel);
        self.has_reports.store(true, Ordering::Release);
        self.rt.ring();
    }

    /// The realtime thread has a new snapshot. Says whether a service waits until a majority has its successors on disk: it must hear of that
    /// at once.
    pub fn surround(&self, view: &Snapshot) -> bool {
        let nodes = NodeId::all().zip(&view.nodes);
        let dead: NodeSet =
            nodes.filter(|(_, node)| node.state == PeerState::Dead).map(|(id, _)| id).collect();
        let can_write = view.voters.settled.electorate.voters.len() > 2;
        let mut is_news = self.dead.swap(dead.0, Ordering::AcqRel) != dead.0;
        is_news |= self.can_write_without_predecessor.swap(can_write, Ordering::AcqRel) != can_write;
        let mut is_awaited = false;
        for (slot, group) in self.groups.iter().zip(&view.groups) {
            // Nobody follows a node that may have older data.
            if let Some(owner) = group.owner.filter(|_| group.progress != Progress::Waiting) {
                let holder = u32::from(owner.raw()) + 1;
                is_news |= slot.holder.swap(holder, Ordering::AcqRel) != holder;
            }
            is_news |= slot.is_departing.swap(group.is_departing, Ordering::AcqRel) != group.is_departing;
            is_news |= slot.written.swap(group.written_edition, Ordering::AcqRel) != group.written_edition;
            let edition = slot.edition.load(Ordering::Acquire);
            is_awaited |= edition != 0 && edition != group.written_edition;
        }
        if is_news {
            self.services.ring();
        }
        is_awaited
    }

    pub fn surroundings(&self, group: GroupId) -> Surroundings {
        let Some(slot) = self.groups.get(group.index()) else { return Surroundings::default() };
        let holder = slot.holder.load(Ordering::Acquire).checked_sub(1);
        Surroundings {
            holder: holder.and_then(|id| NodeId::new(u8::try_from(id).ok()?)),
            dead: NodeSet(self.dead.load(Ordering::Acquire)),
            written: slot.written.load(Ordering::Acquire),
            can_write_without_predecessor: self.can_write_without_predecessor.load(Ordering::Acquire),
            is_departing: slot.is_departing.load(Ordering::Acquire),
        }
    }

    /// The realtime thread wants this node to be off.
    pub fn order_fence(&self, node: NodeId) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.ordered.fetch_add(1, Ordering::AcqRel);
        self.services.ring();
    }

    /// The realtime thread hears this node again, and takes the newest order back.
    pub fn spare(&self, node: NodeId) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.spared.store(slot.ordered.load(Ordering::Acquire), Ordering::Release);
        self.services.ring();
    }

    /// The number of the order for this node that is taken back, 0 for none.
    pub fn spared_fence(&self, node: NodeId) -> u32 {
        self.fences.get(node.index()).map_or(0, |slot| slot.spared.load(Ordering::Acquire))
    }

    /// The number of the newest order for this node, 0 for none.
    pub fn ordered_fence(&self, node: NodeId) -> u32 {
        self.fences.get(node.index()).map_or(0, |slot| slot.ordered.load(Ordering::Acquire))
    }

    /// An order was answered.
    pub fn answer_fence(&self, node: NodeId, number: u32, is_off: bool) {
        let Some(slot) = self.fences.get(node.index()) else { return };
        slot.answered.store(u64::from(number) << 1 | u64::from(is_off), Ordering::Release);
        self.has_reports.store(true, Ordering::Release);
        self.rt.ring();
    }

    /// The answer to the newest order, once: whether the node was off.
    pub fn take_fence(&self, node: NodeId) -> Option<bool> {
        let slot = self.fences.get(node.index())?;
        let answered = slot.answered.swap(0, Ordering::AcqRel);
        let is_newest = answered >> 1 == u64::from(slot.ordered.load(Ordering::Acquire));
        (answered != 0 && is_newest).then_some(answered & 1 == 1)
    }

    /// A device needs so long for an order.
    pub fn raise_fence_time(&self, takes: Duration) {
        let nanos = u64::try_from(takes.as_nanos()).unwrap_or(u64::MAX);
        if self.fence_time.fetch_max(nanos, Ordering::AcqRel) < nanos {
            self.has_reports.store(true, Ordering::Release);
            self.rt.ring();
        }
    }

    /// The longest time that a device needs, as far as the devices have said.
    pub fn fence_time(&self) -> Duration {
        Duration::from_nanos(self.fence_time.load(Ordering::Acquire))
    }

    /// The realtime thread needs the vote of the etcd.
    pub fn want_register(&self, until: Instant) {
        self.register_wanted.store(until.0, Ordering::Release);
        self.services.ring();
    }

    pub fn wants_register(&self) -> Instant {
        Instant(self.register_wanted.load(Ordering::Acquire))
    }

    /// The etcd promises its vote until then.
    pub fn answer_register(&self, until: Instant) {
        self.register_until.store(until.0, Ordering::Release);
        self.has_reports.store(true, Ordering::Release);
        self.rt.ring();
    }

    pub fn register_until(&self) -> Instant {
        Instant(self.register_until.load(Ordering::Acquire))
    }

    /// Whether there are reports that were not read yet.
    pub fn take_news(&self) -> bool {
        self.has_reports.swap(false, Ordering::AcqRel)
    }

    /// What was reported last, for the realtime thread. `None` while that changes: the thread is woken after it.
    pub fn hear(&self, group: GroupId) -> Option<ServicesReport> {
        let changes = || self.groups.get(group.index()).map(|slot| slot.changes.load(Ordering::Acquire));
        let before = changes()?;
        let report = self.reported(group);
        (before.is_multiple_of(2) && changes() == Some(before)).then_some(report)
    }

    /// The same for the services thread, which alone changes it.
    pub fn reported(&self, group: GroupId) -> ServicesReport {
        let Some(slot) = self.groups.get(group.index()) else { return ServicesReport::default() };
        let packed = slot.report.load(Ordering::Acquire);
        let state = ServicesState::ALL.get((packed & (OUTDATED - 1)) as usize).copied().unwrap_or_default();
        ServicesReport {
            number: (packed >> 8) as u32,
            state,
            comes_last: packed & COMES_LAST != 0,
            is_foreign: packed & FOREIGN != 0,
            passes_until: Instant(slot.passes_until.load(Ordering::Acquire)),
            unanswered_since: Some(Instant(slot.unanswered_since.load(Ordering::Acquire)))
                .filter(|since| *since != Instant::ZERO),
            edition: slot.edition.load(Ordering::Acquire),
            successors: NodeSet(slot.successors.load(Ordering::Acquire)),
            must_prepare: packed & MUST_PREPARE != 0,
            is_outdated: packed & OUTDATED != 0,
        }
    }
}

/// What the executor said last, for people.
#[derive(Clone, Debug, Default)]
pub struct ExecutorView {
    /// Why the executor cannot be reached; `None` while it answers.
    pub obstacle: Option<Sentence>,
    /// Of the executor, `None` before it has answered.
    pub version: Option<String>,
    /// By the group's name.
    pub groups: BTreeMap<String, GroupReport>,
    pub programs: Vec<ProgramReport>,
    /// By hook: how many of its runs have left processes in the background that still live.
    pub background: BTreeMap<String, usize>,
    /// By the node that they switch off.
    pub fences: BTreeMap<String, FenceReport>,
    pub register: Option<RegisterReport>,
    /// How often a service failed while this process ran, by the names of its group and its own.
    pub failures: BTreeMap<(String, String), u64>,
}

/// Room for requests.
pub const REQUESTS: usize = 256;

/// What the control thread asks of the services thread. It waits until the executor can be reached.
pub enum ExecutorRequest {
    /// Something happened that a hook wants to know.
    Event { kind: String, event: serde_json::Value },
    /// Whether maintenance is on.
    Maintenance(bool),
    /// Forget the failures of these groups, then say whether the executor has heard it.
    Cleanup { groups: Vec<String>, done: Box<dyn FnOnce(Result<(), String>) + Send> },
}

/// Returns the problem of a group whose services are in this state, with its remedy.
pub fn advice(state: ServicesState, group: &str) -> Option<Sentence> {
    let details = match state {
        ServicesState::Failed => Details::ServiceFailed { service: None, unit: None, reason: None },
        ServicesState::Stuck => Details::ServiceStuck { service: None, reason: None },
        ServicesState::Unknown
        | ServicesState::AtRest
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
        let (rt, services) = (Bell::new().unwrap(), Bell::new().unwrap());
        let board = ExecutorBoard::new(rt.clone(), services.clone());
        let group = GroupId::new(63).unwrap();
        assert_eq!(board.ordered(group), (0, ServicesOrder::Leave));
        assert_eq!(board.reported(group), ServicesReport::default());
        for order in [ServicesOrder::Run, ServicesOrder::Stop, ServicesOrder::Kill, ServicesOrder::Leave] {
            board.order(group, u32::MAX, order);
            assert_eq!(board.ordered(group), (u32::MAX, order));
        }
        assert!(services.hush() && !board.take_news());
        for &state in ServicesState::ALL {
            let report = ServicesReport {
                number: 7,
                state,
                comes_last: true,
                is_foreign: true,
                passes_until: Instant(9),
                unanswered_since: Some(Instant(8)),
                edition: 3,
                successors: NodeSet(0b110),
                must_prepare: true,
                is_outdated: true,
            };
            board.report(group, report);
            assert_eq!((board.reported(group), board.hear(group)), (report, Some(report)));
        }
        board.groups[group.index()].changes.fetch_add(1, Ordering::AcqRel);
        assert_eq!(board.hear(group), None, "it changes just now");
        assert!(rt.hush() && board.take_news() && !board.take_news());
    }

    #[test]
    fn the_services_thread_wakes_when_the_surroundings_change() {
        let services = Bell::new().unwrap();
        let board = ExecutorBoard::new(Bell::new().unwrap(), services.clone());
        let (group, last, dead) = (GroupId::FIRST, NodeId::new(31), NodeSet(0b10));
        let mut view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        view.nodes = vec![NodeView::default(); 2];
        board.report(group, ServicesReport { edition: 7, ..ServicesReport::default() });
        assert!(board.surround(&view) && !services.hush(), "nothing has changed, and a majority must write");

        let of = |holder, dead, written| Surroundings {
            holder,
            dead,
            written,
            can_write_without_predecessor: true,
            is_departing: false,
        };
        view.voters.settled.electorate.voters = NodeSet(0b111);
        for (owner, state, written, expected) in [
            (last, PeerState::Up, 0, of(last, NodeSet::EMPTY, 0)),
            (None, PeerState::Dead, 0, of(last, dead, 0)),
            (None, PeerState::Dead, 7, of(last, dead, 7)),
            (Some(NodeId::FIRST), PeerState::Leaving, 7, of(Some(NodeId::FIRST), NodeSet::EMPTY, 7)),
        ] {
            (view.groups[0].owner, view.groups[0].written_edition, view.nodes[1].state) =
                (owner, written, state);
            for is_news in [true, false] {
                assert_eq!(board.surround(&view), written == 0);
                assert_eq!((services.hush(), board.surroundings(group)), (is_news, expected));
            }
        }
    }

    #[test]
    fn only_the_answer_to_the_newest_order_counts_and_only_once() {
        let board = ExecutorBoard::new(Bell::new().unwrap(), Bell::new().unwrap());
        let node = NodeId::new(31).unwrap();
        assert_eq!((board.ordered_fence(node), board.take_fence(node)), (0, None));
        board.order_fence(node);
        board.answer_fence(node, 1, true);
        board.order_fence(node);
        assert_eq!((board.ordered_fence(node), board.take_fence(node)), (2, None));
        assert_eq!(board.spared_fence(node), 0);
        board.spare(node);
        assert_eq!(board.spared_fence(node), 2);
        for is_off in [false, true] {
            board.answer_fence(node, 2, is_off);
            assert_eq!((board.take_fence(node), board.take_fence(node)), (Some(is_off), None));
        }
    }

    #[test]
    fn the_slowest_device_decides_how_long_an_order_may_take() {
        let board = ExecutorBoard::new(Bell::new().unwrap(), Bell::new().unwrap());
        for (seconds, longest, is_news) in [(0, 0, false), (25, 25, true), (155, 155, true), (60, 155, false)]
        {
            board.raise_fence_time(Duration::from_secs(seconds));
            assert_eq!((board.fence_time().as_secs(), board.take_news()), (longest, is_news));
        }
    }
}
