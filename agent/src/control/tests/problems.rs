//! What `status` says is wrong, and who could take over, in a cluster of which one thing after the other fails.

use std::path::Path;
use std::time::Duration;

use agent_api::executor::protocol::HowOff;
use agent_api::moves::Move;
use agent_api::notices::Notices;
use agent_api::sentence::Sentence;
use agent_api::services::{CheckStatus, FenceStatus, HookStatus, LastFailure, ServiceStatus, ServicesStatus};
use agent_api::status::{IfStops, NodeStatus, RefusedStatus, Status};
use agent_api::words::InterfaceState;
use agent_api::words::Word::Known;
use agent_common::{
    Cause, Electorate, GroupId, LinkSet, NodeId, NodeSet, Progress, Reject, Release, VoterChange,
};
use agent_config::addresses::followed;
use agent_core::snapshot::VotersView;
use agent_core::{AddressRef, GroupState, GroupView, Instant, LinkState, NodeView, PeerState, Snapshot};

use crate::channels::executor::ExecutorView;
use crate::channels::notes::{AddressGuard, InterfaceView};
use crate::channels::pings::PingView;
use crate::control::problems;
use crate::control::status::inputs::StatusInputs;
use crate::control::status::releases::Releases;
use crate::control::status::services;
use crate::control::tests::agent_info;

const WITNESS: &str = include_str!("../../../../configs/three-node-witness.toml");
const PAIR: &str = include_str!("../../../../configs/two-node.toml");

/// What alpha says, which serves everything and hears the others as these states tell.
fn seen(config: &str, others: &[PeerState]) -> Status {
    seen_at(Instant(3_000_000_000), config, others, Releases::default())
}

fn seen_at(now: Instant, config: &str, others: &[PeerState], releases: Releases) -> Status {
    seen_with(now, config, others, releases, |_| ())
}

fn seen_with(
    now: Instant,
    config: &str,
    others: &[PeerState],
    releases: Releases,
    change: impl FnOnce(&mut Snapshot),
) -> Status {
    let mut settings = agent_config::reader::parse("xbeat.toml", config, "alpha").unwrap().0;
    settings.runtime.state_dir = std::env::temp_dir();
    let node = |state| {
        let mut view = NodeView { state, ..NodeView::default() };
        if state != PeerState::Unknown {
            view.links.iter_mut().for_each(|link| link.state = LinkState::Up);
            view.counts_at = Some(Instant(1));
        }
        view
    };
    let group =
        GroupView { state: GroupState::Serving, owner: NodeId::new(0), epoch: 1, ..GroupView::default() };
    let electorate = Electorate { voters: NodeSet((2 << others.len()) - 1), change: VoterChange::None };
    let mut voters = VotersView::default();
    (voters.settled.number, voters.settled.electorate) = (1, electorate);
    let mut snapshot = Snapshot {
        quorum: true,
        voters,
        nodes: std::iter::once(&PeerState::Up).chain(others).map(|state| node(*state)).collect(),
        groups: vec![group; settings.groups.len()],
        ..Snapshot::default()
    };
    change(&mut snapshot);
    let mut agent = agent_info(settings, Path::new("/etc/xbeat"));
    let interface = InterfaceView {
        index: 2,
        carries: true,
        usable: LinkSet(0b11),
        guard: AddressGuard::Kernel,
        ..InterfaceView::default()
    };
    agent.interfaces = vec![interface; followed(&agent.settings).len()];
    agent.releases = releases;
    let (pings, services) = (PingView::default(), ExecutorView::default());
    let status =
        StatusInputs { agent: &agent, snapshot: &snapshot, pings: &pings, services: &services, now }.status();
    assert_names_its_commands(&status);
    status
}

