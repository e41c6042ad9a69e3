//! Tests of the configuration parser: each mistake gives exactly one error, with the right line and text.

use std::assert_matches;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use agent_common::NodeId;
use agent_common::wire::cluster_id;
use agent_core::config::{Policy, TieBreak};
use proptest::prelude::*;

use super::*;
use crate::consistency;
use crate::machine::Interface;
use crate::settings::{Cast, Generation, Scheduling, XdpSetting};

mod comparison;
mod drain;
mod mariadb;
mod postgresql;
mod probe_ports;
mod redis;
mod services;

const TWO: &str = include_str!("../../../../configs/two-node.toml");
const FULL: &str = include_str!("../../../../configs/full.toml");

fn read(text: &str) -> Result<(Settings, Vec<Warning>), Vec<Finding>> {
    parse("/etc/xbeat/xbeat.toml", text, "alpha").map_err(|errors| match errors {
        ConfigErrors::Invalid(invalid) => invalid.errors,
        ConfigErrors::Unreadable { .. } => panic!("nothing was read from a file"),
    })
}

fn good(text: &str) -> Settings {
    read(text).unwrap_or_else(|errors| panic!("{text}\n{errors:#?}")).0
}

fn node(raw: u8) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// Returns the two-node example with one replacement, which must match.
fn with(from: &str, to: &str) -> String {
    assert!(TWO.contains(from), "the example has no {from}");
    TWO.replacen(from, to, 1)
}

fn appended(text: &str) -> String {
    format!("{TWO}\n{text}\n")
}

/// Asserts exactly one error, which contains `words` and is on the first line that contains `at`.
#[track_caller]
fn one_error(text: &str, at: &str, words: &str) {
    let errors = read(text).expect_err(words);
    let line = text.lines().position(|line| line.contains(at)).unwrap() + 1;
    assert_eq!(errors.len(), 1, "{errors:#?}");
    assert_eq!(errors[0].line, line, "{errors:#?}");
    let report = format!("{} | {}", errors[0].message, errors[0].help);
    assert!(report.contains(words), "{report}");
}

#[track_caller]
fn one_warning(text: &str, words: &str) {
    let (_, warnings) = read(text).unwrap();
    let found = warnings.iter().filter(|warning| warning.message.contains(words)).count();
    assert_eq!(found, 1, "{words}: {warnings:#?}");
}

#[test]
fn the_smallest_file_gets_the_defaults() {
    assert!(TWO.lines().count() <= 30);
    let settings = good(TWO);
    assert_eq!(settings.cluster, "web");
    assert_eq!(settings.cluster_id, cluster_id("web"));
    assert_eq!(settings.me, node(0));
    assert_eq!(settings.timing.keepalive, Duration::from_millis(10));
    assert_eq!(settings.timing.deadtime, Duration::from_millis(50));
    assert_eq!(settings.timing.warntime, Duration::from_millis(25));
    assert_eq!(settings.timing.initdead, Duration::from_secs(2));
    assert_eq!(settings.quorum.policy, Policy::TwoNode(TieBreak::Always));
    let addresses = ["10.0.0.1", "10.0.0.2"].map(|text| Some(text.parse::<IpAddr>().unwrap()));
    assert_eq!(settings.links[0].network().unwrap().cast, Cast::Unicast { addresses: addresses.to_vec() });
    assert_eq!(settings.links[0].network().unwrap().port, 694);
    assert_eq!(settings.groups[0].prefer, [node(0), node(1)]);
    assert!(!settings.groups[0].auto_failback);
    assert_eq!(settings.groups[0].addresses[0].prefix, 24);
    assert_eq!(settings.key_file, PathBuf::from("/etc/xbeat/keys.toml"));
    assert_eq!(settings.control_socket, PathBuf::from("/run/xbeat/xbeat.sock"));
    assert_eq!(settings.metrics_listen, None);
    assert!(settings.runtime.realtime);
    assert_eq!(settings.runtime.scheduling, Scheduling::Auto);
    assert_eq!(settings.runtime.priority, 60);
    assert_eq!(settings.runtime.xdp, XdpSetting::Auto);
    assert_eq!(settings.runtime.generation, Generation::File);
    assert_eq!(settings.link_name(settings.links[0].id), "ucast:eth0");
}

