//! Sets a proxy up as the guides on load balancers and on draining say.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context as _, Result};

use crate::lab::manual::block;
use crate::lab::systemd::Systemd;

pub(super) const LOAD_BALANCER: &str = include_str!("../../../../docs/guides/load-balancer.md");
pub const DRAIN_GUIDE: &str = include_str!("../../../../docs/guides/drain.md");
const HOOK: &str = "/etc/xbeat/drain";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxy {
    Haproxy,
    Nginx,
}

impl Proxy {
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Nginx => "nginx",
        }
    }

    /// Writes the proxy's configuration, the hook, and the stop order for `daemon`. Starts nothing.
    pub fn install(self, machine: &Systemd, vip: IpAddr, daemon: &str) -> Result<()> {
        let unit = self.unit();
        let port = if vip.is_ipv4() { ":80" } else { "[::]:80" };
        let basic = block(LOAD_BALANCER, unit, "servers")?;
        let frontend = block(DRAIN_GUIDE, unit, "servers")?;
        match self {
            Self::Haproxy => {
                const FILE: &str = "/etc/haproxy/haproxy.cfg";
                let present = fs::read_to_string(machine.path(FILE))?;
                let defaults = present.split("frontend web").next().unwrap_or_default();
                let (_, others) = basic.split_once("\n\n").context("the guide has only a frontend")?;
                machine.write(FILE, &[defaults, &frontend.replace(":80", port), others].concat())?;
            }
            Self::Nginx => {
                let first = basic.split_inclusive("\n}\n").nth(1).context("the guide has no server")?;
                let frontend = frontend.replace("80", port.trim_start_matches(':'));
                machine.write("/etc/nginx/conf.d/balancer.conf", &basic.replace(first, &frontend))?;
                machine.exec(&["rm", "/etc/nginx/sites-enabled/default"])?;
            }
        }
        machine.write(HOOK, &block(DRAIN_GUIDE, "sh", unit)?)?;
        machine.exec(&["chmod", "+x", HOOK])?;
        let order = block(LOAD_BALANCER, "ini", "[Unit]")?.replace("haproxy", unit);
        machine.write(&format!("/etc/systemd/system/{daemon}.service.d/override.conf"), &order)?;
        machine.exec(&["systemctl", "daemon-reload"]).map(drop)
    }
}
