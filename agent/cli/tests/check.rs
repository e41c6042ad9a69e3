//! Tests the `xbeat` binary without an agent: the output and exit codes of `check`, `keygen`, `import` and
//! `node`.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::process::{Command, Output};

fn xbeat(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_xbeat")).args(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

const FIVE_ERRORS: &str = r#"[cluster]
name = "web"
node = "alpha"
keyfile = "/etc/xbeat/keys.toml"

[timing]
keepalive = "10ms"
deadtime = "20ms"

[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true

[[link]]
type = "ucast"
interface = "eth0"
port = 0
peers = { alpha = "10.0.0.1", beta = "10.0.0.2", gamma = "10.0.0.300" }

[[group]]
name = "web"
prefer = ["alpha", "gamma"]
"#;

/// A valid configuration whose link uses `lo`, which every machine has.
const GOOD: &str = r#"[cluster]
name = "web"
node = "alpha"
key_file = "keys.toml"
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
[[group]]
name = "web"
[[group.resource]]
address = "10.0.0.100/24"
interface = "eth0"
[control]
socket = "xbeat.sock"
"#;

fn write_config(directory: &Path, content: &str) -> String {
    let file = directory.join("xbeat.toml");
    std::fs::write(&file, content).unwrap();
    file.display().to_string()
}

fn make_keys(directory: &Path) {
    let generated = xbeat(&["keygen", "--out", &directory.join("keys.toml").display().to_string()]);
    assert_eq!(generated.status.code(), Some(0), "{}", text(&generated.stderr));
}

#[test]
fn five_errors_are_reported_with_their_lines() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), FIVE_ERRORS);
    let output = xbeat(&["check", "--config", &file]);
    assert_eq!(output.status.code(), Some(6));
    assert_eq!(text(&output.stdout), "");
    let errors = text(&output.stderr);
    let mut lines = errors.lines();
    for (line, words) in [
        (4, "did you mean `key_file`?"),
        (8, "write deadtime = \"30ms\" or more"),
        (21, "from 1 to 65535"),
        (22, "is not an IP address"),
        (26, "a witness, which never serves"),
    ] {
        let printed = lines.next().unwrap_or_default();
        assert!(printed.starts_with(&format!("{file}:{line}:")), "{printed}\n{errors}");
        assert!(printed.contains(": error: ") && printed.contains(words), "{printed}");
    }
    assert_eq!(lines.next(), Some(format!("{file}: 5 errors").as_str()));
    assert_eq!(lines.next(), None);
}

#[test]
fn a_valid_file_is_summarized() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), GOOD);
    make_keys(directory.path());
    let output = xbeat(&["check", "--config", &file]);
    let printed = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{printed}{}", text(&output.stderr));
    for words in [
        "this node is alpha",
        "gamma (witness)",
        "keepalive 10ms, deadtime 50ms, warntime 25ms, initdead 2s",
        "declared dead after 40ms to 50ms",
        "majority: 2 of 3 votes",
        "mcast:lo, port 694",
        "web: 10.0.0.100/24 on eth0; on alpha, then beta",
        "1 key, key 1 signs",
        ": valid\n",
    ] {
        assert!(printed.contains(words), "{words} is not in\n{printed}");
    }
}

/// The timing that `check` recommends on a virtual machine.
const TIMING: &str = "[timing]\nkeepalive = \"50ms\"\ndeadtime = \"500ms\"\n";

/// Runs `xbeat check` with mock scripts for systemctl and drbdadm.
fn check_with_services(services: &str) -> (Option<i32>, String) {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), &format!("{GOOD}\n{services}\n{TIMING}"));
    make_keys(directory.path());
    for (name, script) in [
        (
            "systemctl",
            "case $3 in lost*) l=not-found;; masked*) l=masked;; *) l=loaded;; esac\n\
             case $3 in eager*) e=enabled;; *) e=disabled;; esac\necho LoadState=$l; echo UnitFileState=$e",
        ),
        ("drbdadm", "[ $2 = r0 ] || { echo noise >&2; echo \"'$2' not defined\" >&2; exit 1; }"),
    ] {
        let program = directory.path().join(name);
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:/usr/bin:/bin", directory.path().display());
    let mut command = Command::new(env!("CARGO_BIN_EXE_xbeat"));
    let output = command.args(["check", "--config", &file]).env("PATH", path).output().unwrap();
    let printed = text(&output.stdout).replace(&file, "FILE") + &text(&output.stderr);
    (output.status.code(), printed)
}

