//! Hands the agent's state over to its next process, so that a restart or upgrade causes no failover. `agent_core`'s
//! state and the configuration that it depends on pass through a file in the state directory, which is valid only
//! within one boot. A process that cannot use all of the state uses none of it.
//!
//! ```text
//! Operator::Pause ─▶ a majority agrees to wait for initdead ─▶ write STATE_DIR/carried
//!                 ─▶ the next binary checks the file ─▶ exec, or exit and systemd restarts
//!                 ─▶ the next process reads and deletes the file
//! ```

pub mod config_changes;
pub mod config_snapshot;
mod file;
pub mod generation;
pub mod groups;
pub mod kept_standby;
pub mod next_binary;
pub mod prepared;
pub mod process;
pub mod state_checker;
pub mod state_dir_lock;
mod state_file;
pub mod systemd_job;
pub mod watched_file;

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::VERSION;
use agent_common::{GroupId, GroupSet};
use agent_config::settings::{AddressSettings, Settings};
use agent_core::Instant;
use agent_core::config::{HandoverState, Start};
use agent_core::reports::NodeReport;
use agent_kernel::xdp::pins;
use serde::{Deserialize, Serialize};

use crate::bgp::SavedSpeaker;
use crate::handover::config_snapshot::{ConfigSnapshot, with_current_interface_names};
pub use crate::handover::file::{ResumeError, boot_id, discard, exists, mark_fresh_start, peek, store, take};

/// The file's format version. Increase it if the previous release would misread the file. A new field does
/// not need that: the previous release skips it, and this one has a default.
pub const FORMAT: u32 = 4;
/// The oldest format that this release reads. It must include that of the previous release.
const OLDEST_FORMAT: u32 = 4;
/// The remedy when nodes cannot read each other's heartbeats.
pub const SAME_RELEASE: &str = "stop all nodes, then start them with the same release";
/// The remedy when the new version cannot resume from the running one: upgrade the node while the others
/// serve.
pub(crate) const MOVE_AND_START: &str = "run `xbeat standby --all`, then stop the agent and start it";
/// Maximum time for the next binary to check the state. During it, this node neither votes nor takes over.
const CHECK_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// The check may use one part in this many of the time that the peers wait. The rest is for the process that
/// starts next.
const CHECK_TIMEOUT_DIVISOR: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Handover {
    /// The [`FORMAT`] of the process that wrote it.
    pub format: u32,
    /// The kernel's boot id. After a reboot, CLOCK_MONOTONIC times are meaningless and the eBPF maps are
    /// gone.
    pub boot: String,
    /// The layout hash of the gate's pinned maps, `None` if the process had none.
    pub gate: Option<u64>,
    /// The configuration that the state depends on.
    #[serde(rename = "basis")]
    pub config: ConfigSnapshot,
    /// The time at which the previous process stopped sending.
    pub paused_at: Instant,
    /// Number of restarts that kept the state.
    pub restarts: u64,
    pub state: HandoverState,
    /// The BGP sessions. Their sockets are inherited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bgp: Option<SavedSpeaker>,
    /// The peers' reports by node name, so that their problems stay known until they have sent them again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reports: BTreeMap<String, NodeReport>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub inequalities: Inequalities,
}

/// When each compared item was first and last seen to be unequal, by node name and item.
pub type Inequalities = BTreeMap<String, BTreeMap<u32, (Instant, Instant)>>;

impl Handover {
    pub fn new(settings: &Settings, restarts: u64, now: Instant, state: HandoverState) -> Self {
        Self {
            format: FORMAT,
            boot: boot_id(),
            gate: pins::gate_layout(&settings.runtime.bpffs),
            config: ConfigSnapshot::from_settings(&with_current_interface_names(settings)),
            paused_at: now,
            restarts,
            state,
            bgp: None,
            reports: BTreeMap::new(),
            inequalities: BTreeMap::new(),
        }
    }

