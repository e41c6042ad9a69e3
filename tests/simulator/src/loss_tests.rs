//! Tests retransmission: its gain under packet loss, its limits, and the estimates of `xbeat check --loss`. The
//! keepalive is 10 ms.

use std::time::Duration;

use agent_common::{LinkSet, NodeSet};
use agent_config::loss::{Loss, PollFailure, false_deaths, lost_leases};
use agent_core::Config;
use agent_core::config::{Policy, TieBreak};
use agent_core::polling::POLLS_MAX;
use test_support::rng::Rng;

use super::directed::{quiet_plan, serving};
use super::plan::{MS, Plan, SECOND, US};
use super::world::World;

const KEEPALIVE: Duration = Duration::from_millis(10);
const HEARTBEATS_PER_SECOND: u64 = 100;
const DAY: f64 = 86_400.0;

/// The events of a measurement.
#[derive(Debug)]
struct Counts {
    lapses: u64,
    deaths: u64,
    /// The heartbeats of the busiest node, as a multiple of its regular ones.
    traffic: f64,
    polls: usize,
}

fn plan(nodes: u8, deadtime_ms: u64) -> Plan {
    let policy = if nodes == 2 { Policy::TwoNode(TieBreak::Always) } else { Policy::Majority };
    let mut plan = Plan { links: 1, ..quiet_plan(nodes, policy) };
    plan.timing.deadtime = Duration::from_millis(deadtime_ms);
    plan
}

fn start(plan: Plan) -> World {
    serving(plan, 1, |_| {})
}

fn without_witness(deadtime_ms: u64, broken: Option<&'static str>) -> World {
    let mut world = start(plan(3, deadtime_ms));
    agent_core::break_rule(broken);
    world.lose_power(2);
    world.advance(SECOND);
    world
}

fn measure(world: &mut World, loss: f64, seconds: u64) -> Counts {
    world.net.paths().for_each(|path| path.loss = (loss * 1000.0) as u64);
    let before = world.oracle.coverage;
    let first = world.packets.len();
    for _ in 0..seconds {
        world.advance(SECOND);
        world.take_trace();
    }
    let packets = &world.packets[first..];
    let sent = (0..world.plan.nodes).map(|node| packets.iter().filter(|packet| packet.node == node).count());
    Counts {
        lapses: world.oracle.coverage.expired_leases - before.expired_leases,
        deaths: world.oracle.coverage.deaths - before.deaths,
        traffic: sent.max().unwrap_or(0) as f64 / (seconds * HEARTBEATS_PER_SECOND) as f64,
        polls: packets.iter().filter(|packet| !packet.polled.is_empty()).count(),
    }
}

#[test]
fn a_healthy_network_carries_no_poll_however_slow_it_is() {
    for (nodes, deadtime_ms, delay) in [(2, 25, 20 * US), (3, 30, 20 * US), (3, 50, 8 * MS), (7, 50, MS)] {
        let mut world = start(plan(nodes, deadtime_ms));
        world.net.paths().for_each(|path| path.delay = delay);
        world.advance(5 * SECOND);
        // The clocks drift through every phase in this time.
        let counts = measure(&mut world, 0.0, 10);
        assert!(counts.polls == 0 && counts.traffic < 1.005, "{nodes} nodes, {deadtime_ms} ms: {counts:?}");
    }
}

#[test]
fn a_dead_peer_is_polled_only_briefly() {
    let mut world = start(plan(3, 200));
    world.lose_power(2);
    let polls = measure(&mut world, 0.0, 1).polls;
    assert!((1..=2 * POLLS_MAX as usize).contains(&polls), "{polls}");
    let later = measure(&mut world, 0.0, 10);
    assert!(later.polls == 0 && later.traffic < 1.005, "{later:?}");
    assert!(world.packets.iter().all(|packet| (packet.polled - NodeSet(0b100)).is_empty()));
}

#[test]
fn heavy_loss_at_most_doubles_the_traffic_and_less_in_a_large_cluster() {
    for (nodes, limit) in [(3, 2.0), (8, 1.0 + 4.0 / 7.0)] {
        let counts = measure(&mut start(plan(nodes, 200)), 0.6, 20);
        // The token bucket starts full.
        assert!((limit - 0.2..limit + 0.05).contains(&counts.traffic), "{nodes} nodes: {counts:?}");
    }
}

#[test]
fn loss_statistics_stay_right_and_a_serial_line_carries_nothing_extra() {
    let with_serial_line = |config: &mut Config| config.serial_links = LinkSet(0b10);
    let mut world = serving(Plan { links: 2, ..plan(2, 200) }, 1, with_serial_line);
    let before = world.snapshot(1).nodes[0].links[1].frames;
    assert!(measure(&mut world, 0.6, 20).traffic > 1.3);
    let [network, serial, ..] = world.snapshot(1).nodes[0].links;
    assert!((720..880).contains(&(serial.frames - before)), "40 % of 2000 frames: {serial:?}");
    for link in [network, serial] {
        assert!((550_000..650_000).contains(&link.loss_ppm), "{link:?}");
    }
}

