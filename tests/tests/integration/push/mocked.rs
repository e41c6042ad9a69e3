//! Tests `xbeat push` and `xbeat diff` with a mock ssh. Each other node is a sibling directory with a mock
//! agent.

use std::fs::{self, File, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use agent_api::request::{Precheck, Request, Response};
use agent_api::status::{ModifiedFile, Status};
use agent_kernel::clock;
use agent_tests::lab::agent::xbeat_binary;
use nix::fcntl::{Flock, FlockArg};

const LIMIT: Duration = Duration::from_secs(120);
const CONFIG: &str = r#"[cluster]
name = "web"
node = "alpha"
key_file = "keys.toml"
[control]
socket = "agent.sock"
[timing]
keepalive = "10ms"
deadtime = "100ms"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true
[[link]]
type = "mcast"
group = "239.194.6.94"
interface = "lo"
"#;
/// A mock of `ssh [-o OPTION]... HOST COMMAND`. It rewrites this node's paths to those of the host. Like some
/// login shells, it first prints a terminal title without a newline.
const SSH: &str = r#"#!/bin/sh
while test "$1" = -o; do shift 2; done
if test "$1" = -G; then echo "hostname $2.test"; exit; fi
test -d "$ROOT/$1" || { echo "ssh: connect to host $1: No route to host" >&2; exit 255; }
printf '\033]0;%s\007' "$1"
sed -u "s|$ROOT/alpha|$ROOT/$1|g" | NODE=$1 sh -c "$2"
"#;
/// `xbeat` on another node. A file `version` in a node's directory makes it pose as that release.
const XBEAT: &str = r#"#!/bin/sh
if test "$1" = --version && test -e "$ROOT/$NODE/version"; then exec cat "$ROOT/$NODE/version"; fi
exec "$XBEAT" "$@"
"#;
/// A mock sudo that just runs the command.
const SUDO: &str = "#!/bin/sh\nshift 3\nexec \"$@\"\n";

struct Cluster {
    root: tempfile::TempDir,
}

impl Cluster {
    /// Creates three nodes with the same configuration, and then edits this node's.
    fn new() -> Self {
        let cluster = Self { root: tempfile::tempdir().unwrap() };
        fs::create_dir(cluster.path("bin")).unwrap();
        for (name, text) in [("ssh", SSH), ("xbeat", XBEAT), ("sudo", SUDO)] {
            cluster.write("bin", name, text, 0o755);
        }
        for node in ["alpha", "beta", "gamma"] {
            fs::create_dir(cluster.path(node)).unwrap();
            cluster.write(node, "xbeat.toml", &old(node), 0o640);
            cluster.write_status(node, |_| {});
        }
        cluster.write("alpha", "xbeat.toml", &new("alpha"), 0o644);
        assert!(cluster.run("keygen --out keys.toml").status.success());
        for node in ["beta", "gamma"] {
            fs::copy(cluster.path("alpha/keys.toml"), cluster.path(&format!("{node}/keys.toml"))).unwrap();
            cluster.start_agent(node);
        }
        cluster
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn write(&self, node: &str, file: &str, text: &str, mode: u32) {
        let path = self.path(node).join(file);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    /// Sets the status that a node's mock agent reports.
    fn write_status(&self, node: &str, edit: impl FnOnce(&mut Status)) {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let mut status = Status { node: node.to_owned(), quorum: true, version, ..Status::default() };
        edit(&mut status);
        self.write(node, "status", &serde_json::to_string(&status).unwrap(), 0o644);
    }

    fn start_agent(&self, node: &str) {
        let directory = self.path(node);
        let listener = UnixListener::bind(directory.join("agent.sock")).unwrap();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Some(Ok(line)) = BufReader::new(&client).lines().next() else { continue };
                let response = answer(&directory, &serde_json::from_str(&line).unwrap());
                let _ = writeln!(client, "{}", serde_json::to_string(&response).unwrap());
            }
        });
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(xbeat_binary().unwrap());
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        command.args(arguments.split(' ')).current_dir(self.path("alpha")).env("PATH", path);
        command.env("ROOT", self.root.path()).env("XBEAT", xbeat_binary().unwrap()).stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command, and returns its output and exit code.
    fn output(&self, arguments: &str) -> (String, i32) {
        let Output { status, stdout, stderr } = self.run(&format!("{arguments} --config xbeat.toml"));
        let printed = [stdout, stderr].concat();
        (String::from_utf8(printed).unwrap(), status.code().unwrap())
    }

    /// Takes a node's push lock. Returns `None` if it is held.
    fn lock(&self, node: &str) -> Option<Flock<File>> {
        let file = File::open(self.path(node).join(".push.lock")).unwrap();
        Flock::lock(file, FlockArg::LockExclusiveNonblock).ok()
    }

    /// Asserts that a node has this file, that its agent has loaded it if it has loaded any, and that no
    /// temporary files remain.
    fn assert_config(&self, node: &str, text: &str) {
        assert_eq!(self.read(&format!("{node}/xbeat.toml")), text, "{node}");
        let taken = self.read(&format!("{node}/taken"));
        assert!(taken.is_empty() || taken == text, "{node} runs with {taken}");
        let files = fs::read_dir(self.path(node)).unwrap().map(|entry| entry.unwrap().file_name());
        let left: Vec<_> = files.filter(|name| name.to_string_lossy().contains(".toml.")).collect();
        assert!(left.is_empty(), "{node}: {left:?}");
    }
}

/// Answers as the agent of a node. It copies the file that it loads to `taken`. Other files in its directory make it
/// object to the new file beforehand, refuse it, or hang.
fn answer(directory: &Path, request: &Request) -> Response {
    let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
    if *request == Request::Status {
        return Response::Status { status: serde_json::from_str(&read("status").unwrap()).unwrap() };
    } else if matches!(request, Request::Precheck { .. }) {
        return Response::Precheck(Precheck { refusal: read("objects"), needs_move: false });
    } else if !matches!(request, Request::Reload { .. }) {
        return Response::Done;
    }
    if read("hangs").is_some() {
        fs::write(directory.join("waits"), "").unwrap();
        wait_for("the hang to end", || read("hangs").is_none());
    }
    let text = read("xbeat.toml").unwrap();
    let is_new = text.contains("20ms");
    if let Some(error) = read("refuses").or_else(|| read("deaf")).filter(|_| is_new) {
        return Response::Refused { error, standby: Vec::new() };
    }
    // It has loaded the keys.
    let _ = fs::remove_file(directory.join("deaf"));
    fs::write(directory.join("taken"), text).unwrap();
    Response::Done
}

fn old(node: &str) -> String {
    CONFIG.replace("node = \"alpha\"", &format!("node = \"{node}\""))
}

fn new(node: &str) -> String {
    old(node).replace("10ms", "20ms")
}

fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let deadline = clock::now().after(LIMIT);
    while !condition() {
        assert!(clock::now() < deadline, "timed out waiting for {what}");
        thread::park_timeout(Duration::from_millis(10));
    }
}

