//! Generates the configuration that `xbeat init` writes, and the token that carries it to the other nodes.

mod token;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

pub use crate::setup::token::{END_WORDS, Files, TokenError, pack, unpack};
use crate::value::{key, quoted};

/// The parameters of a new cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cluster: String,
    /// `None` for the default key file.
    pub key_file: Option<String>,
    /// Most preferred first.
    pub nodes: Vec<PlannedNode>,
    /// `None` for the default port.
    pub port: Option<u16>,
    pub groups: Vec<PlannedGroup>,
    /// The ping target that breaks ties in a two-node cluster.
    pub tie_break: Option<IpAddr>,
    pub profile: TimingProfile,
    /// Set if the link carries only heartbeats.
    pub has_native_xdp: bool,
    /// If set, all virtual IPs are routed.
    pub bgp: Option<PlannedBgp>,
}

#[derive(Clone, Debug)]
pub struct PlannedBgp {
    pub asn: u32,
    /// The routers' addresses, by node name.
    pub routers: BTreeMap<String, Vec<String>>,
}

impl PlannedBgp {
    fn toml(&self) -> String {
        let nodes = self.routers.iter().map(|(node, routers)| {
            let routers: Vec<String> = routers.iter().map(|router| quoted(router)).collect();
            format!("{} = [{}]", key(node), routers.join(", "))
        });
        format!("\n[bgp]\nas = {}\nrouters = {{ {} }}\n", self.asn, nodes.collect::<Vec<_>>().join(", "))
    }
}

/// The timing profile of a machine. It determines how long a healthy node may stall, and thus the deadtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimingProfile {
    /// The agent has realtime priority, and hardly ever stalls.
    Realtime,
    /// A virtual machine is paused from time to time.
    Virtual,
    /// The agent competes for the CPU like any other process.
    Shared,
}

impl TimingProfile {
    /// Returns the `[timing]` section, with a comment that explains it.
    const fn timing(self) -> &'static str {
        match self {
            Self::Realtime => "",
            Self::Virtual => {
                "\n# A virtual machine is paused for each snapshot and migration.\n\
                 [timing]\nkeepalive = \"50ms\"\ndeadtime = \"500ms\"\n"
            }
            Self::Shared => {
                "\n# Without realtime scheduling, a busy node may stall for a while.\n\
                 [timing]\nkeepalive = \"100ms\"\ndeadtime = \"1s\"\n"
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedNode {
    pub name: String,
    pub address: IpAddr,
    pub witness: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedGroup {
    pub name: String,
    /// The virtual IPs, with their prefix lengths.
    pub addresses: Vec<String>,
    pub gateway_probe: bool,
}

/// The line for a group whose heartbeats cannot show which node has lost the clients' network.
const GATEWAY_PROBE: &str =
    "gateway_probe = true    # fail over if the gateway answers another node's ARP, but not the holder's\n";

/// A commented-out example of a service.
const SERVICE: &str = "\
# [[group.resource]]    # a service behind the address
# type = \"systemd\"
# unit = \"nginx\"
# exclusive = false    # true for a database whose data another node can reach, too
";

impl Plan {
    /// Generates the configuration file, with comments for the operator.
    pub fn toml(&self) -> String {
        let mut text = "# The same file on every node. After a change, run `xbeat push`.\n\n".to_owned();
        // Writing to a String does not fail, here and below.
        let _ = writeln!(text, "[cluster]\nname = {}", quoted(&self.cluster));
        if let Some(file) = &self.key_file {
            let _ = writeln!(text, "key_file = {}", quoted(file));
        }
        text += self.profile.timing();
        text.push('\n');
        for PlannedNode { name, witness, .. } in &self.nodes {
            let witness = if *witness { "witness = true    # it votes, and never serves\n" } else { "" };
            let _ = write!(text, "[[node]]\nname = {}\n{witness}", quoted(name));
        }
        if let Some(host) = self.tie_break {
            let _ = write!(
                text,
                "\n[quorum]\npolicy = \"two-node\"\ntie_break = \"ping\"    # both serve when only the link between them is cut; a witness prevents that\n\
                 \n[[ping]]\nname = \"gateway\"\ntargets = [\"{host}\"]\n"
            );
        }
        let address = |node: &PlannedNode| format!("{} = \"{}\"", key(&node.name), node.address);
        let peers: Vec<String> = self.nodes.iter().map(address).collect();
        let _ = write!(text, "\n[[link]]\ntype = \"ucast\"\npeers = {{ {} }}\n", peers.join(", "));
        if let Some(port) = self.port {
            let _ = writeln!(text, "port = {port}");
        }
        if self.has_native_xdp {
            text += "xdp = \"native\"    # a dedicated link: attaching may reset it for some seconds\n";
        }
        text.extend(self.bgp.as_ref().map(PlannedBgp::toml));
        let routed = if self.bgp.is_some() { "routed = true\n" } else { "" };
        for group in &self.groups {
            let _ = write!(text, "\n[[group]]\nname = {}\n", quoted(&group.name));
            if group.gateway_probe {
                text += GATEWAY_PROBE;
            }
            for address in &group.addresses {
                let _ = write!(text, "[[group.resource]]\naddress = {}\n{routed}", quoted(address));
            }
        }
        text += SERVICE;
        text
    }
}

#[cfg(test)]
mod tests;
