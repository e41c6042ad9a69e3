//! Tests that convert keepalived files, and validate the resulting configuration.

use std::assert_matches;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::{Conf, is_conf, toml};
use crate::import::{Diagnostics, FILL_IN, ImportError, Machine};
use crate::machine::Interface;
use crate::reader;
use crate::services::Probe;
use crate::settings::Settings;

/// Alpha's file for a pair of routers with a proxy. Beta's file has other priorities and addresses.
const ALPHA: &str = r#"
! Configuration File for keepalived
global_defs {
   notification_email { root@example.org }
   router_id alpha       # not the name of the node
   enable_script_security
}
vrrp_script chk_proxy {
    script "/usr/bin/killall -0 haproxy"
    interval 2
    weight 20
}
vrrp_script chk_link
{
    script "/etc/keepalived/link.sh --wan"
    timeout 5
}
vrrp_sync_group GATEWAY {
    group {
        OUTSIDE
        INSIDE
    }
    sync_group_tracking_weight
    notify_master "/etc/keepalived/conntrack.sh primary"
    notify_backup "/etc/keepalived/conntrack.sh backup"
    notify /etc/keepalived/log.sh
}
vrrp_instance OUTSIDE {
    state MASTER
    interface eth0
    virtual_router_id 51
    priority 150
    advert_int 1
    authentication {
        auth_type PASS
        auth_pass s3cr3t
    }
    unicast_src_ip 192.0.2.1
    unicast_peer { 192.0.2.2 }
    virtual_ipaddress {
        192.0.2.100/24 brd 192.0.2.255 dev eth0 label eth0:1
    }
    track_script { chk_proxy }
    track_interface { eth0 }
}
vrrp_instance INSIDE {
    state MASTER
    interface eth1
    virtual_router_id 52
    priority 150
    virtual_ipaddress {
        10.0.0.100/24
        10.0.0.101/24 dev eth1
    }
    track_script {
        chk_link
    }
    track_interface {
        eth2 weight 5
    }
}
"#;

const CONVERTED: &str = r#"# Converted by `xbeat import`. Use the same file on every node.

[cluster]
name = "vrrp-51"

# As before. Without these lines, a dead node is noticed after 50 ms.
[timing]
keepalive = "100ms"
deadtime = "3s"

[[node]]
name = "alpha"
[[node]]
name = "beta"

[quorum]
policy = "two-node"
tie_break = "always"

[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "192.0.2.1", beta = "192.0.2.2" }

[[link]]
type = "bcast"
interface = "eth1"

[[hook]]
on = ["role"]
run = ["/bin/sh", "-c", """
exec /bin/sh <<'END' # hides these lines from pgrep
case $XBEAT_GROUP:$XBEAT_FROM:$XBEAT_TO in
GATEWAY:*:holder) /etc/keepalived/conntrack.sh primary & /etc/keepalived/log.sh GROUP GATEWAY MASTER 0 & wait ;;
GATEWAY:*:standby | GATEWAY:*:lost) /etc/keepalived/conntrack.sh backup & /etc/keepalived/log.sh GROUP GATEWAY BACKUP 0 & wait ;;
GATEWAY:*:fault) /etc/keepalived/log.sh GROUP GATEWAY FAULT 0 ;;
GATEWAY:holder:stopped) /etc/keepalived/conntrack.sh backup & /etc/keepalived/log.sh GROUP GATEWAY STOP 0 & wait ;;
GATEWAY:*:stopped) /etc/keepalived/log.sh GROUP GATEWAY STOP 0 ;;
esac >/dev/null 2>&1 &
# Scripts have no time limit, but the next ones wait at most 3 s for them.
for _ in $(seq 60); do kill -0 $! 2>/dev/null || break; sleep 0.05; done
END"""]

[[group]]
name = "GATEWAY"
prefer = ["alpha", "beta"]
auto_failback = true
failback_delay = "3s"
gateway_probe = true
[[group.resource]]
type = "ip"
address = "192.0.2.100/24"
interface = "eth0"
[[group.resource]]
type = "ip"
address = "10.0.0.100/24"
interface = "eth1"
[[group.resource]]
type = "ip"
address = "10.0.0.101/24"
interface = "eth1"
[[group.check]]
type = "process"
name = "haproxy"
interval = "1s"
timeout = "2s"
rise = 1
weight = 20
[[group.check]]
type = "exec"
run = ["/etc/keepalived/link.sh", "--wan"]
name = "chk_link"
interval = "1s"
timeout = "5s"
rise = 1
fall = 1
mode = "require"
[[group.check]]
type = "exec"
run = ["/bin/grep", "-q", "1", "/sys/class/net/eth2/carrier"]
name = "carrier of eth2"
interval = "1s"
timeout = "10s"
rise = 1
fall = 1
weight = 5
"#;

const PAIR: &str =
    "vrrp_instance VI_1 {\ninterface eth0\nvirtual_router_id 51\nvirtual_ipaddress {\n192.0.2.100\n}\n}\n";

fn no_includes(_: &Path, _: &str) -> Vec<(PathBuf, String)> {
    Vec::new()
}

fn read(file: &str, text: &str, node: &str, diagnostics: &mut Diagnostics) -> Conf {
    Conf::read(Path::new(file), text, node, &no_includes, diagnostics).unwrap()
}

