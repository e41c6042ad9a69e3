//! The format of the cases, and the files that they generate.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;

use agent_tests::lab::linux_ha;
use agent_tests::lab::postgresql::ADDRESS;
use anyhow::Result;
use serde::Deserialize;

use crate::scenarios::keepalived;

pub(super) const HEARTBEAT: &str = "heartbeat";
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/scenarios/differential");
const HA_CF: &str = "node alpha beta\nbcast eth0\nkeepalive 500ms\ndeadtime 4\ninitdead 8\n";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Case {
    /// Lines of keepalived.conf above, in and below the instance `web`. By default, that has the address
    /// 10.77.0.100 on eth0, and the priorities 110 on alpha and 100 on beta.
    above: String,
    instance: String,
    below: String,
    /// Lines of ha.cf. With `haresources`, the original is heartbeat.
    ha_cf: String,
    haresources: Option<String>,
    pub(super) has_third_node: bool,
    /// Set if only xbeat runs, because the original cannot do so in a container.
    pub(super) runs_alone: bool,
    /// A shell script that prepares each machine, after `setup.sh`.
    pub(super) setup: String,
    /// Further addresses to observe.
    addresses: Vec<IpAddr>,
    /// A command to observe: a node holds it while it succeeds there.
    pub(super) probe: Option<String>,
    /// The expected messages of the import, each as a part of the line that it is about, and its start. All
    /// warnings and errors must be listed.
    pub(super) named: Vec<(String, String)>,
    /// A command that acts on those messages by editing xbeat.toml.
    pub(super) edit: String,
    /// Unless the first step starts a node, the nodes start in order, and alpha must hold everything.
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Step {
    /// The node.
    pub(super) on: String,
    pub(super) act: Option<Action>,
    /// A shell script, in which `$UNIT` is the product's unit.
    pub(super) run: String,
    /// The holders of each address and the probe, as in `alpha, alpha+beta, none`. One value stands for all.
    pub(super) holder: String,
    /// The holders with xbeat, if they differ.
    pub(super) xbeat: Option<String>,
    /// The earliest and the latest time at which the holders are reached, in seconds.
    pub(super) after: u64,
    pub(super) within: Option<u64>,
    /// Maximum number of HTTP requests to the VIP that may fail, of ten a second. Without it, there is no client.
    /// Only a limit of 0 also applies to the original product.
    pub(super) lost_max: Option<usize>,
    /// Calls of scripts that both products make, or only one. All others are only compared.
    pub(super) calls: Vec<String>,
    pub(super) only_original: Vec<String>,
    pub(super) only_xbeat: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Start,
    Stop,
    PowerOff,
    PowerOn,
    /// Pulls the cable of the interface with this number.
    Cut(usize),
    Plug(usize),
    /// Partitions the node from its peers.
    Isolate,
    /// Drops its packets to the ping target, 10.77.0.3.
    LoseGateway,
    /// Undoes the last two.
    Rejoin,
}

pub(super) fn read_all(file: &str) -> Result<BTreeMap<String, Case>> {
    Ok(toml::from_str(&fs::read_to_string(format!("{DIRECTORY}/{file}.toml"))?)?)
}

pub(super) fn common_setup() -> Result<String> {
    Ok(fs::read_to_string(format!("{DIRECTORY}/setup.sh"))? + linux_ha::MAKE_MESSAGES_ATOMIC)
}

impl Case {
    /// Returns the unit of the original product.
    pub(super) const fn original(&self) -> &'static str {
        if self.haresources.is_some() { HEARTBEAT } else { "keepalived" }
    }

    pub(super) fn nodes(&self) -> usize {
        2 + usize::from(self.has_third_node)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        std::iter::once(ADDRESS.into()).chain(self.addresses.iter().copied())
    }

    /// Returns the paths and texts of the original's files, the main one first.
    pub(super) fn files(&self) -> Vec<(&'static str, String)> {
        let Self { above, instance, below, ha_cf, .. } = self;
        if let Some(resources) = &self.haresources {
            return vec![
                ("/etc/ha.d/ha.cf", format!("{HA_CF}{ha_cf}\n")),
                ("/etc/ha.d/haresources", format!("{resources}\n")),
            ];
        }
        let defaults = [
            ("interface eth", "interface eth0\n".to_owned()),
            ("priority", "@alpha priority 110\n@beta priority 100\n".to_owned()),
            ("virtual_ipaddress ", format!("virtual_ipaddress {{\n{ADDRESS}/24\n}}\n")),
        ];
        let defaults: String =
            defaults.into_iter().filter(|(key, _)| !instance.contains(key)).map(|(_, lines)| lines).collect();
        vec![(
            keepalived::FILE,
            format!(
                "{above}\nvrrp_instance web {{\nvirtual_router_id 51\n{defaults}{instance}\n}}\n{below}\n"
            ),
        )]
    }
}
