//! Configures FRRouting's bfdd (RFC 5880) and parses its log. It sets no priority itself, so chrt gives it
//! SCHED_FIFO. The virtual IP moves when the session goes down.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};

use agent_tests::lab::network::Port;
use anyhow::{Context as _, Result};
use nix::unistd::User;

use super::daemon::LogEvent;
use super::{COMPETITOR_PRIORITY, Instance};

pub(super) const PROGRAM: &str = "/usr/lib/frr/bfdd";

pub(super) fn prepare(instance: &Instance<'_>) -> Result<String> {
    let user = User::from_name("frr")?.context("there is no user frr")?;
    let own = |path: &std::path::Path| chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
    let directory = instance.directory.join(format!("frr-{}", instance.node));
    fs::create_dir_all(&directory).context("cannot make bfdd's directory")?;
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755))?;
    let interval_ms = instance.setup.interval_ms;
    let bfdd = format!(
        "debug bfd peer\nbfd\n peer {} interface eth0\n  detect-multiplier {}\n  receive-interval {interval_ms}\n  \
         transmit-interval {interval_ms}\n  no shutdown\n exit\nexit\n",
        Port { host: 1 - instance.node, bridge: 0 }.ipv4(),
        instance.setup.deadtime_ms / interval_ms,
    );
    for (name, text) in [("bfdd.conf", bfdd.as_str()), ("zebra.conf", "")] {
        let path = directory.join(name);
        fs::write(&path, text).context("cannot write FRR's configuration")?;
        own(&path)?;
    }
    own(&directory).context("cannot hand bfdd its directory")?;
    // A killed process leaves its sockets and pid files.
    Ok(format!(
        "cd {}\nrm -f *.api *.sock *.pid *.vty\n\
         /usr/lib/frr/zebra --vty_socket $PWD -z $PWD/zserv.api -u frr -g frr --log stdout -i zebra.pid -f zebra.conf &\n\
         until [ -S zserv.api ]; do sleep 0.01; done\n\
         chrt -f {COMPETITOR_PRIORITY} {PROGRAM} -u frr -g frr --log stdout --vty_socket $PWD -z $PWD/zserv.api \
         --bfdctl $PWD/bfdd.sock -i bfdd.pid -f bfdd.conf &\nwait\n",
        directory.display()
    ))
}

/// `state-change: [mhop:no peer:10.77.0.2 ...] down -> up`
pub(super) fn parse_line(line: &str) -> Option<LogEvent> {
    let (_, change) = line.split_once("state-change")?;
    if change.contains("-> up") {
        Some(LogEvent::Alive)
    } else if change.contains("up -> down") {
        Some(LogEvent::Dead)
    } else {
        None
    }
}