    /// Returns the configuration with the group ids that this state uses.
    pub fn with_group_ids(&self, settings: &Settings) -> Settings {
        let mut settings = settings.clone();
        groups::assign_ids(&mut settings, &self.config.groups);
        settings
    }

    /// Returns how long the next binary may take to check the state. No heartbeats are sent during that time.
    pub fn check_timeout(&self, now: Instant) -> Duration {
        (self.peers_wait_until().since(now) / CHECK_TIMEOUT_DIVISOR).min(CHECK_TIMEOUT_MAX)
    }

    /// Returns the time after which the peers may take over the groups.
    fn peers_wait_until(&self) -> Instant {
        let sent = self.state.sent.iter();
        let promised = sent.map(|sent| sent.at.after(Duration::from_micros(u64::from(sent.deadtime_us))));
        promised.max().unwrap_or(Instant::ZERO)
    }

    /// Determines which virtual IPs stay on their interfaces at `now`, and which are no longer configured.
    pub fn retained_addresses(&self, settings: &Settings, now: Instant) -> RetainedAddresses {
        let mut retained = RetainedAddresses::default();
        let is_over = self.peers_wait_until() <= now;
        let groups = GroupId::all().zip(&self.state.groups).zip(&self.config.groups);
        for ((group, state), snapshot) in groups {
            let is_mine = state.vote.held() && state.vote.candidate == settings.me.raw();
            let is_draining = state.drain.is_some_and(|drain| now < drain.until);
            if (is_mine || is_draining) && !is_over {
                retained.groups.insert(group);
            }
            let configured = settings.groups.get(group.index()).map_or(&[][..], |group| &group.addresses);
            for address in &snapshot.addresses {
                match configured.iter().find(|now| now.is_at(address)) {
                    None => retained.gone.push(address.clone()),
                    Some(now) if address.source && !now.source => {
                        retained.former_sources.push(address.clone())
                    }
                    Some(_) => {}
                }
            }
        }
        retained
    }
}

/// The treatment of the virtual IPs that a starting agent finds on the interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedAddresses {
    /// The groups whose virtual IPs stay.
    pub groups: GroupSet,
    /// Virtual IPs that are no longer configured, and are removed.
    pub gone: Vec<AddressSettings>,
    /// Virtual IPs that no longer have `source = true`.
    pub former_sources: Vec<AddressSettings>,
}

/// Returns the version string that the next process must support: the [`FORMAT`], and the layout of the
/// gate's maps if there are any.
pub fn state_version(gate: Option<u64>) -> String {
    gate.map_or_else(|| FORMAT.to_string(), |gate| format!("{FORMAT}-{gate:016x}"))
}

/// Checks whether this binary can resume from a process with this [`state_version`].
pub fn check_state_version(version: &str) -> Result<(), IncompatibleVersion> {
    let (format, gate) =
        version.split_once('-').map_or((version, None), |(format, gate)| (format, Some(gate)));
    let can_use = |gate: &str| u64::from_str_radix(gate, 16) == Ok(pins::GATE_LAYOUT);
    match format.parse::<u32>() {
        Ok(..OLDEST_FORMAT) => Err(IncompatibleVersion::TooOld),
        Ok(OLDEST_FORMAT..=FORMAT) if gate.is_none_or(can_use) => Ok(()),
        Ok(_) | Err(_) => Err(IncompatibleVersion::Unknown),
    }
}

/// The reason why this binary cannot resume from the running agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompatibleVersion {
    /// The running agent is too old to form a cluster with this release.
    #[error("xbeat {VERSION} cannot form a cluster with the running release: {SAME_RELEASE}")]
    TooOld,
    #[error("xbeat {VERSION} cannot resume from the running release: {MOVE_AND_START}")]
    Unknown,
}

pub fn start(handover: Option<&Handover>) -> Start {
    handover.map_or(Start::Fresh, |handover| Start::Resumed(Box::new(handover.state.clone())))
}

#[cfg(test)]
mod tests;
