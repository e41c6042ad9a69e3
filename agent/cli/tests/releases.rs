//! Tests that this build opens the files that any release has stored, and understands the messages and keeps the output
//! of the last one. Each directory in `releases/` is named after a release's commit, and is created by
//! `cargo xtask release samples`, which also reduces the earlier ones to their stored files. A sample must never
//! change: users have such files, and clusters have such nodes.
//!
//! A change that breaks one of these tests breaks upgrades. Fix the change, not the sample.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use agent_api::event::Event;
use agent_api::executor::protocol::{Configuration, ReplicationRole, Report, Request};
use agent_api::problem::{Code, Problem};
use agent_api::request::{Request as ControlRequest, Response};
use agent_api::states::Word;
use agent_api::status::Status;
use agent_api::transitions::GroupTransition;
use agent_api::version::OLDEST_SUPPORTED;
use agent_common::wire::{Names, TAG_LEN, decode, sign};
use agent_common::{Beat, GroupId, KeyId, NodeId, NodeSet, NodeState};
use agent_config::keys::{self, Keyring};
use agent_config::services::{GroupServices, ServiceKind};
use agent_config::settings::Settings;
use agent_config::setup;
use agent_config::{hosts, maintenance, reader, voters};
use agent_core::replication::{Position, WatermarkKind, Watermarks};
use agent_core::reports::{GroupWatermarks, Reports, entries};
use agent_daemon::connections::connection::Connection;
use agent_daemon::connections::message::{self, derive_keys};
use agent_daemon::handover::config_changes::incompatibilities;
use agent_daemon::handover::config_snapshot::ConfigSnapshot;
use agent_daemon::handover::{FORMAT, Handover, check_state_version, generation, state_version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::Digest as _;
use test_support::lost_field;

/// The tie-breakers of the two-node samples.
const PAIRS: [&str; 4] = ["always", "ping", "fence", "etcd"];
/// The last release writes these fields of its private messages only for releases that are no longer supported.
const RETIRED_FIELDS: [(&str, &str, &str); 2] =
    [("carried", "", "layout"), ("executor-reports.jsonl", "/group", "has_unsettled_check")];
const GROUPS: [&str; 3] = ["web", "mail", "every-kind"];

/// The samples of one release.
struct Release {
    commit: String,
    directory: PathBuf,
}

fn last_release() -> Release {
    let last = include_str!("../../tests/releases/last");
    releases().into_iter().find(|release| last.starts_with(&release.commit)).unwrap()
}

fn releases() -> Vec<Release> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
    let directories = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<Release> = directories
        .filter(|path| path.is_dir())
        .map(|directory| Release {
            commit: directory.file_name().unwrap().to_str().unwrap().to_owned(),
            directory,
        })
        .collect();
    assert!(!releases.is_empty(), "there are no samples");
    releases
}

