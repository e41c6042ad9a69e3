//! Tests `xbeat config` on the files of a node whose agent does not run.

#![expect(clippy::unwrap_used, reason = "a test ends where something is missing")]

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use nix::fcntl::{Flock, FlockArg};
use serde_json::{Value, json};

const CONFIG: &str = r#"[cluster]
name = "changed"
node = "gamma"
key_file = "keys.toml"
[control]
socket = "xbeat.sock"
[runtime]
state_dir = "state"
[[link]]
type = "mcast"
group = "239.194.6.94"
port = 16940
interface = "lo"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true
"#;
const GROUP: &str =
    "[[group]]\nname = \"web\"\n[[group.resource]]\naddress = \"192.0.2.1/24\"\ninterface = \"eth0\"\n";
const WEB_HOOK: &str = "[[notice]]\nurl = \"https://hooks.example.org/PRIVATE\"\n";
const KEYS: &str =
    "sign_with = 1\n[[key]]\nid = 1\nsecret = \"PRIVATEleSBvZiB0aGUgbGFib3JhdG9yeSBpcyB0aGk=\"\n";

struct Node(tempfile::TempDir);

impl Node {
    fn new(config: &str) -> Self {
        let node = Self(tempfile::tempdir().unwrap());
        node.change("apply", config).unwrap();
        node.change("commit", "").unwrap();
        node
    }

    /// Returns the output, or the exit code and the message.
    fn run(&self, verb: &str, input: &Value) -> Result<Value, (i32, String)> {
        let mut stdin = tempfile::tempfile().unwrap();
        write!(stdin, "{input}").unwrap();
        stdin.rewind().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_xbeat"));
        let output = command
            .args(["config", verb, "--config", "xbeat.toml"])
            .current_dir(&self.0)
            .stdin(stdin)
            .output()
            .unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(!message.contains("PRIVATE"), "{message}");
        match output.status.code().unwrap() {
            0 => Ok(serde_json::from_slice(&output.stdout).unwrap()),
            code => Err((code, message)),
        }
    }

    fn change(&self, verb: &str, config: &str) -> Result<Value, (i32, String)> {
        self.run(verb, &json!({ "config": config, "keys": KEYS }))
    }

    /// Returns the mode and text of each file but the lock.
    fn files(&self) -> BTreeMap<String, (u32, String)> {
        let entries = fs::read_dir(&self.0)
            .unwrap()
            .map(Result::unwrap)
            .filter(|entry| entry.file_name() != ".push.lock");
        entries
            .map(|entry| {
                let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
                (entry.file_name().into_string().unwrap(), (mode, fs::read_to_string(entry.path()).unwrap()))
            })
            .collect()
    }

    fn set_mode(&self, mode: u32) {
        fs::set_permissions(self.0.path().join("xbeat.toml"), Permissions::from_mode(mode)).unwrap();
    }
}

#[test]
fn plan_lists_removals_and_writes_nothing() {
    let old = format!("{CONFIG}[[node]]\nname = \"delta\"\n{GROUP}{WEB_HOOK}");
    let node = Node::new(&old);
    let before = node.files();
    assert_eq!(node.change("plan", &old.replace('\n', "\r\n")).unwrap()["changed"], false);
    let expected = json!({ "changed": true, "uncommitted": false, "has_secrets": true, "removed_groups": ["web"], "removed_nodes": ["delta"], "refusal": null, "needs_move": false });
    let mut plan = node.change("plan", CONFIG).unwrap();
    plan.as_object_mut().unwrap().remove("digests");
    assert_eq!(plan, expected);
    assert_eq!(node.files(), before);
}

#[test]
fn the_digests_of_a_plan_differ_only_where_the_nodes_must_agree() {
    let node = Node::new(CONFIG);
    let config = format!("{CONFIG}{GROUP}");
    let digests = |config: &str| node.change("plan", config).unwrap()["digests"].take();
    let original = digests(&config);
    for (from, to, expected) in [
        ("eth0", "eth1", vec![]),
        ("xbeat.sock", "other.sock", vec![]),
        ("192.0.2.1", "192.0.2.2", vec!["group web"]),
        ("16940", "16941", vec!["[[link]]"]),
        ("changed", "other", vec!["[cluster]"]),
    ] {
        let edited = digests(&config.replace(from, to));
        let parts = original.as_object().unwrap().keys();
        let differing: Vec<_> = parts.filter(|part| original[part] != edited[part]).collect();
        assert_eq!(differing, expected, "{to}");
    }
}