/// Whoever writes a command into a text, and not as a [`agent_api::sentence::Command`], keeps it from programs.
pub(super) fn assert_names_its_commands(status: &Status) {
    assert_eq!(status.problems.len(), status.commands.len());
    for (problem, commands) in status.problems.iter().zip(&status.commands) {
        let is_command = |quoted: &&str| quoted.starts_with("xbeat ") || quoted.starts_with("system");
        let quoted = problem.split('`').skip(1).step_by(2).filter(is_command);
        assert!(quoted.eq(commands.iter().map(|command| &command.command)), "{problem}: {commands:?}");
    }
}

/// As people read them.
pub(super) fn told(status: &Status) -> Vec<String> {
    let mut status = status.clone();
    status.set_problems(problems::of(&status).into_iter().map(Sentence::from).collect());
    assert_names_its_commands(&status);
    status.problems
}

#[test]
fn a_problem_is_told_with_what_it_means_for_the_next_failure() {
    use PeerState::{Dead, Up};
    let status = seen(WITNESS, &[Up, Up]);
    assert_eq!((status.problems, &*status.groups[0].ready), (Vec::new(), &["beta".to_owned()][..]));

    let status = seen(WITNESS, &[Up, Dead]);
    assert!(status.groups[0].ready.is_empty());
    let expected = [
        "gamma is dead: last heard 2 s ago. If alpha or beta stops now, web and database are no longer served: only 1 of 3 votes \
         would be left, since gamma is not heard",
        "This node refused 7 heartbeats, the last from 10.0.0.2 (digest): its signature is wrong, and neither another key nor damage \
         explains that: the sender is broken, or somebody forges heartbeats. Look at that machine",
    ];
    assert_eq!(status.problems, expected);

    let status = seen(WITNESS, &[Dead, Up]);
    assert!(
        status.problems[0]
            .contains(". If alpha stops now, web and database are no longer served: no other node"),
        "{status:?}"
    );
    assert_eq!(
        status.problems.iter().filter(|problem| problem.contains("beta")).count(),
        1,
        "{:?}",
        status.problems
    );

    // The tie is broken for whoever is left.
    let status = seen(PAIR, &[Up]);
    assert_eq!((status.problems, &*status.groups[0].ready), (Vec::new(), &["beta".to_owned()][..]));
}

#[test]
fn a_node_that_does_not_know_an_address_is_not_ready_for_it() {
    let seen = |node: u8, state| {
        let beta = NodeId::new(node).unwrap();
        let (now, releases) = (Instant(3_000_000_000), Releases::default());
        seen_with(now, WITNESS, &[state, PeerState::Up], releases, |snapshot| {
            let group = GroupId::FIRST;
            snapshot.unlisted.push((beta, AddressRef { group, index: 0 }));
            snapshot.nodes[beta.index()].differences.groups.insert(group);
        })
    };
    let status = seen(1, PeerState::Up);
    assert!(status.groups[0].ready.is_empty() && status.groups[1].ready == ["beta"], "{status:?}");
    let expected = "beta has another configuration than this node: group web, so it would serve web without 10.0.0.100; make the \
                    files the same, then run `xbeat reload` on each node";
    assert_eq!(status.problems, [expected]);
    assert!(seen(2, PeerState::Up).groups[0].unlisted.is_empty(), "a witness never serves");
    assert!(seen(1, PeerState::Dead).groups[0].unlisted.is_empty());
}

#[test]
fn a_node_that_was_never_heard_may_be_behind_a_firewall() {
    let status = seen(WITNESS, &[PeerState::Up, PeerState::Unknown]);
    let wanted = "gamma was not heard since this agent started: start xbeat there, and open UDP port 694 in the firewalls of \
                  both nodes";
    assert!(status.problems.iter().any(|problem| problem.starts_with(wanted)), "{:?}", status.problems);
}