/// Users' files have this health check, so it must stay valid.
#[test]
fn an_argument_that_looks_like_shell_syntax_is_only_a_warning() {
    let (code, printed) = check_with_services(
        "[[group.check]]\ntype = \"exec\"\nrun = [\"/bin/echo\", \"-t\", \"$SYS/broker/uptime\"]\n",
    );
    assert_eq!(code, Some(0), "{printed}");
    assert!(
        printed.contains("warning") && printed.contains("`$SYS/broker/uptime` reaches the program as it is"),
        "{printed}"
    );
}

#[test]
fn a_missing_sendmail_is_reported() {
    let (code, printed) = check_with_services("[[notice]]\nmail = \"root\"\n");
    assert!(code == Some(0) && printed.contains("notice    to root"), "{printed}");
    let lacks_sendmail = agent_services::sidecars::delivery::sendmail().is_err();
    assert_eq!(printed.contains("sendmail is not installed"), lacks_sendmail, "{printed}");
}

#[test]
fn services_are_summarized() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let database = server.local_addr().unwrap();
    let (code, printed) = check_with_services(&format!(
        "[[group]]\nname = \"db\"\nrestarts = \"2 in 1min\"\n[[group.resource]]\ntype = \"drbd\"\nresource = \"r0\"\n\
         [[group.resource]]\ntype = \"filesystem\"\ndevice = \"/dev/later\"\ndirectory = \"/tmp\"\n\
         [[group.resource]]\ntype = \"systemd\"\nunit = \"postgresql\"\n\
         [[group.check]]\ntype = \"tcp\"\naddress = \"{database}\"\n[[hook]]\non = [\"group\"]\nrun = \"/bin/sh\"\n\
         [[program]]\nrun = \"/bin/sh\"\nuser = \"root\"\nfailfast = true\n",
    ));
    assert_eq!(code, Some(0), "{printed}");
    for words in [
        "services  db: r0, then tmp, then postgresql; failed services are restarted here, 2 in 60s; then",
        "exclusive db: r0, tmp must never run on two nodes",
        "If its node dies, it waits until that node is back",
        &format!("check     db: tcp {database} every 1s; a failure counts as a service failure"),
        &format!("answer    db: tcp {database} passes now"),
        "hook      /bin/sh on group",
        "program   /bin/sh as root; when it fails, the machine reboots",
        "no device can fence alpha or beta",
        "FILE: valid, with 1 warning\n",
    ] {
        assert!(printed.contains(words), "{words} is not in\n{printed}");
    }
}

/// Returns a group with one resource that has these lines.
fn resource(lines: &str) -> String {
    format!("[[group]]\nname = \"db\"\n[[group.resource]]\n{lines}\n")
}

