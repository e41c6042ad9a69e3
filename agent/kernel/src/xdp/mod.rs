//! The eBPF programs in the kernel, from this side. Read it upwards:
//!
//! - `object`: the object file that is built in, and its programs;
//! - `pins`, in `bpffs`: what outlives this process;
//! - `attachments`: programs on interfaces, and how they are removed; `chain` reads them back;
//! - `receive`: a program that receives heartbeats; `gate`: the gate on all interfaces;
//! - `load`: all of it, at the start of an agent.
//!
//! What the programs share with the agent is read and written in `mapped` (without system calls) and `counters`. `refused` logs
//! what they refuse.

pub mod attachments;
pub mod bpffs;
mod chain;
pub mod counters;
pub mod gate;
pub mod load;
pub mod mapped;
pub mod object;
pub mod pins;
pub mod receive;
pub mod refused;

/// An interface, as it was when it was looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    pub index: u32,
}