/// Loses all frames for this share of `seconds`, in bursts of 20 ms on average, as `bench loss` does. Returns the
/// milliseconds without service.
fn unserved_in_bursts(world: &mut World, loss: f64, seconds: u64, seed: u64) -> u64 {
    let mut rng = Rng::new(seed);
    let mut unserved = 0;
    let mut is_burst = false;
    let mut switch_at = world.now;
    for _ in 0..seconds * 1000 {
        while world.now >= switch_at {
            is_burst = !is_burst;
            let mean_ms = if is_burst { 20.0 } else { 20.0 * (1.0 - loss) / loss };
            let uniform = (1 + rng.below(1_000_000)) as f64 / 1e6;
            switch_at += (-uniform.ln() * mean_ms * MS as f64) as u64;
        }
        world.net.paths().for_each(|path| path.loss = 1000 * u64::from(is_burst));
        world.advance(MS);
        world.take_trace();
        unserved += u64::from(world.served_by().is_empty());
    }
    unserved
}

/// Tests that count rare events.
mod rates {
    use super::*;

    #[test]
    fn leases_lapse_a_thousand_times_less_often_at_30_percent_loss() {
        let plain = measure(&mut without_witness(50, Some(agent_core::NO_POLLS)), 0.3, 100);
        let polled = measure(&mut without_witness(50, None), 0.3, 1000);
        println!("100 s without: {plain:?}\n1000 s with: {polled:?}");
        assert!(polled.lapses.max(1) * 1000 <= plain.lapses * 10);
        assert_eq!(polled.deaths, 0);
    }

    #[test]
    fn a_peer_that_answers_no_poll_is_no_worse_off() {
        let plain = measure(&mut without_witness(50, Some(agent_core::NO_POLLS)), 0.3, 60);
        let polled = measure(&mut without_witness(50, Some(agent_core::NO_ANSWERS)), 0.3, 60);
        assert!(polled.lapses < plain.lapses && polled.deaths < plain.deaths, "{polled:?}, {plain:?}");
    }

    #[test]
    fn polls_of_dead_voters_and_a_backoff_save_time_in_bursts() {
        for (loss, has_witness) in [(0.1, true), (0.1, false), (0.5, true), (0.5, false)] {
            let unserved = |max_deadtime_ms, broken| -> u64 {
                let run = |seed| {
                    let mut plan = Plan { witnesses: 0b100, ..plan(3, 50) };
                    plan.timing.max_deadtime = Duration::from_millis(max_deadtime_ms);
                    let mut world = serving(plan, seed, |_| {});
                    agent_core::break_rule(broken);
                    if !has_witness {
                        world.lose_power(2);
                    }
                    unserved_in_bursts(&mut world, loss, 60, seed)
                };
                (1..=3).map(run).sum()
            };
            let unpolled = unserved(0, Some(agent_core::DEAD_VOTERS_UNPOLLED));
            let [polled, backed_off] = [0, 200].map(|max_deadtime_ms| unserved(max_deadtime_ms, None));
            println!("loss {loss}, witness {has_witness}: {unpolled}, {polled} and {backed_off} ms");
            assert!(polled * 10 <= unpolled * 9 && backed_off * 10 <= unpolled);
        }
    }

    #[test]
    fn the_estimates_are_upper_bounds() {
        const SECONDS: u64 = 100;
        let days = SECONDS as f64 / DAY;
        for (deadtime_ms, loss) in [(22, 0.2), (25, 0.2), (30, 0.2), (30, 0.4), (50, 0.4), (50, 0.6)] {
            let deadtime = Duration::from_millis(deadtime_ms);
            let polls = PollFailure::new(KEEPALIVE, deadtime, 1, loss);
            let deaths =
                polls.heartbeat * false_deaths(KEEPALIVE, deadtime, &[KEEPALIVE], Loss::independent(loss));
            let pair = measure(&mut start(plan(2, deadtime_ms)), loss, SECONDS);
            let lapses = lost_leases(KEEPALIVE, deadtime, loss, 1, 1, polls);
            let majority = measure(&mut without_witness(deadtime_ms, None), loss, SECONDS);
            for (found, bound) in [(pair.deaths, 2.0 * deaths * days), (majority.lapses, lapses * days)] {
                println!("{deadtime_ms} ms, loss {loss}: {found} of at most {bound:.2}");
                assert!(found as f64 <= bound + 3.0 * bound.sqrt());
            }
        }
    }
}
