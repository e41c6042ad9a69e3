//! Captures the parts of the configuration that the handover state depends on. A restarting agent stores this
//! snapshot with that state, so that the next process can check that its own configuration is compatible.
//!
//! The next process may be another release, so the serialized names and values must never change. The
//! messages about differences are in `config_changes`. A new field needs a default that matches the behaviour
//! of releases without it.

use std::path::PathBuf;
use std::time::Duration;

use agent_common::NodeId;
use agent_config::settings::{AddressSettings, Cast, Generation, LinkSettings, Medium, Settings, XdpSetting};
use agent_config::value::{duration, show_duration};
use agent_config::voters::Voters;
use agent_core::config::{Policy, TieBreak};
use agent_kernel::net::configured_interface;
use serde::{Deserialize, Serialize};

/// The stored value of an unset option.
pub const NONE: &str = "none";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigSnapshot {
    pub fixed: FixedSettings,
    /// Names by node id; empty for an unused id.
    pub nodes: Vec<String>,
    /// By link id.
    pub links: Vec<LinkSnapshot>,
    /// By group id.
    pub groups: Vec<GroupSnapshot>,
}

/// The settings that cannot change across a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FixedSettings {
    #[serde(rename = "[cluster] name")]
    pub cluster: String,
    #[serde(rename = "[cluster] node")]
    pub node: String,
    #[serde(rename = "[quorum.etcd] key")]
    pub etcd_key: String,
    #[serde(rename = "[quorum] policy")]
    pub policy: StoredPolicy,
    #[serde(rename = "[runtime] bpffs")]
    pub bpffs: PathBuf,
    #[serde(rename = "[runtime] generation")]
    pub generation: Generation,
    #[serde(rename = "[runtime] state_dir")]
    pub state_dir: PathBuf,
    #[serde(rename = "[runtime] xdp")]
    pub xdp: XdpSetting,
    #[serde(rename = "[timing] initdead")]
    pub initdead: DurationText,
    #[serde(rename = "[watchdog] device")]
    pub watchdog: String,
    #[serde(rename = "[watchdog] fence and timeout")]
    pub watchdog_fences: DurationText,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredPolicy {
    #[default]
    #[serde(rename = "majority")]
    Majority,
    #[serde(rename = "two-node, fence")]
    Fence,
    #[serde(rename = "two-node, etcd")]
    Etcd,
    #[serde(rename = "two-node, ping")]
    Ping,
    #[serde(rename = "two-node, always")]
    Always,
}