impl Release {
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name))
            .unwrap_or_else(|error| panic!("{}/{name}: {error}", self.commit))
    }

    fn settings(&self, name: &str) -> Settings {
        // Where the file names no interface, that machine had one.
        let text = self.read(name).replace("/24\"\n[[", "/24\"\ninterface = \"eth0\"\n[[");
        let parsed = reader::parse("/etc/xbeat/xbeat.toml", &text, "alpha");
        parsed
            .unwrap_or_else(|errors| {
                panic!("{} is refused, and users have such files: {errors}", self.describe(name))
            })
            .0
    }

    fn describe(&self, name: &str) -> String {
        format!("{name} of release {}", self.commit)
    }

    /// Parses JSON, and checks that nothing is lost: serializing the result must yield every field with the
    /// same value.
    fn parse<T: DeserializeOwned + Serialize>(&self, name: &str, text: &str) -> T {
        let sample = self.describe(name);
        let parsed: T = serde_json::from_str(text).unwrap_or_else(|error| {
            panic!(
                "{sample} is refused ({error}): give a new field a default, and keep the old names: {text}"
            )
        });
        let mut old: Value = serde_json::from_str(text).unwrap();
        for (_, pointer, field) in RETIRED_FIELDS.iter().filter(|(ending, ..)| name.ends_with(ending)) {
            if let Some(Value::Object(fields)) = old.pointer_mut(pointer) {
                fields.remove(*field);
            }
        }
        let new = serde_json::to_value(&parsed).unwrap();
        if let Some(lost) = lost_field(&old, &new) {
            panic!(
                "{sample}: {lost} has another name or meaning now. Keep the old one, and add a field beside it"
            );
        }
        parsed
    }

    fn parse_lines<T: DeserializeOwned + Serialize>(&self, name: &str) -> Vec<T> {
        let text = self.read(name);
        text.lines().filter(|line| !line.is_empty()).map(|line| self.parse(name, line)).collect()
    }

    /// Parses `NAME.carried`, and checks that an agent with `NAME.toml` would resume from it.
    fn resumable_handover(&self, name: &str) -> Handover {
        let file = format!("{name}.carried");
        let old: Handover = self.parse(&file, self.read(&file).split_once('\n').unwrap().1);
        let config = ConfigSnapshot::from_settings(&self.settings(&format!("{name}.toml")));
        assert_eq!(incompatibilities(&old.config, &config, |_| true), Vec::<String>::new());
        old
    }

    fn heartbeats(&self) -> Vec<Vec<u8>> {
        let paths = fs::read_dir(&self.directory).unwrap().map(|entry| entry.unwrap().path());
        let names = paths.filter_map(|path| path.file_name().unwrap().to_str().map(str::to_owned));
        let names = names.filter(|name| name.starts_with("heartbeats") && name.ends_with(".hex"));
        names.flat_map(|name| self.frames(&name)).collect()
    }

    fn frames(&self, name: &str) -> Vec<Vec<u8>> {
        self.read(name).lines().map(bytes).collect()
    }

    fn keyring(&self, name: &str) -> Keyring {
        let directory = self.installed(&[name]);
        keys::load(&directory.path().join(name))
            .unwrap_or_else(|error| panic!("{}: {error}", self.describe(name)))
    }

    /// Returns a directory with copies of the files, with the permissions that the agent requires.
    fn installed(&self, names: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for name in names {
            let path = directory.path().join(name);
            fs::write(&path, self.read(name)).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        }
        directory
    }
}

#[test]
fn a_missing_field_is_detected() {
    let old = serde_json::json!({ "a": [{ "b": 1, "c": null }], "d": "x" });
    assert_eq!(lost_field(&old, &serde_json::json!({ "a": [{ "b": 1.0, "new": 2 }], "d": "x" })), None);
    assert_eq!(lost_field(&old, &serde_json::json!({ "a": [{}], "d": "x" })).as_deref(), Some(".a[0].b"));
    assert!(lost_field(&old, &serde_json::json!({ "a": [{ "b": 1 }], "d": "y" })).is_some());
}

/// `releases/COMMIT.sha256` is the output of `sha256sum *` in the samples' directory.
#[test]
fn no_sample_was_changed() {
    for release in releases() {
        let listed = fs::read_to_string(release.directory.with_extension("sha256")).unwrap();
        let mut found = BTreeMap::new();
        for entry in fs::read_dir(&release.directory).unwrap() {
            let path = entry.unwrap().path();
            let hash = sha2::Sha256::digest(fs::read(&path).unwrap());
            let hash = hash.iter().fold(String::new(), |mut text, byte| {
                let _ = write!(text, "{byte:02x}");
                text
            });
            found.insert(path.file_name().unwrap().to_str().unwrap().to_owned(), hash);
        }
        let listed: BTreeMap<String, String> = listed
            .lines()
            .map(|line| line.split_once("  ").unwrap())
            .map(|(hash, name)| (name.to_owned(), hash.to_owned()))
            .collect();
        for name in listed.keys().chain(found.keys()) {
            assert_eq!(
                listed.get(name),
                found.get(name),
                "{} was changed, but users have the original: restore it with git, and make this build read it",
                release.describe(name)
            );
        }
    }
}

