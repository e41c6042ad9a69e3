//! Tests the handover file, which passes the agent's state across a restart, and the configuration changes
//! that a reload allows.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use agent_common::{Claim, GroupSet, NodeId, NodeSet};
use agent_config::reader;
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_core::config::{
    HandoverGroup, HandoverHeartbeat, HandoverServices, HandoverState, OperatorOverride, Slew,
};
use serde_json::Value;

use crate::handover::config_snapshot::ConfigSnapshot;
use crate::handover::{
    Handover, IncompatibleVersion, ResumeError, SAME_RELEASE, check_state_version, config_changes, exists,
    groups, mark_fresh_start, state_version, store, take,
};

const CONFIG: &str = "[cluster]\nname = \"web\"\nnode = \"alpha\"\n\
[timing]\nkeepalive = \"10ms\"\ndeadtime = \"50ms\"\nwarntime = \"25ms\"\ninitdead = \"2s\"\n\
[[node]]\nname = \"alpha\"\n[[node]]\nname = \"beta\"\n[[node]]\nname = \"gamma\"\nwitness = true\n\
[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n[[link]]\ntype = \"bcast\"\ninterface = \"eth1\"\n\
[[group]]\nname = \"web\"\nprefer = [\"alpha\", \"beta\"]\n\
[[group.resource]]\naddress = \"10.0.0.100/24\"\ninterface = \"eth0\"\n\
[[group.resource]]\naddress = \"10.0.0.101/24\"\ninterface = \"eth0\"\n\
[[group]]\nname = \"mail\"\nprefer = [\"beta\", \"alpha\"]\n\
[[group.resource]]\naddress = \"10.0.0.102/24\"\ninterface = \"eth0\"\n\
[runtime]\nstate_dir = \"STATE\"\nxdp = \"generic\"\n";

fn parsed(text: &str) -> Settings {
    reader::parse("/etc/xbeat/xbeat.toml", text, "alpha")
        .unwrap_or_else(|errors| panic!("{errors}: {text}"))
        .0
}

fn settings(state_dir: &Path) -> Settings {
    parsed(&CONFIG.replace("STATE", &state_dir.display().to_string()))
}

/// Returns the state of a node that holds the first group, and last sent a heartbeat at 10 s.
fn state() -> HandoverState {
    let group = |epoch| HandoverGroup {
        vote: Claim { epoch, candidate: 0, flags: if epoch == 0 { 0 } else { Claim::HELD }, ..Claim::NONE },
        campaign_epoch: epoch,
        campaign_started_at: Instant::ZERO,
        promised_until: Instant::ZERO,
        highest_epoch: epoch,
        promises: Vec::new(),
        serves: epoch != 0,
        operator_override: OperatorOverride::Nothing,
        switchover_failed: false,
        ready_since: None,
        initial_score: None,
        probation: None,
        has_reached_gateway: false,
        drain: None,
        has_newest_data: false,
        services: HandoverServices::default(),
        confirmed_stopped: NodeSet::EMPTY,
        predecessor: None,
    };
    let at = Instant(10_000_000_000);
    HandoverState {
        backoff_ends_at: None,
        incarnation: 7,
        seq: 1_000,
        votes_version: 3,
        membership: agent_core::config::Membership::default(),
        held_off_until: Instant::ZERO,
        score: 0,
        slew: Slew { ppm: 0, worst_ppm: 0, worst_until: Instant::ZERO },
        tie_break: agent_core::config::TieBreakState::default(),
        sent: vec![HandoverHeartbeat { seq: 1_000, at, deadtime_us: 2_000_000 }],
        groups: vec![group(512), group(0)],
        peers: Vec::new(),
    }
}

fn handover(settings: &Settings) -> Handover {
    Handover { gate: Some(5), ..Handover::new(settings, 2, Instant(10_000_000_000), state()) }
}

