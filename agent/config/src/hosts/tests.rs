//! Tests of the host cache: which nodes may join, and how the file is saved and loaded.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;

use agent_common::NodeId;
use proptest::prelude::*;

use crate::hosts::{FILE, HostCache, Hosts, HostsError, JoinError, JoinOutcome, Listed, load, save};
use crate::reader;
use crate::settings::{Autojoin, Cast, Settings};

fn names() -> Vec<String> {
    ["alpha", "beta", "gamma"].map(str::to_owned).to_vec()
}

fn id(raw: u8) -> NodeId {
    NodeId::new(raw).unwrap()
}

#[test]
fn a_new_node_joins_once() {
    let names = names();
    let mut hosts = Hosts::default();
    assert_eq!(hosts.join("delta", id(9), Listed(&names), 7), Ok(true));
    assert_eq!(hosts.join("delta", id(9), Listed(&names), 8), Ok(false));
    assert_eq!(hosts.find("Delta").map(|host| (host.id, host.joined)), Some((9, 7)));
}

#[test]
fn names_and_ids_that_are_taken_are_refused() {
    let names = names();
    let mut hosts = Hosts::default();
    hosts.join("delta", id(9), Listed(&names), 7).unwrap();
    let before = hosts.clone();
    for (name, raw, error) in [
        ("beta", 12, JoinError::Listed("beta".to_owned())),
        ("BETA", 12, JoinError::Listed("BETA".to_owned())),
        ("epsilon", 1, JoinError::ListedId { id: 1, holder: "beta".to_owned() }),
        ("delta", 10, JoinError::NameTaken { name: "delta".to_owned(), id: 9 }),
        ("epsilon", 9, JoinError::IdTaken { id: 9, holder: "delta".to_owned(), name: "epsilon".to_owned() }),
        ("two words", 10, JoinError::Name("two words".to_owned())),
        ("bell\u{7}", 10, JoinError::Name("bell?".to_owned())),
    ] {
        assert_eq!(hosts.join(name, id(raw), Listed(&names), 8), Err(error));
        assert_eq!(hosts, before, "{name} changed something");
    }
}

#[test]
fn a_removed_node_cannot_rejoin_until_it_is_added() {
    let names = names();
    let mut hosts = Hosts::default();
    hosts.join("delta", id(9), Listed(&names), 7).unwrap();
    assert_eq!(hosts.remove("beta", Listed(&names), 8), Err(JoinError::Listed("beta".to_owned())));
    assert_eq!(hosts.remove("omega", Listed(&names), 8), Err(JoinError::Unknown("omega".to_owned())));
    assert_eq!(hosts.remove("delta", Listed(&names), 8), Ok(9));
    assert_eq!(hosts.join("delta", id(9), Listed(&names), 9), Err(JoinError::Removed("delta".to_owned())));
    assert_eq!(hosts.add("delta", Some(9), BTreeMap::new(), Listed(&names), 10), Ok(9));
    assert_eq!(hosts.join("delta", id(9), Listed(&names), 11), Ok(false));
}

#[test]
fn changing_id_and_addresses_preserves_other_fields() {
    let names = names();
    let mut hosts = Hosts::default();
    hosts.join("delta", id(9), Listed(&names), 7).unwrap();
    let address = || BTreeMap::from([("ucast:eth0".to_owned(), "10.0.0.4".parse().unwrap())]);
    assert_eq!(hosts.add("delta", None, address(), Listed(&names), 8), Ok(9));
    assert_eq!(hosts.add("delta", Some(20), BTreeMap::new(), Listed(&names), 9), Ok(20));
    let host = hosts.find("delta").unwrap();
    assert_eq!((host.id, host.joined, &host.addresses), (20, 7, &address()));
    assert_eq!(
        hosts.add("epsilon", Some(20), BTreeMap::new(), Listed(&names), 9),
        Err(JoinError::IdTaken { id: 20, holder: "delta".to_owned(), name: "epsilon".to_owned() })
    );
}