#[test]
fn the_oldest_supported_release_is_the_last_one() {
    let status: Status = serde_json::from_str(&last_release().read("status.json")).unwrap();
    assert_eq!(status.version, OLDEST_SUPPORTED.to_string());
    let role = include_str!("../../../ansible/roles/xbeat/vars/main.yml");
    assert!(role.contains(&format!("\nxbeat__oldest: {OLDEST_SUPPORTED}\n")));
}

#[test]
fn every_stored_configuration_and_event_is_read() {
    for release in releases() {
        for entry in fs::read_dir(&release.directory).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.ends_with(".toml") && release.read(&name).contains("[[link]]") {
                release.settings(&name);
            } else if name.ends_with("keys.toml") {
                release.keyring(&name);
            } else if name.ends_with("events.jsonl") {
                let _: Vec<Event> = release.parse_lines(&name);
            } else if name == "watermarks.json" {
                let _: BTreeMap<String, Watermarks> = release.parse(&name, &release.read(&name));
            }
        }
    }
}

#[test]
fn configurations_are_read_without_an_error() {
    for release in releases() {
        let settings = release.settings("xbeat.toml");
        let services: usize = settings.groups.iter().map(|group| group.services.services.len()).sum();
        assert_eq!(services, 6, "one of each kind, and two of OCF");
        assert_eq!((settings.nodes.len(), settings.fences.len(), settings.hooks.len()), (3, 2, 1));
        for pair in PAIRS {
            assert_eq!(release.settings(&format!("{pair}.toml")).nodes.len(), 2);
        }
    }
}

#[test]
fn key_files_and_tokens_are_read() {
    for release in releases() {
        let keys = release.keyring("keys.toml");
        assert!(keys.sign_with == KeyId::new(1).unwrap() && keys.states[1].valid == 1);
        let files = setup::unpack(&release.read("token")).unwrap_or_else(|error| panic!("{error}"));
        assert!(files.config == release.read("xbeat.toml") && *files.keys == release.read("keys.toml"));
    }
}

/// `tests/tests/integration/release.rs` tests the other direction.
#[test]
fn old_heartbeats_authenticate_and_decode_unchanged() {
    let release = last_release();
    let keys = release.keyring("keys.toml");
    let names = Names::new("lab", GROUPS);
    let frames = release.heartbeats();
    // The two-node samples were signed with other keys.
    let authentic = frames.iter().filter(|frame| is_authentic(frame, &keys)).count();
    assert!(
        authentic > frames.len() / 3,
        "heartbeats are signed in another way now: the last release refuses them, and this one its"
    );
    let beats: Vec<Beat> = frames.iter().map(|frame| decode_heartbeat(frame, &names)).collect();
    let assert_any = |what: &str, predicate: &dyn Fn(&Beat) -> bool| {
        assert!(
            beats.iter().any(predicate),
            "no heartbeat of release {} still encodes: {what}",
            release.commit
        );
    };
    let alpha = NodeId::FIRST;
    let all = NodeSet(0b111);
    for state in [NodeState::Joining, NodeState::Up, NodeState::Leaving] {
        assert_any(&format!("{state:?}"), &|beat| beat.state == state);
    }
    assert_any("its name", &|beat| beat.node == alpha && beat.name.as_str() == Some("alpha"));
    assert_any("who votes", &|beat| beat.membership_version == 1 && beat.voter_config.voters == all);
    assert_any("who holds a group", &|beat| {
        beat.node == alpha
            && beat.claims[0].held()
            && beat.claims[0].candidate == 0
            && beat.claims[0].epoch > 0
    });
    assert_any("that services may run", &|beat| !beat.claims[0].is_cleanly_stopped());
    assert_any("that others may run them", &|beat| {
        beat.claims.iter().any(|claim| !claim.writers().is_empty())
    });
    assert_any("that maintenance is on", &|beat| beat.maintenance.is_on());
    assert_any("a restart", &|beat| beat.flags & (Beat::PAUSE | Beat::WAIT) != 0);
    assert_any("what its configuration is", &|beat| beat.config.is_some());
    for beat in beats {
        assert!((beat.incarnation, beat.keepalive_us) >= (1, 50_000) && beat.seq > 0, "{beat:?}");
        assert!(beat.acked.iter().all(|node| beat.acks[node.index()].seq > 0), "{beat:?}");
    }
}

