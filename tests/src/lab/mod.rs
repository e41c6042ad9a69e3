//! The network namespace lab: runs clusters of real agents, with a client that measures every outage.
//!
//! Namespaces, mounts and files are anonymous. They belong to this process and end with it, even if it is killed.
//!
//! | module | contents |
//! |---|---|
//! | [`network`], [`remote`] | hosts, bridges and routers |
//! | [`routed`] | racks with BGP routers |
//! | [`cluster`] | agents without systemd |
//! | [`machines`] | machines with systemd |
//! | [`session`] | the manual's commands, and their output |
//! | [`client`], [`echo`] | a UDP service and its client |
//! | [`connections`] | a TCP service and its clients |
//! | [`capture`], [`inject`] | frames on the network |

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result};

pub mod agent;
pub mod artifacts;
pub mod bpf;
pub mod browser;
pub mod capture;
pub mod cgroups;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod connections;
pub mod control;
pub mod demo;
pub mod dummy_service;
pub mod echo;
pub mod events;
pub mod executor;
pub mod failover;
pub mod faulty_programs;
pub mod foreign_bpf;
pub mod frame;
pub mod http_backend;
pub mod inject;
pub mod installation;
pub mod linux_ha;
mod logs;
pub mod loss;
pub mod machines;
pub mod manual;
pub mod mariadb;
pub mod mariadb_client;
pub mod metrics;
pub mod netns;
pub mod network;
mod nodes;
pub mod observer;
pub mod postgresql;
pub mod process;
pub mod proxies;
pub mod realtime;
pub mod redis;
pub mod remote;
pub mod replicated;
pub mod routed;
pub mod samples;
pub mod scratch;
pub mod serial;
pub mod session;
pub mod shared_directory;
pub mod stability;
pub mod syn_flood;
pub mod systemd;
pub mod tap;
pub mod tunnel;
pub mod upgrade;
pub mod volume;
pub mod web_hook;
pub mod worker;
mod write_rate;

pub use clock::TIMEOUT;
pub use cluster::{Cluster, scenario};
pub use config::{Cast, GROUP, LinkSpec, PingSpec, Policy, Spec, Xdp};
pub use network::Port;
pub use nodes::{Code, Nodes};

/// Returns how often each fault is repeated: `XBEAT_FAULTS` times, or once.
pub fn rounds() -> Result<usize> {
    let Ok(text) = std::env::var("XBEAT_FAULTS") else { return Ok(1) };
    let rounds: NonZeroUsize =
        text.parse().with_context(|| format!("XBEAT_FAULTS is {text:?}, and not a number"))?;
    Ok(rounds.get())
}