#[test]
fn missing_dependencies_are_reported_with_their_lines() {
    let check = |lines: &str| format!("[[group]]\nname = \"db\"\n[[group.check]]\n{lines}\n");
    for (services, key, words) in [
        (resource("type = \"systemd\"\nunit = \"lost\""), "unit", "no unit lost.service"),
        (resource("type = \"systemd\"\nunit = \"masked\""), "unit", "systemctl unmask masked.service"),
        (resource("type = \"systemd\"\nunit = \"eager\""), "unit", "systemctl disable eager.service"),
        (
            resource("type = \"lsb\"\nexclusive = false\nservice = \"db\""),
            "service",
            "write type = \"systemd\" and unit = \"db\"",
        ),
        (
            resource("type = \"lsb\"\nexclusive = false\nservice = \"/none/x\""),
            "service",
            "/none/x does not exist",
        ),
        (
            resource("type = \"heartbeat\"\nexclusive = false\nscript = \"/etc/fstab\""),
            "script",
            "chmod +x /etc/fstab",
        ),
        (
            resource("type = \"ocf\"\nexclusive = false\nagent = \"none:x\""),
            "agent",
            "/usr/lib/ocf/resource.d/none/x does not exist",
        ),
        (
            resource("type = \"drbd\"\nresource = \"r1\""),
            "resource =",
            "know r1 on this machine: 'r1' not defined",
        ),
        (
            resource("type = \"filesystem\"\ndirectory = \"/tmp\"\ndevice = \"/dev/none\""),
            "device",
            "this machine has no /dev/none",
        ),
        (
            resource("type = \"filesystem\"\ndevice = \"/dev/null\"\ndirectory = \"/none/x\""),
            "directory",
            "run `mkdir -p /none/x`",
        ),
        (check("type = \"exec\"\nrun = \"/none/x\""), "run", "correct `run`"),
        (check("type = \"https\"\nurl = \"https://a\"\nca = \"/none/x\""), "ca =", "correct `ca`"),
        ("[[hook]]\nrun = \"/none/x\"".to_owned(), "run", "correct `run`"),
        ("[[program]]\nrun = \"/bin/sh\"\nuser = \"no-one\"".to_owned(), "user", "useradd --system no-one"),
    ] {
        let (code, printed) = check_with_services(&services);
        let line =
            GOOD.lines().count() + 2 + services.lines().position(|line| line.starts_with(key)).unwrap();
        assert_eq!(code, Some(0), "{printed}");
        let is_service_warning = |line: &&str| line.contains(": warning: ") && !line.contains("can fence");
        let warnings: Vec<&str> = printed.lines().filter(is_service_warning).collect();
        assert_eq!(warnings.len(), 1, "{printed}");
        assert!(
            warnings[0].starts_with(&format!("FILE:{line}:")) && warnings[0].contains(words),
            "{printed}"
        );
    }
}

#[test]
fn dependencies_of_other_nodes_are_not_required() {
    let (_, elsewhere) = check_with_services(
        &resource("type = \"systemd\"\nunit = \"lost\"").replace("\"db\"", "\"db\"\nprefer = [\"beta\"]"),
    );
    assert!(elsewhere.contains("FILE: valid\n"), "{elsewhere}");
    let (_, elsewhere) = check_with_services(
        &(resource("type = \"systemd\"\nunit = \"lost\"\nnodes = [\"beta\"]")
            + "[[hook]]\nrun = \"/x\"\nnodes = [\"beta\"]\n"),
    );
    for words in [
        "db: lost (only on beta); failed services",
        "hook      /x (only on beta) on every event",
        "FILE: valid\n",
    ] {
        assert!(elsewhere.contains(words), "{words} is not in\n{elsewhere}");
    }
}

#[test]
fn a_missing_or_world_readable_key_file_is_an_error() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), GOOD);
    let output = xbeat(&["check", "--config", &file]);
    assert_eq!(output.status.code(), Some(6));
    assert!(text(&output.stdout).contains("xbeat keygen"), "{}", text(&output.stdout));

    let keys = directory.path().join("keys.toml");
    make_keys(directory.path());
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o644)).unwrap();
    let output = xbeat(&["check", "--config", &file]);
    assert_eq!(output.status.code(), Some(6));
    assert!(text(&output.stdout).contains("chmod 600"), "{}", text(&output.stdout));
}

/// A configuration that keeps all files in its own directory, and whose only link has no interface.
const LOCAL: &str = r#"[cluster]
name = "local"
node = "alpha"
key_file = "keys.toml"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[quorum]
policy = "two-node"
tie_break = "always"
[[link]]
type = "bcast"
interface = "no-such-link"
[control]
socket = "xbeat.sock"
[runtime]
state_dir = "state"
bpffs = "pins"
xdp = "off"
"#;