fn bytes(line: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&line[2 * at..2 * at + 2], 16).unwrap();
    (0..line.len() / 2).map(byte).collect()
}

fn is_authentic(frame: &[u8], keys: &Keyring) -> bool {
    let mut signed = frame.to_vec();
    sign(&mut signed, &keys.states[1]);
    signed == frame
}

fn decode_heartbeat(frame: &[u8], names: &Names) -> Beat {
    let beat = decode(&frame[..frame.len() - TAG_LEN], names);
    beat.unwrap_or_else(|error| panic!("a heartbeat of the last release is refused ({error:?}): {frame:x?}"))
}

#[test]
fn handover_state_is_accepted() {
    let release = last_release();
    let pairs = PAIRS.map(|pair| (format!("{pair}.carried"), format!("{pair}.toml")));
    for (name, config) in [("carried".to_owned(), "xbeat.toml".to_owned())].into_iter().chain(pairs) {
        let text = release.read(&name);
        let settings = release.settings(&config);
        let old: Handover = release.parse(&name, text.split_once('\n').unwrap().1);
        let reasons = incompatibilities(&old.config, &ConfigSnapshot::from_settings(&settings), |_| true);
        assert!(
            reasons.is_empty(),
            "{}: an upgrade would lose the state of each node: {reasons:?}. Keep the words of `Basis`",
            release.describe(&name)
        );
        assert_eq!(old.format, FORMAT);
        check_state_version(&state_version(old.gate))
            .unwrap_or_else(|error| panic!("{}: {error}", release.describe(&name)));
        let group = &old.state.groups[0];
        assert!(group.vote.held() && group.vote.candidate == 0 && group.serves, "{group:?}");
        assert!(old.state.seq > 1 && !old.state.sent.is_empty() && !old.state.peers.is_empty(), "{name}");
    }
}

#[test]
fn the_files_of_the_state_directory_are_read() {
    for release in releases() {
        let state = release.installed(&["hosts.toml", "voters.toml", "maintenance.toml", "generation"]);
        update_creation_time(&state.path().join("voters.toml"));
        let mut settings = release.settings("xbeat.toml");
        settings.runtime.state_dir = state.path().to_owned();
        let hosts = hosts::load(state.path()).unwrap_or_else(|error| panic!("{}: {error}", release.commit));
        let delta = hosts.find("delta").unwrap();
        assert_eq!((delta.id, delta.addresses["ucast:eth0"].to_string().as_str()), (9, "10.77.0.99"));
        let membership = voters::restore(&settings);
        assert_eq!((membership.version, membership.voter_config.voters), (1, NodeSet(0b111)));
        let stored = maintenance::load(&settings).unwrap();
        assert!(stored.maintenance.is_on(), "{stored:?}");
        assert_eq!(stored.reserved_for[0], Some(NodeId::FIRST), "{stored:?}");
        assert_eq!(generation::stored(&settings.runtime).unwrap(), Some(1));
    }
}

