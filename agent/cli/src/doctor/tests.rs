//! Tests each outcome of each `xbeat doctor` check on simulated machines, and that a healthy machine passes
//! them all.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::problem::Details;
use agent_api::problem_status::ProblemStatus;
use agent_api::states::Word::Known;
use agent_config::receive_mode::ModeReason;
use agent_config::settings::XdpSetting;
use agent_core::config::GateKind;
use agent_daemon::heartbeat::ping::socket::Kind;
use agent_kernel::net::link::Link;
use agent_kernel::sched::{Grant, SchedulingClass};
use nix::errno::Errno;

use crate::doctor::Facts;
use crate::doctor::Verdict::{self, Fail, Ok, Warn};
use crate::doctor::agent::{Agent, Configuration, KeysError};
use crate::doctor::devices::{SerialLine, Watchdog};
use crate::doctor::executor::{Answer, Executor, Manager};
use crate::doctor::firewall::Firewall;
use crate::doctor::interfaces::{Device, Interface};
use crate::doctor::kernel::{Bpffs, Kernel, Programs};
use crate::doctor::privileges::Privileges;
use crate::doctor::timing::{Clock, Processors, Scheduling};

const GRANTED: Grant =
    Grant { granted: SchedulingClass::Deadline, deadline: None, fifo: None, affinity: None };

/// Returns a machine with every feature configured and no problems.
fn healthy() -> Facts {
    let device = Device {
        link: Link { up: true, carrier: true, mtu: 1500, ..Link::default() },
        driver: text("virtio_net"),
        rp_filter: Some(0),
        networkd: Some(("/n".to_owned(), text("yes"))),
        network_manager: Some(false),
        ..Device::default()
    };
    Facts {
        configuration: Configuration {
            path: "/etc/xbeat/xbeat.toml".into(),
            node: "alpha".to_owned(),
            xdp: Some(XdpSetting::Auto),
            ports: vec![694],
            has_vips: true,
            resets_connections: true,
            realtime: true,
            ..Configuration::default()
        },
        kernel: Kernel {
            release: "6.12.1".to_owned(),
            version: Some((6, 12)),
            jit: Some(1),
            btf: true,
            programs: Programs::Loaded,
        },
        privileges: Privileges { changes_addresses: true, opens_raw_sockets: true },
        clock: Clock {
            source: text("tsc"),
            slew_ppm: Some(20),
            synchronised: Some(true),
            chrony: Some(Some(400.0)),
        },
        processors: Processors {
            governors: vec!["performance".to_owned()],
            idle_latency_us: Some(100),
            isolated: "2-3".to_owned(),
        },
        scheduling: Scheduling {
            outcome: Some(GRANTED),
            rt_runtime_us: Some(950_000),
            rt_period_us: Some(1_000_000),
            ..Scheduling::default()
        },
        bpffs: Bpffs { path: "/sys/fs/bpf/xbeat".into(), mounted: true, private: false, error: None },
        interfaces: vec![Interface {
            name: "eth0".to_owned(),
            device: Some(device),
            has_heartbeats: true,
            has_vips: true,
            ..Interface::default()
        }],
        pings: BTreeMap::from([("IPv4", Result::Ok(Kind::Unprivileged)), ("IPv6", Result::Ok(Kind::Raw))]),
        keys: Some(Result::Ok(1)),
        state_dir: Some(Result::Ok(())),
        watchdog: Some(Watchdog { device: "/dev/watchdog".into(), exists: true, ..Watchdog::default() }),
        serial: vec![SerialLine {
            device: "/dev/ttyS0".into(),
            exists: true,
            permitted: true,
            ..SerialLine::default()
        }],
        ..Facts::default()
    }
}

/// Applies `change` to a healthy machine. Asserts that `check` has the expected verdict and text, that all
/// other checks pass, and that every problem has advice.
#[track_caller]
fn assert_finding(change: impl FnOnce(&mut Facts), check: &str, expected: Verdict, words: &str) {
    assert_with_effects(change, check, expected, words, &[]);
}