/// No agent actually starts, since the link of `LOCAL` does not exist.
#[test]
fn check_and_run_fail_with_the_same_error() {
    for (damaged, content, code, words) in [
        ("keys.toml", None, 6, "create one with `xbeat keygen`"),
        (
            "keys.toml",
            Some(&b"sign_with = 1 # f\xfcr alpha\n"[..]),
            6,
            "keys.toml:1:18: error: this character is not UTF-8",
        ),
        ("state/generation", Some(b"seven\n"), 1, "generation is damaged"),
        ("state/maintenance.toml", Some(b"number = "), 1, "maintenance.toml is damaged"),
        ("state/hosts.toml", Some(b"own = "), 6, "hosts.toml"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let file = write_config(directory.path(), LOCAL);
        std::fs::create_dir(path("state")).unwrap();
        make_keys(directory.path());
        match content {
            Some(content) => std::fs::write(path(damaged), content).unwrap(),
            None => std::fs::remove_file(path(damaged)).unwrap(),
        }
        for command in ["check", "run"] {
            let output = xbeat(&[command, "--config", &file]);
            let printed = text(&output.stdout) + &text(&output.stderr);
            assert_eq!(output.status.code(), Some(code), "{command}: {printed}");
            assert!(printed.contains(words), "{command} does not print {words}: {printed}");
        }
    }
}

#[test]
fn a_configuration_may_be_checked_on_another_machine() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), LOCAL);
    make_keys(directory.path());
    for (command, code) in [("check", 0), ("run", 1)] {
        let output = xbeat(&[command, "--config", &file]);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{command}: {printed}");
        assert!(printed.contains("there is no interface no-such-link"), "{command}: {printed}");
    }
}

#[test]
fn a_workstation_checks_the_file_as_a_node_would_read_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), &GOOD.replace("node = \"alpha\"\n", ""));
    let output = xbeat(&["check", "--config", &file]);
    assert_eq!(output.status.code(), Some(6));
    assert!(text(&output.stderr).contains("xbeat check --node alpha"), "{}", text(&output.stderr));
    for (node, code) in [("beta", 0), ("delta", 6)] {
        let output = xbeat(&["check", "--node", node, "--config", &file]);
        assert_eq!(output.status.code(), Some(code), "{node}: {output:?}");
    }
}

#[test]
fn a_large_time_without_a_unit_is_valid_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    for (deadtime, is_suspect) in [("500", true), ("\"500\"", true), ("\"500s\"", false), ("3", false)] {
        let file = write_config(directory.path(), &format!("{GOOD}[timing]\ndeadtime = {deadtime}\n"));
        let output = xbeat(&["check", "--node", "alpha", "--config", &file]);
        assert_eq!(output.status.code(), Some(0), "{deadtime}: {output:?}");
        assert_eq!(text(&output.stdout).contains("write deadtime = \"500ms\""), is_suspect, "{output:?}");
    }
}

/// The node is named after this host, so the file is for this machine.
#[test]
fn check_fails_where_the_node_itself_lacks_its_link() {
    let host = nix::unistd::gethostname().unwrap().to_string_lossy().into_owned();
    let short = host.split('.').next().unwrap();
    let directory = tempfile::tempdir().unwrap();
    make_keys(directory.path());
    let file = write_config(directory.path(), &LOCAL.replace("alpha", short));
    let output = xbeat(&["check", "--config", &file]);
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains("there is no interface no-such-link"), "{printed}");
    assert!(printed.ends_with(": valid, but the agent does not start on this machine\n"), "{printed}");
}

#[test]
fn a_missing_address_or_interface_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    make_keys(directory.path());
    let links = "type = \"ucast\"\ninterface = \"lo\"\npeers = { alpha = \"10.250.0.1\", beta = \"10.250.0.2\" }\n\
                    [[link]]\ntype = \"bcast\"\ninterface = \"none0\"\n";
    let config = LOCAL.replace("type = \"bcast\"\ninterface = \"no-such-link\"\n", links);
    let file = write_config(directory.path(), &config);
    let output = xbeat(&["check", "--config", &file]);
    let printed = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    for words in [
        "warning: this machine is alpha and does not have 10.250.0.1",
        "warning: this machine has no interface none0",
    ] {
        assert!(printed.contains(words), "{words} is not in\n{printed}");
    }
    let output = xbeat(&["check", &file, "--complete"]);
    let printed = text(&output.stdout);
    assert!(
        output.status.code() == Some(1) && printed.contains("error: this machine has no interface"),
        "{printed}"
    );
}