#[test]
fn only_a_node_that_still_sends_is_said_to_run() {
    // Gamma was heard 3 s ago.
    for (reason, ago_ms, runs) in
        [(Reject::Screen, 100, true), (Reject::Screen, 2_500, false), (Reject::Duplicate, 100, false)]
    {
        let mut status = seen(WITNESS, &[PeerState::Up, PeerState::Dead]);
        let (node, ago) = (Some("gamma".to_owned()), Some(Duration::from_millis(ago_ms)));
        let refused = RefusedStatus { node, ago, ..RefusedStatus::default() };
        status.last_refused = [(reason.label().to_owned(), refused)].into();
        let says_so = |problem: &String| problem.starts_with("gamma runs, but this node refuses");
        assert_eq!(told(&status).iter().any(says_so), runs, "{reason:?} {ago_ms}: {:?}", told(&status));
    }
}

#[test]
fn a_node_that_stays_away_after_fencing_is_named_with_the_way_back() {
    use PeerState::{Dead, Up};
    for (how, state, expected) in [
        (
            HowOff::Fenced,
            Dead,
            "beta was switched off by this node, and could not be switched on again: switch it on",
        ),
        (HowOff::Found, Dead, "beta is switched off, as its fence device says: switch it on"),
        (HowOff::Disks, Up, "beta is cut off from its disks, so that others can use them: reboot beta"),
    ] {
        let mut status = seen(WITNESS, &[state, Up]);
        status.nodes[1].fence = Some(FenceStatus { left_off: Some(Known(how)), ..FenceStatus::default() });
        assert!(told(&status).iter().any(|problem| problem.starts_with(expected)), "{how:?}");
    }
}

#[test]
fn an_executor_that_an_upgrade_has_left_is_named() {
    const MINUTE: Duration = Duration::from_secs(60);
    let own = format!("{} (5e75c87c1a)", agent_core::RELEASE);
    for (version, after, is_left) in [
        (None, 60 * MINUTE, false),
        (Some(own.as_str()), 60 * MINUTE, false),
        (Some("0.1.0"), MINUTE, false),
        (Some("0.1.0"), 60 * MINUTE, true),
    ] {
        let view = ExecutorView { version: version.map(str::to_owned), ..ExecutorView::default() };
        let mut status = seen(WITNESS, &[PeerState::Up; 2]);
        status.executor = Some(services::executor(&view, after));
        let expected = format!(
            "The executor runs xbeat 0.1.0, and the agent {}: run `xbeat restart",
            agent_core::RELEASE
        );
        let problems = told(&status);
        assert_eq!(
            problems.iter().any(|it| it.starts_with(&expected)),
            is_left,
            "{version:?}: {problems:#?}"
        );
        assert_eq!(problems.len(), usize::from(is_left), "{problems:#?}");
    }
}

#[test]
fn only_failures_of_services_need_a_cleanup() {
    let services = |failure: Option<&str>| {
        let last = LastFailure { failure: failure.map(str::to_owned), ..LastFailure::default() };
        let service = ServiceStatus { name: "nginx".to_owned(), last, ..ServiceStatus::default() };
        Some(ServicesStatus { list: vec![service], ..ServicesStatus::default() })
    };
    for (fails_on, failure, expected) in [
        ("beta", None, "`xbeat status` on beta says why, and what to do"),
        ("alpha", Some("it does not start"), "Mend the cause, then run `xbeat cleanup web` here"),
        ("alpha", None, "Mend the cause"),
    ] {
        let mut status = seen(WITNESS, &[PeerState::Up; 2]);
        let group = &mut status.groups[0];
        (group.standby, group.failing) = (vec![fails_on.to_owned()], vec![fails_on.to_owned()]);
        (group.owner, group.services) = (Some("gamma".to_owned()), services(failure));
        let expected =
            format!("web fails on {fails_on}: {fails_on} serves it only if no other node can. {expected}");
        assert!(told(&status).contains(&expected), "{:#?}", told(&status));
    }
}

