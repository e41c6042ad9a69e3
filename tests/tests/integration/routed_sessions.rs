//! Tests BGP sessions: what they survive, what ends them, and how xbeat reports that.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::connections::{PORT, Service};
use agent_tests::lab::installation::install;
use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::routed::{
    Racks, Router, Routing, VIP, VIP_6, for_rack, guide_block, node_address, scenario,
};
use agent_tests::lab::upgrade::{last_release, replace_binary, upgrade_binary};
use agent_tests::lab::{Code, Nodes as _, Spec, TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::probe_port::{self, http_probe, probe_during, tcp_probe};
use crate::routed::{bird, frr, spec};

/// Message types and the marker (RFC 4271, section 4.1).
const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const KEEPALIVE: u8 = 4;
const MARKER: [u8; 16] = [0xff; 16];
const HEADER_LEN: usize = 19;

/// A session as BIRD sees it. A reset changes the connection, and a flapping route the withdrawals.
#[derive(PartialEq, Debug)]
struct RouterView {
    connection: String,
    withdrawals: Vec<String>,
}

impl RouterView {
    fn new(router: &Router, node: usize) -> Result<Self> {
        let protocol = router.cli("show protocols all xbeat")?;
        let counters = protocol.lines().filter(|line| line.contains("Import withdraws"));
        // The last column counts those that removed a route.
        let withdrawals: Vec<_> =
            counters.filter_map(|line| line.split(' ').next_back()).map(str::to_owned).collect();
        ensure!(protocol.contains("Established") && !withdrawals.is_empty(), "{protocol}");
        Ok(Self { connection: router.connection(node_address(node))?.context("no connection")?, withdrawals })
    }

    fn expect_unchanged(&self, router: &Router, node: usize) -> Result<()> {
        let now = Self::new(router, node)?;
        ensure!(now == *self, "{self:?} became {now:?}");
        Ok(())
    }
}

fn has_problem(racks: &Racks, node: usize, code: &str) -> Result<bool> {
    let status = racks.cluster.agent(node)?.status()?;
    Ok(status["problem_details"].as_array().into_iter().flatten().any(|problem| problem["code"] == code))
}

/// Returns the statuses of the findings of `xbeat doctor` that name the node's router.
fn doctor(racks: &Racks, node: usize) -> Result<Vec<Value>> {
    let mut command = racks.cluster.host(node)?.command(xbeat_binary()?);
    command.args(["doctor", "--json", "--config"]).arg(racks.cluster.agent(node)?.config_path());
    let report: Value = serde_json::from_slice(&command.output()?.stdout)?;
    println!("{report}");
    let router = for_rack(node, "10.1.0.1");
    let findings = report["findings"].as_array().context("no findings")?.iter();
    let findings = findings.filter(|finding| finding["what"].to_string().contains(&router));
    Ok(findings.map(|finding| finding["status"].clone()).collect())
}

/// Returns whether the session is up, its routes, and how often it was established.
fn metrics(racks: &Racks, node: usize) -> Result<[f64; 3]> {
    let metrics = racks.cluster.metrics(node)?;
    let label = for_rack(node, "router=\"10.1.0.1\"");
    let names = ["xbeat_bgp_session_up", "xbeat_bgp_routes", "xbeat_bgp_sessions_established_total"];
    Ok(names.map(|name| metrics.sum(name, &[&label])))
}

#[test]
fn a_standby_without_a_session_is_reported_and_not_ready() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let holder = racks.start()?;
        let standby = 1 - holder;
        assert_eq!(metrics(racks, holder)?, [1.0, 1.0, 1.0]);
        assert_eq!(metrics(racks, standby)?, [1.0, 0.0, 1.0]);
        let findings = doctor(racks, standby)?;
        ensure!(!findings.is_empty() && findings.iter().all(|status| status == "ok"), "{findings:?}");

        let events = racks.cluster.events(standby)?;
        let from_ns = clock::now_ns();
        racks.fabric.routers[standby].cli("disable xbeat")?;
        events.wait(from_ns, &[("event", "bgp"), ("to", "idle")], TIMEOUT)?;
        clock::wait_until("the standby not to be ready", || Ok(!racks.is_ready(holder, standby)?))?;
        racks.cluster.wait_problem(holder, Code::BgpSessionDown)?;
        racks.cluster.wait_problem(holder, Code::VipNotRoutable)?;
        assert_eq!(metrics(racks, standby)?, [0.0, 0.0, 1.0]);
        ensure!(doctor(racks, standby)?.iter().any(|status| status != "ok"), "doctor finds nothing");
        let refusal =
            racks.cluster.agent(standby)?.cli(&["takeover", "--all"]).err().context("takeover succeeded")?;
        ensure!(format!("{refusal:#}").contains("clients could not reach"), "{refusal:#}");

        racks.fabric.routers[standby].cli("enable xbeat")?;
        events.wait(from_ns, &[("event", "bgp"), ("to", "established")], TIMEOUT)?;
        ensure!(racks.wait_steady()? == holder, "the group moved");
        assert_eq!(metrics(racks, standby)?, [1.0, 0.0, 2.0]);
        clock::wait_until("the problem to clear", || Ok(!has_problem(racks, holder, "bgp_session_down")?))
    })
}