/// Like [`assert_finding`], for a change after which the checks in `effects` do not pass either.
#[track_caller]
fn assert_with_effects(
    change: impl FnOnce(&mut Facts),
    check: &str,
    expected: Verdict,
    words: &str,
    effects: &[&str],
) {
    let mut facts = healthy();
    change(&mut facts);
    let findings = facts.evaluate().findings;
    for finding in &findings {
        assert_eq!(finding.advice.is_some(), finding.status != Ok, "{finding:?}");
    }
    let matching: Vec<_> = findings.iter().filter(|finding| finding.check == check).collect();
    let found = matching.iter().find(|finding| finding.what.contains(words));
    assert_eq!(found.map(|finding| finding.status), Some(expected), "{check}: {matching:#?}");
    let others: Vec<_> =
        findings.iter().filter(|finding| finding.check != check && finding.status != Ok).collect();
    assert_eq!(others.iter().map(|finding| finding.check).collect::<Vec<_>>(), effects, "{others:#?}");
}

fn interface(facts: &mut Facts) -> &mut Interface {
    &mut facts.interfaces[0]
}

fn device(facts: &mut Facts) -> &mut Device {
    facts.interfaces[0].device.as_mut().unwrap()
}

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn running(mode: &str, gate: GateKind) -> Agent {
    Agent::Running {
        version: "1".to_owned(),
        modes: BTreeMap::from([(
            "eth0".to_owned(),
            (mode.to_owned(), (mode == "socket").then_some(ModeReason::NoBpf)),
        )]),
        gate: Known(gate),
        peer_problems: Vec::new(),
        executor: None,
    }
}

#[test]
fn a_unit_that_is_not_enabled_is_reported() {
    for (state, expected, words) in [
        ("enabled", Ok, "systemd starts the agent"),
        ("disabled", Warn, "no agent starts"),
        ("masked", Warn, "no agent starts"),
    ] {
        assert_finding(|facts| facts.boot = text(state), "boot", expected, words);
    }
}

#[test]
fn a_healthy_machine_passes_all_checks() {
    let report = healthy().evaluate();
    assert!(report.findings.len() > 25, "{}", report.findings.len());
    assert_eq!(report.status, Ok, "{report:#?}");
}

#[test]
fn an_invalid_configuration_skips_dependent_checks() {
    let mut facts = healthy();
    facts.configuration.errors = (0..5).map(|line| format!("f:{line}: error")).collect();
    let report = facts.evaluate();
    assert_eq!(report.status, Fail);
    let findings = report.findings;
    assert!(findings[0].what.ends_with("f:2: error; and 2 more"), "{:?}", findings[0]);
    assert!(findings.iter().all(|finding| finding.check != "interface"));
    assert_finding(|facts| facts.configuration.warnings = 2, "configuration", Warn, "warnings (2)");
    assert_finding(|_| (), "configuration", Ok, "this is node alpha");
}

#[test]
fn files_that_differ() {
    let differ = |facts: &mut Facts| {
        facts.agent = running("native", GateKind::Kernel);
        if let Agent::Running { peer_problems: others, .. } = &mut facts.agent {
            let differs = Details::ConfigDiffers { parts: vec!["group web".to_owned()], effects: Vec::new() };
            others.push(ProblemStatus::new(&differs.on("beta"), None));
        }
    };
    assert_finding(differ, "other nodes", Warn, "group web");
}

#[test]
fn kernels() {
    assert_finding(|facts| facts.kernel.version = Some((5, 4)), "kernel", Warn, "does not load");
    assert_finding(|facts| facts.kernel.version = Some((5, 10)), "kernel", Ok, "clsact");
    assert_finding(|facts| facts.kernel.version = None, "kernel", Warn, "not a number");
    assert_finding(|facts| facts.kernel.jit = Some(0), "jit", Warn, "interpreted");
    assert_finding(|facts| facts.kernel.jit = None, "jit", Ok, "not readable");
    assert_finding(|facts| facts.kernel.btf = false, "btf", Warn, "no /sys/kernel/btf");
    for (programs, expected, words, effects) in [
        (Programs::NotBuiltIn, Warn, "no eBPF programs", &["bpffs", "xdp"][..]),
        (Programs::ClockShifted, Warn, "time namespace", &["bpffs", "xdp"]),
        (Programs::Denied, Warn, "not permitted", &["privileges", "bpffs", "xdp"]),
        (Programs::Refused("E".to_owned()), Fail, "refuses the agent's programs: E", &["bpffs", "xdp"]),
    ] {
        assert_with_effects(|facts| facts.kernel.programs = programs, "programs", expected, words, effects);
    }
    assert_finding(
        |facts| facts.configuration.xdp = Some(XdpSetting::Off),
        "programs",
        Warn,
        "disables them",
    );
}

