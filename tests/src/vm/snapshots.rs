//! Pauses, saves, restores and reverts the holder of a cluster with a witness, as a hypervisor does.
//!
//! In each check, alpha comes back with a lease that beta has taken over. The [`Client`] is the judge.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::client::{Client, PROBE_INTERVAL};
use super::config::Node::{self, Alpha, Beta, Gamma};
use super::config::{self, DEADTIME, FILES};
use super::initramfs::Inputs;
use super::machine::poll_until;
use super::pair::Pair;
use super::protocol::GuestCommand;
use crate::lab::{GROUP, clock};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of consecutive probes that show a stable state. They outlast a lease.
const STABLE_PROBES: u32 = 20;
const _: () = assert!(PROBE_INTERVAL.as_millis() * STABLE_PROBES as u128 > DEADTIME.as_millis());
/// Longer than any gap in the gratuitous ARP that follows a failover.
const ANNOUNCEMENT_GAP: Duration = Duration::from_secs(6);

pub(super) struct Cluster<'a> {
    pair: &'a mut Pair,
    inputs: Inputs<'a>,
    client: Client,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(pair: &'a mut Pair, inputs: Inputs<'a>, directory: &Path) -> Result<Self> {
        let mut cluster = Self { pair, inputs, client: Client::start(directory)? };
        Node::ALL.into_iter().try_for_each(|node| cluster.start_agent(node))?;
        cluster.pair.wait_holder()?;
        Ok(cluster)
    }

    /// Pauses the holder with its clock stopped.
    pub(super) fn pause(&mut self) -> Result<String> {
        self.pause_until_failover()?;
        self.resume()?;
        self.expect_beta_alone()
    }

    /// Saves the holder to a file, and restores it in another QEMU process.
    pub(super) fn save_and_restore(&mut self) -> Result<String> {
        self.pause_until_failover()?;
        self.pair.on(Alpha).save()?;
        self.restore()?;
        self.expect_beta_alone()
    }

    /// Resumes the holder without heartbeats, as after a migration to a host that lacks their network. Its
    /// kernel takes the clients away, so beta must send gratuitous ARP again.
    pub(super) fn resume_isolated(&mut self) -> Result<String> {
        self.pause_until_failover_without(&[(Alpha, Beta), (Alpha, Gamma), (Beta, Alpha), (Gamma, Alpha)])?;
        poll_until("the end of beta's gratuitous ARP", TIMEOUT, || {
            let last_ns = self.client.received(Beta).announced_ns;
            Ok(last_ns.filter(|last_ns| clock::now_ns() > last_ns + clock::ns(ANNOUNCEMENT_GAP)))
        })?;
        let resumed_ns = clock::now_ns();
        self.resume()?;
        self.pair.on(Alpha).qmp().announce()?;
        poll_until("alpha's gratuitous ARP", TIMEOUT, || {
            Ok(self.client.received(Alpha).announced_ns.filter(|at_ns| *at_ns > resumed_ns))
        })?;
        self.expect_beta_alone()
    }

    /// Resumes the holder, which learns of the new epoch from the witness alone. It must not outbid beta.
    pub(super) fn resume_with_witness(&mut self) -> Result<String> {
        self.pause_until_failover_without(&[(Beta, Alpha)])?;
        self.resume()?;
        self.expect_beta_alone()
    }

    /// Reverts to a snapshot whose gate is open without an expiry, and without an agent.
    pub(super) fn revert(&mut self) -> Result<String> {
        self.snapshot_in_maintenance()?;
        self.leave_maintenance_on_beta()?;
        self.revert_and_rejoin()
    }

    /// Like [`Self::revert`], but beta's heartbeats acknowledge a later incarnation than the snapshot's.
    pub(super) fn revert_after_reboot(&mut self) -> Result<String> {
        self.snapshot_in_maintenance()?;
        let saved = self.client.received(Alpha).incarnation;
        self.pair.on(Alpha).reset()?;
        self.leave_maintenance_on_beta()?;
        let rebooted = self.client.received(Alpha).incarnation;
        ensure!(rebooted > saved, "the reboot changed alpha's incarnation from {saved} to {rebooted}");
        self.revert_and_rejoin()
    }

    fn snapshot_in_maintenance(&mut self) -> Result<()> {
        self.switch_over(Alpha)?;
        self.xbeat(Beta, "maintenance on")?;
        self.pair.on(Alpha).run(GuestCommand::Stop)?;
        self.pair.on(Alpha).save()?;
        self.resume()?;
        self.wait_until_alone(Alpha).context("the snapshot does not serve")
    }

    fn leave_maintenance_on_beta(&mut self) -> Result<()> {
        self.start_agent(Alpha)?;
        poll_until("alpha to rejoin", TIMEOUT, || Ok(self.pair.status(Beta)?.sees_up(Alpha).then_some(())))?;
        self.xbeat(Beta, "maintenance off")?;
        self.switch_over(Beta)
    }

    fn revert_and_rejoin(&mut self) -> Result<String> {
        self.restore()?;
        let without_agent = self.expect_beta_alone();
        // The next check needs the agent, even if this one has failed.
        self.start_agent(Alpha)?;
        let summary = without_agent?;
        self.client.reset_counts();
        self.expect_beta_alone().context("after the start of the reverted agent")?;
        Ok(summary)
    }

    fn pause_until_failover(&mut self) -> Result<()> {
        self.pause_until_failover_without(&[])
    }

    /// Pauses alpha as the holder, and blocks the heartbeats on `paths`.
    fn pause_until_failover_without(&mut self, paths: &[(Node, Node)]) -> Result<()> {
        self.switch_over(Alpha)?;
        self.pair.on(Alpha).qmp().pause()?;
        self.pair.hub().block_heartbeats(paths);
        self.client.reset_counts();
        poll_until("a failover", TIMEOUT, || Ok((self.client.received(Beta).answers > 0).then_some(())))
    }

    fn resume(&mut self) -> Result<()> {
        self.client.reset_counts();
        self.pair.on(Alpha).qmp().resume()
    }

    fn restore(&mut self) -> Result<()> {
        self.pair.restore(Alpha, self.inputs)?;
        self.resume()
    }

    /// Repairs the network, and makes `node` the holder.
    fn switch_over(&mut self, node: Node) -> Result<()> {
        self.pair.hub().block_heartbeats(&[]);
        if self.pair.wait_holder()? != node {
            self.xbeat(node, &format!("takeover {GROUP}"))?;
        }
        self.client.reset_counts();
        self.wait_until_alone(node)
    }

    fn expect_beta_alone(&self) -> Result<String> {
        self.wait_until_alone(Beta)?;
        poll_until("beta's gratuitous ARP", TIMEOUT, || {
            Ok(self.client.next_hop().filter(|hop| *hop == Beta))
        })
        .context("the client stays with alpha")?;
        Ok(self.summary())
    }

    /// Waits until `node` answers for the virtual IP, while its peer runs and does not.
    fn wait_until_alone(&self, node: Node) -> Result<()> {
        let alone = poll_until(&format!("only {} to answer", node.name()), TIMEOUT, || {
            let holder = self.client.received(node);
            let serves = holder.answers >= STABLE_PROBES && holder.refusals == 0;
            Ok((serves && self.client.received(node.peer()).refusals >= STABLE_PROBES).then_some(()))
        });
        alone.with_context(|| self.summary())
    }

    fn summary(&self) -> String {
        let [alpha, beta] = Node::BOTH.map(|node| self.client.received(node).answers);
        format!("alpha answered {alpha} probes, beta {beta}")
    }

    fn start_agent(&mut self, node: Node) -> Result<()> {
        self.pair.on(node).prioritise();
        self.pair.on(node).run(GuestCommand::Start { config: config::with_witness(node) })
    }

    fn xbeat(&mut self, node: Node, arguments: &str) -> Result<String> {
        let line = format!("xbeat {arguments} --config {FILES}/xbeat.toml");
        self.pair.on(node).query(GuestCommand::Exec { line })
    }
}
