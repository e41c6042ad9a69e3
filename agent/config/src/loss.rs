//! `xbeat check --loss`: estimates how often per day packet loss makes a live node appear dead, or costs a
//! holder its lease.
//!
//! The formulas are those for runs in Bernoulli trials (Feller, An Introduction to Probability Theory and Its
//! Applications, vol. 1, XIII.7).
//! Retransmission counts only where it surely works, so the results are upper bounds.

use std::time::Duration;

use agent_common::NodeId;
use agent_core::config::Policy;
use agent_core::polling::{POLLS_MAX, PollRate, overdue_ack_age, overdue_gap};
use thiserror::Error;

use crate::settings::{LinkSettings, Settings};

/// Seconds per day.
const DAY: f64 = 86_400.0;
/// The fraction of the deadtime that a holder relies on. The rest allows for clock drift.
const LEASE_FRACTION: f64 = 1.0 - 2.0 / 1000.0;
/// The share of the rate limit that polls for missing heartbeats may need on average. Leases need the rest.
const POLL_LOAD_MAX: f64 = 0.5;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LossError {
    #[error("`{0}` is not a loss: write a percentage as 1%, or a fraction as 0.01, above 0 and below 100%")]
    Loss(String),
    #[error(
        "`{0}` is not the mean length of a burst: write how many heartbeats are lost in a row, 1 to 1000"
    )]
    Burst(String),
}

/// The packet loss model of a link. Links lose frames independently of each other.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Loss {
    /// The fraction of frames that are lost.
    pub rate: f64,
    /// The probability that the frame after a lost one is lost too. It equals `rate` if losses are
    /// independent.
    pub repeat_rate: f64,
}

impl Loss {
    /// Returns the model for independent losses.
    pub const fn independent(rate: f64) -> Self {
        Self { rate, repeat_rate: rate }
    }

    /// Returns the model for bursts of `length` frames on average (Gilbert's model: all frames in a burst are
    /// lost, and none outside).
    pub fn bursts(rate: f64, length: f64) -> Self {
        Self { rate, repeat_rate: (1.0 - 1.0 / length.max(1.0)).max(rate) }
    }

    pub fn is_bursty(self) -> bool {
        self.repeat_rate > self.rate
    }

    /// Returns the probability that `frames` consecutive frames are lost.
    fn run(self, frames: u32) -> f64 {
        match frames.checked_sub(1) {
            None => 1.0,
            Some(more) => self.rate * power(self.repeat_rate, more),
        }
    }
}

/// The probabilities that all polls before a timeout stay unanswered.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PollFailure {
    /// Before a peer's deadtime.
    pub heartbeat: f64,
    /// Before a voter's promise expires.
    pub ack: f64,
}

impl PollFailure {
    /// Without retransmission.
    pub const CERTAIN: Self = Self { heartbeat: 1.0, ack: 1.0 };

    /// Models a node with `peers` peers whose heartbeats are lost independently at `rate`. The round trip must be
    /// shorter than the interval of the polls.
    pub fn new(keepalive: Duration, deadtime: Duration, peers: usize, rate: f64) -> Self {
        let PollRate { interval, sustained_interval } = PollRate::new(keepalive, peers);
        let gap = overdue_gap(keepalive, deadtime);
        let delivered = 1.0 - rate;
        let gaps = peers as f64 * delivered * power(rate, losses_until_dead(keepalive, gap));
        let polls_and_answers = 1.0 / delivered.powi(2) + 1.0 / delivered;
        if gaps * polls_and_answers > POLL_LOAD_MAX * keepalive.div_duration_f64(sustained_interval) {
            return Self::CERTAIN;
        }
        let [heartbeat, ack] = [
            deadtime.saturating_sub(gap),
            deadtime.mul_f64(LEASE_FRACTION).saturating_sub(overdue_ack_age(keepalive)),
        ]
        .map(|span| power(1.0 - delivered.powi(2), losses_until_dead(interval, span).min(POLLS_MAX - 1)));
        Self { heartbeat, ack }
    }