#[test]
fn privileges_and_pins() {
    assert_finding(|facts| facts.privileges.changes_addresses = false, "privileges", Fail, "CAP_NET_ADMIN");
    assert_finding(|facts| facts.privileges.opens_raw_sockets = false, "privileges", Fail, "CAP_NET_RAW");
    assert_finding(|facts| facts.refused_port = Some(694), "privileges", Warn, "CAP_NET_BIND_SERVICE");
    assert_finding(|facts| facts.bpffs.error = Some(Errno::EROFS), "bpffs", Warn, "cannot write");
    assert_finding(|facts| facts.bpffs.mounted = false, "bpffs", Ok, "mounts one");
    let private = |facts: &mut Facts| {
        facts.bpffs.mounted = false;
        facts.bpffs.private = true;
    };
    assert_finding(private, "bpffs", Warn, "ends with it");
    let unmounted = |facts: &mut Facts| {
        facts.bpffs.mounted = false;
        facts.agent = running("native", GateKind::Kernel);
    };
    assert_finding(unmounted, "bpffs", Warn, "although an agent runs");
}

#[test]
fn clients_of_a_dead_node() {
    assert_finding(|_| (), "connections", Ok, "can be reset");
    assert_finding(
        |facts| facts.firewall.output_filters = vec!["nft table inet f".to_owned()],
        "connections",
        Warn,
        "outgoing",
    );
    assert_finding(|facts| facts.firewall.is_strict = true, "connections", Warn, "drops the answers");
    assert_finding(|facts| facts.tickler_error = text("EPERM"), "connections", Warn, "no raw socket");
    assert_finding(|facts| facts.lacks_cgroup2 = true, "connections", Warn, "no cgroup2");
}

#[test]
fn agents() {
    assert_finding(|facts| facts.agent = Agent::Denied, "agent", Warn, "may not query");
    assert_finding(|facts| facts.agent = Agent::Unresponsive("it hangs".to_owned()), "agent", Fail, "hangs");
    assert_finding(|facts| facts.agent = running("native", GateKind::Kernel), "agent", Ok, "runs here");
    assert_finding(
        |facts| facts.agent = running("native", GateKind::Userspace),
        "agent",
        Warn,
        "userspace gate",
    );
}

#[test]
fn interfaces() {
    assert_finding(|facts| interface(facts).device = None, "interface", Fail, "not there");
    assert_finding(|facts| device(facts).link.up = false, "interface", Fail, "is down");
    assert_finding(|facts| device(facts).link.carrier = false, "interface", Fail, "no carrier");
    let missing = |facts: &mut Facts| interface(facts).missing = vec!["10.0.0.1".parse().unwrap()];
    assert_finding(missing, "interface", Fail, "does not have 10.0.0.1");
    let bridge = |name: &'static str| {
        move |facts: &mut Facts| {
            device(facts).link.name = name.to_owned();
            device(facts).link.kind = text("bridge");
            device(facts).ports = 2;
        }
    };
    assert_finding(bridge("eth0"), "interface", Warn, "a pulled cable may cause no failover");
    assert_finding(bridge("br0"), "interface", Ok, "eth0 is up (bridge");
    assert_finding(|facts| device(facts).link.mtu = 1280, "mtu", Warn, "have 1443 bytes");
    let v6 = |facts: &mut Facts| {
        interface(facts).ipv6 = true;
        device(facts).link.mtu = 1450;
    };
    assert_finding(v6, "mtu", Warn, "have 1463 bytes");
    assert_finding(|facts| device(facts).link.mtu = 9000, "mtu", Ok, "every size");
    let bonded = |facts: &mut Facts| {
        interface(facts).deadtime = Duration::from_millis(50);
        device(facts).bond = Some(Link { miimon: Some(Duration::from_millis(100)), ..Link::default() });
    };
    assert_finding(bonded, "bond", Warn, "after 100 ms (miimon)");
    assert_finding(
        |facts| interface(facts).other_arp_responders = vec!["eth1".to_owned()],
        "arp",
        Warn,
        "eth1 is in the network",
    );
    assert_finding(|facts| device(facts).rp_filter = Some(1), "rp_filter", Warn, "rp_filter 1");
    assert_finding(|facts| interface(facts).has_vips = false, "interface", Ok, "is up");
}

