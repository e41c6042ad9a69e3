//! Tests that the nodes of a cluster mixed with the last release list the same problems and the same history.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use agent_api::problem::Severity;
use agent_api::states::Word::Known;
use agent_api::transitions::GroupTransition;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::serial::{SerialSpec, Shape};
use agent_tests::lab::{Cluster, Code, GROUP, Nodes as _, Spec, TIMEOUT, clock, dummy_service};
use anyhow::{Context as _, Result, ensure};

use super::{install, released};

const ALPHA: usize = 0;
const BETA: usize = 1;
const GAMMA: usize = 2;
const PROBE_PORT: u16 = 61000;

/// Each node in turn lacks the script of a service, which only it can observe.
#[test]
fn old_and_new_nodes_exchange_the_problems_of_services() -> Result<()> {
    for (broken, observer) in [(BETA, ALPHA), (ALPHA, BETA)] {
        released(Spec::default(), |cluster, releases| {
            install(cluster, BETA, &releases.this)?;
            let _executors = [
                ExecutorGuard::for_agent(cluster.agent(ALPHA)?)?,
                ExecutorGuard::for_agent(cluster.agent(BETA)?)?,
            ];
            dummy_service::add(cluster, ALPHA)?;
            dummy_service::add(cluster, BETA)?;
            let script = dummy_service::script(cluster, broken)?;
            fs::remove_file(&script)?;
            cluster.start_agent(ALPHA)?;
            cluster.start_agent(BETA)?;
            let cause = script.display().to_string();
            let name = cluster.name(broken);
            cluster.wait_status(observer, "the other node's problem, and its readiness", |status| {
                let is_listed =
                    status.problems.iter().any(|line| line.contains(&cause) && line.contains(name));
                let blocker = status.groups[0].peer_reports.first()?.blocker.as_ref()?;
                (is_listed && blocker.contains(&cause)).then_some(())
            })
        })?;
    }
    Ok(())
}

#[test]
fn all_nodes_list_the_same_problems_and_history() -> Result<()> {
    compare_nodes(Spec::with_witness(), &[BETA])
}

mod serial {
    use super::*;

    #[test]
    fn all_nodes_list_the_same_problems_and_history_over_serial_lines_alone() -> Result<()> {
        let spec = Spec {
            links: Vec::new(),
            serial: Some(SerialSpec { shape: Shape::Ring, baud: 115_200 }),
            keepalive: Duration::from_millis(100),
            deadtime: Duration::from_secs(2),
            ..Spec::with_witness()
        };
        compare_nodes(spec, &[BETA, GAMMA])
    }
}

/// Gives the `new` nodes this release, and has each eligible node author a part of the history and a problem.
fn compare_nodes(spec: Spec, new: &[usize]) -> Result<()> {
    released(Spec { group: format!("probe_port = {PROBE_PORT}\n"), ..spec }, |cluster, releases| {
        new.iter().try_for_each(|node| install(cluster, *node, &releases.this))?;
        let mut holder = cluster.start()?;
        let mut causes = Vec::new();
        for cause in ["crashed", "crashed", "takeover", "takeover"] {
            let next = cluster.other(holder);
            if cause == "takeover" {
                cluster.agent(next)?.cli(&["takeover", GROUP])?;
            } else {
                cluster.kill_agent(holder)?;
                cluster.wait_service_from(next, TIMEOUT)?;
                cluster.start_agent(holder)?;
            }
            ensure!(cluster.wait_healthy()? == next, "the group did not move");
            causes.insert(0, cause);
            expect_same_history(cluster, &causes)?;
            holder = next;
        }

        block_standby(cluster, cluster.other(holder), &causes)?;
        cluster.agent(cluster.other(holder))?.cli(&["takeover", GROUP])?;
        causes.insert(0, "takeover");
        block_standby(cluster, holder, &causes)
    })
}

/// Occupies the probe port of a standby, which only it can observe. All nodes must list that, also after each has
/// restarted, and after the witness has lost its state.
fn block_standby(cluster: &mut Cluster, standby: usize, causes: &[&str]) -> Result<()> {
    expect_same_history(cluster, causes)?;
    cluster.agent_mut(standby)?.stop(TIMEOUT)?;
    let port = cluster.host(standby)?.run(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, PROBE_PORT))?))?;
    cluster.start_agent(standby)?;
    let name = cluster.name(standby);
    let expect_same = |cluster: &Cluster| {
        let is_blocked = |problems: &BTreeSet<Listed>| {
            problems.iter().any(|found| {
                found.code == Code::ProbePortUnavailable.word() && found.node.as_deref() == Some(name)
            })
        };
        expect_agreement(cluster, "problems", problems, is_blocked)?;
        expect_same_history(cluster, causes)
    };
    expect_same(cluster)?;
    for node in [ALPHA, BETA, GAMMA] {
        cluster.agent(node)?.cli(&["restart"])?;
        expect_same(cluster).with_context(|| format!("after {} restarted", cluster.name(node)))?;
    }
    cluster.agent_mut(GAMMA)?.stop(TIMEOUT)?;
    fs::remove_file(cluster.agent(GAMMA)?.directory().join("state/events.jsonl"))?;
    cluster.start_agent(GAMMA)?;
    expect_same(cluster).context("after the witness lost its event log")?;

    drop(port);
    expect_agreement(cluster, "problems", problems, BTreeSet::is_empty)?;
    cluster.wait_healthy().map(drop)
}

/// Waits until all nodes list the same transitions, with these causes and a downtime each.
fn expect_same_history(cluster: &Cluster, causes: &[&str]) -> Result<()> {
    expect_agreement(cluster, "history", history, |history| {
        let is_finished = history.iter().all(|transition| transition.outage.is_some());
        is_finished && history.iter().map(|transition| &*transition.cause).eq(causes.iter().copied())
    })
}

/// Waits until `read` returns the same for each node, and that `is_expected`.
fn expect_agreement<T: PartialEq + Debug>(
    cluster: &Cluster,
    what: &str,
    read: fn(&Cluster, usize) -> Result<T>,
    is_expected: impl Fn(&T) -> bool,
) -> Result<()> {
    let mut found = Vec::new();
    let agreed = clock::wait_until(&format!("the same {what} on all nodes"), || {
        // An agent may not answer yet.
        found = [ALPHA, BETA, GAMMA].into_iter().map(|node| read(cluster, node).ok()).collect();
        Ok(found.iter().all(|each| *each == found[0] && each.as_ref().is_some_and(&is_expected)))
    });
    agreed.with_context(|| format!("{found:#?}"))
}

/// What a problem says regardless of the node that lists it, and of the release's wording.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    code: String,
    node: Option<String>,
    group: Option<String>,
    details: String,
}

/// Returns the problems of a node, without the notes.
fn problems(cluster: &Cluster, node: usize) -> Result<BTreeSet<Listed>> {
    let all = cluster.status(node)?.problem_details.into_iter();
    let listed = all.filter(|problem| problem.severity != Known(Severity::Info)).map(|problem| Listed {
        code: problem.code.to_string(),
        node: problem.subject.node,
        group: problem.subject.group,
        details: problem.details.to_string(),
    });
    Ok(listed.collect())
}

/// Returns the history of a node, without the wording, and without the times, which each node takes from its own
/// clock.
fn history(cluster: &Cluster, node: usize) -> Result<Vec<GroupTransition>> {
    let blank = GroupTransition::default();
    let parse =
        |line| Ok(GroupTransition { at: blank.at, why: String::new(), ..serde_json::from_str(line)? });
    cluster.agent(node)?.cli(&["why", "--json"])?.lines().map(parse).collect()
}
