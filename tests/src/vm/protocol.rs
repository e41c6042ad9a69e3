//! The protocol between the host and a guest's init: one JSON message per line, over a serial line.
//!
//! Each command has an id, which its reply repeats. After booting, the guest sends an unsolicited `Ready`.
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The interface that every machine has.
pub const INTERFACE: &str = "eth0";
/// The NICs of a machine.
pub const NICS: [&str; 2] = [INTERFACE, "eth1"];
/// The drivers of the additional NICs, which are also QEMU's model names. They become `eth2` and `eth3`.
pub const DRIVERS: [&str; 2] = ["igb", "vmxnet3"];
/// The bond that [`GuestCommand::Bond`] creates from [`NICS`].
pub const BOND: &str = "bond0";
pub const VLAN_ID: u16 = 7;
pub const VLAN: &str = "bond0.7";
/// The environment variable with the kinds of interfaces on which a drain is tested.
pub const STACKED_INTERFACES: &str = "XBEAT_STACKED_INTERFACES";
/// The guest's serial port for the heartbeat cable.
pub const CABLE: &str = "/dev/ttyS1";
/// The guest's serial port for commands.
pub const COMMAND_PORT: &str = "/dev/ttyS2";
/// The agent's bpffs directory in the guest.
pub const BPFFS: &str = "/sys/fs/bpf/xbeat";

/// A message to the guest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Repeated in the reply.
    pub id: u64,
    pub order: GuestCommand,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GuestCommand {
    /// Loads every program of the eBPF object. Returns `Vec<Program>`.
    Load,
    /// Runs a module of the integration tests. Returns [`TestResult`].
    Test {
        binary: String,
        /// The name of the module.
        name: String,
        /// Timeout in seconds.
        limit_s: u64,
    },
    /// Starts the agent with a configuration.
    Start {
        config: String,
    },
    Status,
    /// Returns the lines of the agent's log.
    Log,
    /// Returns the agent's events since a time on the guest's clock, as an array of objects.
    Events {
        since_ns: u64,
    },
    /// Returns the guest's CLOCK_MONOTONIC in nanoseconds.
    Now,
    /// Sends SIGTERM to the agent, and waits for a clean exit.
    Stop,
    /// Sends SIGKILL to the agent.
    Kill,
    /// Sends SIGSTOP to the agent, and SIGCONT after this time on the guest's clock.
    Freeze {
        duration: Duration,
    },
    /// Starts probing `address` at `mac` by ARP, and recording all packets from that address.
    Watch {
        mac: [u8; 6],
        address: std::net::Ipv4Addr,
        own: std::net::Ipv4Addr,
    },
    /// Returns the results of `Watch` so far, as [`ProbeStats`].
    Watched,
    /// Starts sending datagrams from one address to another.
    SendDatagrams {
        /// The source address, which must be local.
        from: std::net::Ipv4Addr,
        to: std::net::Ipv4Addr,
    },
    /// Joins the NICs into a bond, with a VLAN on top.
    Bond {
        address: std::net::Ipv4Addr,
        address_in_vlan: std::net::Ipv4Addr,
    },
    /// Returns the active NIC of the bond.
    ActiveNic,
    /// Stops `Watch`, `SendDatagrams` and `Write`.
    Quiet,
    /// Returns the state of the watchdog from sysfs: `active` or `inactive`.
    Watchdog,
    /// Returns how the classifier is attached: `tcx` or `clsact`.
    Classifier {
        /// Selects egress instead of ingress.
        egress: bool,
    },
    /// Runs a shell script. Returns its output.
    Run {
        script: String,
        limit_s: u64,
    },
    /// Runs a program without a shell. Returns its output.
    Exec {
        line: String,
    },
    /// Like `Exec`, but includes standard error, and accepts any exit code.
    Output {
        line: String,
    },
    /// Balances the virtual IP's connections over both nodes, with IPVS direct routing.
    Director,
    /// Starts a server for `Director`.
    RealServer,
    /// Connects to the virtual IP. Returns the name of the real server, if one answers.
    Connect,
    /// Returns the contents of a file.
    Read {
        path: String,
    },
    /// Replaces the agent's binary with this one.
    Install {
        path: String,
    },
    /// Starts inserting rows into a database, through the psql that this command line starts.
    Write {
        psql: String,
    },
    /// Returns the commits after the first `known`, as `Vec<Commit>`.
    Commits {
        known: usize,
    },
    /// Panics the kernel at once. There is no reply.
    Panic,
}

/// A message from the guest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The guest has booted, and accepts commands.
    Ready {
        release: String,
        /// The boot id.
        boot: String,
    },
    /// A command has succeeded.
    Done {
        id: u64,
        /// The result, whose type depends on the [`GuestCommand`].
        value: Value,
    },
    Failed {
        id: u64,
        why: String,
    },
}

/// The result of loading an eBPF program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Program {
    pub name: String,
    /// Number of instructions that the verifier processed, if the kernel reports it.
    pub verified: Option<u32>,
    pub refused: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TestResult {
    pub passed: bool,
    pub tail: Vec<String>,
}

impl TestResult {
    /// Returns how many tests passed, according to the test runner's summary.
    pub fn count(&self) -> u32 {
        let summary = self.tail.iter().find_map(|line| line.strip_prefix("test result: ok. "));
        summary.and_then(|rest| rest.split(' ').next()?.parse().ok()).unwrap_or(0)
    }
}

/// The results of probing a virtual IP. Times are in the probing machine's CLOCK_MONOTONIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeStats {
    /// Number of requests sent.
    pub requests: u64,
    /// Number of ARP replies.
    pub answers: u64,
    /// Time of the last ARP reply, or 0 for none.
    pub last_answer_ns: u64,
    /// Number of datagrams from the address.
    pub datagrams: u64,
    /// Time of the last datagram, or 0 for none.
    pub last_datagram_ns: u64,
}

/// A row that the database has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub row: u32,
    /// When the client received the acknowledgement, in its machine's CLOCK_MONOTONIC.
    pub at_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_summary_yields_a_test_count() {
        let tested = |line: &str| TestResult { passed: true, tail: vec!["x".to_owned(), line.to_owned()] };
        let passed = "test result: ok. 17 passed; 0 failed; 0 ignored; finished in 0.12s";
        assert_eq!(tested(passed).count(), 17);
        assert_eq!(tested("test result: FAILED. 16 passed; 1 failed").count(), 0);
    }
}
