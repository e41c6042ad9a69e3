//! Tests that an attacker on the network can change nothing but counters (invariant I6). The reject counters
//! prove that each frame arrived; states, incarnations, the holder and the client's answers are monitored
//! meanwhile.

use std::time::Duration;

use agent_common::Reject;
use agent_common::wire::{HEADER_LEN, at};
use agent_tests::lab::agent::new_keys;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cluster, Port, Spec, TIMEOUT, Xdp, clock, frame, scenario};
use anyhow::{Context as _, Result, ensure};

/// How often each forgery is sent.
const TIMES: u64 = 20;
/// Above any number that a node reaches here, so that it is not refused as a replay.
const FAR_AHEAD: u64 = 1 << 40;

/// A running cluster under attack: frames of `holder` are forged towards `target`.
struct Attack<'c> {
    cluster: &'c Cluster,
    holder: usize,
    target: usize,
    injector: Injector,
    steady: StabilityCheck,
    incarnation: serde_json::Value,
}

impl<'c> Attack<'c> {
    fn on(cluster: &'c Cluster, holder: usize) -> Result<Self> {
        let target = cluster.other(holder);
        let injector = Injector::new(cluster.network(), Port { host: target, bridge: 0 })?;
        let incarnation = cluster.peer_status(target, holder)?["incarnation"].clone();
        let steady = StabilityCheck::start(cluster, holder, &[target])?;
        Ok(Self { cluster, holder, target, injector, steady, incarnation })
    }

    /// Sends forgeries of the newest heartbeat until the reject counter has increased by `TIMES`.
    fn expect(&self, reason: Reject, forge: impl Fn(&mut Vec<u8>)) -> Result<()> {
        let before = self.cluster.rejected(self.target, reason)?;
        for _ in 0..TIMES {
            let newest = self.cluster.heartbeats(self.holder, 0)?.pop().context("nothing was captured")?;
            self.injector.send(&frame::edited(&newest.bytes, &forge).context("not a UDP frame")?)?;
        }
        self.wait_for_refusals(reason, before + TIMES)
    }

    fn wait_for_refusals(&self, reason: Reject, count: u64) -> Result<()> {
        clock::wait_for(&format!("{count} refusals: {}", reason.label()), TIMEOUT, || {
            Ok((self.cluster.rejected(self.target, reason)? >= count).then_some(()))
        })
        .with_context(|| format!("{:?}", self.cluster.agent(self.target).and_then(|agent| agent.status())))
    }
}

fn put(at: usize, bytes: &[u8]) -> impl Fn(&mut Vec<u8>) {
    move |payload| payload[at..at + bytes.len()].copy_from_slice(bytes)
}

/// Sends one forgery for each reject reason that an attacker can cause. Each passes all earlier checks.
fn forge_everything(attack: &Attack<'_>) -> Result<()> {
    let target = u8::try_from(attack.target)?;
    attack.expect(Reject::Length, |payload| payload.truncate(40))?;
    attack.expect(Reject::Length, |payload| payload.push(0))?;
    attack.expect(Reject::Magic, put(0, b"GET"))?;
    attack.expect(Reject::Magic, |payload| {
        payload.iter_mut().for_each(|byte| *byte = byte.wrapping_mul(167))
    })?;
    attack.expect(Reject::Version, put(3, &[9]))?;
    attack.expect(Reject::Cluster, put(at::CLUSTER, &[1, 2, 3, 4]))?;
    attack.expect(Reject::Node, put(at::NODE, &[17]))?;
    attack.expect(Reject::Node, put(at::NODE, &[255]))?;
    // The sender's id is checked only after authentication.
    attack.expect(Reject::Screen, put(at::NODE, &[target]))?;
    attack.expect(Reject::Link, put(at::LINK, &[5]))?;
    attack.expect(Reject::Key, put(at::KEY, &[99]))?;
    attack.expect(Reject::Timing, put(at::DEADTIME, &[0xff; 4]))?;
    attack.expect(Reject::Timing, put(at::KEEPALIVE, &[0; 4]))?;
    attack.expect(Reject::Incarnation, put(at::INCARNATION, &[0; 8]))?;
    // A far higher sequence number or incarnation would lock out the real sender if it were accepted.
    attack.expect(Reject::Screen, put(at::SEQ, &FAR_AHEAD.to_be_bytes()))?;
    attack.expect(Reject::Screen, put(at::INCARNATION, &[0xff; 8]))?;
    // Replays of a recent heartbeat and of an old one.
    attack.expect(Reject::Duplicate, |_| ())?;
    let beats = clock::wait_for("a hundred heartbeats", TIMEOUT, || {
        let beats = attack.cluster.heartbeats(attack.holder, attack.steady.from_ns)?;
        Ok((beats.len() > 100).then_some(beats))
    })?;
    let before = attack.cluster.rejected(attack.target, Reject::TooOld)?;
    for beat in beats.iter().take(10) {
        attack.injector.send(&frame::edited(&beat.bytes, |_| ()).context("not a UDP frame")?)?;
    }
    attack.wait_for_refusals(Reject::TooOld, before + 10)
}