#[test]
fn a_file_may_come_through_a_pipe() {
    use std::io::Write as _;
    use std::process::Stdio;
    let directory = tempfile::tempdir().unwrap();
    make_keys(directory.path());
    let path = directory.path().join("xbeat.toml").display().to_string();
    for (file, content, code, words) in [
        ("-", GOOD, 0, "standard input: valid\n"),
        ("/dev/stdin", GOOD, 0, "standard input: valid\n"),
        ("-", FIVE_ERRORS, 6, "standard input:4:1: error: [cluster] has no key `keyfile`"),
        ("-", "", 6, "standard input: "),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_xbeat"));
        command.args(["check", file, "--config", &path]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(content.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(words), "{printed}");
    }
}

#[test]
fn exit_codes_match_the_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let good = write_config(directory.path(), GOOD);
    let none = directory.path().join("none.toml").display().to_string();
    let socket = directory.path().join("nobody.sock").display().to_string();
    let keys = directory.path().join("k.toml").display().to_string();
    for (arguments, code) in [
        (&["--help"][..], 0),
        (&["--version"], 0),
        (&[], 2),
        (&["frobnicate"], 2),
        (&["check", "--colour"], 2),
        (&["keygen", "--id", "0"], 2),
        (&["check", "--config", &none], 6),
        (&["run", "--config", &none], 6),
        (&["status", "--config", &none], 6),
        (&["status", "--config", &good], 3),
        (&["events", "--config", &good], 3),
        (&["status", "--socket", &socket], 3),
        (&["top", "--socket", &socket], 1),
        (&["import", &none], 1),
        (&["node", "add", "delta", "--id", "40", "--config", &good], 2),
        (&["keygen", "--out", &keys, "--id", "255"], 0),
        (&["keygen", "--out", &keys], 1),
        (&["keygen", "--out", &keys, "--add", "--id", "255"], 1),
        (&["keygen", "--out", &keys, "--add"], 0),
        (&["keygen", "--out", &good, "--add"], 6),
    ] {
        let output = xbeat(arguments);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
        assert!(code == 0 || !printed.is_empty(), "{arguments:?} printed nothing");
    }
}

#[test]
fn failover_and_move_point_to_the_right_commands() {
    let unknown = xbeat(&["frobnicate"]);
    for name in ["failover", "move"] {
        for arguments in [
            &[name][..],
            &[name, "web"],
            &[name, "web", "--to", "beta"],
            &[name, "--help"],
            &["--config", "/none/xbeat.toml", name, "--all"],
        ] {
            let output = xbeat(arguments);
            let stderr = text(&output.stderr);
            assert_eq!(output.status.code(), unknown.status.code(), "{arguments:?}: {stderr}");
            assert_eq!(text(&output.stdout), "", "{arguments:?}");
            for command in ["`xbeat takeover GROUP`", "`xbeat switchover GROUP`", "`xbeat drill GROUP`"] {
                assert!(stderr.contains(command), "{arguments:?}: {command} is not in\n{stderr}");
            }
        }
    }
    for other in [unknown, xbeat(&["node", "move"])] {
        assert_eq!(other.status.code(), Some(2), "{other:?}");
        assert!(!text(&other.stderr).contains("xbeat takeover"), "{other:?}");
    }
}

#[test]
fn expected_false_alarms_are_shown() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), GOOD);
    let printed = text(&xbeat(&["check", "--config", &file]).stdout);
    assert!(
        printed.contains("a burst of 4 lost heartbeats causes a false alarm; at 1 % random loss"),
        "{printed}"
    );
    let printed = text(&xbeat(&["check", "--config", &file, "--loss", "1%"]).stdout);
    // 0.01^4 x 0.99 x 100 heartbeats a second, for six pairs without retransmission.
    for words in
        ["mcast:lo alone", "less than once in a million years", "0.51 a day, once in 1.9 days", "leases lost"]
    {
        assert!(printed.contains(words), "{words} is not in\n{printed}");
    }
    assert_eq!(printed, text(&xbeat(&["check", "--config", &file, "--loss", "0.01"]).stdout));
    for arguments in [&["--loss", "2"][..], &["--loss", "1%", "--burst", "0"], &["--burst", "3"]] {
        let output = xbeat(&[&["check", "--config", &file][..], arguments].concat());
        assert_eq!(output.status.code(), Some(2), "{}", text(&output.stdout));
    }
}

