//! Checks the configured interfaces: link state, receive mode, MTU and ARP settings, and interference from
//! other eBPF programs and network managers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use agent_config::machine::{self, ThisMachine, is_same_subnet};
use agent_config::receive_mode::{self, ModeReason, Nic};
use agent_config::settings::{AddressSettings, Cast, ReceiveMode, Settings, XdpSetting};
use agent_kernel::net::link::{self, Link};
use agent_kernel::net::{configured_interface, foreign_xdp, interface};
use aya::programs::{SchedClassifier, TcAttachType};
use nix::net::if_::if_nametoindex;

use crate::doctor::agent::Agent;
use crate::doctor::kernel::{FIX_PROGRAMS, Programs};
use crate::doctor::system::{last_value, read_number, read_setting, read_trimmed};
use crate::doctor::{Facts, Report};

/// Largest MTU that fits into a single page, which native XDP requires with most drivers.
const MTU_NATIVE: u32 = 3498;
/// Size of the largest heartbeat, including its UDP header.
const HEARTBEAT_MAX: u32 = 1415 + 8;
/// The program that libxdp attaches to multiplex several XDP programs.
const DISPATCHER: &str = "xdp_dispatcher";
/// Name prefix of the agent's eBPF programs.
const PROGRAM_PREFIX: &str = "xbeat";
const IPV4_HEADER_LEN: u32 = 20;
const IPV6_HEADER_LEN: u32 = 40;

#[derive(Clone, Debug, Default)]
pub(super) struct Interface {
    pub(super) name: String,
    /// `None` if the interface does not exist.
    pub(super) device: Option<Device>,
    /// Set if a link uses it.
    pub(super) has_heartbeats: bool,
    /// Set if virtual IPs are added to it.
    pub(super) has_vips: bool,
    /// Other interfaces that answer ARP requests for these virtual IPs.
    pub(super) other_arp_responders: Vec<String>,
    /// Addresses of this node that are configured for it, but missing.
    pub(super) missing: Vec<IpAddr>,
    /// The virtual IP that precedes the interface's own IPv4 address.
    pub(super) leading_vip: Option<IpAddr>,
    /// Set if its heartbeats use IPv6.
    pub(super) ipv6: bool,
    pub(super) xdp: XdpSetting,
    /// See [`receive_mode::is_dedicated`].
    pub(super) is_dedicated: bool,
    pub(super) deadtime: Duration,
}

/// The properties of an interface that exists.
#[derive(Clone, Debug, Default)]
pub(super) struct Device {
    pub(super) link: Link,
    /// The number of its ports, if it is a bridge or a bond.
    pub(super) ports: usize,
    pub(super) driver: Option<String>,
    /// Set if its packets have no Ethernet header.
    pub(super) is_tunnel: bool,
    /// The name or id of an attached XDP program that is not the agent's.
    pub(super) foreign_xdp: Option<String>,
    /// Attached TCX programs that are not the agent's.
    pub(super) foreign_tcx: Vec<String>,
    pub(super) rp_filter: Option<u8>,
    /// This interface if it is a bond, or else the bond below it.
    pub(super) bond: Option<Link>,
    /// The `.network` file and its `KeepConfiguration`, if systemd-networkd manages the interface.
    pub(super) networkd: Option<(String, Option<String>)>,
    /// Set if NetworkManager manages the interface. `None` if NetworkManager does not run.
    pub(super) network_manager: Option<bool>,
}

pub(super) fn read(settings: &Settings) -> Vec<Interface> {
    let mut interfaces: BTreeMap<&str, Interface> = BTreeMap::new();
    for link in settings.own_networks() {
        let own = match &link.cast {
            Cast::Unicast { addresses } => addresses.get(settings.me.index()).copied().flatten(),
            Cast::Broadcast | Cast::Multicast { .. } => None,
        };
        let interface = interfaces.entry(&link.interface).or_default();
        interface.has_heartbeats = true;
        interface.ipv6 |= own.is_some_and(|own| own.is_ipv6());
        interface.missing.extend(own);
    }
    for address in settings.groups.iter().flat_map(|group| &group.addresses) {
        let interface = interfaces.entry(&address.interface).or_default();
        interface.has_vips = true;
        interface.other_arp_responders.extend(arp_responders(address));
        interface.other_arp_responders.sort_unstable();
        interface.other_arp_responders.dedup();
    }
    // Links and VIPs that do not apply to this node have no interface name.
    interfaces.remove("");
    let machine = ThisMachine::read().unwrap_or_default();
    for (&name, interface) in &mut interfaces {
        interface.name = name.to_owned();
        interface.xdp = receive_mode::setting(settings, name);
        interface.is_dedicated = receive_mode::is_dedicated(settings, name, &machine);
        interface.deadtime = settings.timing.deadtime;
        // If the interface is a port of a bridge or bond, the agent uses the master.
        if let Ok(Some(found)) = configured_interface::look_up(name, settings) {
            interface.missing.retain(|address| !found.has_address(*address));
            interface.leading_vip = leading_vip(&found.addresses, settings);
            interface.device = Some(device(&found));
        }
    }
    interfaces.into_values().collect()
}

