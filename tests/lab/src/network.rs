//! Builds a network of hosts, each a namespace with an interface `ethN` on every bridge N.
//!
//! All bridges are in a separate namespace, the switch. A link is cut at the switch's port, so the host loses
//! its carrier as with a pulled cable.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use anyhow::{Context as _, Result, anyhow};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrLike as _, socket};

use super::netns::Netns;

#[derive(Debug)]
pub struct Network {
    switch: Netns,
    hosts: Vec<Netns>,
    bridges: usize,
    /// A socket in the switch's namespace, for the ioctls that set ports up and down.
    control: OwnedFd,
}

/// A host's connection to a bridge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Port {
    pub host: usize,
    pub bridge: usize,
}

impl Network {
    /// Creates hosts with these names, each on all of `bridges` bridges.
    pub fn new(names: &[&str], bridges: usize) -> Result<Self> {
        let switch = Netns::new("switch")?;
        let mut lines = String::new();
        for bridge in 0..bridges {
            lines += &format!(
                "link add br{bridge} type bridge stp_state 0 mcast_snooping 0 forward_delay 0\nlink set br{bridge} up\n"
            );
        }
        switch.ip(&lines)?;
        let control = switch.run(datagram_socket)?;
        let mut network = Self { switch, hosts: Vec::new(), bridges, control };
        names.iter().try_for_each(|name| network.add_host(name).map(drop))?;
        Ok(network)
    }

    /// Adds a host on all bridges. Returns its number.
    pub fn add_host(&mut self, name: &str) -> Result<usize> {
        let number = self.hosts.len();
        let host = Netns::new(name)?;
        let ports = (0..self.bridges).map(|bridge| Port { host: number, bridge });
        self.switch.ip(&ports.clone().map(|port| port.plug(&host, "")).collect::<String>())?;
        host.ip(&ports.map(Port::addresses).collect::<String>())?;
        self.hosts.push(host);
        Ok(number)
    }

    /// Returns the ports of a host that are not unplugged.
    pub fn ports(&self, host: usize) -> Result<Vec<Port>> {
        let ports = (0..self.bridges).map(|bridge| Port { host, bridge });
        self.switch.run(|| Ok(ports.filter(|port| if_nametoindex(port.name().as_str()).is_ok()).collect()))
    }

    pub fn switch(&self) -> &Netns {
        &self.switch
    }

    pub fn host(&self, host: usize) -> Result<&Netns> {
        self.hosts.get(host).ok_or_else(|| anyhow!("there is no host {host}"))
    }

    pub fn bridges(&self) -> usize {
        self.bridges
    }

    /// Removes the carrier of a host's interface.
    pub fn cut(&self, port: Port) -> Result<()> {
        self.set_port(port, false)
    }

    pub fn heal(&self, port: Port) -> Result<()> {
        self.set_port(port, true)
    }

    /// Removes a host's interface and its switch port, as if the NIC were unplugged or its driver reloaded.
    pub fn unplug(&self, port: Port) -> Result<()> {
        self.switch.ip(&format!("link del {}", port.name()))
    }

    /// Adds the interface again, with its addresses and a new index. `mac` is its MAC address, which other
    /// hosts may have cached.
    pub fn replug(&self, port: Port, mac: &str) -> Result<()> {
        let host = self.host(port.host)?;
        self.switch.ip(&port.plug(host, &format!("address {mac}")))?;
        host.ip(&port.addresses())
    }

    /// Returns the index of a host's interface, or 0 if it does not exist, and its MAC address.
    pub fn interface(&self, port: Port) -> Result<(u32, String)> {
        let interface = port.interface();
        self.host(port.host)?.run(|| {
            let index = if_nametoindex(interface.as_str()).unwrap_or(0);
            Ok((index, mac(&interface).unwrap_or_default().map(|byte| format!("{byte:02x}")).join(":")))
        })
    }

    /// Replaces the switch's filter rules. Each rule is in nft syntax, such as `iifname p0-1 drop`.
    pub fn filter(&self, rules: &[&str]) -> Result<()> {
        let mut script = "add table bridge lab\nflush table bridge lab\n\
                          add chain bridge lab cut { type filter hook forward priority 0; }\n"
            .to_owned();
        rules.iter().for_each(|rule| script += &format!("add rule bridge lab cut {rule}\n"));
        self.switch.nft(&script)
    }

    fn set_port(&self, port: Port, up: bool) -> Result<()> {
        let name = port.name();
        set_interface_up(&self.control, &name, up)
            .with_context(|| format!("cannot set {name} {}", if up { "up" } else { "down" }))
    }
}

impl Port {
    pub fn name(self) -> String {
        format!("p{}-{}", self.host, self.bridge)
    }

    pub fn interface(self) -> String {
        format!("eth{}", self.bridge)
    }

