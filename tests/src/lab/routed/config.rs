//! Derives the configurations of routers and nodes from those in `docs/guides/routed.md`.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result, ensure};

use super::router::Software;
use crate::lab::config::NODE_NAMES;
use crate::lab::network::Port;

const GUIDE: &str = concat!(
    include_str!("../../../../docs/guides/routed.md"),
    include_str!("../../../../docs/routing-reference.md")
);

const BIRD_SPINE: &str = "\
router id 10.0.0.1;
protocol device {}
protocol kernel { ipv4 { export where source = RTS_BGP; }; merge paths; }
protocol kernel { ipv6 { export where source = RTS_BGP; }; merge paths; }
";
/// The connect timers only shorten the lab's startup.
const BIRD_DOWNLINK: &str = "\
protocol bgp {
    local as 65000;
    neighbor 10.0.1.2 as 65001;
    connect delay time 1;
    ipv4 { import all; export all; };
    ipv6 { import all; export all; };
}
";
const FRR_SPINE: &str = "\
router bgp 65000
 bgp router-id 10.0.0.1
 no bgp ebgp-requires-policy
 bgp bestpath as-path multipath-relax
";
const FRR_DOWNLINK: &str = " neighbor 10.0.1.2 remote-as 65001
 neighbor 10.0.1.2 timers connect 1
 address-family ipv6 unicast
  neighbor 10.0.1.2 activate
 exit-address-family
";

/// The differences from the guide. All text is written for the first rack, and renumbered for the others.
#[derive(Clone, Copy, Debug)]
pub struct Routing {
    pub software: Software,
    pub has_second_routers: bool,
    /// Set if each node's `eth1` leads to a router of its own.
    pub has_second_uplinks: bool,
    /// Replacements in the routers' configurations.
    pub edits: &'static [(&'static str, &'static str)],
    /// A node's list of routers, in TOML.
    pub routers: &'static str,
    /// The other lines of `[bgp]`.
    pub bgp: &'static str,
}

impl Default for Routing {
    fn default() -> Self {
        Self {
            software: Software::Bird,
            has_second_routers: false,
            has_second_uplinks: false,
            edits: &[],
            routers: "['10.1.0.1']",
            bgp: "as = 65100",
        }
    }
}

/// The numbers in the addresses of a top-of-rack router.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub rack: usize,
    pub host: usize,
    pub uplink: usize,
}

impl Position {
    pub(super) const fn first(node: usize) -> Self {
        Self { rack: node + 1, host: 1, uplink: node + 1 }
    }

    pub(super) const fn second(node: usize) -> Self {
        Self { rack: node + 1, host: 5, uplink: node + 101 }
    }

    pub(super) const fn second_uplink(node: usize) -> Self {
        Self::first(node + 10)
    }

    pub(super) const fn node(self) -> usize {
        self.rack % 10 - 1
    }

    fn renumber(self, text: &str) -> String {
        let Self { rack, host, uplink } = self;
        text.replace("10.1.0.1", &format!("10.1.0.{host}"))
            .replace("10.1.0.", &format!("10.{rack}.0."))
            .replace("fd00:1:", &format!("fd00:{rack}:"))
            .replace("10.0.101.", &format!("10.0.{}.", rack + 100))
            .replace("10.0.1.", &format!("10.0.{uplink}."))
            .replace("65101", &(65_100 + rack).to_string())
            .replace("65001", &(65_000 + uplink).to_string())
    }
}

impl Routing {
    pub(super) fn rack_config(&self, position: Position) -> Result<String> {
        let text = guide_block(match self.software {
            Software::Bird => "bird",
            Software::Frr => "frr",
        })?;
        for (from, _) in self.edits {
            ensure!(text.contains(from), "the guide's configuration has no {from:?}");
        }
        Ok(position.renumber(&self.edit(text)))
    }

    pub(super) fn spine_config(&self, positions: &[Position]) -> String {
        let (head, downlink) = match self.software {
            Software::Bird => (BIRD_SPINE, BIRD_DOWNLINK),
            Software::Frr => (FRR_SPINE, FRR_DOWNLINK),
        };
        let downlink = self.edit(downlink);
        positions.iter().fold(head.to_owned(), |text, position| text + &position.renumber(&downlink))
    }

    /// Converts an `xbeat.toml` for the lab's flat network. The first `eligible` nodes get routers.
    pub fn convert(&self, flat: &str, eligible: usize) -> String {
        let mut text = flat.to_owned();
        for host in 0..NODE_NAMES.len() {
            let address = Port { host, bridge: 0 }.ipv4();
            text = text.replace(&format!("\"{address}\""), &format!("\"{}\"", node_address(host)));
        }
        for suffix in ["/24\"\ninterface = \"eth0\"", "/64\"\ninterface = \"eth0\"", "/24\""] {
            text = text.replace(suffix, "\"\nrouted = true");
        }
        let routers: Vec<String> = (0..eligible)
            .map(|node| format!("{} = {}", NODE_NAMES[node], for_rack(node, self.routers)))
            .collect();
        let section = format!("[bgp]\n{}\nrouters = {{ {} }}\n[[group]]", self.bgp, routers.join(", "));
        text.replacen("[[group]]", &section, 1)
    }

    fn edit(&self, text: &str) -> String {
        self.edits.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }
}

/// Renumbers text about the first rack for the rack of `node`.
pub fn for_rack(node: usize, text: &str) -> String {
    Position::first(node).renumber(text)
}

pub const fn node_address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, node as u8 + 1, 0, 2))
}

/// Returns the guide's first code block in this language.
pub fn guide_block(language: &str) -> Result<&'static str> {
    section_block("", language)
}

/// Returns the guide's first code block in this language after a heading.
pub fn section_block(heading: &str, language: &str) -> Result<&'static str> {
    let (_, section) = GUIDE.split_once(heading).with_context(|| format!("the guide has no {heading}"))?;
    let block = section.split("```").find_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    block.with_context(|| format!("the guide has no {language} block"))
}
