//! The network namespace lab with everything that only tests need. It includes all of [`xbeat_lab`].
//!
//! | module | contents |
//! |---|---|
//! | [`remote`], [`routed`] | routers, and racks with BGP |
//! | [`machines`] | machines with systemd |
//! | [`session`] | the manual's commands, and their output |
//! | [`connections`] | a TCP service and its clients |
//! | [`inject`] | forged frames |

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result};

pub mod bpf;
pub mod browser;
pub mod connections;
pub mod dummy_service;
pub mod executor;
pub mod faulty_programs;
pub mod foreign_bpf;
pub mod inject;
pub mod linux_ha;
pub mod loss;
pub mod machines;
pub mod manual;
pub mod mariadb;
pub mod mariadb_client;
pub mod postgresql;
pub mod process;
pub mod proxies;
pub mod redis;
pub mod remote;
pub mod replicated;
pub mod routed;
pub mod samples;
pub mod session;
pub mod shared_directory;
pub mod stability;
pub mod syn_flood;
pub mod tap;
pub mod tunnel;
pub mod upgrade;
pub mod volume;
pub mod web_hook;
mod write_rate;

pub use xbeat_lab::*;

/// Returns how often each fault is repeated: `XBEAT_FAULTS` times, or once.
pub fn rounds() -> Result<usize> {
    let Ok(text) = std::env::var("XBEAT_FAULTS") else { return Ok(1) };
    let rounds: NonZeroUsize =
        text.parse().with_context(|| format!("XBEAT_FAULTS is {text:?}, and not a number"))?;
    Ok(rounds.get())
}