/// A duration as text, or [`NONE`]. Values are compared by length of time, not by spelling.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DurationText(pub String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkSnapshot {
    pub name: String,
    /// All settings that determine how this node receives the link's frames.
    pub path: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupSnapshot {
    pub name: String,
    /// Set if this node is eligible for the group.
    pub owned: bool,
    pub addresses: Vec<AddressSettings>,
    /// Set if only one node at a time may run its services.
    pub exclusive: bool,
    /// The eligible nodes, most preferred first.
    pub prefer: Vec<NodeId>,
    /// Set if the group was removed from the configuration file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

/// Returns the configuration with the current names of auto-detected interfaces, as a reload would find them.
pub fn with_current_interface_names(settings: &Settings) -> Settings {
    let mut present = settings.clone();
    for name in settings.found_interfaces.keys() {
        // An absent interface keeps its name.
        let Ok(Some(found)) = configured_interface::look_up(name, settings) else { continue };
        let links = present.links.iter_mut().filter_map(LinkSettings::interface_mut);
        let addresses = present.groups.iter_mut().flat_map(|group| &mut group.addresses);
        let all = links.chain(addresses.map(|address| &mut address.interface));
        all.filter(|interface| *interface == name).for_each(|interface| interface.clone_from(&found.name));
    }
    present
}

impl ConfigSnapshot {
    pub fn from_settings(settings: &Settings) -> Self {
        let nodes = settings.nodes.iter();
        let links = settings.links.iter();
        let groups = settings.groups.iter();
        Self {
            fixed: FixedSettings::from_settings(settings),
            nodes: nodes.map(|node| if node.joined { String::new() } else { node.name.clone() }).collect(),
            links: links
                .map(|link| LinkSnapshot {
                    name: settings.link_name(link.id),
                    path: path(&link.medium, settings),
                })
                .collect(),
            groups: groups
                .map(|group| GroupSnapshot {
                    name: group.name.clone(),
                    owned: group.prefer.contains(&settings.me),
                    exclusive: group.is_exclusive(),
                    addresses: group.addresses.clone(),
                    prefer: group.prefer.clone(),
                    removed: group.removed.is_some(),
                })
                .collect(),
        }
    }

    /// Adjusts the snapshot so that a two-node cluster may add a third node, or undo that, while both nodes
    /// still use the tie-break. `is_pair`: whether they do.
    pub fn allow_third_node(mut self, now: &Self, is_pair: bool) -> Self {
        let names = |snapshot: &Self| snapshot.nodes.iter().filter(|name| !name.is_empty()).count();
        let grows = self.fixed.policy != StoredPolicy::Majority
            && now.fixed.policy == StoredPolicy::Majority
            && names(now) > names(&self);
        let is_reverted =
            self.fixed.policy == StoredPolicy::Majority && now.fixed.policy != StoredPolicy::Majority;
        if is_pair && (grows || is_reverted) {
            self.fixed.policy = now.fixed.policy;
            self.fixed.etcd_key.clone_from(&now.fixed.etcd_key);
        }
        if is_pair && is_reverted {
            self.nodes.truncate(now.nodes.len());
        }
        self
    }

    /// *Changing initdead*: adopts that of `now`, if neither exceeds the one for which all nodes are `prepared`.
    pub fn allow_initdead(mut self, now: &Self, prepared: Duration) -> Self {
        let is_covered =
            |snapshot: &Self| duration(&snapshot.fixed.initdead.0).is_ok_and(|own| own <= prepared);
        if is_covered(&self) && is_covered(now) {
            self.fixed.initdead.clone_from(&now.fixed.initdead);
        }
        self
    }

    /// Adopts the names from `now` for voters that are known under both names, so that a renamed node counts
    /// as the same node.
    pub fn allow_renames(mut self, now: &Self, voters: Option<&Voters>) -> Self {
        for ((id, was), now) in NodeId::all().zip(&mut self.nodes).zip(&now.nodes) {
            let voter = voters.and_then(|voters| voters.by_id(id));
            if voter.is_some_and(|voter| voter.has_name(was) && voter.has_name(now)) {
                was.clone_from(now);
            }
        }
        self
    }
}

impl FixedSettings {
    fn from_settings(settings: &Settings) -> Self {
        let runtime = &settings.runtime;
        let none = || NONE.to_owned();
        Self {
            cluster: settings.cluster.clone(),
            node: settings.node_name(settings.me).to_owned(),
            etcd_key: settings.etcd.as_ref().map_or_else(none, |etcd| etcd.key.clone()),
            policy: settings.quorum.policy.into(),
            bpffs: runtime.bpffs.clone(),
            generation: runtime.generation,
            state_dir: runtime.state_dir.clone(),
            xdp: runtime.xdp,
            initdead: DurationText(format!("{} ms", settings.timing.initdead.as_millis())),
            watchdog: settings.watchdog.as_ref().map_or_else(none, |path| path.display().to_string()),
            watchdog_fences: DurationText(settings.watchdog_fences.map_or_else(none, show_duration)),
        }
    }
}

impl From<Policy> for StoredPolicy {
    fn from(policy: Policy) -> Self {
        match policy {
            Policy::Majority => Self::Majority,
            Policy::TwoNode(TieBreak::Fence) => Self::Fence,
            Policy::TwoNode(TieBreak::Etcd) => Self::Etcd,
            Policy::TwoNode(TieBreak::Ping) => Self::Ping,
            Policy::TwoNode(TieBreak::Always) => Self::Always,
        }
    }
}

impl PartialEq for DurationText {
    fn eq(&self, other: &Self) -> bool {
        match (duration(&self.0), duration(&other.0)) {
            (Ok(own), Ok(other)) => own == other,
            (_, _) => self.0 == other.0,
        }
    }
}

impl Eq for DurationText {}

/// Describes where this node receives the link's frames. Adding peers to the link does not change the result.
fn path(medium: &Medium, settings: &Settings) -> String {
    match medium {
        Medium::Network(network) => {
            let to = match &network.cast {
                Cast::Unicast { .. } => {
                    let own = network.cast.address_of(settings.me);
                    own.map_or_default(|own| own.to_string())
                }
                Cast::Broadcast => "broadcast".to_owned(),
                Cast::Multicast { group, .. } => group.to_string(),
            };
            format!("{} {} port {} at {to}", network.cast.label(), network.interface, network.port)
        }
        Medium::Serial(serial) => {
            let own = serial.devices.get(settings.me.index());
            format!("serial {own:?} {} baud, rtscts {}", serial.baud, serial.rtscts)
        }
    }
}