/// `addresses` are in the kernel's order.
fn leading_vip(addresses: &[IpAddr], settings: &Settings) -> Option<IpAddr> {
    let is_vip =
        |address: &IpAddr| agent_config::addresses::all(settings).any(|vip| vip.address.address == *address);
    let mut ipv4 = addresses.iter().copied().filter(IpAddr::is_ipv4);
    ipv4.next().filter(|first| is_vip(first) && ipv4.any(|other| !is_vip(&other)))
}

fn device(found: &interface::Interface) -> Device {
    let name = found.name.as_str();
    let index = found.index;
    let program = foreign_xdp::program_on(index).ok().flatten();
    let program = program.map(|program| program.name.unwrap_or_else(|| format!("id {}", program.id)));
    let links = link::list().unwrap_or_default();
    Device {
        link: Link { carrier: found.is_running, ..link::describe(index).unwrap_or_default() },
        ports: links.iter().filter(|port| port.master == Some(index)).count(),
        driver: link::driver(name),
        is_tunnel: !found.has_ethernet,
        foreign_xdp: program.filter(|name| !name.starts_with(PROGRAM_PREFIX)),
        foreign_tcx: foreign_tcx(name),
        rp_filter: ipv4_sysctl(name, "rp_filter"),
        bond: link::underlying_bond(index, &links).cloned(),
        networkd: networkd(index),
        network_manager: read_trimmed(format!("/run/NetworkManager/devices/{index}"))
            .map(|state| last_value(&state, "managed").as_deref() == Some("true")),
    }
}

/// Reads a setting of `net.ipv4.conf`. The maximum of the interface's value and that of `all` applies
/// (ip-sysctl).
fn ipv4_sysctl(name: &str, key: &str) -> Option<u8> {
    let read_scope = |scope: &str| read_number::<u8>(format!("/proc/sys/net/ipv4/conf/{scope}/{key}"));
    read_scope(name).max(read_scope("all"))
}

/// Returns the other interfaces in the subnet of a VIP that answer ARP requests for it, because their
/// `arp_ignore` is 0.
fn arp_responders(vip: &AddressSettings) -> Vec<String> {
    let found = if vip.address.is_ipv4() { machine::interfaces() } else { Ok(Vec::new()) };
    found.into_iter().flatten().filter(|found| also_answers_arp(found, vip)).map(|found| found.name).collect()
}

fn also_answers_arp(interface: &machine::Interface, vip: &AddressSettings) -> bool {
    let is_in_subnet =
        interface.addresses.iter().any(|(own, _)| is_same_subnet(*own, vip.prefix, vip.address));
    is_in_subnet && interface.name != vip.interface && ipv4_sysctl(&interface.name, "arp_ignore") == Some(0)
}

fn foreign_tcx(name: &str) -> Vec<String> {
    let Ok(index) = if_nametoindex(name) else { return Vec::new() };
    // TCX does not exist before Linux 6.6.
    let query = |side| SchedClassifier::query_tcx(index, side).map_or_default(|(_, programs)| programs);
    let programs = [TcAttachType::Ingress, TcAttachType::Egress].into_iter().flat_map(query);
    let names = programs
        .map(|program| program.name_as_str().map_or_else(|| format!("id {}", program.id()), str::to_owned));
    names.filter(|name| !name.starts_with(PROGRAM_PREFIX)).collect()
}

/// Reads the state file that systemd-networkd keeps for each interface.
fn networkd(index: u32) -> Option<(String, Option<String>)> {
    let state = read_trimmed(format!("/run/systemd/netif/links/{index}"))?;
    if last_value(&state, "ADMIN_STATE").as_deref() == Some("unmanaged") {
        return None;
    }
    let file = last_value(&state, "NETWORK_FILE")?;
    let keep = read_setting(Path::new(&file), "KeepConfiguration");
    Some((file, keep))
}

impl Interface {
    pub(super) fn evaluate(&self, facts: &Facts, report: &mut Report) {
        let Some(device) = &self.device else {
            let name = &self.name;
            if name.parse::<IpAddr>().is_ok() {
                let help =
                    "configure the network of this machine, then run `xbeat reload`; or add `interface`";
                return report.fail("interface", format!("no interface is found for {name}"), help);
            }
            let help =
                "correct `interface` in the configuration, or bring it up; the agent uses it when it appears";
            return report.fail("interface", format!("{name} is not there"), help);
        };
        if let Some(vip) = self.leading_vip {
            let what = format!(
                "{vip} is the first address of {}, so kubelet or Calico may take it for this node's",
                self.name
            );
            report.warn(
                "address order",
                what,
                "set kubelet's --node-ip; a switchover and back restores the order",
            );
        }
        self.evaluate_link(device, facts.configuration.witness_deadtime.is_some(), report);
        if self.has_heartbeats {
            self.evaluate_xdp(device, facts, report);
            self.evaluate_bond(device, report);
        }
        self.evaluate_mtu(device.link.mtu, report);
        if self.has_vips {
            self.evaluate_arp(device, report);
        }
    }

