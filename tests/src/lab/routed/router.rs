//! Runs BIRD or FRR in a namespace that forwards packets, and queries it.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;

use super::daemon::{Daemon, LOG};
use crate::lab::clock;
use crate::lab::netns::Netns;

const BIRD: &str = "/usr/sbin/bird -f -c router.conf -s bird.ctl";
/// A killed FRR leaves its sockets behind, and log buffers in /var/tmp.
const FRR: &str = r#"
mount -t tmpfs tmpfs /var/tmp
rm -f zserv.api *.vty *.pid
chown frr .
options="--vty_socket $PWD -z $PWD/zserv.api -P 0 --log stdout"
/usr/lib/frr/zebra $options -i $PWD/zebra.pid -f /dev/null &
until [ -S zserv.api ]; do sleep 0.02; done
/usr/lib/frr/bgpd $options -i $PWD/bgpd.pid -f $PWD/router.conf"#;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Software {
    #[default]
    Bird,
    Frr,
}

impl Software {
    /// Creates a daemon's directory, with its configuration.
    pub fn configure(self, directory: &Path, config: &str) -> Result<()> {
        fs::create_dir(directory)?;
        let logging = match self {
            Self::Bird => "log stderr all;\ndebug protocols { states, events };\n",
            Self::Frr => "",
        };
        Ok(fs::write(directory.join("router.conf"), format!("{logging}{config}"))?)
    }

    /// Starts a daemon in the directory of [`Software::configure`].
    pub fn start(self, host: &Netns, directory: &Path) -> Result<Daemon> {
        let script = match self {
            Self::Bird => BIRD,
            Self::Frr => FRR,
        };
        Daemon::start(host, directory, script)
    }
}

#[derive(Debug)]
pub struct Router {
    daemon: Option<Daemon>,
    software: Software,
    directory: PathBuf,
    pub netns: Netns,
}

impl Router {
    /// Creates the namespace, and a directory below `root`. Does not start the daemon.
    pub(super) fn new(name: &str, root: &Path, software: Software, config: &str) -> Result<Self> {
        let netns = Netns::new(name)?;
        for key in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            netns.sysctl(key, "1")?;
        }
        for key in ["ipv6/conf/default/accept_dad", "ipv4/conf/all/rp_filter", "ipv4/conf/default/rp_filter"]
        {
            netns.sysctl(key, "0")?;
        }
        let directory = root.join(name);
        software.configure(&directory, config)?;
        Ok(Self { daemon: None, software, directory, netns })
    }

    /// Runs commands as a guide shows them, each after a `# ` prompt.
    pub(super) fn run_console(&self, console: &str) -> Result<()> {
        let commands: Vec<&str> = console.lines().filter_map(|line| Some(line.split_once("# ")?.1)).collect();
        self.output("sh", &["-ec", &commands.join("\n")]).map(drop)
    }

    /// Starts the routing daemon, and waits until it listens.
    pub fn start(&mut self) -> Result<()> {
        if self.software == Software::Bird {
            self.output("/usr/sbin/bird", &["-p", "-c", "router.conf"])?;
        }
        self.daemon = Some(self.software.start(&self.netns, &self.directory)?);
        clock::wait_until("the router to listen", || {
            Ok(!self.output("ss", &["-Hltn", "sport", "179"])?.is_empty())
        })
        .with_context(|| self.log())
    }

    /// Kills the routing daemon, and removes its routes. Static routes still carry the heartbeats.
    pub fn kill(&mut self) -> Result<()> {
        self.daemon = None;
        // FRR's routes depend on its nexthop objects.
        self.netns.ip("nexthop flush")?;
        for family in ["-4", "-6"] {
            self.netns.ip_output(&[family, "route", "flush", "proto", "bird"])?;
        }
        Ok(())
    }

    /// Stops the routing daemon with SIGSTOP. The kernel keeps forwarding.
    pub fn freeze(&self) -> Result<()> {
        self.daemon.as_ref().context("the router is not running")?.signal(Signal::SIGSTOP)
    }

    /// Runs a command of `birdc` or `vtysh`.
    pub fn cli(&self, command: &str) -> Result<String> {
        match self.software {
            Software::Bird => self.output("/usr/sbin/birdc", &["-s", "bird.ctl", command]),
            Software::Frr => self.output("vtysh", &["--vty_socket", ".", "-d", "bgpd", "-c", command]),
        }
    }

    /// Returns the daemon's listing of all its routes to `vip`, with their attributes.
    pub fn routes(&self, vip: IpAddr) -> Result<String> {
        let (family, length) = if vip.is_ipv4() { ("ipv4", 32) } else { ("ipv6", 128) };
        self.cli(&match self.software {
            // Without `where`, a missing route is an error.
            Software::Bird => format!("show route all where net = {vip}/{length}"),
            Software::Frr => format!("show bgp {family} unicast {vip}/{length}"),
        })
    }

    /// Returns the kernel's host route to `vip`, or an empty string.
    pub fn kernel_route(&self, vip: IpAddr) -> Result<String> {
        self.netns.ip_output(&[if vip.is_ipv4() { "-4" } else { "-6" }, "route", "show", &vip.to_string()])
    }

    /// Returns the remote address and port of the BGP connection from `peer`. A session reset changes the port.
    pub fn connection(&self, peer: IpAddr) -> Result<Option<String>> {
        let filter = format!("sport 179 and dst [{peer}]");
        let sockets = self.output("ss", &["-Htn", "state", "established", &filter])?;
        Ok(sockets.split_whitespace().last().map(str::to_owned))
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.join(LOG)).unwrap_or_default()
    }

    fn output(&self, program: &str, args: &[&str]) -> Result<String> {
        let output = self.netns.command(program).args(args).current_dir(&self.directory).output();
        let output =
            output.with_context(|| format!("cannot run {program}: run `cargo xtask setup routers`"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{program} {args:?} on {}: {text}{error}", self.netns.name());
        Ok(text)
    }
}
