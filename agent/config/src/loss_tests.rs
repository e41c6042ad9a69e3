//! Tests the formulas against seeded simulations, with loss rates high enough to count the failures.

use std::time::Duration;

use crate::loss::{
    Loss, LossError, PollFailure, expectation, false_deaths, losses_until_dead, lost_leases,
    parse_burst_length, parse_rate,
};
use crate::reader;

const KEEPALIVE: Duration = Duration::from_millis(10);

/// A seeded random number generator: SplitMix64 (Steele, Lea, Flood, 2014).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        f64::from(u32::try_from(bits >> 32).unwrap()) / f64::from(u32::MAX)
    }
}

/// A simulated link, which carries one in `every` heartbeats.
struct LossyLink {
    every: u64,
    phase: u64,
    loss: Loss,
    lost: bool,
}

impl LossyLink {
    /// Returns whether the link delivers this heartbeat.
    fn delivers(&mut self, beat: u64, rng: &mut Rng) -> bool {
        if !(beat + self.phase).is_multiple_of(self.every) {
            return false;
        }
        // Gilbert's Markov chain, with the stationary loss `rate` and bursts that continue with
        // `repeat_rate`.
        let first = self.loss.rate * (1.0 - self.loss.repeat_rate) / (1.0 - self.loss.rate);
        self.lost = rng.next() < if self.lost { self.loss.repeat_rate } else { first };
        !self.lost
    }
}

/// Simulates `beats` heartbeats, and counts the gaps that reach the deadtime.
fn simulate_deaths(deadtime: Duration, every: &[u64], loss: Loss, beats: u64) -> u64 {
    let mut rng = Rng(7);
    let mut deaths = 0;
    let mut last_seen = 0;
    let mut dead = false;
    let mut links: Vec<LossyLink> =
        every.iter().map(|every| LossyLink { every: *every, phase: 0, loss, lost: false }).collect();
    for beat in 0..beats {
        // Redraw the phases periodically, to average over them.
        if beat.is_multiple_of(1000) {
            for link in &mut links {
                link.phase = (rng.next() * 1000.0) as u64;
            }
        }
        let mut delivered = false;
        for link in &mut links {
            delivered |= link.delivers(beat, &mut rng);
        }
        let gap = KEEPALIVE * u32::try_from(beat - last_seen).unwrap();
        if gap >= deadtime && !dead {
            dead = true;
            deaths += 1;
        }
        if delivered {
            last_seen = beat;
            dead = false;
        }
    }
    deaths
}

#[track_caller]
fn assert_matches_simulation(deadtime: Duration, every: &[u64], loss: Loss) {
    let beats = 2_000_000;
    let intervals: Vec<Duration> =
        every.iter().map(|every| KEEPALIVE * u32::try_from(*every).unwrap()).collect();
    let days = KEEPALIVE.as_secs_f64() * beats as f64 / 86_400.0;
    let expected = false_deaths(KEEPALIVE, deadtime, &intervals, loss) * days;
    let found = simulate_deaths(deadtime, every, loss, beats) as f64;
    assert!(expected > 100.0, "too rare to be counted: {expected}");
    // Six standard deviations, assuming independent deaths.
    let tolerance = 6.0 * expected.sqrt() + 0.03 * expected;
    assert!((found - expected).abs() < tolerance, "{every:?} {loss:?}: {found} of {expected}");
}

#[test]
fn the_false_positive_rate_matches_a_simulation() {
    let ms = Duration::from_millis;
    assert_matches_simulation(ms(50), &[1], Loss::independent(0.1));
    assert_matches_simulation(ms(45), &[1], Loss::independent(0.12));
    assert_matches_simulation(ms(30), &[1], Loss::independent(0.05));
    assert_matches_simulation(ms(51), &[1], Loss::independent(0.2));
    assert_matches_simulation(ms(50), &[1, 1], Loss::independent(0.3));
    assert_matches_simulation(ms(80), &[1, 4], Loss::independent(0.4));
    assert_matches_simulation(ms(70), &[1, 4], Loss::independent(0.4));
    assert_matches_simulation(ms(80), &[1], Loss::bursts(0.01, 3.0));
    assert_matches_simulation(ms(50), &[1, 1], Loss::bursts(0.2, 4.0));
}

#[test]
fn one_link_matches_the_textbook_formula() {
    // p^n (1 - p) / keepalive, with n = 4 lost heartbeats of 10 ms for 50 ms.
    let expected = 0.01_f64.powi(4) * 0.99 * 100.0 * 86_400.0;
    let found = false_deaths(KEEPALIVE, KEEPALIVE * 5, &[KEEPALIVE], Loss::independent(0.01));
    assert!((found / expected - 1.0).abs() < 1e-9, "{found} {expected}");
}

