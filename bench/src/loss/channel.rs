//! Drops frames between the nodes of a cluster, at the switch's ports.
//!
//! A burst lasts for a time, not for a number of frames. Otherwise, software that retransmits would shorten
//! it.

use std::ops::Range;
use std::time::Duration;

use agent_tests::lab::loss::{Counts, LossModel, Lossy};
use agent_tests::lab::network::{Port, mac};
use agent_tests::lab::{Cluster, clock, realtime};
use anyhow::Result;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// Above everything measured, so that a burst ends on time.
const PRIORITY: i32 = 98;
/// Mean length of a burst.
const BURST: Duration = Duration::from_millis(20);
/// Interval at which one-way loss follows the holder. If it stayed on one port, a single failover would end
/// the experiment.
const FOLLOW: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Pattern {
    /// Each frame independently, in all directions
    Random,
    /// All frames, in bursts of 20 ms on average
    Bursts,
    /// One way: frames to the nodes other than the holder
    Outbound,
    /// One way: frames to the holder
    Inbound,
}

/// The lossy network of one cluster.
pub(crate) struct Channel<'a> {
    cluster: &'a Cluster,
    /// The switch's port towards each node.
    ports: Vec<Lossy>,
    /// The node that answered the client last.
    holder: usize,
}

/// A period with a constant probability of loss.
struct Step {
    loss: f64,
    length: Duration,
}

impl Pattern {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::Bursts => "bursts",
            Self::Outbound => "outbound",
            Self::Inbound => "inbound",
        }
    }

    const fn affects(self, is_holder: bool) -> bool {
        match self {
            Self::Random | Self::Bursts => true,
            Self::Outbound => !is_holder,
            Self::Inbound => is_holder,
        }
    }

    /// Returns an endless schedule. Bursts and their gaps are exponentially distributed, which is Gilbert's
    /// model in continuous time. The same `seed` gives the same bursts.
    fn steps(self, loss: f64, seed: u64) -> impl Iterator<Item = Step> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        [false, true].into_iter().cycle().map(move |is_burst| {
            if self != Self::Bursts || loss == 0.0 {
                return Step { loss, length: FOLLOW };
            }
            let mean = if is_burst { BURST } else { BURST.mul_f64((1.0 - loss) / loss) };
            let factor = (1.0 - random.random::<f64>()).ln().abs();
            Step { loss: f64::from(is_burst), length: mean.mul_f64(factor) }
        })
    }
}

impl<'a> Channel<'a> {
    /// Attaches the injectors, which lose nothing yet.
    pub(crate) fn new(cluster: &'a Cluster) -> Result<Self> {
        let nodes = cluster.spec().nodes;
        let client = cluster.host(nodes)?.run(|| mac("eth0"))?;
        let ports = (0..nodes).map(|host| {
            Lossy::start(cluster.network(), Port { host, bridge: 0 }, LossModel::Independent(0.0), client)
        });
        Ok(Self { cluster, ports: ports.collect::<Result<_>>()?, holder: 0 })
    }

    /// Drops all frames between the nodes, or none.
    pub(crate) fn set_partitioned(&mut self, is_partitioned: bool) -> Result<()> {
        self.ports.iter_mut().try_for_each(|port| port.set(LossModel::Independent(is_partitioned.into())))
    }

    fn set(&mut self, pattern: Pattern, loss: f64) -> Result<()> {
        if let Some(answer) = self.cluster.client().newest_answer(FOLLOW) {
            self.holder = answer.node.into();
        }
        for (node, port) in self.ports.iter_mut().enumerate() {
            port.set(LossModel::Independent(if pattern.affects(node == self.holder) { loss } else { 0.0 }))?;
        }
        Ok(())
    }

    fn counts_since(&self, before: Counts) -> Result<Counts> {
        let ports = self.ports.iter().map(Lossy::counts).collect::<Result<Vec<_>>>()?;
        Ok(Counts {
            passed: ports.iter().map(|port| port.passed).sum::<u64>() - before.passed,
            lost: ports.iter().map(|port| port.lost).sum::<u64>() - before.lost,
            exempt: 0,
        })
    }
}

/// Applies the same loss to all channels. Returns its period, and each channel's frames in that period.
pub(super) fn run(
    channels: &mut [Channel<'_>],
    pattern: Pattern,
    percent: u8,
    duration: Duration,
    seed: u64,
) -> Result<(Range<u64>, Vec<Counts>)> {
    realtime::with_fifo(PRIORITY, || {
        let before = channels.iter().map(|channel| channel.counts_since(Counts::default()));
        let before = before.collect::<Result<Vec<_>>>()?;
        let mut due_ns = clock::now_ns();
        let period = due_ns..due_ns + clock::ns(duration);
        for step in pattern.steps(f64::from(percent) / 100.0, seed) {
            channels.iter_mut().try_for_each(|channel| channel.set(pattern, step.loss))?;
            due_ns += clock::ns(step.length);
            clock::sleep_until(due_ns.min(period.end));
            clock::check_interrupt()?;
            if due_ns >= period.end {
                break;
            }
        }
        let frames = channels.iter().zip(before).map(|(channel, before)| channel.counts_since(before));
        Ok((period, frames.collect::<Result<_>>()?))
    })
}

#[cfg(test)]
mod tests {
    use super::{BURST, Pattern, Step};

    #[test]
    fn bursts_have_the_requested_share_and_length() {
        for loss in [0.01, 0.3, 0.5] {
            let steps: Vec<Step> = Pattern::Bursts.steps(loss, 1).take(20_000).collect();
            let all: f64 = steps.iter().map(|step| step.length.as_secs_f64()).sum();
            let lost: f64 = steps.iter().map(|step| step.length.as_secs_f64() * step.loss).sum();
            assert!((lost / all / loss - 1.0).abs() < 0.05, "{lost} of {all} s at {loss}");
            assert!((lost / 10_000.0 / BURST.as_secs_f64() - 1.0).abs() < 0.05, "{lost} s");
        }
    }
}
