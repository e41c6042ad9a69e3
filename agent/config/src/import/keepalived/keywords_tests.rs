//! Tests that every keyword of keepalived.conf(5) is in the table, and that each converted one changes the
//! output.

use std::path::Path;

use super::{Block, Handling, Unknown, handling};
use crate::import::keepalived::{Conf, toml};
use crate::import::{Diagnostics, Machine};

const KEYWORDS: &str = include_str!("keywords.txt");

/// A sample line for each converted keyword, preceded by the line that it depends on.
const LINES: &[(Block, &str, &str)] = &[
    (Block::Globals, "", "default_interface eth7"),
    (Block::Globals, "", "script_user nobody"),
    (Block::Globals, "", "vrrp_down_timer_adverts 7"),
    (Block::Globals, "", "vrrp_startup_delay 30"),
    (Block::Globals, "", "vrrp_delay_after_boot 30"),
    (Block::Globals, "", "smtp_server 192.0.2.25"),
    (Block::Globals, "smtp_alert", "notification_email { root@example.org }"),
    (Block::Globals, "", "vrrp_strict"),
    (Block::Globals, "", "enable_script_security"),
    (Block::SyncGroup, "", "global_tracking"),
    (Block::SyncGroup, "", "sync_group_tracking_weight"),
    (Block::SyncGroup, "", "group { W }"),
    (Block::SyncGroup, "", "track_interface { eth7 }"),
    (Block::SyncGroup, "", "track_script { script }"),
    (Block::SyncGroup, "", "track_process { process }"),
    (Block::SyncGroup, "", "notify /x"),
    (Block::SyncGroup, "", "notify_master /x"),
    (Block::SyncGroup, "", "notify_backup /x"),
    (Block::SyncGroup, "", "notify_fault /x"),
    (Block::Instance, "", "state MASTER"),
    (Block::Instance, "", "interface eth7"),
    (Block::Instance, "", "virtual_router_id 7"),
    (Block::Instance, "notify /v", "priority 7"),
    (Block::Instance, "", "nopreempt"),
    (Block::Instance, "nopreempt", "preempt"),
    (Block::Instance, "", "preempt_delay 60"),
    (Block::Instance, "", "advert_int 7"),
    (Block::Instance, "", "down_timer_adverts 7"),
    (Block::Instance, "unicast_peer { 192.0.2.2 }", "mcast_src_ip 192.0.2.7/24"),
    (Block::Instance, "unicast_peer { 192.0.2.2 }", "unicast_src_ip 192.0.2.7/24"),
    (Block::Instance, "", "unicast_peer { 192.0.2.7/24 }"),
    (Block::Instance, "", "virtual_ipaddress { 192.0.2.107 }"),
    (Block::Instance, "", "virtual_ipaddress_excluded { 192.0.2.107 }"),
    (Block::Instance, "", "virtual_routes { default via 192.0.2.254 }"),
    (Block::Instance, "", "track_interface { eth7 }"),
    (Block::Instance, "", "track_script { script }"),
    (Block::Instance, "", "track_process { process }"),
    (Block::Instance, "", "notify /x"),
    (Block::Instance, "", "notify_master /x"),
    (Block::Instance, "", "notify_backup /x"),
    (Block::Instance, "", "notify_fault /x"),
    (Block::Instance, "", "strict_mode"),
    (Block::Script, "rise 2", "init_fail"),
    (Block::Script, "", "script /x"),
    (Block::Script, "", "interval 7"),
    (Block::Script, "", "timeout 7"),
    (Block::Script, "", "weight 7"),
    (Block::Script, "", "fall 7"),
    (Block::Script, "", "rise 7"),
    (Block::Script, "", "user mail"),
    (Block::Process, "", "process nginx"),
    (Block::Process, "", "param_match initial"),
    (Block::Process, "", "full_command"),
    (Block::Process, "", "weight 7"),
    (Block::Process, "", "quorum 7"),
    (Block::Process, "", "quorum_max 7"),
    (Block::Process, "", "delay 7"),
    (Block::Process, "quorum 2", "fork_delay 7"),
    (Block::Process, "", "terminate_delay 7"),
];

