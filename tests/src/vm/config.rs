//! Generates the configurations of the VM clusters.
//!
//! The deadtime is long, because an emulated machine on a busy host can stall for several hundred
//! milliseconds.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use super::protocol::{BOND, BPFFS, NICS, VLAN};
use crate::lab::config::NODE_NAMES;
use crate::lab::serial::{SerialSpec, Shape};
use crate::lab::{LinkSpec, Port, Spec, Xdp};

pub const DEADTIME: Duration = Duration::from_millis(1500);
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
pub const VLAN_VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 100);
/// The agent's directory in the guest. The serial devices are linked in its parent.
pub const FILES: &str = "/etc/xbeat";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Node {
    Alpha,
    Beta,
    /// The witness or the client, in the checks that need one.
    Gamma,
}

impl Node {
    pub const BOTH: [Self; 2] = [Self::Alpha, Self::Beta];
    pub const ALL: [Self; 3] = [Self::Alpha, Self::Beta, Self::Gamma];

    pub const fn name(self) -> &'static str {
        NODE_NAMES[self as usize]
    }

    /// Returns the other node of [`Node::BOTH`].
    pub const fn peer(self) -> Self {
        match self {
            Self::Alpha => Self::Beta,
            Self::Beta | Self::Gamma => Self::Alpha,
        }
    }

    pub fn address(self) -> Ipv4Addr {
        Port { host: self as usize, bridge: 0 }.ipv4()
    }

    /// Returns the node's address on the VLAN of its bond.
    pub fn address_in_vlan(self) -> Ipv4Addr {
        Port { host: self as usize, bridge: 1 }.ipv4()
    }

    /// Returns the node's MAC address, which is locally administered.
    pub const fn mac(self) -> [u8; 6] {
        [0x52, 0x54, 0, 0x78, 0, self as u8 + 1]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    pub xdp: Xdp,
    pub watchdog: bool,
    /// Whether the serial line is a second link.
    pub serial: bool,
    pub initdead: Duration,
}

impl Setup {
    pub const DEFAULTS: Self =
        Self { xdp: Xdp::Auto, watchdog: false, serial: false, initdead: DEADTIME.saturating_mul(2) };

    pub fn toml(self, node: Node) -> String {
        let serial = SerialSpec { shape: Shape::Chain, baud: 115_200 };
        let spec = Spec {
            cluster: "machines".to_owned(),
            keepalive: Duration::from_millis(250),
            deadtime: DEADTIME,
            initdead: self.initdead,
            xdp: self.xdp,
            serial: self.serial.then_some(serial),
            ..Spec::default()
        };
        let watchdog = if self.watchdog { "[watchdog]\ndevice = \"/dev/watchdog\"\n" } else { "" };
        spec.toml(node as usize, Path::new(FILES), Path::new(BPFFS)) + watchdog
    }
}

/// Returns a configuration with a witness. No periodic gratuitous ARP brings a lost client back.
pub fn with_witness(node: Node) -> String {
    let spec = Spec {
        cluster: "witnessed".to_owned(),
        keepalive: Duration::from_millis(250),
        deadtime: DEADTIME,
        runtime: "announce_refresh = \"1h\"\n".to_owned(),
        ..Spec::with_witness()
    };
    spec.toml(node as usize, Path::new(FILES), Path::new(BPFFS))
}

/// Returns a configuration with softdog, which is the guest's second watchdog.
pub fn with_softdog(node: Node, deadtime: Duration) -> String {
    let spec = Spec {
        cluster: "softdog".to_owned(),
        keepalive: Duration::from_millis(250),
        deadtime,
        initdead: 2 * deadtime,
        xdp: Xdp::Off,
        ..Spec::default()
    };
    spec.toml(node as usize, Path::new(FILES), Path::new(BPFFS)) + "[watchdog]\ndevice = \"/dev/watchdog1\"\n"
}

/// Returns a configuration for bonded NICs: heartbeats use the bond and its VLAN, and the virtual IP is on
/// the bond.
pub fn bonded(node: Node) -> String {
    let spec = Spec {
        cluster: "bonded".to_owned(),
        keepalive: Duration::from_millis(250),
        deadtime: DEADTIME,
        initdead: 2 * DEADTIME,
        links: LinkSpec::on(&[0, 1]),
        ..Spec::default()
    };
    let text = spec.toml(node as usize, Path::new(FILES), Path::new(BPFFS));
    text.replace(NICS[0], BOND).replace(NICS[1], VLAN)
}

/// Returns a configuration whose virtual IP is on the bond's VLAN. A single node has no quorum, so its gate
/// stays closed.
pub fn in_vlan(node: Node) -> String {
    let spec = Spec {
        cluster: "vlan".to_owned(),
        keepalive: Duration::from_millis(250),
        deadtime: DEADTIME,
        addresses: vec![VLAN_VIP.into()],
        links: LinkSpec::on(&[1]),
        ..Spec::with_witness()
    };
    let text = spec.toml(node as usize, Path::new(FILES), Path::new(BPFFS));
    text.replace(NICS[0], VLAN).replace(NICS[1], VLAN)
}
