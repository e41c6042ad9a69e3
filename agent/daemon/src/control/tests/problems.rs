//! Tests of the problems and failover predictions in the status, as the nodes of a cluster fail.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_api::status::{NodeStatus, Status, StopImpact};
use agent_api::version::OLDEST_SUPPORTED;
use agent_common::{
    GroupId, GroupSet, LinkSet, NodeId, NodeSet, Progress, Release, VoterChange, VoterConfig,
};
use agent_config::addresses::monitored_interfaces;
use agent_core::snapshot::VotersView;
use agent_core::{AddressRef, GroupState, GroupView, Instant, LinkState, NodeView, PeerState, Snapshot};

use crate::channels::executor::ExecutorView;
use crate::channels::pings::PingView;
use crate::channels::routes::BgpView;
use crate::channels::thread_events::{AddressGuard, InterfaceView};
use crate::control::status::inputs::{AgentInfo, StatusInputs};
use crate::control::status::releases::Releases;
use crate::control::tests::agent_info;

const WITNESS: &str = include_str!("../../../../../configs/three-node-witness.toml");
const ROUTED: &str = include_str!("../../../../../configs/routed.toml");
const PAIR: &str = include_str!("../../../../../configs/two-node.toml");

/// Returns the status of alpha, which holds every group and sees its peers in these states.
fn status_for(config: &str, others: &[PeerState]) -> Status {
    status_at(Instant(3_000_000_000), config, others, Releases::default())
}

fn status_at(now: Instant, config: &str, others: &[PeerState], releases: Releases) -> Status {
    status_with(now, config, others, releases, |_| ())
}

fn node_view(state: PeerState) -> NodeView {
    let mut view = NodeView { state, ..NodeView::default() };
    if state != PeerState::Unknown {
        view.links.iter_mut().for_each(|link| link.state = LinkState::Up);
        view.valid_at = Some(Instant(1));
    }
    view
}

fn status_with(
    now: Instant,
    config: &str,
    others: &[PeerState],
    releases: Releases,
    change: impl FnOnce(&mut Snapshot),
) -> Status {
    status_of_agent(now, config, others, |agent| agent.releases = releases, change)
}

fn status_of_agent(
    now: Instant,
    config: &str,
    others: &[PeerState],
    prepare: impl FnOnce(&mut AgentInfo),
    change: impl FnOnce(&mut Snapshot),
) -> Status {
    let mut settings = agent_config::reader::parse("xbeat.toml", config, "alpha").unwrap().0;
    settings.runtime.state_dir = std::env::temp_dir();
    let group =
        GroupView { state: GroupState::Serving, holder: NodeId::new(0), epoch: 1, ..GroupView::default() };
    let voter_config = VoterConfig { voters: NodeSet((2 << others.len()) - 1), change: VoterChange::None };
    let mut voters = VotersView::default();
    voters.membership.version = 1;
    voters.membership.voter_config = voter_config;
    let mut snapshot = Snapshot {
        quorum: true,
        voters,
        nodes: std::iter::once(&PeerState::Up).chain(others).copied().map(node_view).collect(),
        groups: vec![group; settings.groups.len()],
        ..Snapshot::default()
    };
    change(&mut snapshot);
    let mut agent = agent_info(settings, Path::new("/etc/xbeat"));
    let interface = InterfaceView {
        index: 2,
        has_carrier: true,
        usable: LinkSet(0b11),
        guard: AddressGuard::Kernel,
        ..InterfaceView::default()
    };
    agent.interfaces = vec![interface; monitored_interfaces(&agent.settings).len()];
    prepare(&mut agent);
    let pings = PingView::default();
    let services = ExecutorView::default();
    let status =
        StatusInputs { agent: &agent, snapshot: &snapshot, pings: &pings, services: &services, now }.status();
    assert_commands_are_structured(&status);
    status
}

/// Checks that each command quoted in a problem is a [`agent_api::sentence::Command`], since programs cannot
/// see one that is plain text.
pub(super) fn assert_commands_are_structured(status: &Status) {
    const PROGRAMS: [&str; 6] = ["xbeat ", "system", "journalctl ", "ip ", "nft ", "ls "];
    assert_eq!(status.problems.len(), status.commands.len());
    for (problem, commands) in status.problems.iter().zip(&status.commands) {
        let is_command = |quoted: &&str| PROGRAMS.iter().any(|program| quoted.starts_with(program));
        let quoted = problem.split('`').skip(1).step_by(2).filter(is_command);
        assert!(quoted.eq(commands.iter().map(|command| &command.command)), "{problem}: {commands:?}");
    }
}