#[test]
fn a_group_that_came_back_to_a_node_on_standby_can_leave_it_again() {
    let can_leave = "web is on standby on alpha, and came back there when no other node could serve it. beta can now. `xbeat takeover web` on \
                     beta moves it there, and `xbeat takeover web` on alpha lets it stay";
    for (ready, expected) in [
        (vec!["beta".to_owned()], can_leave),
        (vec![], "web is on standby on alpha, and no other node can serve it"),
    ] {
        let mut status = seen(WITNESS, &[PeerState::Up; 2]);
        (status.groups[0].standby, status.groups[0].ready) = (vec!["alpha".to_owned()], ready);
        assert_eq!(told(&status), [expected]);
    }
}

/// `xbeat status` would say no more on that node.
#[test]
fn nobody_is_sent_to_a_node_that_has_said_all_or_is_dead() {
    for (version, state, is_sent) in [
        (Release::FIRST.to_string(), PeerState::Up, true),
        (agent_core::RELEASE.to_string(), PeerState::Up, false),
        (Release::FIRST.to_string(), PeerState::Dead, false),
    ] {
        let mut status = seen(WITNESS, &[PeerState::Up; 2]);
        (status.nodes[1].version, status.nodes[1].state) = (Some(version), Known(state));
        let group = &mut status.groups[0];
        (group.owner, group.progress) = (Some("beta".to_owned()), Some(Known(Progress::Starting)));
        let problems = told(&status);
        assert!(
            problems.iter().any(|it| it.starts_with("web is not served: beta has been starting it")),
            "{problems:?}"
        );
        assert_eq!(problems.iter().any(|it| it.contains("`xbeat status` on beta")), is_sent, "{problems:?}");
    }
}

/// Heartbeats of gamma were refused because of their format, or it was heard and has never answered.
#[test]
fn a_node_of_another_release_is_not_called_silent() {
    const STRANGER: &str = "runs a release of xbeat that cannot form a cluster with this one: stop all nodes, then start them with \
                            the same release";
    let refused = |sender: &str, node: Option<&str>, seconds| {
        let (sender, node) = (sender.to_owned(), node.map(str::to_owned));
        Some(("version".to_owned(), RefusedStatus { sender, ago: Some(Duration::from_secs(seconds)), node }))
    };
    let silent = "gamma was not heard since this agent started";
    let unread = format!("gamma {STRANGER}");
    for (last_refused, heartbeats, version, expected) in [
        (None, 0, None, silent),
        (refused("10.0.0.3", Some("gamma"), 1), 0, None, &*unread),
        (refused("10.0.0.3", Some("gamma"), 60), 0, None, silent),
        (refused("10.0.0.9", None, 1), 0, None, silent),
        (None, 162, None, &unread),
        (None, 162, Some("0.1.0".to_owned()), "gamma is heard, but does not hear this node"),
    ] {
        let mut status = seen(WITNESS, &[PeerState::Up, PeerState::Unknown]);
        status.last_refused.extend(last_refused.clone());
        status.rejected.extend(last_refused.clone().map(|(label, _)| (label, 162)));
        (status.nodes[2].heartbeats, status.nodes[2].version) = (heartbeats, version);
        let problems = told(&status);
        let of_gamma: Vec<&String> = problems.iter().filter(|problem| problem.starts_with("gamma")).collect();
        assert!(
            matches!(&of_gamma[..], [only] if only.starts_with(expected)),
            "{last_refused:?}: {problems:#?}"
        );
        let address = format!("The machine at 10.0.0.9 {STRANGER}");
        let is_foreign = last_refused.is_some_and(|(_, last)| last.node.is_none());
        assert_eq!(problems.contains(&address), is_foreign, "{problems:#?}");
        assert!(!problems.iter().any(|problem| problem.contains("(version)")), "{problems:#?}");
    }
}