#[test]
fn group_name_hash_collisions_are_rejected() {
    // SHA-256 of both names begins with 39caf2.
    let text = appended("[[group]]\nname = \"g1164\"\n[[group]]\nname = \"g1371\"");
    one_error(&text, "g1371", "give one of them another name");
    assert_eq!(good(&text.replace("g1371", "g1372")).groups.len(), 3);
}

#[test]
fn the_host_name_chooses_the_node() {
    let me = |host: &str| parse("x.toml", TWO, host).map(|(settings, _)| settings.me).ok();
    assert_eq!(me("beta"), Some(node(1)));
    assert_eq!(me("beta.example.com"), Some(node(1)));
    assert_eq!(me("gamma"), None);
    let text = with("name = \"web\"", "name = \"web\"\nnode = \"beta\"");
    assert_eq!(good(&text).me, node(1));
}

#[test]
fn interfaces_of_links_and_vips_are_auto_detected() {
    let interface = |name: &str, address: &str| Interface {
        name: name.to_owned(),
        addresses: vec![(address.parse().unwrap(), 24)],
    };
    let text = TWO.replace("interface = \"eth0\"\n", "") + "[[link]]\ntype = \"bcast\"\n";
    let read = |host: &str, interfaces: &[Interface]| {
        let machine =
            ThisMachine { host_name: host.to_owned(), interfaces: interfaces.to_vec(), is_virtual: false };
        let (settings, warnings) = parse_on(&machine, "x.toml", &text).unwrap();
        let links = settings.links.iter().map(|link| settings.link_name(link.id));
        let machine_warnings = warnings.iter().filter(|warning| warning.message.starts_with("this machine"));
        (settings.me.raw(), links.collect::<Vec<_>>().join(" "), machine_warnings.count())
    };
    // The interface that has the address wins over another one in the same subnet.
    let found = [interface("dmz", "10.0.0.9"), interface("lan0", "10.0.0.2")];
    assert_eq!(read("localhost", &found), (1, "ucast:lan0 bcast:dmz".to_owned(), 0));
    let elsewhere = [interface("lan0", "10.7.0.2")];
    assert_eq!(read("beta", &elsewhere), (1, "ucast:10.0.0.2 bcast:10.0.0.100".to_owned(), 2));
}

#[test]
fn every_key_is_read() {
    let text = with(
        "tie_break = \"always\"",
        "tie_break = \"ping\"\nping = \"router\"\nnumber = 3\nchange = \"-gamma\"",
    ) + "[timing]\nkeepalive = 0.02\nreachtime = \"9s\"\ndeadtime = \"100ms\"\nwarntime = \"60ms\"\ninitdead = 3\n\
           [control]\nsocket = \"other.sock\"\n[metrics]\nlisten = \"[::1]:9000\"\n\
           [runtime]\nrealtime = false\nscheduling = \"fifo\"\npriority = 70\ncpus = [1, 3]\nstate_dir = \"/s\"\n\
           bpffs = \"/b\"\nxdp = \"generic\"\ngeneration = \"time\"\nannounce_refresh = \"5s\"\n\
           [[link]]\ntype = \"mcast\"\ninterface = \"eth1\"\ngroup = \"ff05::6:94\"\nttl = 4\nport = 7000\n\
           [[link]]\ntype = \"bcast\"\ninterface = \"eth1\"\n\
           [[link]]\ntype = \"ucast\"\ninterface = \"eth0\"\npeers = { alpha = \"fe80::1\", beta = \"fe80::2\" }\n\
           [[group]]\nname = \"db\"\nauto_failback = true\n\
           [[group.resource]]\naddress = \"fd00::100\"\ninterface = \"eth1\"\n\
           [[ping]]\nname = \"router\"\ntargets = [\"10.0.0.254\"]\ninterval = \"20ms\"\ndeadtime = \"2s\"\n";
    let settings = good(&text);
    assert_eq!(settings.reachtime, Duration::from_secs(9));
    assert_eq!(settings.tie_break_ping, Some(0));
    assert_eq!(settings.pings[0].interval, Duration::from_millis(20));
    assert_eq!(settings.pings[0].deadtime, Duration::from_secs(2));
    assert_eq!(settings.timing.keepalive, Duration::from_millis(20));
    assert_eq!(settings.timing.warntime, Duration::from_millis(60));
    assert_eq!(settings.timing.initdead, Duration::from_secs(3));
    assert_eq!(settings.quorum.policy, Policy::TwoNode(TieBreak::Ping));
    assert_eq!(settings.control_socket, PathBuf::from("/etc/xbeat/other.sock"));
    assert_eq!(settings.metrics_listen, Some("[::1]:9000".parse().unwrap()));
    assert_eq!(settings.runtime.cpus, [1, 3]);
    assert_eq!(settings.runtime.announce_refresh, Duration::from_secs(5));
    assert_eq!(settings.runtime.xdp, XdpSetting::Generic);
    assert_eq!(
        settings.links[1].network().unwrap().cast,
        Cast::Multicast { group: "ff05::6:94".parse().unwrap(), ttl: 4 }
    );
    assert_eq!(settings.links[1].network().unwrap().port, 7000);
    let names: Vec<String> = settings.links.iter().map(|link| settings.link_name(link.id)).collect();
    assert_eq!(names, ["ucast:eth0", "mcast:eth1", "bcast:eth1", "ucast:eth0#4"]);
    assert_eq!(settings.groups[1].prefer, [node(0), node(1)]);
    assert_eq!(settings.groups[1].addresses[0].prefix, 128);
    assert!(settings.groups[1].auto_failback);
}