#[test]
fn all_nodes_get_the_configuration() {
    let cluster = Cluster::new();
    let (printed, code) = cluster.output("diff");
    assert_eq!(code, 1, "{printed}");
    let file = cluster.path("alpha/xbeat.toml").display().to_string();
    assert!(
        printed.starts_with(&format!("--- {file} on beta and gamma\n+++ {file} here\n@@ -5,7 +5,7 @@")),
        "{printed}"
    );
    assert!(printed.contains("\n-keepalive = \"10ms\"\n+keepalive = \"20ms\"\n"), "{printed}");

    let (printed, code) = cluster.output("push");
    assert!(code == 2 && printed.contains("+keepalive = \"20ms\"") && printed.contains("--yes"), "{printed}");
    cluster.assert_config("beta", &old("beta"));

    cluster.write("gamma", "keys.toml", "another", 0o600);
    let (printed, code) = cluster.output("push --yes --keys");
    assert_eq!(code, 0, "{printed}");
    assert!(
        printed.contains("beta: ") && printed.contains("all nodes have this configuration\n"),
        "{printed}"
    );
    for node in ["beta", "gamma"] {
        cluster.assert_config(node, &new(node));
        assert_eq!(cluster.read(&format!("{node}/taken")), new(node));
        assert_eq!(cluster.read(&format!("{node}/keys.toml")), cluster.read("alpha/keys.toml"));
        let mode =
            |file: &str| fs::metadata(cluster.path(node).join(file)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("xbeat.toml"), mode("keys.toml")], [0o640, 0o600], "{node}");
    }
    assert_eq!(cluster.output("diff"), (String::new(), 0));

    // If all agents have loaded the file, nothing is reloaded.
    fs::remove_file(cluster.path("beta/taken")).unwrap();
    let (printed, code) = cluster.output("push --yes");
    assert_eq!((&*printed, code), ("nothing to do: all nodes have this configuration already\n", 0));
    assert_eq!(cluster.read("beta/taken"), "");
    // An agent that has not loaded its file is reloaded.
    cluster.write_status("beta", |status| status.process.modified_files = vec![ModifiedFile::default()]);
    assert_eq!(cluster.output("push --yes").1, 0);
    assert_eq!(cluster.read("beta/taken"), new("beta"));
}