#[test]
fn an_upgrade_is_no_problem_and_a_forgotten_node_is() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let upgraded_at = Instant::ZERO.after(DAY);
    let beta = NodeId::new(1).unwrap();
    let mut releases = Releases::default();
    releases.heard(beta, Release { major: 0, minor: 0, patch: 9 }, Instant(1));
    releases.heard(beta, Release::FIRST, upgraded_at);
    releases.heard(beta, Release::FIRST, upgraded_at.after(DAY / 2));
    let problems = |after: Duration, state| {
        seen_at(upgraded_at.after(after), WITNESS, &[state, PeerState::Up], releases.clone()).problems
    };
    let version = |status: Status| status.nodes.into_iter().map(|node| node.version).collect::<Vec<_>>();
    let status = seen_at(upgraded_at, WITNESS, &[PeerState::Up; 2], releases.clone());
    assert_eq!(version(status), [Some(agent_core::RELEASE.to_string()), Some("0.1.0".to_owned()), None]);
    assert_eq!(problems(DAY - Duration::from_secs(1), PeerState::Up), Vec::<String>::new());
    let expected = format!(
        "beta runs xbeat 0.1.0, and other nodes run {}: upgrade beta when you can",
        agent_core::RELEASE
    );
    assert!(!problems(DAY, PeerState::Dead).contains(&expected), "it cannot be upgraded now");
    assert_eq!(problems(DAY, PeerState::Up), [expected]);
}

#[test]
fn checks_with_the_same_warning_have_one_sentence() {
    let mut status = seen(PAIR, &[PeerState::Up]);
    let check = |name: &str, warning: &str| CheckStatus {
        name: name.to_owned(),
        warning: Some(warning.into()),
        ..CheckStatus::default()
    };
    let checks = vec![check("a", "late"), check("b", "late"), check("c", "strange")];
    let group = status.groups[0].name.clone();
    status.groups[0].services = Some(ServicesStatus { checks, ..ServicesStatus::default() });
    let expected = [format!("2 checks of {group}: late"), format!("Check c of {group}: strange")];
    assert_eq!(told(&status), expected);
}

#[test]
fn a_hook_that_leaves_more_and_more_processes_is_named() {
    let mut status = seen(PAIR, &[PeerState::Up]);
    let mut with = |background| {
        status.hooks = vec![HookStatus { run: "/x/notify".to_owned(), background }];
        told(&status)
    };
    assert_eq!(with(19), Vec::<String>::new());
    assert!(with(20)[0].starts_with("Hook /x/notify fills the machine: 20 of its runs"));
}

#[test]
fn more_clients_than_a_node_remembers_are_a_problem() {
    let mut status = seen(WITNESS, &[PeerState::Up, PeerState::Up]);
    let mut with = |connections: [u64; 2]| {
        for (group, count) in status.groups.iter_mut().zip(connections) {
            group.connections = Some(count);
        }
        told(&status)
    };
    assert_eq!(with([65_000, 535]), Vec::<String>::new());
    assert!(with([65_000, 536])[0].starts_with("Clients have 65536 connections or more"));
}

#[test]
fn a_database_that_may_run_twice_is_asked_about() {
    let unit = "[[group.resource]]\ntype = \"systemd\"\nunit = \"mariadb\"\n";
    let text = format!("{PAIR}\n[[group]]\nname = \"shop\"\n{unit}");
    let asks = |text: &str| {
        let problems = seen(text, &[PeerState::Up]).problems;
        problems.iter().any(|it| it.contains("shop: mariadb.service is a database. Write exclusive = true"))
    };
    assert!(asks(&text) && !asks(&format!("{text}exclusive = false\n")));
}

#[test]
fn what_ends_while_this_node_is_stopped_is_told() {
    use PeerState::{Dead, Up};
    let minority = "nobody serves web and database while alpha is stopped: only 1 of 3 votes would be left, since gamma is not heard";
    let alone = "nobody serves web while alpha is stopped: no other node could take over now";
    for (config, others, warning) in [
        (WITNESS, &[Up, Up][..], None),
        (WITNESS, &[Up, Dead], Some(minority)),
        (PAIR, &[Up], None),
        (PAIR, &[Dead], Some(alone)),
    ] {
        assert_eq!(seen(config, others).stop_warning.as_deref(), warning, "{others:?}");
    }
}