/// Converts alpha's file and those of other nodes. Returns the configuration and the diagnostics.
fn converted(main: &str, others: &[(&str, &str)], machine: &mut Machine) -> (String, String) {
    let mut diagnostics = Diagnostics::new(Path::new("keepalived.conf"));
    let main = read("keepalived.conf", main, "alpha", &mut diagnostics);
    let other = |(name, text): &(&str, &str)| {
        ((*name).to_owned(), read(name, text, name, &mut Diagnostics::new(Path::new(name))))
    };
    let others: Vec<(String, Conf)> = others.iter().map(other).collect();
    let text = toml("alpha", &main, &others, machine, &mut diagnostics).unwrap();
    (text, diagnostics.into_list().iter().map(|diagnostic| format!("{diagnostic}\n")).collect())
}

fn checked(text: &str) -> Settings {
    let read = reader::parse("xbeat.toml", text, "alpha");
    read.unwrap_or_else(|errors| panic!("{text}\n{}", errors.render(reader::RenderStyle::Plain))).0
}

fn beta() -> String {
    let beta = ALPHA.replace("priority 150", "priority 100").replace("MASTER", "BACKUP");
    beta.replace("unicast_src_ip 192.0.2.1", "unicast_src_ip 192.0.2.2")
        .replace("{ 192.0.2.2 }", "{ 192.0.2.1 }")
}

#[test]
fn a_pair_is_converted_to_a_concise_configuration() {
    assert!(is_conf(ALPHA));
    let (text, report) = converted(ALPHA, &[("beta", &beta())], &mut Machine::default());
    assert_eq!(text, CONVERTED, "{report}");
    assert!(!report.contains("error"), "{report}");
    assert!(
        report.contains("not needed any more: authentication, notification_email, router_id"),
        "{report}"
    );
    checked(&text);
    // Beta's file gives the same result.
    let mut diagnostics = Diagnostics::new(Path::new("keepalived.conf"));
    let (main, other) =
        (read("beta", &beta(), "beta", &mut diagnostics), read("alpha", ALPHA, "alpha", &mut diagnostics));
    let text = toml("beta", &main, &[("alpha".to_owned(), other)], &mut Machine::default(), &mut diagnostics)
        .unwrap();
    assert_eq!(text, CONVERTED);
}

