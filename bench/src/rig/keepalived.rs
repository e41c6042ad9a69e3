//! Configures keepalived (VRRPv3 at realtime priority) and parses its log. Becoming master counts as failure
//! detection. It moves the virtual IP itself.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::daemon::LogEvent;
use super::{COMPETITOR_PRIORITY, Instance, VIP};

const PRIORITIES: [u32; 2] = [254, 253];

/// Returns the skew time that a node adds to its deadtime, from its priority (RFC 5798, section 6.1).
pub(super) fn skew(interval: Duration, node: usize) -> Duration {
    interval * (256 - PRIORITIES[node]) / 256
}

pub(super) fn prepare(instance: &Instance<'_>) -> Result<String> {
    let base = instance.directory.join(format!("keepalived-{}", instance.node));
    let base = base.display();
    let setup = instance.setup;
    let mut config =
        configuration(instance.node, setup.interval(), setup.deadtime_ms / setup.interval_ms, "");
    if setup.has_second_link {
        // Over the other link, a node that loses the carrier can still resign with priority 0.
        config = config.replace("interface eth0\n", "interface eth1\n track_interface {\n  eth0\n }\n");
    }
    fs::write(format!("{base}.conf"), config).context("cannot write keepalived's configuration")?;
    // Without -G it also calls syslog(3), which writes to the console if no syslog daemon runs. On a serial
    // console, that delays its gratuitous ARP by about 10 ms.
    // Pid files of a killed process would be taken for a running one.
    Ok(format!(
        "rm -f {base}.pid {base}.vrrp.pid\n\
         keepalived -n -l -G -P -f {base}.conf -p {base}.pid -r {base}.vrrp.pid &\nwait\n"
    ))
}

/// Returns a node's configuration. `tracked` is what the instance tracks.
///
/// When a false master steps down, clients keep its MAC address until the real one sends a gratuitous ARP.
/// keepalived.conf(5) has two remedies: `vrrp_higher_prio_send_advert`, and in case that advertisement is
/// lost, `vrrp_garp_master_refresh`.
pub(crate) fn configuration(node: usize, interval: Duration, adverts: u64, tracked: &str) -> String {
    format!(
        "global_defs {{\n router_id n{node}\n vrrp_version 3\n vrrp_garp_master_delay 0\n vrrp_garp_master_repeat 1\n \
         vrrp_garp_master_refresh 1\n vrrp_skip_check_adv_addr\n vrrp_higher_prio_send_advert true\n vrrp_rt_priority {COMPETITOR_PRIORITY}\n vrrp_no_swap\n}}\n\
         vrrp_instance VI {{\n state BACKUP\n nopreempt\n interface eth0\n virtual_router_id 51\n priority {}\n \
         advert_int {}\n down_timer_adverts {adverts}\n virtual_ipaddress {{\n  {VIP}/24 dev eth0\n }}\n{tracked}}}\n",
        PRIORITIES[node],
        interval.as_secs_f64(),
    )
}

pub(super) fn parse_line(line: &str) -> Option<LogEvent> {
    if line.contains("Entering MASTER STATE") {
        Some(LogEvent::Serves)
    } else if line.contains("Entering BACKUP STATE") {
        Some(LogEvent::Yields)
    } else {
        None
    }
}