#[test]
fn no_peer_reloads_a_file_that_this_nodes_agent_would_refuse() {
    let cluster = Cluster::new();
    cluster.write("alpha", "objects", "web is served here", 0o644);
    cluster.start_agent("alpha");
    let (printed, code) = cluster.output("push --yes");
    assert_eq!(cluster.read("beta/taken"), "", "{printed}");
    assert!(code == 1 && printed.contains("web is served here\nnothing was changed"), "{printed}");
}

#[test]
fn an_unsupported_release_is_refused_before_any_change() {
    type Downgrade = fn(&Cluster);
    let program: Downgrade = |cluster| cluster.write("gamma", "version", "xbeat 0.5.0 (956d8e9e)\n", 0o644);
    let agent: Downgrade =
        |cluster| cluster.write_status("gamma", |status| status.version = "0.5.0".to_owned());
    for downgrade in [program, agent] {
        let cluster = Cluster::new();
        downgrade(&cluster);
        for command in ["push --yes", "rotate-key"] {
            let (printed, code) = cluster.output(command);
            assert_eq!(code, 1, "{printed}");
            for words in ["gamma has xbeat 0.5.0", "first upgrade gamma to", "nothing was changed"] {
                assert!(printed.contains(words), "{command}: {printed}");
            }
        }
        for node in ["beta", "gamma"] {
            cluster.assert_config(node, &old(node));
            assert!(!cluster.path(node).join(".push.lock").exists(), "{node} was locked");
        }
    }
}

#[test]
fn a_failed_previous_push_is_reported() {
    let cluster = Cluster::new();
    // This node has rolled back, but beta has not.
    fs::rename(cluster.path("alpha/xbeat.toml"), cluster.path("alpha/xbeat.toml.new")).unwrap();
    cluster.write("alpha", "xbeat.toml", &old("alpha"), 0o644);
    cluster.write("beta", "xbeat.toml", &new("beta"), 0o644);
    let (printed, _) = cluster.output("push");
    let file = cluster.path("alpha/xbeat.toml").display().to_string();
    let advice = format!("`mv {file}.new {file}`, then `xbeat push`");
    assert!(
        printed.contains("interrupted: beta has the new configuration, and alpha the old one again"),
        "{printed}"
    );
    assert!(printed.contains(&advice), "{printed}");
    cluster.write("beta", "xbeat.toml", &old("beta"), 0o644);
    let (printed, _) = cluster.output("push");
    assert!(
        printed.contains("did not succeed, and alpha has its old") && printed.contains(&advice),
        "{printed}"
    );
    fs::rename(cluster.path("alpha/xbeat.toml.new"), cluster.path("alpha/xbeat.toml")).unwrap();
    let (printed, _) = cluster.output("push");
    assert!(!printed.contains("the last push"), "{printed}");
}

#[test]
fn a_refusal_on_one_node_rolls_back_all_nodes() {
    let cluster = Cluster::new();
    let unchanged = |words: &str| {
        let (printed, code) = cluster.output("push --yes");
        assert!(code != 0 && printed.contains(words), "{printed}");
        for node in ["beta", "gamma"] {
            cluster.assert_config(node, &old(node));
        }
    };
    // gamma's check fails before any agent is reloaded.
    fs::remove_file(cluster.path("gamma/keys.toml")).unwrap();
    unchanged("gamma: `xbeat check` refuses the configuration there:");
    assert_eq!(cluster.read("beta/taken"), "");
    fs::copy(cluster.path("alpha/keys.toml"), cluster.path("gamma/keys.toml")).unwrap();

    let lock = cluster.lock("gamma").unwrap();
    unchanged("gamma: another push is in progress");
    drop(lock);

    // gamma's agent refuses after beta has loaded the file, so beta is rolled back.
    cluster.write("gamma", "refuses", "`xbeat standby db` first", 0o644);
    unchanged("gamma: the agent refused: `xbeat standby db` first");
    assert_eq!(cluster.read("beta/taken"), old("beta"));

    cluster.write_status("beta", |status| status.node = "gamma".to_owned());
    unchanged("beta is gamma: name the right host with `--to beta=HOST`");
}

