#![allow(clippy::unwrap_used, reason = "tests")]

use agent_api::states::Word::Known;
use agent_api::status::{LinkStatus, ModifiedFile, NodeStatus};
use agent_config::keys::generate::Rotation;
use agent_core::{LinkState, PeerState};

use super::rule::Cause;
use super::*;

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const HEAD: &str = r#"cluster.name = "web"
timing = { keepalive = "200ms", deadtime = "1s" }
node = [{ name = "alpha" }, { name = "beta" }, { name = "gamma", witness = true }]
group = [{ name = "vip", resource = [{ address = "10.0.0.100/24" }] }]
"#;
const UCAST: &str = r#"[[link]]
type = "ucast"
port = 694
peers = { alpha = "10.0.0.1", beta = "10.0.0.2", gamma = "10.0.0.3" }
"#;
const MCAST: &str = "[[link]]\ntype = \"mcast\"\ngroup = \"239.1.1.1\"\ninterface = \"eth0\"\n";
const BCAST: &str = "[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n";
const SERIAL: &str = r#"[[link]]
type = "serial"
baud = 115200
devices = { alpha = ["/dev/ttyS0"], beta = ["/dev/ttyS0", "/dev/ttyS1"], gamma = ["/dev/ttyS0"] }
"#;

/// Builds a key file from words such as `1a`: an ID, and a letter for the secret. The first key signs.
fn key_file(words: &str) -> String {
    let entries = words.split(' ').map(|word| word.split_at(1));
    let entries =
        entries.map(|(id, secret)| format!("[[key]]\nid = {id}\nsecret = \"{}\"\n", secret.repeat(44)));
    format!("sign_with = {}\n{}", &words[..1], entries.collect::<String>())
}

fn connected_status(settings: &Settings) -> Box<Status> {
    let nodes = settings.known_nodes().map(|(id, node)| {
        let shared = settings.links.iter().filter(|link| link.reaches(id) && link.reaches(settings.me));
        let ports = shared.map(|link| link.network().map(|network| network.port));
        let links =
            ports.map(|port| LinkStatus { state: Known(LinkState::Up), port, ..LinkStatus::default() });
        let name = node.name.clone();
        NodeStatus { name, state: Known(PeerState::Up), links: links.collect(), ..NodeStatus::default() }
    });
    let node = settings.node_name(settings.me).to_owned();
    let version = agent_core::RELEASE.to_string();
    Box::new(Status {
        node,
        version,
        cluster: settings.cluster.clone(),
        nodes: nodes.collect(),
        ..Status::default()
    })
}

/// Builds a connected node from its old and new configuration and keys.
fn node(name: &str, configs: [&str; 2], keys: [&str; 2]) -> Transition {
    let [old, new] =
        [0, 1].map(|index| Files { config: configs[index].to_owned(), keys: key_file(keys[index]) });
    Transition {
        status: connected_status(&reader::parse(CONFIG, &old.config, name).unwrap().0),
        old,
        new,
        loaded: None,
        roles: Roles::new(),
    }
}

fn changing_config(old: &str, new: &str) -> [Transition; 3] {
    NAMES.map(|name| node(name, [old, new], ["1a"; 2]))
}

fn changing_keys(old: &str, new: &str) -> [Transition; 3] {
    let config = format!("{HEAD}{UCAST}");
    NAMES.map(|name| node(name, [&config; 2], [old, new]))
}

/// Puts the new files on a node without a reload, as the operator does before a push.
fn edit(Transition { status, old, new, .. }: &mut Transition) {
    for (file, parts, old, new) in [
        (CONFIG, vec!["links".to_owned()], &mut old.config, &new.config),
        (reader::KEY_FILE, Vec::new(), &mut old.keys, &new.keys),
    ] {
        if old != new {
            old.clone_from(new);
            status.process.modified_files.push(ModifiedFile { file: file.to_owned(), parts, error: None });
        }
    }
}

fn cause(nodes: &[Transition]) -> Option<Cause> {
    rule::check(&members(nodes).unwrap(), std::time::Duration::ZERO).err().map(|separation| separation.cause)
}