#[test]
fn one_mistake_gives_one_error() {
    let timing = |lines: &str| appended(&format!("[timing]\n{lines}"));
    for (text, at, words) in [
        (with("name = \"web\"", "nmae = \"web\""), "nmae", "did you mean `name`?"),
        (with("[cluster]", "[clutser]"), "[clutser]", "did you mean `cluster`?"),
        (with("[[group.resource]]", "[[group.resuorce]]"), "resuorce", "did you mean `resource`?"),
        (with("tie_break = \"always\"", "tie_brake = \"always\""), "tie_brake", "did you mean `tie_break`?"),
        (
            with("name = \"web\"", "name = \"web\"\nnode = \"gamma\""),
            "node = \"gamma\"",
            "is not in the list",
        ),
        (with("name = \"web\"", "name = 7"), "name = 7", "is an integer, not a string"),
        (with("name = \"web\"", "name = \"two words\""), "two words", "has a character"),
        (timing("keepalive = \"10ms\"\ndeadtime = \"20ms\""), "deadtime = ", "not more than twice"),
        (timing("deadtime = \"15ms\""), "deadtime = ", "write deadtime = \"30ms\""),
        (timing("keepalive = 0"), "keepalive = 0", "outside 500us to 60s"),
        (timing("keepalive = \"10 parsecs\""), "parsecs", "unit"),
        (timing("keepalive = true"), "keepalive = true", "not an interval"),
        (timing("warntime = \"50ms\""), "warntime", "never warn"),
        (timing("initdead = \"40ms\""), "initdead", "below deadtime"),
        (timing("max_deadtime = \"40ms\""), "max_deadtime", "below deadtime"),
        (timing("max_deadtime = \"3s\""), "max_deadtime", "exceeds initdead"),
        (with("\"two-node\"", "\"three-node\""), "three-node", "valid values are `majority`"),
        (with("\"two-node\"", "\"majority\""), "tie_break = ", "needs no `tie_break`"),
        (with("tie_break = \"always\"", ""), "[quorum]", "lacks `tie_break`"),
        (with("tie_break = \"always\"", "tie_break = \"coin\""), "coin", "valid values are"),
        (with("type = \"ucast\"", "type = \"ucast\"\nttl = 3"), "ttl", "has no `ttl`"),
        (with("type = \"ucast\"", "type = \"ucast\"\nport = 0"), "port", "from 1 to 65535"),
        (with("beta = \"10.0.0.2\"", "beta = \"fd00::2\""), "peers", "mixes IPv4 and IPv6"),
        (with("beta = \"10.0.0.2\"", "beta = \"10.0.0.1\""), "peers", "twice"),
        (with("beta = \"10.0.0.2\"", "beta = \"224.0.0.1\""), "peers", "not the address of one node"),
        (with("beta = \"10.0.0.2\"", "beta = \"fe80::2%eth0\""), "peers", "without '%'"),
        (with("beta = \"10.0.0.2\"", "beta = \"none\""), "[[link]]", "no [[link]] joins"),
        (with(", beta = \"10.0.0.2\"", ""), "peers", "lacks node `beta`"),
        (with(", beta =", ", beta = \"10.0.0.2\", gamma ="), "peers", "but no [[node]] has"),
        (with("[\"alpha\", \"beta\"]", "[\"alpha\", \"zeta9\"]"), "zeta9", "but no [[node]] has"),
        (with("[\"alpha\", \"beta\"]", "[\"alpha\", \"alpha\"]"), "\"alpha\"]", "`alpha` twice"),
        (with("[\"alpha\", \"beta\"]", "[]"), "prefer", "no node may hold"),
        (with("10.0.0.100/24", "10.0.0.100/33"), "/33", "between 1 and 32"),
        (with("10.0.0.100/24", "10.0.0.2"), "address = ", "node's own address"),
        (with("10.0.0.100/24", "10.0.0.255/24"), "address = ", "cannot be a virtual IP"),
        (with("type = \"ip\"", "type = \"ipv4\""), "ipv4", "valid values are `ip`, `systemd`"),
        (
            with("interface = \"eth0\"\npeers", "interface = \"eth0/1\"\npeers"),
            "eth0/1",
            "no interface name has",
        ),
        (appended("[runtime]\nscheduling = \"deadline\"\ncpus = [1]"), "cpus", "cannot be pinned"),
        (appended("[runtime]\ncpus = [1, 1]\nscheduling = \"fifo\""), "cpus", "1 twice"),
        (appended("[runtime]\npriority = 100"), "priority", "from 1 to 99"),
        (appended("[metrics]\nlisten = \"localhost\""), "localhost", "not an address and a port"),
        (
            appended(
                "[[group]]\nname = \"web\"\n[[group.resource]]\naddress = \"10.0.0.101\"\ninterface = \"e\"",
            ),
            "name = \"web\"",
            "listed twice",
        ),
        (appended("[pings]\n"), "[pings]", "no key `pings`"),
    ] {
        // A duplicate is reported at its second occurrence.
        if words == "listed twice" {
            let errors = read(&text).unwrap_err();
            assert_eq!(errors.len(), 1, "{errors:#?}");
            assert!(errors[0].line > TWO.lines().count());
            continue;
        }
        one_error(&text, at, words);
    }
}