#[test]
fn stored_state_is_private_and_consumed_once() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Nothing));
    let stored = handover(&settings);
    store(dir.path(), &stored).unwrap();
    let path = dir.path().join("carried");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let content = fs::read(&path).unwrap();
    assert!(exists(dir.path()));
    assert_eq!(take(&settings, Some(5)).unwrap(), stored);
    assert!(!path.exists() && !exists(dir.path()));

    // A restored copy is stale, and so is a state from an earlier pause.
    fs::write(&path, content).unwrap();
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Stale));
    assert!(!path.exists(), "the state can be consumed only once");
    let mut earlier = handover(&settings);
    earlier.state.seq -= 1;
    store(dir.path(), &earlier).unwrap();
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Stale));
    let mut later = handover(&settings);
    later.state.seq += 1;
    store(dir.path(), &later).unwrap();
    assert!(take(&settings, Some(5)).is_ok(), "positive control");
}

#[test]
fn later_incarnation_makes_the_state_stale() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    store(dir.path(), &handover(&settings)).unwrap();
    fs::write(dir.path().join("generation"), "8\n").unwrap();
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Stale));
    fs::remove_file(dir.path().join("generation")).unwrap();
    store(dir.path(), &handover(&settings)).unwrap();
    mark_fresh_start(dir.path(), 8);
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Stale), "also where no generation is stored");
}

/// Stores a modified state, and returns why it is rejected.
fn rejection(settings: &Settings, change: impl Fn(&mut Handover)) -> ResumeError {
    let mut state = handover(settings);
    change(&mut state);
    store(&settings.runtime.state_dir, &state).unwrap();
    take(settings, Some(5)).unwrap_err()
}

#[test]
fn damaged_or_foreign_state_is_rejected_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    let path = dir.path().join("carried");
    assert_matches!(rejection(&settings, |state| state.format += 1), ResumeError::Format(5));
    assert_matches!(rejection(&settings, |state| state.boot = "another".to_owned()), ResumeError::Boot);
    assert_matches!(rejection(&settings, |state| state.gate = Some(6)), ResumeError::Maps);
    let other = parsed(&CONFIG.replace("name = \"web\"\nnode", "name = \"mail\"\nnode"));
    assert_matches!(
        rejection(&settings, |state| state.config = ConfigSnapshot::from_settings(&other)),
        ResumeError::Changed(_)
    );
    store(dir.path(), &handover(&settings)).unwrap();
    let whole = fs::read_to_string(&path).unwrap();
    for length in [0, 1, 64, 65, 66, whole.len() / 2, whole.len() - 1] {
        fs::write(&path, &whole[..length]).unwrap();
        assert_matches!(take(&settings, Some(5)), Err(ResumeError::Damaged(_)), "{length} bytes");
        assert!(!path.exists());
    }
    fs::write(&path, whole.replace("\"seq\":1000", "\"seq\":1001")).unwrap();
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Damaged(_)));
    fs::write(&path, [0xff; 100]).unwrap();
    assert_matches!(take(&settings, Some(5)), Err(ResumeError::Damaged(_)));
    fs::write(&path, &whole).unwrap();
    assert!(take(&settings, Some(5)).is_ok(), "positive control");
}

#[test]
fn state_with_another_gate_layout_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    store(dir.path(), &handover(&settings)).unwrap();
    assert_matches!(take(&settings, None), Err(ResumeError::Maps));
    assert!(check_state_version(&state_version(None)).is_ok());
    assert!(
        check_state_version("4-8b841583babbde73").is_ok(),
        "the gate of cf490c1, whatever maps heartbeats have now"
    );
    for other in [state_version(Some(1)), "5".to_owned(), "4-later".to_owned(), String::new()] {
        assert_eq!(check_state_version(&other), Err(IncompatibleVersion::Unknown), "{other}");
    }
    // That release and this one reject each other's heartbeats.
    let too_old = check_state_version("1-c1d558ae15a9d099").unwrap_err();
    assert!(too_old.to_string().ends_with(SAME_RELEASE), "{too_old}");
}