    fn evaluate_link(&self, device: &Device, is_witness: bool, report: &mut Report) {
        let name = &self.name;
        let link = &device.link;
        if !link.up {
            report.fail("interface", format!("{name} is down"), format!("ip link set {name} up"));
        } else if !link.carrier {
            report.fail("interface", format!("{name} has no carrier"), "check the cable and the switch");
        } else if self.missing.is_empty() {
            let kind = link.kind.as_deref().or(device.driver.as_deref()).unwrap_or("unknown driver");
            report.ok("interface", format!("{name} is up ({kind}, MTU {})", link.mtu));
        } else {
            let missing: Vec<String> = self.missing.iter().map(ToString::to_string).collect();
            let missing = missing.join(", ");
            if is_witness {
                let what = format!(
                    "{name} is up. It does not have {missing}: the host with that address must forward the port to this machine"
                );
                return report.ok("interface", what);
            }
            report.fail(
                "interface",
                format!("{name} does not have {missing}, this node's address in `peers`"),
                "add the address, or correct `peers`; until then no heartbeats arrive on the link",
            );
        }
        let is_named_bridge = link.kind.as_deref() == Some("bridge") && link.name == *name;
        if self.has_vips && is_named_bridge && device.ports > 1 {
            report.warn(
                "interface",
                format!("{name} is a bridge, and keeps its carrier while any port has one: a pulled cable may cause no failover"),
                "name the port with the cable as the `interface` of the virtual IPs; the agent then uses the bridge, and watches that port",
            );
        }
    }

    fn evaluate_xdp(&self, device: &Device, facts: &Facts, report: &mut Report) {
        let name = &self.name;
        let running = match &facts.agent {
            Agent::Running { modes, .. } => modes.get(name),
            Agent::NotRunning | Agent::Denied | Agent::Unresponsive(_) => None,
        };
        let mode = running.map(|(mode, _)| mode.as_str());
        // An interface has at most one XDP program, so it is the agent's, even if a container hides its name.
        let is_own = matches!(mode, Some("native" | "generic"));
        let nic = Nic { driver: device.driver.as_deref(), has_ethernet: !device.is_tunnel, attached: None };
        let (expected, why) = receive_mode::choose(self.xdp, nic);
        let wants_xdp = matches!(expected, ReceiveMode::Native | ReceiveMode::Generic);
        if let Some(program) = device.foreign_xdp.as_ref().filter(|_| wants_xdp && !is_own) {
            let description = if program == DISPATCHER {
                "libxdp's dispatcher, with third-party programs".to_owned()
            } else {
                format!("a third-party XDP program: {program}")
            };
            let how = mode.map_or_default(|mode| format!("; the agent receives by {mode}"));
            return report.warn(
                "xdp",
                format!("{name} has {description}{how}"),
                "the agent leaves it alone and uses a classifier or a socket; to have XDP here, move that program to another interface",
            );
        }
        if !device.foreign_tcx.is_empty() {
            let others = device.foreign_tcx.join(", ");
            report.ok(
                "xdp",
                format!("{name} has third-party classifiers on TCX: {others}; they stay where they are"),
            );
        }
        let runs_xdp = nic.driver.is_some_and(receive_mode::runs_xdp);
        let suggestion = if self.is_dedicated && runs_xdp && why == ModeReason::Default {
            "; it carries only heartbeats, so xdp = \"native\" in its [[link]] is recommended"
        } else {
            ""
        };
        let is_witness = facts.configuration.witness_deadtime.is_some();
        match running {
            Some((mode, Some(reason @ (ModeReason::Refused | ModeReason::NoBpf)))) if !is_witness => report.warn(
                "xdp",
                format!("{name}: the agent receives by {mode} ({})", reason.text()),
                "see its startup log for why it could not attach a program",
            ),
            Some((mode, reason)) => {
                let why = reason.map_or_default(|reason| format!(" ({})", reason.text()));
                report.ok("xdp", format!("{name}: the agent receives by {mode}{why}{suggestion}"));
            }
            None if expected != ReceiveMode::Socket && facts.kernel.programs != Programs::Loaded => {
                let what = format!("{name}: the agent will receive by socket ({})", ModeReason::NoBpf.text());
                if is_witness { report.ok("xdp", what) } else { report.warn("xdp", what, FIX_PROGRAMS) }
            }
            None if expected == ReceiveMode::Native && !runs_xdp => report.ok(
                "xdp",
                format!("{name}: its driver is not known to run XDP programs; if it does not, the agent receives by tcx"),
            ),
            None if expected == ReceiveMode::Native && why == ModeReason::Configured && self.has_vips && nic.driver != Some("veth") => report.warn(
                "xdp",
                format!("{name}: it has virtual IPs, and native XDP may take the link down when the agent starts or stops"),
                "remove xdp = \"native\", or give heartbeats a link of their own",
            ),
            None => report.ok("xdp", format!("{name}: the agent will receive by {} ({}){suggestion}", expected.word(), why.text())),
        }
    }