#[test]
fn heartbeat_import_never_overwrites_a_configuration() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let ha_cf =
        file("ha.cf", "keepalive 500ms\ndeadtime 5\nbcast eth0\nnode alpha beta\nrespawn root /bin/x\n");
    let haresources = file("haresources", "alpha 10.0.0.100/24/eth0\n");
    let authkeys = file("authkeys", "auth 1\n1 sha1 WordOfTheKey\n");
    let out = directory.path().join("out");
    let arguments = ["import", &ha_cf, &haresources, &authkeys, "--out", &out.display().to_string()];
    let output = xbeat(&arguments);
    let printed = text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    assert!(printed.contains("its keys are not imported") && !printed.contains("WordOfTheKey"), "{printed}");
    let keys = std::fs::metadata(out.join("keys.toml")).unwrap();
    assert_eq!(keys.permissions().mode() & 0o777, 0o600);
    let written = std::fs::read_to_string(out.join("xbeat.toml")).unwrap();
    let again = xbeat(&arguments);
    assert_eq!(again.status.code(), Some(1), "{}", text(&again.stderr));
    assert_eq!(std::fs::read_to_string(out.join("xbeat.toml")).unwrap(), written);
    let expected = text(&xbeat(&["import", &ha_cf]).stdout);
    let windows =
        std::fs::read_to_string(&ha_cf).unwrap().replace('\n', "\r\n").replace("node ", "node\u{a0}");
    let utf16: Vec<u8> = format!("\u{feff}{windows}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{windows}").into_bytes(), utf16] {
        std::fs::write(&ha_cf, bytes).unwrap();
        assert_eq!(text(&xbeat(&["import", &ha_cf]).stdout), expected);
    }
    let pacemaker = file("crm.cf", "node a b\ncrm respawn\n");
    let output = xbeat(&["import", &pacemaker]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("Pacemaker"), "{}", text(&output.stderr));
}

#[test]
fn a_warning_fails_only_a_strict_import() {
    let directory = tempfile::tempdir().unwrap();
    let ha_cf = directory.path().join("ha.cf").display().to_string();
    std::fs::write(directory.path().join("haresources"), "alpha 10.0.0.100/24/eth0\n").unwrap();
    for (line, verdict, strict_code) in
        [("", "The configuration is complete", 0), ("ping 10.0.0.254", "1 warning above", 1)]
    {
        std::fs::write(&ha_cf, format!("node alpha beta\nbcast eth0\n{line}\n")).unwrap();
        let output = xbeat(&["import", &ha_cf]);
        let printed = text(&output.stderr);
        assert!(output.status.success() && printed.lines().last().unwrap().starts_with(verdict), "{printed}");
        assert_eq!(xbeat(&["import", "--strict", &ha_cf]).status.code(), Some(strict_code));
    }
}

#[test]
fn an_import_uses_facts_about_this_machine() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let host = nix::unistd::gethostname().unwrap().to_string_lossy().into_owned();
    let ha_cf = file("ha.cf", &format!("node {host} other\nbcast eth0\nping localhost\n"));
    let haresources = file("haresources", &format!("{host} 127.9.9.9 own::a no-such-service\n"));
    file("resource.d/own", "");
    file("rc.d/status", "");
    let event_script = file("rc.d/ifstat", "");
    let output = xbeat(&["import", &ha_cf, &haresources]);
    let (written, printed) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{printed}");
    for words in [
        "address = \"127.9.9.9/8\"\ninterface = \"lo\"",
        "type = \"heartbeat\"\nscript = \"own\"\narguments = [\"a\"]\nexclusive = true",
        "targets = [\"127.0.0.1\"]",
    ] {
        assert!(written.contains(words), "{words} is not in\n{written}");
    }
    for words in [
        format!("error: {event_script} is not run any more"),
        "no unit and no script for `no-such-service`".to_owned(),
        "127.9.9.9 cannot be a virtual IP".to_owned(),
    ] {
        assert!(printed.contains(&words), "{words} is not in\n{printed}");
    }
    assert!(!printed.contains("rc.d/status"), "{printed}");
}

