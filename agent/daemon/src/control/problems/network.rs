//! Detects problems of this node's interfaces, addresses and serial lines.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_api::states::Word::{Known, Other};
use agent_api::states::{InterfaceState, LineState};
use agent_api::status::{InterfaceStatus, Status};
use agent_config::ports;
use agent_config::settings::{Settings, XdpSetting};
use agent_core::Instant;
use agent_core::config::GateKind;
use nix::errno::Errno;
use nix::net::if_::if_indextoname;

use crate::channels::stats::Stats;
use crate::channels::thread_events::AddressGuard;

/// Time for which a heartbeat that arrived on the wrong interface stays reported.
const REROUTED_RETENTION: Duration = Duration::from_secs(10);

/// Returns the problem of a link on which sending fails with `errno`.
pub(in crate::control) fn send_refused(errno: i32, link: String, port: Option<u16>) -> Details {
    let error = io::Error::from_raw_os_error(errno);
    if error.kind() == io::ErrorKind::PermissionDenied {
        Details::HeartbeatsBlocked { link, port: port.map(u64::from) }
    } else {
        Details::HeartbeatsNotSent { link, error: error.to_string() }
    }
}

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found: Vec<Problem> = status.interfaces.iter().flat_map(check_interface).collect();
    let lost = status.lines.iter().filter(|line| line.state == Known(LineState::Lost));
    found.extend(lost.map(|line| Details::SerialLineLost { device: line.device.clone() }.into()));
    found.into_iter().map(|problem| problem.on(&status.node)).collect()
}

/// Returns the problems that the links thread and the realtime thread record in their counters.
pub(in crate::control) fn from_stats(stats: &Stats, settings: &Settings, now: Instant) -> Vec<Details> {
    let mut found = Vec::new();
    let count = u64::from(stats.ungated.load(Relaxed));
    if count > 0 {
        found.push(Details::GateIncomplete { interface: interface_name(&stats.ungated_index), count });
    }
    for ((link, at), index) in settings.links.iter().zip(&stats.rerouted_ns).zip(&stats.rerouted_index) {
        let at = Instant(at.load(Relaxed));
        if at != Instant::ZERO && now.since(at) < REROUTED_RETENTION {
            found.push(Details::HeartbeatsRerouted {
                link: settings.link_name(link.id),
                interface: interface_name(index),
            });
        }
    }
    found
}

/// Returns a problem if this node lacks a gate that the configuration asks for. A node with nothing to guard
/// reports its gate as in the kernel.
pub(in crate::control) fn gate(settings: &Settings, status: &Status) -> Option<Problem> {
    let is_wanted = settings.runtime.xdp != XdpSetting::Off;
    (is_wanted && status.gate != Known(GateKind::Kernel))
        .then(|| Details::GateUnavailable {}.on(&status.node))
}

/// Returns a problem for each probe port that this node cannot open.
pub(in crate::control) fn probe_ports(stats: &Stats, settings: &Settings, status: &Status) -> Vec<Problem> {
    let problems = ports::own_probe_ports(settings).filter_map(|(id, port)| {
        let errno =
            i32::try_from(stats.probe_port_errors.get(id).load(Relaxed)).ok().filter(|errno| *errno != 0)?;
        let name = &settings.groups.get(id.index())?.name;
        let group = status.groups.iter().find(|group| group.name == *name)?;
        let port = u64::from(port);
        let error = Errno::from_raw(errno).desc().to_owned();
        let details = if group.holder.as_ref() == Some(&status.node) {
            Details::ProbePortUnanswered { port, error }
        } else {
            Details::ProbePortUnavailable { port, error }
        };
        Some(details.on(&status.node).in_group(name))
    });
    problems.collect()
}

fn interface_name(index: &AtomicU32) -> String {
    if_indextoname(index.load(Relaxed)).map_or_default(|name| name.to_string_lossy().into_owned())
}

