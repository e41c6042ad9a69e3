//! Loads and manages the eBPF programs from userspace. From the lowest layer up:
//!
//! - `object`: the embedded object file and its programs.
//! - `bpffs`, `pins`: the maps, programs and links that outlive this process.
//! - `attachments`: attaches and detaches classifiers; `chain` reads them back.
//! - `receive`: the program that receives heartbeats; `gate`: the gate on all interfaces.
//! - `probe_filter`: the gate on the sockets of probe ports.
//! - `drain`: the maps with which the gate drains and forwards connections.
//! - `load`: sets all of this up when the agent starts.
//!
//! `mapped` accesses the shared maps without system calls, and `counters` with them. `refused` logs rejected
//! heartbeats.

pub mod attachments;
pub mod bpffs;
mod chain;
pub mod counters;
pub mod drain;
pub mod gate;
pub mod load;
pub mod mapped;
pub mod object;
pub mod pins;
pub mod probe_filter;
pub mod receive;
pub mod refused;

/// The name and index of an interface at the time of its lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    pub index: u32,
}
