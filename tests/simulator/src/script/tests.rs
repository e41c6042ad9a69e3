//! Tests the text form of scripts.

use super::*;

#[test]
fn a_script_is_written_as_it_was_read() {
    let text = "run scenario=voters noise=7\n\
                timing keepalive=12.5ms late-timers=0.5%\n\
                host2 starts-at=forever ppm=-1000\n\
                +0s      cut from=0,holder links=1 one-way=yes\n\
                +1.25s   degrade delay=30ns loss=30%\n\
                +20us    operate node=none do=maintenance-on\n";
    let as_saved = format!("\u{feff}# A comment\n\n{text}").replace('\n', " # why\r\n");
    assert_eq!(as_saved.parse::<Script>().unwrap().to_string(), text);
}

#[test]
fn a_mistake_gets_one_error_that_says_what_to_write() {
    for (text, error) in [
        ("\nclutser nodes=2", "line 2: `clutser` is unknown; write one of run, cluster, timing,"),
        ("+1s carsh", "line 1: `carsh` is unknown; write one of wait, expect, cut,"),
        ("+1s crash nodes=1", "line 1: `nodes` is unknown; write one of node, down"),
        ("+1s crash node=8", "line 1: `node` needs a list of numbers"),
        ("+1s crash down", "line 1: `down` needs a duration"),
        ("+1s crash down=0.1ns", "line 1: `down` needs a duration"),
        ("+1s crash down=99999999999999999999s", "line 1: `down` needs a duration"),
        ("network loss=101%", "line 1: `loss` needs a percentage"),
        ("+1s operate do=it", "line 1: `do` needs one of standby, takeover,"),
        ("+1 heal", "line 1: a step is a `+`,"),
        ("+forever heal", "line 1: a step is a `+`,"),
        ("cluster nodes=255", "a cluster has 1 to 8 `nodes`"),
        ("cluster quorum=always", "a tie-break needs 2 nodes"),
        ("timing keepalive=1s", "`deadtime` needs 2.5 keepalives"),
        ("1s heal", "line 1: a step is a `+`,"),
        ("cluster keepalive=1s", "line 1: `keepalive` belongs on a `timing` line"),
        ("+1s crash node=0 node=1", "line 1: `node` is given twice"),
        ("cluster nodes=4\ncluster nodes=5", "line 2: `cluster` is given twice"),
        ("+1s heal\ncluster nodes=5", "line 2: `cluster` applies to the whole run"),
        ("# nothing", "the script is empty"),
        ("host3 ppm=1", "a `host` line is for a node that the cluster lacks"),
        ("+1s crash node=3", "`crash node=3`: it names a node, a link or a group that the cluster lacks"),
        ("+1s cut links=2", "`cut links=2`: it names a node,"),
        ("+1s port node=gateway", "`port node=gateway`: it names a node,"),
        ("+1s expect", "`expect`: it needs a `min` or a `max`"),
        ("+1s stop-etcd", "`stop-etcd`: it needs `quorum=etcd`"),
        ("+1s lose-state", "`lose-state`: it needs `rollbacks=yes`"),
    ] {
        let found = text.parse::<Script>().unwrap_err().to_string();
        assert!(found.starts_with(error), "{text}: {found}");
    }
}