#[test]
fn an_address_may_look_like_that_of_a_smaller_network() {
    for address in
        ["10.0.1.0/23", "10.0.0.255/23", "10.0.0.254/31", "10.0.0.255/32", "10.0.0.100", "fd00::/64"]
    {
        good(&with("10.0.0.100/24", address));
    }
}

#[test]
fn hashes_are_equal_on_all_nodes_and_change_with_the_links() {
    let hashes = |node: &str, text: &str| consistency::items(&parse("f", text, node).unwrap().0);
    assert_eq!(hashes("alpha", FULL), hashes("beta", FULL));
    let link = "[[link]]\ntype = \"bcast\"\ninterface = \"eth9\"\n";
    assert_ne!(hashes("alpha", TWO), hashes("alpha", &appended(link)));
    assert_eq!(hashes("alpha", &appended(link)), hashes("beta", &appended(&link.replace("eth9", "eth8"))));
}

#[test]
fn indistinguishable_links_are_rejected() {
    let link = "[[link]]\ntype = \"ucast\"\ninterface = \"eth0\"\npeers = { alpha = \"10.0.0.1\", beta = \"10.0.0.3\" }";
    let errors = read(&appended(link)).unwrap_err();
    assert!(errors[0].message.contains("same addresses and port"), "{errors:#?}");
    good(&appended(&format!("{link}\nport = 695")));
}

#[test]
fn a_whole_number_may_be_quoted() {
    let link = "[[link]]\ntype = \"bcast\"\ninterface = \"e\"\nport = ";
    assert_eq!(
        good(&appended(&format!("{link}\"1694\""))).links,
        good(&appended(&format!("{link}1694"))).links
    );
    for port in ["\"65536\"", "\"http\"", "\"\""] {
        one_error(&appended(&format!("{link}{port}")), &format!("port = {port}"), "from 1 to 65535");
    }
}