/// Checks a change as the role makes it, with and without `--limit`, and as a push does.
fn assert_cause(what: &str, mut nodes: [Transition; 3], expected: Option<Cause>) {
    assert_eq!(cause(&nodes), expected, "{what}");
    assert_eq!(cause(&nodes[..1]), expected, "{what}, only on alpha");
    edit(&mut nodes[0]);
    assert_eq!(cause(&nodes), expected, "{what}, pushed");
    assert_eq!(cause(&nodes[..2]), expected, "{what}, pushed without gamma");
}

#[test]
fn keys_change_only_in_the_steps_of_a_rotation() {
    for (what, old, new, expected) in [
        ("add", "1a", "1a 2b", None),
        ("sign", "1a 2b", "2b 1a", None),
        ("remove", "2b 1a", "2b", None),
        ("replace an unused key", "1a 2b", "1a 2c", None),
        ("a new file", "1a", "1b", Some(Cause::Key)),
        ("another ID", "1a", "2a", Some(Cause::Key)),
        ("add and sign", "1a", "2b 1a", Some(Cause::Key)),
        ("sign and remove", "1a 2b", "2b", Some(Cause::Key)),
    ] {
        assert_cause(what, changing_keys(old, new), expected);
    }
}

#[test]
fn a_configuration_must_fit_its_predecessor() {
    let two = format!("{UCAST}{MCAST}");
    let swapped = format!("{MCAST}{UCAST}");
    let partial = UCAST.to_owned() + &UCAST.replace("10.0.0.3", "none").replace("694", "695");
    let order = [r#""alpha" }, { name = "beta""#, r#""beta" }, { name = "alpha""#];
    for (what, links, [from, to], expected) in [
        ("cluster name", UCAST, ["web", "www"], Some(Cause::ClusterName)),
        ("node order", UCAST, order, Some(Cause::NodeId)),
        ("order with IDs", UCAST, [order[0], r#""beta", id = 1 }, { id = 0, name = "alpha""#], None),
        ("new node", MCAST, ["true }", r#"true }, { name = "delta" }"#], None),
        ("replaced node", MCAST, [r#""gamma""#, r#""gamma", id = 5"#], Some(Cause::NodeId)),
        ("deadtime within initdead", UCAST, [r#""1s""#, r#""2s", initdead = "2s""#], None),
        ("deadtime above initdead", UCAST, ["1s", "3s"], Some(Cause::Deadtime)),
        ("port", UCAST, ["694", "1694"], Some(Cause::Links)),
        ("own address", UCAST, ["0.1\"", "0.9\""], None),
        ("peer address", UCAST, ["0.3", "0.9"], None),
        ("all addresses", UCAST, ["10.0.0.", "10.0.1."], Some(Cause::Links)),
        ("named interface", UCAST, ["port", "interface = \"eth0\"\nport"], None),
        ("multicast group", MCAST, ["239.1", "239.2"], Some(Cause::Links)),
        ("TTL", MCAST, ["interface", "ttl = 2\ninterface"], None),
        ("interface", BCAST, ["eth0", "eth1"], Some(Cause::Links)),
        ("type", BCAST, [BCAST, MCAST], Some(Cause::Links)),
        ("baud", SERIAL, ["115200", "230400"], Some(Cause::Links)),
        ("serial device", SERIAL, ["ttyS", "ttyUSB"], Some(Cause::Links)),
        ("keepalive", SERIAL, ["200ms", "250ms"], None),
        ("link appended", UCAST, [UCAST, &two], None),
        ("link prepended", UCAST, [UCAST, &swapped], Some(Cause::Links)),
        ("links swapped", &two, [&two, &swapped], Some(Cause::Links)),
        ("one of two ports", &two, ["694", "1694"], None),
        ("last link removed", &two, [MCAST, ""], None),
        ("first link removed", &two, [UCAST, ""], Some(Cause::Links)),
        ("the only link of the witness", &partial, ["694", "1694"], Some(Cause::Links)),
    ] {
        let old = format!("{HEAD}{links}");
        assert!(old.contains(from), "{what}");
        assert_cause(what, changing_config(&old, &old.replace(from, to)), expected);
    }
}

#[test]
fn a_detected_interface_is_not_a_change() {
    let old = format!("{HEAD}{MCAST}");
    assert_cause("detected", changing_config(&old, &old.replace("interface = \"eth0\"", "")), None);
}

#[test]
fn the_link_that_stays_must_work_in_both_directions() {
    let old = format!("{HEAD}{UCAST}{MCAST}");
    for (receiver, dead_link, expected) in
        [(0, 0, None), (0, 1, Some(Cause::Links)), (1, 1, Some(Cause::Links))]
    {
        let mut nodes = changing_config(&old, &old.replace("694", "1694"));
        nodes[receiver].status.nodes[1 - receiver].links[dead_link].state = Known(LinkState::Dead);
        for edited in 0..nodes.len() {
            edit(&mut nodes[edited]);
            assert_eq!(cause(&nodes), expected, "link {dead_link} to {receiver}, edited up to {edited}");
        }
    }
}

#[test]
fn only_connections_that_exist_and_are_meant_to_stay_count() {
    let separations: [fn(&mut NodeStatus); 3] = [
        |peer| peer.state = Known(PeerState::Dead),
        |peer| peer.considers_us_dead = true,
        |peer| peer.joined = true,
    ];
    for separate in separations {
        let mut nodes = changing_keys("1a", "1a");
        nodes[2].old.keys = key_file("1b");
        assert_eq!(cause(&nodes), Some(Cause::Key));
        for (observer, peer) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
            separate(&mut nodes[observer].status.nodes[peer]);
        }
        assert_eq!(cause(&nodes), None);
    }
    let three = format!("{HEAD}{UCAST}");
    let four = three.replace("true }", r#"true }, { name = "delta" }"#);
    let four = four.replace("gamma =", r#"delta = "10.0.0.4", gamma ="#);
    assert_cause("removed node", changing_config(&four, &three), None);

    let renamed = three.replace("alpha", "omega");
    let mut nodes = changing_config(&three, &renamed);
    nodes[0] = node("omega", [&renamed; 2], ["1a"; 2]);
    assert_eq!(cause(&nodes), None, "renamed node");
}

#[test]
fn an_edited_key_file_does_not_show_the_keys_in_use() {
    let mut nodes = changing_keys("1a", "1b");
    edit(&mut nodes[0]);
    nodes[1..].iter_mut().for_each(|node| node.new.keys = key_file("1a"));
    assert_eq!(cause(&nodes), Some(Cause::Key), "a push without --keys reloads the local keys too");
    nodes[0].new.keys = key_file("1a");
    assert_eq!(cause(&nodes), None, "the edit is undone");

    let mut nodes = changing_keys("1a", "1b");
    nodes.iter_mut().for_each(edit);
    assert_eq!(cause(&nodes), Some(Cause::UnknownKeys));
}

/// Rotates with the keys of `base`, and stops after `writes` files.
fn rotate(nodes: &mut [Transition; 3], base: usize, writes: usize) {
    let Rotation { add, sign, revoke, .. } =
        Rotation::new(nodes[base].old.parse_keys().ok().as_ref()).unwrap();
    let steps = [add, sign, revoke];
    for write in 0..writes {
        let text = &*steps[write / 3];
        nodes.iter_mut().for_each(|node| node.new.keys.clone_from(text));
        assert_eq!(cause(nodes), None, "write {write} from node {base}");
        nodes[write % 3].old.keys.clone_from(text);
    }
}

#[test]
fn a_rotation_is_safe_from_every_state_that_an_interrupted_one_leaves() {
    for (writes, base) in (0..9).flat_map(|writes| [(writes, 0), (writes, 2)]) {
        let mut nodes = changing_keys("1a", "1a");
        rotate(&mut nodes, 0, writes);
        let leaked = nodes[0].old.parse_keys().unwrap();
        rotate(&mut nodes, base, 9);
        assert!(nodes.iter().all(|node| !node.old.parse_keys().unwrap().accepts(&leaked)));
    }
}