/// Returns the keywords, each with the name of its block.
fn keywords() -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut block = "";
    let words = KEYWORDS.lines().skip(1).flat_map(str::split_whitespace);
    words.filter_map(move |word| match word.strip_suffix(':') {
        Some(name) => {
            block = name;
            None
        }
        None => Some((block, word)),
    })
}

fn block(name: &str) -> Option<Block> {
    Some(match name {
        "file" => Block::File,
        "global_defs" => Block::Globals,
        "vrrp_sync_group" => Block::SyncGroup,
        "vrrp_instance" => Block::Instance,
        "vrrp_script" => Block::Script,
        "vrrp_track_process" => Block::Process,
        _ => return None,
    })
}

#[test]
fn no_keyword_is_missing() {
    let mut count = 0;
    for (context, word) in keywords() {
        count += 1;
        if let Some(block) = block(context) {
            assert!(handling(block, word).is_ok(), "nothing is known of {word} in {context}");
            continue;
        }
        // Keywords of other blocks are handled with their enclosing block.
        let mut around = Block::File;
        let mut parts = context.split('/');
        let outer = parts.by_ref().find(|part| block(part).map(|block| around = block).is_none());
        assert!(outer.is_some_and(|outer| handling(around, outer).is_ok()), "{context}");
    }
    assert!(count > 400, "{count}");
}

/// Converts a file with an extra line in one block, and returns the output and the diagnostics.
fn converted(block: Block, added: &str) -> String {
    let line = |context| if context == block { added } else { "" };
    let text = format!(
        "global_defs {{\n{}\n}}\n\
         vrrp_script script {{\nscript /script\n{}\n}}\n\
         vrrp_track_process process {{\n{}\nprocess httpd\n}}\n\
         vrrp_script minor {{\nscript /minor\nweight 1\n}}\n\
         vrrp_sync_group S {{\ngroup {{\nV\n}}\n{}\n}}\n\
         vrrp_instance V {{\nvirtual_router_id 51\ntrack_script {{ minor }}\nvirtual_ipaddress {{\n192.0.2.100\n}}\n{}\n}}\n\
         vrrp_instance W {{\ninterface eth0\nvirtual_router_id 52\nvirtual_ipaddress {{\n192.0.2.102\n}}\n\
         track_script {{\nscript\n}}\ntrack_process {{\nprocess\n}}\nnotify /w\n}}\n",
        line(Block::Globals),
        line(Block::Script),
        line(Block::Process),
        line(Block::SyncGroup),
        line(Block::Instance),
    );
    let mut diagnostics = Diagnostics::new(Path::new("f"));
    let mut conf = Conf::read(Path::new("f"), &text, "alpha", &|_, _| Vec::new(), &mut diagnostics).unwrap();
    conf.set_default_user(false, &mut diagnostics);
    let text = toml("alpha", &conf, &[], &mut Machine::default(), &mut diagnostics).unwrap();
    diagnostics.into_list().iter().fold(text, |text, diagnostic| format!("{text}{}\n", diagnostic.text))
}

#[test]
fn each_converted_keyword_changes_the_output() {
    for (context, word) in keywords() {
        let Some(block) = block(context).filter(|block| *block != Block::File) else { continue };
        match handling(block, word).unwrap() {
            Handling::Converted => {
                let mut lines = LINES.iter().filter(|(context, _, _)| *context == block);
                let line = lines.find(|(_, _, line)| line.split(' ').next() == Some(word));
                let (_, before, line) = line.unwrap_or_else(|| panic!("add a line with {word} of {context}"));
                let result = converted(block, &format!("{before}\n{line}"));
                assert_ne!(result, converted(block, before), "{line}");
                assert!(!result.contains(&format!("`{line}`")), "{result}");
            }
            Handling::NotNeeded
            | Handling::UsedBy(_)
            | Handling::Mail
            | Handling::Differs(_)
            | Handling::Instead(_)
            | Handling::Balancer => {
                assert!(converted(block, word).contains(word), "{word}");
            }
        }
    }
}

#[test]
fn misspelt_words_that_matter_are_errors() {
    for (word, expected) in [
        ("prioritty", Unknown::Misspelt("priority")),
        ("nopremept", Unknown::Misspelt("nopreempt")),
        ("garp_master_dely", Unknown::Ignored),
        ("colour", Unknown::Ignored),
    ] {
        assert_eq!(handling(Block::Instance, word), Err(expected), "{word}");
    }
}
