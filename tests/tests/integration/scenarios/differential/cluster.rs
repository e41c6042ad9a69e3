//! The machines on which one product runs a case.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use agent_tests::lab::machines::{Machines, NODES};
use agent_tests::lab::{LinkSpec, Port, Spec, installation};
use anyhow::{Context as _, Result};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use super::case::{Action, Case, HEARTBEAT, Step, common_setup};
use crate::scenarios::setups::CONFIG;

pub(super) const XBEAT: &str = "xbeat";

pub(super) struct Cluster<'c> {
    case: &'c Case,
    pub(super) unit: &'static str,
    pub(super) machines: Machines,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Observation {
    /// In the format of [`Step::holder`].
    pub(super) holders: String,
    /// The calls since the start of the step, as `NODE SCRIPT USER ARGUMENT,ARGUMENT`.
    pub(super) calls: Vec<String>,
}

impl<'c> Cluster<'c> {
    pub(super) fn boot(case: &'c Case, unit: &'static str) -> Result<Self> {
        let spec = Spec { nodes: case.nodes(), links: LinkSpec::on(&[0, 1]), ..Spec::default() };
        let machines = Machines::new(&spec, &[Some("services"); 3], None)?;
        for node in 0..case.nodes() {
            for (path, text) in case.files() {
                machines.get(node)?.write(path, &text)?;
            }
            machines.sh(node, &(common_setup()? + &case.setup))?;
        }
        Ok(Self { case, unit, machines })
    }

    /// Installs xbeat with the converted configuration. Returns the messages of the import.
    pub(super) fn import(&self) -> Result<String> {
        self.machines.running().try_for_each(installation::install_package)?;
        let (file, _) = self.case.files()[0];
        let alpha = self.machines.get(0)?;
        let output =
            alpha.run(&[XBEAT, "import", file, "--also", &format!("beta={file}"), "--out", "/etc/xbeat"])?;
        let messages = String::from_utf8(output.stderr)?;
        println!("{messages}");
        self.machines.sh(0, &self.case.edit)?;
        let config = fs::read_to_string(alpha.path(CONFIG))?;
        println!("{config}");
        self.machines.running().try_for_each(|machine| installation::configure(machine, &config))?;
        println!("{}", self.machines.sh(0, "xbeat check")?);
        Ok(messages)
    }

    pub(super) fn apply(&mut self, step: &Step) -> Result<()> {
        for node in self.running() {
            self.call_files(node)?.iter().try_for_each(|file| fs::write(file, ""))?;
        }
        let node = NODES.iter().position(|name| *name == step.on).context("no such node")?;
        if !step.run.is_empty() {
            self.machines.sh(node, &format!("UNIT={}; {}", self.unit, step.run))?;
        }
        step.act.map_or(Ok(()), |action| self.act(node, action))
    }

    fn act(&mut self, host: usize, action: Action) -> Result<()> {
        match action {
            Action::Start => self.systemctl(host, "start"),
            Action::Stop => self.systemctl(host, "stop"),
            Action::PowerOff => self.machines.cut_power(host).map(drop),
            Action::PowerOn => self.machines.boot(host).and_then(|()| self.systemctl(host, "start")),
            Action::Cut(bridge) => self.machines.network().cut(Port { host, bridge }),
            Action::Plug(bridge) => self.machines.network().heal(Port { host, bridge }),
            Action::Isolate => self.machines.isolate(host).map(drop),
            Action::LoseGateway => {
                let [from, to] = [host, self.case.nodes()].map(|host| Port { host, bridge: 0 }.name());
                self.machines.network().filter(&[&format!("iifname {from} oifname {to} drop")])
            }
            Action::Rejoin => self.machines.rejoin(),
        }
    }

    fn systemctl(&self, node: usize, verb: &str) -> Result<()> {
        self.machines.get(node)?.exec(&["systemctl", verb, self.unit]).map(drop)
    }

    pub(super) fn observe(&self) -> Result<Observation> {
        let mut held = Vec::new();
        let mut calls = Vec::new();
        for node in self.running() {
            held.push((NODES[node], self.held_by(node)?));
            for file in self.call_files(node)? {
                let script = file.file_name().unwrap_or_default().display();
                calls.extend(
                    fs::read_to_string(&file)?.lines().map(|call| format!("{} {script} {call}", NODES[node])),
                );
            }
        }
        let mut holders = Vec::from_iter((0..held[0].1.len()).map(|index| {
            let names = Vec::from_iter(held.iter().filter(|(_, held)| held[index]).map(|(name, _)| *name));
            if names.is_empty() { "none".to_owned() } else { names.join("+") }
        }));
        if holders.iter().all(|holder| *holder == holders[0]) {
            holders.truncate(1);
        }
        Ok(Observation { holders: holders.join(", "), calls })
    }

    /// Returns whether Linux-HA heartbeat is still negotiating its resources, which the addresses do not show.
    /// It postpones a shutdown until that ends, and `systemctl stop` waits for it.
    pub(super) fn is_in_transition(&self) -> Result<bool> {
        if self.unit != HEARTBEAT {
            return Ok(false);
        }
        for node in self.running() {
            if self.machines.get(node)?.run(&["cl_status", "rscstatus"])?.stdout.trim_ascii() == b"transition"
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a node holds each address, and the probe.
    fn held_by(&self, node: usize) -> Result<Vec<bool>> {
        let own = self.machines.host(node)?.run(reachable_addresses)?;
        let mut held = Vec::from_iter(self.case.addresses().map(|address| own.contains(&address)));
        if let Some(probe) = &self.case.probe {
            held.push(self.machines.get(node)?.run(&["sh", "-c", probe])?.status.success());
        }
        Ok(held)
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.case.nodes()).filter(|node| self.machines.is_on(*node))
    }

    fn call_files(&self, node: usize) -> Result<BTreeSet<PathBuf>> {
        fs::read_dir(self.machines.get(node)?.path("/srv/calls"))?.map(|entry| Ok(entry?.path())).collect()
    }
}

/// Returns the addresses of the interfaces that have a carrier.
fn reachable_addresses() -> Result<Vec<IpAddr>> {
    let connected = getifaddrs()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_RUNNING));
    let addresses = connected.filter_map(|entry| {
        let address = entry.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    });
    Ok(addresses.collect())
}