#[test]
fn limits_are_enforced() {
    let mut nodes = String::new();
    for index in 0..33 {
        let _ = writeln!(nodes, "[[node]]\nname = \"n{index}\"");
    }
    let text = format!(
        "[cluster]\nname = \"x\"\nnode = \"n0\"\n{nodes}[[link]]\ntype = \"bcast\"\ninterface = \"e\"\n"
    );
    let errors = read(&text).unwrap_err();
    assert!(errors[0].message.contains("at most 32"), "{errors:#?}");
    let links = "[[link]]\ntype = \"bcast\"\ninterface = \"e\"\nport = 1\n".repeat(9);
    assert!(read(&appended(&links)).unwrap_err().iter().any(|error| error.message.contains("at most 8")));
    let groups = (0..64).fold(String::new(), |text, index| format!("{text}[[group]]\nname = \"g{index}\"\n"));
    assert!(read(&appended(&groups)).unwrap_err().iter().any(|error| error.message.contains("at most 64")));
}

#[test]
fn risky_settings_give_warnings() {
    let no_quorum = TWO.replace("policy = \"two-node\"\n", "").replace("tie_break = \"always\"", "");
    one_warning(&no_quorum, "the other cannot take over");
    one_warning(TWO, "tie_break \"always\"");
    let pings = "[[ping]]\nname = \"gateway\"\ntargets = [\"10.0.0.254\"]\n";
    one_warning(&(with("\"always\"", "\"ping\"") + pings), "tie_break \"ping\"");
    let fence = with("\"always\"", "\"fence\"");
    one_warning(&fence, "tie_break \"fence\"");
    one_warning(&(fence + "\n[[fence]]\nnode = \"alpha\"\nagent = \"fence_ipmilan\"\n"), "can fence beta");
    one_warning(&appended("[timing]\ndeadtime = \"25ms\""), "less than three times");
    one_warning(&appended("[timing]\nwarntime = \"10ms\""), "warns all the time");
    one_warning(&appended("[runtime]\ncpus = [1]"), "uses SCHED_FIFO");
    one_warning(&appended("[runtime]\npriority = 50"), "threaded interrupts");
    let (_, warnings) = read(TWO).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
}

#[test]
fn every_receive_mode_is_parsed() {
    for (word, setting) in [
        ("auto", XdpSetting::Auto),
        ("native", XdpSetting::Native),
        ("generic", XdpSetting::Generic),
        ("tcx", XdpSetting::Tcx),
        ("off", XdpSetting::Off),
    ] {
        assert_eq!(good(&appended(&format!("[runtime]\nxdp = \"{word}\""))).runtime.xdp, setting);
    }
}

#[test]
fn a_witness_votes_and_never_serves() {
    let three = with("name = \"beta\"\n", "name = \"beta\"\n[[node]]\nname = \"gamma\"\nwitness = true\n")
        .replace("two-node", "majority")
        .replace("tie_break = \"always\"", "")
        .replace("beta = \"10.0.0.2\"", "beta = \"10.0.0.2\", gamma = \"10.0.0.3\"");
    let (settings, warnings) = read(&three).unwrap();
    assert!(settings.nodes[2].witness);
    assert!(warnings.is_empty(), "{warnings:#?}");
    one_error(&three.replace("\"beta\"]", "\"gamma\"]"), "prefer", "a witness");
    let default = good(&three.replace("prefer = [\"alpha\", \"beta\"]\n", ""));
    assert_eq!(default.groups[0].prefer, [node(0), node(1)]);
    one_error(&three.replace("majority", "two-node"), "policy", "3 are listed");
}

#[test]
fn broken_syntax_hides_no_other_mistake() {
    let text = with("name = \"web\"", "name = \"web").replace("\"10.0.0.100/24\"", "\"10.0.0.300/24\"");
    let errors = read(&text).unwrap_err();
    let lines: Vec<usize> = errors.iter().map(|error| error.line).collect();
    assert!(lines.contains(&3) && lines.contains(&27), "{errors:#?}");
    assert!(errors.iter().all(|error| error.kind != report::Kind::Missing), "{errors:#?}");
}

#[test]
fn the_number_of_errors_is_bounded() {
    let text = (0..500).fold(String::new(), |text, index| format!("{text}unknown{index} = 1\n"));
    let Err(ConfigErrors::Invalid(invalid)) = parse("x", &text, "alpha") else { panic!("accepted") };
    assert_eq!(invalid.errors.len(), FINDINGS_MAX);
    assert!(invalid.more >= 400);
}