    /// Models two nodes that share `links`. A burst outlasts the polls, which follow each other closely.
    fn from_links(settings: &Settings, links: &[&LinkSettings], loss: Loss) -> Self {
        let timing = &settings.timing;
        let polled =
            links.iter().filter(|link| link.network().is_some() && link.keepalive <= timing.keepalive);
        let count = u32::try_from(polled.count()).unwrap_or(0);
        if count == 0 || loss.is_bursty() {
            return Self::CERTAIN;
        }
        let peers = settings.listed_ids().count().saturating_sub(1);
        Self::new(timing.keepalive, timing.deadtime, peers, power(loss.rate, count))
    }
}

/// Parses a loss rate such as `1%` or `0.01`.
pub fn parse_rate(text: &str) -> Result<f64, LossError> {
    let written = text.trim();
    let value = match written.strip_suffix('%') {
        Some(percent) => percent.trim().parse::<f64>().map(|percent| percent / 100.0),
        None => written.parse::<f64>(),
    };
    match value {
        Ok(rate) if rate > 0.0 && rate < 1.0 => Ok(rate),
        Ok(_) | Err(_) => Err(LossError::Loss(text.to_owned())),
    }
}

/// Parses the average length of a burst, in frames.
pub fn parse_burst_length(text: &str) -> Result<f64, LossError> {
    match text.trim().parse::<f64>() {
        Ok(length) if (1.0..=1000.0).contains(&length) => Ok(length),
        Ok(_) | Err(_) => Err(LossError::Burst(text.to_owned())),
    }
}

/// Returns the number of consecutive lost heartbeats that make a node appear dead. A heartbeat that is due
/// exactly at the deadtime counts as too late.
pub fn losses_until_dead(keepalive: Duration, deadtime: Duration) -> u32 {
    let every = keepalive.as_nanos().max(1);
    let dead = deadtime.as_nanos();
    u32::try_from(dead.div_ceil(every).saturating_sub(1)).unwrap_or(u32::MAX)
}

/// Returns how often per day a live peer is declared dead without retransmission. `intervals` has the heartbeat
/// interval of each link. A heartbeat is lost if every link that carried it lost it.
///
/// Let F(w) be the probability that w consecutive heartbeats are lost, and n be [`losses_until_dead`]. Gaps
/// longer than the deadtime then begin at the rate (F(n) - F(n + 1)) / keepalive. For one link with
/// independent losses p, that is p^n (1 - p) / keepalive.
pub fn false_deaths(keepalive: Duration, deadtime: Duration, intervals: &[Duration], loss: Loss) -> f64 {
    let run = losses_until_dead(keepalive, deadtime);
    let all_lost = |beats: u32| -> f64 {
        intervals.iter().map(|interval| link_lost(beats, keepalive, *interval, loss)).product()
    };
    let begins = (all_lost(run) - all_lost(run.saturating_add(1))).max(0.0);
    begins * DAY / keepalive.as_secs_f64()
}

/// Returns the probability that a link loses its share of `beats` consecutive heartbeats. A slower link
/// carries only some of them.
fn link_lost(beats: u32, keepalive: Duration, interval: Duration, loss: Loss) -> f64 {
    let carried = f64::from(beats) * keepalive.as_secs_f64() / interval.max(keepalive).as_secs_f64();
    let whole = carried.floor();
    let rest = carried.fract();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "at most `beats`, and not negative"
    )]
    let frames = whole as u32;
    (1.0 - rest) * loss.run(frames) + rest * loss.run(frames.saturating_add(1))
}

/// Returns an upper bound for the leases lost per day. The holder needs acknowledgements from `needed` of
/// `others` voters, and heartbeats are lost at `rate` in both directions.
///
/// A voter's promise expires if no heartbeat of the last deadtime both arrived and was acknowledged. For m
/// heartbeats each way, that has the probability p^m (1 + m (1 - p)). Every lost lease is a keepalive
/// interval with too few promises, so the rate of those intervals bounds the rate of lost leases.
pub fn lost_leases(
    keepalive: Duration,
    deadtime: Duration,
    rate: f64,
    needed: u32,
    others: u32,
    polls: PollFailure,
) -> f64 {
    let counted = deadtime.mul_f64(LEASE_FRACTION);
    let run = losses_until_dead(keepalive, counted);
    // The reply to the last heartbeat arrives in time if it was sent in this fraction of the interval.
    let rest = counted.as_secs_f64() / keepalive.as_secs_f64() - f64::from(run);
    let expired = |beats: u32| power(rate, beats) * (1.0 + f64::from(beats) * (1.0 - rate));
    let no_promise =
        polls.ack * (rest * expired(run) + (1.0 - rest) * expired(run.saturating_sub(1))).clamp(0.0, 1.0);
    let too_few: f64 =
        (0..needed.min(others + 1)).map(|promises| binomial(others, others - promises, no_promise)).sum();
    too_few * DAY / keepalive.as_secs_f64()
}

