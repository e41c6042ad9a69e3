//! Configures Linux-HA heartbeat 3 in `haresources` mode and parses its log. It is realtime by default, and
//! its scripts move the virtual IP.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use agent_tests::lab::linux_ha::MAKE_MESSAGES_ATOMIC;
use agent_tests::lab::network::Port;
use anyhow::{Context as _, Result};

use super::daemon::LogEvent;
use super::{Instance, VIP};

pub(super) const PROGRAM: &str = "/usr/libexec/heartbeat/heartbeat";

/// It gets its own configuration, state and run directories. Its log goes through a pipe, so that each line can be timed.
pub(super) fn prepare(instance: &Instance<'_>) -> Result<String> {
    let node = instance.node;
    let setup = instance.setup;
    let directory = instance.directory.join(format!("heartbeat-{node}"));
    let config = directory.join("ha.d");
    fs::create_dir_all(&config).context("cannot make heartbeat's directory")?;
    let main = format!(
        "logfacility none\nlogfile /run/log\nkeepalive {}ms\nwarntime {}ms\ndeadtime {}ms\ninitdead 2000ms\nudpport 694\n\
         ucast eth0 {}\nauto_failback off\nnode n0\nnode n1\ncrm no\nrealtime on\n",
        setup.interval_ms,
        setup.deadtime_ms / 2,
        setup.deadtime_ms,
        Port { host: 1 - node, bridge: 0 }.ipv4(),
    );
    fs::write(config.join("ha.cf"), main)?;
    fs::write(config.join("haresources"), format!("n0 IPaddr2::{VIP}/24/eth0\n"))?;
    fs::write(config.join("authkeys"), "auth 1\n1 sha1 a-key-for-the-bench\n")?;
    fs::set_permissions(config.join("authkeys"), fs::Permissions::from_mode(0o600))?;
    // The directory is under /run, so heartbeat's private /run will hide it.
    Ok(format!(
        "set -e\ncd {}\nmkdir -p etc run/heartbeat/{{rsctmp,ccm,crm,dopd}} run/lock/subsys run/resource-agents\n\
         cp -a /etc/ha.d/. etc/\ncp ha.d/* etc/\n[ -d state ] || cp -a /var/lib/heartbeat state\n\
         rm -f run/heartbeat.pid run/heartbeat/register run/log\nmkfifo run/log\n\
         chown -R hacluster:haclient run/heartbeat\nchmod 1755 run/heartbeat/rsctmp\n\
         mount --bind etc /etc/ha.d\nmount --bind state /var/lib/heartbeat\nhostname n{node}\n\
         mount --bind run /run\ncd /\nexport HA_RSCTMP=/run/heartbeat/rsctmp\n\
         {MAKE_MESSAGES_ATOMIC}exec 3<>/run/log\n{PROGRAM}\nexec cat <&3\n",
        directory.display()
    ))
}

pub(super) fn parse_line(line: &str) -> Option<LogEvent> {
    if line.contains("is dead") && line.contains("node n") {
        Some(LogEvent::Dead)
    } else if line.contains("status active") {
        Some(LogEvent::Alive)
    } else {
        None
    }
}
