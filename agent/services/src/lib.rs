//! How to run and watch services. Nothing here knows of heartbeats or leases.
//!
//! ```text
//! executor     the main loop: listens to the daemon, and distributes the work
//! group        runs the services of one group, and checks whether they work
//! databases    databases of which each node has a copy
//! kinds        the other kinds of services: systemd units, agents, file systems, DRBD
//! fencing      switches other nodes off, and asks the etcd for the third vote
//! beside       programs that are no services: hooks, what runs beside the agent, sendmail
//! sequence     decides which service is started or stopped next
//! tools        programs, work that may hang, and words for errors
//! ```

pub mod beside;
pub mod databases;
pub mod executor;
pub mod fencing;
pub mod group;
pub mod kinds;
pub mod sequence;
pub mod tools;