#[test]
fn id_exhaustion_is_an_error() {
    let names = names();
    let mut hosts = Hosts::default();
    for index in 0..29 {
        hosts.add(&format!("n{index}"), None, BTreeMap::new(), Listed(&names), 0).unwrap();
    }
    assert_eq!(hosts.add("last", None, BTreeMap::new(), Listed(&names), 0), Err(JoinError::Full));
}

proptest! {
    #[test]
    fn a_self_assigned_id_is_unused_and_stable(name in "[a-z]{1,20}", taken in proptest::collection::vec(3u8..32, 0..20)) {
        let names = names();
        let mut hosts = Hosts::default();
        for raw in taken {
            let _ = hosts.add(&format!("x{raw}"), Some(raw), BTreeMap::new(), Listed(&names), 0);
        }
        let own = hosts.free_id(&name, Listed(&names)).unwrap();
        prop_assert!((3..32).contains(&own) && hosts.by_id(own).is_none());
        prop_assert_eq!(hosts.free_id(&name, Listed(&names)), Some(own));
    }
}

#[test]
fn the_file_round_trips_and_corruption_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let state_dir = directory.path().join("state");
    assert_eq!(load(&state_dir).unwrap(), Hosts::default());
    let mut hosts = Hosts { own: Some(17), ..Hosts::default() };
    let address = BTreeMap::from([("ucast:eth0".to_owned(), "fd00::4".parse().unwrap())]);
    hosts.add("delta", Some(9), address, Listed(&names()), 7).unwrap();
    hosts.add("epsilon", Some(10), BTreeMap::new(), Listed(&names()), 7).unwrap();
    hosts.remove("epsilon", Listed(&names()), 8).unwrap();
    save(&state_dir, &hosts).unwrap();
    assert_eq!(load(&state_dir).unwrap(), hosts);
    for (text, expected) in [
        ("[[host]]\nname = \"a\"\n", "missing field"),
        ("own = 40\n", "40 is not a valid node id"),
        ("nonsense", "hosts.toml"),
        ("[[host]]\nname = \"a b\"\nid = 9\njoined = 0\n", "not a valid node name"),
        (
            "[[host]]\nname = \"a\"\nid = 9\njoined = 0\n[[host]]\nname = \"b\"\nid = 9\njoined = 0\n",
            "the same id 9",
        ),
    ] {
        std::fs::write(state_dir.join(FILE), text).unwrap();
        let error = load(&state_dir).unwrap_err();
        assert_matches!(error, HostsError::Damaged { .. }, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn unknown_fields_of_a_later_release_are_preserved() {
    let directory = tempfile::tempdir().unwrap();
    let text = "own = 17\nrevision = 3\n[[host]]\nname = \"delta\"\nid = 9\njoined = 7\nzone = \"east\"\n\
                [[removed]]\nname = \"omega\"\nat = 8\nby = \"root\"\n[limits]\nhosts = 5\n";
    std::fs::write(directory.path().join(FILE), text).unwrap();
    let mut hosts = load(directory.path()).unwrap();
    assert_eq!((hosts.own, hosts.find("delta").unwrap().id), (Some(17), 9));
    hosts.join("epsilon", id(10), Listed(&names()), 9).unwrap();
    save(directory.path(), &hosts).unwrap();
    let saved = std::fs::read_to_string(directory.path().join(FILE)).unwrap();
    for kept in ["revision = 3", "zone = \"east\"", "by = \"root\"", "[limits]\nhosts = 5"] {
        assert!(saved.contains(kept), "{kept}: {saved}");
    }
    assert_eq!(load(directory.path()).unwrap(), hosts);
}

fn settings(cluster: &str, links: &str, state_dir: &Path, host: &str) -> Result<Settings, String> {
    let text = format!(
        "[cluster]\nname = \"x\"\n{cluster}\n[[node]]\nname = \"alpha\"\n[[node]]\nname = \"beta\"\n[[node]]\nname = \"gamma\"\n\
         {links}\n[runtime]\nstate_dir = \"{}\"\n",
        state_dir.display()
    );
    let file = state_dir.join("xbeat.toml");
    let named = text.replacen("[cluster]\n", &format!("[cluster]\nnode = \"{host}\"\n"), 1);
    std::fs::write(&file, named).unwrap();
    reader::load(&file)
        .map(|(settings, _)| settings)
        .map_err(|errors| errors.render(reader::RenderStyle::Plain))
}

const BCAST: &str = "[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"";
const UCAST: &str = "[[link]]\ntype = \"ucast\"\ninterface = \"eth0\"\n\
                     peers = { alpha = \"10.0.0.1\", beta = \"10.0.0.2\", gamma = \"10.0.0.3\" }";

#[test]
fn the_settings_reserve_ids_for_joining_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let none = settings("", BCAST, dir, "alpha").unwrap();
    assert_eq!((none.nodes.len(), none.listed(), none.autojoin), (3, 3, Autojoin::None));
    let other = settings("autojoin = \"other\"", BCAST, dir, "alpha").unwrap();
    assert_eq!((other.nodes.len(), other.listed(), other.known_nodes().count()), (32, 3, 3));
    assert!(settings("autojoin = \"other\"", BCAST, dir, "delta").unwrap_err().contains("not in the list"));
    let any = settings("autojoin = \"any\"", BCAST, dir, "delta").unwrap();
    assert_eq!(any.node_name(any.me), "delta");
    assert!(any.me.index() >= 3);
    assert!(any.nodes[any.me.index()].joined);
    super::save_own_id(&any).unwrap();
    assert_eq!(load(dir).unwrap().own, Some(any.me.raw()));
    // The saved id is kept, although the hash would choose another.
    let mut hosts = load(dir).unwrap();
    hosts.own = Some(31);
    save(dir, &hosts).unwrap();
    assert_eq!(settings("autojoin = \"any\"", BCAST, dir, "delta").unwrap().me, id(31));
    let refused = settings("autojoin = \"any\"", UCAST, dir, "alpha").unwrap_err();
    assert!(refused.contains("no node can join"), "{refused}");
    let refused = settings("autojoin = \"all\"", BCAST, dir, "alpha").unwrap_err();
    assert!(refused.contains("cannot be \"all\""), "{refused}");
    std::fs::write(dir.join(FILE), "nonsense").unwrap();
    let refused = settings("", BCAST, dir, "alpha").unwrap_err();
    assert!(refused.contains("hosts.toml"), "{refused}");
}

#[test]
fn an_added_node_has_its_addresses_and_no_vote() {
    let directory = tempfile::tempdir().unwrap();
    let before = settings("", UCAST, directory.path(), "alpha").unwrap();
    let mut link = HostCache::new(&before);
    let address = |link: &str| BTreeMap::from([(link.to_owned(), "10.0.0.9".parse().unwrap())]);
    let wrong = link.add(&before, "delta", Some(5), address("ucast:eth7"), 0).unwrap_err().to_string();
    assert!(wrong.contains("there are: ucast:eth0"), "{wrong}");
    assert_eq!(link.add(&before, "delta", Some(5), address("ucast:eth0"), 0).unwrap(), id(5));
    let after = settings("", UCAST, directory.path(), "alpha").unwrap();
    assert_eq!(after.nodes.len(), 6);
    assert_eq!(after.known_nodes().map(|(id, _)| id.raw()).collect::<Vec<u8>>(), [0, 1, 2, 5]);
    let Cast::Unicast { addresses } = &after.links[0].network().unwrap().cast else { panic!("ucast") };
    assert_eq!(addresses[5], Some("10.0.0.9".parse().unwrap()));
    assert_eq!(addresses[4], None);
}

#[test]
fn a_conflict_with_the_node_list_is_reported_once() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings("autojoin = \"other\"", BCAST, directory.path(), "alpha").unwrap();
    let mut link = HostCache::new(&settings);
    let mut join = |raw, name| link.join(&settings, id(raw), name, 0).0;
    assert_eq!(join(1, "beta"), JoinOutcome::Known);
    let JoinOutcome::Refused(reason) = join(1, "gamma") else { panic!("accepted") };
    assert!(reason.contains("the id of beta"), "{reason}");
    assert_eq!(join(1, "gamma"), JoinOutcome::Known);
    assert_eq!(join(7, "delta"), JoinOutcome::Joined);
}
