//! Sets up the kernel's paths for a group's virtual IPs, and sends the probes that test them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_common::NodeId;
use agent_common::maps::drain::PROBE_PORT_BASE;
use agent_config::addresses;
use agent_config::machine::is_same_subnet;
use agent_config::settings::{AddressSettings, Settings};
use agent_kernel::net::configured_interface;
use agent_kernel::net::interface::Interface;
use agent_kernel::net::neighbour_probe::Mac;
use agent_kernel::xdp::drain::DrainPaths;
use etherparse::PacketBuilder;

use super::message::Offer;

/// The sources of probes. Like a client's address they are not this node's, and they belong to no host: the dummy
/// address of RFC 7600, and one of the discard prefix of RFC 6666.
const SOURCE_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const SOURCE_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);
const HOP_LIMIT: u8 = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error("the gate is not in the kernel")]
    NoGate,
    #[error("{0} is missing, or has no MAC address")]
    NoEthernet(String),
    #[error("{0} has the same MAC address on both nodes")]
    SharedMac(String),
    #[error("the group's virtual IPs differ between the nodes")]
    OtherAddresses,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A frame that looks like a forwarded segment in the middle of a connection. The receiver's gate consumes it.
pub(super) struct Probe {
    pub(super) ifindex: u32,
    pub(super) frame: Vec<u8>,
}

/// Prepares this node's drain, and returns its MAC address for each of `vips`.
pub(super) fn prepare_local(
    vips: &[AddressSettings],
    settings: &Settings,
    paths: Option<&mut DrainPaths>,
) -> Result<Vec<Mac>, PathError> {
    let paths = paths.ok_or(PathError::NoGate)?;
    let mut macs = Vec::new();
    for (vip, (interface, mac)) in vips.iter().zip(interfaces(vips, settings)?) {
        let own = own_address(vip, &interface, settings);
        paths.set_local(vip.address, interface.index, own).map_err(io::Error::other)?;
        macs.push(mac);
    }
    Ok(macs)
}

/// Points `vips` at the node that has sent `offer`, and returns a probe for each.
pub(super) fn prepare_forwarding(
    vips: &[AddressSettings],
    offer: &Offer,
    settings: &Settings,
    paths: Option<&mut DrainPaths>,
) -> Result<Vec<Probe>, PathError> {
    let paths = paths.ok_or(PathError::NoGate)?;
    if offer.macs.len() != vips.len() {
        return Err(PathError::OtherAddresses);
    }
    let mut probes = Vec::new();
    for ((vip, target), (interface, own)) in vips.iter().zip(&offer.macs).zip(interfaces(vips, settings)?) {
        if own == *target {
            return Err(PathError::SharedMac(interface.name));
        }
        paths.set_target(vip.address, interface.index, *target).map_err(io::Error::other)?;
        probes.push(Probe {
            ifindex: interface.index,
            frame: probe([own, *target], vip.address, settings.me, offer)?,
        });
    }
    Ok(probes)
}

/// Returns the interface of each virtual IP. A lookup lists all of the host's, so neighbours share one.
fn interfaces(vips: &[AddressSettings], settings: &Settings) -> Result<Vec<(Interface, Mac)>, PathError> {
    let mut all = Vec::new();
    for run in vips.chunk_by(|one, next| one.interface == next.interface) {
        let Some(AddressSettings { interface: name, .. }) = run.first() else { continue };
        let found = configured_interface::look_up(name, settings)?.filter(|found| found.has_ethernet);
        let found = found.and_then(|found| found.mac.map(|mac| (found, mac)));
        all.extend(std::iter::repeat_n(found.ok_or_else(|| PathError::NoEthernet(name.clone()))?, run.len()));
    }
    Ok(all)
}

/// Returns an address from which neighbours accept this node's ARP requests or solicitations.
fn own_address(vip: &AddressSettings, interface: &Interface, settings: &Settings) -> Option<IpAddr> {
    let same_family =
        interface.addresses.iter().copied().filter(|own| own.is_ipv4() == vip.address.is_ipv4());
    let fixed = same_family.filter(|own| addresses::all(settings).all(|other| other.address.address != *own));
    fixed.max_by_key(|own| match own {
        IpAddr::V4(_) => is_same_subnet(*own, vip.prefix, vip.address),
        IpAddr::V6(own) => own.is_unicast_link_local(),
    })
}

fn probe([from, to]: [Mac; 2], vip: IpAddr, me: NodeId, offer: &Offer) -> io::Result<Vec<u8>> {
    let ethernet = PacketBuilder::ethernet2(from, to);
    let ip = match vip {
        IpAddr::V4(vip) => ethernet.ipv4(SOURCE_V4.octets(), vip.octets(), HOP_LIMIT),
        IpAddr::V6(vip) => ethernet.ipv6(SOURCE_V6.octets(), vip.octets(), HOP_LIMIT),
    };
    let port = PROBE_PORT_BASE + u16::from(me.raw());
    let segment = ip.tcp(port, offer.port, (offer.id.0 >> u32::BITS) as u32, u16::MAX).ack(offer.id.0 as u32);
    let mut frame = Vec::new();
    segment.write_to_vec(&mut frame, &[]).map_err(io::Error::other)?;
    Ok(frame)
}
