//! Tracks whether the network has learned that a group's virtual IPs are here. Three threads contribute a set of
//! groups each, so this is no mailbox.

use std::sync::atomic::{AtomicU64, Ordering};

use agent_common::{GroupId, GroupSet};
use agent_kernel::waker::Waker;

#[derive(Debug)]
pub struct Announcements {
    /// The groups whose virtual IPs were announced since their gate opened.
    sent: AtomicU64,
    /// The groups with routed virtual IPs that this node has not announced with BGP.
    awaiting_routes: AtomicU64,
    /// The groups that must not be announced, because they drain.
    draining: AtomicU64,
    /// Wakes the `clients` thread.
    clients: Waker,
}

impl Announcements {
    pub fn new(clients: Waker) -> Self {
        let [sent, awaiting_routes, draining] = Default::default();
        Self { sent, awaiting_routes, draining, clients }
    }

    /// Records the state of the gates. Called by the realtime thread.
    pub fn set_gates(&self, open: GroupSet, draining: GroupSet) {
        self.sent.fetch_and(open.0, Ordering::AcqRel);
        self.draining.store(draining.0, Ordering::Release);
    }

    /// Records that the `takeover` thread sent gratuitous ARP for a group whose gate was open.
    pub fn record(&self, group: GroupId) {
        let before = GroupSet(self.sent.fetch_or(GroupSet::from_iter([group]).0, Ordering::AcqRel));
        if !before.contains(group) {
            self.clients.wake();
        }
    }

    /// Sets the groups whose BGP routes do not lead to this node. Called by the `bgp` thread.
    pub fn set_awaiting_routes(&self, groups: GroupSet) {
        if self.awaiting_routes.swap(groups.0, Ordering::AcqRel) != groups.0 {
            self.clients.wake();
        }
    }

    pub fn is_announced(&self, group: GroupId) -> bool {
        let awaiting_routes = self.awaiting_routes.load(Ordering::Acquire);
        GroupSet(self.sent.load(Ordering::Acquire) & !awaiting_routes).contains(group)
    }

    pub fn is_draining(&self, group: GroupId) -> bool {
        GroupSet(self.draining.load(Ordering::Acquire)).contains(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_counts_until_the_gate_closes() {
        let waker = Waker::new().unwrap();
        let (announcements, web) = (Announcements::new(waker.clone()), GroupId::FIRST);
        announcements.record(web);
        assert!(announcements.is_announced(web) && waker.reset());
        for awaiting in [GroupSet(1), GroupSet::EMPTY] {
            announcements.set_awaiting_routes(awaiting);
            assert!(waker.reset() && announcements.is_announced(web) == awaiting.is_empty());
        }
        announcements.set_gates(GroupSet(1), GroupSet(2));
        assert!(announcements.is_announced(web) && !announcements.is_draining(web));
        announcements.set_gates(GroupSet(2), GroupSet(1));
        assert!(!announcements.is_announced(web) && announcements.is_draining(web));
    }
}
