//! Tests of level-triggered events, in virtual time. This node is alpha.

use agent_core::GroupState::{Serving, Starting, Stopped, Stopping};

use super::*;

const ME: Option<&str> = Some("alpha");
const PEER: Option<&str> = Some("beta");
const VALID_MS: u64 = 3000;

struct Lab {
    now: Instant,
    group: ObservedGroup,
    received: Received,
    is_down: bool,
    checks_pass: Option<bool>,
    runs: Vec<String>,
}

impl Lab {
    fn new() -> Self {
        let now = Instant(1);
        Self {
            now,
            group: ObservedGroup::new(None, now),
            received: Received::default(),
            is_down: false,
            checks_pass: Some(true),
            runs: Vec::new(),
        }
    }

    fn serving() -> Self {
        let mut lab = Self::new();
        lab.level(Serving, ME);
        assert_eq!(lab.wait(0), "Holder");
        lab
    }

    fn level(&mut self, state: GroupState, holder: Option<&str>) {
        let level = GroupLevel {
            at: self.now,
            state,
            holder: holder.map(str::to_owned),
            epoch: 1,
            is_held: holder == ME,
            is_down: self.is_down,
            is_member: true,
            valid_for: Some(Duration::from_millis(VALID_MS)),
        };
        self.group.observe(level, self.now);
        self.step();
    }

    fn event_at(&mut self, at: Instant, from: GroupState, to: GroupState, holder: Option<&str>) {
        let change = GroupChange { at, from, to, holder: holder.map(str::to_owned), epoch: 1 };
        self.group.observe_event(&change, self.now);
        self.runs.extend(self.received.accept(&change).map(|from| format!("{from:?}>{to:?}")));
        self.step();
    }

    fn change(&mut self, from: GroupState, to: GroupState, holder: Option<&str>) {
        self.now.0 += 1;
        self.event_at(self.now, from, to, holder);
        self.level(to, holder);
    }

    fn step(&mut self) {
        self.group.advance(self.now);
        self.received.initialize(&self.group);
        let change = self.received.reconcile(&self.group, self.now);
        self.runs.extend(change.map(|change| format!("{:?}>{:?}", change.from, change.to)));
        let role = self.group.next_role(self.received.role, self.checks_pass, self.now);
        if std::mem::replace(&mut self.received.role, role) != role {
            self.runs.push(format!("{role:?}"));
        }
    }

    /// Lets time pass, and returns the hook's runs since the last call.
    fn wait(&mut self, ms: u64) -> String {
        for _ in 0..ms {
            self.now = self.now.after(Duration::from_millis(1));
            self.step();
        }
        std::mem::take(&mut self.runs).join(" ")
    }
}

#[test]
fn a_hung_agent_causes_one_stop_a_second_after_its_level_expires() {
    let mut lab = Lab::serving();
    assert_eq!(lab.wait(VALID_MS + 999), "");
    assert_eq!(lab.wait(1), "Serving>Stopped Lost");
    lab.change(Serving, Serving, None);
    assert_eq!(lab.wait(2000), "Standby");
    lab.change(Serving, Stopping, PEER);
    lab.change(Stopping, Stopped, PEER);
    assert_eq!(lab.wait(9000), "Stopped>Stopped");
}

#[test]
fn a_hung_agent_that_regains_its_lease_serves_again() {
    let mut lab = Lab::serving();
    lab.wait(9000);
    lab.change(Serving, Serving, None);
    lab.change(Serving, Serving, ME);
    assert_eq!(lab.wait(1000), "Standby Holder Stopped>Serving");
}

#[test]
fn a_stalled_executor_waits_for_the_pending_renewal() {
    let mut lab = Lab::serving();
    lab.now = lab.now.after(Duration::from_secs(60));
    assert_eq!(lab.wait(500), "");
    lab.level(Serving, ME);
    assert_eq!(lab.wait(VALID_MS), "");
}

#[test]
fn a_crash_runs_the_hook_only_if_the_group_moves() {
    for (changes, expected) in [
        (&[(Stopped, Starting, ME), (Starting, Serving, ME)][..], ""),
        (&[(Stopped, Stopped, PEER)], "Serving>Stopped Standby"),
    ] {
        let mut lab = Lab::serving();
        lab.group.agent_connected();
        lab.level(Stopped, None);
        assert_eq!(lab.wait(2000), "");
        changes.iter().for_each(|(from, to, holder)| lab.change(*from, *to, *holder));
        assert_eq!(lab.wait(VALID_MS), expected);
    }
}

#[test]
fn an_agent_that_keeps_crashing_does_not_postpone_the_stop() {
    let mut lab = Lab::serving();
    for expected in ["", "", "", "", "Serving>Stopped Standby"] {
        lab.group.agent_connected();
        lab.level(Stopped, None);
        assert_eq!(lab.wait(900), expected);
    }
}

#[test]
fn events_pass_unchanged_whether_they_precede_or_follow_their_level() {
    let mut lab = Lab::serving();
    lab.event_at(lab.now, Stopped, Starting, ME);
    lab.event_at(lab.now, Starting, Serving, ME);
    lab.change(Serving, Stopping, None);
    lab.change(Stopping, Stopped, None);
    assert_eq!(lab.wait(9000), "Stopped>Starting Starting>Serving Serving>Stopping Stopping>Stopped Standby");
    lab.change(Stopped, Starting, ME);
    assert_eq!(lab.wait(2000), "Stopped>Starting");
}

#[test]
fn a_level_replaces_events_that_are_lost_or_late() {
    let mut lab = Lab::serving();
    let at = lab.now;
    lab.level(Stopped, PEER);
    assert_eq!(lab.wait(1000), "Standby Serving>Stopped");
    lab.event_at(at, Starting, Serving, ME);
    assert_eq!(lab.wait(9000), "");
}

#[test]
fn a_pending_check_is_neither_a_fault_nor_a_recovery() {
    let mut lab = Lab { checks_pass: None, ..Lab::new() };
    lab.level(Stopped, PEER);
    for (checks_pass, expected) in
        [(None, ""), (Some(false), "Fault"), (None, ""), (Some(true), "Standby"), (None, "")]
    {
        lab.checks_pass = checks_pass;
        assert_eq!(lab.wait(2000), expected);
    }
}

#[test]
fn a_holder_whose_carrier_returns_waits_for_a_competing_claim() {
    let mut lab = Lab::serving();
    lab.is_down = true;
    lab.level(Serving, ME);
    assert_eq!(lab.wait(2000), "Fault");
    lab.is_down = false;
    lab.level(Serving, ME);
    assert_eq!(lab.wait(999), "Standby");
    assert_eq!(lab.wait(1), "Holder");
}