#[test]
fn the_largest_file_of_errors_is_parsed_quickly() {
    let text = "x=\n".repeat(FILE_MAX as usize / 3);
    // This takes a second. Counting the preceding lines for every error would take minutes.
    let Err(ConfigErrors::Invalid(invalid)) = parse("x", &text, "alpha") else { panic!("accepted") };
    assert_eq!(invalid.errors.len(), FINDINGS_MAX);
}

#[test]
fn pipes_and_devices_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let pipe = directory.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    for path in [pipe.as_path(), std::path::Path::new("/dev/zero")] {
        let error = load(path).unwrap_err().render(RenderStyle::Plain);
        assert!(error.contains("not a regular file"), "{error}");
    }
}

#[test]
fn reports_name_file_line_and_remedy() {
    let errors =
        parse("web.toml", &with("type = \"ucast\"", "type = \"ucast\"\nport = 0"), "alpha").unwrap_err();
    let plain = errors.render(RenderStyle::Plain);
    assert!(plain.starts_with("web.toml:17:8: error: "), "{plain}");
    assert!(plain.ends_with("web.toml: 1 error\n"), "{plain}");
    let framed = errors.render(RenderStyle::Framed);
    assert!(
        framed.contains("web.toml:17:8") && framed.contains("port = 0") && framed.contains("help:"),
        "{framed}"
    );
    assert!(!framed.contains('\u{1b}'), "{framed}");
    assert!(errors.render(RenderStyle::Coloured).contains('\u{1b}'));
}

proptest! {
    #[test]
    fn arbitrary_text_does_not_panic(text in "\\PC{0,400}") {
        if let Err(errors) = parse("x", &text, "alpha") {
            prop_assert!(!errors.render(RenderStyle::Framed).is_empty());
        }
    }

    #[test]
    fn a_mutated_file_does_not_panic(
        text in prop::sample::select(vec![TWO, FULL]),
        cuts in proptest::collection::vec((any::<prop::sample::Index>(), 0_usize..12, "[\\[\\]={}\",.a-z0-9\u{e4}\n]{0,6}"), 1..6),
    ) {
        let mut text: Vec<char> = text.chars().collect();
        for (at, length, insert) in cuts {
            let at = at.index(text.len());
            let end = (at + length).min(text.len());
            text.splice(at..end, insert.chars());
            if text.is_empty() {
                break;
            }
        }
        let text: String = text.into_iter().collect();
        match parse("x", &text, "alpha") {
            Ok((settings, _)) => prop_assert!(!settings.nodes.is_empty() && !settings.links.is_empty()),
            Err(errors) => {
                prop_assert!(!errors.render(RenderStyle::Framed).is_empty());
                prop_assert!(!errors.render(RenderStyle::Plain).is_empty());
            }
        }
    }
}

#[test]
fn two_nodes_cannot_have_one_id() {
    let wrong = |name: &str, id: &str| {
        let text = with(&format!("name = \"{name}\""), &format!("name = \"{name}\"\nid = {id}"));
        parse("x.toml", &text, "alpha").unwrap_err().render(RenderStyle::Plain)
    };
    assert!(wrong("beta", "0").contains("has the id of `alpha`"));
    assert!(wrong("alpha", "1").contains("without one a node's id is its index"));
    assert!(wrong("beta", "32").contains("from 0 to 31"));
}

/// The state directory of the machine `alpha`, with its stored voters.
struct StateDir(tempfile::TempDir);

impl StateDir {
    /// Creates the state of a cluster with three committed voters.
    fn three() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        let (settings, _) = machine.load(&["\"alpha\"", "\"beta\"", "\"gamma\""]).unwrap();
        let membership = agent_core::config::Membership::initial(agent_common::NodeSet::first(3));
        crate::voters::save(&settings, membership, |_| None).unwrap();
        machine
    }

    /// Loads a file with this list of nodes. The first one is this machine.
    fn load(&self, nodes: &[&str]) -> Result<(Settings, Vec<Warning>), String> {
        let list: String = nodes.iter().map(|node| format!("[[node]]\nname = {node}\n")).collect();
        let text = format!(
            "[cluster]\nname = \"web\"\nnode = {}\n{list}[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n\
             [runtime]\nstate_dir = \"{}\"\n",
            nodes[0].lines().next().unwrap(),
            self.0.path().display()
        );
        let file = self.0.path().join("xbeat.toml");
        std::fs::write(&file, text).unwrap();
        super::load(&file).map_err(|errors| errors.render(RenderStyle::Plain))
    }
}

