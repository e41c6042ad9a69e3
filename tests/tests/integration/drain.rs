//! Tests `drain` with real connections, each time over IPv4 and IPv6.

mod basics;
mod faults;
mod fixture;
mod interfaces;
mod networks;
mod operations;
mod recipes;
mod upgrade;
