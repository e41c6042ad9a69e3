//! Resolves an interface name from the configuration to the interface that currently has that role, which may
//! have changed since the file was read.

use std::io;
use std::net::IpAddr;

use agent_config::machine::{self, ThisMachine};
use agent_config::settings::Settings;

use crate::net::interface::{self, Interface};
use crate::net::link::{self, Link};

/// Link types that take over the packets and addresses of their ports.
const MASTERS: [&str; 3] = ["bridge", "bond", "team"];

/// Returns the interface that `name` currently stands for, if any.
///
/// - An autodetected interface follows the address by which it was detected.
/// - An interface that has become a port of a bridge or bond resolves to its master. A bridge counts as running
///   only while this port does.
pub fn look_up(name: &str, settings: &Settings) -> io::Result<Option<Interface>> {
    let addresses = settings.groups.iter().flat_map(|group| &group.addresses);
    let virtual_ips: Vec<IpAddr> = addresses.map(|served| served.address).collect();
    let found = match settings.found_interfaces.get(name) {
        Some(address) => {
            let machine = ThisMachine { interfaces: machine::interfaces()?, ..ThisMachine::default() };
            let near = || machine.interface_for_subnet(*address).map(|(name, _)| name);
            // A real server for IPVS has a copy of the virtual IP on `lo`, which is not ours.
            let is_virtual = virtual_ips.contains(address);
            let present =
                machine.interface_of(*address).filter(|found| !is_virtual || *found == name).or_else(near);
            interface::look_up_ignoring(present.unwrap_or(name), &virtual_ips)?
        }
        None => interface::look_up_ignoring(name, &virtual_ips)?,
    };
    let Some(mut found) = found else { return Ok(None) };
    while let Some(master) = master(&found) {
        let Some(mut upper) = interface::look_up_ignoring(&master.name, &virtual_ips)? else { break };
        // A VM's port keeps the carrier of a bridge up. A bond has a carrier only while one of its ports
        // does.
        upper.is_running &= found.is_running || master.kind.as_deref() != Some("bridge");
        found = upper;
    }
    Ok(Some(found))
}

/// Returns the port's bridge, bond or team, or `None` if there is none or the query fails.
fn master(port: &Interface) -> Option<Link> {
    let master = link::describe(link::describe(port.index).ok()?.master?).ok()?;
    master.kind.as_deref().is_some_and(|kind| MASTERS.contains(&kind)).then_some(master)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::look_up;

    const FILE: &str = "[cluster]\nname = \"m\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n[[node]]\nname = \"b\"\n\
        [[link]]\ntype = \"ucast\"\npeers = { a = \"10.9.0.1\", b = \"10.9.0.2\" }\n";

    #[test]
    fn interface_follows_its_bridge_and_if_autodetected_its_address() {
        let ip = |line: &str| {
            assert!(
                Command::new("ip").args(line.split(' ')).status().is_ok_and(|status| status.success()),
                "{line}"
            );
        };
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            test_support::skip("not permitted");
            return;
        }
        ip("link add near type veth peer name far");
        ip("addr add 10.9.0.1/24 dev near");
        let machine = agent_config::machine::ThisMachine::read().unwrap();
        let named = FILE.replace("ucast\"", "ucast\"\ninterface = \"near\"");
        let [found, named] =
            [FILE, &named].map(|text| agent_config::reader::parse_on(&machine, "m.toml", text).unwrap().0);
        let resolve = |settings| look_up("near", settings).unwrap().map(|found| found.name);
        let both = || [resolve(&found), resolve(&named)];
        let [near, bridge, other] = ["near", "br0", "other"].map(|name| Some(name.to_owned()));
        assert_eq!(both(), [near.clone(), near]);

        ip("link add br0 type bridge");
        ip("link set near master br0");
        assert_eq!(both(), [bridge.clone(), bridge.clone()]);
        ip("addr del 10.9.0.1/24 dev near");
        ip("addr add 10.9.0.1/24 dev br0");
        assert_eq!(both(), [bridge.clone(), bridge]);

        ip("link set br0 name other");
        ip("link set near nomaster");
        ip("link set near name old");
        assert_eq!(both(), [other, None], "the file's name decides where it has one");
    }
}