#[test]
fn a_node_keeps_its_id_when_the_list_changes() {
    let machine = StateDir::three();
    let wrong = |nodes: &[&str]| machine.load(nodes).unwrap_err();
    let moved = wrong(&["\"alpha\"", "\"gamma\""]);
    assert!(moved.contains("`gamma` is node 2") && moved.contains("write id = 2"), "{moved}");
    let replaced = wrong(&["\"alpha\"", "\"beta\"", "\"delta\""]);
    assert!(replaced.contains("which `gamma` still is") && replaced.contains("write id = 3"), "{replaced}");

    let right = |nodes: &[&str]| machine.load(nodes).unwrap().0;
    let removed = right(&["\"alpha\"", "\"gamma\"\nid = 2"]);
    assert_eq!(removed.listed_ids().map(NodeId::raw).collect::<Vec<_>>(), [0, 2]);
    assert_eq!(removed.node_name(node(1)), "beta", "it stays known until it has lost its vote");
    let replaced = right(&["\"alpha\"", "\"beta\"", "\"delta\"\nid = 3"]);
    assert_eq!(replaced.listed_ids().map(NodeId::raw).collect::<Vec<_>>(), [0, 1, 3]);
    let renamed = right(&["\"db1\"", "\"beta\"", "\"gamma\""]);
    assert_eq!(renamed.me, NodeId::FIRST, "the same machine has another name");
}

/// The stored voters of a node that was down are older than the file that it gets.
#[test]
fn a_node_with_stale_voters_accepts_the_current_file() {
    let machine = StateDir::three();
    let (_, warnings) = machine.load(&["\"alpha\"", "\"delta\"\nid = 3", "\"omega\"\nid = 4"]).unwrap();
    assert!(
        warnings.iter().any(|warning| warning.message.contains("(alpha, beta, gamma) half or more")),
        "{warnings:?}"
    );

    // It knows of a fourth node that its old file does not list.
    let (settings, _) = machine.load(&["\"alpha\"", "\"beta\"", "\"gamma\""]).unwrap();
    let membership = agent_core::config::Membership::initial(agent_common::NodeSet::first(4));
    // Meanwhile the third was replaced.
    let called = |id: NodeId| (id.raw() == 2).then_some("kappa");
    crate::voters::save(&settings, membership, called).unwrap();
    for nodes in
        [&["\"alpha\"", "\"beta\"", "\"gamma\""][..], &["\"alpha\"", "\"beta\"", "\"kappa\"", "\"delta\""]]
    {
        let (settings, _) = machine.load(nodes).unwrap();
        assert_eq!(settings.listed_ids().count(), nodes.len(), "the old file, and the present one");
    }
}

#[test]
fn a_database_vm_needs_a_long_enough_grace_period() {
    let database = "[[group.resource]]\ntype = \"systemd\"\nunit = \"postgresql\"\nexclusive = true\n[[fence]]\nnode = \"alpha\"\nagent = \"fence_ipmilan\"\n[[fence]]\nnode = \"beta\"\nagent = \"fence_ipmilan\"";
    for (is_virtual, deadtime, services, is_warned) in [
        (true, "50ms", database, true),
        (true, "500ms", database, false),
        (false, "50ms", database, false),
        (true, "50ms", "", false),
    ] {
        let text = appended(&format!("{services}\n[timing]\ndeadtime = \"{deadtime}\""));
        let machine = ThisMachine { host_name: "alpha".to_owned(), is_virtual, ..ThisMachine::default() };
        let (_, warnings) = parse_on(&machine, "xbeat.toml", &text).unwrap();
        let found =
            warnings.iter().any(|warning| warning.message.contains("a virtual machine may be paused"));
        assert_eq!(found, is_warned, "{is_virtual} {deadtime} {services:?} {warnings:#?}");
    }
}

