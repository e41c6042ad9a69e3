//! Directed tests of the reported downtime: one fault at a time, with and without packet loss.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use agent_common::Cause;
use agent_core::OperatorCommand;
use agent_core::reports::Accuracy;

use super::directed::CONVERGENCE_TIME;
use super::path_tests::{HEAVY_LOSS, set_loss};
use super::plan::{MS, Plan};
use super::world::{RunOptions, World};

/// Covers the transit of a heartbeat, wake-up latencies and clock drift.
const TOLERANCE: Duration = Duration::from_millis(1);
const SEEDS: u64 = 20;

type Act = fn(&mut World);

/// Returns three nodes that report, of which node 0 serves.
fn cluster(seed: u64) -> World {
    let plan = Plan { noise: seed, has_reports: true, ..Plan::default() };
    let mut world = World::new(plan, RunOptions { traced: true, ..RunOptions::default() });
    (0..3).for_each(|node| world.start(node));
    world.advance(CONVERGENCE_TIME + seed * MS / 2);
    world
}

fn restart(world: &mut World, node: u8) {
    world.kill(node);
    world.start(node);
}

fn start_holder(world: &mut World) {
    world.start(0);
}

fn isolate(world: &mut World) {
    world.partition(0b001, 0b110);
}

/// The fault of node 0, its repair, and the cause and accuracy that all nodes then report.
const FAULTS: [(Act, Act, Cause, Accuracy); 6] = [
    (|world| world.command(0, OperatorCommand::Standby(None)), |_| {}, Cause::Standby, Accuracy::Measured),
    (|world| world.lose_power(0), start_holder, Cause::Reset, Accuracy::AtMost),
    (|world| world.kill(0), start_holder, Cause::Crashed, Accuracy::AtMost),
    (|world| restart(world, 0), |_| {}, Cause::Crashed, Accuracy::AtMost),
    (|world| world.pause_agent_for(0, 200 * MS), |_| {}, Cause::Link, Accuracy::Measured),
    (isolate, |world| world.net.heal(), Cause::Link, Accuracy::Measured),
];

#[test]
fn a_downtime_is_exact_or_an_upper_bound_on_every_node() {
    for (index, (inject, repair, cause, accuracy)) in FAULTS.into_iter().enumerate() {
        for seed in 0..SEEDS {
            let mut world = cluster(seed);
            inject(&mut world);
            world.advance(CONVERGENCE_TIME);
            repair(&mut world);
            // Each link loses a quarter of the heartbeats, while a node that has all facts forgets them.
            world.net.paths().for_each(|path| path.loss = 250);
            world.advance(3 * CONVERGENCE_TIME);
            restart(&mut world, 2);
            world.advance(3 * CONVERGENCE_TIME);
            world.check_reports();
            world.advance(0);

            let history = world.reported_history(2, 0).unwrap();
            let entry = history.iter().find(|entry| !entry.is_interruption()).unwrap();
            let (reported, truth) = (entry.downtime.unwrap(), world.true_downtime(0, entry).unwrap());
            let context = format!("fault {index}, seed {seed}, truly {truth:?}: {history:#?}");
            assert_eq!((entry.why.cause(), reported.accuracy), (cause, accuracy), "{context}");
            let excess =
                if accuracy == Accuracy::AtMost { world.plan.timing.deadtime } else { Duration::ZERO };
            let bounds = truth.saturating_sub(TOLERANCE)..=truth + excess + TOLERANCE;
            assert!(bounds.contains(&reported.duration), "{context}");
        }
    }
}

#[test]
fn epochs_rise_after_repeated_reboots_with_clocks_that_are_behind() {
    let mut world = cluster(0);
    (0..3).for_each(|node| world.lose_power(node));
    for node in [1, 2] {
        // This agent sees no lease, and must not shorten the event log.
        world.start(node);
        world.advance(MS);
        world.lose_power(node);
        world.machines[usize::from(node)].wall_ms_at_zero -= 60_000;
    }
    (1..3).for_each(|node| world.start(node));
    world.advance(3 * CONVERGENCE_TIME);
    let services = &world.reporting.as_ref().unwrap().services[0];
    let [before, after] = services.as_slice() else { panic!("{services:?}") };
    assert!(before.epoch < after.epoch, "{services:?}");
}

#[test]
fn a_lossy_holder_with_default_timers_hands_over_and_reports_the_whole_loss() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        // Fills the windows in which gaps are counted.
        world.advance(1000 * MS);
        set_loss(&mut world, 0, HEAVY_LOSS);
        let millis = (0..5000).find(|_| {
            world.advance(MS);
            world.served_by() == [1]
        });
        let truth = Duration::from_millis(millis.unwrap_or_else(|| panic!("seed {seed}: the group stays")));
        world.advance(CONVERGENCE_TIME);
        let history = world.reported_history(2, 0).unwrap();
        let reported = history.iter().find_map(|entry| entry.downtime).unwrap().duration;
        // Once in a hundred runs, the loss looks like a cut for a moment. The downtime then counts from that entry.
        let interrupted = history.iter().find(|entry| entry.is_interruption());
        let earlier =
            interrupted.and_then(|entry| Some((history[0].at? - entry.at?, entry.downtime?.duration)));
        let least = earlier.map_or(truth, |(ago, downtime)| Duration::from_nanos(ago) - downtime - TOLERANCE);
        let bounds = least..truth + world.plan.timing.keepalive * 20;
        assert!(bounds.contains(&reported), "seed {seed}, truly {truth:?}: {history:#?}");
    }
}
