//! Queries network interfaces through netlink and ioctls. `/sys` is not used, because it shows the network
//! namespace in which it was mounted, which may differ from this one.

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use agent_config::settings::ReceiveMode;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoBond, InfoData, InfoPortKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, LinkXdp,
};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::netlink::Netlink;

const SIOCETHTOOL: libc::Ioctl = 0x8946;
const ETHTOOL_GDRVINFO: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub is_loopback: bool,
    pub up: bool,
    pub carrier: bool,
    pub mtu: u32,
    /// The link type, such as `vlan` or `bridge`. Physical devices have none.
    pub kind: Option<String>,
    /// The index of the bridge, bond or other master to which it is enslaved.
    pub master: Option<u32>,
    /// The index of the lower interface, as for a VLAN.
    pub parent: Option<u32>,
    /// For a bond, the interval at which it polls its ports.
    pub miimon: Option<Duration>,
    pub is_in_vrf: bool,
    /// The ID of the attached XDP program.
    pub xdp_program: Option<u32>,
    pub xdp_mode: Option<ReceiveMode>,
}

impl Link {
    /// Returns whether a virtual IP can be reached through this interface. Linux accepts packets for a local
    /// address on every interface, wherever it is configured. Packets that a port receives arrive again on
    /// its bridge or bond, but the members of a VRF keep their packets.
    pub const fn is_exposed(&self) -> bool {
        !self.is_loopback && (self.master.is_none() || self.is_in_vrf)
    }

    fn from_message(message: &RouteNetlinkMessage) -> Option<Self> {
        let RouteNetlinkMessage::NewLink(found) = message else { return None };
        let mut link = Self {
            index: found.header.index,
            is_loopback: found.header.link_layer_type == LinkLayerType::Loopback,
            up: found.header.flags.contains(LinkFlags::Up),
            carrier: found.header.flags.contains(LinkFlags::LowerUp),
            ..Self::default()
        };
        for attribute in &found.attributes {
            if let LinkAttribute::IfName(name) = attribute {
                link.name.clone_from(name);
            } else if let LinkAttribute::Mtu(mtu) = attribute {
                link.mtu = *mtu;
            } else if let LinkAttribute::Controller(index) = attribute {
                link.master = Some(*index);
            } else if let LinkAttribute::Link(index) = attribute {
                let is_in_other_namespace =
                    found.attributes.iter().any(|other| matches!(other, LinkAttribute::LinkNetNsId(_)));
                link.parent = (!is_in_other_namespace).then_some(*index);
            } else if let LinkAttribute::LinkInfo(details) = attribute {
                link.miimon = details.iter().find_map(miimon);
                link.is_in_vrf = details.contains(&LinkInfo::PortKind(InfoPortKind::Vrf));
                link.kind = details.iter().find_map(|detail| {
                    if let LinkInfo::Kind(kind) = detail { Some(kind.to_string()) } else { None }
                });
            } else if let LinkAttribute::Xdp(details) = attribute {
                details.iter().for_each(|detail| link.apply_xdp_attribute(detail));
            }
        }
        Some(link)
    }

    fn apply_xdp_attribute(&mut self, detail: &LinkXdp) {
        if let LinkXdp::DrvProgId(id) | LinkXdp::HwProgId(id) = detail {
            self.xdp_program = Some(*id);
            self.xdp_mode = Some(ReceiveMode::Native);
        } else if let LinkXdp::SkbProgId(id) = detail {
            self.xdp_program = Some(*id);
            self.xdp_mode = Some(ReceiveMode::Generic);
        } else if let LinkXdp::ProgId(id) = detail {
            self.xdp_program = self.xdp_program.or(Some(*id));
        }
    }
}

fn miimon(info: &LinkInfo) -> Option<Duration> {
    let LinkInfo::Data(InfoData::Bond(options)) = info else { return None };
    options.iter().find_map(|option| {
        if let InfoBond::MiiMon(ms) = option { Some(Duration::from_millis((*ms).into())) } else { None }
    })
}

/// Returns interface `index` if it is a bond, or else the bond underneath its VLANs and bridges.
pub fn underlying_bond(index: u32, links: &[Link]) -> Option<&Link> {
    let link = links.iter().find(|link| link.index == index)?;
    match link.kind.as_deref()? {
        "bond" => Some(link),
        "vlan" | "macvlan" => underlying_bond(link.parent.filter(|parent| *parent != index)?, links),
        "bridge" => links
            .iter()
            .filter(|port| port.master == Some(index))
            .find_map(|port| underlying_bond(port.index, links)),
        _ => None,
    }
}

/// Lists the interfaces of this network namespace.
pub fn list() -> std::io::Result<Vec<Link>> {
    let all = RouteNetlinkMessage::GetLink(LinkMessage::default());
    Ok(Netlink::open()?.query(&all, NLM_F_DUMP)?.iter().filter_map(Link::from_message).collect())
}