#[test]
fn rollback_restores_the_files_after_an_interrupted_change() {
    for node in [Node::new(CONFIG), Node(tempfile::tempdir().unwrap())] {
        let before = node.files();
        let request = json!({ "config": format!("{CONFIG}{WEB_HOOK}"), "keys": KEYS.replace("= 1", "= 2") });
        for changed in [true, false] {
            assert_eq!(node.run("apply", &request).unwrap()["changed"], changed);
            assert_eq!(node.run("plan", &request).unwrap()["uncommitted"], true);
        }
        for changed in [true, false] {
            assert_eq!(node.change("rollback", "").unwrap()["changed"], changed);
            assert_eq!(node.files(), before);
        }
    }
}

#[test]
fn neither_a_file_nor_its_backup_shows_a_secret_to_all_users() {
    let secret = format!("{CONFIG}{WEB_HOOK}");
    for (old, old_mode, new, expected) in [
        (CONFIG, 0o644, &*secret, 0o600),
        (&secret, 0o644, &secret, 0o600),
        (CONFIG, 0o640, &secret, 0o640),
        (&secret, 0o644, CONFIG, 0o644),
    ] {
        let node = Node::new(old);
        node.set_mode(old_mode);
        node.change("apply", new).unwrap();
        let files = node.files();
        assert_eq!(files["xbeat.toml"], (expected, new.to_owned()));
        assert!(
            files.values().all(|(mode, text)| mode & 0o004 == 0 || !text.contains("PRIVATE")),
            "{files:?}"
        );
        node.change("commit", "").unwrap();
        assert!(node.files().keys().eq(["keys.toml", "xbeat.toml"]));
    }
}

#[test]
fn bad_input_is_explained_without_its_secrets_and_changes_nothing() {
    let node = Node::new(CONFIG);
    let before = node.files();
    let check = |lines: &str| json!({ "config": format!("{CONFIG}{GROUP}[[group.check]]\n{lines}\n") });
    for (input, code, words) in [
        (json!("PRIVATE"), 2, "write JSON"),
        (json!({ "config": CONFIG, "key": KEYS }), 2, "write JSON"),
        (json!({ "config": CONFIG, "keys": "PRIVATE" }), 6, "keys.toml"),
        (json!({ "config": CONFIG, "keys": KEYS.replace('"', "") }), 6, "keys.toml"),
        (check("type = 'http'\nurl = 'htp://me:a/\"PRIVATE@host/'"), 6, "is not a URL"),
        (check("type = 'exec'\nrun = '/bin/mysql -pPRIVATE'"), 6, "must be one program"),
    ] {
        for verb in ["plan", "apply"] {
            let error = node.run(verb, &input).unwrap_err();
            assert!(error.0 == code && error.1.contains(words), "{input}: {error:?}");
        }
    }
    let _push =
        Flock::lock(File::open(node.0.path().join(".push.lock")).unwrap(), FlockArg::LockExclusive).unwrap();
    assert!(node.change("apply", &format!("{CONFIG}{GROUP}")).unwrap_err().1.contains("under way"));
    assert_eq!(node.files(), before);
}

#[test]
fn check_transition_refuses_a_new_key_and_bad_input_without_printing_secrets() {
    let node = Node::new(CONFIG);
    let links = json!([{ "link": "mcast:lo", "state": "up", "rtt_us": null, "loss": 0, "port": 16940 }]);
    let peers = json!([{ "name": "alpha", "state": "up", "links": links }]);
    let files = json!({ "config": CONFIG, "keys": KEYS });
    let status =
        json!({ "node": "gamma", "version": agent_api::VERSION, "cluster": "changed", "nodes": peers });
    let valid = json!([{ "status": status, "old": files, "new": files }]);
    let plan = json!({ "groups": [], "last": [], "preparation": { "holders": {}, "initdead_us": null } });
    assert_eq!(node.run("check-transition", &valid), Ok(json!({ "changed": false, "plan": plan })));
    for (pointer, value, expected, words) in [
        ("/0/new/keys", json!(KEYS.replace("leSB", "AAAA")), 1, "separate gamma from alpha"),
        ("/0/new/keys", json!(KEYS.replace("leSB", "?")), 6, "not base64"),
        ("/0/new/config", json!(WEB_HOOK), 6, "--node gamma"),
        ("/0/status", json!({}), 2, "xbeat status --json"),
        ("/0/old", json!(KEYS), 2, "invalid input"),
    ] {
        let mut input = valid.clone();
        *input.pointer_mut(pointer).unwrap() = value;
        let (code, message) = node.run("check-transition", &input).unwrap_err();
        assert!(code == expected && message.contains(words), "{pointer}: {code}, {message}");
    }
}
