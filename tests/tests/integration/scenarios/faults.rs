//! The faults, their repairs, and the downtime that the manual states for each: see "Downtime by type of
//! failure" in docs/failover.md. A fault hits the holder unless its name says otherwise.

use std::time::Duration;

use agent_tests::lab::machines::SERVERS;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::routed::for_rack;
use agent_tests::lab::{Port, clock};
use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;

use super::keepalived::MINOR_FAULT;
use super::manual::{CHECK_INTERVAL, DEADTIME, KEEPALIVE};
use super::setups::{Access, Service, Setup};
use super::testbed::{Product, Testbed, front_port};

/// Time within which every node reports a fault that one of them observes directly.
const REPORTED: Duration = Duration::from_secs(15);
/// The same for a fault that only the reachability probes observe.
pub(super) const PROBED: Duration = Duration::from_secs(60);
/// Time within which a check fails or passes again, with the default `fall` and `rise`.
pub(super) const CHECK_TIME: Duration = CHECK_INTERVAL.saturating_mul(2);
/// Time that a managed service gets to return on the same node.
const LOCAL_RESTART: Duration = Duration::from_secs(6);
/// The default `retrans_time_ms`.
const ARP_RETRY: Duration = Duration::from_secs(1);
const DROP_IN: &str = "fault.conf";