#[test]
fn a_holder_without_a_session_switches_over_once_another_node_has_one() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let holder = racks.start()?;
        let standby = 1 - holder;
        racks.fabric.routers[standby].cli("disable xbeat")?;
        clock::wait_until("the standby not to be ready", || Ok(!racks.is_ready(holder, standby)?))?;
        racks.fabric.routers[holder].cli("disable xbeat")?;
        racks.cluster.wait_problem(standby, Code::VipNotAnnounced)?;
        ensure!(racks.cluster.nodes_with_vip()? == [holder], "the group left the holder");
        racks.fabric.routers[standby].cli("enable xbeat")?;
        racks.wait_served_by(standby)
    })
}

/// Waits until all nodes blame BGP for the last outage, which lasted for the grace period or more.
fn wait_bgp_outage(racks: &Racks, from: usize, to: usize) -> Result<()> {
    const GRACE_MS: u64 = 2000;
    let cause = format!("BGP failed on {}: the router closed the session", NODES[from]);
    for node in 0..NODES.len() {
        let mut last = Value::Null;
        clock::wait_until("the cause and the downtime", || {
            last = racks.cluster.agent(node)?.status()?["groups"][0]["last_move"].take();
            let has_cause = last["why"].as_str().is_some_and(|why| why.starts_with(&cause));
            Ok(has_cause && last["to"] == NODES[to] && last["outage_ms"].as_u64() >= Some(GRACE_MS))
        })
        .with_context(|| format!("node {node}: {last}"))?;
    }
    Ok(())
}

#[test]
fn all_nodes_explain_a_router_outage_with_and_without_a_switchover() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let old = racks.start()?;
        let new = 1 - old;
        racks.fabric.routers[old].cli("disable xbeat")?;
        wait_bgp_outage(racks, old, new)?;
        racks.fabric.routers[new].cli("disable xbeat")?;
        clock::wait_until("the end of the grace period", || {
            Ok(racks.cluster.agent(old)?.status()?["groups"][0]["progress"] == "failed")
        })?;
        racks.fabric.routers[new].cli("enable xbeat")?;
        wait_bgp_outage(racks, new, new)
    })
}

#[test]
fn stopping_the_holders_agent_in_maintenance_is_reported_as_an_outage() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let holder = racks.start()?;
        racks.cluster.agent(holder)?.cli(&["maintenance", "on"])?;
        racks.cluster.agent_mut(holder)?.stop(TIMEOUT)?;
        racks.cluster.wait_problem(1 - holder, Code::GroupNeedsAgent)?;
        racks.cluster.start_agent(holder)?;
        racks.wait_served_by(holder)
    })
}