#[test]
fn vips_are_retained_until_the_peers_may_take_over() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    let handover = handover(&settings);
    let last = Instant(10_000_000_000);
    let groups = |ms| handover.retained_addresses(&settings, last.after(Duration::from_millis(ms))).groups;
    assert_eq!((groups(1_999), groups(2_000)), (GroupSet(1), GroupSet::EMPTY), "then others may serve");
    let text = CONFIG.replace("STATE", &dir.path().display().to_string());
    let fewer =
        parsed(&text.replace("[[group.resource]]\naddress = \"10.0.0.101/24\"\ninterface = \"eth0\"\n", ""));
    let gone = handover.retained_addresses(&fewer, last).gone;
    assert_eq!(gone.iter().map(|gone| gone.address.to_string()).collect::<Vec<_>>(), ["10.0.0.101"]);
}

/// Returns the incompatibilities of one edit to the configuration, on a node that serves the first group.
fn refused(from: &str, to: &str) -> Vec<String> {
    assert!(CONFIG.contains(from), "{from}");
    let (was, mut now) = (parsed(CONFIG), parsed(&CONFIG.replace(from, to)));
    groups::assign_ids(&mut now, &ConfigSnapshot::from_settings(&was).groups);
    assert_ne!(was, now, "{from} -> {to} changes something");
    assert!(!config_changes::changed_sections(&was, &now).is_empty());
    config_changes::incompatibilities(
        &ConfigSnapshot::from_settings(&was),
        &ConfigSnapshot::from_settings(&now),
        |group| group == 0,
    )
}

#[test]
fn compatible_changes_are_accepted() {
    for (from, to) in [
        ("keepalive = \"10ms\"", "keepalive = \"8ms\""),
        ("deadtime = \"50ms\"", "deadtime = \"100ms\""),
        ("interface = \"eth1\"", "interface = \"eth2\""),
        ("[[link]]\ntype = \"bcast\"\ninterface = \"eth1\"\n", ""),
        (
            "[[group]]\nname = \"web\"",
            "[[link]]\ntype = \"bcast\"\ninterface = \"eth3\"\n[[group]]\nname = \"web\"",
        ),
        ("10.0.0.102/24", "10.0.0.103/24"),
        ("[runtime]", "[[group.resource]]\naddress = \"10.0.0.104\"\ninterface = \"eth0\"\n[runtime]"),
        ("[runtime]", "[[group]]\nname = \"new\"\n[runtime]"),
        ("[runtime]", "[runtime]\nrealtime = false"),
        ("[runtime]", "[metrics]\nlisten = \"127.0.0.1:9999\"\n[runtime]"),
        ("prefer = [\"alpha\", \"beta\"]", "prefer = [\"beta\", \"alpha\"]"),
        ("prefer = [\"beta\", \"alpha\"]", "prefer = [\"beta\"]"),
        (
            "[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"",
            "[[node]]\nname = \"delta\"\nwitness = true\n[[node]]\nname = \"epsilon\"\n\
             [[link]]\ntype = \"bcast\"\ninterface = \"eth0\"",
        ),
        ("[[node]]\nname = \"gamma\"\nwitness = true\n", ""),
        ("[[group]]\nname = \"web\"", "[[group]]\nname = \"shop\""),
        ("[[group]]\nname = \"web\"", "[[group]]\nname = \"first\"\n[[group]]\nname = \"web\""),
        (
            "[[group]]\nname = \"mail\"\nprefer = [\"beta\", \"alpha\"]\n\
             [[group.resource]]\naddress = \"10.0.0.102/24\"\ninterface = \"eth0\"\n",
            "",
        ),
    ] {
        assert!(refused(from, to).is_empty(), "{from} -> {to}");
    }
}

/// Returns each group's name, and whether it was removed from the file.
fn listed(settings: &Settings) -> Vec<(&str, bool)> {
    settings.groups.iter().map(|group| (group.name.as_str(), group.removed.is_some())).collect()
}

