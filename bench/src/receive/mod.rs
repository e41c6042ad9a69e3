//! Benchmarks that compare the receive modes: native XDP, TC and sockets.

pub mod flood;
mod mode;
pub mod scale;
