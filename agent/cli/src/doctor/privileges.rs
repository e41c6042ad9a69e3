//! Checks this process's privileges by trying the agent's operations. Capability bits prove nothing: the root
//! of a user namespace has them all, and seccomp or an LSM may refuse what they allow.

use agent_kernel::net::address;
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::sched::SchedulingClass;

use crate::doctor::kernel::Programs;
use crate::doctor::{Facts, Report};

/// The operations without which the agent cannot serve. The other modules try the optional ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Privileges {
    pub(super) changes_addresses: bool,
    pub(super) opens_raw_sockets: bool,
}

pub(super) fn try_out() -> Privileges {
    Privileges { changes_addresses: address::may_change(), opens_raw_sockets: PacketSocket::open().is_ok() }
}

pub(super) fn evaluate(facts: &Facts, report: &mut Report) {
    let Privileges { changes_addresses, opens_raw_sockets } = facts.privileges;
    let wants_realtime = facts.configuration.realtime;
    let is_plain = facts.scheduling.outcome.is_some_and(|grant| grant.granted == SchedulingClass::Plain);
    let operations = [
        (!changes_addresses, "add virtual IPs (CAP_NET_ADMIN)"),
        (!opens_raw_sockets, "send gratuitous ARP (CAP_NET_RAW)"),
        (facts.refused_port.is_some(), "bind the port of the heartbeats (CAP_NET_BIND_SERVICE)"),
        (
            facts.kernel.programs == Programs::Denied,
            "load eBPF programs (CAP_BPF and CAP_PERFMON on the host)",
        ),
        (wants_realtime && is_plain, "use realtime scheduling (CAP_SYS_NICE on the host)"),
        (wants_realtime && facts.memlock.is_some(), "lock its memory (CAP_IPC_LOCK on the host)"),
    ];
    let denied: Vec<&str> =
        operations.into_iter().filter_map(|(is_denied, operation)| is_denied.then_some(operation)).collect();
    let what = format!("this process may not {}", denied.join(", "));
    let advice = "run `xbeat doctor` with the agent's privileges: as root, or in a unit with AmbientCapabilities. \
                  An unprivileged container has none on the host";
    if denied.is_empty() {
        report.ok("privileges", "this process has all privileges that the agent needs");
    } else if changes_addresses && opens_raw_sockets {
        report.warn("privileges", what, advice);
    } else {
        report.fail("privileges", what, advice);
    }
}

/// Checks the privileges of a witness, which adds no VIP and loads no eBPF program. `refused_port` is a port
/// that this user may not bind.
pub(super) fn evaluate_witness(refused_port: Option<u16>, report: &mut Report) {
    match refused_port {
        None => report.ok("privileges", "a witness needs none, and this user may open its port"),
        Some(port) => report.fail(
            "privileges",
            format!("this user may not open UDP port {port}"),
            "give the agent CAP_NET_BIND_SERVICE, or write a `port` above 1023 into each [[link]], on all nodes",
        ),
    }
}