#[test]
fn group_keeps_its_id_wherever_the_file_lists_it() {
    let group = |name: &str| format!("[[group]]\nname = \"{name}\"\n");
    let file = |names: &str| {
        let (cluster, _) = CONFIG.split_once("[[group]]").unwrap();
        parsed(&(cluster.to_owned() + &names.split(' ').map(group).collect::<String>()))
    };
    let mut running = file("web mail shop");
    for (names, expected) in [
        ("shop web mail", vec![("web", false), ("mail", false), ("shop", false)]),
        ("mail shop", vec![("web", true), ("mail", false), ("shop", false)]),
        ("mail new shop", vec![("web", true), ("mail", false), ("shop", false), ("new", false)]),
        ("web", vec![("web", false), ("mail", true), ("shop", true), ("new", true)]),
    ] {
        let mut now = file(names);
        groups::assign_ids(&mut now, &ConfigSnapshot::from_settings(&running).groups);
        assert_eq!(listed(&now), expected, "{names}");
        let (alpha, beta) = (NodeId::new(0).unwrap(), NodeId::new(1).unwrap());
        for group in now.groups.iter().filter(|group| group.removed.is_some()) {
            assert_eq!(group.prefer, [beta], "it votes for others, and serves no more: {names}");
        }
        assert!(now.listed_groups().all(|(_, group)| group.prefer == [alpha, beta]));
        assert!(
            config_changes::incompatibilities(
                &ConfigSnapshot::from_settings(&running),
                &ConfigSnapshot::from_settings(&now),
                |_| true
            )
            .is_empty()
        );
        running = now;
    }
}

#[test]
fn next_process_maps_each_saved_state_to_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut stored = handover(&settings(dir.path()));
    store(dir.path(), &stored).unwrap();
    let text = CONFIG.replace("STATE", &dir.path().display().to_string());
    let (start, end) =
        (text.find("[[group]]\nname = \"web\"").unwrap(), text.find("[[group]]\nname = \"mail\"").unwrap());
    let without = parsed(&(text[..start].to_owned() + &text[end..]));
    let taken = take(&without, Some(5)).unwrap();
    assert_eq!(listed(&taken.with_group_ids(&without)), [("web", true), ("mail", false)]);
    let gone = taken.retained_addresses(&taken.with_group_ids(&without), Instant(10_000_000_000)).gone;
    assert_eq!(gone.len(), 2, "its VIPs are removed");

    // An exclusive group whose services may run here cannot be removed.
    stored.state.seq += 1;
    stored.config.groups[0].exclusive = true;
    store(dir.path(), &stored).unwrap();
    assert_matches!(take(&without, Some(5)), Err(ResumeError::Changed(_)));
}

#[test]
fn an_address_that_had_no_interface_may_get_one() {
    let named = "address = \"10.0.0.100/24\"\ninterface = \"eth0\"\n";
    assert!(CONFIG.contains(named));
    let without = parsed(&CONFIG.replace(named, "address = \"10.0.0.100/24\"\n"));
    let [was, now] =
        [ConfigSnapshot::from_settings(&without), ConfigSnapshot::from_settings(&parsed(CONFIG))];
    assert!(config_changes::incompatibilities(&was, &now, |_| true).is_empty());
    assert!(config_changes::lost_addresses(&was, &now, |_| true).is_empty());
    assert!(!config_changes::lost_addresses(&now, &was, |_| true).is_empty());
}

#[test]
fn only_the_holder_loses_a_changed_address() {
    let was = ConfigSnapshot::from_settings(&parsed(CONFIG));
    for (from, to) in [("10.0.0.100/24", "10.0.0.110/24"), ("10.0.0.101/24", "10.0.0.101/25")] {
        let now = ConfigSnapshot::from_settings(&parsed(&CONFIG.replace(from, to)));
        let lost = config_changes::lost_addresses(&was, &now, |group| group == 0);
        assert_matches!(&lost[..], [only] if only.starts_with(from), "{lost:?}");
        assert!(config_changes::lost_addresses(&was, &now, |_| false).is_empty());
    }
}

#[test]
fn incompatible_changes_are_refused_with_a_remedy() {
    let cases: [(&str, &str, &str); 10] = [
        ("name = \"web\"\nnode", "name = \"shop\"\nnode", "stop every node"),
        ("node = \"alpha\"", "node = \"beta\"", "stop the agent"),
        ("initdead = \"2s\"", "initdead = \"3s\"", "run `xbeat push`"),
        (
            "[[node]]\nname = \"beta\"\n",
            "[[node]]\nname = \"delta\"\n[[node]]\nname = \"beta\"\n",
            "an `id` of its own",
        ),
        ("[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n", "", "not at the end"),
        ("prefer = [\"alpha\", \"beta\"]", "prefer = [\"beta\"]", "is served here"),
        ("xdp = \"generic\"", "xdp = \"native\"", "stop the agent"),
        ("state_dir = \"STATE\"", "state_dir = \"OTHER\"", "stop the agent"),
        ("[runtime]", "[runtime]\ngeneration = \"time\"", "stop the agent"),
        ("[runtime]", "[runtime]\nbpffs = \"/sys/fs/bpf/other\"", "stop the agent"),
    ];
    for (from, to, remedy) in cases {
        let reasons = refused(from, to).join("; ");
        assert!(reasons.contains(remedy), "{from} -> {to}: {reasons}");
    }
}