#[test]
fn attachment() {
    assert_finding(|_| (), "xdp", Ok, "will receive by tcx (the default");
    assert_finding(|facts| interface(facts).is_dedicated = true, "xdp", Ok, "in its [[link]] is recommended");
    assert_finding(|facts| device(facts).driver = text("veth"), "xdp", Ok, "will receive by tcx");
    assert_finding(|facts| device(facts).is_tunnel = true, "xdp", Ok, "no Ethernet headers");
    let word = |setting| move |facts: &mut Facts| interface(facts).xdp = setting;
    assert_finding(word(XdpSetting::Generic), "xdp", Ok, "by generic (as configured)");
    assert_finding(word(XdpSetting::Native), "xdp", Warn, "may take the link down");
    let native = |facts: &mut Facts| {
        interface(facts).xdp = XdpSetting::Native;
        device(facts).driver = text("e1000e");
    };
    assert_finding(native, "xdp", Ok, "the agent receives by tcx");
    let program = |name: &'static str| {
        move |facts: &mut Facts| {
            interface(facts).xdp = XdpSetting::Native;
            device(facts).foreign_xdp = text(name);
        }
    };
    assert_finding(program("cilium"), "xdp", Warn, "third-party XDP program: cilium");
    assert_finding(program("xdp_dispatcher"), "xdp", Warn, "libxdp's dispatcher");
    let hidden = |mode: &'static str| {
        move |facts: &mut Facts| {
            program("id 7")(facts);
            facts.agent = running(mode, GateKind::Kernel);
        }
    };
    assert_finding(hidden("native"), "xdp", Ok, "receives by native");
    assert_finding(hidden("tcx"), "xdp", Warn, "third-party XDP program: id 7; the agent receives by tcx");
    assert_finding(
        |facts| device(facts).foreign_tcx = vec!["cil".to_owned()],
        "xdp",
        Ok,
        "stay where they are",
    );
    assert_finding(|facts| facts.agent = running("tcx", GateKind::Kernel), "xdp", Ok, "receives by tcx");
    assert_finding(
        |facts| facts.agent = running("socket", GateKind::Kernel),
        "xdp",
        Warn,
        "by socket (eBPF is not available)",
    );
}

#[test]
fn managers_and_filters() {
    let keep = |keep: Option<String>| {
        move |facts: &mut Facts| device(facts).networkd = Some(("/run/x.network".to_owned(), keep))
    };
    assert_finding(keep(None), "networkd", Warn, "/run/x.network");
    assert_finding(keep(text("static")), "networkd", Warn, "may delete");
    assert_finding(keep(text("dhcp")), "networkd", Warn, "may delete");
    assert_finding(keep(text("yes")), "networkd", Ok, "keeps addresses");
    assert_finding(|facts| device(facts).network_manager = Some(true), "networkmanager", Warn, "manages it");
    assert_finding(|_| (), "networkmanager", Ok, "leaves it alone");
    let filter = |names_ports| {
        move |facts: &mut Facts| {
            facts.firewall = Firewall {
                filters: vec!["nft table f".to_owned()],
                mentions_ports: names_ports,
                ..Firewall::default()
            };
        }
    };
    assert_finding(filter(false), "firewall", Warn, "no rule accepts UDP 694");
    assert_finding(filter(true), "firewall", Ok, "UDP 694 is named");
    assert_finding(|_| (), "firewall", Ok, "no rule drops");
    assert_finding(|facts| facts.firewall.read_error = text("no nft"), "firewall", Ok, "not read: no nft");
    let refused = |facts: &mut Facts| {
        facts.pings.insert("IPv4", Err(Errno::EPERM));
    };
    assert_finding(refused, "ping", Fail, "IPv4 targets cannot be pinged: EPERM");
    assert_finding(|_| (), "ping", Ok, "without privilege");
    assert_finding(|_| (), "ping", Ok, "a raw socket");
}

