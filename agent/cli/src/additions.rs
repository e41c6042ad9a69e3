//! Checks that the virtual IPs and the ports that a new cluster or a change adds are not in use.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use agent_api::status::Status;
use agent_config::addresses;
use agent_config::machine::ThisMachine;
use agent_config::settings::{AddressSettings, Settings};
use agent_kernel::net::neighbours;

use crate::print::{Exit, Failure};

/// What a configuration makes this node use that it does not use yet.
pub(crate) struct Additions<'a> {
    vips: Vec<&'a AddressSettings>,
    /// Of the unicast links: this node's address, and the UDP port.
    ports: Vec<(IpAddr, u16)>,
}

impl<'a> Additions<'a> {
    pub(crate) fn new(new: &'a Settings, running: Option<&Settings>) -> Self {
        let known_vips =
            || running.into_iter().flat_map(|old| &old.groups).flat_map(|group| &group.addresses);
        let known_ports = || running.into_iter().flat_map(Settings::own_networks).map(|link| link.port);
        let vips = addresses::own(new).map(|vip| vip.address);
        let links = new.own_networks().filter(|link| known_ports().all(|port| port != link.port));
        Self {
            vips: vips.filter(|vip| known_vips().all(|known| known.address != vip.address)).collect(),
            ports: links.filter_map(|link| Some((link.cast.address_of(new.me)?, link.port))).collect(),
        }
    }

    /// Checks a change of a running node. A peer with another file may already serve the new addresses.
    pub(crate) fn check_change(&self, status: &Status) -> Result<(), Failure> {
        self.check_machine(&ThisMachine::read()?)?;
        let mut servers = status.nodes.iter().filter(|node| !node.witness && status.is_node_up(&node.name));
        if servers.all(|node| node.differs.is_empty()) { self.check_neighbours() } else { Ok(()) }
    }

    pub(crate) fn check_machine(&self, machine: &ThisMachine) -> Result<(), Failure> {
        for AddressSettings { address, .. } in &self.vips {
            if let Some(interface) = machine.interface_of(*address) {
                let text = format!(
                    "{address} is already configured on {interface}: remove it from the interface and from the network configuration; xbeat adds it on the holder"
                );
                return Err(Failure::new(Exit::Failed, text));
            }
        }
        self.ports.iter().try_for_each(|(own, port)| check_port(*own, *port))
    }

    /// Checks that no other host answers for one of the virtual IPs.
    pub(crate) fn check_neighbours(&self) -> Result<(), Failure> {
        for AddressSettings { address, interface, .. } in self.vips.iter().filter(|vip| !vip.routed) {
            // If the probe fails, assume that the address is free.
            if neighbours::is_in_use(*address, interface).unwrap_or(false) {
                let text = format!(
                    "another machine on {interface} has {address}: remove it there, or choose a free address"
                );
                return Err(Failure::new(Exit::Failed, text));
            }
        }
        Ok(())
    }
}

fn check_port(own: IpAddr, port: u16) -> Result<(), Failure> {
    match UdpSocket::bind((own, port)).map_err(|error| error.kind()) {
        Err(ErrorKind::AddrInUse) => {
            let text = format!(
                "UDP port {port} is in use on this machine: stop the program that has it (`ss -ulpn sport = :{port}` shows \
                 which), or choose another with `port` in [[link]] or `xbeat init --port`"
            );
            Err(Failure::new(Exit::Failed, text))
        }
        Err(ErrorKind::PermissionDenied) => {
            let text = format!(
                "only root may open UDP port {port}: run this as root, or give each [[link]] a port above 1023 on all nodes"
            );
            Err(Failure::new(Exit::NotPermitted, text))
        }
        // The agent reports other errors when it starts.
        Ok(_) | Err(_) => Ok(()),
    }
}
