//! A pair of real proxies on systemd machines, whose virtual IP moves under load.

mod load;
mod recipe;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};

use self::load::Load;
pub use self::load::Tally;
use self::recipe::LOAD_BALANCER;
pub use self::recipe::{DRAIN_GUIDE, Proxy};
use super::Nodes as _;
use super::echo::Echo;
use super::machines::{Machines, NODES, SERVERS};
use super::manual::block;
use super::worker::Workers;
use super::{clock, http_backend, installation};

pub const VIPS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100)), IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100))];

/// The software that moves the virtual IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    XbeatWithDrain,
    Xbeat,
    Keepalived,
}

impl Manager {
    const fn unit(self) -> &'static str {
        match self {
            Self::XbeatWithDrain | Self::Xbeat => "xbeat",
            Self::Keepalived => "keepalived",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannedMove {
    /// `xbeat takeover` on the standby. keepalived is stopped on the holder, which sends priority 0.
    Switchover,
    /// systemd shuts the holder down, and it boots again afterwards.
    Reboot,
}

pub struct Proxies {
    manager: Manager,
    proxy: Proxy,
    vip: IpAddr,
    _backend: Workers,
    _echoes: Vec<Echo>,
    pub machines: Machines,
}

impl Proxies {
    pub fn start(manager: Manager, proxy: Proxy, vip: IpAddr) -> Result<Self> {
        let mut machines = Machines::boot_all([Some("web"), Some("web"), None])?;
        let backends = machines.add_host("backends")?;
        let backends = machines.host(backends)?;
        backends.ip("address add 10.77.0.11/24 dev eth0\naddress add 10.77.0.12/24 dev eth0")?;
        let echoes = SERVERS.iter().map(|node| Echo::start(machines.host(*node)?, u8::try_from(*node)?, vip));
        let proxies = Self {
            manager,
            proxy,
            vip,
            _backend: http_backend::start(backends)?,
            _echoes: echoes.collect::<Result<_>>()?,
            machines,
        };
        let nodes = if manager == Manager::Keepalived { SERVERS.len() } else { NODES.len() };
        (0..nodes).try_for_each(|node| proxies.install(node))?;
        (0..nodes).try_for_each(|node| proxies.start_units(node))?;
        Ok(proxies)
    }

    fn install(&self, node: usize) -> Result<()> {
        let machine = self.machines.get(node)?;
        let address = format!("{}/{}", self.vip, if self.vip.is_ipv4() { 24 } else { 64 });
        if SERVERS.contains(&node) {
            self.proxy.install(machine, self.vip, self.manager.unit())?;
        }
        let guide = match self.manager {
            Manager::XbeatWithDrain => DRAIN_GUIDE,
            Manager::Xbeat => LOAD_BALANCER,
            Manager::Keepalived => {
                return machine.write("/etc/keepalived/keepalived.conf", &keepalived(node, &address));
            }
        };
        installation::install(
            machine,
            &block(guide, "toml", "[cluster]")?
                .replace("10.77.0.100/24", &address)
                .replace("/etc/haproxy", &format!("/etc/{}", self.proxy.unit())),
        )
    }

    fn start_units(&self, node: usize) -> Result<()> {
        let proxy = if SERVERS.contains(&node) { self.proxy.unit() } else { "" };
        self.machines.sh(node, &format!("systemctl start {proxy} {}", self.manager.unit())).map(drop)
    }

    /// Waits until one server has the virtual IP, and the other could take it. Returns the holder.
    fn wait_ready(&self) -> Result<usize> {
        clock::wait_for("a holder and a standby", clock::TIMEOUT, || {
            let [alpha, beta] = SERVERS.map(|node| self.machines.host(node)?.has_address(self.vip));
            let (alpha, beta) = (alpha?, beta?);
            let is_ready = self.manager == Manager::Keepalived
                || SERVERS.iter().all(|node| {
                    self.machines.status(*node).is_ok_and(|status| !status.groups[0].ready.is_empty())
                });
            Ok((alpha != beta && is_ready).then_some(usize::from(beta)))
        })
    }

    /// Moves the virtual IP once, and adds what the clients got to `tally`.
    pub fn move_under_load(&mut self, kind: PlannedMove, tally: &mut Tally) -> Result<()> {
        let holder = self.wait_ready()?;
        let load = Load::start(self.machines.client()?, self.vip)?;
        let (node, command) = match (kind, self.manager) {
            (PlannedMove::Switchover, Manager::Keepalived) => (holder, "systemctl stop keepalived"),
            (PlannedMove::Switchover, Manager::Xbeat | Manager::XbeatWithDrain) => {
                (1 - holder, "xbeat takeover web")
            }
            (PlannedMove::Reboot, _) => {
                (holder, "systemctl start --no-block --job-mode=replace-irreversibly reboot.target")
            }
        };
        self.machines.sh(node, command)?;
        if kind == PlannedMove::Reboot {
            clock::wait_until("the shutdown", || Ok(!self.machines.is_on(holder)))?;
            self.machines.cut_power(holder)?;
        }
        load.finish(self.machines.client()?, tally)?;
        if kind == PlannedMove::Reboot {
            self.machines.boot(holder)?;
        }
        self.start_units(holder)?;
        (self.wait_ready()? != holder).then_some(()).context("the virtual IP has not moved")
    }
}

/// Returns a configuration with the deadtime of the guide.
fn keepalived(node: usize, address: &str) -> String {
    format!(
        "global_defs {{\nvrrp_version 3\nvrrp_rt_priority 50\n}}\nvrrp_instance web {{\nstate BACKUP\nnopreempt\ninterface eth0\n\
         virtual_router_id 51\npriority {}\nadvert_int 0.16\nvirtual_ipaddress {{\n{address}\n}}\n}}\n",
        250 - node
    )
}