#[test]
fn check_and_doctor_find_mistakes_that_depend_on_the_machine() -> Result<()> {
    scenario(spec(), Routing { routers: "['10.1.0.1', '10.1.0.2']", ..bird() }, |racks| {
        const IN_SUBNET: &str = "clients there bypass the routers";
        const UNGATED: &str = "has no gate: a hung holder";
        const FOREIGN_HOP: &str = "does not have 10.2.0.2, its `next_hop`";
        racks.cluster.start()?;
        racks.cluster.wait_problem(0, Code::BgpSessionDown)?;
        let report = run(racks, 0, &["doctor", "--json"])?;
        ensure!(report.contains("this machine's own address") && !report.contains(UNGATED), "{report}");
        ensure!(!run(racks, 0, &["check"])?.contains(IN_SUBNET));

        racks.cluster.edit_config(0, |text| {
            text.replace(&VIP.to_string(), "10.1.0.99")
                .replace("[runtime]", "[runtime]\ngate_exclude = ['eth0']")
                .replace("'10.1.0.1'", "{ address = '10.1.0.1', next_hop = '10.2.0.2' }")
        })?;
        for (command, expected) in [(&["doctor", "--json"][..], UNGATED), (&["check"], IN_SUBNET)] {
            let report = run(racks, 0, command)?;
            ensure!(report.contains(expected) && report.contains(FOREIGN_HOP), "{report}");
        }

        const LINKDOWN: &str = "ignore_routes_with_linkdown";
        ensure!(!run(racks, 0, &["doctor", "--json"])?.contains(LINKDOWN), "there is one uplink");
        let host = racks.cluster.host(0)?;
        host.ip("link add eth1 up type veth peer name eth2\naddr add 10.1.1.2/24 dev eth1")?;
        racks.cluster.edit_config(0, |text| text.replace("'10.1.0.2'", "'10.1.1.1'"))?;
        for (value, warns) in [("0", true), ("1", false)] {
            host.sysctl(&format!("ipv4/conf/all/{LINKDOWN}"), value)?;
            let report = run(racks, 0, &["doctor", "--json"])?;
            ensure!(report.contains(LINKDOWN) == warns, "{report}");
        }
        Ok(())
    })
}