    fn evaluate_bond(&self, device: &Device, report: &mut Report) {
        let Some(Link { name, miimon: Some(miimon), .. }) = &device.bond else { return };
        if *miimon > self.deadtime {
            let miimon = miimon.as_millis();
            let deadtime = self.deadtime.as_millis();
            report.warn(
                "bond",
                format!("{name} notices a failed port only after {miimon} ms (miimon), and the deadtime is {deadtime} ms: that causes a failover"),
                format!("raise `deadtime`, add a second [[link]], or run `ip link set {name} type bond miimon {}`", (deadtime / 3).max(1)),
            );
        }
    }

    fn evaluate_mtu(&self, mtu: u32, report: &mut Report) {
        let name = &self.name;
        let needed = HEARTBEAT_MAX + if self.ipv6 { IPV6_HEADER_LEN } else { IPV4_HEADER_LEN };
        if self.has_heartbeats && mtu < needed {
            report.warn(
                "mtu",
                format!("{name}: the largest heartbeats have {needed} bytes, and its MTU is {mtu}"),
                "raise the MTU; else heartbeats of many nodes or groups are fragmented, and then come through a socket",
            );
        } else if mtu > MTU_NATIVE && self.xdp == XdpSetting::Native {
            report.warn(
                "mtu",
                format!(
                    "{name}: drivers without multi-buffer support refuse native XDP above an MTU of {MTU_NATIVE}, and this is {mtu}"
                ),
                "nothing, if tcx will do; or give heartbeats an interface with an MTU of 1500",
            );
        } else {
            report.ok("mtu", format!("{name}: heartbeats of every size fit"));
        }
    }

    /// Checks the settings that decide whether other hosts reach a VIP after a failover.
    fn evaluate_arp(&self, device: &Device, report: &mut Report) {
        let name = &self.name;
        for other in &self.other_arp_responders {
            report.warn(
                "arp",
                format!(
                    "{other} is in the network of the virtual IPs on {name}, and answers ARP requests for them (arp_ignore 0): clients that resolve them there miss a failover"
                ),
                format!("sysctl -w net/ipv4/conf/{other}/arp_ignore=1 net/ipv4/conf/{other}/arp_announce=2 net/ipv4/conf/all/rp_filter=2"),
            );
        }
        if self.other_arp_responders.is_empty() {
            report.ok("arp", format!("{name}: no other interface answers ARP requests for its virtual IPs"));
        }
        if device.rp_filter == Some(1) && self.has_heartbeats {
            report.warn(
                "rp_filter",
                format!(
                    "{name}: the kernel drops packets that it would answer on another interface (rp_filter 1)"
                ),
                "if interfaces share a network: sysctl -w net.ipv4.conf.all.rp_filter=2",
            );
        }
    }

    /// Checks whether a network manager may delete the VIPs.
    pub(super) fn evaluate_managers(&self, report: &mut Report) {
        let Some(device) = self.device.as_ref().filter(|_| self.has_vips) else { return };
        let name = &self.name;
        match &device.networkd {
            None => {}
            Some((_, Some(keep))) if ["yes", "true", "on", "1"].contains(&keep.as_str()) => {
                report.ok("networkd", format!("{name}: networkd keeps addresses that others added"));
            }
            Some((file, _)) => report.warn(
                "networkd",
                format!("{name}: networkd ({file}) may delete virtual IPs when it restarts or reconfigures the interface"),
                "write KeepConfiguration=yes under [Network] in that file (or in a drop-in), and ManageForeignRoutes=no in \
                 networkd.conf; the agent puts deleted addresses back",
            ),
        }
        match device.network_manager {
            None => {}
            Some(false) => report.ok("networkmanager", format!("{name}: NetworkManager leaves it alone")),
            Some(true) => report.warn(
                "networkmanager",
                format!("{name}: NetworkManager manages it, and deletes virtual IPs when it activates a connection"),
                "run `xbeat standby --all` before `nmcli connection up`; otherwise the agent puts deleted addresses back at once",
            ),
        }
    }
}