#[test]
fn clocks() {
    assert_finding(|facts| facts.clock.source = text("hpet"), "clocksource", Warn, "hpet");
    assert_finding(|facts| facts.clock.source = None, "clocksource", Warn, "could not be read");
    assert_finding(|facts| facts.clock.slew_ppm = Some(83_300), "slew", Warn, "83300 ppm");
    assert_finding(|facts| facts.clock.chrony = Some(None), "chrony", Warn, "default of 83333");
    assert_finding(|facts| facts.clock.chrony = Some(Some(1000.0)), "chrony", Warn, "by 1000 ppm");
    assert_finding(|_| (), "chrony", Ok, "maxslewrate 400");
    assert_finding(|facts| facts.clock.synchronised = Some(false), "time", Warn, "not synchronized");
}

#[test]
fn threads_and_memory() {
    let outcome = |granted, deadline| {
        move |facts: &mut Facts| facts.scheduling.outcome = Some(Grant { granted, deadline, ..GRANTED })
    };
    let denied = Some(Errno::EPERM);
    assert_finding(outcome(SchedulingClass::Fifo, denied), "scheduling", Ok, "SCHED_FIFO is granted");
    assert_with_effects(
        outcome(SchedulingClass::Plain, denied),
        "scheduling",
        Warn,
        "no realtime scheduling",
        &["privileges"],
    );
    assert_finding(
        outcome(SchedulingClass::Fifo, Some(Errno::EBUSY)),
        "scheduling",
        Warn,
        "requests it again every 10 s",
    );
    assert_with_effects(
        outcome(SchedulingClass::Plain, Some(Errno::EBUSY)),
        "scheduling",
        Warn,
        "requests it again every 10 s",
        &["privileges"],
    );
    assert_finding(|facts| facts.configuration.realtime = false, "scheduling", Ok, "realtime = false");
    assert_finding(|facts| facts.scheduling.rt_runtime_us = Some(0), "rt_runtime", Fail, "is 0");
    assert_finding(
        |facts| facts.scheduling.rt_runtime_us = Some(100_000),
        "rt_runtime",
        Warn,
        "100000 of 1000000",
    );
    assert_finding(|facts| facts.scheduling.rt_runtime_us = Some(-1), "rt_runtime", Ok, "not throttled");
    assert_finding(|facts| facts.scheduling.rt_groups = true, "rt_groups", Warn, "CONFIG_RT_GROUP_SCHED");
    assert_finding(
        |facts| facts.scheduling.cpu_max = text("50000 100000"),
        "cpu_limit",
        Warn,
        "50000 100000",
    );
    assert_with_effects(|facts| facts.memlock = Some(8 << 20), "memlock", Warn, "8192 KiB", &["privileges"]);
}

#[test]
fn processors() {
    assert_finding(
        |facts| facts.processors.governors = vec!["powersave".to_owned()],
        "governor",
        Warn,
        "powersave",
    );
    assert_finding(|_| (), "governor", Ok, "performance");
    assert_finding(|facts| facts.processors.idle_latency_us = Some(1_200), "idle", Warn, "1200 us");
    assert_finding(|_| (), "idle", Ok, "within 100 us");
    assert_finding(|_| (), "isolcpus", Ok, "2-3");
}