fn expect_forgeries_rejected(xdp: Xdp) -> Result<()> {
    scenario(Spec { keepalive: Duration::from_millis(20), xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let mut attack = Attack::on(cluster, holder)?;
        forge_everything(&attack)?;
        attack.steady.expect(cluster)?;
        let seen = cluster.peer_status(attack.target, holder)?;
        ensure!(seen["incarnation"] == attack.incarnation && seen["state"] == "up", "{seen}");
        Ok(())
    })
}

#[test]
fn forged_and_replayed_frames_change_only_counters() -> Result<()> {
    expect_forgeries_rejected(Xdp::Native)
}

#[test]
fn forged_and_replayed_frames_are_rejected_in_socket_mode() -> Result<()> {
    expect_forgeries_rejected(Xdp::Off)
}

#[test]
fn an_intercepted_header_cannot_be_reused_in_another_frame() -> Result<()> {
    // With a long deadtime, heartbeats can be withheld without the node being declared dead.
    let spec = Spec { deadtime: Duration::from_secs(4), ..Spec::default() };
    scenario(spec, |cluster| {
        let holder = cluster.start()?;
        let attack = Attack::on(cluster, holder)?;
        let port = Port { host: attack.target, bridge: 0 };
        cluster.network().cut(port)?;
        let cut_ns = clock::now_ns();
        let missed = clock::wait_for("heartbeats withheld from the target", TIMEOUT, || {
            let beats = cluster.heartbeats(holder, cut_ns + 20_000_000)?;
            Ok((beats.len() >= 5).then_some(beats))
        })?;
        cluster.network().heal(port)?;
        let before = cluster.rejected(attack.target, Reject::Screen)?;
        for beat in &missed {
            let forged = frame::edited(&beat.bytes, |payload| payload[HEADER_LEN] ^= 1);
            attack.injector.send(&forged.context("not a UDP frame")?)?;
        }
        attack.wait_for_refusals(Reject::Screen, before + missed.len() as u64)?;
        cluster.wait_state(attack.target, holder, "up", TIMEOUT)?;
        let dead = attack.steady.events[0].find(attack.steady.from_ns, &[("event", "peer"), ("to", "dead")]);
        ensure!(dead.is_none(), "{dead:?}");
        Ok(())
    })
}

#[test]
fn a_node_with_another_key_is_ignored() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let keys = new_keys(cluster.scratch().root())?;
        cluster.agent(1)?.write_keys(&keys)?;
        cluster.start_agent(0)?;
        cluster.start_agent(1)?;
        clock::wait_for("rejections by the SipHash pre-check", TIMEOUT, || {
            // The agent may not answer yet.
            Ok((cluster.rejected(0, Reject::Screen).unwrap_or(0) > 20).then_some(()))
        })?;
        let seen = cluster.peer_status(0, 1)?;
        ensure!(seen["state"] == "unknown" || seen["state"] == "dead", "{seen}");
        ensure!(seen["last_heard_ms"].is_null(), "{seen}");
        Ok(())
    })
}
