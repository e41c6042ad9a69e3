//! Tests `drain`.

use std::time::Duration;

use super::{appended, good, one_error};
use crate::consistency;

const VIP: &str = "[[group.resource]]\naddress = \"10.0.0.77/32\"\ninterface = \"eth0\"\n";
const CHECK: &str = "[[group.check]]\ntype = \"process\"\nname = \"haproxy\"\n";

fn group(lines: &str) -> String {
    appended(&format!("[[group]]\nname = \"proxy\"\n{lines}"))
}

#[test]
fn drain_is_opt_in_and_nodes_must_agree() {
    let [with, without] = ["drain = \"30s\"", ""].map(|line| good(&group(&format!("{line}\n{VIP}{CHECK}"))));
    assert_eq!((with.groups[1].drain, without.groups[1].drain), (Some(Duration::from_secs(30)), None));
    assert_ne!(consistency::digests(&with), consistency::digests(&without));
}

#[test]
fn unsuitable_groups_are_refused_with_the_reason() {
    let link_local = "[[group.resource]]\naddress = \"fe80::1/64\"\ninterface =";
    for (lines, words) in [
        (String::new(), "without a virtual IP"),
        (format!("{VIP}[[group.resource]]\ntype = \"systemd\"\nunit = \"a\""), "with services"),
        (format!("{VIP}{CHECK}mode = \"require\""), "even if that check fails"),
        (format!("probe_port = 81\n{VIP}"), "the load balancer decides"),
        (format!("{VIP}source = true"), "source = true"),
        (
            format!(
                "{VIP}routed = true\n[bgp]\nas = 65001\nrouters = {{ alpha = \"10.1.0.1\", beta = \"10.2.0.1\" }}"
            ),
            "layer-2",
        ),
        (format!("{link_local} \"eth0\"\n{link_local} \"eth1\""), "several interfaces"),
        (format!("end_connections = false\n{VIP}"), "would hang"),
    ] {
        one_error(&group(&format!("drain = \"30s\" #!\n{lines}")), "#!", words);
    }
}
