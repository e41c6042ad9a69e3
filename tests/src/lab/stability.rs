//! Checks that a cluster stayed stable during a test: no node was declared dead, no lease or group changed,
//! and the same node answered the client throughout.

use anyhow::{Result, ensure};

use super::clock;
use super::cluster::Cluster;
use super::events::Events;

#[derive(Debug)]
pub struct StabilityCheck {
    holder: usize,
    pub from_ns: u64,
    /// The events of each observer, in the given order.
    pub events: Vec<Events>,
}

impl StabilityCheck {
    /// Starts checking that `holder` keeps serving, according to these observers and the client.
    pub fn start(cluster: &Cluster, holder: usize, observers: &[usize]) -> Result<Self> {
        let events = observers.iter().map(|node| cluster.events(*node)).collect::<Result<_>>()?;
        Ok(Self { holder, from_ns: clock::now_ns(), events })
    }

    pub fn expect(&mut self, cluster: &Cluster) -> Result<()> {
        cluster.client().wait_answer()?;
        for events in &mut self.events {
            events.expect_connected()?;
            let change = events.since(self.from_ns).into_iter().find(|event| {
                let is_dead = event.has(&[("event", "peer"), ("to", "dead")]);
                is_dead || matches!(event.text("event"), Some("lease" | "group"))
            });
            ensure!(change.is_none(), "the cluster was not stable: {change:?}");
        }
        let answers = cluster.client().answers_since(self.from_ns);
        let other = answers.iter().find(|answer| usize::from(answer.node) != self.holder);
        ensure!(other.is_none(), "another node answered the client: {other:?}");
        Ok(())
    }
}