#[test]
fn a_problem_is_reported_with_its_effect_on_redundancy() {
    use PeerState::{Dead, Up};
    let status = status_for(WITNESS, &[Up, Up]);
    assert_eq!((status.problems, &*status.groups[0].ready), (Vec::new(), &["beta".to_owned()][..]));

    let status = status_for(WITNESS, &[Up, Dead]);
    assert!(status.groups[0].ready.is_empty());
    assert!(
        status.problems[1].starts_with("gamma is down (2 s). No redundancy left. Check"),
        "{:?}",
        status.problems
    );

    let status = status_for(WITNESS, &[Dead, Up]);
    let about_beta: Vec<&String> =
        status.problems.iter().filter(|problem| problem.contains("beta")).collect();
    assert_matches!(about_beta[..], [only] if only.starts_with("beta is ") && only.contains("No redundancy left."),
        "{about_beta:?}"
    );

    // The tie-break lets either survivor continue.
    let status = status_for(PAIR, &[Up]);
    assert_eq!((status.problems, &*status.groups[0].ready), (Vec::new(), &["beta".to_owned()][..]));
}

/// Returns alpha's status when the configuration of `node` lacks web's address, and beta is in `state`.
fn status_with_unlisted_address(node: u8, state: PeerState) -> Status {
    let node = NodeId::new(node).unwrap();
    status_with(Instant(3_000_000_000), WITNESS, &[state, PeerState::Up], Releases::default(), |snapshot| {
        let group = GroupId::FIRST;
        snapshot.unlisted.push((node, AddressRef { group, index: 0 }));
        snapshot.nodes[node.index()].differences.groups.insert(group);
    })
}

#[test]
fn node_whose_configuration_lacks_a_vip_is_not_ready() {
    let status = status_with_unlisted_address(1, PeerState::Up);
    assert!(status.groups[0].ready.is_empty() && status.groups[1].ready == ["beta"], "{status:?}");
    let expected = "The configuration of beta differs from this node's: group web. It would serve web without 10.0.0.100. \
                    Run `xbeat push` on the node that has the right file.";
    assert_eq!(status.problems, [expected]);
    assert!(
        status_with_unlisted_address(2, PeerState::Up).groups[0].unlisted.is_empty(),
        "a witness never serves"
    );
    assert!(status_with_unlisted_address(1, PeerState::Dead).groups[0].unlisted.is_empty());
}

#[test]
fn an_old_release_is_a_problem_only_after_the_upgrade() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let upgraded_at = Instant::ZERO.after(DAY);
    let beta = NodeId::new(1).unwrap();
    let mut releases = Releases::default();
    releases.record(beta, Release { major: 0, minor: 0, patch: 9 }, Instant(1));
    releases.record(beta, Release::FIRST, upgraded_at);
    releases.record(beta, Release::FIRST, upgraded_at.after(DAY / 2));
    let is_outdated = |after: Duration, state| {
        status_at(upgraded_at.after(after), WITNESS, &[state, PeerState::Up], releases.clone())
            .has_problem(Code::ReleaseOutdated, None)
    };
    let version = |status: Status| status.nodes.into_iter().map(|node| node.version).collect::<Vec<_>>();
    let status = status_at(upgraded_at, WITNESS, &[PeerState::Up; 2], releases.clone());
    assert_eq!(version(status), [Some(agent_core::RELEASE.to_string()), Some("0.1.0".to_owned()), None]);
    assert!(!is_outdated(DAY - Duration::from_secs(1), PeerState::Up));
    assert!(!is_outdated(DAY, PeerState::Dead), "it cannot be upgraded now");
    assert!(is_outdated(DAY, PeerState::Up));
}

#[test]
fn the_stop_warning_names_the_affected_groups() {
    use PeerState::{Dead, Up};
    let minority = "no node serves web and database while alpha is stopped: only 1 of 3 votes would be left, since gamma is unreachable";
    let alone = "no node serves web while alpha is stopped: no other node could take over now";
    for (config, others, warning) in [
        (WITNESS, &[Up, Up][..], None),
        (WITNESS, &[Up, Dead], Some(minority)),
        (PAIR, &[Up], None),
        (PAIR, &[Dead], Some(alone)),
    ] {
        assert_eq!(status_for(config, others).stop_warning.as_deref(), warning, "{others:?}");
    }
    let status = status_with(Instant(1), WITNESS, &[Up, Up], Releases::default(), |snapshot| {
        snapshot.nodes[2].is_leaving = true;
    });
    assert_eq!(status.stop_warning, Some(minority.replace("unreachable", "leaving or unreachable")));
}

/// Returns, for each node, where web goes if that node stops.
fn next_holders(others: &[PeerState]) -> Vec<Option<String>> {
    let status = status_for(WITNESS, others);
    let web_outcome =
        |node: &NodeStatus| node.stop_impacts.iter().find(|outcome| outcome.group == "web").cloned();
    let next = |outcome: StopImpact| outcome.next.unwrap_or_else(|| "nobody".to_owned());
    status.nodes.iter().map(|node| web_outcome(node).map(next)).collect()
}

