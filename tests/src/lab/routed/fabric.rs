//! Rewires a flat [`Network`] into racks and a spine.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;

use super::config::{Position, Routing, guide_block};
use super::router::Router;
use crate::lab::netns::Netns;
use crate::lab::network::{Network, Port};
use crate::lab::scratch::Scratch;

/// The subnet behind the spine.
const OUTSIDE: usize = 0;

/// The routers of a network. Static routes connect the subnets, and BGP carries only the virtual IPs.
#[derive(Debug)]
pub struct Fabric {
    pub spine: Router,
    /// The first router of each rack, by node, followed by the second routers.
    pub routers: Vec<Router>,
    pub routing: Routing,
    /// The indexes of the routers that run BGP. A witness's router only forwards.
    speakers: Vec<usize>,
    _scratch: Scratch,
}

impl Fabric {
    /// Moves each of the first `nodes` hosts into its own rack, and the next host behind the spine. The
    /// routers of the first `eligible` racks run BGP.
    pub fn new(network: &Network, nodes: usize, eligible: usize, routing: Routing) -> Result<Self> {
        let scratch = Scratch::new()?;
        let mut positions: Vec<Position> = (0..nodes).map(Position::first).collect();
        if routing.has_second_routers {
            positions.extend((0..eligible).map(Position::second));
        }
        let dual_homed = 0..if routing.has_second_uplinks { nodes } else { 0 };
        positions.extend(dual_homed.clone().map(Position::second_uplink));
        let racks: BTreeSet<usize> =
            positions.iter().map(|position| position.rack).chain([OUTSIDE]).collect();
        let bridges =
            racks.iter().map(|rack| format!("link add rack{rack} up type bridge mcast_snooping 0\n"));
        network.switch().ip(&bridges.collect::<String>())?;

        let speakers: Vec<usize> =
            (0..positions.len()).filter(|index| positions[*index].node() < eligible).collect();
        let downlinks: Vec<Position> = speakers.iter().map(|index| positions[*index]).collect();
        let mut spine =
            Router::new("spine", scratch.root(), routing.software, &routing.spine_config(&downlinks))?;
        plug(network, &spine.netns, "outside", OUTSIDE, 1)?;
        let mut routers = Vec::new();
        for position in positions {
            let name = format!("router{}", position.uplink);
            let router =
                Router::new(&name, scratch.root(), routing.software, &routing.rack_config(position)?)?;
            plug(network, &router.netns, "rack", position.rack, position.host)?;
            add_uplink(&router.netns, &spine.netns, position)?;
            router.run_console(guide_block("console")?)?;
            routers.push(router);
        }
        move_host(network, nodes, OUTSIDE)?;
        (0..nodes).try_for_each(|node| move_host(network, node, node + 1))?;
        dual_homed.into_iter().try_for_each(|node| add_second_uplink(network, node))?;
        speakers.iter().try_for_each(|index| routers[*index].start())?;
        spine.start()?;
        Ok(Self { spine, routers, routing, speakers, _scratch: scratch })
    }

    /// Like [`reset_node`], with the second uplink if there is one.
    pub fn reset_node(&self, network: &Network, node: usize) -> Result<()> {
        reset_node(network, node)?;
        if self.routing.has_second_uplinks { add_second_uplink(network, node) } else { Ok(()) }
    }