#[test]
fn files_and_devices() {
    assert_finding(|facts| facts.keys = Some(Err(KeysError::Denied("no".to_owned()))), "keys", Warn, "no");
    assert_finding(
        |facts| facts.keys = Some(Err(KeysError::Unusable("0644".to_owned()))),
        "keys",
        Fail,
        "0644",
    );
    assert_finding(|facts| facts.keys = Some(Result::Ok(2)), "keys", Ok, "2 keys");
    assert_finding(
        |facts| facts.state_dir = Some(Err(super::agent::StateDirError::Unwritable("read-only".to_owned()))),
        "state_dir",
        Fail,
        "read-only",
    );
    assert_finding(|_| (), "state_dir", Ok, "is writable");

    fn watchdog(facts: &mut Facts) -> &mut Watchdog {
        facts.watchdog.as_mut().unwrap()
    }
    assert_finding(|facts| watchdog(facts).exists = false, "watchdog", Fail, "not there");
    assert_finding(|facts| watchdog(facts).systemd = text("30"), "watchdog", Fail, "RuntimeWatchdogSec=30");
    assert_finding(|facts| watchdog(facts).active = true, "watchdog", Fail, "in use");
    assert_finding(|facts| watchdog(facts).nowayout = true, "watchdog", Warn, "nowayout");
    let softdog = |facts: &mut Facts| {
        watchdog(facts).fences = true;
        watchdog(facts).identity = Some("Software Watchdog".to_owned());
    };
    assert_finding(softdog, "watchdog", Fail, "softdog");
    let own = |facts: &mut Facts| {
        watchdog(facts).active = true;
        facts.agent = running("native", GateKind::Kernel);
    };
    assert_finding(own, "watchdog", Ok, "is there");

    assert_finding(|facts| facts.serial[0].exists = false, "serial", Fail, "not there");
    assert_finding(|facts| facts.serial[0].console = true, "serial", Fail, "console");
    assert_finding(|facts| facts.serial[0].user = text("agetty"), "serial", Fail, "agetty uses");
    assert_finding(|facts| facts.serial[0].permitted = false, "serial", Warn, "may not be read");
    assert_finding(|_| (), "serial", Ok, "nobody else");
}

#[test]
fn executors() {
    let executor =
        |answer, manager| move |facts: &mut Facts| facts.executor = Some(Executor { answer, manager });
    assert_finding(executor(Answer::Yes, Manager::Systemd), "executor", Ok, "answers");
    assert_finding(executor(Answer::Denied, Manager::Systemd), "executor", Warn, "may not query");
    assert_finding(executor(Answer::No, Manager::Systemd), "executor", Fail, "does not run");
    assert_finding(executor(Answer::No, Manager::SystemdWithoutUnit), "executor", Fail, "not installed");
    assert_finding(executor(Answer::No, Manager::Agent), "executor", Ok, "the agent will start it");
    let with_version = |version: &str| {
        let version = text(version);
        move |facts: &mut Facts| {
            executor(Answer::Yes, Manager::Systemd)(facts);
            facts.agent = running("native", GateKind::Kernel);
            let Agent::Running { executor, .. } = &mut facts.agent else { return };
            *executor = version;
        }
    };
    assert_finding(with_version(agent_api::VERSION), "executor", Ok, "answers");
    assert_finding(with_version("0.0.9"), "executor", Warn, "version 0.0.9");
}

#[test]
fn a_witness_only_needs_to_bind_its_port() {
    let witness = |facts: &mut Facts| {
        facts.configuration.witness_deadtime = Some(Duration::from_millis(500));
        facts.configuration.has_vips = false;
        facts.privileges = Privileges::default();
        facts.memlock = Some(64 << 10);
        facts.kernel.programs = Programs::Denied;
        facts.bpffs = Bpffs { private: true, ..Bpffs::default() };
        facts.scheduling.outcome = Some(Grant { granted: SchedulingClass::Plain, ..GRANTED });
        facts.agent = running("socket", GateKind::Kernel);
        interface(facts).missing.push([10, 0, 0, 3].into());
    };
    assert_finding(witness, "privileges", Ok, "a witness needs none");
    assert_finding(witness, "interface", Ok, "does not have 10.0.0.3: the host with that address");
    let with_witness = |change: fn(&mut Facts), check, expected, words| {
        let both = |facts: &mut Facts| {
            witness(facts);
            change(facts);
        };
        assert_finding(both, check, expected, words);
    };
    with_witness(|facts| facts.refused_port = Some(694), "privileges", Fail, "UDP port 694");
    let short_deadtime =
        |facts: &mut Facts| facts.configuration.witness_deadtime = Some(Duration::from_millis(50));
    with_witness(short_deadtime, "scheduling", Warn, "longer than the deadtime");
}
