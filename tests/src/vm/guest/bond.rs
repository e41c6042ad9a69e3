//! Joins the guest's NICs into a bond with a VLAN on top, through sysfs and ioctls. The guest has no
//! iproute2.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};

use crate::lab::network::{
    add_vlan, clear_interface_address, datagram_socket, set_interface_address, set_interface_up,
};
use crate::vm::protocol::{BOND, NICS, VLAN, VLAN_ID};

/// One NIC is active at a time, and the other takes over when it loses its carrier.
const OPTIONS: [(&str, &str); 2] = [("mode", "active-backup"), ("miimon", "100")];

pub(super) fn create(address: Ipv4Addr, address_in_vlan: Ipv4Addr) -> Result<()> {
    let socket = datagram_socket()?;
    clear_interface_address(&socket, NICS[0])?;
    fs::write("/sys/class/net/bonding_masters", format!("+{BOND}")).context("cannot create the bond")?;
    for (option, value) in OPTIONS {
        set(option, value)?;
    }
    for nic in NICS {
        // A NIC must be down to be added to a bond.
        set_interface_up(&socket, nic, false)?;
        set("slaves", &format!("+{nic}"))?;
    }
    add_vlan(&socket, BOND, VLAN_ID)?;
    for (interface, address) in [(BOND, address), (VLAN, address_in_vlan)] {
        set_interface_address(&socket, interface, address)?;
        set_interface_up(&socket, interface, true)?;
    }
    Ok(())
}

/// Returns the active NIC.
pub(super) fn active_nic() -> Result<String> {
    let nic = fs::read_to_string(path("active_slave")).context("there is no bond")?;
    Ok(nic.trim().to_owned())
}

fn set(option: &str, value: &str) -> Result<()> {
    fs::write(path(option), value).with_context(|| format!("the bond refuses {option} {value}"))
}

fn path(option: &str) -> String {
    format!("/sys/class/net/{BOND}/bonding/{option}")
}
