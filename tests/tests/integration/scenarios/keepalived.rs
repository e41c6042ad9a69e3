//! Configurations of keepalived, by node. They have the deadtime that xbeat has.

use agent_tests::lab::Port;
use agent_tests::lab::postgresql::ADDRESS;

use super::manual::{CHECK_INTERVAL, DEADTIME, KEEPALIVE};

pub(super) const FILE: &str = "/etc/keepalived/keepalived.conf";
/// The minor check of [`weighted`] fails while this file exists.
pub(super) const MINOR_FAULT: &str = "/srv/minor-fault";

pub(super) fn plain(node: usize) -> String {
    file(node, "", &like_xbeat())
}

pub(super) fn haproxy(node: usize) -> String {
    let check = script("service", "/usr/bin/pgrep -x haproxy", 0);
    file(node, &check, &format!("{}\ntrack_script {{\nservice\n}}", like_xbeat()))
}

/// Returns a common kind of file: with preemption, three adverts to a deadtime, and two weighted checks.
pub(super) fn weighted(node: usize) -> String {
    let checks = script("service", "/usr/bin/pgrep -x nginx", -20)
        + &script("minor", &format!("/usr/bin/test ! -e {MINOR_FAULT}"), -5);
    let interval = DEADTIME.as_secs_f64() / 3.0;
    file(node, &checks, &format!("advert_int {interval:.2}\ntrack_script {{\nservice\nminor\n}}"))
}

fn like_xbeat() -> String {
    let adverts = DEADTIME.as_millis() / KEEPALIVE.as_millis();
    format!("nopreempt\nadvert_int {}\ndown_timer_adverts {adverts}", KEEPALIVE.as_secs_f64())
}

fn script(name: &str, command: &str, weight: i32) -> String {
    let interval = CHECK_INTERVAL.as_secs();
    format!(
        "vrrp_script {name} {{\nscript \"{command}\"\ninterval {interval}\nfall 2\nrise 2\nweight {weight}\n}}\n"
    )
}

fn file(node: usize, scripts: &str, instance: &str) -> String {
    let [own, peer] = [node, 1 - node].map(|host| Port { host, bridge: 0 }.ipv4());
    let priority = 250 - 10 * node;
    format!(
        "global_defs {{
    vrrp_version 3
    vrrp_rt_priority 50
    script_user root
    enable_script_security
}}
{scripts}
vrrp_instance web {{
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority {priority}
    unicast_src_ip {own}
    unicast_peer {{
        {peer}
    }}
    virtual_ipaddress {{
        {ADDRESS}/24
    }}
    {instance}
}}
"
    )
}