#[test]
fn a_missing_dependency_stops_the_push_unless_it_is_allowed() {
    let cluster = Cluster::new();
    let with_missing_hook = |node: &str| new(node) + "[[hook]]\nrun = \"/none/hook\"\nnodes = [\"gamma\"]\n";
    cluster.write("alpha", "xbeat.toml", &with_missing_hook("alpha"), 0o644);
    let (printed, code) = cluster.output("push --yes");
    assert!(code == 1 && printed.contains("gamma: the configuration does not work there:"), "{printed}");
    assert!(
        printed.contains("/none/hook does not exist") && printed.contains("--allow-missing"),
        "{printed}"
    );
    for node in ["beta", "gamma"] {
        cluster.assert_config(node, &old(node));
        assert_eq!(cluster.read(&format!("{node}/taken")), "");
    }
    let (printed, code) = cluster.output("push --yes --allow-missing");
    assert!(
        code == 0 && printed.contains("gamma: ") && printed.contains("/none/hook does not exist"),
        "{printed}"
    );
    cluster.assert_config("gamma", &with_missing_hook("gamma"));
}

/// An agent without quorum only accepts new keys.
#[test]
fn a_node_with_an_old_key_gets_the_new_one_first() {
    let cluster = Cluster::new();
    cluster.write_status("gamma", |status| status.quorum = false);
    cluster.write("gamma", "keys.toml", "old", 0o600);
    cluster.write("gamma", "deaf", "this node has no quorum", 0o644);
    let (printed, code) = cluster.output("push --yes");
    assert!(code == 1 && printed.contains("and no quorum: push with --keys"), "{printed}");
    cluster.assert_config("gamma", &old("gamma"));
    let (printed, code) = cluster.output("push --yes --keys");
    assert_eq!(code, 0, "{printed}");
    cluster.assert_config("gamma", &new("gamma"));
    assert_eq!(cluster.read("gamma/taken"), new("gamma"));
}

#[test]
fn other_users_can_neither_read_nor_block_a_push() {
    let cluster = Cluster::new();
    cluster.write("alpha", "xbeat.toml", &new("alpha"), 0o600);
    // Any user may open the directory.
    let other_user = Flock::lock(File::open(cluster.path("beta")).unwrap(), FlockArg::LockExclusive).unwrap();
    let mode = |file: &str| fs::metadata(cluster.path(file)).unwrap().permissions().mode() & 0o777;
    // The second time nothing but the mode differs.
    for _ in 0..2 {
        let (printed, code) = cluster.output("push --yes");
        assert_eq!(code, 0, "{printed}");
        cluster.assert_config("beta", &new("beta"));
        assert_eq!([mode("beta/xbeat.toml"), mode("beta/.push.lock")], [0o600; 2]);
        cluster.write("beta", "xbeat.toml", &new("beta"), 0o644);
    }
    drop(other_user);
}

#[test]
fn a_node_that_is_down_is_skipped_only_on_request() {
    let cluster = Cluster::new();
    fs::rename(cluster.path("gamma"), cluster.path("off")).unwrap();
    let (printed, code) = cluster.output("push --yes");
    assert!(
        code == 1 && printed.contains("No route to host") && printed.contains("`--without NODE`"),
        "{printed}"
    );
    cluster.assert_config("beta", &old("beta"));
    let (printed, code) = cluster.output("push --yes --without gamma");
    assert!(code == 0 && printed.contains("except gamma: push again when it is back"), "{printed}");
    cluster.assert_config("beta", &new("beta"));
    fs::rename(cluster.path("off"), cluster.path("gamma")).unwrap();
    assert_eq!(cluster.output("push --yes").1, 0);
    cluster.assert_config("gamma", &new("gamma"));
}

#[test]
fn a_killed_push_rolls_back_all_nodes() {
    let cluster = Cluster::new();
    cluster.write("gamma", "hangs", "", 0o644);
    let mut push = cluster.command("push --yes --config xbeat.toml").stdout(Stdio::null()).spawn().unwrap();
    wait_for("gamma to read the file", || cluster.path("gamma/waits").exists());
    assert_eq!(cluster.read("beta/taken"), new("beta"));
    push.kill().unwrap();
    push.wait().unwrap();
    fs::remove_file(cluster.path("gamma/hangs")).unwrap();
    for node in ["beta", "gamma"] {
        wait_for("the push lock to be released", || cluster.lock(node).is_some());
        assert_eq!(cluster.read(&format!("{node}/taken")), old(node));
        cluster.assert_config(node, &old(node));
    }
}