#[test]
fn the_impact_of_stopping_is_predicted_for_each_node() {
    use PeerState::{Dead, Up};
    let [beta, nobody] = ["beta", "nobody"].map(|name| Some(name.to_owned()));
    assert_eq!(next_holders(&[Up, Up]), [beta, None, None]);
    assert_eq!(
        next_holders(&[Up, Dead]),
        [nobody.clone(), nobody.clone(), None],
        "no majority would be left"
    );
    assert_eq!(next_holders(&[Dead, Up]), [nobody.clone(), None, nobody], "the witness is needed now");
}

#[test]
fn an_unreachable_peer_of_two_nodes_may_cause_split_brain() {
    const PING: &str = "[[ping]]\nname = \"router\"\ntargets = [\"10.0.0.254\"]\n";
    const FENCE: &str =
        "[[fence]]\nnode = \"alpha\"\nagent = \"/x/f\"\n[[fence]]\nnode = \"beta\"\nagent = \"/x/f\"\n";
    for (tie_break, more, may_serve) in [("always", "", true), ("ping", PING, true), ("fence", FENCE, false)]
    {
        let text = PAIR.replace("\"always\"", &format!("{tie_break:?}")) + more;
        let status = status_for(&text, &[PeerState::Dead]);
        assert_eq!(!status.groups[0].may_also_serve.is_empty(), may_serve, "{tie_break}");
        assert_eq!(status.has_problem(Code::SplitBrainPossible, None), may_serve, "{:?}", status.problems);
    }
}

#[test]
fn missing_and_tied_routes_are_problems_and_only_a_standby_refuses_a_takeover() {
    for (holder, is_routable, code) in [
        (0, true, Code::BgpBidExhausted),
        (0, false, Code::VipNotAnnounced),
        (1, false, Code::VipNotRoutable),
    ] {
        let prepare = |agent: &mut AgentInfo| {
            let mut view = BgpView { tied: GroupSet::from_iter([GroupId::FIRST]), ..BgpView::default() };
            view.unroutable.extend((!is_routable).then_some(agent.settings.groups[0].addresses[0].address));
            agent.bgp.store(view.into());
        };
        let mut status =
            status_of_agent(Instant(3_000_000_000), ROUTED, &[PeerState::Up; 2], prepare, |snapshot| {
                snapshot.groups[0].holder = NodeId::new(holder);
            });
        assert!(status.problem_details.iter().any(|problem| problem.is(code)), "{:?}", status.problems);
        status.groups[0].progress = Some(Known(Progress::Serving));
        assert_eq!(status.takeover_blocker(None).is_some(), holder == 1, "{code:?}");
        assert!(status.takeover_blocker(Some("other")).is_none());
    }
}

/// Returns the status of a pair `seconds` after beta has named its release.
fn status_with_release(minor: u16, seconds: u64, state: PeerState) -> Status {
    let beta = NodeId::new(1).unwrap();
    let identify = |agent: &mut AgentInfo| {
        let release = Release { major: 0, minor, patch: 0 };
        agent.reports.exchange.set_report(beta, None);
        agent.releases.record(beta, release, Instant(1));
        agent.reports.expect(beta, Instant(1));
    };
    status_of_agent(Instant(seconds * 1_000_000_000), PAIR, &[state], identify, |_| ())
}

#[test]
fn a_peer_whose_report_is_unknown_is_never_shown_as_free_of_problems() {
    let codes = |seconds| {
        let status = status_with_release(OLDEST_SUPPORTED.minor, seconds, PeerState::Up);
        [Code::ReportPending, Code::ReportMissing, Code::ReleaseUnsupported]
            .map(|code| status.has_problem(code, None))
    };
    assert_eq!(codes(3), [true, false, false]);
    assert_eq!(codes(600), [false, true, false]);
}

#[test]
fn a_peer_with_an_unsupported_release_is_to_be_upgraded_and_blocks_changes_while_it_is_up() {
    let too_old = OLDEST_SUPPORTED.minor - 1;
    let status = status_with_release(too_old, 600, PeerState::Up);
    let expected = format!(
        "beta runs xbeat 0.{too_old}.0, which is too old for this cluster. Upgrade beta to {OLDEST_SUPPORTED}, one \
         release at a time. Until then, also see `xbeat status` on beta."
    );
    assert!(status.problems.contains(&expected), "{:?}", status.problems);
    assert!(status.require_supported().unwrap_err().to_string().starts_with("beta has xbeat"));
    let dead = status_with_release(too_old, 3, PeerState::Dead);
    assert!(!dead.has_problem(Code::ReleaseUnsupported, None));
    assert_eq!(dead.require_supported(), Ok(()));
}
