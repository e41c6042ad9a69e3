//! Tests two machines with the same node id: the incumbent stays, and the newcomer exits and logs the
//! incumbent's address. The second machine is a host that runs an agent with a running node's configuration.

use std::fs;
use std::time::Duration;

use agent_tests::lab::agent::Agent;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::{Cast, Cluster, LinkSpec, Policy, Port, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Context as _, Result, ensure};

const HOLDER: usize = 0;
/// The node whose id is used twice.
const DUPLICATED: usize = 1;
/// The host of the second machine: the observer's, which these tests do not use.
const NEWCOMER: usize = 4;

/// Uses multicast, so that every node receives from every sender.
fn spec() -> Spec {
    Spec {
        nodes: 3,
        policy: Policy::Majority,
        // A node is the incumbent once it has run for this long.
        initdead: Duration::from_secs(3),
        links: vec![LinkSpec { bridge: 0, cast: Cast::Multicast, ipv6: false }],
        ..Spec::default()
    }
}

/// Starts an agent with the configuration of node [`DUPLICATED`] and this stored generation.
fn newcomer(cluster: &Cluster, generation: Option<u64>) -> Result<Agent> {
    let directory = cluster.scratch().root().join("newcomer");
    let bpffs = cluster.bpffs(DUPLICATED).with_file_name("newcomer");
    fs::create_dir_all(&bpffs).context("cannot create the bpffs directory")?;
    if let Some(generation) = generation {
        remember(&directory, generation)?;
    }
    let toml = cluster.spec().toml(DUPLICATED, &directory, &bpffs);
    let mut agent = Agent::new("newcomer", &directory, &toml, cluster.keys())?;
    agent.start(cluster.network().host(NEWCOMER)?)?;
    Ok(agent)
}

fn remember(directory: &std::path::Path, generation: u64) -> Result<()> {
    let state = directory.join("state");
    fs::create_dir_all(&state)?;
    fs::write(state.join("generation"), format!("{generation}\n")).context("cannot write the generation")
}

/// Checks that the newcomer exits, and logs the incumbent's address.
fn expect_newcomer_exits(cluster: &Cluster, mut agent: Agent) -> Result<()> {
    let ended = agent.reap(TIMEOUT)?;
    ensure!(ended.code() == Some(1), "the newcomer ended with {ended}");
    let address = Port { host: DUPLICATED, bridge: 0 }.ipv4();
    let node = cluster.name(DUPLICATED);
    let output = format!("another node already runs as {node} (id {DUPLICATED}) at {address}");
    // The last log line may arrive after the exit.
    clock::wait_for(&output, TIMEOUT, || Ok(agent.has_logged(&output).then_some(())))
        .with_context(|| format!("{:#?}", agent.log()))?;
    Ok(())
}

/// The newcomer's stored generation is absent, or no higher than the incumbent's. Its heartbeats are ignored,
/// it exits, and the cluster is unaffected.
fn expect_duplicate_ignored(spec: Spec) -> Result<()> {
    scenario(spec, |cluster| {
        remember(&cluster.scratch().root().join(cluster.name(DUPLICATED)), 500)?;
        cluster.start_on(HOLDER)?;
        clock::pause(cluster.spec().initdead + Duration::from_millis(500))?;
        let incarnation = cluster.peer_status(HOLDER, DUPLICATED)?["incarnation"].clone();
        for generation in [None, Some(500)] {
            let from_ns = clock::now_ns();
            let agent = newcomer(cluster, generation)?;
            expect_newcomer_exits(cluster, agent)?;
            ensure!(cluster.holder_if_healthy()? == HOLDER);
            ensure!(
                cluster.peer_status(HOLDER, DUPLICATED)?["incarnation"] == incarnation,
                "the incumbent restarted"
            );
            let answers = cluster.client().answers_since(from_ns);
            ensure!(answers.iter().all(|answer| usize::from(answer.node) == HOLDER), "the address moved");
        }
        Ok(())
    })
}

#[test]
fn a_duplicate_node_exits() -> Result<()> {
    expect_duplicate_ignored(spec())
}

#[test]
fn a_duplicate_node_exits_in_socket_mode() -> Result<()> {
    expect_duplicate_ignored(Spec { xdp: Xdp::Off, ..spec() })
}

/// The newcomer's incarnation is above the incumbent's. The peers accept it for a moment; the incumbent
/// reports the duplicate, rejoins with a higher incarnation and stays; the newcomer exits.
#[test]
fn a_duplicate_node_with_a_higher_incarnation_exits() -> Result<()> {
    scenario(spec(), |cluster| {
        cluster.start_on(HOLDER)?;
        // A node that has run this long is the incumbent.
        clock::pause(cluster.spec().initdead + Duration::from_millis(500))?;
        let events = cluster.events(DUPLICATED)?;
        let from_ns = clock::now_ns();
        let agent = newcomer(cluster, Some(5000))?;
        expect_newcomer_exits(cluster, agent)?;
        ensure!(cluster.wait_healthy()? == HOLDER, "the service moved");
        ensure!(cluster.agent_mut(DUPLICATED)?.try_wait()?.is_none(), "the incumbent exited");
        let address = Port { host: NEWCOMER, bridge: 0 }.ipv4().to_string();
        let event = events.wait(from_ns, &[("event", "self"), ("to", "rival")], TIMEOUT)?;
        ensure!(event.text("address") == Some(address.as_str()), "{event:?}");
        ensure!(event.text("interface") == Some("eth0"), "{event:?}");
        let warning = format!("another node uses this node's id at {address} on eth0");
        cluster.agent(DUPLICATED)?.wait_logged(&warning)?;
        let counted = |node| cluster.count(node, "xbeat_rival_heartbeats_total", &[]);
        ensure!(counted(DUPLICATED)? >= 1.0 && counted(HOLDER)? == 0.0, "only one node has a duplicate");
        Ok(())
    })
}

/// A restarted node does not take replayed heartbeats of its earlier incarnation for a duplicate node: it
/// starts although they are sent continuously.
#[test]
fn a_replay_of_an_earlier_incarnation_does_not_prevent_a_start() -> Result<()> {
    scenario(spec(), |cluster| {
        cluster.start_on(HOLDER)?;
        let beats = clock::wait_for("heartbeats to replay", TIMEOUT, || {
            Ok(Some(cluster.heartbeats(DUPLICATED, 0)?).filter(|beats| beats.len() >= 20))
        })?;
        cluster.agent_mut(DUPLICATED)?.stop(TIMEOUT)?;
        let injector = Injector::new(cluster.network(), Port { host: DUPLICATED, bridge: 0 })?;
        cluster.start_agent(DUPLICATED)?;
        let replay = || -> Result<()> {
            for beat in beats.iter().rev().take(20) {
                injector.send(&beat.bytes)?;
                clock::pause(Duration::from_millis(2))?;
            }
            Ok(())
        };
        // Frames are counted once the program is attached: each first as the node's own, and then as a
        // duplicate.
        clock::wait_for("the replay to be counted", TIMEOUT, || {
            replay()?;
            let Ok(metrics) = cluster.metrics(DUPLICATED) else { return Ok(None) };
            let refused = |reason: &&str| metrics.sum("xbeat_heartbeats_rejected_total", &[reason]);
            let rejected: f64 = ["own_node", "duplicate", "too_old"].iter().map(refused).sum();
            Ok((rejected >= 10.0).then_some(()))
        })?;
        (0..40).try_for_each(|_| replay())?;
        ensure!(cluster.wait_healthy()? == HOLDER, "the service moved");
        Ok(())
    })
}
