//! Configures keepalived (VRRPv3 at realtime priority) and parses its log. Becoming master counts as failure
//! detection. It moves the virtual IP itself.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::daemon::LogEvent;
use super::vip::group_vip;
use super::{COMPETITOR_PRIORITY, Instance};

const PRIORITIES: [u32; 2] = [254, 253];

/// Returns the skew time that a node adds to its deadtime, from its priority (RFC 5798, section 6.1).
pub(super) fn skew(interval: Duration, node: usize) -> Duration {
    interval * (256 - PRIORITIES[node]) / 256
}

pub(super) fn prepare(instance: &Instance<'_>) -> Result<String> {
    let base = instance.directory.join(format!("keepalived-{}", instance.node));
    let base = base.display();
    let setup = instance.setup;
    let adverts = setup.deadtime_ms / setup.interval_ms;
    let mut config = configuration(instance.node, setup.interval(), adverts, "");
    config.extend(
        (1..setup.groups).map(|group| vrrp_instance(instance.node, group, setup.interval(), adverts, "")),
    );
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
        "global_defs {{
    router_id n{node}
    vrrp_version 3
    vrrp_garp_master_delay 0
    vrrp_garp_master_repeat 1
    vrrp_garp_master_refresh 1
    vrrp_higher_prio_send_advert true
    vrrp_skip_check_adv_addr
    vrrp_rt_priority {COMPETITOR_PRIORITY}
    vrrp_no_swap
}}
{}",
        vrrp_instance(node, 0, interval, adverts, tracked)
    )
}

fn vrrp_instance(node: usize, group: u8, interval: Duration, adverts: u64, tracked: &str) -> String {
    format!(
        "vrrp_instance VI{group} {{
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id {}
    priority {}
    advert_int {}
    down_timer_adverts {adverts}
    virtual_ipaddress {{
        {}/24 dev eth0
    }}
{tracked}}}
",
        group + 1,
        PRIORITIES[node],
        interval.as_secs_f64(),
        group_vip(group),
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
