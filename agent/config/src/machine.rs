//! Inspects the local machine: its host name and its interfaces. They determine which node it is, and which
//! interface is meant where the configuration names none.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;
use std::{fs, io};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_indextoname, if_nametoindex};

/// Addresses that only a default route leads to: those for benchmarks (RFC 2544, RFC 5180). Nothing is sent there.
pub const ELSEWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 19, 255, 254)), IpAddr::V6(Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 1))];

/// The port of the discard protocol (RFC 863).
const DISCARD_PORT: u16 = 9;

#[derive(Clone, Debug, Default)]
pub struct ThisMachine {
    pub host_name: String,
    /// Empty if unknown.
    pub interfaces: Vec<Interface>,
    /// Whether it is a virtual machine, which its hypervisor pauses from time to time.
    pub is_virtual: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// Each with its prefix length.
    pub addresses: Vec<(IpAddr, u8)>,
}

impl ThisMachine {
    pub fn read() -> io::Result<Self> {
        let host_name = nix::unistd::gethostname()?.to_string_lossy().into_owned();
        Ok(Self { host_name, interfaces: interfaces()?, is_virtual: is_virtual() })
    }

    pub fn is_known(&self) -> bool {
        !self.interfaces.is_empty()
    }

    /// Resolves an `altname` (see `ip link`) to the interface's primary name.
    pub fn resolve_interface_name(&self, name: &str) -> String {
        let is_listed = self.interfaces.iter().any(|interface| interface.name == name);
        if is_listed || !self.is_known() {
            return name.to_owned();
        }
        primary_name(name).unwrap_or_else(|| name.to_owned())
    }

    /// Returns the interface that has an address.
    pub fn interface_of(&self, address: IpAddr) -> Option<&str> {
        let has = |interface: &&Interface| interface.addresses.iter().any(|(own, _)| *own == address);
        self.interfaces.iter().find(has).map(|interface| interface.name.as_str())
    }

    /// Returns the interface on which this node receives heartbeats for its own address. A witness may run in
    /// a container whose host has the address; the result is then the interface that leads to the host.
    pub fn interface_of_node(&self, own: IpAddr, is_witness: bool) -> Option<&str> {
        let outside = || self.interface_of(source_towards(own).ok()?);
        self.interface_of(own).or_else(|| if is_witness { outside() } else { None })
    }

    /// Returns the interface whose subnet contains an address, and the prefix length. The address itself is
    /// ignored, because this machine may hold it at the moment.
    pub fn interface_for_subnet(&self, address: IpAddr) -> Option<(&str, u8)> {
        longest_prefix_match(&self.interfaces, address, &[address])
    }
}

/// Returns the source address that this machine uses to reach `other`.
pub fn source_towards(other: IpAddr) -> io::Result<IpAddr> {
    let any =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((any, 0))?;
    // Connecting a UDP socket sends nothing.
    socket.connect((other, DISCARD_PORT))?;
    Ok(socket.local_addr()?.ip())
}

/// DMI vendor and product names of virtual machines, for processors that have no hypervisor flag.
const VIRTUAL_DMI_NAMES: [&str; 7] =
    ["QEMU", "KVM", "VMware", "Virtual Machine", "vServer", "Google Compute Engine", "Amazon EC2"];

fn is_virtual() -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let firmware = read("/sys/class/dmi/id/sys_vendor") + &read("/sys/class/dmi/id/product_name");
    has_hypervisor(&read("/proc/cpuinfo"))
        || VIRTUAL_DMI_NAMES.iter().any(|name| firmware.contains(name))
        || Path::new("/proc/device-tree/hypervisor").exists()
}

/// Returns whether `/proc/cpuinfo` has the x86 `hypervisor` flag.
fn has_hypervisor(cpuinfo: &str) -> bool {
    let mut flags = cpuinfo.lines().filter(|line| line.starts_with("flags"));
    flags.any(|line| line.split_whitespace().any(|flag| flag == "hypervisor"))
}

