//! Where the frames of a link arrive: interface, local address, port.

use std::net::{IpAddr, Ipv4Addr};

use agent_common::LinkId;
use agent_config::settings::{Cast, NetworkLink, Settings};

use crate::net::address::LOOPBACK;
use crate::net::channel::{ChannelError, Place, unspecified};
use crate::net::interface::Interface;

/// Where frames of one link arrive on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub link: LinkId,
    /// As the configuration calls it.
    pub interface: String,
    /// As the kernel calls it.
    pub device: String,
    pub index: u32,
    pub port: u16,
    /// Destination address: own, broadcast, or the group. Unspecified for any address of the interface.
    pub destination: IpAddr,
    /// From where this node sends to the group. The kernel might take the address of a service, which the gate may block.
    pub source: Option<Ipv4Addr>,
    /// Set if the address is on the loopback interface, and is reached over routed uplinks.
    pub is_routed: bool,
}

impl Arrival {
    /// Where frames of `link` arrive, given its interface.
    pub fn of(
        id: LinkId,
        link: &NetworkLink,
        settings: &Settings,
        interface: Option<&Interface>,
    ) -> Result<Self, PathError> {
        let interface = interface.ok_or_else(|| PathError::missing(&link.interface))?;
        let destination = match &link.cast {
            Cast::Unicast { .. } => {
                let own = link.cast.address_of(settings.me).ok_or(PathError::NotOnLink)?;
                // A witness may be in a container: the machine outside has the address, and passes on what comes to the port.
                if settings.is_witness() && !interface.has(own) { unspecified(own) } else { own }
            }
            Cast::Broadcast => {
                let network = interface.network;
                let network = network.ok_or_else(|| PathError::NoBroadcast(link.interface.clone()))?;
                IpAddr::V4(network.broadcast)
            }
            Cast::Multicast { group, .. } => *group,
        };
        let source = interface.network.map(|network| network.own).filter(|_| destination.is_multicast());
        Ok(Self {
            link: id,
            interface: link.interface.clone(),
            device: interface.name.clone(),
            index: interface.index,
            port: link.port,
            destination,
            source,
            is_routed: interface.index == LOOPBACK
                && link.cast.address_of(settings.me).is_some_and(|own| !own.is_loopback()),
        })
    }

    /// Whether the link is heard at every address of the interface, or on every interface. The programs in the kernel know only one of each.
    pub fn is_anywhere(&self) -> bool {
        self.destination.is_unspecified() || self.is_routed
    }

    /// Whether frames to `address` on the interface with `index` arrive here.
    pub fn takes(&self, address: Option<IpAddr>, index: Option<u32>) -> bool {
        let is_own_address = self.destination.is_unspecified() || address == Some(self.destination);
        is_own_address && (self.is_routed || index == Some(self.index))
    }

    pub fn place(&self, cast: &Cast) -> Place {
        let local = match cast {
            Cast::Unicast { .. } => self.destination,
            Cast::Broadcast | Cast::Multicast { .. } => unspecified(self.destination),
        };
        Place {
            interface: (!self.is_routed).then(|| self.device.clone()),
            index: self.index,
            local,
            port: self.port,
        }
    }
}

/// Why a link cannot be used now; the others go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The interface is not there.
    #[error("there is no interface {0}: the link is down (compare `ip link`)")]
    NoInterface(String),
    /// No interface has the address that `peers` gives this node.
    #[error("this machine does not have {0}, its address in `peers` (compare `ip address` and `hostname`)")]
    NoAddress(IpAddr),
    /// No IPv4 broadcast address.
    #[error(
        "interface {0} has no address in an IPv4 network, so it has no broadcast address: the link is down"
    )]
    NoBroadcast(String),
    /// This node is not among the link's peers.
    #[error("this node has no address on the link")]
    NotOnLink,
    #[error("its socket could not be made: {0}")]
    Socket(#[from] ChannelError),
}

impl PathError {
    /// A link whose interface was not found has this node's address in place of the name.
    fn missing(name: &str) -> Self {
        name.parse().map_or_else(|_| Self::NoInterface(name.to_owned()), Self::NoAddress)
    }

    /// Whether more privilege would have helped.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Socket(error) => error.is_denied(),
            Self::NoInterface(_) | Self::NoAddress(_) | Self::NoBroadcast(_) | Self::NotOnLink => false,
        }
    }
}
