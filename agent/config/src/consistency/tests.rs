//! Tests that the hashed text stays that of the previous release. The `.txt` files in this directory have part, hash
//! and text.

use std::fmt::Write as _;

use agent_common::wire::{group_hash, text_hash};

use super::texts;
use crate::reader::parse;

fn hashed_text(file: &str) -> String {
    let (settings, _) = parse("xbeat.toml", file, "alpha").unwrap();
    let mut lines = String::new();
    for (title, text, _) in texts(&settings) {
        let _ = writeln!(lines, "{:06x} {:08x} {title}: {text}", group_hash(title), text_hash(&text));
    }
    lines
}

#[test]
fn hashes_match_those_of_the_previous_release() {
    for (file, expected) in [
        (include_str!("full.toml"), include_str!("full.txt")),
        (include_str!("pair.toml"), include_str!("pair.txt")),
    ] {
        let actual = hashed_text(file);
        for (found, expected) in actual.lines().zip(expected.lines()) {
            assert_eq!(found, expected, "{REMEDY}");
        }
        assert_eq!(actual.lines().count(), expected.lines().count(), "{REMEDY}");
    }
}

#[test]
fn no_pattern_lets_a_new_field_escape() {
    let code = include_str!("../consistency.rs").lines().filter(|line| !line.trim_start().starts_with("//"));
    let open: Vec<&str> = code.filter(|line| line.replace("..=", "").contains("..")).collect();
    assert!(open.is_empty(), "name every field: {open:?}");
}

#[test]
fn the_source_address_must_match_on_all_nodes() {
    let file = include_str!("full.toml");
    let address = "address = \"10.0.0.100/24\"\n";
    let with = |source: &str| hashed_text(&file.replace(address, &format!("{address}{source}")));
    assert_eq!(with("source = false\n"), with(""));
    assert_ne!(with("source = true\n"), with(""));
}

#[test]
fn connection_resets_must_match_on_all_nodes() {
    let file = include_str!("full.toml");
    let name = "[[group]]\n";
    let with = |key: &str| hashed_text(&file.replacen(name, &format!("{name}{key}"), 1));
    assert_eq!(with("end_connections = true\n"), with(""));
    assert_ne!(with("end_connections = false\n"), with(""));
}

#[test]
fn max_deadtime_must_match_on_all_nodes() {
    let file = include_str!("full.toml");
    let with = |key: &str| hashed_text(&file.replacen("[timing]\n", &format!("[timing]\n{key}"), 1));
    assert_ne!(with("max_deadtime = \"1s\"\n"), with(""));
    assert_ne!(with("max_deadtime = \"1s\"\n"), with("max_deadtime = \"900ms\"\n"));
}

#[test]
fn a_failback_delay_is_hashed_only_if_it_is_set() {
    let file = include_str!("full.toml");
    let name = "[[group]]\n";
    let with = |key: &str| hashed_text(&file.replacen(name, &format!("{name}{key}"), 1));
    assert_eq!(with("failback_delay = \"0s\"\n"), with(""));
    assert_ne!(with("failback_delay = \"15s\"\n"), with(""));
}

const REMEDY: &str = "nodes of the previous release would report that the files differ: leave a new setting out while it has its default";

#[test]
fn quorum_policy_names_are_stable() {
    let pair = include_str!("pair.toml");
    for word in ["fence", "ping", "always"] {
        let file = pair
            .replace("\"etcd\"", &format!("\"{word}\""))
            .replace("[quorum.etcd]", "")
            .replace("endpoints", "# ");
        let file = file + "[[ping]]\nname = \"gateway\"\ntargets = [\"10.0.0.254\"]\n";
        assert!(hashed_text(&file).contains(&format!("[quorum]: {word}\n")), "{word}: {REMEDY}");
    }
}