#[test]
fn the_first_line_says_whether_clients_are_served() {
    use Progress::{Failed, Serving, Starting, Waiting};
    for (owner, progress, quorum, expected) in [
        (Some("alpha"), Serving, true, "all is well"),
        (Some("beta"), Starting, true, "web is NOT SERVED, 1 problem"),
        (Some("beta"), Waiting, true, "web is NOT SERVED, 1 problem"),
        (Some("beta"), Failed, true, "web is NOT SERVED, 1 problem"),
        (None, Serving, true, "web is NOT SERVED, 1 problem"),
        (None, Serving, false, "cut off, so it cannot say whether web is served, 1 problem"),
    ] {
        let mut status = seen(PAIR, &[PeerState::Up]);
        status.quorum = quorum;
        let web = &mut status.groups[0];
        (web.owner, web.progress) = (owner.map(str::to_owned), owner.map(|_| Known(progress)));
        status.problems = told(&status);
        assert_eq!(status.verdict(), expected, "{:?}", status.problems);
    }
    let mut status = seen(PAIR, &[PeerState::Up]);
    status.groups[0].outside = vec!["no other machine gets through to 10.0.0.100:80".to_owned()];
    status.problems = told(&status);
    assert_eq!(status.verdict(), "web is served, but clients may not get through, 1 problem");

    let mut status = seen(PAIR, &[PeerState::Dead]);
    (status.quorum, status.maintenance) = (true, true);
    (status.groups[0].owner, status.groups[0].reserved) = (None, Some("beta".to_owned()));
    let verdict = status.verdict();
    assert!(verdict.starts_with("in maintenance, so it cannot say whether web is served"), "{verdict}");
    // Its machine was rebooted.
    status.nodes[1].state = Known(PeerState::Up);
    status.problems = told(&status);
    assert!(status.verdict().starts_with("web is NOT SERVED"), "{}", status.verdict());
    let advice = "Only beta may serve web in maintenance, and it was restarted since then. To have it served again, run `xbeat maintenance off`";
    assert!(status.problems.iter().any(|problem| problem == advice), "{:?}", status.problems);
}

#[test]
fn each_node_has_an_answer_to_what_if_it_stops() {
    use PeerState::{Dead, Up};
    let ends = |others: &[PeerState]| {
        let status = seen(WITNESS, others);
        let of_web = |node: &NodeStatus| node.if_stops.iter().find(|end| end.group == "web").cloned();
        let next = |end: IfStops| end.next.unwrap_or_else(|| "nobody".to_owned());
        status.nodes.iter().map(|node| of_web(node).map(next)).collect::<Vec<_>>()
    };
    let (beta, nobody) = (Some("beta".to_owned()), Some("nobody".to_owned()));
    assert_eq!(ends(&[Up, Up]), [beta, None, None]);
    assert_eq!(ends(&[Up, Dead]), [nobody.clone(), nobody.clone(), None], "no majority would be left");
    assert_eq!(ends(&[Dead, Up]), [nobody.clone(), None, nobody], "the witness is needed now");
}

#[test]
fn the_silent_one_of_two_nodes_may_serve_too() {
    const PING: &str = "[[ping]]\nname = \"router\"\ntargets = [\"10.0.0.254\"]\n";
    const FENCE: &str =
        "[[fence]]\nnode = \"alpha\"\nagent = \"/x/f\"\n[[fence]]\nnode = \"beta\"\nagent = \"/x/f\"\n";
    for (tie_break, more, may_serve) in [("always", "", true), ("ping", PING, true), ("fence", FENCE, false)]
    {
        let text = PAIR.replace("\"always\"", &format!("{tie_break:?}")) + more;
        let status = seen(&text, &[PeerState::Dead]);
        assert_eq!(!status.groups[0].perhaps.is_empty(), may_serve, "{tie_break}");
        let says_so = |problem: &String| problem.contains("If it runs, it serves clients, too");
        assert_eq!(status.problems.iter().any(says_so), may_serve, "{:?}", status.problems);
    }
}

