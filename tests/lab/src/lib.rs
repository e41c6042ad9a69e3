//! The network namespace lab: runs clusters of real agents, with a client that measures every outage. This crate has
//! what the demo needs. The package `agent-tests` adds the rest.
//!
//! Namespaces, mounts and files are anonymous. They belong to this process and end with it, even if it is killed.
//!
//! | module | contents |
//! |---|---|
//! | [`network`] | hosts and bridges |
//! | [`cluster`] | agents without systemd |
//! | [`systemd`] | a machine with systemd |
//! | [`client`], [`echo`] | a UDP service and its client |
//! | [`capture`] | frames on the network |

pub mod agent;
pub mod artifacts;
pub mod capture;
pub mod cgroups;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod control;
pub mod demo;
pub mod echo;
pub mod events;
pub mod failover;
pub mod frame;
pub mod http_backend;
pub mod installation;
mod logs;
pub mod metrics;
pub mod netns;
pub mod network;
mod nodes;
pub mod observer;
pub mod privileged;
pub mod realtime;
pub mod scratch;
pub mod serial;
pub mod systemd;
pub mod worker;

pub use clock::TIMEOUT;
pub use cluster::{Cluster, scenario};
pub use config::{Cast, GROUP, LinkSpec, PingSpec, Policy, Spec, Xdp};
pub use network::Port;
pub use nodes::{Code, Nodes};