    /// Returns the host's IPv4 address on this bridge, in a /24.
    pub fn ipv4(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, to_u8(self.bridge), to_u8(self.host + 1))
    }

    /// Returns the host's IPv6 address on this bridge, in a /64.
    pub fn ipv6(self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd77, u16::from(to_u8(self.bridge)), 0, 0, 0, 0, 0, u16::from(to_u8(self.host + 1)))
    }

    /// Returns the host's link-local address on this bridge. It is valid only together with the interface.
    pub fn link_local(self) -> Ipv6Addr {
        let (bridge, host) = (u16::from(to_u8(self.bridge)), u16::from(to_u8(self.host + 1)));
        Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0x77, bridge, host)
    }

    pub fn address(self, ipv6: bool) -> IpAddr {
        if ipv6 { self.ipv6().into() } else { self.ipv4().into() }
    }

    /// Returns the `ip` commands that create this port in the switch. The host's interface gets `options`.
    pub fn plug(self, host: &Netns, options: &str) -> String {
        let (name, interface, path) = (self.name(), self.interface(), host.path().display().to_string());
        format!(
            "link add {name} type veth peer name {interface} {options} netns {path}\n\
             link set {name} master br{} up\n",
            self.bridge
        )
    }

    /// Returns the `ip` commands that add the port's addresses in the host.
    pub fn addresses(self) -> String {
        let (interface, v4, v6, local) = (self.interface(), self.ipv4(), self.ipv6(), self.link_local());
        format!(
            "link set {interface} up\naddr add {v4}/24 broadcast + dev {interface}\n\
             addr add {v6}/64 dev {interface} nodad\naddr add {local}/64 dev {interface} nodad\n"
        )
    }
}

/// Returns the MAC address of an interface in the calling thread's namespace. /sys would show the namespace
/// in which it was mounted.
pub fn mac(interface: &str) -> Result<[u8; 6]> {
    let mut entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let mac = entries.find_map(|entry| entry.address.as_ref()?.as_link_addr()?.addr());
    mac.with_context(|| format!("{interface} has no MAC address"))
}

fn to_u8(number: usize) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

/// Opens a socket for netdevice(7) ioctls in the calling thread's namespace.
pub fn datagram_socket() -> Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC;
    socket(AddressFamily::Inet, SockType::Datagram, flags, None).context("cannot open a control socket")
}

/// Sets an interface up or down with `SIOCSIFFLAGS` (netdevice(7)). That takes microseconds, while starting `ip` takes milliseconds.
pub fn set_interface_up(socket: &OwnedFd, name: &str, up: bool) -> Result<()> {
    let mut request = interface_request(name);
    interface_ioctl(socket, libc::SIOCGIFFLAGS, &mut request)?;
    // SAFETY: SIOCGIFFLAGS has filled this variant of the union.
    let flags = unsafe { request.ifr_ifru.ifru_flags };
    let up_flag = i16::try_from(libc::IFF_UP)?;
    request.ifr_ifru.ifru_flags = if up { flags | up_flag } else { flags & !up_flag };
    interface_ioctl(socket, libc::SIOCSIFFLAGS, &mut request)
}

/// Gives an interface an IPv4 address in a /24.
pub fn set_interface_address(socket: &OwnedFd, name: &str, address: Ipv4Addr) -> Result<()> {
    for (code, value) in
        [(libc::SIOCSIFADDR, address), (libc::SIOCSIFNETMASK, Ipv4Addr::new(255, 255, 255, 0))]
    {
        let mut request = interface_request(name);
        let value = SockaddrIn::from(std::net::SocketAddrV4::new(value, 0));
        // SAFETY: a `sockaddr_in` is as long as a `sockaddr`.
        request.ifr_ifru.ifru_addr = unsafe { *value.as_ptr() };
        interface_ioctl(socket, code, &mut request)?;
    }
    Ok(())
}

/// Removes the IPv4 address from an interface.
pub fn clear_interface_address(socket: &OwnedFd, name: &str) -> Result<()> {
    let mut request = interface_request(name);
    let none = SockaddrIn::from(std::net::SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
    // SAFETY: a `sockaddr_in` is as long as a `sockaddr`.
    request.ifr_ifru.ifru_addr = unsafe { *none.as_ptr() };
    interface_ioctl(socket, libc::SIOCSIFADDR, &mut request)
}

/// `struct vlan_ioctl_args` of linux/if_vlan.h. The kernel reads and writes all of it.
#[repr(C)]
struct VlanRequest {
    command: i32,
    interface: [u8; 24],
    id: i32,
    rest: [u8; 24],
}

const SIOCSIFVLAN: libc::Ioctl = 0x8983;
const ADD_VLAN_CMD: i32 = 0;

/// Adds the VLAN `id` to an interface. Its name is `NAME.ID`.
pub fn add_vlan(socket: &OwnedFd, name: &str, id: u16) -> Result<()> {
    let mut request =
        VlanRequest { command: ADD_VLAN_CMD, interface: [0; 24], id: i32::from(id), rest: [0; 24] };
    // The last byte stays zero.
    for (to, from) in request.interface.iter_mut().zip(name.bytes().take(23)) {
        *to = from;
    }
    // SAFETY: the code takes a pointer to a `vlan_ioctl_args`, which `request` is.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCSIFVLAN, &raw mut request) };
    if result < 0 {
        return Err(std::io::Error::last_os_error()).context("cannot add the VLAN");
    }
    Ok(())
}

pub fn interface_request(name: &str) -> libc::ifreq {
    // SAFETY: all-zero is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes().take(libc::IFNAMSIZ - 1)) {
        *to = from as libc::c_char;
    }
    request
}

fn interface_ioctl(socket: &OwnedFd, code: libc::c_ulong, request: &mut libc::ifreq) -> Result<()> {
    let code = code as libc::Ioctl;
    // SAFETY: all these codes take a pointer to an `ifreq`, which `request` is.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), code, std::ptr::from_mut(request)) };
    if result < 0 {
        return Err(std::io::Error::last_os_error().into());
    }
    Ok(())
}