fn binomial(trials: u32, hits: u32, probability: f64) -> f64 {
    let combinations: f64 = (0..hits).map(|index| f64::from(trials - index) / f64::from(index + 1)).product();
    combinations * power(probability, hits) * power(1.0 - probability, trials - hits)
}

fn power(base: f64, exponent: u32) -> f64 {
    base.powi(i32::try_from(exponent).unwrap_or(i32::MAX))
}

#[derive(Clone, Debug, PartialEq)]
pub struct Expectation {
    /// Number of consecutive lost heartbeats that make a node appear dead.
    pub run: u32,
    /// For each link, by index: the false deaths per day that one peer would see if this were the only link.
    pub alone: Vec<(usize, f64)>,
    /// False deaths per day over all links, for the worst pair of nodes.
    pub pair: f64,
    /// The same, summed over all pairs in both directions.
    pub cluster: f64,
    /// The same if no node retransmits.
    pub without_retransmission: f64,
    /// Upper bound for the leases lost per day; `None` if no majority is needed.
    pub leases: Option<f64>,
}

pub fn expectation(settings: &Settings, loss: Loss) -> Expectation {
    let timing = &settings.timing;
    let pairs = links_by_pair(settings);
    let deaths = pairs.iter().map(|links| deaths_with_polls(settings, links, loss));
    // A link that is slower than the deadtime keeps no node alive.
    let links = settings.links.iter().enumerate().filter(|(_, link)| link.keepalive < timing.deadtime);
    Expectation {
        run: losses_until_dead(timing.keepalive, timing.deadtime),
        alone: links.map(|(index, link)| (index, deaths_with_polls(settings, &[link], loss))).collect(),
        pair: deaths.clone().fold(0.0, f64::max),
        cluster: deaths.sum(),
        without_retransmission: pairs.iter().map(|links| deaths_without_polls(settings, links, loss)).sum(),
        leases: leases(settings, &pairs, loss),
    }
}

/// Returns the links that each ordered pair of nodes shares.
fn links_by_pair(settings: &Settings) -> Vec<Vec<&LinkSettings>> {
    let nodes: Vec<NodeId> = settings.listed_ids().collect();
    let pairs = nodes.iter().flat_map(|a| nodes.iter().map(move |b| (*a, *b))).filter(|(a, b)| a != b);
    pairs
        .map(|(a, b)| settings.links.iter().filter(|link| link.reaches(a) && link.reaches(b)).collect())
        .collect()
}

fn deaths_without_polls(settings: &Settings, links: &[&LinkSettings], loss: Loss) -> f64 {
    let intervals: Vec<Duration> = links.iter().map(|link| link.keepalive).collect();
    false_deaths(settings.timing.keepalive, settings.timing.deadtime, &intervals, loss)
}

fn deaths_with_polls(settings: &Settings, links: &[&LinkSettings], loss: Loss) -> f64 {
    deaths_without_polls(settings, links, loss) * PollFailure::from_links(settings, links, loss).heartbeat
}

/// Estimates lost leases for the worst pair of nodes. Only links that carry every heartbeat count.
fn leases(settings: &Settings, pairs: &[Vec<&LinkSettings>], loss: Loss) -> Option<f64> {
    if settings.quorum.policy != Policy::Majority {
        return None;
    }
    let timing = &settings.timing;
    let votes = u32::try_from(settings.listed_ids().count()).ok()?;
    let mut worst = None;
    for links in pairs {
        let fast = links.iter().filter(|link| link.keepalive <= timing.keepalive).count();
        let lost = power(loss.rate, u32::try_from(fast).ok().filter(|fast| *fast > 0)?);
        let polls = PollFailure::from_links(settings, links, loss);
        let leases = lost_leases(timing.keepalive, timing.deadtime, lost, votes / 2, votes - 1, polls);
        worst = Some(leases.max(worst.unwrap_or(0.0)));
    }
    worst
}

#[cfg(test)]
#[path = "loss_tests.rs"]
mod tests;