#[test]
fn exclusive_services_are_not_forgotten_while_they_may_run() {
    let disk = "[[group.resource]]\ntype = \"drbd\"\nresource = \"r0\"\n[runtime]";
    let [with, without] = [CONFIG.replace("[runtime]", disk), CONFIG.to_owned()]
        .map(|text| ConfigSnapshot::from_settings(&parsed(&text)));
    assert!(config_changes::incompatibilities(&with, &without, |_| true).join("").contains("may run here"));
    assert!(config_changes::incompatibilities(&with, &without, |_| false).is_empty());
    assert!(config_changes::incompatibilities(&without, &with, |_| true).is_empty());
}

/// Returns why a node that serves every group refuses to reload from `was` to `now`.
fn reload_errors(was: &Settings, now: &Settings) -> String {
    let was = ConfigSnapshot::from_settings(was);
    let now = ConfigSnapshot::from_settings(now);
    config_changes::incompatibilities(&was, &now, |_| true).join("; ")
}

#[test]
fn changing_all_links_or_removing_the_watchdog_is_refused() {
    let both = CONFIG
        .replace("interface = \"eth0\"\n[[link]]", "interface = \"eth8\"\n[[link]]")
        .replace("eth1", "eth9");
    let (was, now) = (parsed(CONFIG), parsed(&both));
    assert!(reload_errors(&was, &now).starts_with("all links would change"));
    let with = parsed(&CONFIG.replace("[runtime]", "[watchdog]\ndevice = \"/dev/watchdog\"\n[runtime]"));
    assert_eq!(reload_errors(&was, &with), "", "one may be added");
    assert!(reload_errors(&with, &was).starts_with("[watchdog] device cannot change"));
}

/// Durations are compared by value, because releases format them differently.
#[test]
fn durations_are_compared_by_value() {
    let was = ConfigSnapshot::from_settings(&parsed(CONFIG));
    let mut now = was.clone();
    assert_eq!(was.fixed.initdead.0, "2000 ms");
    now.fixed.initdead.0 = "2s".to_owned();
    assert!(config_changes::incompatibilities(&was, &now, |_| true).is_empty());
    now.fixed.initdead.0 = "2.5s".to_owned();
    assert_eq!(config_changes::incompatibilities(&was, &now, |_| true).len(), 1);
}

fn snapshot_json(config: &str) -> String {
    serde_json::to_string(&ConfigSnapshot::from_settings(&parsed(config))).unwrap()
}

fn two_node_config(tie_break: &str) -> String {
    let two = CONFIG.replace("[[node]]\nname = \"gamma\"\nwitness = true\n", "");
    let ping = "[[ping]]\nname = \"router\"\ntargets = [\"10.0.0.254\"]\n";
    let quorum = format!("[quorum]\npolicy = \"two-node\"\ntie_break = \"{tie_break}\"\n{ping}");
    two.replace("[runtime]", &format!("{quorum}[runtime]"))
}

