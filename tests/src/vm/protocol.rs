//! What the host and the first process of a machine say to each other: JSON, one line each way, over a serial line.
//! An order has a number, and the reply carries it; a machine that has booted says so unasked.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The interface that every machine has.
pub const INTERFACE: &str = "eth0";
/// The network cards of a machine.
pub const CARDS: [&str; 2] = [INTERFACE, "eth1"];
/// The drivers of the further cards, which QEMU's models are named after. They become `eth2` and `eth3`.
pub const DRIVERS: [&str; 2] = ["igb", "vmxnet3"];
/// What [`Order::Bond`] makes of them.
pub const BOND: &str = "bond0";
pub const VLAN_ID: u16 = 7;
pub const VLAN: &str = "bond0.7";
/// Where the second serial port, the cable between two machines, is in the guest.
pub const CABLE: &str = "/dev/ttyS1";
/// Where the orders arrive in the guest.
pub const ORDERS: &str = "/dev/ttyS2";
/// The agent's bpffs directory in the guest.
pub const BPFFS: &str = "/sys/fs/bpf/xbeat";

/// A line to the guest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Repeated in the reply.
    pub id: u64,
    pub order: Order,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Order {
    /// Load every program of the object: `Vec<Program>`.
    Load,
    /// Run a test binary of the image, whole: [`Tested`].
    Test {
        /// Its name in `/tests`.
        name: String,
        /// What it may take.
        limit_s: u64,
    },
    /// Start the agent with a configuration.
    Start {
        config: String,
    },
    Status,
    /// Returns the lines of the agent's log.
    Log,
    /// Events since a time of the guest's clock: an array of objects.
    Events {
        since_ns: u64,
    },
    /// CLOCK_MONOTONIC of the guest, in nanoseconds.
    Now,
    /// SIGTERM to the agent, and wait for its orderly end.
    Stop,
    /// SIGKILL to the agent.
    Kill,
    /// Ask a machine by ARP for an address, all the time, and note what else it says from there.
    Watch {
        mac: [u8; 6],
        address: std::net::Ipv4Addr,
        own: std::net::Ipv4Addr,
    },
    /// What the watch saw until now: [`Watched`].
    Watched,
    /// Say something from one address to another, all the time.
    Talk {
        /// From here; the address must be on this machine.
        from: std::net::Ipv4Addr,
        to: std::net::Ipv4Addr,
    },
    /// Join the network cards into a bond, with a VLAN on it.
    Bond {
        address: std::net::Ipv4Addr,
        address_in_vlan: std::net::Ipv4Addr,
    },
    /// Which card of the bond works.
    ActiveCard,
    /// End the watch, the talk and the writing.
    Quiet,
    /// The state of the watchdog as the kernel tells it: `active` or `inactive`.
    Watchdog,
    /// How the interface carries the classifier: `tcx`, `clsact`, or `none`.
    Classifier {
        /// What leaves, else what arrives.
        egress: bool,
    },
    /// Run a shell script; what it prints.
    Run {
        script: String,
        limit_s: u64,
    },
    /// Run a program without a shell; what it prints.
    Exec {
        line: String,
    },
    /// The text of a file.
    Read {
        path: String,
    },
    /// Replace the agent's binary by this one.
    Install {
        path: String,
    },
    /// Remove all pins, as a boot does.
    Unpin,
    /// Insert rows into a database all the time, by a psql that this command starts.
    Write {
        psql: String,
    },
    /// What was committed after the first `known` rows: `Vec<Commit>`.
    Commits {
        known: usize,
    },
    /// Panic, at once. No reply.
    Panic,
}

/// A line from the guest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The machine has booted and takes orders.
    Ready {
        release: String,
        /// Another at each boot.
        boot: String,
    },
    /// An order was carried out.
    Done {
        id: u64,
        /// What it gives, by [`Order`].
        value: Value,
    },
    Failed {
        id: u64,
        why: String,
    },
}

/// What the kernel made of a program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Program {
    pub name: String,
    /// Instructions that the verifier walked, where it tells.
    pub verified: Option<u32>,
    pub refused: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tested {
    pub passed: bool,
    pub tail: Vec<String>,
}

impl Tested {
    /// How many tests passed, by the test runner's own summary.
    pub fn count(&self) -> u32 {
        let summary = self.tail.iter().find_map(|line| line.strip_prefix("test result: ok. "));
        summary.and_then(|rest| rest.split(' ').next()?.parse().ok()).unwrap_or(0)
    }
}

/// What a watch saw, in nanoseconds of the watching machine's CLOCK_MONOTONIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    pub asked: u64,
    pub answers: u64,
    /// The last of them, 0 for none.
    pub last_answer_ns: u64,
    /// Datagrams from the address.
    pub heard: u64,
    /// The last of them, 0 for none.
    pub last_heard_ns: u64,
}

/// A row that the database has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub row: u32,
    /// When the client knew, by its machine's CLOCK_MONOTONIC.
    pub at_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_counted_and_a_failure_is_not() {
        let tested = |line: &str| Tested { passed: true, tail: vec!["x".to_owned(), line.to_owned()] };
        let passed = "test result: ok. 17 passed; 0 failed; 0 ignored; finished in 0.12s";
        assert_eq!(tested(passed).count(), 17);
        assert_eq!(tested("test result: FAILED. 16 passed; 1 failed").count(), 0);
    }
}