pub(super) type Action = fn(&mut Testbed<'_>) -> Result<()>;

pub(super) struct Fault {
    /// `None` if nothing happens.
    pub(super) inject: Option<Action>,
    /// `None` if the fault ends by itself.
    pub(super) repair: Option<Action>,
    /// Returns the downtime without the start of the services, or `None` if not even a connection may break.
    pub(super) downtime: fn(&Setup) -> Option<Duration>,
    /// Set if the repair may cause a switchover even without `auto_failback`.
    pub(super) switches_back: bool,
    /// Set if the group moves for a planned reason, so that it may drain.
    pub(super) is_planned: bool,
    /// Time without service after which no node may say that clients are served.
    pub(super) detection: Duration,
}

pub(super) fn none() -> Fault {
    Fault {
        inject: None,
        repair: None,
        downtime: |_| None,
        switches_back: false,
        is_planned: false,
        detection: REPORTED,
    }
}

pub(super) fn power_loss() -> Fault {
    Fault {
        inject: Some(|bed| bed.power_off(bed.holder)),
        repair: Some(|bed| bed.power_on()),
        downtime: |_| Some(DEADTIME),
        ..none()
    }
}

pub(super) fn standby_lost() -> Fault {
    Fault {
        inject: Some(|bed| bed.power_off(bed.standby())),
        // Synchronous commits wait until the replica has left the sync set.
        downtime: |setup| (setup.service == Service::Postgresql).then_some(DEADTIME),
        ..power_loss()
    }
}

pub(super) fn majority_lost() -> Fault {
    Fault {
        inject: Some(|bed| {
            let holder = bed.holder;
            (0..bed.nodes).filter(|node| *node != holder).try_for_each(|node| bed.power_off(node))
        }),
        ..power_loss()
    }
}

/// systemd restarts the agent.
pub(super) fn agent_crashed() -> Fault {
    Fault {
        inject: Some(|bed| bed.signal(bed.holder, Signal::SIGKILL)),
        downtime: |setup| {
            let kernel_serves = setup.access == Access::Vip && !setup.service.is_managed();
            Some(if kernel_serves { KEEPALIVE } else { DEADTIME })
        },
        ..none()
    }
}

/// The agent stays dead until the repair.
pub(super) fn agent_killed() -> Fault {
    Fault {
        inject: Some(|bed| {
            override_unit(bed, "Restart=no")?;
            bed.signal(bed.holder, Signal::SIGKILL)
        }),
        repair: Some(|bed| {
            override_unit(bed, "")?;
            systemctl(bed, bed.holder, "start")
        }),
        ..agent_crashed()
    }
}

pub(super) fn agent_hung() -> Fault {
    Fault {
        inject: Some(|bed| {
            bed.hung = Some(bed.holder);
            bed.signal(bed.holder, Signal::SIGSTOP)
        }),
        repair: Some(|bed| {
            bed.hung = None;
            bed.signal(bed.holder, Signal::SIGCONT)
        }),
        downtime: |setup| Some(if setup.service.is_managed() { DEADTIME } else { KEEPALIVE }),
        ..none()
    }
}

pub(super) fn carrier_lost() -> Fault {
    Fault {
        inject: Some(|bed| bed.machines.network().cut(front_port(bed.holder))),
        repair: Some(|bed| reconnect(bed, bed.gateway)),
        downtime: |setup| {
            // A standby that cannot receive the release must wait until its promise expires.
            let is_quick =
                setup.has_second_link && !setup.has_uneven_links && setup.service != Service::Postgresql;
            Some(if is_quick { Duration::ZERO } else { DEADTIME })
        },
        ..none()
    }
}

/// After the repair, the node reaches the gateway a moment before its peer.
pub(super) fn carrier_gateway_first() -> Fault {
    Fault { repair: Some(|bed| reconnect(bed, front_port(bed.standby()))), ..carrier_lost() }
}

/// The clients' network fails beyond the port, so the carrier stays up.
pub(super) fn link_dead() -> Fault {
    Fault {
        inject: Some(|bed| drop_frames(bed, front_port(bed.holder), "")),
        repair: carrier_lost().repair,
        downtime: |setup| Some(if setup.has_second_link { DEADTIME * 2 } else { DEADTIME }),
        detection: PROBED,
        ..none()
    }
}

/// The holder is left alone with the clients and the gateway.
pub(super) fn trunk_dead() -> Fault {
    Fault {
        inject: Some(|bed| cut_trunk(bed, bed.holder)),
        repair: Some(|bed| bed.cut_off(&[])),
        downtime: |_| None,
        ..link_dead()
    }
}

/// The standby is left alone with the clients and the gateway.
pub(super) fn trunk_dead_far_side() -> Fault {
    Fault {
        inject: Some(|bed| cut_trunk(bed, bed.standby())),
        downtime: link_dead().downtime,
        ..trunk_dead()
    }
}

pub(super) fn second_link_dead() -> Fault {
    Fault {
        inject: Some(|bed| drop_frames(bed, Port { host: bed.holder, bridge: 1 }, "")),
        repair: link_dead().repair,
        ..none()
    }
}

/// The port loses 30 % each way. With a witness, ARP is spared, since losing it would end in a failover now and
/// then. A pair needs it as evidence.
pub(super) fn lossy_port() -> Fault {
    Fault {
        inject: Some(|bed| {
            let frames = if bed.setup.has_witness { "ether type ip" } else { "" };
            drop_frames(bed, front_port(bed.holder), &format!("{frames} numgen random mod 100 < 30"))
        }),
        downtime: |_| Some(Duration::from_secs(15)),
        ..link_dead()
    }
}

/// The holder loses the other nodes, while clients reach them all.
pub(super) fn partition() -> Fault {
    Fault {
        inject: Some(|bed| bed.machines.isolate(bed.holder).map(drop)),
        repair: Some(|bed| bed.machines.rejoin()),
        ..link_dead()
    }
}

/// The clients are in the nodes' subnet, and do not need the gateway.
pub(super) fn gateway_down() -> Fault {
    Fault {
        inject: Some(|bed| bed.machines.network().cut(bed.gateway)),
        repair: Some(|bed| bed.machines.network().heal(bed.gateway)),
        ..none()
    }
}

/// The gateway fails while the standby is stopped.
pub(super) fn gateway_down_alone() -> Fault {
    Fault {
        inject: Some(|bed| {
            systemctl(bed, bed.standby(), "stop")?;
            bed.machines.network().cut(bed.gateway)
        }),
        repair: Some(|bed| {
            bed.machines.network().heal(bed.gateway)?;
            systemctl(bed, bed.standby(), "start")
        }),
        ..none()
    }
}

/// The holder's router is unplugged from the spine.
pub(super) fn rack_cut_off() -> Fault {
    Fault {
        inject: Some(|bed| router(bed)?.ip("link set uplink down")),
        repair: Some(|bed| {
            router(bed)?.ip(&for_rack(bed.holder, "link set uplink up\nroute add default via 10.0.1.1"))?;
            restart_uplink_session(bed)
        }),
        ..link_dead()
    }
}

/// The holder's router falls silent, while its neighbors keep their carrier and their session.
pub(super) fn router_frozen() -> Fault {
    Fault { inject: Some(freeze_router), repair: Some(thaw_router), ..link_dead() }
}

/// The holder falls silent with its router.
pub(super) fn rack_dead() -> Fault {
    Fault {
        inject: Some(|bed| freeze_router(bed).and_then(|()| bed.power_off(bed.holder))),
        repair: Some(|bed| thaw_router(bed).and_then(|()| bed.power_on())),
        ..link_dead()
    }
}

/// The service can be restarted in place.
pub(super) fn service_crashed() -> Fault {
    Fault { inject: Some(|bed| kill_service(bed, bed.holder)), downtime: |_| Some(Duration::ZERO), ..none() }
}

/// The service dies, and a mistake in its configuration keeps it from starting.
pub(super) fn service_dead() -> Fault {
    Fault {
        inject: Some(|bed| break_service(bed, bed.holder)),
        repair: Some(|bed| fix_service(bed, bed.holder)),
        downtime: |setup| Some(if setup.service.is_managed() { LOCAL_RESTART } else { CHECK_TIME }),
        ..none()
    }
}

pub(super) fn service_dead_everywhere() -> Fault {
    Fault {
        inject: Some(|bed| {
            [bed.standby(), bed.holder].into_iter().try_for_each(|node| break_service(bed, node))
        }),
        repair: Some(|bed| SERVERS.into_iter().try_for_each(|node| fix_service(bed, node))),
        ..service_dead()
    }
}

/// A minor check fails on both nodes, and then the holder's service dies.
pub(super) fn two_checks_fail() -> Fault {
    Fault {
        inject: Some(|bed| {
            // The standby goes first, so that the holder never ranks below it.
            for node in [bed.standby(), bed.holder] {
                bed.machines.get(node)?.write(MINOR_FAULT, "")?;
                clock::pause(CHECK_TIME + CHECK_INTERVAL)?;
            }
            break_service(bed, bed.holder)
        }),
        repair: Some(|bed| {
            fix_service(bed, bed.holder)?;
            bed.on_servers(&format!("rm {MINOR_FAULT}"))
        }),
        ..service_dead()
    }
}

pub(super) fn switchover() -> Fault {
    Fault {
        inject: Some(|bed| match bed.product {
            Product::Xbeat => bed.sh(bed.holder, &format!("xbeat standby {}", bed.setup.group())),
            Product::Keepalived => systemctl(bed, bed.holder, "stop"),
        }),
        repair: Some(|bed| match bed.product {
            Product::Xbeat => bed.sh(bed.holder, &format!("xbeat takeover {}", bed.setup.group())),
            Product::Keepalived => systemctl(bed, bed.holder, "start"),
        }),
        downtime: planned_downtime,
        switches_back: true,
        is_planned: true,
        ..none()
    }
}

fn planned_downtime(setup: &Setup) -> Option<Duration> {
    setup.drain.is_none().then_some(Duration::ZERO)
}

pub(super) fn reboot() -> Fault {
    Fault { inject: Some(shut_down), downtime: planned_downtime, is_planned: true, ..power_loss() }
}

/// The agent is slow to stop. Without a stop order, the service is gone long before the VIP moves.
pub(super) fn slow_reboot() -> Fault {
    Fault {
        inject: Some(|bed| {
            // xbeat has this order from the manual.
            let order = format!("[Unit]\nAfter={}.service", bed.setup.service.unit_and_file().0);
            let order = if bed.product == Product::Keepalived { &order } else { "" };
            override_unit(bed, &format!("ExecStop=/bin/sleep {}\n{order}", CHECK_TIME.as_secs()))?;
            shut_down(bed)
        }),
        ..reboot()
    }
}

/// Each agent is restarted, in both ways.
pub(super) fn restarts() -> Fault {
    Fault {
        inject: Some(|bed| {
            for node in 0..bed.nodes {
                systemctl(bed, node, "restart")?;
                clock::pause(DEADTIME)?;
                if bed.product == Product::Xbeat {
                    bed.sh(node, "xbeat restart; systemctl restart xbeat-executor")?;
                }
            }
            Ok(())
        }),
        ..none()
    }
}

fn systemctl(bed: &Testbed<'_>, node: usize, verb: &str) -> Result<()> {
    bed.sh(node, &format!("systemctl {verb} {}", bed.unit()))
}

/// Adds settings to the holder's unit, until the next call or boot.
fn override_unit(bed: &Testbed<'_>, settings: &str) -> Result<()> {
    let file = format!("/run/systemd/system/{}.service.d/{DROP_IN}", bed.unit());
    bed.machines.get(bed.holder)?.write(&file, &format!("[Service]\n{settings}\n"))?;
    bed.sh(bed.holder, "systemctl daemon-reload")
}

fn shut_down(bed: &mut Testbed<'_>) -> Result<()> {
    bed.sh(bed.holder, "systemctl start --no-block --job-mode=replace-irreversibly reboot.target")?;
    clock::wait_until("the shutdown", || Ok(!bed.machines.is_on(bed.holder)))?;
    bed.power_off(bed.holder)
}

/// Drops the frames from and to a port that match an nft expression.
fn drop_frames(bed: &Testbed<'_>, port: Port, expression: &str) -> Result<()> {
    let [from, to] = ["iifname", "oifname"].map(|side| format!("{side} {} {expression} drop", port.name()));
    bed.machines.network().filter(&[&from, &to])
}

/// Separates all nodes but `near` from the clients' switch.
fn cut_trunk(bed: &Testbed<'_>, near: usize) -> Result<()> {
    bed.cut_off(&[(0..bed.nodes).filter(|node| *node != near).map(front_port).collect()])
}

/// Repairs the holder's port in a fixed order: the carrier, the standby, and the host at `last`. Otherwise the
/// order would depend on the next heartbeat and on ARP's retries, and so would the verdict for a pair.
fn reconnect(bed: &Testbed<'_>, last: Port) -> Result<()> {
    let network = bed.machines.network();
    let [standby, last] = [front_port(bed.standby()), last].map(|other| {
        let ports = format!("{{ {}, {} }}", front_port(bed.holder).name(), other.name());
        format!("iifname {ports} oifname {ports} ether type ip drop")
    });
    network.filter(&[&standby, &last])?;
    network.heal(front_port(bed.holder))?;
    clock::pause(DEADTIME / 4)?;
    network.filter(&[&last])?;
    clock::pause(ARP_RETRY + DEADTIME / 4)?;
    bed.machines.rejoin()
}

fn freeze_router(bed: &mut Testbed<'_>) -> Result<()> {
    ["postrouting", "prerouting"].into_iter().try_for_each(|hook| {
        router(bed)?.nft(&format!(
            "table inet dead {{ chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}; }}"
        ))
    })
}

fn thaw_router(bed: &mut Testbed<'_>) -> Result<()> {
    router(bed)?.nft("delete table inet dead")?;
    restart_uplink_session(bed)
}

/// Restarts the session between the holder's router and the spine, which BIRD would delay by minutes.
fn restart_uplink_session(bed: &Testbed<'_>) -> Result<()> {
    let fabric = bed.machines.fabric().context("this setup has no racks")?;
    fabric.routers[bed.holder].cli("restart spine")?;
    fabric.spine.cli(&format!("restart bgp{}", bed.holder + 1)).map(drop)
}

fn router<'b>(bed: &'b Testbed<'_>) -> Result<&'b Netns> {
    Ok(&bed.machines.fabric().context("this setup has no racks")?.routers[bed.holder].netns)
}

fn kill_service(bed: &Testbed<'_>, node: usize) -> Result<()> {
    bed.sh(node, &format!("systemctl kill --signal KILL '{}'", bed.setup.service.unit_and_file().0))
}

pub(super) fn break_service(bed: &Testbed<'_>, node: usize) -> Result<()> {
    bed.sh(node, &format!("sed -i '1i mistake' {}", bed.setup.service.unit_and_file().1))?;
    let is_running = node == bed.holder || !bed.setup.service.is_managed();
    if is_running { kill_service(bed, node) } else { Ok(()) }
}

pub(super) fn fix_service(bed: &Testbed<'_>, node: usize) -> Result<()> {
    let (unit, file) = bed.setup.service.unit_and_file();
    bed.sh(node, &format!("sed -i 1d {file}"))?;
    if bed.setup.service.is_managed() {
        bed.sh(node, &format!("xbeat cleanup {}", bed.setup.group()))
    } else {
        bed.sh(node, &format!("systemctl reset-failed; systemctl start {unit}"))
    }
}
