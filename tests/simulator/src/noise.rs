//! Provides the randomness that a script leaves open, such as each frame's delay. Every subsystem has its own
//! generator, so one more heartbeat changes neither the faults nor what the databases do.

use test_support::rng::Rng;

#[derive(Debug)]
pub(super) struct Noise {
    pub(super) network: Rng,
    /// Wake-up latencies and interruptions.
    pub(super) scheduler: Rng,
    /// Boot times and the agents' own seeds, and the delays of restarts, disks and netlink.
    pub(super) hosts: Rng,
    pub(super) attacker: Rng,
    pub(super) pings: Rng,
    pub(super) gateway: Rng,
    pub(super) services: Rng,
    pub(super) fencing: Rng,
    pub(super) etcd: Rng,
    pub(super) databases: Rng,
    pub(super) operator: Rng,
    pub(super) drains: Rng,
    pub(super) clones: Rng,
    pub(super) reports: Rng,
}

impl Noise {
    pub(super) fn new(seed: u64) -> Self {
        let mut seeds = Rng::new(seed);
        Self {
            network: seeds.fork(),
            scheduler: seeds.fork(),
            hosts: seeds.fork(),
            attacker: seeds.fork(),
            pings: seeds.fork(),
            gateway: seeds.fork(),
            services: seeds.fork(),
            fencing: seeds.fork(),
            etcd: seeds.fork(),
            databases: seeds.fork(),
            operator: seeds.fork(),
            drains: seeds.fork(),
            clones: seeds.fork(),
            reports: seeds.fork(),
        }
    }
}