/// Runs a command in the node's namespace, and returns all its output, even if it fails.
pub(crate) fn run(racks: &Racks, node: usize, arguments: &[&str]) -> Result<String> {
    let mut command = racks.cluster.host(node)?.command(xbeat_binary()?);
    let output =
        command.args(arguments).arg("--config").arg(racks.cluster.agent(node)?.config_path()).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

fn restart_router(routing: Routing) -> Result<()> {
    scenario(spec(), Routing { bgp: "as = 65100\ngrace = '60s'", ..routing }, |racks| {
        let holder = racks.start()?;
        racks.fabric.routers[holder].kill()?;
        clock::wait_until("the session to end", || Ok(racks.session(holder, 0)?["state"] != "established"))?;
        racks.fabric.routers[holder].start()?;
        ensure!(racks.wait_steady()? == holder, "the group moved within the grace period");
        Ok(())
    })
}

#[test]
fn a_restarted_bird_gets_the_route_again() -> Result<()> {
    restart_router(bird())
}

#[test]
fn a_restarted_frr_gets_the_route_again() -> Result<()> {
    restart_router(frr())
}

#[test]
fn a_wrong_md5_password_is_corrected_by_a_reload() -> Result<()> {
    let routing = Routing { edits: &[("passive;", "passive; password \"sesame\";")], ..bird() };
    scenario(spec(), routing, |racks| {
        let mut files = Vec::new();
        for (node, password) in ["sesame\n", "barley\n", "sesame\n"].into_iter().enumerate() {
            let file = racks.cluster.agent(node)?.directory().join("bgp-password");
            fs::write(&file, password)?;
            fs::set_permissions(&file, Permissions::from_mode(0o600))?;
            let section = format!("[bgp]\npassword_file = '{}'", file.display());
            racks.cluster.edit_config(node, |text| text.replace("[bgp]", &section))?;
            racks.cluster.start_agent(node)?;
            files.push(file);
        }
        racks.wait_served_by(0)?;
        let beta = racks.cluster.agent(1)?;
        beta.wait_listening()?;
        racks.cluster.wait_problem(1, Code::BgpSessionDown)?;
        ensure!(racks.session(1, 0)?["established_count"] == 0, "the wrong password was accepted");
        ensure!(
            !beta.has_logged("barley") && !beta.status()?.to_string().contains("barley"),
            "the password leaked"
        );
        fs::write(&files[1], "sesame\n")?;
        ensure!(has_problem(racks, 1, "file_not_reloaded")?, "the new password is not reported");
        beta.cli(&["reload"])?;
        ensure!(!has_problem(racks, 1, "file_not_reloaded")?, "the reload went unnoticed");
        racks.wait_steady()?;
        fs::remove_file(&files[1])?;
        racks.cluster.wait_problem(0, Code::FileInvalid).map(drop)
    })
}

#[test]
fn probes_reveal_that_a_router_has_begun_to_filter_the_route() -> Result<()> {
    let group = format!("[[group.check]]\ntype = 'tcp'\naddress = '127.0.0.1:{PORT}'\n");
    scenario(Spec { group, time_scale: 20, ..spec() }, bird(), |racks| {
        let _services = SERVERS.map(|node| Service::start(racks.cluster.host(node)?, [0; 4].into()));
        let holder = racks.start()?;
        // A node that has never reached the port reports nothing. Its own health check does not count.
        let standby = racks.cluster.host(1 - holder)?;
        standby.nft(&format!(
            "table ip probes {{ chain input {{ type filter hook input priority 0; ip saddr {VIP} tcp sport {PORT} counter; }}; }}"
        ))?;
        clock::wait_until("an answered probe", || {
            let listed = standby.command("nft").args(["list", "table", "ip", "probes"]).output()?;
            Ok(!String::from_utf8(listed.stdout)?.contains("packets 0 "))
        })?;
        let file = racks.cluster.scratch().root().join("filtering.conf");
        fs::write(
            &file,
            for_rack(holder, guide_block("bird")?).replace("import filter vips4", "import none"),
        )?;
        racks.fabric.routers[holder].cli(&format!("configure \"{}\"", file.display()))?;
        racks.cluster.wait_problem(holder, Code::PortUnreachable)?;
        ensure!(racks.session(holder, 0)?["established_count"] == 1, "the route refresh reset the session");
        Ok(())
    })
}

/// The router holds the route back, as it does with an advertisement interval or route dampening.
#[test]
fn the_downtime_of_a_switchover_includes_the_wait_for_the_route() -> Result<()> {
    const HELD_BACK_MS: u64 = 3000;
    scenario(spec(), bird(), |racks| {
        let new = racks.start()?;
        let old = 1 - new;
        // A node counts an unanswered probe only if it has had an answer before.
        run(racks, old, &["takeover", "--all"])?;
        racks.wait_served_by(old)?;
        run(racks, new, &["takeover", "--all"])?;
        racks.wait_served_by(new)?;
        run(racks, old, &["takeover", "--all"])?;
        racks.wait_steady()?;

        let file = racks.cluster.scratch().root().join("filtering.conf");
        let configure = |filter| -> Result<String> {
            fs::write(&file, for_rack(new, guide_block("bird")?).replace("import filter vips4", filter))?;
            racks.fabric.routers[new].cli(&format!("configure \"{}\"", file.display()))
        };
        let wait_downtime = |node: usize, accuracy: &str| {
            clock::wait_for(&format!("a downtime that is {accuracy}"), TIMEOUT, || {
                let last = racks.cluster.agent(node)?.status()?["groups"][0]["last_move"].take();
                let is_marked = last["to"] == NODES[new] && last["outage_accuracy"] == accuracy;
                Ok(last["outage_ms"].as_u64().filter(|ms| is_marked && *ms >= HELD_BACK_MS))
            })
        };
        configure("import none")?;
        let from_ns = clock::now_ns();
        run(racks, new, &["takeover", "--all"])?;
        wait_downtime(new, "at_least")?;
        configure("import filter vips4")?;
        racks.wait_served_by(new)?;
        let gaps = racks.clients().filter_map(|client| client.longest_gap(from_ns));
        let waited = gaps.map(|gap| gap.ms()).fold(0.0, f64::max);
        for (node, name) in NODES.iter().enumerate() {
            let reported = wait_downtime(node, "measured")? as f64;
            println!("clients waited {waited:.0} ms, and {name} reports {reported} ms");
            // A probe waits for an eighth of the time so far.
            ensure!((reported - waited).abs() < waited / 4.0, "{reported} ms, not {waited} ms");
        }
        Ok(())
    })
}

#[test]
fn pings_and_doctor_reveal_a_holder_without_a_route_back() -> Result<()> {
    let spec = Spec { addresses: vec![VIP_6], time_scale: 20, ..spec() };
    scenario(spec, bird(), |racks| {
        const NO_DEFAULT: &str = "there is no ipv6 default route";
        let holder = racks.start()?;
        let standby = racks.cluster.host(1 - holder)?;
        clock::wait_until("an answered ping", || {
            let counters =
                standby.command("grep").args(["Icmp6InEchoReplies", "/proc/net/snmp6"]).output()?;
            Ok(String::from_utf8(counters.stdout)?
                .split_whitespace()
                .nth(1)
                .is_some_and(|count| count != "0"))
        })?;
        ensure!(!run(racks, holder, &["doctor"])?.contains(NO_DEFAULT));
        racks.cluster.host(holder)?.ip("route del ::/0")?;
        racks.cluster.wait_problem(holder, Code::VipUnreachable)?;
        let report = run(racks, holder, &["doctor", "--json"])?;
        ensure!(report.contains(NO_DEFAULT), "{report}");
        Ok(())
    })
}

fn restart_servers(racks: &Racks, holder: usize) -> Result<()> {
    for node in SERVERS {
        racks.cluster.agent(node)?.cli(&["restart"])?;
        ensure!(racks.wait_steady()? == holder, "the restart moved the group");
    }
    Ok(())
}

#[test]
fn an_upgrade_a_reload_and_a_rollback_keep_the_session() -> Result<()> {
    scenario(spec(), Routing { bgp: "as = 65100\nhold_time = '600s'", ..bird() }, |racks| {
        let binary = racks.cluster.scratch().root().join("xbeat");
        replace_binary(&binary, &fs::read(last_release()?)?)?;
        for node in SERVERS {
            racks.cluster.agent_mut(node)?.set_binary(&binary);
        }
        let holder = racks.start()?;
        let routers = &racks.fabric.routers;
        let views = [RouterView::new(&routers[0], 0)?, RouterView::new(&routers[1], 1)?];
        let from_ns = clock::now_ns();

        upgrade_binary(&binary)?;
        restart_servers(racks, holder).context("upgrade")?;
        let added = format!("routed = true\n[[group.resource]]\naddress = '{VIP_6}'\nrouted = true");
        for node in 0..3 {
            racks.cluster.edit_config(node, |text| text.replace("routed = true", &added))?;
            racks.cluster.agent(node)?.cli(&["reload"])?;
        }
        clock::wait_until("the added route", || racks.fabric.has_route(VIP_6))?;
        replace_binary(&binary, &fs::read(last_release()?)?)?;
        restart_servers(racks, holder).context("rollback")?;
        upgrade_binary(&binary)?;
        restart_servers(racks, holder).context("second upgrade")?;
        racks.clients().try_for_each(|client| client.expect_no_loss(from_ns))?;
        for node in SERVERS {
            views[node].expect_unchanged(&routers[node], node)?;
            ensure!(racks.session(node, 0)?["established_count"] == 1, "{}", racks.session(node, 0)?);
        }

        racks.cluster.agent(holder)?.kill()?;
        clock::wait_until("the session to close", || {
            Ok(routers[holder].connection(node_address(holder))?.is_none())
        })
    })
}

#[test]
fn systemctl_restart_keeps_the_session_and_the_probe_port_and_a_crash_closes_them() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = Machines::boot_with([None; 3], Some(bird()))?;
    restart_under_systemd(&machines).inspect_err(|_| machines.print_logs(60))
}

