//! Clusters under everything that can go wrong. A seed decides what happens. The core is the real one. Every node's clock is wrong
//! against true time, the network loses, delays, copies and cuts, an attacker replays, and the kernels' gates stay when their agents
//! die.
//!
//! | module | what is there |
//! |---|---|
//! | `plan` | what a seed stands for |
//! | `world` | the main loop: one event after the other, frames, the attacker |
//! | `rounds`, `lives` | what an agent does when it wakes; its beginning and end |
//! | `faults`, `timepieces`, `outside`, `rolling`, `stalls`, `script` | what goes wrong and when; the calm period after it, and what
//! must be true then |
//! | `growth` | two nodes without a third that get one |
//! | `services`, `fences`, `watchdogs`, `registers` | the services of exclusive groups, what switches machines off, and the third vote of two nodes |
//! | `databases`, `servers`, `writes` | executors of databases that replicate, their servers and how these lie, and what clients write |
//! | `kernel`, `machine`, `clock`, `net`, `packet`, `queue`, `reached` | the parts |
//! | `oracle`, `books` | the invariants, judged exactly in true time at each write of a gate and each heartbeat |
//! | `campaign`, `report` | many seeds on all processors, rules broken on purpose (`tests/broken`), and the table of results |
//! | `directed`, `turns` | tests that cause one fault after the other, under the same invariants |
//!
//! What this does not show, so that other tests must:
//!
//! - `agent_core::copies` decides which copy of a database may be promoted, and runs here. What the executor does with its answers is written a second
//!   time (`databases.rs`).
//! - A change of the voters waits until enough nodes know of it, and only votes of adjacent numbers count. No seed of 2000 notices when
//!   these rules are broken.
//! - While the voters change, nobody checks which promises back a lease. While a clock is corrected or has stood still, nobody checks that no
//!   healthy node is declared dead.
//! - Heartbeats are not encoded or signed, and adding an address never fails.
//! - An agent learns at once when its clock is corrected. The real one asks the kernel at least once a second.
#![allow(clippy::cast_possible_truncation, reason = "ids of a simulated cluster are below 8")]

mod books;
pub mod campaign;
#[cfg(test)]
mod carrier;
mod clock;
mod databases;
#[cfg(test)]
mod directed;
mod faults;
mod fences;
mod growth;
mod kernel;
mod lives;
mod machine;
mod net;
mod oracle;
mod outside;
mod packet;
mod plan;
mod queue;
mod reached;
mod registers;
mod replication;
mod report;
mod rolling;
mod rounds;
mod run;
mod script;
mod servers;
mod services;
mod stalls;
mod timepieces;
mod trace;
#[cfg(test)]
mod turns;
mod watchdogs;
mod world;
mod writes;

pub use kernel::{Kernel, Taken};
pub use plan::{Kind, Plan};
pub use report::{Invariant, Violation, Witness};
pub use run::{Outcome, run};
pub use world::How;