#[test]
fn a_heartbeat_at_the_deadtime_counts_as_late() {
    let us = Duration::from_micros;
    assert_eq!(losses_until_dead(us(10_000), us(50_000)), 4);
    assert_eq!(losses_until_dead(us(10_000), us(50_001)), 5);
    assert_eq!(losses_until_dead(us(10_000), us(49_999)), 4);
    assert_eq!(losses_until_dead(us(10_000), us(20_001)), 2);
}

/// Simulates a holder whose heartbeats and replies are lost, and counts how often its lease expires.
fn leases_lost(deadtime: Duration, loss: f64, needed: usize, others: usize, beats: u64) -> u64 {
    let mut rng = Rng(11);
    // Time advances in twentieths of a keepalive. Each voter replies at its own phase.
    let phase: Vec<u64> = (0..others).map(|_| 1 + (rng.next() * 18.0) as u64).collect();
    let lease = (deadtime.as_secs_f64() * super::LEASE_FRACTION / KEEPALIVE.as_secs_f64() * 20.0) as u64;
    let mut last_seen = vec![0_u64; others];
    let mut promised = vec![0_u64; others];
    let mut lost = 0;
    let mut held = true;
    for step in 0..beats * 20 {
        for voter in 0..others {
            if step.is_multiple_of(20) && rng.next() >= loss {
                last_seen[voter] = step;
            }
            if step % 20 == phase[voter] && rng.next() >= loss {
                promised[voter] = last_seen[voter];
            }
        }
        let good = promised.iter().filter(|sent| step < **sent + lease).count();
        if good < needed && held {
            lost += 1;
        }
        held = good >= needed;
    }
    lost
}

#[test]
fn the_bound_for_lost_leases_holds_and_is_tight() {
    for (deadtime, loss, needed, others) in
        [(50, 0.4, 1, 2), (50, 0.2, 2, 2), (35, 0.2, 2, 4), (60, 0.3, 1, 1)]
    {
        let deadtime = Duration::from_millis(deadtime);
        let beats = 100_000;
        let days = KEEPALIVE.as_secs_f64() * beats as f64 / 86_400.0;
        let bound = lost_leases(KEEPALIVE, deadtime, loss, needed, others, PollFailure::CERTAIN) * days;
        let found = leases_lost(deadtime, loss, needed as usize, others as usize, beats) as f64;
        assert!(found > 50.0, "too rare to be counted: {found}");
        assert!(found <= bound * 1.1, "{found} of at most {bound}");
        assert!(found > bound / 4.0, "{found} of at most {bound}");
    }
}

#[test]
fn each_pair_uses_the_links_that_it_shares() {
    let text = "[cluster]\nname = \"x\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n[[node]]\nname = \"b\"\n[[node]]\nname = \"c\"\n\
                [[link]]\ntype = \"bcast\"\ninterface = \"e0\"\n\
                [[link]]\ntype = \"ucast\"\ninterface = \"e1\"\npeers = { a = \"10.0.0.1\", b = \"10.0.0.2\", c = \"none\" }\n";
    let (settings, _) = reader::parse("x.toml", text, "a").unwrap();
    let loss = Loss::independent(0.01);
    let expected = expectation(&settings, loss);
    assert_eq!(expected.run, 4);
    let one = false_deaths(KEEPALIVE, KEEPALIVE * 5, &[KEEPALIVE], loss);
    let two = false_deaths(KEEPALIVE, KEEPALIVE * 5, &[KEEPALIVE; 2], loss);
    let polled = one * PollFailure::new(KEEPALIVE, KEEPALIVE * 5, 2, loss.rate).heartbeat;
    assert_eq!(expected.alone, [(0, polled), (1, polled)]);
    assert!(two < one / 1e6);
    // a and b share both links, c has one with each of them.
    assert!((expected.without_retransmission - (2.0 * two + 4.0 * one)).abs() < 1e-9);
    assert_eq!(expected.pair, polled);
    assert!(polled < one / 1e6);
    for hopeless in [Loss::bursts(0.01, 3.0), Loss::independent(0.7)] {
        let expected = expectation(&settings, hopeless);
        assert_eq!(expected.cluster, expected.without_retransmission, "{hopeless:?}");
    }
    assert!(expected.leases.is_some());
}

#[test]
fn loss_rates_and_burst_lengths_are_parsed() {
    assert_eq!(parse_rate("1%"), Ok(0.01));
    assert_eq!(parse_rate(" 2.5 % "), Ok(0.025));
    assert_eq!(parse_rate("0.01"), Ok(0.01));
    for text in ["", "%", "0", "0%", "1", "100%", "-1%", "many", "nan", "inf%"] {
        assert_eq!(parse_rate(text), Err(LossError::Loss(text.to_owned())), "{text}");
    }
    assert_eq!(parse_burst_length("3"), Ok(3.0));
    for text in ["0.5", "x", "1001", "nan"] {
        assert_eq!(parse_burst_length(text), Err(LossError::Burst(text.to_owned())), "{text}");
    }
}