/// Updates the creation time recorded in the file. With a different one, it would be ignored as a copy.
#[expect(clippy::disallowed_methods, reason = "earlier releases read the time this way")]
fn update_creation_time(path: &Path) {
    let created = fs::metadata(path).unwrap().created().unwrap().duration_since(UNIX_EPOCH).unwrap();
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| match line.split_once(" = ") {
        Some((key @ ("made" | "birth_time_ns"), _)) => format!("{key} = {}\n", created.as_nanos()),
        _ => format!("{line}\n"),
    });
    fs::write(path, lines.collect::<String>()).unwrap();
}

#[test]
fn agent_and_executor_of_different_releases_understand_each_other() {
    let release = last_release();
    let settings = release.settings("xbeat.toml");
    let requests: Vec<Request> = release.parse_lines("executor-requests.jsonl");
    let Request::Configure(recorded) = &requests[0] else { panic!("{requests:?}") };
    let expected = Configuration {
        node: recorded.node.clone(),
        groups: settings
            .groups_with_services()
            .map(|(_, name, services)| (name.to_owned(), services))
            .collect(),
        hooks: settings.hooks.clone(),
        programs: settings.programs.clone(),
        fences: settings.fences.iter().filter(|fence| fence.node != "alpha").cloned().collect(),
        own_fences: recorded.own_fences.clone(),
        etcd: None,
        in_maintenance: false,
        is_shutting_down: false,
        protocol: recorded.protocol,
        compared: settings.own_compared_paths().cloned().collect(),
    };
    let text = release.read("executor-requests.jsonl");
    let old = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let new = serde_json::to_value(Request::Configure(Box::new(expected.clone()))).unwrap();
    assert_eq!(lost_field(&old, &new), None, "an executor of release {} lacks it", release.commit);
    assert!(requests.iter().any(|request| matches!(request, Request::Command { .. })));
    let known: BTreeMap<String, GroupServices> =
        release.parse("executor.services", &release.read("executor.services"));
    assert_eq!(known, expected.groups);
    let reports: Vec<Report> = release.parse_lines("executor-reports.jsonl");
    assert!(reports.iter().any(|report| matches!(report, Report::Group(group) if group.number > 0)));
}

#[test]
fn commands_and_agents_of_different_releases_understand_each_other() {
    let release = last_release();
    let requests: Vec<ControlRequest> = release.parse_lines("control-requests.jsonl");
    assert!(
        requests.contains(&ControlRequest::Standby { group: Some("mail".to_owned()), origin: None }),
        "{requests:?}"
    );
    // Events follow the reply to a request for them.
    let (answers, events) = release
        .read("control-answers.jsonl")
        .lines()
        .map(str::to_owned)
        .partition::<Vec<_>, _>(|line| line.starts_with("{\"answer\""));
    assert!(!events.is_empty() && answers.len() >= requests.len());
    for line in answers {
        let _: Response = release.parse("control-answers.jsonl", &line);
    }
}

#[test]
fn status_and_events_keep_their_fields() {
    let release = last_release();
    let status: Status = release.parse("status.json", &release.read("status.json"));
    assert_eq!((status.node.as_str(), status.nodes.len(), status.groups.len()), ("alpha", 3, 3));
    let _: Status = release.parse("page-status.json", &release.read("page-status.json"));
    for line in release.read("page-events.txt").lines().filter(|line| line.starts_with('{')) {
        let _: Event = release.parse("page-events.txt", line);
    }
}

