//! Test infrastructure for xbeat: the network namespace lab, the VM lab, and helpers that test the eBPF
//! programs.

pub mod corpus;
pub mod frames;
pub mod gate;
pub mod kernel;
pub mod lab;
pub mod vm;

pub use xbeat_lab::privileged;