/// Returns the interface with this index.
pub fn describe(index: u32) -> std::io::Result<Link> {
    let mut one = LinkMessage::default();
    one.header.index = index;
    let found = Netlink::open()?.query(&RouteNetlinkMessage::GetLink(one), 0)?;
    Ok(found.iter().find_map(Link::from_message).ok_or(Errno::ENODEV)?)
}

/// Returns the current MAC address of an Ethernet interface, or `None` if it has none, has an all-zero one,
/// or does not exist. This is one system call, and does not wait for the RTNL lock.
pub(crate) fn mac(socket: &OwnedFd, interface: &str) -> Option<[u8; 6]> {
    let mut request = ifreq_for(interface);
    // SAFETY: the request is a whole ifreq with a terminated name; the kernel reads and writes it, and keeps nothing.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFHWADDR as _, &raw mut request) };
    Errno::result(result).ok()?;
    // SAFETY: SIOCGIFHWADDR has filled this member of the union, and any bytes are a sockaddr.
    let address = unsafe { request.ifr_ifru.ifru_hwaddr };
    let mac = address.sa_data.first_chunk::<6>()?.map(|byte| byte as u8);
    (address.sa_family == libc::ARPHRD_ETHER && mac != [0; 6]).then_some(mac)
}

/// `struct ethtool_drvinfo`.
#[repr(C)]
struct DriverInfo {
    command: u32,
    driver: [u8; 32],
    rest: [u8; 160],
}

/// Returns the name of an interface's driver.
pub fn driver(interface: &str) -> Option<String> {
    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None).ok()?;
    let mut info = DriverInfo { command: ETHTOOL_GDRVINFO, driver: [0; 32], rest: [0; 160] };
    let mut request = ifreq_for(interface);
    request.ifr_ifru.ifru_data = (&raw mut info).cast();
    // SAFETY: the request names an interface and points to a whole `ethtool_drvinfo`, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCETHTOOL, &raw mut request) };
    Errno::result(result).ok()?;
    let name = std::ffi::CStr::from_bytes_until_nul(&info.driver).ok()?.to_string_lossy().into_owned();
    (!name.is_empty()).then_some(name)
}

fn ifreq_for(interface: &str) -> libc::ifreq {
    // SAFETY: all of ifreq is integers, arrays of them and pointers, for which zeroes are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // The last byte stays zero.
    for (to, byte) in request.ifr_name.iter_mut().zip(interface.bytes()).take(libc::IFNAMSIZ - 1) {
        *to = byte as libc::c_char;
    }
    request
}

#[cfg(test)]
mod tests {
    use super::{DriverInfo, describe, driver, list};
    use std::collections::BTreeSet;
    use std::process::Command;

    use nix::net::if_::if_nameindex;
    use nix::sched::{CloneFlags, unshare};

    #[test]
    fn loopback_is_described_and_the_struct_is_the_kernels() {
        assert_eq!(size_of::<DriverInfo>(), 196);
        let lo = describe(nix::net::if_::if_nametoindex("lo").unwrap()).unwrap();
        assert!(lo.is_loopback && lo.mtu >= 1500 && lo.master.is_none() && lo.kind.is_none(), "{lo:?}");
        assert_eq!(driver("no-such-dev0"), None);
    }

    /// An interface that is missing gets no gate.
    #[test]
    fn each_kind_of_interface_is_listed() {
        let ip = |line: &str| {
            Command::new("ip").args(line.split(' ')).output().is_ok_and(|done| done.status.success())
        };
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth0 type veth peer name eth1") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        // A kernel may lack any of these.
        for kind in [
            "type bridge",
            "type bond",
            "type dummy",
            "type vrf table 7",
            "type wireguard",
            "type vxlan id 7 dstport 4789",
            "type geneve id 7 remote 192.0.2.1",
            "type gre remote 192.0.2.1",
            "type ip6gre remote 2001:db8::1",
            "type ipip remote 192.0.2.1",
            "type sit remote 192.0.2.1",
            "link eth0 type vlan id 7",
            "link eth0 type macvlan",
            "link eth1 type ipvlan",
        ] {
            ip(&format!("link add {kind}"));
        }
        let expected: BTreeSet<u32> = if_nameindex().unwrap().iter().map(|found| found.index()).collect();
        assert_eq!(list().unwrap().iter().map(|link| link.index).collect::<BTreeSet<_>>(), expected);
    }

    #[test]
    fn all_but_loopback_and_the_ports_of_a_bridge_are_exposed() {
        let ip =
            |line: &str| Command::new("ip").args(line.split(' ')).status().is_ok_and(|done| done.success());
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add br0 type bridge") {
            test_support::skip("not permitted, or no bridges");
            return;
        }
        assert!(ip("link add port0 type veth peer name eth0") && ip("link set port0 master br0"));
        let found = list().expect("the interfaces are listed");
        let exposed = |name| found.iter().find(|link| link.name == name).map(|link| link.is_exposed());
        assert_eq!(["lo", "br0", "port0", "eth0"].map(exposed), [false, true, false, true].map(Some));
    }
}
