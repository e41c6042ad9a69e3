//! Turns changes of a group's holder and of this node's gate into the transitions that connection tracking
//! acts on.
//!
//! In a switchover the old holder closes its gate and stops its services, then the new holder starts serving,
//! and only then are client connections reset. A client that reconnects too early is refused, or loses a
//! second. A drain postpones all of that: the old holder's gate counts as open until it ends.
//!
//! No connection is reset before this node has also sent gratuitous ARP. A client does not see a connection
//! close behind a closed gate, so a restart of the services needs the same resets as a failover.

use agent_common::NodeId;

use crate::channels::clients::LeaseState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupTransition {
    /// This node's gate has closed. Clients no longer see their connections close.
    GateClosed,
    /// Another node holds the group.
    Lost,
    /// This node now serves the group, and must reset the lost connections of `previous_holder`.
    Serves { previous_holder: NodeId },
}

#[derive(Clone, Copy, Debug)]
pub struct TransitionTracker {
    me: NodeId,
    /// The last holder, and the previous one until this node serves the group.
    holder: Option<NodeId>,
    before: Option<NodeId>,
    /// The previous holder, once this node serves. Its last report may still be on its way.
    predecessor: Option<NodeId>,
    /// Set while the packets of this node's connections pass.
    is_open: bool,
    is_draining: bool,
    /// Set if another node has become the holder, and [`GroupTransition::Lost`] is still to come.
    is_loss_pending: bool,
    serves: bool,
}

impl TransitionTracker {
    pub const fn new(me: NodeId) -> Self {
        Self {
            me,
            holder: None,
            before: None,
            predecessor: None,
            is_open: false,
            is_draining: false,
            is_loss_pending: false,
            serves: false,
        }
    }

    /// Creates the tracker of a process that starts while `node` drains.
    pub const fn from_draining_peer(me: NodeId, node: NodeId) -> Self {
        Self { before: Some(node), ..Self::new(me) }
    }

    /// Returns the next transition that leads to the current state. Call it until it returns `None`.
    pub fn next_transition(&mut self, current: LeaseState, is_announced: bool) -> Option<GroupTransition> {
        self.is_draining = current.is_draining;
        if std::mem::replace(&mut self.is_open, current.passes()) && !current.passes() {
            self.serves = false;
            return Some(GroupTransition::GateClosed);
        }
        let is_holder = current.holder == Some(self.me);
        if current.holder.is_some() && current.holder != self.holder && (is_holder || !current.is_open) {
            self.before = std::mem::replace(&mut self.holder, current.holder).or(self.before);
            self.predecessor = self.before.filter(|_| is_holder);
            self.is_loss_pending = !is_holder;
        }
        if !self.is_draining && std::mem::take(&mut self.is_loss_pending) {
            return Some(GroupTransition::Lost);
        }
        // If the group restarts on the same node, the neighbours' ARP caches are still correct.
        let is_reached = is_announced || self.before.is_none();
        let serves = is_holder && current.is_open && current.is_up && is_reached;
        let has_begun = !std::mem::replace(&mut self.serves, serves) && serves;
        has_begun.then(|| GroupTransition::Serves { previous_holder: self.before.take().unwrap_or(self.me) })
    }

    /// Returns whether this node serves the group, as of the last transition.
    pub const fn serves(&self) -> bool {
        self.serves
    }

    /// Returns whether this node's gate is open, or it drains.
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns whether this node is the last holder.
    pub fn is_holder(&self) -> bool {
        self.holder == Some(self.me)
    }

    /// Returns whether this node sends its connections to the peers.
    pub fn is_sender(&self) -> bool {
        self.is_holder() || self.is_draining
    }

    /// Returns whether this node serves the group after `node`, whose last connections must still be reset.
    pub fn has_succeeded(&self, node: NodeId) -> bool {
        self.serves && self.predecessor == Some(node)
    }

    /// Returns whether another node holds the group, and this node's connections cannot continue.
    pub fn is_elsewhere(&self) -> bool {
        !self.is_draining && self.holder.is_some_and(|holder| holder != self.me)
    }

