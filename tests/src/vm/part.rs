//! The groups of checks that can run on their own.

/// `cargo xtask test --vm --only` has the same names, and describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    Ebpf,
    Gate,
    Nics,
    Failover,
    Snapshots,
    Ipvs,
    Services,
}

impl Part {
    /// The parts that share one boot of two machines.
    pub const ON_PAIR: [Self; 4] = [Self::Ebpf, Self::Gate, Self::Nics, Self::Failover];
}