fn restart_under_systemd(machines: &Machines) -> Result<()> {
    // Neither the hold timer nor a new agent may close the session of a crashed one.
    let config = guide_block("toml")?.replace("[bgp]", "[bgp]\nhold_time = '600s'");
    let config = config.replace("[[group]]", &format!("[[group]]\nprobe_port = {}", probe_port::PORT));
    for node in 0..NODES.len() {
        let machine = machines.get(node)?;
        machine.write("/etc/systemd/system/xbeat.service.d/slow.conf", "[Service]\nRestartSec=1h\n")?;
        install(machine, &config)?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    let holder = wait_announcer(machines)?;
    let machine = machines.get(holder)?;
    let router = &machines.fabric().context("no routers")?.routers[holder];
    let view = RouterView::new(router, holder)?;
    let probed = (node_address(holder), probe_port::PORT).into();
    let balancer = &router.netns;
    balancer.run(|| clock::wait_until("the probe port", || Ok(tcp_probe(probed).is_ok())))?;
    for _ in 0..2 {
        probe_during(balancer, || http_probe(probed), || machine.exec(&["systemctl", "restart", "xbeat"]))?;
        ensure!(wait_announcer(machines)? == holder, "the restart moved the group");
        view.expect_unchanged(router, holder)?;
    }
    ensure!(router.kernel_route(VIP)?.contains("dev rack"), "the route is gone");
    machine.signal("xbeat", Signal::SIGKILL)?;
    balancer.run(|| {
        clock::wait_until("the port to close", || Ok(tcp_probe(probed) == Err(ErrorKind::ConnectionRefused)))
    })?;
    clock::wait_until("the session to close", || Ok(router.connection(node_address(holder))?.is_none()))
}

/// Returns the node that announces a route, once the other one is ready.
fn wait_announcer(machines: &Machines) -> Result<usize> {
    clock::wait_for("a route and a standby", TIMEOUT, || {
        for node in SERVERS {
            let status = machines.get(node)?.status();
            if status["bgp"][0]["routes"][0].is_object() && status["groups"][0]["ready"][0] == NODES[1 - node]
            {
                return Ok(Some(node));
            }
        }
        Ok(None)
    })
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(HEADER_LEN + body.len()).unwrap();
    [&MARKER[..], &length.to_be_bytes(), &[kind], body].concat()
}

/// Accepts the holder's next connection to the mock router, and establishes the session.
fn establish(racks: &Racks, holder: usize, listener: &TcpListener) -> Result<TcpStream> {
    let (mut stream, _) = clock::wait_for("a connection", TIMEOUT, || Ok(listener.accept().ok()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    // Version, AS, hold time, router ID, and no optional parameters.
    let open = [&[4][..], &65_009_u16.to_be_bytes(), &600_u16.to_be_bytes(), &[10, 9, 9, 9], &[0]].concat();
    stream.write_all(&[message(OPEN, &open), message(KEEPALIVE, &[])].concat())?;
    clock::wait_until("the mock's session", || Ok(racks.session(holder, 1)?["state"] == "established"))?;
    Ok(stream)
}

#[test]
fn a_broken_router_ends_only_its_own_session() -> Result<()> {
    let routers = "['10.1.0.1', { address = '10.0.1.1', port = 1179 }]";
    scenario(spec(), Routing { routers, ..bird() }, |racks| {
        // The bid stays raised, because the standby cannot know which routes its unreachable router has.
        let holder = racks.cluster.start()?;
        clock::wait_until("the route on all routers", || racks.fabric.has_route(VIP))?;
        racks.wait_served_by(holder)?;
        let listener =
            racks.fabric.spine.netns.run(|| Ok(TcpListener::bind(for_rack(holder, "10.0.1.1:1179"))?))?;
        listener.set_nonblocking(true)?;
        let router = &racks.fabric.routers[holder];
        let view = RouterView::new(router, holder)?;
        let from_ns = clock::now_ns();

        let endless = [&MARKER[..], &u16::MAX.to_be_bytes(), &[UPDATE]].concat();
        for start in [&b"HTTP/1.1 400 Bad Request\r\n"[..], &endless] {
            let mut stream = establish(racks, holder, &listener)?;
            stream.write_all(start)?;
            let error = clock::wait_for("the agent to disconnect", TIMEOUT, || {
                Ok(stream.write_all(&[0; 4096]).err())
            })?;
            ensure!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
            clock::wait_until("the error in status", || Ok(racks.session(holder, 1)?["error"].is_string()))?;
        }
        view.expect_unchanged(router, holder)?;
        racks.clients().try_for_each(|client| client.expect_no_loss(from_ns))?;

        // Valid messages without end must not starve the other session: its withdrawal still goes out.
        let stream = establish(racks, holder, &listener)?;
        std::thread::scope(|scope| {
            scope.spawn(|| flood(&stream));
            let withdrawn = racks.cluster.move_all_to(1 - holder).and_then(|()| {
                clock::wait_until("the withdrawal", || {
                    Ok(RouterView::new(router, holder)?.withdrawals != view.withdrawals)
                })
            });
            // The agent may have closed the connection already.
            let _ = stream.shutdown(std::net::Shutdown::Both);
            withdrawn
        })?;
        racks.wait_served_by(1 - holder)
    })
}

/// Sends empty UPDATEs until the connection ends.
fn flood(mut stream: &TcpStream) -> io::Result<()> {
    let updates = message(UPDATE, &[0; 4]).repeat(1000);
    loop {
        stream.write_all(&updates)?;
    }
}