fn check_interface(status: &InterfaceStatus) -> Vec<Problem> {
    let interface = status.name.clone();
    let mut found = Vec::new();
    let is_gone = status.state == Known(InterfaceState::Gone);
    if !is_gone && status.gate.as_deref() == AddressGuard::Missing.label() {
        found.push(Details::GateMissing { interface: interface.clone() }.into());
    }
    if status.ingress_qdisc && status.gate.is_some() {
        found.push(Details::IngressQdisc { interface: interface.clone() }.into());
    }
    let down = Problem::from(match status.state {
        Known(InterfaceState::Up) => return found,
        // An interface that was never found has its configured address as its name.
        Known(InterfaceState::Gone) if interface.parse::<IpAddr>().is_ok() => {
            Details::NetworkMissing { address: interface }
        }
        Known(InterfaceState::Gone) => Details::InterfaceMissing { interface },
        Known(InterfaceState::Down) if status.is_admin_down => Details::InterfaceDown { interface },
        Known(InterfaceState::Down) | Other(_) => Details::InterfaceNoCarrier { interface },
    });
    found.push(if status.carries_heartbeats { down.mute() } else { down });
    found
}

/// Returns whether a local fault prevents this node from using the link.
pub(super) fn is_unusable(link: &str, status: &Status) -> bool {
    let mut up = status.interfaces.iter().filter(|interface| interface.state == Known(InterfaceState::Up));
    let has_interface = up.any(|interface| interface.links.iter().any(|usable| usable == link));
    let has_line = status.lines.iter().any(|line| line.link == link && line.state == Known(LineState::Open));
    status.send_failures.contains_key(link) || !(has_interface || has_line)
}

/// Returns whether this node can use none of its links, in which case missing heartbeats do not indicate a
/// fault of its peers.
pub(super) fn is_isolated(status: &Status) -> bool {
    status.nodes.iter().flat_map(|node| &node.links).all(|link| is_unusable(&link.link, status))
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;
    use agent_api::status::LineStatus;

    use super::*;
    use crate::control::problems::testing::{assert_first, assert_raised, diagnose, healthy, kill};

    #[test]
    fn each_fault_is_reported_as_the_top_problem() {
        assert_raised(&[
            (
                |status| {
                    status.interfaces[0].state = Known(InterfaceState::Gone);
                    status.interfaces[0].name = "fd00::9".to_owned();
                },
                Code::NetworkMissing,
                "in the subnet of fd00::9",
            ),
            (
                |status| status.interfaces[0].state = Known(InterfaceState::Gone),
                Code::InterfaceMissing,
                "eth0 does not exist",
            ),
            (
                |status| status.interfaces[0].state = Known(InterfaceState::Down),
                Code::InterfaceNoCarrier,
                "has no carrier",
            ),
            (
                |status| {
                    status.interfaces[0].state = Known(InterfaceState::Down);
                    status.interfaces[0].is_admin_down = true;
                },
                Code::InterfaceDown,
                "Run `ip link set eth0 up` on alpha.",
            ),
            (
                |status| status.interfaces[0].gate = Some("missing".to_owned()),
                Code::GateMissing,
                "cannot attach the gate to eth0",
            ),
            (|status| status.interfaces[0].ingress_qdisc = true, Code::IngressQdisc, "clsact"),
            (
                |status| {
                    let [device, link] = ["/dev/ttyS0", "serial"].map(str::to_owned);
                    status.lines.push(LineStatus { device, link, state: Known(LineState::Lost) });
                },
                Code::SerialLineLost,
                "/dev/ttyS0 is unavailable",
            ),
        ]);
    }

    #[test]
    fn a_node_that_cannot_send_blames_neither_its_peers_nor_their_firewalls() {
        let no_address =
            Details::NodeAddressMissing { interface: "eth0".to_owned(), address: "10.0.0.1".to_owned() };
        let refused = |errno| send_refused(errno, "ucast:eth0".to_owned(), Some(694));
        for (fault, code, text) in [
            (no_address, Code::NodeAddressMissing, "alpha has lost its IP address 10.0.0.1 on eth0"),
            (refused(libc::EPERM), Code::HeartbeatsBlocked, "(UDP port 694)"),
            (refused(libc::ENETUNREACH), Code::HeartbeatsNotSent, "unreachable"),
        ] {
            let mut status = healthy();
            status.quorum = false;
            status.groups[0].holder = None;
            status.nodes[1..].iter_mut().for_each(kill);
            status.send_failures.insert("ucast:eth0".to_owned(), String::new());
            let status = diagnose(status, vec![fault.on("alpha")]);
            assert_first(&status, code, text);
            assert_eq!(status.problems.len(), 1, "{:?}", status.problems);
        }
    }
}
