//! What xbeat asks of the machine: clock, scheduling, sockets, netlink, the programs and their maps, the watchdog, the log, the service manager.
//! All `unsafe` of userspace is here.

pub mod account;
pub mod bell;
pub mod cgroup;
pub mod clock;
mod cold;
pub mod connections;
pub mod files;
pub mod heap;
pub mod instance;
pub mod log;
pub mod net;
pub mod netlink;
pub mod notify;
pub mod sched;
pub mod script;
pub mod slew;
pub mod socket;
pub mod time_scale;
pub mod watchdog;
pub mod xdp;
