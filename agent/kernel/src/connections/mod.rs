//! Tracks and resets the TCP connections of clients to virtual IPs.
//!
//! - `sockets` lists and destroys connections through `sock_diag`.
//! - `events` receives connection changes from an eBPF program; `watch` combines both sources.
//! - `tickler` sends the TCP tickles of `segment` to the clients of a failed node, after `next_hops` has
//!   resolved their next hops.
//! - `messages` receives the connection lists of other nodes.

mod events;
mod messages;
mod next_hops;
mod segment;
mod sockets;
#[cfg(test)]
mod tests;
mod tickler;
mod watch;

pub use messages::Messages;
pub use segment::Packet;
pub use sockets::{count_unfinished, destroy, destroy_time_wait, idle_time};
pub use tickler::Tickler;
pub use watch::{Completeness, Watch};