/// As `node gamma`.
fn alarms(status: &Status) -> Vec<String> {
    problems::alarms(status).iter().map(|alarm| format!("{} {}", alarm.kind, alarm.name)).collect()
}

#[test]
fn people_are_told_what_nobody_has_ordered() {
    use PeerState::{Dead, Up};
    let with = |states: [PeerState; 2], change: fn(&mut Status)| {
        let mut status = seen(WITNESS, &states);
        change(&mut status);
        alarms(&status)
    };
    let minutes = |minutes: u64| Some(Duration::from_secs(60 * minutes));
    assert_eq!(with([Up, Up], |_| {}), [""; 0]);
    assert_eq!(with([Up, Dead], |_| {}), ["node gamma"]);
    // Somebody has stopped it, or it reboots in turn. After half an hour it should be back.
    for (time, expected) in [(29, &[][..]), (31, &["node gamma"])] {
        let mut status = seen(WITNESS, &[Up, Dead]);
        (status.nodes[2].stopped, status.nodes[2].last_heard) = (true, minutes(time));
        assert_eq!(alarms(&status), expected, "{time}");
        (status.nodes[2].stopped, status.reboots) = (false, Some("gamma".to_owned()));
        assert_eq!(alarms(&status), expected, "{time}");
    }
    assert_eq!(with([Up, Dead], |it| it.maintenance = true), [""; 0]);
    assert_eq!(with([Up, Up], |it| it.groups[0].standby = vec!["beta".to_owned()]), [""; 0]);
    assert_eq!(with([Up, Up], |it| it.groups[0].failing = vec!["beta".to_owned()]), ["group web"]);
    assert_eq!(with([Up, Up], |it| it.groups[0].owner = None), ["unserved web", "group web"]);
    assert_eq!(with([Dead, Dead], |it| it.quorum = false), ["node alpha", "node beta", "node gamma"]);
    assert_eq!(with([Up, Up], |it| it.process.cannot_save = Some("full".to_owned())), ["here state_dir"]);
    assert_eq!(with([Up, Up], |it| it.interfaces[0].state = Known(InterfaceState::Down)).len(), 1);
    let cut = |it: &mut Status| {
        it.interfaces[0].state = Known(InterfaceState::Down);
        it.nodes[1].links[0].state = Known(LinkState::Dead);
    };
    assert_eq!(with([Up, Up], cut), ["node beta"], "the others see it, too");
}

#[test]
fn a_start_is_told_of_only_if_it_takes_long() {
    let starts = |cause: Option<Cause>, seconds: u64| {
        let mut status = seen(WITNESS, &[PeerState::Up, PeerState::Up]);
        let (group, time) = (&mut status.groups[0], Some(Duration::from_secs(seconds)));
        (group.progress, group.progress_time) = (Some(Known(Progress::Starting)), time);
        group.last_move = cause.map(|cause| Move { cause: Known(cause), ..Move::default() });
        group.last_move_time = cause.and(time);
        !alarms(&status).is_empty()
    };
    for (cause, seconds, is_told) in [
        (None, 20, false),
        (None, 40, true),
        (Some(Cause::Standby), 200, false),
        (Some(Cause::Standby), 400, true),
        (Some(Cause::Silent), 1, true),
    ] {
        assert_eq!(starts(cause, seconds), is_told, "{cause:?} {seconds}");
    }
}

#[test]
fn notices_that_do_not_arrive_are_a_problem_and_no_alarm() {
    let mut status = seen(WITNESS, &[PeerState::Up, PeerState::Up]);
    let failure = Some("exit code 75".to_owned());
    let failing = Some(Duration::from_secs(90));
    status.notices = vec![Notices { to: "root".to_owned(), waiting: 2, failure, failing }];
    let problem = "Notices to root have not been delivered for 90 s (2 wait): exit code 75. Mend the cause; they are sent again. \
                   `xbeat notice --test` here tries it at once";
    assert_eq!((told(&status), alarms(&status)), (vec![problem.to_owned()], Vec::new()));
}
