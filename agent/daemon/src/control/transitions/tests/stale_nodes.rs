//! Tests of nodes that return with outdated state: from a pause, or with a restored disk.

use super::*;

/// Returns beta after `xbeat takeover` there.
fn after_takeover() -> Fixture {
    let mut beta = Fixture::for_node("beta");
    beta.run_command(r#"{"command":"takeover"}"#);
    beta.set_holder(Some(BETA), SECOND);
    beta.end_outage(ALPHA, BETA, 3);
    beta.advance(2 * CAUSE_TIMEOUT);
    assert_eq!(beta.outages().len(), 1);
    assert_eq!(beta.cause(), Cause::Takeover);
    beta
}

#[test]
fn a_restored_event_log_does_not_rewrite_the_history_of_peers() {
    for stale in [Cause::Reset, Cause::Crashed] {
        let mut beta = after_takeover();
        beta.receive_cause(ALPHA, FIRST, stale, 0, "");
        assert_eq!(beta.published(), []);

        for known in [Cause::Standby, Cause::Stopped, Cause::Rebooted, Cause::Failed] {
            let mut gamma = Fixture::for_node("gamma");
            gamma.receive_cause(ALPHA, FIRST, known, 0, "");
            gamma.set_holder(Some(BETA), SECOND);
            gamma.receive_cause(ALPHA, FIRST, stale, 0, "");
            assert_eq!(gamma.cause(), known);
        }

        let mut gamma = Fixture::for_node("gamma");
        gamma.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
        gamma.set_holder(Some(BETA), SECOND);
        gamma.receive_cause(ALPHA, FIRST, stale, 0, "");
        assert_eq!(gamma.cause(), stale, "it still explains a silence");
    }
}

#[test]
fn a_node_with_a_restored_event_log_adopts_the_cause_from_its_peer() {
    let (transitions, previous) = TransitionHistory::from_events(&past(&[("started", "a")]));
    let mut alpha = Fixture { transitions, ..Fixture::for_node("alpha") };
    let boot = Boot { id: "b".to_owned(), booted_at: Timestamp::now() };
    alpha.transitions.record_fresh_start(&previous, &boot, alpha.now, &alpha.settings);
    alpha.set_holder(Some(BETA), SECOND);
    alpha.receive_report(BETA, &after_takeover());
    assert_eq!(alpha.published().remove(0).why, "maria ran `xbeat takeover` on beta");
}

/// The kernel may report alpha's higher epoch before the agent sees alpha up, or after.
#[test]
fn a_holder_is_not_blamed_for_the_pause_of_its_predecessor() {
    for is_seen_up in [false, true] {
        let mut beta = Fixture::for_node("beta");
        beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
        beta.set_holder(Some(BETA), SECOND);
        beta.advance(Duration::from_secs(7));
        if is_seen_up {
            beta.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
        }
        beta.lose_lease(LeaseReason::Preempted);
        beta.set_holder(None, 0);
        let why = &beta.transitions.last("web").unwrap().why;
        assert_eq!(why, "beta lost quorum: alpha returned with an outdated lease");
    }
}