/// Returns the primary name of the interface called `name`, or `None` if it does not exist.
pub fn primary_name(name: &str) -> Option<String> {
    let index = if_nametoindex(name).ok()?;
    // For an index without an interface nix returns an empty name.
    if_indextoname(index).ok()?.into_string().ok().filter(|first| !first.is_empty())
}

/// Returns whether the interface is administratively down (`ip link set eth0 down`). One without a cable is
/// up, but has no carrier.
pub fn is_admin_down(name: &str) -> bool {
    getifaddrs().is_ok_and(|mut entries| {
        entries.any(|entry| entry.interface_name == name && !entry.flags.contains(InterfaceFlags::IFF_UP))
    })
}

/// Returns this machine's interfaces, sorted by name.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let mut interfaces: BTreeMap<String, Vec<(IpAddr, u8)>> = BTreeMap::new();
    for entry in getifaddrs()? {
        let addresses = interfaces.entry(without_label(&entry.interface_name).to_owned()).or_default();
        let (Some(address), Some(mask)) = (entry.address, entry.netmask) else { continue };
        if let (Some(address), Some(mask)) = (address.as_sockaddr_in(), mask.as_sockaddr_in()) {
            addresses.push((address.ip().into(), mask.ip().to_bits().count_ones() as u8));
        } else if let (Some(address), Some(mask)) = (address.as_sockaddr_in6(), mask.as_sockaddr_in6()) {
            addresses.push((address.ip().into(), mask.ip().to_bits().count_ones() as u8));
        }
    }
    Ok(interfaces.into_iter().map(|(name, addresses)| Interface { name, addresses }).collect())
}

/// Returns the interface of an address label such as `eth0:1`, which `getifaddrs` lists as if it were one.
pub fn without_label(label: &str) -> &str {
    label.split_once(':').map_or(label, |(interface, _)| interface)
}

/// Returns the interface with the longest prefix match for an address, and the prefix length. Addresses in
/// `ignored` do not count.
pub(crate) fn longest_prefix_match<'i>(
    interfaces: impl IntoIterator<Item = &'i Interface>,
    to: IpAddr,
    ignored: &[IpAddr],
) -> Option<(&'i str, u8)> {
    let networks =
        interfaces.into_iter().flat_map(|found| found.addresses.iter().map(move |own| (found, own)));
    networks
        .filter(|(_, (own, prefix))| !ignored.contains(own) && is_same_subnet(*own, *prefix, to))
        .map(|(found, (_, prefix))| (found.name.as_str(), *prefix))
        .min_by_key(|(_, prefix)| Reverse(*prefix))
}

/// Returns whether both addresses are in the same subnet.
pub fn is_same_subnet(own: IpAddr, prefix: u8, other: IpAddr) -> bool {
    let common = match (own, other) {
        (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
    };
    common >= u32::from(prefix)
}

/// Returns whether an interface's name matches one of the patterns, which may end in `*`.
pub fn matches_any(name: &str, patterns: &[String]) -> bool {
    patterns
        .iter()
        .any(|pattern| pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix)))
}

#[cfg(test)]
mod tests {
    use super::{Interface, ThisMachine, has_hypervisor};

    #[test]
    fn a_witness_uses_the_interface_towards_its_hosts_address() {
        let addresses = vec![([127, 0, 0, 1].into(), 8)];
        let interfaces = vec![Interface { name: "eth0".to_owned(), addresses }];
        let machine = ThisMachine { interfaces, ..ThisMachine::default() };
        let outside = [127, 0, 0, 9].into();
        assert_eq!(machine.interface_of_node(outside, true), Some("eth0"));
        assert_eq!(machine.interface_of_node(outside, false), None);
    }

    #[test]
    fn the_hypervisor_flag_is_detected() {
        let cpuinfo =
            |flags: &str| format!("processor\t: 0\nmodel name\t: hypervisor\nflags\t\t: fpu {flags} lm\n");
        assert!(has_hypervisor(&cpuinfo("hypervisor")));
        assert!(!has_hypervisor(&cpuinfo("vmx")));
    }
}