    /// Returns whether every router that runs BGP has installed a route to `vip`.
    pub fn has_route(&self, vip: IpAddr) -> Result<bool> {
        for router in self.speakers() {
            if router.kernel_route(vip)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Prints each router's log and its routes to `vip`, for a test that failed.
    pub fn print_logs(&self, vip: IpAddr) {
        for router in self.speakers() {
            let routes = router.routes(vip).unwrap_or_else(|error| format!("{error:#}"));
            eprintln!("--- {}\n{}{routes}", router.netns.name(), router.log());
        }
    }

    fn speakers(&self) -> impl Iterator<Item = &Router> {
        self.speakers.iter().map(|index| &self.routers[*index]).chain([&self.spine])
    }
}

/// Drops all packets of a node. Both the node and its router keep their carrier.
pub fn disconnect(network: &Network, node: usize) -> Result<()> {
    network.switch().ip(&format!("link set {} nomaster", port_name(node)))
}

/// Undoes [`disconnect`].
pub fn reconnect(network: &Network, node: usize) -> Result<()> {
    network.switch().ip(&format!("link set {} master rack{}", port_name(node), node + 1))
}

/// Puts a node into its rack as after a boot: with its own addresses, and without virtual IPs.
pub fn reset_node(network: &Network, node: usize) -> Result<()> {
    network.host(node)?.ip("addr flush dev lo scope global")?;
    move_host(network, node, node + 1)
}

/// Adds a host to the rack of `node`. `host` and `gateway` are the last numbers of their addresses.
pub fn add_host(network: &Network, node: usize, host: usize, gateway: usize) -> Result<Netns> {
    let rack = node + 1;
    let netns = Netns::new(&format!("host{rack}-{host}"))?;
    plug(network, &netns, "eth0", rack, host)?;
    netns.ip(&default_routes(rack, gateway))?;
    Ok(netns)
}

fn move_host(network: &Network, host: usize, rack: usize) -> Result<()> {
    let commands = format!("addr flush dev eth0\n{}{}", addresses("eth0", rack, 2), default_routes(rack, 1));
    network.host(host)?.ip(&commands)?;
    network.switch().ip(&format!("link set {} master rack{rack}", port_name(host)))
}

fn add_second_uplink(network: &Network, node: usize) -> Result<()> {
    let [first, second] =
        [Position::first(node), Position::second_uplink(node)].map(|position| position.rack);
    let host = network.host(node)?;
    host.ip(&format!(
        "addr flush dev eth1\n{}route replace default nexthop via 10.{first}.0.1 nexthop via 10.{second}.0.1",
        addresses("eth1", second, 2)
    ))?;
    host.sysctl("ipv4/conf/all/ignore_routes_with_linkdown", "1")?;
    // The replies to one client take both uplinks, as those to many clients do.
    host.sysctl("ipv4/fib_multipath_hash_policy", "1")?;
    network.switch().ip(&format!("link set {} master rack{second}", Port { host: node, bridge: 1 }.name()))
}

fn plug(network: &Network, netns: &Netns, interface: &str, rack: usize, host: usize) -> Result<()> {
    network.switch().ip(&format!(
        "link add r{rack}-{host} up master rack{rack} type veth peer name {interface} netns {}",
        netns.path().display()
    ))?;
    netns.ip(&format!(
        "link set {interface} addrgenmode none\nlink set {interface} up\n{}",
        addresses(interface, rack, host)
    ))
}

fn add_uplink(router: &Netns, spine: &Netns, position: Position) -> Result<()> {
    let Position { rack, host, uplink } = position;
    spine.ip(&format!(
        "link add down{uplink} up type veth peer name uplink netns {}\n\
         addr add 10.0.{uplink}.1/24 dev down{uplink}\n\
         addr add fd00:0:{uplink}::1/64 dev down{uplink} nodad\n\
         route add 10.{rack}.0.0/24 via 10.0.{uplink}.2 metric {host}\n\
         route add fd00:{rack}::/64 via fd00:0:{uplink}::2 metric {host}\n",
        router.path().display()
    ))?;
    router.ip(&format!(
        "link set uplink up\n\
         addr add 10.0.{uplink}.2/24 dev uplink\n\
         addr add fd00:0:{uplink}::2/64 dev uplink nodad\n\
         route add default via 10.0.{uplink}.1\n\
         route add ::/0 via fd00:0:{uplink}::1\n"
    ))
}

fn addresses(interface: &str, rack: usize, host: usize) -> String {
    format!(
        "addr add 10.{rack}.0.{host}/24 dev {interface}\n\
         addr add fd00:{rack}::{host}/64 dev {interface} nodad\n\
         addr add fe80::{host}/64 dev {interface} nodad\n"
    )
}

fn default_routes(rack: usize, gateway: usize) -> String {
    format!(
        "route replace default via 10.{rack}.0.{gateway}\nroute replace ::/0 via fd00:{rack}::{gateway}\n"
    )
}

fn port_name(host: usize) -> String {
    Port { host, bridge: 0 }.name()
}
