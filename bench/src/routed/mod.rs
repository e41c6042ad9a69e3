//! `cargo xtask bench failover --routed`: measures failovers between two racks, with a virtual IP that BGP
//! announces.

mod keepalived;
mod postgresql;
mod vip;

use std::process::Command;

use agent_tests::lab::routed::Fault;
use anyhow::{Result, bail};

use crate::report::Report;
use crate::rig;

const KEEPALIVE_MS: u64 = 20;
const DEADTIME_MS: u64 = 100;
/// Lets each run start from a bid of 0 as soon as the previous holder is back.
const BGP: &str = "as = 65100\nbid_time = '0s'";

#[derive(clap::Args)]
pub struct Options {
    /// Fail over between two racks with BGP routers, and compare with keepalived, BIRD and BFD; `--fault cut` is a dead machine
    #[arg(long, conflicts_with_all = ["peers", "only"])]
    pub routed: bool,
    /// With --routed: measure a synchronous PostgreSQL pair whose primary loses its power
    #[arg(long, requires = "routed", conflicts_with = "fault")]
    postgresql: bool,
}

pub fn run(options: &Options, runs: usize, faults: &[rig::Fault]) -> Result<Report> {
    let faults: Vec<Fault> = faults.iter().copied().map(routed_fault).collect::<Result<_>>()?;
    let (mut report, packages) = if options.postgresql {
        (postgresql::run(runs)?, &["bird2"][..])
    } else {
        let faults = if faults.is_empty() { &Fault::ALL[..] } else { &faults };
        (vip::run(runs, faults)?, &["bird2", "frr", "keepalived"][..])
    };
    let format = "${Package} ${source:Upstream-Version}\n";
    let versions = Command::new("dpkg-query").args(["-W", "-f", format]).args(packages).output()?;
    let text = String::from_utf8_lossy(&versions.stdout);
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    report.versions.extend(pairs.map(|(package, version)| (package.to_owned(), version.to_owned())));
    Ok(report)
}

fn routed_fault(fault: rig::Fault) -> Result<Fault> {
    Ok(match fault {
        rig::Fault::Move => Fault::Switchover,
        rig::Fault::Kill => Fault::Kill,
        rig::Fault::Freeze => Fault::Hang,
        rig::Fault::Cut => Fault::Dead,
        rig::Fault::Carrier | rig::Fault::Partition => {
            bail!("--routed supports neither --fault carrier nor partition")
        }
    })
}
