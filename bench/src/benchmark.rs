//! The list of benchmarks, as subcommands.

use anyhow::Result;

use crate::receive::{flood, scale};
use crate::report::Report;
use crate::{
    backlog, bulk, chaos, connections, core, cost, databases, etcd, failover, guard, load, loss, minority,
    services, soak, xdp,
};

#[derive(clap::Parser)]
pub enum Benchmark {
    Xdp(xdp::Args),
    Bulk(bulk::Args),
    Core(core::Args),
    Failover(failover::Args),
    Load(load::Args),
    Loss(loss::Args),
    Minority(minority::Args),
    Cost(cost::Args),
    Scale(scale::Args),
    Flood(flood::Args),
    Etcd(etcd::Args),
    Services(services::Args),
    Soak(soak::Args),
    Chaos(chaos::Args),
    Guard(guard::Args),
    Backlog(backlog::Args),
    Connections(connections::Args),
    Databases(databases::Args),
}

impl Benchmark {
    pub fn run(&self) -> Result<Report> {
        match self {
            Self::Xdp(args) => xdp::run(args),
            Self::Bulk(args) => bulk::run(args),
            Self::Core(args) => core::run(args),
            Self::Failover(args) => failover::run(args),
            Self::Load(args) => load::run(args),
            Self::Loss(args) => loss::run(args),
            Self::Minority(args) => minority::run(args),
            Self::Cost(args) => cost::run(args),
            Self::Scale(args) => scale::run(args),
            Self::Flood(args) => flood::run(args),
            Self::Etcd(args) => etcd::run(args),
            Self::Services(args) => services::run(args),
            Self::Soak(args) => soak::run(args),
            Self::Chaos(args) => chaos::run(args),
            Self::Guard(args) => guard::run(args),
            Self::Backlog(args) => backlog::run(args),
            Self::Connections(args) => connections::run(args),
            Self::Databases(args) => databases::run(args),
        }
    }
}