/// The sample has a replicated PostgreSQL and a replicated Redis.
#[test]
fn nodes_with_databases_can_be_upgraded() {
    let release = last_release();
    let settings = release.settings("databases.toml");
    let kinds = settings.groups.iter().map(|group| &group.services.services[0].kind);
    assert_matches!(
        *kinds.collect::<Vec<_>>(),
        [ServiceKind::Postgresql(_), ServiceKind::Redis(_)],
        "{settings:?}"
    );
    release.resumable_handover("databases");

    let known: BTreeMap<String, GroupServices> =
        release.parse("databases.services", &release.read("databases.services"));
    assert_eq!(known["db"], settings.groups[0].services);
    let requests: Vec<Request> = release.parse_lines("databases-executor-requests.jsonl");
    assert!(requests.iter().any(|request| matches!(request, Request::ClusterState { .. })), "{requests:?}");
    let reports: Vec<Report> = release.parse_lines("databases-executor-reports.jsonl");
    assert!(reports.iter().any(has_one_replica), "{reports:?}");
    let status: Status = release.parse("databases-status.json", &release.read("databases-status.json"));
    assert_eq!(status.groups[0].databases[0].nodes.len(), 2);
}

fn has_one_replica(report: &Report) -> bool {
    let Report::Group(group) = report else { return false };
    let mut roles = group.services.iter().filter_map(|service| Some(&service.replication.as_ref()?.role));
    roles.any(|role| matches!(role, ReplicationRole::Primary { replicas, .. } if replicas[..].len() == 1))
}

#[test]
fn nodes_with_mariadb_can_be_upgraded() {
    let release = last_release();
    let settings = release.settings("mariadb.toml");
    let services = &settings.groups[0].services;
    assert_matches!(services.services[0].kind, ServiceKind::Mariadb(_), "{services:?}");
    release.resumable_handover("mariadb");

    let known: BTreeMap<String, GroupServices> =
        release.parse("mariadb.services", &release.read("mariadb.services"));
    assert_eq!(&known["db"], services);
    let requests: Vec<Request> = release.parse_lines("mariadb-executor-requests.jsonl");
    assert!(requests.iter().any(|request| matches!(request, Request::Command { .. })), "{requests:?}");
    let reports: Vec<Report> = release.parse_lines("mariadb-executor-reports.jsonl");
    assert!(reports.iter().any(|report| matches!(report, Report::Group(_))), "{reports:?}");
    let status: Status = release.parse("mariadb-status.json", &release.read("mariadb-status.json"));
    assert_eq!(status.groups[0].databases[0].nodes.len(), 2);
}

#[test]
fn sync_sets_and_client_connections_are_decoded() {
    let release = last_release();
    let names = Names::new("shop", ["db", "cache"]);
    let beats = release.frames("databases.hex").into_iter().map(|frame| decode_heartbeat(&frame, &names));
    let claims: Vec<_> = beats.flat_map(|beat| beat.claims).collect();
    assert!(claims.iter().any(|claim| claim.sync_set().nodes == NodeSet(0b1)), "{claims:?}");

    let keys = derive_keys(&release.keyring("databases-keys.toml"));
    let messages = release.frames("clients.hex").into_iter().map(|frame| message::decode(&frame, &keys));
    let messages = messages.map(|message| message.expect("a message about connections is refused"));
    let connections: Vec<_> = messages.flat_map(|message| message.connections).collect();
    let is_client = |connection: &Connection| {
        connection.service.port == 5432 && connection.client.address.to_string() == "10.77.0.4"
    };
    assert!(connections.iter().any(is_client), "{connections:?}");
}

#[test]
fn nodes_with_routed_vips_can_be_upgraded() {
    let release = last_release();
    assert!(release.resumable_handover("routed").bgp.is_some());
    let status: Status = release.parse("routed-status.json", &release.read("routed-status.json"));
    assert_eq!(status.bgp.len(), 1);
    let bids: Vec<_> = routed_heartbeats(&release).iter().map(|beat| beat.route_bids).collect();
    assert!(bids.iter().any(|bids| bids.get(GroupId::FIRST) == Some(0) && bids.lifetime_s > 0), "{bids:?}");
}

fn routed_heartbeats(release: &Release) -> Vec<Beat> {
    let names = Names::new("lab", ["web"]);
    release.frames("routed.hex").iter().map(|frame| decode_heartbeat(frame, &names)).collect()
}