#[test]
fn import_skips_scripts_that_keepalived_ignores() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("chk");
    let conf = directory.path().join("keepalived.conf");
    let lines = format!(
        "vrrp_script chk {{\nscript \"{}\"\n}}\nvrrp_instance V {{\ninterface lo\nvirtual_router_id 1\n\
         virtual_ipaddress {{ 10.0.0.100/24 }}\ntrack_script {{ chk }}\n}}\n",
        script.display()
    );
    std::fs::write(&conf, lines).unwrap();
    let import = |arguments: &[&str]| {
        let output = xbeat(&[&["import", &conf.display().to_string()], arguments].concat());
        (text(&output.stdout).contains("[[group.check]]"), text(&output.stderr))
    };
    let (has_check, printed) = import(&[]);
    let words = format!(
        "keepalived.conf:2: error: `chk` was left out, as keepalived does: {} does not exist",
        script.display()
    );
    assert!(!has_check && printed.contains(&words), "{printed}");
    let (has_check, printed) = import(&["--node", "elsewhere"]);
    assert!(has_check && printed.contains("note: elsewhere does not serve without"), "{printed}");
    std::fs::write(&script, "#!/bin/sh\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let (has_check, printed) = import(&[]);
    assert!(has_check && !printed.contains("chk"), "{printed}");
}

#[test]
fn nodes_are_added_and_removed_without_an_agent() {
    let directory = tempfile::tempdir().unwrap();
    let state = format!("[runtime]\nstate_dir = \"{}\"\n", directory.path().join("state").display());
    let file = write_config(directory.path(), &format!("{GOOD}\n{state}"));
    let node = |arguments: &[&str]| {
        let output = xbeat(&[&["node"], arguments, &["--config", &file]].concat());
        (output.status.code(), text(&output.stdout) + &text(&output.stderr))
    };
    assert_eq!(node(&["add", "delta", "--id", "9"]).0, Some(0));
    let checked = text(&xbeat(&["check", "--config", &file]).stdout);
    assert!(checked.contains("delta (joined, id 9)") && checked.contains("2 of 3 votes"), "{checked}");
    for (arguments, words) in [
        (&["add", "epsilon", "--id", "9"][..], "belongs to delta"),
        (&["add", "alpha"], "listed in the configuration file"),
        (&["remove", "alpha"], "listed in the configuration file"),
        (&["remove", "omega"], "no node called omega"),
        (&["add", "epsilon", "--address", "ucast:eth9=10.0.0.9"], "only these need addresses"),
    ] {
        let (code, printed) = node(arguments);
        assert_eq!(code, Some(1), "{arguments:?}: {printed}");
        assert!(printed.contains(words), "{words} is not in {printed}");
    }
    assert_eq!(node(&["remove", "delta"]).0, Some(0));
    assert!(!text(&xbeat(&["check", "--config", &file]).stdout).contains("delta"));
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let file = write_config(directory.path(), GOOD);
    let mut child = Command::new(env!("CARGO_BIN_EXE_xbeat"))
        .args(["check", "--config", &file])
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    // The pipe is closed before the first write, or right after it.
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "");
}

/// Scripts parse the second word as the version number.
#[test]
fn the_version_begins_with_its_number() {
    let answer = text(&xbeat(&["--version"]).stdout);
    assert_eq!(answer, format!("xbeat {}\n", agent_api::VERSION));
    let words: Vec<&str> = answer.split_whitespace().collect();
    assert_eq!(words[..2], ["xbeat", env!("CARGO_PKG_VERSION")]);
}
