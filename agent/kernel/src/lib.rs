//! Interfaces to the operating system: clocks, scheduling, sockets, netlink, eBPF programs and maps, the
//! watchdog, logging and systemd. All `unsafe` userspace code is in this crate.

pub mod account;
pub mod cgroup;
pub mod clock;
pub mod cold;
pub mod command_socket;
pub mod connections;
pub mod file_limit;
pub mod heap;
pub mod inherit;
pub mod instance;
pub mod log;
pub mod mounts;
pub mod net;
pub mod netlink;
pub mod notify;
pub mod page_cache;
pub mod procfs;
pub mod sched;
pub mod script;
pub mod slew;
pub mod time_scale;
pub mod waker;
pub mod watchdog;
pub mod xdp;