/// Returns what a node that sends nothing learns from the datagrams in a sample, with the last watermarks.
fn receive_datagrams(release: &Release, sample: &str) -> (Reports, GroupWatermarks) {
    let bystander = NodeId::all().last().unwrap();
    let mut reports = Reports::new(bystander, [0; 3], ["web".to_owned()]);
    let mut watermarks = GroupWatermarks::new();
    for frame in release.frames(sample) {
        let beat = decode_heartbeat(&frame, &Names::new("", []));
        watermarks.extend(reports.receive(beat.node, &beat.datagram.unwrap()).into_iter().flatten());
    }
    (reports, watermarks)
}

#[test]
fn problems_and_readiness_in_heartbeats_are_decoded() {
    let release = last_release();
    let (reports, _) = receive_datagrams(&release, "problems.hex");
    let report = reports.report(NodeId::new(1).unwrap()).unwrap();
    let mut problems = report.problems.iter().filter_map(|line| Problem::from_report_line(line));
    assert!(problems.any(|problem| problem.code() == Code::ProbePortUnavailable), "{report:?}");
    let status: Status = release.parse("routed-status.json", &release.read("routed-status.json"));
    let blocker = status.groups[0].peer_reports[0].blocker.as_ref().unwrap();
    assert_eq!(report.readiness[0].blocker.as_ref(), Some(blocker));
}

/// The nodes of a mixed cluster must derive the same history from the same facts.
#[test]
fn facts_in_heartbeats_yield_the_history_that_the_release_listed() {
    let release = last_release();
    let listed: Vec<GroupTransition> = release.parse_lines("history-why.json");
    let listed = listed.into_iter().rev().map(|entry| (entry.from, entry.to, entry.cause, entry.outage));

    let (reports, _) = receive_datagrams(&release, "history.hex");
    let facts = reports.facts("web");
    let holder = facts.iter().map(|fact| &fact.lease).max();
    let derived = entries(facts, holder).into_iter().map(|entry| {
        let millis = entry.downtime.map(|downtime| downtime.duration.as_millis().try_into().unwrap());
        (entry.from, entry.to, Word::Known(entry.why.cause()), millis.map(Duration::from_millis))
    });
    let listed: Vec<_> = listed.collect();
    assert!(listed.len() >= 2, "{listed:?}");
    assert_eq!(derived.collect::<Vec<_>>(), listed, "release {}", release.commit);
}

#[test]
fn watermarks_in_heartbeats_and_on_disk_are_decoded() {
    let release = last_release();
    let stored: BTreeMap<String, Watermarks> =
        release.parse("watermarks.json", &release.read("watermarks.json"));
    let (_, sent) = receive_datagrams(&release, "watermarks.hex");
    for watermark in [&stored["db"].newest, &sent["db"]] {
        assert_eq!((watermark.kind, watermark.node.as_str()), (WatermarkKind::Acknowledged, "alpha"));
        assert_ne!(watermark.position, Position::default());
    }
}

#[test]
fn a_draining_node_can_be_upgraded() {
    let release = last_release();
    let handover = release.resumable_handover("drain");
    assert!(handover.state.groups[0].drain.is_some() && handover.reports.len() == 2, "{handover:?}");
    let status: Status = release.parse("drain-status.json", &release.read("drain-status.json"));
    assert_eq!(status.groups[0].drain.as_ref().unwrap().node, "alpha");
}

#[test]
fn no_problem_code_was_removed() {
    let release = last_release();
    for line in release.read("problem-codes.txt").lines() {
        let (_severity, code) = line.rsplit_once(' ').unwrap();
        let is_retired = test_support::RETIRED_CODES.contains(&code);
        assert!(
            Code::from_word(code).is_some() != is_retired,
            "alerts for release {} match {code}",
            release.commit
        );
    }
}

