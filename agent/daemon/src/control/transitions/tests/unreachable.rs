//! Tests the cause and the downtime when clients cannot reach a holder that is up.

use agent_api::states::{InterfaceChange, SessionState};
use agent_api::transitions::CauseDetails;

use super::*;

const ROUTED: &str = include_str!("../../../../../../configs/routed.toml");
const ROUTERS: [&str; 2] = ["10.1.0.1", "10.1.0.5"];

impl Fixture {
    fn set_session(&mut self, router: &str, error: Option<&str>) {
        let state = if error.is_some() { SessionState::Idle } else { SessionState::Established };
        let error = error.map(str::to_owned);
        self.observe(&ThreadEvent::Bgp { at: self.now, router: router.to_owned(), state, error });
    }

    fn why(&self) -> &str {
        &self.transitions.last("web").unwrap().why
    }
}

/// Returns alpha, which lost one session 10 s ago and its other one 5 s ago.
fn without_sessions() -> Fixture {
    let mut alpha =
        Fixture::from_config(&ROUTED.replace(r#"["10.1.0.1"]"#, &format!("{ROUTERS:?}")), "alpha");
    for (router, error) in ROUTERS.into_iter().zip(["refused", "the hold timer expired"]) {
        alpha.set_session(router, Some(error));
        alpha.advance(Duration::from_secs(5));
    }
    alpha
}

#[test]
fn a_router_outage_counts_from_the_loss_of_the_last_session() {
    let mut alpha = without_sessions();
    alpha.set_session(ROUTERS[0], None);
    alpha.end_outage(ALPHA, ALPHA, 2500);
    assert_eq!(alpha.outages(), [("alpha", "alpha", 5000)]);
    assert_eq!(alpha.why(), "BGP failed on alpha: the hold timer expired");

    alpha.advance(Duration::from_secs(60));
    alpha.end_outage(ALPHA, ALPHA, 2500);
    assert_eq!(alpha.outages(), [("alpha", "alpha", 2500)]);
    assert_eq!(alpha.why(), "it was restarted on alpha");
}

#[test]
fn the_downtime_of_a_switchover_includes_the_grace_period() {
    let mut alpha = without_sessions();
    alpha.lose_lease(LeaseReason::NoCarrier);
    let sent = alpha.transitions.unsent().pop_front().unwrap();
    assert_eq!(alpha.now.since(Instant(sent.until_ns)), Duration::from_secs(5));
    assert_eq!(CauseDetails::from(&sent).detail, "BGP: the hold timer expired");
}

#[test]
fn a_partitioned_holder_of_a_routed_vip_served_only_until_the_partition() {
    for (cause, detail) in [(Cause::Link, ""), (Cause::Interface, "eth0")] {
        let mut beta = Fixture::from_config(ROUTED, "beta");
        beta.advance(Duration::from_secs(60));
        beta.set_holder(Some(BETA), SECOND);
        beta.receive_served_until(cause, detail, beta.now.0);
        beta.end_outage(ALPHA, BETA, 1);
        assert_eq!(u128::from(beta.outages()[0].2), beta.settings.timing.deadtime.as_millis(), "{cause:?}");
    }
}

#[test]
fn a_switch_outage_is_not_called_a_restart() {
    let mut alpha = Fixture::for_node("alpha");
    let interface = alpha.settings.groups[0].addresses[0].interface.clone();
    let position = monitored_interfaces(&alpha.settings).iter().position(|name| *name == interface).unwrap();
    alpha.observe(&ThreadEvent::Interface {
        at: alpha.now,
        position: position.try_into().unwrap(),
        change: InterfaceChange::Down,
        view: InterfaceView::default(),
    });
    alpha.advance(alpha.settings.timing.deadtime + Duration::from_secs(5));
    alpha.end_outage(ALPHA, ALPHA, 5000);
    assert_eq!(alpha.outages().len(), 1);
    assert_eq!(alpha.why(), format!("{interface} of alpha had no carrier"));
}
