//! Chooses how an interface receives heartbeats. The agent and `xbeat doctor` share this rule.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::machine::{self, ThisMachine};
use crate::settings::{ReceiveMode, Settings, XdpSetting};

/// Drivers that delegate a native program to their ports, where it cannot see on which interface a frame
/// arrived.
const DELEGATING_DRIVERS: [&str; 2] = ["bonding", "hv_netvsc"];

/// Drivers that are known to run XDP programs.
const NATIVE_DRIVERS: &str = "veth virtio_net tun ixgbe ixgbevf i40e iavf ice igb igc mlx4_en mlx5_core bnxt_en ena gve \
    mana nfp qede sfc vmxnet3 atlantic mvneta mvpp2 stmmac dpaa2-eth fsl_enetc nicvf xen_netfront";

agent_common::word_enums! {
    /// The reason why an interface has its [`ReceiveMode`].
    #[derive(Default)]
    pub enum ModeReason {
        #[default]
        Configured => "configured",
        Default => "default",
        Inherited => "inherited",
        Occupied => "occupied",
        Refused => "refused",
        NoEthernet => "no_ethernet",
        AnyInterface => "any_interface",
        NoBpf => "no_bpf",
    }
}

impl ModeReason {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Configured => "as configured",
            Self::Default => "the default: XDP could reset or slow the link",
            Self::Inherited => "kept until the next boot: detaching could reset the link",
            Self::Occupied => "another XDP program is attached",
            Self::Refused => "the driver or the kernel refused the preferred mode",
            Self::NoEthernet => "its packets have no Ethernet headers",
            Self::AnyInterface => "heartbeats are routed or forwarded to it",
            Self::NoBpf => "eBPF is not available",
        }
    }
}

/// The properties of an interface that decide its mode.
#[derive(Clone, Copy, Debug)]
pub struct Nic<'a> {
    pub driver: Option<&'a str>,
    pub has_ethernet: bool,
    /// The mode of the XDP program that an earlier agent left on it.
    pub attached: Option<ReceiveMode>,
}

/// Returns the setting for an interface: from one of its links, or else from `[runtime]`.
pub fn setting(settings: &Settings, interface: &str) -> XdpSetting {
    let links = settings.links.iter().filter_map(|link| link.network());
    links.filter(|link| link.interface == interface).find_map(|link| link.xdp).unwrap_or(settings.runtime.xdp)
}

/// Returns whether an interface appears to carry only heartbeats: it has no virtual IP and no default route.
/// Native XDP is the best mode there, and a link reset costs little.
pub fn is_dedicated(settings: &Settings, interface: &str, machine: &ThisMachine) -> bool {
    /// Only a default route leads to these documentation addresses (RFC 5737, RFC 3849).
    const ELSEWHERE: [IpAddr; 2] = [
        IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
    ];
    let mut sources = ELSEWHERE.into_iter().filter_map(|address| machine::source_towards(address).ok());
    let has_default_route = sources.any(|source| machine.interface_of(source) == Some(interface));
    let mut served = settings.groups.iter().flat_map(|group| &group.addresses).peekable();
    // A witness does not know where the virtual IPs are.
    let serves_elsewhere = served.peek().is_some() && served.all(|address| address.interface != interface);
    serves_elsewhere && !settings.is_witness() && !has_default_route
}

pub fn runs_xdp(driver: &str) -> bool {
    NATIVE_DRIVERS.split(' ').any(|known| known == driver)
}

/// Returns the mode to try first. If XDP fails, the agent uses TC; if that fails, a socket.
///
/// Attaching or detaching native XDP resets most server NICs, limits the MTU and changes offloads. On a veth, it
/// turns the peer's segmentation offload off. Generic XDP turns GRO off.
pub fn choose(setting: XdpSetting, nic: Nic<'_>) -> (ReceiveMode, ModeReason) {
    let delegates = nic.driver.is_some_and(|driver| DELEGATING_DRIVERS.contains(&driver));
    match setting {
        XdpSetting::Off => (ReceiveMode::Socket, ModeReason::Configured),
        _ if !nic.has_ethernet => (ReceiveMode::Socket, ModeReason::NoEthernet),
        XdpSetting::Tcx => (ReceiveMode::Tcx, ModeReason::Configured),
        XdpSetting::Generic => (ReceiveMode::Generic, ModeReason::Configured),
        XdpSetting::Native if delegates => (ReceiveMode::Tcx, ModeReason::Refused),
        XdpSetting::Native => (ReceiveMode::Native, ModeReason::Configured),
        XdpSetting::Auto => match nic.attached {
            None => (ReceiveMode::Tcx, ModeReason::Default),
            Some(mode) => (mode, ModeReason::Inherited),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::ReceiveMode::{Generic, Native, Socket, Tcx};
    use super::*;

    #[test]
    fn only_an_explicit_setting_gets_new_xdp() {
        for (setting, driver, attached, expected) in [
            (XdpSetting::Auto, "veth", None, (Tcx, ModeReason::Default)),
            (XdpSetting::Native, "veth", None, (Native, ModeReason::Configured)),
            (XdpSetting::Auto, "veth", Some(Generic), (Generic, ModeReason::Inherited)),
            (XdpSetting::Auto, "igb", None, (Tcx, ModeReason::Default)),
            (XdpSetting::Auto, "bonding", None, (Tcx, ModeReason::Default)),
            (XdpSetting::Auto, "igb", Some(Native), (Native, ModeReason::Inherited)),
            (XdpSetting::Tcx, "igb", Some(Native), (Tcx, ModeReason::Configured)),
            (XdpSetting::Native, "igb", None, (Native, ModeReason::Configured)),
            (XdpSetting::Native, "bonding", None, (Tcx, ModeReason::Refused)),
            (XdpSetting::Generic, "veth", None, (Generic, ModeReason::Configured)),
            (XdpSetting::Off, "veth", Some(Native), (Socket, ModeReason::Configured)),
        ] {
            let nic = Nic { driver: Some(driver), has_ethernet: true, attached };
            assert_eq!(choose(setting, nic), expected, "{setting:?} on {driver}");
        }
    }
}