/// Other releases read these strings, so they must never change.
#[test]
fn serialized_config_snapshot_is_stable() {
    let text = snapshot_json;
    let with = |more: &str| text(&CONFIG.replace("[runtime]", &format!("{more}\n[runtime]")));
    let pair = |tie_break: &str| text(&two_node_config(tie_break));
    let xdp = |word: &str| text(&CONFIG.replace("xdp = \"generic\"", &format!("xdp = \"{word}\"")));
    let line = "[[link]]\ntype = \"serial\"\ndevices = { alpha = \"/dev/ttyS0\", beta = \"/dev/ttyS1\", gamma = \"none\" }\nbaud = 115200";
    let watchdog = |timeout: &str| {
        with(&format!("[watchdog]\ndevice = \"/dev/watchdog\"\nfence = true\ntimeout = \"{timeout}\""))
    };
    for (text, expected) in [
        (text(CONFIG), r#""[cluster] name":"web","[cluster] node":"alpha","#),
        (text(CONFIG), r#""[quorum.etcd] key":"none","[quorum] policy":"majority","#),
        (pair("ping"), r#""[quorum] policy":"two-node, ping""#),
        (pair("always"), r#""[quorum] policy":"two-node, always""#),
        (text(CONFIG), r#""[runtime] generation":"file""#),
        (with("").replace("file", "time"), r#""[runtime] generation":"time""#),
        (xdp("auto"), r#""[runtime] xdp":"auto""#),
        (xdp("native"), r#""[runtime] xdp":"native""#),
        (xdp("generic"), r#""[runtime] xdp":"generic""#),
        (xdp("tcx"), r#""[runtime] xdp":"tcx""#),
        (xdp("off"), r#""[runtime] xdp":"off""#),
        (text(CONFIG), r#""[timing] initdead":"2000 ms""#),
        (text(CONFIG), r#""[watchdog] device":"none","[watchdog] fence and timeout":"none""#),
        (watchdog("2500ms"), r#""[watchdog] device":"/dev/watchdog","[watchdog] fence and timeout":"2.5s""#),
        (watchdog("120s"), r#""[watchdog] fence and timeout":"2min""#),
        (text(CONFIG), r#""nodes":["alpha","beta","gamma"]"#),
        (text(CONFIG), r#""links":[{"name":"bcast:eth0","path":"bcast eth0 port 694 at broadcast"},"#),
        (with(line), r#""path":"serial Some([\"/dev/ttyS0\"]) 115200 baud, rtscts false""#),
        (
            text(CONFIG),
            r#""groups":[{"name":"web","owned":true,"addresses":[{"address":"10.0.0.100","prefix":24,"interface":"eth0"}"#,
        ),
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

/// A later release adds fields, and the previous one lacks those that are new here.
#[test]
fn fields_that_are_missing_or_unknown_lose_no_state() {
    let dir = tempfile::tempdir().unwrap();
    let written = handover(&settings(dir.path()));
    let mut later = serde_json::to_value(&written).unwrap();
    add_unknown_fields(&mut later);
    assert_eq!(serde_json::from_value::<Handover>(later).unwrap(), written);
    let without = serde_json::json!({
        "basis": { "links": [{}], "groups": [{}] },
        "state": {
            "slew": {}, "tie_break": {}, "sent": [{}], "groups": [{ "services": {} }],
            "peers": [{ "baselines": [{}] }],
        },
    });
    let least: Handover = serde_json::from_value(without).unwrap();
    assert_eq!(least.state.groups, [HandoverGroup::default()], "the default has no lease and no vote");
}

fn add_unknown_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.values_mut().for_each(add_unknown_fields);
            // `Duration` rejects unknown fields, and its format is not ours to extend.
            if !fields.contains_key("secs") {
                fields.insert("later".to_owned(), Value::from("words"));
            }
        }
        Value::Array(values) => values.iter_mut().for_each(add_unknown_fields),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[test]
fn all_reasons_are_reported_at_once() {
    let text = CONFIG
        .replace("initdead = \"2s\"", "initdead = \"3s\"")
        .replace("prefer = [\"alpha\", \"beta\"]", "prefer = [\"beta\"]");
    let (was, now) = (parsed(CONFIG), parsed(&text));
    assert_eq!(
        config_changes::incompatibilities(
            &ConfigSnapshot::from_settings(&was),
            &ConfigSnapshot::from_settings(&now),
            |_| true
        )
        .len(),
        2
    );
    assert_eq!(
        config_changes::incompatibilities(
            &ConfigSnapshot::from_settings(&was),
            &ConfigSnapshot::from_settings(&now),
            |_| false
        )
        .len(),
        1,
        "nothing is served"
    );
}