    /// Returns whether messages from `node` are valid for the group: it is the holder, or was until now.
    pub fn accepts_from(&self, node: NodeId) -> bool {
        let is_before = self.is_holder() && self.before == Some(node);
        node != self.me && (self.holder == Some(node) || is_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALPHA: NodeId = NodeId::FIRST;

    fn beta() -> NodeId {
        NodeId::new(1).unwrap()
    }

    fn held(holder: Option<NodeId>) -> LeaseState {
        LeaseState { holder, ..LeaseState::default() }
    }

    /// Returns the state in which alpha's gate is open. `is_up`: its addresses and services are up.
    fn open(is_up: bool) -> LeaseState {
        LeaseState { holder: Some(ALPHA), is_open: true, is_up, is_draining: false }
    }

    fn all(tracker: &mut TransitionTracker, current: LeaseState, is_announced: bool) -> Vec<GroupTransition> {
        std::iter::from_fn(|| tracker.next_transition(current, is_announced)).collect()
    }

    #[test]
    fn clients_are_tickled_once_all_is_up_and_announced() {
        let mut tracker = TransitionTracker::new(ALPHA);
        assert_eq!(all(&mut tracker, held(Some(beta())), false), [GroupTransition::Lost]);
        assert!(tracker.accepts_from(beta()) && !tracker.accepts_from(ALPHA));
        for (current, is_announced) in [
            (held(None), false),
            (held(Some(ALPHA)), false),
            (open(false), false),
            (open(false), true),
            (open(true), false),
        ] {
            assert_eq!(all(&mut tracker, current, is_announced), [], "{current:?} {is_announced}");
            assert!(tracker.accepts_from(beta()), "its last messages may arrive late");
        }
        assert_eq!(
            all(&mut tracker, open(true), true),
            [GroupTransition::Serves { previous_holder: beta() }]
        );
        assert_eq!(all(&mut tracker, open(true), true), []);
        assert!(tracker.serves() && tracker.is_holder() && !tracker.accepts_from(beta()));
        assert!(tracker.has_succeeded(beta()), "the report of its youngest connections races the election");
    }

    #[test]
    fn a_process_that_starts_during_a_peers_drain_keeps_its_own_connections() {
        let mut tracker = TransitionTracker::from_draining_peer(ALPHA, beta());
        assert!(!tracker.is_elsewhere());
        assert_eq!(
            all(&mut tracker, open(true), true),
            [GroupTransition::Serves { previous_holder: beta() }]
        );
    }

    #[test]
    fn a_drain_postpones_the_loss_and_a_return_cancels_it() {
        let mut tracker = TransitionTracker::new(ALPHA);
        all(&mut tracker, open(true), true);
        assert_eq!(all(&mut tracker, LeaseState { is_draining: true, ..held(Some(beta())) }, false), []);
        assert!(tracker.is_sender() && !tracker.is_elsewhere() && tracker.accepts_from(beta()));
        let mut returned = tracker;
        assert_eq!(
            all(&mut returned, open(true), true),
            [GroupTransition::Serves { previous_holder: beta() }]
        );
        assert_eq!(
            all(&mut tracker, held(Some(beta())), false),
            [GroupTransition::GateClosed, GroupTransition::Lost]
        );
    }

    #[test]
    fn local_restart_resets_this_nodes_own_connections() {
        let mut tracker = TransitionTracker::new(ALPHA);
        assert_eq!(all(&mut tracker, open(true), true), [GroupTransition::Serves { previous_holder: ALPHA }]);
        assert_eq!(all(&mut tracker, held(Some(ALPHA)), false), [GroupTransition::GateClosed]);
        assert!(!tracker.serves());
        assert_eq!(
            all(&mut tracker, open(true), false),
            [GroupTransition::Serves { previous_holder: ALPHA }]
        );
    }

    #[test]
    fn group_is_lost_only_after_the_gate_closes() {
        let mut tracker = TransitionTracker::new(ALPHA);
        all(&mut tracker, open(true), true);
        // Both nodes serve briefly. This node must not close connections that it still serves.
        let both = LeaseState { holder: Some(beta()), ..open(true) };
        assert_eq!(all(&mut tracker, both, true), []);
        assert!(!tracker.serves(), "the other node may reset them");
        assert_eq!(
            all(&mut tracker, held(Some(beta())), false),
            [GroupTransition::GateClosed, GroupTransition::Lost]
        );
        assert_eq!(all(&mut tracker, held(None), false), []);
        assert!(tracker.accepts_from(beta()), "it may still send messages");
    }
}