#[test]
fn lookalike_characters_are_reported() {
    let name = "name = \"web\"\n";
    for (text, at, words) in [
        (with(name, "name\u{a0}= \"web\"\n"), "name\u{a0}", "this is a no-break space | write a plain space"),
        (with(name, "name = \"web\"\u{a0}\n"), "web", "this is a no-break space"),
        (with(name, "\u{200b}name = \"web\"\n"), "\u{200b}", "this is a zero-width space | remove it"),
        (
            with(name, "name = \u{201c}web\u{201d}\n"),
            "\u{201c}",
            "this is a typographic quote | write \" instead",
        ),
        (with(name, "name = 'web\u{2019}\n"), "'web", "this is a typographic quote | write ' instead"),
        (
            with("tie_break", "tie\u{2010}break"),
            "tie\u{2010}",
            "this is a typographic dash | write - instead",
        ),
        (with(name, "name = \"web\" // two nodes\n"), "//", "`//` does not start a comment | write `#`"),
        (format!("; two nodes\n{TWO}"), ";", "`;` does not start a comment | write `#`"),
        (format!("/* two nodes */\n{TWO}"), "/*", "`/*` does not start a comment"),
        (with(name, "name = \"web\";\n"), ";", "a line must not end with `;` | remove it"),
        (format!("```toml\n{TWO}"), "```", "a Markdown code fence is not part of the file | remove the line"),
        (
            with(name, "<<<<<<< HEAD\nname = \"web\"\n=======\nname = \"shop\"\n>>>>>>> f634149e\n"),
            "<<<<<<<",
            "git could not merge two versions here | keep one",
        ),
        (
            with("name = \"alpha\"", "name = \"alpha\u{200b}\""),
            "\u{200b}",
            "there is a zero-width space in it: remove it",
        ),
        (
            with("10.0.0.100/24", "10.0.0.100/255.255.255.0"),
            "/255",
            "netmask instead of a prefix length | write \"10.0.0.100/24\"",
        ),
    ] {
        let errors = read(&text).expect_err(words);
        let line = text.lines().position(|line| line.contains(at)).unwrap() + 1;
        let report: Vec<String> = errors
            .iter()
            .map(|error| format!("{}: {} | {}", error.line, error.message, error.help))
            .collect();
        assert!(
            report[0].starts_with(&format!("{line}: ")) && report[0].contains(words),
            "{words}: {report:#?}"
        );
    }
    let quoted = with(name, "name = \"web\"   # \u{201c}the\u{a0}web\u{201d}; // see \u{2013}\n");
    assert_eq!(good(&quoted).cluster, "web", "a comment may have everything");
    let unquoted = read(&with(name, "name = /a//b\n")).unwrap_err();
    assert!(unquoted[0].message.contains("must be quoted"), "{unquoted:#?}");
}

#[test]
fn a_node_needs_no_interface_for_a_link_that_it_is_not_on() {
    let example = include_str!("../../../../configs/three-node-witness.toml");
    for (name, expected) in [("alpha", vec!["eth0", "eth1"]), ("gamma", vec!["eth0"])] {
        let (settings, _) = parse("/etc/xbeat/xbeat.toml", example, name).unwrap();
        assert_eq!(crate::addresses::monitored_interfaces(&settings), expected, "{name}");
    }
}

#[test]
fn only_a_link_local_address_may_repeat_in_its_group_on_another_interface() {
    let vip = |address: &str, rest: &str| format!("[[group.resource]]\naddress = \"{address}/64\"\n{rest}\n");
    let file = |vips: &str| appended(&format!("[[group]]\nname = \"router\"\n{vips}"));
    let [on_a, on_b] = ["interface = \"a\"", "interface = \"b\""];
    let first = vip("fe80::1", on_a);
    let second = vip("fe80::1", on_b);
    let twice = consistency::items(&good(&file(&format!("{first}{second}"))));
    let once = consistency::items(&good(&file(&first)));
    assert!(
        twice.iter().any(|ours| once.iter().all(|theirs| theirs.item != ours.item)),
        "peers see no difference"
    );
    for vips in [
        format!("{first}{second}{first}"),
        format!("{first}[[group]]\nname = \"other\"\n{second}"),
        vip("fe80::1", "") + &first,
        first + &vip("fe80::1", ""),
        vip("fd00::1", on_a) + &vip("fd00::1", on_b),
    ] {
        let errors = read(&file(&vips)).unwrap_err();
        assert_matches!(&errors[..], [error] if error.message.contains("listed twice"), "{errors:#?}");
    }
}
