//! Tests `probe_port`.

use super::{appended, good, one_error, read};
use crate::{consistency, ports};

fn group(lines: &str) -> String {
    appended(&format!("[[group]]\nname = \"probed\"\n{lines}"))
}

#[test]
fn a_probe_port_needs_no_resource() {
    let (settings, warnings) = read(&group("probe_port = 61000")).unwrap();
    assert_eq!(settings.groups[1].probe_port, Some(61000));
    assert_eq!(warnings.len(), read(&appended("")).unwrap().1.len());
}

#[test]
fn only_eligible_nodes_open_the_port() {
    for (node, count) in [("alpha", 1), ("beta", 0)] {
        let settings = good(&group(&format!("probe_port = 61000\nprefer = [\"{node}\"]")));
        assert_eq!(ports::own_probe_ports(&settings).count(), count, "{node}");
    }
}

#[test]
fn invalid_and_conflicting_ports_are_errors() {
    for (lines, words) in [
        ("probe_port = 0 #!", "from 1 to 65535"),
        ("probe_port = 65536 #!", "from 1 to 65535"),
        ("probe_port = 81\n[[group]]\nname = \"b\"\nprobe_port = 81 #!", "probe port of group `probed`"),
        ("[[group.resource]]\naddress = \"10.0.0.77/24\"\nprobe_port = 81 #!", "directly below [[group]]"),
        (
            "probe_port = 82\n[[group.resource]]\naddress = \"10.0.0.77/24\"\nprobe_port = 81 #!",
            "valid values",
        ),
        ("probe_port = 9694 #!\n[metrics]", "[metrics]"),
        (
            "probe_port = 80 #!\n[[group.check]]\ntype = \"http\"\nurl = \"http://127.0.0.1/\"",
            "target of a check",
        ),
    ] {
        one_error(&group(lines), "#!", words);
    }
}

#[test]
fn nodes_must_agree_on_the_port() {
    let [none, one, other] = ["", "probe_port = 61000", "probe_port = 61001"]
        .map(|line| consistency::digests(&good(&group(line))));
    assert_ne!(none, one);
    assert_ne!(one, other);
}