#[test]
fn no_alert_and_no_role_variable_was_removed() {
    for (sample, prefix, today) in [
        ("alerts.yaml", "- alert: ", include_str!("../../../configs/alerts.yaml")),
        (
            "role-variables.yml",
            "xbeat_",
            include_str!("../../../ansible/roles/xbeat/meta/argument_specs.yml"),
        ),
    ] {
        let today: BTreeSet<&str> = today.lines().map(str::trim).collect();
        let release = last_release();
        let text = release.read(sample);
        let names: BTreeSet<&str> =
            text.lines().map(str::trim).filter(|line| line.starts_with(prefix)).collect();
        assert!(names.len() > 10, "{names:?}");
        assert_eq!(&names - &today, BTreeSet::new(), "users rely on {}", release.describe(sample));
    }
}

/// Returns the `# TYPE` lines and the series of a metrics page, without their values.
fn series(text: &str) -> BTreeSet<String> {
    let lines = text.lines().filter(|line| !line.starts_with("# HELP") && !line.is_empty());
    let names = lines.map(|line| if line.starts_with('#') { line } else { line.rsplit_once(' ').unwrap().0 });
    names.map(str::to_owned).collect()
}

/// Every series of the last release still exists, with the same labels.
#[test]
fn dashboards_and_alerts_find_their_metrics() {
    let today = include_str!("../../daemon/src/control/tests/metrics.txt");
    let today = series(today);
    let release = last_release();
    let gone: Vec<String> = series(&release.read("page-metrics.txt")).difference(&today).cloned().collect();
    let is_version = |line: &String| line.contains("xbeat_build_info");
    let is_retired = |line: &String| {
        test_support::RETIRED_CODES.iter().any(|code| line.contains(&format!("code=\"{code}\"")))
    };
    let gone: Vec<&String> = gone.iter().filter(|line| !is_version(line) && !is_retired(line)).collect();
    assert!(
        gone.is_empty(),
        "dashboards of release {} use metrics that were removed: {gone:#?}",
        release.commit
    );
}

#[test]
fn no_command_or_option_was_removed() {
    let release = last_release();
    let mut command = xbeat::command();
    let mut seen = 0;
    command.build();
    let mut current = &command;
    for line in release.read("help.txt").lines() {
        if let Some(path) = line.strip_prefix("$ xbeat") {
            let path = path.trim().trim_end_matches("--help").trim();
            current = path.split_whitespace().fold(&command, |command, name| {
                let found = command.find_subcommand(name);
                found.unwrap_or_else(|| {
                    panic!("`xbeat {path}` is gone, and scripts for release {} call it", release.commit)
                })
            });
            continue;
        }
        // Options are indented by at most 6 spaces. A wrapped description may also start with a dash.
        if line.starts_with(&" ".repeat(7)) {
            continue;
        }
        let words =
            line.trim_start().split([' ', ',']).take_while(|word| word.starts_with('-') || word.is_empty());
        for option in words.filter(|word| word.len() > 1) {
            let exists = current.get_arguments().any(|argument| {
                argument.get_long().is_some_and(|long| option == format!("--{long}"))
                    || argument.get_short().is_some_and(|short| option == format!("-{short}"))
            });
            assert!(exists, "`xbeat {} {option}` is gone, and scripts call it", current.get_name());
            seen += 1;
        }
    }
    assert!(seen > 50, "{seen} options");
}

/// The etcd entry names the node that has the third vote.
#[test]
fn the_etcd_entry_is_compatible() {
    for release in releases() {
        let requests: Value = serde_json::from_str(&release.read("register.jsonl")).unwrap();
        let text =
            |value: &Value| String::from_utf8(STANDARD.decode(value.as_str().unwrap()).unwrap()).unwrap();
        let put = &requests["success"][0]["requestPut"];
        let register = release.settings("etcd.toml").etcd.unwrap();
        assert_eq!((text(&put["key"]), text(&put["value"])), (register.key, register.node));
    }
}