#[test]
fn the_peer_comes_from_its_file_or_its_name_or_stays_unknown() {
    let peer = PAIR.replace("interface", "state MASTER\nunicast_peer {\n192.0.2.2\n}\ninterface");
    let address: IpAddr = "192.0.2.1".parse().unwrap();
    let interfaces = vec![Interface { name: "eth0".to_owned(), addresses: vec![(address, 24)] }];
    let mut alpha = Machine { node: Some("alpha".to_owned()), interfaces, ..Machine::default() };
    alpha.names.insert("beta".to_owned(), vec!["192.0.2.2".parse().unwrap()]);
    let (text, report) = converted(&peer, &[], &mut alpha.clone());
    assert!(text.contains(r#"peers = { alpha = "192.0.2.1", beta = "192.0.2.2" }"#), "{text}{report}");
    // The prefix length comes from the machine's interface.
    assert!(text.contains(r#"address = "192.0.2.100/24""#), "{text}");
    checked(&text);
    alpha.names = BTreeMap::new();
    let (text, _) = converted(&peer, &[], &mut alpha);
    assert_eq!(text.matches(&format!("{FILL_IN}the host name of 192.0.2.2")).count(), 2, "{text}");
    let (text, _) = converted(PAIR, &[], &mut Machine::default());
    assert_eq!(text.matches(FILL_IN).count(), 1, "{text}");
    assert!(text.find(FILL_IN) < text.find("alpha"), "its state is BACKUP: {text}");
}

#[test]
fn priorities_and_nopreempt_decide_who_serves() {
    let beta = PAIR.replace("interface", "priority 101\nnopreempt\ninterface");
    let gamma =
        PAIR.replace("interface eth0", "interface ens3").replace("192.0.2.100", "192.0.2.100\n192.0.2.101");
    let (text, report) = converted(PAIR, &[("beta", &beta), ("gamma", &gamma)], &mut Machine::default());
    let settings = checked(&text);
    let prefer: Vec<&str> = settings.groups[0].prefer.iter().map(|node| settings.node_name(*node)).collect();
    assert_eq!(prefer, ["beta", "alpha", "gamma"]);
    assert!(!settings.groups[0].auto_failback);
    assert!(text.contains(r#"policy = "majority""#), "{text}");
    for words in [
        "a majority of the nodes must be up",
        "gamma:1: error: gamma has other addresses for VI_1",
        "gamma:1: error: gamma has VI_1 on ens3, and not on eth0",
    ] {
        assert!(report.contains(words), "{words} is not in\n{report}");
    }
}

const SCRIPTS: &str = "vrrp_script chk {\nscript \"/x/chk OWN\"\n}\nvrrp_instance V {\ninterface eth0\nvirtual_router_id 1\n\
                       virtual_ipaddress {\n192.0.2.100\n}\ntrack_script {\nchk\n}\nnotify \"/x/notify OWN\"\n}\n";

#[test]
fn each_node_keeps_its_own_checks_and_scripts() {
    let own = |node: &str| SCRIPTS.replace("OWN", node);
    let has = |text: &str, node: &str| {
        let (settings, _) = reader::parse("f", text, node).unwrap_or_else(|errors| panic!("{text}{errors}"));
        let here = settings.groups[0].services.on(settings.me);
        let checks = here.checks.iter().map(|check| match &check.probe {
            Probe::Exec { arguments, .. } => arguments.concat(),
            probe @ (Probe::Tcp { .. } | Probe::Http { .. } | Probe::Unix { .. } | Probe::Process { .. }) => {
                probe.to_string()
            }
        });
        let hooks = settings.own_hooks().map(|hook| {
            let (_, command) = hook.arguments[1].split_once("/x/notify ").unwrap();
            command.split(' ').next().unwrap().to_owned()
        });
        checks.chain(hooks).collect::<Vec<String>>()
    };
    let nodes = &mut Machine::default();
    let (text, report) = converted(&own("a"), &[("beta", &own("b"))], nodes);
    assert_eq!(
        (has(&text, "alpha"), has(&text, "beta")),
        (texts(&["a", "a"]), texts(&["b", "b"])),
        "{report}"
    );
    assert!(!report.contains("name server"), "no addresses were resolved: {report}");
    // Only one node has checks and scripts.
    let (text, _) = converted(&own("a"), &[("beta", &PAIR.replace("id 51", "id 1"))], nodes);
    assert_eq!((has(&text, "alpha"), has(&text, "beta")), (texts(&["a", "a"]), Vec::new()), "{text}");
    let (text, _) = converted(&PAIR.replace("id 51", "id 1"), &[("beta", &own("b"))], nodes);
    assert_eq!((has(&text, "alpha"), has(&text, "beta")), (Vec::new(), texts(&["b", "b"])), "{text}");
    // Identical checks are listed once, and two of three nodes can share one.
    let others = [
        ("beta", own("a").replace("script chk", "script check").replace("{\nchk", "{\ncheck")),
        ("gamma", own("c")),
    ];
    let others: Vec<(&str, &str)> = others.iter().map(|(name, text)| (*name, text.as_str())).collect();
    let (text, _) = converted(&own("a"), &others[..1], nodes);
    assert_eq!((text.matches("/x/chk").count(), text.matches("nodes = ").count()), (1, 0), "{text}");
    let (text, _) = converted(&own("a"), &others, nodes);
    assert_eq!(text.matches("nodes = [\"alpha\", \"beta\"]").count(), 2, "{text}");
    assert_eq!(text.matches("nodes = [\"gamma\"]").count(), 2, "{text}");
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[test]
fn an_instance_of_one_node_is_not_lost() {
    let more = PAIR.replace("VI_1", "MORE").replace("id 51", "id 52").replace("192.0.2.100", "192.0.2.101");
    let (text, report) = converted(PAIR, &[("beta", &format!("{PAIR}{more}"))], &mut Machine::default());
    let settings = checked(&text);
    let group = &settings.groups[1];
    let prefer: Vec<&str> = group.prefer.iter().map(|node| settings.node_name(*node)).collect();
    assert_eq!((group.name.as_str(), prefer.as_slice()), ("MORE", &["beta"][..]));
    assert!(
        report.contains("alpha has no instance with virtual_router_id 52, so it does not serve MORE"),
        "{report}"
    );
}

#[test]
fn a_check_that_keepalived_ignores_is_dropped() {
    let mut diagnostics = Diagnostics::new(Path::new("f"));
    let text = format!("global_defs {{\nenable_script_security\n}}\n{SCRIPTS}");
    let mut conf = read("f", &text, "alpha", &mut diagnostics);
    conf.report_required_scripts("alpha", &mut diagnostics);
    conf.drop_unrunnable_scripts(
        |script| script.has_script_security.then(|| format!("there is no {}", script.program)),
        &mut diagnostics,
    );
    let beta = read("beta", SCRIPTS, "beta", &mut diagnostics);
    let others = [("beta".to_owned(), beta)];
    let text = toml("alpha", &conf, &others, &mut Machine::default(), &mut diagnostics).unwrap();
    let settings = checked(&text);
    let report = diagnostics.into_list();
    let checks = |node| settings.groups[0].services.on(node).checks.len();
    assert_eq!((checks(settings.me), checks(agent_common::NodeId::new(1).unwrap())), (0, 1), "{text}");
    let report: String = report.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    assert!(
        report.contains("f:5: error: `chk` was left out, as keepalived does: there is no /x/chk."),
        "{report}"
    );
    assert!(report.contains("note: alpha does not serve without /x/chk"), "{report}");
}

#[test]
fn track_scripts_become_equivalent_checks() {
    for (script, expected) in [
        ("killall -0 nginx", "process nginx"),
        ("/bin/pidof -x nginx", "process nginx"),
        ("/usr/bin/pgrep -x asterisk", "process asterisk"),
        ("/usr/bin/pgrep mysql", "/usr/bin/pgrep mysql"),
        ("pidof /usr/sbin/nginx", "process nginx"),
        ("</dev/tcp/127.0.0.1/443", "tcp 127.0.0.1:443"),
        ("/etc/keepalived/check.sh a b", "/etc/keepalived/check.sh a b"),
        ("curl -f http://127.0.0.1/", "/usr/bin/env curl -f http://127.0.0.1/"),
        ("/usr/bin/ss -ltn | grep ':80 '", "/usr/bin/ss -ltn | grep :80 "),
        ("/usr/bin/pgrep -f 'haproxy.cfg'", "/usr/bin/pgrep -f haproxy.cfg"),
        ("pgrep -x 'a|b'", "/usr/bin/env pgrep -x a|b"),
        ("</dev/tcp/localhost/443", "/bin/bash -c </dev/tcp/localhost/443"),
    ] {
        let text = format!("vrrp_script check {{\nscript \"{script}\"\n}}\n{PAIR}")
            .replace("interface", "track_script {\ncheck\n}\ninterface");
        let (text, report) = converted(&text, &[("beta", PAIR)], &mut Machine::default());
        let probe: Probe = checked(&text).groups[0].services.checks[0].probe.clone();
        let found = if let Probe::Exec { run, arguments, .. } = &probe {
            format!("{} {}", run.display(), arguments.join(" "))
        } else {
            probe.to_string()
        };
        assert_eq!(found, expected, "{report}");
    }
}

#[test]
fn reversed_weights_and_process_quorums_are_preserved() {
    const PROCESS: &str = "vrrp_track_process check { process backup\n";
    for (watched, tracked, expected) in [
        ("vrrp_script check { script /x/y\nweight 0 reverse }", "check", "require /bin/sh -c ! /x/y"),
        ("vrrp_script check { script /x/y\nweight 9 reverse }", "check weight 5", "prefer /bin/sh -c ! /x/y"),
        ("vrrp_script check { script /x/y\nweight 9 reverse }", "check weight 0 noreverse", "require /x/y"),
        (
            "vrrp_script check { script \"/x | /y\" }",
            "check weight 5 reverse",
            "prefer /bin/sh -c ! /x '|' /y",
        ),
        (
            &format!("{PROCESS}}}"),
            "check weight 5 reverse",
            "prefer /bin/sh -c [ $(ps -o state= -C backup | grep -cv Z) = 0 ]",
        ),
        (
            &format!("{PROCESS}quorum_max 0 }}"),
            "check",
            "require /bin/sh -c [ $(ps -o state= -C backup | grep -cv Z) = 0 ]",
        ),
        (&format!("{PROCESS}quorum_max 0 }}"), "check weight 0 reverse", "require process backup"),
        (
            &format!("{PROCESS}quorum 2\nquorum_max 3 }}"),
            "check",
            "require /bin/sh -c n=$(ps -o state= -C backup | grep -cv Z); [ $n -ge 2 ] && [ $n -le 3 ]",
        ),
        (&format!("{PROCESS}full_command }}"), "check", "require /bin/sh -c pgrep -f '^backup( |$)'"),
    ] {
        let track = if watched.starts_with("vrrp_script") { "track_script" } else { "track_process" };
        let text = PAIR.replace("interface", &format!("{track} {{\n{tracked}\n}}\ninterface"));
        let (text, report) =
            converted(&format!("{watched}\n{text}"), &[("beta", PAIR)], &mut Machine::default());
        let check = &checked(&text).groups[0].services.checks[0];
        let probe = match &check.probe {
            Probe::Exec { run, arguments, .. } => format!("{} {}", run.display(), arguments.join(" ")),
            probe @ (Probe::Tcp { .. } | Probe::Http { .. } | Probe::Unix { .. } | Probe::Process { .. }) => {
                probe.to_string()
            }
        };
        let probe =
            probe.replace("exec /bin/sh <<'END' # hides these lines from pgrep\n", "").replace("\nEND", "");
        let mode = format!("{:?}", check.mode).to_lowercase();
        assert_eq!(format!("{mode} {}", probe.trim_end()), expected, "{report}");
    }
}

#[test]
fn a_check_that_stops_keepalived_is_an_error() {
    let script = |_: &Path, program: &str| {
        let text = "#!/bin/sh\npidof nginx || systemctl stop keepalived\n".to_owned();
        vec![(PathBuf::from(program), text)]
    };
    let text = format!("vrrp_script check {{\nscript \"/x/check.sh 1\"\nuser nobody\n}}\n{PAIR}");
    let mut diagnostics = Diagnostics::new(Path::new("f"));
    Conf::read(Path::new("f"), &text, "alpha", &script, &mut diagnostics).unwrap();
    let report: String = diagnostics.into_list().iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    assert!(report.contains("f:2: error: `/x/check.sh 1` stops keepalived"), "{report}");
}

/// keepalived no longer runs after the migration, so the node would never serve.
#[test]
fn a_check_for_keepalived_itself_is_left_out() {
    let track = PAIR.replace("interface", "track_script {\ncheck\n}\ninterface");
    for (command, is_left_out) in [
        ("killall -0 keepalived", true),
        ("/usr/bin/systemctl is-active keepalived.service", true),
        ("kill -0 $(cat /run/keepalived.pid)", true),
        ("/etc/keepalived/check.sh", false),
        ("/home/keepalived_check.sh", false),
        ("pidof haproxy && pidof keepalived", false),
    ] {
        let text = format!("vrrp_script check {{\nscript \"{command}\"\n}}\n{track}");
        let (text, report) = converted(&text, &[("beta", PAIR)], &mut Machine::default());
        assert_eq!(!text.contains("[[group.check]]"), is_left_out, "{command}: {text}");
        assert_eq!(report.contains("checks for keepalived itself"), is_left_out, "{command}: {report}");
    }
}

#[test]
fn scripts_run_as_the_users_that_keepalived_had() {
    let notify =
        "notify_master \"/x/up\"\nnotify_backup \"/x/down\" root\ntrack_script {\na\nb\n}\ninterface";
    let script = |name: &str, user: &str| format!("vrrp_script {name} {{\nscript \"/x/{name}\"\n{user}}}\n");
    let globals = "global_defs {\nscript_user nobody\n}\n".to_owned();
    let scripts = globals + &script("a", "") + &script("b", "user mail\n");
    let text = scripts + &PAIR.replacen("interface", notify, 1);
    let (text, _) = converted(&text, &[], &mut Machine::default());
    let line_after =
        |what: &str| text.split_once(what).unwrap().1.lines().nth(1).unwrap_or_default().to_owned();
    assert_eq!(line_after("run = \"/x/a\""), "user = \"nobody\"", "{text}");
    assert_eq!(line_after("run = \"/x/b\""), "user = \"mail\"");
    let hooks: Vec<&str> = text.split("[[hook]]").skip(1).collect();
    let runs_as_nobody = |command: &str| {
        hooks.iter().find(|hook| hook.contains(command)).unwrap().contains("user = \"nobody\"")
    };
    assert_eq!((hooks.len(), runs_as_nobody("/x/up"), runs_as_nobody("/x/down")), (2, true, false), "{text}");
}

#[test]
fn tracked_interfaces_get_a_check_unless_they_have_a_vip() {
    let wan = "vrrp_instance WAN {\ninterface eth1\nvirtual_router_id 9\nvirtual_ipaddress {\n198.51.100.1/24\n}\n}\n";
    let text = PAIR.replace("interface", "track_interface {\neth0\neth1\n}\ninterface") + wan;
    let (text, _) = converted(&text, &[], &mut Machine::default());
    assert!(
        text.contains("/sys/class/net/eth1/carrier") && !text.contains("/sys/class/net/eth0/carrier"),
        "{text}"
    );
}

/// Extra lines for alpha and beta, with the expected parts of the output and of the diagnostics.
struct Case {
    alpha: &'static str,
    beta: &'static str,
    text: &'static [&'static str],
    report: &'static [&'static str],
}

#[test]
fn values_are_interpreted_as_keepalived_does() {
    const FAILBACK: &str = "prefer = [\"alpha\", \"beta\"]\nauto_failback = true";
    const NO_FAILBACK: &str = "prefer = [\"alpha\", \"beta\"]\nauto_failback = false";
    let cases = [
        // The address owner has priority 255, and equal priorities never fail back.
        Case { alpha: "state MASTER", beta: "priority 200", text: &[FAILBACK], report: &[] },
        Case { alpha: "state MASTER\npriority 100", beta: "", text: &[NO_FAILBACK], report: &[] },
        Case { alpha: "priority 101\nnopreempt\npreempt", beta: "", text: &[FAILBACK], report: &[] },
        Case {
            alpha: "",
            beta: "priority 150\npreempt_delay 60",
            text: &["failback_delay = \"63s\"", "prefer = [\"beta\", \"alpha\"]"],
            report: &[],
        },
        Case {
            alpha: "priority 150",
            beta: "virtual_router_id 52",
            text: &[FAILBACK],
            report: &["beta:1: error: beta has VI_1 with virtual_router_id 52, and not 51"],
        },
        Case {
            alpha: "unicast_src_ip 192.0.2.1/24\nunicast_peer {\n192.0.2.2/24\n}",
            beta: "unicast_src_ip 192.0.2.2/24\nunicast_peer {\n192.0.2.1/24\n}",
            text: &["peers = { alpha = \"192.0.2.1\", beta = \"192.0.2.2\" }"],
            report: &[],
        },
        Case {
            alpha: "virtual_routes {\ndefault via 192.0.2.254 dev eth0\n192.0.2.0/24 dev eth0 metric 5\n10.1.0.0/24 dev eth1 scope link\n10.2.0.0/24 dev eth1 scope host\n}\ntrack_interface {\neth1\n}",
            beta: "virtual_routes {\ndefault via 192.0.2.254 dev eth0\n}",
            text: &[
                "type = \"ocf\"\nagent = \"heartbeat:Route\"\n\
                 parameters = { destination = \"default\", device = \"eth0\", gateway = \"192.0.2.254\" }",
                "parameters = { destination = \"10.1.0.0/24\", device = \"eth1\" }",
                "mode = \"require\"\nscope = \"every-node\"",
            ],
            report: &["the route does not know `metric`", "the route does not know `scope`"],
        },
        Case {
            alpha: "prioritty 200\nlvs_sync_daemon_interface eth0\ncolour red",
            beta: "virtual_ipaddress {\n192.0.2.100 192.0.2.101\n}",
            text: &[],
            report: &[
                "keepalived.conf:7: error: keepalived has no keyword `prioritty`, and ignores it: did you mean `priority`?",
                "note: not needed any more: lvs_sync_daemon_interface",
                "note: keepalived has no such keywords in those blocks, and ignores them: colour",
            ],
        },
        Case {
            alpha: "interface $LAN\nvirtual_router_id 0\npriority 9 ; nopreempt",
            beta: "",
            text: &[],
            report: &[
                "no line before it defines `$LAN`",
                "`virtual_router_id 0` was not imported",
                "keepalived ignores `;` and what follows",
            ],
        },
    ];
    for Case { alpha, beta, text, report } in cases {
        let with = |lines: &str| format!("{}{lines}\n}}\n", PAIR.strip_suffix("}\n").unwrap());
        let (converted, diagnostics) =
            converted(&with(alpha), &[("beta", &with(beta))], &mut Machine::default());
        for expected in text {
            assert!(converted.contains(expected), "{alpha}\n{expected}\n{converted}{diagnostics}");
        }
        for expected in report {
            assert!(diagnostics.contains(expected), "{alpha}\n{expected}\n{diagnostics}");
        }
        assert_eq!(report.is_empty(), !diagnostics.contains("error"), "{alpha}\n{diagnostics}");
    }
}

#[test]
fn a_balancer_with_no_other_server_becomes_a_check() {
    let server = |real: &str| {
        let line = "real_server REAL 3306 {\nnotify_down /x/kill\nTCP_CHECK {\n}\n}\n".replace("REAL", real);
        format!("{PAIR}virtual_server 192.0.2.100 3306 {{\ndelay_loop 2\n{line}}}\n")
    };
    let convert = |alpha: &str, beta: &str| {
        converted(&server(alpha), &[("beta", &server(beta))], &mut Machine::default())
    };
    let check = "type = \"tcp\"\naddress = \"127.0.0.1:3306\"\ninterval = \"2s\"\n";
    let (text, report) = convert("192.0.2.1", "192.0.2.2");
    assert!(text.contains(check) && !report.contains("error"), "{text}{report}");
    assert!(report.contains("`notify_down` is not run any more"), "{report}");
    let (text, report) = convert("192.0.2.7", "192.0.2.7");
    assert!(
        !text.contains(check) && report.contains("`virtual_server` stays with keepalived"),
        "{text}{report}"
    );
}

#[test]
fn definitions_are_replaced_where_they_are_used() {
    let text = PAIR.replace("eth0", "$IF").replace("192.0.2.100", "${VIP}");
    let text = format!("$IF=eth0\n$VIP=192.0.2.100\n$IFX=no\n{text}");
    let convert = |text: &str| converted(text, &[], &mut Machine::default());
    assert_eq!(convert(&text).0, convert(PAIR).0);
}

#[test]
fn the_vrrp_part_of_a_director_is_converted() {
    const REAL_SERVERS: [&str; 3] =
        ["fwmark-sync-interface.conf", "kubernetes-api.conf", "two-box-redirect.conf"];
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/import/keepalived/directors");
    let files = Vec::from_iter(std::fs::read_dir(directory).unwrap().map(Result::unwrap));
    assert_eq!(files.len(), 10);
    for file in files {
        let alpha = std::fs::read_to_string(file.path()).unwrap();
        let mut machine = Machine::default();
        for (node, address) in [("alpha", "192.0.2.1"), ("beta", "192.0.2.2")] {
            machine.names.insert(node.to_owned(), vec![address.parse().unwrap()]);
        }
        let (text, report) =
            converted(&alpha, &[("beta", &alpha.replace("priority 150", "priority 100"))], &mut machine);
        let name = file.file_name().into_string().unwrap();
        assert!(checked(&text).listed_groups().count() > 0, "{name}: {text}");
        assert_eq!(
            report.matches("warning: `virtual_server` stays with keepalived").count(),
            1,
            "{name}: {report}"
        );
        assert_eq!(
            report.contains("xdp = \"off\""),
            REAL_SERVERS.contains(&name.as_str()),
            "{name}: {report}"
        );
        assert!(!report.contains("any more"), "{name}: {report}");
    }
}

#[test]
fn an_unknown_keyword_cannot_control_the_terminal() {
    let text = PAIR.replace("interface", "\u{1b}[2Jnonsense\u{202e} 1\ninterface");
    let (_, report) = converted(&text, &[("beta", PAIR)], &mut Machine::default());
    assert!(report.contains("?[2Jnonsense") && !report.contains(['\u{1b}', '\u{202e}']), "{report}");
}

#[test]
fn an_unsupported_setting_is_an_error_with_its_line() {
    let lost = "virtual_server 192.0.2.100 80 {\nreal_server 10.0.0.7 80 {\nweight 1\n}\n}\nvirtual_server 192.0.2.100 81 {\n}\n";
    let text = format!("{lost}include more.d/*.conf\n{PAIR}").replace(
        "interface",
        "smtp_alert\nvirtual_rules {\nfrom 192.0.2.0/24 table 1\n}\ntrack_script {\nnowhere\n}\npriority high\ngarp_master_delay 5\nnotify_master /x.sh nobody\ninterface",
    );
    let (_, report) = converted(&text, &[("beta", PAIR)], &mut Machine::default());
    for words in [
        "keepalived.conf:1: warning: `virtual_server` stays with keepalived, since xbeat does not balance load",
        "keepalived.conf:8: error: `include` was not imported: the file does not exist here",
        "keepalived.conf:10: error: `smtp_alert` was not imported: no `notification_email` names a recipient",
        "keepalived.conf:11: error: `virtual_rules` was not imported",
        "keepalived.conf:15: error: `nowhere` was not imported: no vrrp_script has this name",
        "keepalived.conf:17: error: `priority high` was not imported",
        "note: not needed by xbeat: garp_master_delay",
    ] {
        assert!(report.contains(words), "{words} is not in\n{report}");
    }
    assert_eq!(report.matches("virtual_server").count(), 1, "{report}");
    let mut diagnostics = Diagnostics::new(Path::new("f"));
    let mut refused =
        |text: &str| Conf::read(Path::new("f"), text, "alpha", &no_includes, &mut diagnostics).unwrap_err();
    assert_eq!(refused(lost), ImportError::NoInstance("f".to_owned()));
    let open = PAIR.replacen("}\n", "", 1) + &PAIR.replace("VI_1", "VI_2");
    assert_eq!(refused(&open), ImportError::OpenBlock { file: "f".to_owned(), line: 1 });
}

#[test]
fn recursive_expansion_is_bounded() {
    let doubled: String =
        (1..40).map(|number| format!("$a{number}=${{a{0}}}${{a{0}}}\n", number - 1)).collect();
    let many = "$long\n".repeat(4000);
    let each_other = |_: &Path, _: &str| vec![(PathBuf::from("f"), "include *\n".repeat(20)); 20];
    let long = "x".repeat(2000);
    for text in [
        format!("$a0=eth0\n{doubled}$a39"),
        format!("$long={long}\n{many}"),
        "include *\n".to_owned(),
        "$a=$a\n$a".to_owned(),
        "$a= \\\n$a\n$a".to_owned(),
        "~SEQ(N, 1, 999999999999) a".to_owned(),
    ] {
        let mut diagnostics = Diagnostics::new(Path::new("f"));
        let read = Conf::read(Path::new("f"), &text, "alpha", &each_other, &mut diagnostics);
        assert_matches!(read, Err(ImportError::TooMany { .. }), "{text:.50}");
    }
}

#[test]
fn includes_and_node_conditions_are_applied() {
    let files = |from: &Path, pattern: &str| match (from.to_str(), pattern) {
        (Some("main"), "vi.conf") => {
            vec![(PathBuf::from("vi.conf"), format!("include vi.conf\n{PAIR}static_routes\n"))]
        }
        (_, _) => Vec::new(),
    };
    let main = "include vi.conf\n@alpha vrrp_instance A { virtual_router_id 1 }\n@^alpha vrrp_instance B {\n@beta }\n";
    let mut diagnostics = Diagnostics::new(Path::new("main"));
    let conf = Conf::read(Path::new("main"), main, "alpha", &files, &mut diagnostics).unwrap();
    let names: Vec<&str> = conf.instances.iter().map(|instance| instance.name.as_str()).collect();
    assert_eq!(names, ["VI_1", "A"]);
    assert!(
        diagnostics
            .into_list()
            .iter()
            .any(|diagnostic| (diagnostic.file.as_str(), diagnostic.line) == ("vi.conf", 9))
    );
}

/// Returns a file whose instance has these extra lines.
fn instance(lines: &str) -> String {
    PAIR.replacen("interface eth0", &format!("{lines}\ninterface eth0"), 1)
}

/// Asserts that the output contains `output`, and the diagnostics contain `report`.
fn expect(text: &str, output: &str, report: &str) {
    let (written, diagnostics) = converted(text, &[], &mut Machine::default());
    assert!(written.contains(output), "{output} is not in\n{written}");
    assert!(diagnostics.contains(report), "{report} is not in\n{diagnostics}");
}

#[test]
fn quirks_of_keepalived_are_reported() {
    for (text, output, report) in [
        (
            PAIR.replace("192.0.2.100\n", "192.0.2.100 nodad\n__VIP__/27\n"),
            "address = \"192.0.2.100\"",
            "keepalived.conf:6: error: `__VIP__/27` is not an IP address",
        ),
        (
            PAIR.replace("192.0.2.100\n", "192.0.2.100 nodad\n"),
            "192.0.2.100",
            "note: keepalived does not know `nodad` after an address",
        ),
        (
            format!("vrrp_sync_group A {{\nVI_1\n}}\n{PAIR}"),
            "name = \"VI_1\"",
            "keepalived.conf:2: error: `VI_1` is outside of `group { }`",
        ),
        (
            instance("state MASTER\nnopreempt"),
            "auto_failback = true",
            "note: `nopreempt` applies only with `state BACKUP`",
        ),
        (
            format!("vrrp_script s {{\nscript /a\ninterval 30\n}}\n{}", instance("track_script {\ns\n}")),
            "interval = \"30s\"\nrise = 1\nfall = 1",
            "keepalived.conf:2: warning: /a runs as root",
        ),
        (
            instance("track_interface eth1"),
            "192.0.2.100",
            "keepalived.conf:2: error: `track_interface` needs a block: write `track_interface { eth1 }`",
        ),
        (instance("state BACKUP"), "192.0.2.100", "warning: `prefer` is a guess"),
    ] {
        expect(&text, output, report);
    }
}

#[test]
fn effective_settings_are_imported_and_the_rest_is_reported() {
    let mail = "global_defs {\nnotification_email {\nops@example.org\n}\n}\n";
    let addresses: String = (1..=65).map(|last| format!("192.0.2.{last}\n")).collect();
    for (text, output, report) in [
        (
            instance("notify_master /a\nnotify_master /b"),
            "holder) /a ;;",
            "keepalived.conf:3: note: keepalived runs only the first `notify_master`",
        ),
        (
            instance("notify \"/a.sh\" \"/b.sh\""),
            "/a.sh INSTANCE",
            "keepalived.conf:2: error: `notify` takes one program, and after it only the name of a user",
        ),
        (format!("{mail}{}", instance("smtp_alert")), "[[notice]]\nmail = \"ops@example.org\"", ""),
        (
            PAIR.trim_end().trim_end_matches('}').to_owned(),
            "192.0.2.100",
            "note: a `}` is missing at the end",
        ),
        (
            PAIR.replace("192.0.2.100\n", &addresses),
            "name = \"VI_1-2\"",
            "warning: VI_1 has more than 64 addresses and services: the others are in VI_1-2",
        ),
        (
            format!(
                "vrrp_script s {{\nscript /a\nscript /b\n}}\nvrrp_script s {{\nscript /c\n}}\n{}",
                instance("track_script {\ns\n}")
            ),
            "run = \"/b\"",
            "keepalived.conf:5: note: there is a `s` already",
        ),
    ] {
        expect(&text, output, report);
    }
    let template = instance("priority {{ priority }}");
    let refused =
        Conf::read(Path::new("f"), &template, "alpha", &no_includes, &mut Diagnostics::new(Path::new("f")));
    assert_eq!(refused.unwrap_err(), ImportError::Template { file: "f".to_owned(), line: 2, mark: "{{" });
}

proptest! {
    #[test]
    fn any_text_is_converted_or_refused(text in "([a-z0-9 ./:\\\\\n#!{}\"']|priority|vrrp_script|track_script|script|advert_int|notify){0,120}", other in "\\PC{0,80}") {
        // Surplus closing braces are harmless.
        let text = format!("{PAIR}vrrp_instance A {{\n{text}\n}}\n{other}\n}}}}}}}}}}}}}}}}");
        let mut diagnostics = Diagnostics::new(Path::new("f"));
        // A template is refused.
        let conf = Conf::read(Path::new("f"), &text, "alpha", &no_includes, &mut diagnostics);
        if let Ok(conf) = conf && let Ok(text) = toml("alpha", &conf, &[], &mut Machine::default(), &mut diagnostics) {
            // The output is always valid TOML.
            if let Err(errors) = reader::parse("xbeat.toml", &text, "alpha").map_err(|errors| errors.render(reader::RenderStyle::Plain)) {
                prop_assert!(!errors.contains("correct the TOML"), "{errors}\n{text}");
            }
        }
    }
}

#[test]
fn a_merge_conflict_gives_one_error() {
    let lines = "<<<<<<< HEAD\npriority 50\n=======\npriority 100\n>>>>>>> f634149e\n}\n";
    let text = format!("{}{lines}", PAIR.strip_suffix("}\n").unwrap());
    let (_, diagnostics) = converted(&text, &[], &mut Machine::default());
    assert_eq!(diagnostics.matches("git could not merge two versions here").count(), 1, "{diagnostics}");
}

#[test]
fn weights_keep_their_order_whatever_their_sign() {
    let script = |name, weight| format!("vrrp_script {name} {{\nscript /x/{name}\nweight {weight}\n}}\n");
    for (tracked, expected) in [
        ("proxy\ncache", [20, 5]),
        ("proxy\ncache weight -30", [20, 30]),
        ("proxy\ncache weight 20", [100, 100]),
    ] {
        let instance = PAIR.replace("interface", &format!("track_script {{\n{tracked}\n}}\ninterface"));
        let file = script("proxy", -20) + &script("cache", 5) + &instance;
        let (text, _) = converted(&file, &[("beta", &file)], &mut Machine::default());
        let checks = checked(&text).groups.remove(0).services.checks;
        assert_eq!(Vec::from_iter(checks.iter().map(|check| check.weight.0)), expected, "{text}");
    }
}

#[test]
fn track_process_follows_the_source_of_keepalived() {
    for (lines, output, report) in [
        ("a b\nparam_match initial", "'^a b'", ":2: note: xbeat polls"),
        ("a b\nparam_match partial", "'^a b( |$)'", ""),
        ("a\nparam_match initial", "'^a( |$)'", ""),
        ("a\nquorum 3\nquorum_max 2", "-ge 3 ]\"", ":4: note: this limit is out of range"),
        ("a\nquorum_max 2\nfork_delay 5", "fall = 6", ":4: warning: with `quorum_max`"),
        ("a\nquorum_max 0\nterminate_delay 5", "rise = 6", ""),
        ("a\ndelay 5", "rise = 1", ""),
        ("sixteen-letters-", "", ":2: warning: keepalived never found"),
    ] {
        let tracked = instance("track_process { p }");
        expect(&format!("vrrp_track_process p {{\nprocess {lines}\n}}\n{tracked}"), output, report);
    }
}

#[test]
fn mail_depends_on_the_smtp_server() {
    for (server, report) in [
        ("smtp_server 192.0.2.25 587", ":2: warning: xbeat does not connect to 192.0.2.25"),
        ("smtp_server localhost", ":2: note: xbeat does not connect to localhost"),
        ("", ":3: note: without `smtp_server`"),
    ] {
        let globals = format!("global_defs {{\n{server}\nsmtp_alert\nnotification_email {{ a@b.org }}\n}}\n");
        expect(&(globals + PAIR), "[[notice]]", report);
    }
}

#[test]
fn differences_are_named_at_their_line() {
    let tracked = instance("track_script { s }");
    let second = tracked.replace("VI_1", "VI_2").replace("id 51", "id 52").replace(".100", ".101");
    for (script, rest, report) in [
        ("\"/a 'b\"", tracked.clone(), ":2: warning: `script` was left out"),
        (r#""/a b\.c""#, tracked.clone(), ":2: warning: the meaning of a backslash"),
        ("/a\nuser mail adm", tracked.clone(), ":3: warning: scripts get the groups of mail"),
        ("\"killall -0 a\"\nuser mail", tracked.clone(), ":2: warning: `s` finds the processes of all users"),
        (
            "\"ifconfig eth0:1\"",
            tracked.replace(".100", ".100 label eth0:1"),
            ":2: warning: ifconfig mentions eth0:1",
        ),
        (
            "\"/a 192.0.2.100/24\"",
            tracked.replace(".100", ".100/24"),
            ":2: warning: /a mentions 192.0.2.100/24",
        ),
        ("\"pgrep -f a\"", format!("{tracked}{second}"), ":2: warning: each group runs `s` itself"),
        (
            "\"sh -c 'a; sleep 2; pidof a'\"\ninterval 2",
            tracked.clone(),
            ":2: warning: sh can sleep beyond its timeout",
        ),
        ("/a", instance("track_script{ s }"), ":5: warning: without a blank before `{`"),
        ("/a", instance("track_script { s t }"), ":5: warning: only `s` was imported"),
        (
            "/a",
            second.clone() + &instance("advert_int 5"),
            ":4: warning: VI_2 fails over after 15s instead of 3s",
        ),
        ("/a", PAIR.replace(".100", ".100 scope link"), ":8: note: `scope link` was left out"),
    ] {
        expect(&format!("vrrp_script s {{\nscript {script}\n}}\n{rest}"), "", report);
    }
}

#[test]
fn a_weight_must_exceed_the_distance_of_the_priorities() {
    for (priority, weight, differs) in
        [(110, -11, false), (110, 11, false), (110, -10, true), (100, 1, false), (254, 200, true)]
    {
        let [alpha, beta] = [priority, 100].map(|priority| {
            instance(&format!("priority {priority}\ntrack_interface {{ eth1 weight {weight} }}"))
        });
        let (_, report) = converted(&alpha, &[("beta", &beta)], &mut Machine::default());
        assert_eq!(
            report.contains(":3: warning: if checks of weight"),
            differs,
            "{priority} {weight}: {report}"
        );
    }
}

#[test]
fn a_tracked_file_is_not_called_unneeded() {
    let text = format!("track_file f {{\nfile /f\n}}\n{}", instance("track_file { f }"));
    let (_, report) = converted(&text, &[], &mut Machine::default());
    assert_eq!(report.matches("track_file").count(), 1, "{report}");
}
