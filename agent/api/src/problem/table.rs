//! The table of every problem that xbeat reports. `docs/problems.md` and `xbeat explain` are generated from
//! it.
//!
//! A message gives the cause, and a remedy ends with the command. A cause must precede the codes that it
//! explains; problems of equal severity are listed in table order. Codes and field names never change.

use std::time::Duration;

use super::entry::Impact::{Membership, Service, Standby};
use super::entry::{Entry, critical, info, problems, warning};
use super::field::{Bytes, Field, Shell, Statements};
use crate::sentence::Sentence;

/// The effects of a node that cannot send heartbeats.
const ISOLATED: &[Code] = &[
    Code::NoQuorum,
    Code::NodeDown,
    Code::NodeNeverHeard,
    Code::NodeDeaf,
    Code::ClientNetworkLost,
    Code::LinkDown,
    Code::SplitBrainPossible,
    Code::TieBreakUnreachable,
];
/// The effects of a failed interface.
const OFFLINE: &[Code] = &[Code::NodeAddressMissing, Code::HeartbeatsNotSent, Code::VipNotAdded];
/// The effects of an absent node.
const ABSENT: &[Code] = &[Code::NoQuorum, Code::NoRedundancy];
/// The effects of a node that cannot run a group.
const CANNOT_RUN: &[Code] = &[
    Code::GroupFailed,
    Code::GroupStalled,
    Code::GroupInTransition,
    Code::GroupUnserved,
    Code::GroupFailing,
    Code::GroupLastResort,
    Code::NoRedundancy,
];
/// The effects of a group that waits for another node.
const WAITING: &[Code] =
    &[Code::GroupStalled, Code::GroupInTransition, Code::GroupUnserved, Code::GroupUnknown];
/// The effects of a replica that does not replicate.
const NOT_REPLICATING: &[Code] = &[Code::ReplicaStopped, Code::ReplicaDisconnected];

problems! {
    // The cluster

    /// Health checks and failover are suspended.
    Maintenance = "maintenance" { since: Option<String> } =>
        warning("Maintenance mode is on< since {since}>: services are not checked, and nothing fails over.")
        .remedy("When you are done, run $(xbeat maintenance off).")
        .mutes_all().explains(&[&[Code::GroupUnchecked, Code::GroupUnknown]]);

    /// Names who turned maintenance mode on, while that node is up.
    MaintenanceOrigin = "maintenance_origin" { user: String } =>
        info("Maintenance mode was turned on by {user} on {node}.").shared();

    /// The agent switches its groups over, and then stops.
    NodeLeaving = "node_leaving" {} =>
        warning("{node} is leaving the cluster.").mutes_all().explains(&[WAITING, &[Code::NoQuorum]]);

    /// No `[[group]]` is configured. A witness does not report this.
    NoGroups = "no_groups" {} =>
        warning("The configuration has no groups, so nothing is served.")
        .remedy("Add a `[[group]]`, then run $(xbeat push).");

    /// Two hosts have the same node ID, as after cloning. If they share an IP address, `arping` from a third
    /// host shows both MAC addresses. The problem ends about 30 s after one has stopped.
    DuplicateNode = "duplicate_node" { address: Option<String> } =>
        critical("Two hosts run as {node}, so the cluster cannot rely on it.< Rejected heartbeats come from {address}.>")
        .remedy("Power off the copy, or disconnect it from the cluster's networks.")
        .notifies().explains(&[ISOLATED, &[Code::GroupLastResort, Code::NoRedundancy]]);

    // The network of a node

    /// A configured interface does not exist.
    InterfaceMissing = "interface_missing" { interface: String } =>
        warning("Interface {interface} does not exist on {node}.")
        .remedy("Create it, or correct its name in the configuration. To list interfaces, run $(ip link) on {node}.")
        .shared().notifies_locally("interface {interface}").explains(&[OFFLINE, ISOLATED, CANNOT_RUN]);

    /// No interface is in a configured address's subnet.
    NetworkMissing = "network_missing" { address: String } =>
        warning("{node} has no interface in the subnet of {address}.")
        .remedy("Configure that subnet, or set `interface` for the address and run $(xbeat push).")
        .shared().notifies_locally("interface {address}").explains(&[OFFLINE, ISOLATED, CANNOT_RUN]);

    /// The interface is administratively down.
    InterfaceDown = "interface_down" { interface: String } =>
        warning("Interface {interface} is administratively down on {node}.")
        .remedy("Run $(ip link set {interface} up) on {node}.")
        .shared().notifies_locally("interface {interface}").explains(&[OFFLINE, ISOLATED, CANNOT_RUN]);

    /// The cable, switch port or hypervisor provides no carrier.
    InterfaceNoCarrier = "interface_no_carrier" { interface: String } =>
        warning("Interface {interface} has no carrier on {node}.")
        .remedy("Check the cable and the switch port, then run $(ip link show {interface}) on {node}.")
        .shared().notifies_locally("interface {interface}").explains(&[OFFLINE, ISOLATED, CANNOT_RUN]);

    /// A BGP session is down, and is retried every second.
    BgpSessionDown = "bgp_session_down" { router: String, reason: String } =>
        warning("The BGP session of {node} with {router} is down: {reason}.")
        .remedy("Check the router's neighbor settings and its log, then run $(xbeat doctor) on {node}.")
        .shared().notifies_locally("BGP session with {router}")
        .explains(&[&[Code::VipNotAnnounced, Code::VipNotRoutable]]);

    /// The holder cannot announce a routed virtual IP. After `grace`, a node that can takes over.
    VipNotAnnounced = "vip_not_announced" { addresses: Vec<String> } =>
        critical("Clients have no route to {addresses} of {group}: no BGP session of {node} can announce it.")
        .remedy("Enable that address family on the router. If {node} has no address of that family, set `next_hop` in [bgp] to an address that leads to {node}.")
        .effect("Clients have no route to its virtual IPs.").costs(Service)
        .shared().notifies_locally("route to {group}").explains(&[CANNOT_RUN, &[Code::VipUnreachable, Code::PortUnreachable]]);

    /// A standby cannot announce a routed virtual IP, and is only a last resort.
    VipNotRoutable = "vip_not_routable" { addresses: Vec<String> } =>
        warning("{node} is not ready for {group}: none of its BGP sessions can announce {addresses}.")
        .remedy("Enable that address family on the router. If {node} has no address of that family, set `next_hop` in [bgp] to an address that leads to {node}.")
        .shared().notifies_locally("route to {group}").explains(&[CANNOT_RUN]);

    /// After too many failovers, the holder cannot outbid a previous holder's routes, until that node returns
    /// or `bid_time` passes. Failovers still work.
    BgpBidExhausted = "bgp_bid_exhausted" {} =>
        warning("Routers may send clients of {group} to a previous holder instead of {node}, until their hold time ends.")
        .remedy("To find the cause of the failovers, run $(xbeat why {group}).").shared();

    /// The node has lost its own address, as when a DHCP lease expires.
    NodeAddressMissing = "node_address_missing" { interface: String, address: String } =>
        warning("{node} has lost its IP address {address} on {interface}, and cannot send heartbeats there.")
        .remedy("Restore the address, unless the host is a copy of {node}: see $(ip address show {interface}) on {node}.")
        .shared().explains(&[ISOLATED]);

    /// A netfilter rule drops outgoing heartbeats.
    HeartbeatsBlocked = "heartbeats_blocked" { link: String, port: Option<u64> } =>
        warning("The firewall of {node} drops its outgoing heartbeats on {link}.")
        .remedy("Allow them< (UDP port {port})>: see $(nft list ruleset) on {node}.")
        .shared().explains(&[ISOLATED]);

    /// Sending heartbeats fails.
    HeartbeatsNotSent = "heartbeats_not_sent" { link: String, error: String } =>
        warning("{node} cannot send heartbeats on {link}: {error}.")
        .remedy("Run $(xbeat doctor) on {node}.")
        .shared().explains(&[ISOLATED]);

    /// A serial device cannot be opened. The agent retries twice a second.
    SerialLineLost = "serial_line_lost" { device: String } =>
        warning("Serial device {device} is unavailable on {node}.")
        .remedy("Check the adapter and its cable: see $(ls -l {device}) on {node}.")
        .shared().explains(&[ISOLATED]);

    /// An interface lacks the gate, and serves no virtual IP.
    GateMissing = "gate_missing" { interface: String } =>
        warning("{node} cannot attach the gate to {interface}, so it serves no virtual IP there.")
        .remedy("Run $(xbeat doctor) on {node}.")
        .shared().notifies_locally("interface {interface}").explains(&[CANNOT_RUN, &[Code::GateIncomplete]]);

    /// Some interfaces lack the gate. The agent keeps trying, and needs about a minute for thousands of them.
    GateIncomplete = "gate_incomplete" { interface: String, count: u64 } =>
        warning("The gate is not attached to {interface} on {node} (interfaces affected: {count}). After a crash, a virtual IP may still answer there.")
        .remedy("List the interface in `gate_exclude`, or find the cause with $(journalctl -u xbeat) on {node}.")
        .shared();

    /// A link's heartbeats arrive on another interface, so its own is not tested. By default, Linux answers
    /// ARP on every interface.
    HeartbeatsRerouted = "heartbeats_rerouted" { link: String, interface: String } =>
        info("Heartbeats for {link} reach {node} on a different interface, {interface}.")
        .remedy("If both interfaces are in one subnet, run $(sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.rp_filter=2) on {node}.")
        .shared();

    /// Before Linux 6.6, an `ingress` qdisc conflicts with the gate.
    IngressQdisc = "ingress_qdisc" { interface: String } =>
        warning("An ingress qdisc on {interface} of {node} prevents the gate from attaching completely.")
        .remedy("Move its filters to a clsact qdisc, then run $(systemctl restart xbeat) on {node}.")
        .shared().explains(&[&[Code::GateUnavailable]]);

    /// The agent cannot use eBPF; its startup log says why. It still serves, and removes its virtual IPs
    /// itself when a lease ends.
    GateUnavailable = "gate_unavailable" {} =>
        info("{node} runs without the gate: if its agent hangs or is killed while it serves, it keeps answering beside the next holder.")
        .remedy("Accept that with `xdp = \"off\"` in `[runtime]`, or find the cause with $(xbeat doctor) on {node}.")
        .shared();

    /// Another machine uses a virtual IP or a node's address.
    DuplicateAddress = "duplicate_address" { addresses: Vec<String>, owner: String, macs: Vec<String> } =>
        warning("Address conflict: another machine also uses {addresses} of {owner}, and receives part of the traffic.")
        .remedy("Find the machine with MAC address {macs}, and remove the IP address from it.")
        .shared().notifies();

    // Membership

    /// This release cannot read the sender's heartbeats.
    IncompatibleRelease = "incompatible_release" { sender: String } =>
        warning("{sender} runs an incompatible release of xbeat.")
        .remedy("Stop all nodes, then start them with the same release.")
        .notifies().costs(Membership).explains(&[ABSENT]);

    /// The node's heartbeats fail validation. `xbeat_heartbeats_rejected_total` counts them by reason.
    NodeRejected = "node_rejected" { reason: String, advice: Sentence } =>
        warning("{node} is up, but its heartbeats are rejected ({reason}): {advice}.")
        .notifies().costs(Membership).explains(&[ABSENT]);

    /// Rejected heartbeats may come from a missing node.
    HeartbeatsRejected = "heartbeats_rejected" { count: u64, sender: Option<String>, reason: String, advice: Sentence } =>
        warning("{count} heartbeats were rejected<, the last from {sender}> ({reason}): {advice}.");

    /// With `tie_break = "ping"`, a lone node serves only while the ping group answers, even if its peer
    /// stopped cleanly. The ping group is usually the gateway. A witness removes this dependency.
    TieBreakUnreachable = "tie_break_unreachable" { targets: Vec<String>, ping: String, down: Option<String> } =>
        warning("No ping reply from {targets} ({ping}), without which {reporters} cannot serve alone.< {down} is down or unreachable too.>")
        .remedy("Check that host, and the network of {reporters}.< Or run $(systemctl start xbeat) on {down}.>")
        .explains(&[&[Code::NoQuorum, Code::GroupUnserved, Code::NoRedundancy]]);

    /// This node reaches no majority, and serves nothing. If its peers are permanently lost, shrink the
    /// cluster as `docs/recovery.md` describes.
    NoQuorum = "no_quorum" { votes: u64, voters: u64, down: Vec<String>, last: Option<String>, tie_break: Option<String> } =>
        critical("Quorum lost: {node} has only {votes} of {voters} votes, and serves nothing.< Down or unreachable: {down}.>< It may not take over, because {tie_break}.>")
        .remedy("Check the network of {node}.< If it works, start the other nodes: $(systemctl start xbeat) on {last}.>")
        .notifies().costs(Membership)
        .explains(&[&[Code::NodeDown, Code::NodeStopped, Code::NodeNeverHeard, Code::GroupUnknown]]);

    /// The node waits to learn the voters from its peers, as in a new cluster that not all nodes have joined.
    VotersUnknown = "voters_unknown" { waits_for: Sentence } =>
        warning("{node} serves nothing yet: {waits_for}.")
        .explains(&[WAITING]);

    /// Voters are being added or removed, one at a time.
    VotersChanging = "voters_changing" { change: String, waits_for: Sentence } =>
        warning("The voters are changing ({change}): {waits_for}.").explains(&[&[Code::NoVote]]);

    /// A configured node has no vote.
    NoVote = "no_vote" {} =>
        warning("{node} has no vote.").remedy("Give all nodes the same configuration: $(xbeat push).")
        .costs(Membership);

    /// `xbeat reboot` or `xbeat drill` holds the reboot lock.
    RebootPending = "reboot_pending" {} =>
        warning("{node} holds the reboot lock: no other node reboots until it has rejoined.")
        .explains(&[&[Code::GroupLastResort]]);

    /// The node is down for `xbeat reboot` or `xbeat drill`.
    NodeRebooting = "node_rebooting" {} =>
        warning("{node} is down for a planned reboot or a drill.")
        .remedy("If it is permanently lost, power it off and run $(xbeat maintenance off --without {node}).")
        .costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// The node is still down after 30 minutes, and blocks other reboots.
    RebootOverdue = "reboot_overdue" {} =>
        warning("{node} has not rejoined after a planned reboot or a drill.")
        .remedy("Start it. If it is permanently lost, power it off and run $(xbeat maintenance off --without {node}).")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// The node is off, or did not power on after fencing.
    NodePoweredOff = "node_powered_off" {} =>
        warning("{node} is powered off, according to its fence device.").remedy("Power it on.")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// With `tie_break = "always"` or `"ping"`, the silent peer may be serving too. A witness prevents that.
    SplitBrainPossible = "split_brain_possible" { silent_ms: Option<Duration> } =>
        warning("{node} is down or unreachable< ({silent_ms})>. If it is still running, both nodes serve (split brain).")
        .remedy("Check the link and the machine, then run $(systemctl status xbeat) on {node}.")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy, Code::GroupUnknown]]);

    /// The agent left the cluster cleanly. After 30 minutes this becomes `node_down`.
    NodeStopped = "node_stopped" { silent_ms: Option<Duration> } =>
        warning("xbeat was stopped on {node}< ({silent_ms} ago)>.").remedy("Run $(systemctl start xbeat) on {node}.")
        .costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// No heartbeat has arrived within the deadtime.
    NodeDown = "node_down" { silent_ms: Option<Duration> } =>
        warning("{node} is down< ({silent_ms})>.")
        .remedy("Check the machine and its network, then run $(systemctl status xbeat) on {node}.")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// No heartbeat has arrived since this agent started.
    NodeNeverHeard = "node_never_heard" { ports: Vec<String> } =>
        warning("No heartbeat has arrived from {node} since this agent started.")
        .remedy("<Allow UDP port {ports} between the nodes. >Run $(systemctl start xbeat) on {node}.")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// Heartbeats pass in one direction only. A node that joined by `autojoin` may need a `[[node]]` of its own.
    NodeDeaf = "node_deaf" { ports: Vec<String> } =>
        warning("{node} does not receive heartbeats from {reporters}.")
        .remedy("Check the link<, and allow UDP port {ports} in both firewalls>: see $(xbeat doctor) on {node}.")
        .notifies().costs(Membership).explains(&[&[Code::NoRedundancy]]);

    /// Only this node cannot reach its peers or gateway on the clients' network.
    ClientNetworkLost = "client_network_lost" {} =>
        warning("{node} is cut off from a network of the clients of {group}.")
        .remedy("Check its switch port, VLAN, uplink and firewall: see $(xbeat doctor) on {node}.")
        .notifies().explains(&[CANNOT_RUN, &[Code::VipUnreachable, Code::PortUnreachable, Code::LinkDown]]);

    /// The node loses far more packets on the clients' network than its peers.
    ClientNetworkLossy = "client_network_lossy" {} =>
        warning("{node} keeps losing packets on the network of the clients of {group}.")
        .remedy("Check its cable, switch port and load: see $(ip -s link) on {node}.")
        .notifies().explains(&[&[Code::GroupLastResort]]);

    /// A redundant link carries no heartbeats.
    LinkDown = "link_down" { link: String, port: Option<u64> } =>
        warning("No heartbeats arrive from {node} on {link}< (UDP port {port})>.")
        .remedy("Check that link and its firewalls: see $(xbeat doctor) on {node}.").notifies();

    /// Heartbeats arrive at least a deadtime late, and are ignored.
    HeartbeatsDelayed = "heartbeats_delayed" {} =>
        warning("Heartbeats from {node} arrive too late, and are ignored: the network delays them, or {node} keeps stalling.")
        .remedy("Run $(xbeat doctor) on {node}.").notifies();

    /// The node exceeded `warntime` in at least five minutes of the last hour, and may soon be declared dead.
    NodeOftenLate = "node_often_late" { minutes: u64, last: String, cause: String } =>
        warning("{node} was late in {minutes} of the last 60 minutes, most recently by {last}: {cause}.")
        .remedy("Fix the cause, or choose a longer deadtime with $(xbeat tune).")
        .notifies_locally("late heartbeats of {node}");

    /// The nodes have loaded different configurations.
    ConfigDiffers = "config_differs" { parts: Vec<String>, effects: Vec<String> } =>
        warning("The configuration of {node} differs from this node's: {parts}.< It {effects}.>")
        .remedy("Run $(xbeat push) on the node that has the right file.");

    /// A release was skipped. Only adjacent releases are tested together, so commands such as `xbeat push` refuse
    /// to run.
    ReleaseUnsupported = "release_unsupported" { version: String, oldest: String } =>
        warning("{node} runs xbeat {version}, which is too old for this cluster.")
        .remedy("Upgrade {node} to {oldest}, one release at a time. Until then, also see $(xbeat status) on {node}.")
        .explains(&[&[Code::ReleaseOutdated, Code::ReportMissing]]);

    /// A rolling upgrade has been incomplete for a day.
    ReleaseOutdated = "release_outdated" { version: String, newest: String } =>
        info("{node} runs xbeat {version}, and other nodes run {newest}.").remedy("Upgrade {node} when you can.");

    // Fencing

    /// The node is fenced from shared storage until it reboots.
    NodeStorageFenced = "node_storage_fenced" {} =>
        warning("{node} is fenced from its shared storage.").remedy("Reboot {node}.");

    /// A fence device has failed. Exclusive services need it to fail over.
    FenceDeviceFailed = "fence_device_failed" { agent: String, reason: String, down: Option<String> } =>
        warning("Fence device {agent} for {node} has failed: {reason}.")
        .remedy("Test the device and its `[[fence]]` with $(xbeat check).< Only if you have verified that {down} is powered off, run $(xbeat confirm-down {down}).>")
        .notifies().explains(&[&[Code::GroupUnserved, Code::NoRedundancy]]);

    /// The node cannot access shared storage, or run exclusive services.
    UnfencingFailed = "unfencing_failed" { agent: String, reason: String } =>
        warning("{agent} cannot unfence {node}, so it has no access to its shared storage: {reason}.")
        .remedy("Check the storage, then run $(xbeat check) on {node}.")
        .shared().notifies_locally("disks").explains(&[CANNOT_RUN]);

    /// A failover needs etcd, which is unreachable.
    EtcdDown = "etcd_down" { reason: String } =>
        warning("{node} cannot reach etcd, which a failover needs: {reason}.")
        .remedy("Check etcd and the network to it, then run $(xbeat check) on {node}.")
        .shared().notifies_locally("etcd").explains(&[&[Code::NoRedundancy]]);

    // The agent and its machine

    /// Services keep running, but are not monitored.
    ExecutorDown = "executor_down" { reason: Sentence } =>
        warning("Services are not monitored on {node}: {reason}.")
        .shared().notifies_locally("executor").explains(&[CANNOT_RUN, &[Code::GroupUnchecked]]);

    /// The agent's and the executor's versions differ. Restarting them stops no service.
    ExecutorOutdated = "executor_outdated" { executor: String, agent: String } =>
        warning("Version mismatch on {node}: the executor runs xbeat {executor}, but the agent runs {agent}.")
        .remedy("Run $(xbeat restart && systemctl restart xbeat-executor) on {node}.").shared();

    /// Votes for maintenance mode and for database promotions stall until `state_dir` is writable. The agent
    /// tests it every 30 s.
    StateDirUnwritable = "state_dir_unwritable" { reason: String } =>
        warning("{node} cannot write to its state directory {reason}.")
        .remedy("Free disk space, or remount it read-write. If it was deleted, run $(systemctl restart xbeat) on {node}.")
        .shared().notifies_locally("state_dir");

    /// Two agents overwrite each other's persistent state.
    StateDirShared = "state_dir_shared" {} =>
        warning("Another agent on {node} uses the same state directory.")
        .remedy("Give each agent its own `state_dir` in `[runtime]`.").shared().notifies_locally("state_dir");

    /// An edited configuration or key file would keep the next agent from starting. An invalid BGP password
    /// would only disable its session. The running agent is not affected.
    FileInvalid = "file_invalid" { file: String, error: String } =>
        warning("{file} is invalid on {node}, so the agent would fail to restart: {error}.")
        .remedy("Run $(xbeat check) on {node}.").shared().notifies_locally("file {file}")
        .explains(&[&[Code::FileNotReloaded]]);

    /// The edited configuration is valid, but cannot be reloaded.
    ReloadRefused = "reload_refused" { reason: Sentence } =>
        warning("The configuration was changed on {node}, but a reload would be refused: {reason}.")
        .shared().explains(&[&[Code::FileNotReloaded]]);

    /// The edited key file drops the signing key, or signs with one that is not loaded. A reload would
    /// isolate this node, and cause split brain in a pair.
    KeysIncompatible = "keys_incompatible" { file: String } =>
        warning("{file} on {node} does not fit the keys in use: a reload or restart would cut {node} off.")
        .remedy("Copy the file back from another node. To replace the key, run $(xbeat rotate-key).")
        .shared().explains(&[&[Code::FileNotReloaded]]);

    /// A reload would reset all of the holder's BGP sessions.
    BgpResetPending = "bgp_reset_pending" { routers: Vec<String> } =>
        warning("A reload on {node} resets BGP with {routers}, so clients would have no route until it is back.")
        .remedy("Switch over first, with $(xbeat standby --all) on {node}.").shared();

    /// An edited configuration, key file or BGP password takes effect at the next reload or start.
    FileNotReloaded = "file_not_reloaded" { file: String, parts: Vec<String> } =>
        warning("{file} was changed on {node}< ({parts})>, but not reloaded.")
        .remedy("Run $(xbeat push) on {node}.").shared();

    /// `xbeat restart` could not start the new binary, so the old process continues.
    RestartFailed = "restart_failed" { reason: String } =>
        warning("The last restart of the agent on {node} failed: {reason}.")
        .remedy("Fix the cause, then run $(xbeat restart) on {node}.").shared();

    /// A `[[program]]` has exited, and restarts with a backoff.
    ProgramFailed = "program_failed" { program: String, reason: String } =>
        warning("Program {program} failed on {node}: {reason}.")
        .remedy("See $(journalctl -u xbeat-executor) on {node}.").shared().notifies_locally("program {program}");

    /// Twenty or more runs of a hook have left processes behind.
    HookLeaksProcesses = "hook_leaks_processes" { hook: String, runs: u64 } =>
        warning("{runs} runs of hook {hook} have left processes running on {node}.")
        .remedy("Make the hook check whether its daemon is already running: see $(systemd-cgls -u xbeat-executor) on {node}.")
        .shared();

    /// Undelivered notifications are queued and retried.
    NoticeUndelivered = "notice_undelivered" { to: String, waiting: u64, failing_ms: Option<Duration>, reason: String } =>
        warning("{node} cannot deliver notifications to {to}< (for {failing_ms})>, and has queued {waiting}: {reason}.")
        .remedy("Fix the cause, then run $(xbeat notice --test) on {node}.").shared();

    /// The newest connections would get no TCP reset after a failover.
    ConnectionTableFull = "connection_table_full" { limit: u64 } =>
        warning("The connection table is full ({limit} connections or more). After a failover, the newest connections get no TCP reset, and must time out.");

    // Prerequisites of services. `xbeat check` also reports these, without a subject.

    /// A script or resource agent is not installed.
    ProgramMissing = "program_missing" { program: String } =>
        warning("<{group} on {node}: >{program} does not exist.").remedy("Install its package, or copy it there.")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A program is not an executable file.
    ProgramNotExecutable = "program_not_executable" { program: String } =>
        warning("<{group} on {node}: >{program} is not executable.").remedy("Run $(chmod +x {program}).")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// Windows line endings break a script's `#!` line.
    ProgramHasCrlf = "program_has_crlf" { program: String } =>
        warning("<{group} on {node}: >{program} has Windows line endings.").remedy("Run $(sed -i 's/\\r$//' {program}).")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A script's interpreter is not installed.
    InterpreterMissing = "interpreter_missing" { program: String, interpreter: String } =>
        warning("<{group} on {node}: >{program} needs {interpreter}, which does not exist.").remedy("Install it.")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// Mail notifications need `sendmail`.
    SendmailMissing = "sendmail_missing" {} =>
        warning("sendmail is not installed.").remedy("Install a mail server (Debian: postfix, or msmtp-mta for a relay).");

    /// systemd has no such unit.
    UnitMissing = "unit_missing" { unit: String } =>
        warning("<{group} on {node}: >systemd has no unit {unit}.").remedy("Install its package.")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A masked unit cannot start, although Debian's init script reports success.
    UnitMasked = "unit_masked" { unit: String } =>
        warning("<{group} on {node}: >{unit} is masked.").remedy("Run $(systemctl unmask {unit}).")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A unit with `Type=oneshot` needs `RemainAfterExit=yes`.
    UnitOneshot = "unit_oneshot" { unit: String } =>
        warning("<{group} on {node}: >{unit} has Type=oneshot, so it counts as stopped once its program exits.")
        .remedy("Add RemainAfterExit=yes to its `[Service]` section: $(systemctl edit {unit}).")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// systemd silently skips a unit whose condition is false.
    UnitConditionUnmet = "unit_condition_unmet" { unit: String, condition: String } =>
        warning("<{group} on {node}: >systemd would not start {unit}, because {condition} is not met.")
        .remedy("See $(systemctl cat {unit}).").shared().notifies().explains(&[CANNOT_RUN]);

    /// A file system's device is not visible.
    DiskMissing = "disk_missing" { device: String } =>
        warning("<{group} on {node}: >the disk {device} is not visible.").remedy("Attach it, and check with $(lsblk -f).")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// The OCF agent needs Pacemaker's tools.
    AgentNeedsPacemaker = "agent_needs_pacemaker" { agent: String, reason: String, alternative: String } =>
        warning("<{group} on {node}: >{agent} {reason}.").remedy("Instead, {alternative}.").shared();

    /// Without Pacemaker, this OCF agent may lose data in a switchover.
    AgentPromotionUnsafe = "agent_promotion_unsafe" { agent: String, needs: Vec<String>, alternative: String } =>
        warning("<{group} on {node}: >{agent} relies on Pacemaker ({needs}), so a switchover may lose data.")
        .remedy("Instead, {alternative}.").shared();

    /// An nftables rule blocks a health check's port.
    FirewallDropsClients = "firewall_drops_clients" { port: u64, table: String } =>
        warning("<{group} on {node}: >the firewall drops connections to TCP port {port} (nft table {table}).")
        .remedy("Remove that rule: see $(nft -a list ruleset).").shared().obstacle();

    /// `exclusive` is unset for a unit that may write shared data.
    ExclusiveUndecided = "exclusive_undecided" { unit: String, directory: Option<String> } =>
        warning("{unit} of {group} may keep data that two nodes must not write at once< ({directory} is shared)>.")
        .remedy("If two instances would write to the same data, set `exclusive = true` next to its `unit`; otherwise set `exclusive = false`.");

    // Settings of database servers. `xbeat check` reports these too.

    /// The replication role does not exist.
    PostgresqlRoleMissing = "postgresql_role_missing" { role: String, create: Shell, password: Shell, passfile: String, user: String } =>
        warning("PostgreSQL has no role {role}, which replicas need.")
        .remedy("On each node, {passfile} needs the line `*:*:*:{role}:PASSWORD`, owner {user} and mode 0600. \
                 Create the role with $({create}), and set its password with $({password}).");

    /// The role needs LOGIN, REPLICATION and the functions that `pg_rewind` calls.
    PostgresqlRoleUnprivileged = "postgresql_role_unprivileged" { role: String, grant: Shell } =>
        warning("The PostgreSQL role {role} lacks privileges that replicas need.").remedy("Run $({grant}).");

    /// Replication needs other settings, and a manual restart.
    PostgresqlNotReplicable = "postgresql_not_replicable" { settings: Vec<String>, alter: Shell, unit: Option<String> } =>
        warning("Replicas cannot connect to PostgreSQL without {settings}.")
        .remedy("Run $({alter}), then restart the server<: $(systemctl restart {unit})>.");

    /// Without `wal_log_hints` or data checksums, each failover costs a base backup.
    PostgresqlCannotRewind = "postgresql_cannot_rewind" { alter: Shell, unit: Option<String> } =>
        warning("Without `wal_log_hints`, an old primary needs a full base backup after each failover.")
        .remedy("Run $({alter}), then restart the server<: $(systemctl restart {unit})>.");

    /// Without TLS and SCRAM, an impostor could obtain the replication password.
    PostgresqlNoChannelBinding = "postgresql_no_channel_binding" { primary: String, role: String, reason: String, fix: Shell } =>
        warning("<{group} on {node}: >PostgreSQL on {primary} {reason}, so a machine that spoofs its address could obtain the password of {role}.")
        .remedy("Set `channel_binding = \"disable\"` next to `directory`, or run $({fix}) on {primary}.").shared();

    /// A replica rejects the primary's replication login, which is tested every minute.
    PostgresqlCannotRejoin = "postgresql_cannot_rejoin" { replica: String, reason: String, passfile: String } =>
        warning("<{group} on {node}: >PostgreSQL could not rejoin as a replica, because {replica} rejects its login: {reason}.")
        .remedy("Check the password in {passfile}< on {node}>, and pg_hba.conf on {replica}.").shared();

    /// The server's `synchronous_commit` overrides `synchronous = true`, so a failover may lose rows.
    PostgresqlCommitsAsync = "postgresql_commits_async" { level: String, alter: Shell } =>
        warning("<{group} on {node}: >`synchronous = true` has no effect, because synchronous_commit is {level}. A failover may lose rows.")
        .remedy("Run $({alter}).").shared();

    /// `ALTER DATABASE` or `ALTER ROLE` has turned synchronous commits off.
    PostgresqlSomeCommitsAsync = "postgresql_some_commits_async" {} =>
        warning("<{group} on {node}: >some databases or roles have synchronous_commit = off or local. A failover may lose their newest rows.")
        .remedy("List them with `\\drds` in psql.").shared();

    /// `default_transaction_read_only` is on.
    PostgresqlReadOnly = "postgresql_read_only" {} =>
        warning("<{group} on {node}: >PostgreSQL is read-only, because default_transaction_read_only is on.").shared();

    /// A system upgrade has changed the sort order, so indexes may miss rows.
    PostgresqlCollationChanged = "postgresql_collation_changed" { database: String, reindex: Shell, refresh: Shell } =>
        warning("<{group} on {node}: >the collation version of database {database} has changed, so its indexes may miss rows.")
        .remedy("Run $({reindex}), then $({refresh}).").shared();

    /// The node lacks an extension, so queries that use it fail there.
    PostgresqlExtensionMissing = "postgresql_extension_missing" { extension: String, database: String } =>
        warning("<{group} on {node}: >extension {extension} is not installed, but database {database} uses it.")
        .remedy("Install its package, as on the other nodes.").shared().obstacle();

    /// xbeat has raised a replica's limit to match the primary's. Once that is low enough, your value returns
    /// at the next start.
    PostgresqlLimitRaised = "postgresql_limit_raised" { setting: String, value: String } =>
        warning("<{group} on {node}: >xbeat has raised {setting} to {value}, to match the primary.")
        .remedy("Configure the same value on all nodes. To lower it, restart the primary first.").shared();

    /// Archiving the previous primary's WAL fails, and is retried. Meanwhile, earlier backups cannot be
    /// recovered beyond it.
    PostgresqlArchivePending = "postgresql_archive_pending" { file: String } =>
        warning("<{group} on {node}: >WAL file {file} of the previous primary is not archived yet, so earlier backups cannot be recovered beyond it.")
        .remedy("Check the archiver's errors in the server's log, and remove any incomplete file of that name from the archive. Otherwise take a new base backup.")
        .shared().notifies();

    /// The WAL archive may have a gap. A base backup of the primary ends this problem.
    PostgresqlBackupNeeded = "postgresql_backup_needed" { file: String, dismiss: Shell } =>
        warning("<{group} on {node}: >a new base backup is needed, because the WAL archive may have a gap that ends at {file}.")
        .remedy("Take one. If you take it from a replica, then run $({dismiss})< on {node}>.").shared().notifies();

    /// The primary's archiver has completed no file for 30 s, although one waits. Backups cannot be recovered
    /// beyond it, and WAL piles up.
    PostgresqlArchiverFailing = "postgresql_archiver_failing" { file: String } =>
        warning("<{group} on {node}: >WAL archiving makes no progress at {file}, so backups cannot be recovered beyond it.")
        .remedy("Check the errors of `archive_command` in the server's log.").shared().notifies();

    /// The WAL archive has not answered whether it already has the primary's timeline. A promotion waits 3 s for
    /// that. xbeat keeps asking.
    PostgresqlTimelineUnverified = "postgresql_timeline_unverified" { timeline: u64 } =>
        warning("<{group} on {node}: >the WAL archive does not answer, so it may already have another timeline {timeline}.")
        .remedy("Check `restore_command`, and the archive.").shared().notifies();

    /// The WAL archive has another timeline with the primary's number, as from a test restore that archived.
    PostgresqlTimelineReused = "postgresql_timeline_reused" { timeline: u64 } =>
        warning("<{group} on {node}: >the WAL archive has another timeline {timeline}, so backups cannot be recovered into the primary's.")
        .remedy("Remove the other timeline's files from the archive, and take a new base backup.").shared().notifies();

    /// A replica has not synchronized a failover slot yet. A promotion would lose the slot, and its subscriber the
    /// changes that it has not read.
    PostgresqlSlotSyncing = "postgresql_slot_syncing" { slots: Vec<String>, replica: String } =>
        info("<{group} on {node}: >{replica} is still synchronizing the failover slots {slots}, so a promotion would lose them.").shared();

    /// The same for more than a minute. PostgreSQL synchronizes a slot only once its subscriber has caught up.
    PostgresqlSlotUnready = "postgresql_slot_unready" { slots: Vec<String>, replica: String } =>
        warning("<{group} on {node}: >the failover slots {slots} are not ready on {replica}, so a promotion would lose them.")
        .remedy("Let their subscribers catch up. If they have, see the server's log on {replica}.").shared().notifies();

    /// A replica has slots that no client uses, as from its time as primary. They are lost once they keep too much WAL.
    PostgresqlSlotUnused = "postgresql_slot_unused" { slots: Vec<String> } =>
        info("<{group} on {node}: >no client uses the replica's slots {slots}, which are lost once they keep too much WAL.")
        .remedy("Drop those that you do not need, with `pg_drop_replication_slot`.").shared();

    /// Slots on a replica keep half of the WAL at which they are lost: 1 GB, or your `max_slot_wal_keep_size`.
    /// Synchronized failover slots have no default limit.
    PostgresqlSlotExpiring = "postgresql_slot_expiring" { slots: Vec<String>, limit: Bytes } =>
        warning("<{group} on {node}: >the replica's slots {slots} will soon keep {limit} of WAL, and are then lost.")
        .remedy("Let their clients catch up, drop them, or set `max_slot_wal_keep_size`.").shared().notifies();

    /// The primary's timeline history file names a position that the server has not reached.
    PostgresqlHistoryDamaged = "postgresql_history_damaged" { file: String } =>
        warning("<{group} on {node}: >{file} is damaged, so replicas and backups cannot rely on it.")
        .remedy("Replace it with the copy of another node, or of the WAL archive.").shared().notifies();

    /// The server runs in a systemd unit that xbeat does not control. That unit may start an old primary at boot,
    /// which then accepts writes.
    DatabaseUnitUnknown = "database_unit_unknown" { unit: String } =>
        warning("<{group} on {node}: >the server runs in {unit}, which xbeat does not know, and cannot keep from starting an old primary at boot.")
        .remedy("If that is the server's unit, add unit = \"{unit}\" to its resource.").shared();

    /// An option breaks replication, or loses rows in a failover.
    MysqlOptionHarmful = "mysql_option_harmful" { option: String, harm: String, unit: String } =>
        warning("<{group} on {node}: >`{option}` {harm}.")
        .remedy("Remove it from the option files of both nodes, then run $(systemctl restart {unit}).").shared();

    /// A later option file overrides xbeat's.
    MysqlOptionsOverridden = "mysql_options_overridden" { file: String, options: Vec<String> } =>
        warning("<{group} on {node}: >other option files override {options} of {file}.")
        .remedy("Remove those overrides, and make `!includedir` for that directory the last line of my.cnf.").shared();

    /// The server must listen on all addresses, because the virtual IP moves.
    MysqlBindAddress = "mysql_bind_address" { addresses: String, section: String, file: String, unit: String } =>
        warning("<{group} on {node}: >the server listens only on {addresses}, so the other node or the clients cannot connect.")
        .remedy("Set `bind-address = *` in `[{section}]` of {file}, then run $(systemctl restart {unit}).").shared();

    /// The replication account's option file is missing or unusable.
    MysqlLoginUnusable = "mysql_login_unusable" { reason: String, file: String } =>
        warning("<{group} on {node}: >{reason}.").remedy("Correct {file} on both nodes, and the account on the primary.").shared();

    /// `ssl-ca` is not set, but MySQL, and MariaDB with `require_secure_transport`, replicate only over TLS.
    MysqlCaMissing = "mysql_ca_missing" { file: String } =>
        warning("<{group} on {node}: >the servers require TLS, but no certificate authority is configured.")
        .remedy("Set `ssl-ca` in {file}.").shared();

    /// The server rejects xbeat on its Unix socket.
    MysqlAccessDenied = "mysql_access_denied" { error: String, statements: Statements } =>
        warning("<{group} on {node}: >the server denies xbeat access ({error}).")
        .remedy("As root of the primary, run: {statements}").shared();

    /// The server's version or flavor does not match `type`.
    MysqlVersionUnsupported = "mysql_version_unsupported" { version: String, required: String } =>
        warning("<{group} on {node}: >server version {version} is not supported with this `type`.")
        .remedy("Correct `type`, or install {required} on both nodes.").shared();

    /// This series is untested, but has no known incompatibility.
    MysqlVersionUntested = "mysql_version_untested" { version: String, tested: String } =>
        info("<{group} on {node}: >server version {version} is untested with xbeat.")
        .remedy("Test a failover and a clone, or install {tested}.").shared();

    /// Every local user can read the replication password.
    MysqlLoginExposed = "mysql_login_exposed" { file: String, user: String } =>
        warning("<{group} on {node}: >every local user can read the password in {file}.")
        .remedy("Run $(chgrp {user} {file}) and $(chmod 640 {file}), and change the password.").shared();

    /// xbeat needs an X.509 version 3 certificate from `ssl-ca`. MariaDB's manual creates version 1.
    MysqlCertificateUnusable = "mysql_certificate_unusable" { address: String, reason: String, sign: Shell } =>
        warning("<{group} on {node}: >TLS to the server at {address} failed: {reason}.")
        .remedy("Create a certificate for `ssl_cert` of both servers: $({sign})").shared();

    /// The certificate lacks the primary's address, so a MariaDB replica cannot enforce TLS.
    MysqlTlsNotEnforced = "mysql_tls_not_enforced" { address: String, sign: Shell } =>
        warning("<{group} on {node}: >the server's certificate does not name {address}, so a replica cannot verify it, and would also log in without TLS.")
        .remedy("Create a certificate for `ssl_cert` of both servers: $({sign})").shared();

    /// The certificate lacks the primary's address, so a MySQL replica accepts any from `ssl-ca`.
    MysqlCertificateUnnamed = "mysql_certificate_unnamed" { address: String } =>
        info("<{group} on {node}: >the server's certificate does not name {address}, so any certificate of its authority is accepted.")
        .remedy("Use that authority only for this pair.").shared();

    /// Before the server next replicates, xbeat restarts it to apply options.
    MysqlRestartPending = "mysql_restart_pending" { option: String } =>
        info("<{group} on {node}: >the server runs without `{option}`, which it needs as a replica.")
        .remedy("xbeat restarts it when it becomes a replica.").shared();

    /// A replica acknowledges commits before they are on disk.
    MysqlRelayLogUnsynced = "mysql_relay_log_unsynced" {} =>
        info("<{group} on {node}: >a power loss of both nodes can lose the last acknowledged rows.")
        .remedy("`sync_relay_log = 1` prevents that, at the cost of about five disk flushes for each commit.").shared();

    /// Some tables cannot be cloned without `mariadb-backup`.
    MysqlBackupMissing = "mysql_backup_missing" { tables: Vec<String> } =>
        warning("<{group} on {node}: >mariadb-backup is not installed, and a dump cannot copy {tables}.")
        .remedy("Install the package mariadb-backup on both nodes.").shared();

    /// `SET PERSIST` overrides xbeat's options.
    MysqlPersistedVariables = "mysql_persisted_variables" { count: u64, statements: Statements } =>
        warning("<{group} on {node}: >`SET PERSIST` overrides settings of xbeat ({count}).").remedy("Run: {statements}").shared();

    /// A replica's restart empties MEMORY tables, which stops replication. The remedy names ten at a time.
    MysqlMemoryTables = "mysql_memory_tables" { count: u64, statements: Statements } =>
        warning("<{group} on {node}: >MEMORY tables ({count}) are empty after a restart of the replica, which stops replication.")
        .remedy("Run: {statements}").shared();

    /// Non-InnoDB tables can lose writes in MariaDB, and prevent clones in MySQL.
    MysqlNonTransactionalTables = "mysql_non_transactional_tables" { count: u64, statements: Statements } =>
        warning("<{group} on {node}: >non-InnoDB tables, such as MyISAM or Aria ({count}), may lose writes in a failover or a clone.")
        .remedy("Run: {statements}").shared();

    /// Without a unique key, the replica scans the table for each changed row.
    MysqlTablesWithoutKey = "mysql_tables_without_key" { count: u64, statements: Statements } =>
        warning("<{group} on {node}: >tables without a unique key ({count}) slow the replica down, and a failover waits for it.")
        .remedy("Run: {statements}").shared();

    /// Some users can write to the replica, which would stop replication.
    MysqlReplicaWriters = "mysql_replica_writers" { count: u64, statements: Statements } =>
        warning("<{group} on {node}: >some users ({count}) may write on a read-only replica.").remedy("Run: {statements}").shared();

    /// All of `max_connections` are in use.
    MysqlConnectionsExhausted = "mysql_connections_exhausted" {} =>
        warning("<{group} on {node}: >the primary has reached its connection limit, and refuses new clients.")
        .remedy("Raise `max_connections`, or shrink the clients' connection pools.").shared();

    /// A server outside the group acknowledges commits.
    MysqlForeignSemisync = "mysql_foreign_semisync" { variable: String } =>
        warning("<{group} on {node}: >another server acknowledges commits instead of the replica, which therefore cannot take over.")
        .remedy("Turn `{variable}` off on that server.").shared();

    /// The replica's growing backlog would delay a promotion.
    MysqlApplySlow = "mysql_apply_slow" {} =>
        warning("<{group} on {node}: >the replica applies rows more slowly than clients write them, and a failover would wait for it.")
        .remedy("Check its disk and its load.").shared();

    /// The replica applies nothing, usually because a session holds a lock. A failover ends that session.
    MysqlApplyStalled = "mysql_apply_stalled" {} =>
        warning("<{group} on {node}: >the replica receives rows, but applies none.")
        .remedy("Run `SHOW PROCESSLIST` on the replica to see what blocks it.").shared();

    /// A server cannot replicate from a later release series.
    MysqlVersionsDiffer = "mysql_versions_differ" { replica: String, primary: String } =>
        warning("<{group} on {node}: >the replica runs {replica} and the primary {primary}, so replication may stop after a failover.")
        .remedy("Install the same release on both nodes.").shared();

    /// The Redis configuration prevents replicas or clients from connecting.
    RedisMisconfigured = "redis_misconfigured" { file: String, issue: String, fix: String, unit: String } =>
        warning("<{group} on {node}: >{file}: {issue}.").remedy("To fix it, {fix}; then run $(systemctl restart {unit}).").shared();

    // Services and checks

    /// The node lacks acknowledged commits, as after a revert to a snapshot. It catches up once a node with
    /// all commits serves.
    DataReverted = "data_reverted" { local: String, acknowledged: String, primary: String } =>
        critical("{group} on {node}: its database lacks acknowledged commits, and does not serve. It has {local}, but {primary} acknowledged {acknowledged}.")
        .remedy("Start a node that has them. To give them up, run $(xbeat resync {group} --from {node}).")
        .shared().notifies().costs(Standby).explains(&[NOT_REPLICATING, CANNOT_RUN, &[Code::ServiceFailed]]);

    /// The primary has failed while the replica exceeded `max_lag`. The group waits for the primary, unless you give
    /// up the commits that only it has.
    FailoverBlocked = "failover_blocked" { lag: Bytes, primary: String } =>
        critical("{group} on {node}: the replica is not promoted, because it was {lag} behind {primary}, which exceeds `max_lag`.")
        .remedy("Start {primary}. To promote the replica and lose those commits, run $(xbeat resync {group} --from {node}).")
        .shared().notifies().explains(&[NOT_REPLICATING, CANNOT_RUN, &[Code::ServiceFailed, Code::DatabaseBlocked]]);

    /// A failover would not promote this replica, until its lag is below half of `max_lag`. A switchover still does.
    MaxLagExceeded = "max_lag_exceeded" { lag: Bytes } =>
        warning("{group} on {node}: the replica is {lag} behind, so `max_lag` would block a failover.")
        .remedy("Check the link to the primary, and the replica's disk.").shared().notifies().costs(Standby).obstacle();

    /// The primary runs, but commits hang or fail. See its database cause.
    DatabaseUnwritable = "database_unwritable" { database: String, reason: Sentence, cause: Option<String> } =>
        critical("Database {database} of {group} on {node}< ({cause})>: {reason}.")
        .shared().notifies().explains(&[NOT_REPLICATING, CANNOT_RUN, &[Code::ServiceFailed, Code::CommitsBlocked]]);

    /// The primary has lost commits, as in a restore, or the replica was written to. Replication stops until
    /// you choose a copy.
    ReplicaAhead = "replica_ahead" { local: String, primary: String, holder: String } =>
        critical("<{group} on {node}: >the replica may have transactions that the primary lacks, and does not replicate.< It has {local}.>< The primary has {primary}, and all that clients have written since.>")
        .remedy("<To keep the primary's data, run $(xbeat resync {group} --from {holder}). ><To keep the replica's, run $(xbeat resync {group} --from {node}).>")
        .shared().notifies().costs(Standby).explains(&[NOT_REPLICATING, &[Code::NoRedundancy]]);

    /// The server cannot become a primary or replica. See its database cause.
    DatabaseBlocked = "database_blocked" { database: String, reason: Sentence, cause: Option<String> } =>
        warning("Database {database} of {group} on {node}< ({cause})>: {reason}.")
        .shared().notifies().explains(&[NOT_REPLICATING, CANNOT_RUN, &[Code::ServiceFailed]]);

    /// The services cannot start on this node.
    ServicesBlocked = "services_blocked" { reason: Sentence } =>
        warning("{group} on {node}: {reason}.")
        .shared().notifies().explains(&[CANNOT_RUN, &[Code::ResourceInUse, Code::SwitchoverFailed, Code::GroupStuck]]);

    /// The kernel refuses a virtual IP. As a last resort, the node serves without it.
    VipNotAdded = "vip_not_added" { addresses: Vec<String>, reason: String } =>
        warning("{node} cannot add {addresses} of {group}: {reason}.").remedy("Run $(xbeat doctor) on {node}.")
        .shared().notifies().costs(Standby).explains(&[CANNOT_RUN]);

    /// The holder cannot open `probe_port`, and switches over if possible.
    ProbePortUnanswered = "probe_port_unanswered" { port: u64, error: String } =>
        critical("{node} holds {group}, but cannot answer load balancers on probe port {port}: {error}.")
        .remedy("Change `probe_port`, or stop the program that uses it: see $(ss -tanp sport = {port}) on {node}.")
        .shared().notifies().costs(Service).explains(&[CANNOT_RUN]);

    /// A standby cannot open `probe_port`, and is only a last resort. If another program answers there, load
    /// balancers may send it clients.
    ProbePortUnavailable = "probe_port_unavailable" { port: u64, error: String } =>
        warning("{node} cannot open probe port {port} of {group}: {error}.")
        .remedy("Change `probe_port`, or stop the program that uses it: see $(ss -tanp sport = {port}) on {node}.")
        .shared().notifies().costs(Standby).explains(&[CANNOT_RUN]);

    /// The service survived a kill, and may still be writing. Do not start it elsewhere.
    ServiceStuck = "service_stuck" { service: Option<String>, reason: Option<String> } =>
        warning("A service of {group}< ({service})> does not stop on {node}<: {reason}>.")
        .remedy("Stop it manually, then run $(xbeat cleanup {group}) on {node}.")
        .shared().notifies().explains(&[CANNOT_RUN, &[Code::GroupStuck, Code::SwitchoverFailed]]);

    /// A check was added while the services ran, and has never passed. Its failures do not count on the holder, but
    /// the next node would wait for it.
    CheckUnproven = "check_unproven" { checks: Vec<String>, holder: String } =>
        warning("{group} would not start on {node}: check {checks} has never passed on {holder}, where it does not count yet.")
        .remedy("Correct or remove the check, then run $(xbeat push) on {holder}.")
        .shared().notifies().obstacle();

    /// A health check fails. The effect depends on its `mode`.
    CheckFailed = "check_failed" { check: String, reason: Option<String> } =>
        warning("Check {check} of {group} fails on {node}<: {reason}>.")
        .remedy("Fix the cause, then test with $(xbeat check) on {node}.")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A service fails too often or cannot start, so the node is a last resort. Only its own `xbeat status`
    /// shows the unit's log.
    ServiceFailed = "service_failed" { service: Option<String>, unit: Option<String>, reason: Option<String> } =>
        warning("<{service} of >{group} fails on {node}<: {reason}>.")
        .remedy("Fix the cause< in {unit}>, then run $(xbeat cleanup {group}) on {node}.")
        .shared().notifies().explains(&[CANNOT_RUN]);

    /// A health check has not passed since the services started.
    CheckPending = "check_pending" { check: String, reason: String } =>
        warning("{group} is starting on {node}, and waits for check {check}: {reason}.")
        .remedy("If this persists, see $(xbeat events) on {node}.").shared().explains(&[WAITING]);

    /// An operator or a package script stopped the service.
    ServiceStoppedExternally = "service_stopped_externally" { service: String, reason: Option<String>, restart_ms: Option<Duration>, failover_ms: Option<Duration> } =>
        warning("{service} of {group} was stopped outside xbeat on {node}<: {reason}>.\
                 < Unless it is back in {failover_ms}, another node takes over.>< If it stays stopped, xbeat starts it again within {restart_ms}.>")
        .shared().explains(&[WAITING]);

    /// A second instance runs on a standby. That endangers an exclusive service's data.
    ServiceStartedExternally = "service_started_externally" { service: String, unit: String } =>
        warning("{service} of {group} was started outside xbeat on {node}, which does not serve the group.")
        .remedy("Run $(systemctl stop {unit}) on {node}.").shared().explains(&[&[Code::ResourceInUse, Code::ForeignListener]]);

    /// On a standby, another process listens where the group's services do on the holder, at a port that a check names.
    /// xbeat never ends it.
    ForeignListener = "foreign_listener" { process: String, address: String, port: u64 } =>
        warning("{group} would not start on {node}: {process} listens on {address}, and xbeat did not start it.")
        .remedy("Stop that process, and whatever starts it: see $(ss -ltnp sport = {port}) on {node}.")
        .shared().notifies().obstacle();

    /// Connections queue at a busy or waiting service. xbeat does not restart it.
    ServiceNotAccepting = "service_not_accepting" { service: String, address: String, waited_ms: Duration } =>
        warning("{service} of {group} on {node} has accepted no connection on {address} for {waited_ms}.")
        .remedy("Check its log to see what it is waiting for.").shared();

    /// The check runs, but may not test what it should.
    CheckSuspect = "check_suspect" { checks: Vec<String>, reason: Sentence } =>
        warning("Check {checks} of {group} on {node}: {reason}.").shared();

    // Replication

    /// Commits hang until a majority has stored that the replica is out of sync.
    CommitsBlocked = "commits_blocked" { database: String } =>
        warning("Commits to database {database} of {group} are blocked on {node}, because no replica is connected.")
        .remedy("They resume once a majority of the agents is up: run $(systemctl start xbeat) on each node.")
        .shared().notifies();

    /// The replica lags by a minute or more, and commits do not wait for it.
    ReplicaLagging = "replica_lagging" { database: String, lag: String } =>
        warning("Database {database} of {group}: {lag}. A failover now would lose those writes.")
        .remedy("Check the network to {node}, and its disk.").shared().notifies();

    /// The replica is being rewound or cloned.
    ReplicaResyncing = "replica_resyncing" { database: String, progress: String } =>
        warning("Database {database} of {group}: {progress}.")
        .shared().costs(Standby).explains(&[NOT_REPLICATING, &[Code::NoRedundancy]]);

    /// xbeat keeps trying to start the replica's server.
    ReplicaStopped = "replica_stopped" { database: String } =>
        warning("The replica of database {database} of {group} is stopped on {node}.")
        .remedy("See $(journalctl -u xbeat-executor) on {node}.")
        .shared().notifies().costs(Standby).explains(&[&[Code::ReplicaDisconnected, Code::NoRedundancy]]);

    /// The replica receives nothing from the primary. xbeat keeps trying.
    ReplicaDisconnected = "replica_disconnected" { database: String, primary: String } =>
        warning("Database {database} of {group}: {node} is not replicating from {primary}.")
        .remedy("If this persists, run $(xbeat check) on {node}.")
        .shared().notifies().costs(Standby).explains(&[&[Code::NoRedundancy]]);

    // Groups that wait

    /// Only the node with the newest data may serve.
    GroupReserved = "group_reserved" { newest_write_ms: Option<Duration>, peer: Option<String>, removed: Option<String> } =>
        warning("{group} is reserved for {node}, the only node with its newest data.< The newest write on this node is {newest_write_ms} old.>")
        .remedy("<First put the [[node]] table of {removed} back into the configuration. >\
                 <If $(xbeat status) on {peer} shows it as up, only this node's network is broken. >Start {node}. \
                 Only if its data is permanently lost: power it off, and discard its last writes with \
                 $(xbeat maintenance off --without {node}) on a node with a replica.")
        .explains(&[WAITING]);

    /// In maintenance mode, a restarted holder does not start its group.
    GroupHeldByMaintenance = "group_held_by_maintenance" {} =>
        warning("{node} was restarted in maintenance mode, and no other node may serve {group}.")
        .remedy("Run $(xbeat maintenance off).").explains(&[WAITING]);

    /// Nothing fails over in maintenance mode. If only the agent is down, its services keep running.
    HolderDownInMaintenance = "holder_down_in_maintenance" {} =>
        warning("{group} stays on {node}, whose agent is down or unreachable: nothing fails over in maintenance mode.")
        .remedy("Run $(systemctl start xbeat) on {node}. Only if it is permanently lost: power it off, and run \
                 $(xbeat maintenance off --without {node}), which discards any writes that it has not replicated.")
        .explains(&[WAITING]);

    /// BGP sessions and probe ports close with the agent, even in maintenance mode.
    GroupNeedsAgent = "group_needs_agent" {} =>
        critical("Clients cannot reach {group}: its BGP routes or its probe port need the agent of {node}, which is down.")
        .remedy("Run $(systemctl start xbeat) on {node}.").costs(Service);

    /// Another program uses the group's disk or unit. xbeat leaves it alone.
    ResourceInUse = "resource_in_use" {} =>
        warning("A resource of {group} is in use outside xbeat on {node}, so the group cannot run there.")
        .remedy("See $(xbeat status) on {node}.").notifies().costs(Standby).explains(&[CANNOT_RUN]);

    /// Exclusive services wait until the previous holder is fenced.
    AwaitingFence = "awaiting_fence" {} =>
        warning("{group} waits until {node} is fenced, because its services may still run there.").explains(&[WAITING]);

    /// Exclusive services wait until the previous holder stops them or is reset.
    AwaitingWatchdog = "awaiting_watchdog" { remaining_ms: Duration } =>
        warning("{group} waits up to {remaining_ms} for the watchdog of {node}, because its services may still run there.")
        .remedy("Only if you have verified that {node} is powered off, run $(xbeat confirm-down {node}).").explains(&[WAITING]);

    /// The previous holder is stopping its exclusive services.
    AwaitingStop = "awaiting_stop" {} =>
        warning("{group} waits until {node} has stopped its services.").explains(&[WAITING]);

    /// An operator must confirm that the previous holder is off.
    AwaitingConfirmation = "awaiting_confirmation" {} =>
        warning("{group} waits for {node}: its services may still run there, and it cannot be fenced.")
        .remedy("Start its agent. Or power it off, then run $(xbeat confirm-down {node}).").explains(&[WAITING]);

    /// A switchover was cancelled, and the holder keeps serving.
    SwitchoverFailed = "switchover_failed" { service: Option<String>, reason: Option<String> } =>
        warning("{group} stays on {node}, because its services did not stop for a switchover< ({service}: {reason})>.")
        .remedy("Fix the cause, then run $(xbeat cleanup {group}) on {node}.").notifies();

    /// Both nodes served during a partition. This is reported for a day.
    SplitBrainOccurred = "split_brain_occurred" { lasted_ms: Duration, ended_ms: Duration } =>
        warning("Split brain: both nodes served {group} for {lasted_ms}, until {ended_ms} ago.")
        .remedy("Check whether clients changed data on both, then run $(xbeat cleanup {group}).").notifies();

    /// The nodes' configurations put the address into different groups.
    VipHeldElsewhere = "vip_held_elsewhere" { address: String } =>
        warning("{node} does not serve {address} of {group}, because another node assigns that address to a different group.")
        .remedy("Give all nodes the same configuration: $(xbeat push).").shared();

    // Probes from other nodes. A node is not a client, so a failed probe never causes a failover.

    /// The virtual IP no longer answers other nodes' probes.
    VipUnreachable = "vip_unreachable" { addresses: Vec<String> } =>
        warning("{node} serves {group}, but {reporters} can no longer reach {addresses}.")
        .remedy("Check the network and the routes of {node}, or switch over: $(xbeat standby {group}) on {node}.").shared().notifies()
        .explains(&[&[Code::GroupUnreachable]]);

    /// The holder serves only some of a group's virtual IPs, since the others' interface is down. No other node is
    /// better off, as when that network's switch is off.
    VipOffline = "vip_offline" { addresses: Vec<String>, interfaces: Vec<String> } =>
        critical("{node} serves {group} without {addresses}, for lack of a carrier on {interfaces}.")
        .remedy("If no node has a carrier there, check that network's switch.")
        .shared().notifies().costs(Service);

    /// The node has never reached the virtual IP, but may still take over.
    VipNotVisible = "vip_not_visible" { addresses: Vec<String>, interface: String, holder: String } =>
        warning("{node} cannot see {addresses} of {group} on {interface}, although {holder} serves it. After a failover, clients may not reach {node}.")
        .remedy("Compare the VLANs and the switch ports of both nodes.").shared();

    /// Clients reach ports that other nodes cannot, so those probes are ignored.
    PortsAdmitOnlyClients = "ports_admit_only_clients" {} =>
        info("The ports of {group} on {node} are open to clients, but not to the other nodes.").shared();

    /// Other nodes no longer reach a health check's port.
    PortUnreachable = "port_unreachable" { addresses: Vec<String> } =>
        warning("{node} serves {group}, but {reporters} can no longer connect to {addresses}.")
        .remedy("Check the firewall of {node}, or switch over: $(xbeat standby {group}) on {node}.").shared().notifies()
        .explains(&[&[Code::GroupUnreachable]]);

    // The state of a group. These are shown only while their cause is unknown.

    /// All other nodes' probes fail, and the holder has seen no TCP client for 30 s.
    GroupUnreachable = "group_unreachable" {} =>
        critical("Neither clients nor the other nodes reach {group} on {node}.")
        .effect("No client gets through.").shared().notifies().costs(Service);

    /// No node can run the group.
    GroupFailed = "group_failed" {} =>
        critical("{group} is not served: it fails on {node}, and no other node can take over.")
        .remedy("See $(xbeat status) on {node}.").notifies().costs(Service)
        .explains(&[&[Code::GroupFailing, Code::GroupLastResort]]);

    /// The holder's services do not stop, which blocks a failover.
    GroupStuck = "group_stuck" {} =>
        critical("{group} is not served: its services do not stop on {node}.")
        .remedy("See $(xbeat status) on {node}.").notifies().costs(Service);

    /// A restart has taken over 30 s, or a switchover over 5 minutes.
    GroupStalled = "group_stalled" { state: String, lasted_ms: Option<Duration> } =>
        critical("{group} is not served: it has been {state} on {node}< for {lasted_ms}>.")
        .remedy("See $(xbeat events) on {node}.").notifies().costs(Service);

    /// A switchover or restart is in progress.
    GroupInTransition = "group_in_transition" { state: String, lasted_ms: Duration } =>
        critical("{group} is not served: it has been {state} on {node} for {lasted_ms}.").costs(Service);

    /// There is a quorum, but no holder.
    GroupUnserved = "group_unserved" { reason: Option<String>, down: Vec<String> } =>
        critical("No node serves {group}.< On {reporters}: {reason}.>< Down or unreachable: {down}.>")
        .remedy("See $(xbeat why).").notifies().costs(Service);

    /// An unreachable node may be serving the group.
    GroupUnknown = "group_unknown" {} =>
        warning("This node cannot determine which node serves {group}.").remedy("Run $(xbeat status) on a node that reaches the others.").costs(Service);

    /// Services are not checked in maintenance mode, or without an executor.
    GroupUnchecked = "group_unchecked" {} =>
        warning("{node} holds {group}, but its services are not being checked.");

    /// A service, check or interface fails.
    GroupFailing = "group_failing" {} =>
        warning("{group} fails on {node}, which now serves it only as a last resort.")
        .remedy("See $(xbeat status) on {node}.").notifies().costs(Standby).explains(&[&[Code::NoRedundancy]]);

    /// The node ranks lower for up to ten minutes, in case its fault returns. It still replaces a holder that is
    /// dead or fails.
    GroupOnProbation = "group_on_probation" {} =>
        warning("{node} gave {group} up for a fault that has cleared, and ranks lower until its probation ends.")
        .remedy("If you have fixed the cause, run $(xbeat cleanup {group}) on {node}.")
        .explains(&[&[Code::GroupLastResort]]);

    /// A node on standby serves because no other could.
    StandbyServes = "standby_serves" { ready: Option<String> } =>
        warning("{node} serves {group} as the last resort, although it is on standby.")
        .remedy("<Run $(xbeat takeover {group}) on {ready} to switch over. >To keep it on {node}, run $(xbeat takeover {group}) on {node}.");

    /// An operator ran `xbeat standby`, or `xbeat reload --move` is at work.
    GroupOnStandby = "group_on_standby" {} =>
        warning("{node} is on standby for {group}, and serves it only as a last resort.")
        .remedy("To end that, run $(xbeat standby --off) on {node}. To fail back as well, run $(xbeat takeover {group}) on {node}.");

    /// The node ranks lower, and is not known to be on standby. It reports the cause itself.
    GroupLastResort = "group_last_resort" {} =>
        warning("{node} serves {group} only as a last resort.").remedy("See $(xbeat status) on {node}.");

    /// The group would not survive another failure.
    NoRedundancy = "no_redundancy" { critical_nodes: Vec<String>, reason: String } =>
        warning("No redundancy for {group}: {reason}. Single point of failure: {critical_nodes}.")
        .effect("No redundancy left.").costs(Standby);

    // Differences between nodes

    /// A path in `compare` has differed from the holder's for three minutes. So has a part of the database's
    /// configuration with `compare = "warn"`, or only the primary archives.
    StandbyDiffers = "standby_differs" { holder: String, items: Vec<String>, missing: Vec<String>, path: Option<String> } =>
        warning("{node} is not ready for {group}.< It differs from {holder} in {items}.>< It lacks what {holder} has: {missing}.>")
        .remedy("Make the nodes equal, or list what may differ in `compare_exclude`.< To see how {path} differs, run $(xbeat diff --compare) on {holder}.>")
        .shared().notifies().obstacle();

    /// A part of the database's configuration has differed from the primary's for three minutes.
    DatabaseDiffers = "database_differs" { holder: String, items: Vec<String>, missing: Vec<String> } =>
        info("The database of {group} would behave differently on {node}.< It differs from {holder} in {items}.>< It lacks what {holder} has: {missing}.>")
        .remedy("Make the nodes equal, or list what may differ in `compare_exclude`.").shared();

    /// A node cannot read what the configuration asks it to compare, or that exceeds a limit.
    CompareFailed = "compare_failed" { items: Vec<String>, reason: String } =>
        warning("{node} cannot compare {items} of {group}: {reason}.")
        .remedy("Fix that, or change `compare`.").shared().notifies();

    /// It is unknown whether two nodes are equal, for example if one cannot read a file.
    CompareUnknown = "compare_unknown" { items: Vec<String>, reason: String } =>
        info("Not compared on {node}: {items} of {group}, because {reason}.").shared();

    // Clients

    /// Long-lived clients have not reconnected, and `alert_missing_clients` is set.
    ClientsLost = "clients_lost" { count: u64 } =>
        warning("Clients of {group} that have not reconnected to {node}: {count}.")
        .remedy("Restart the applications on the machines that $(xbeat clients {group}) lists, or dismiss this with $(xbeat cleanup {group}) on {node}.")
        .shared().notifies_locally("clients of {group}");

    /// Long-lived clients have not reconnected since the failover, or were shut down.
    ClientsMissing = "clients_missing" { count: u64 } =>
        info("Clients of {group} that have not reconnected to {node}: {count}.")
        .remedy("See $(xbeat clients {group}) on {node}.").shared();

    // Peer reports

    /// The problem has a code of a later release, or details that are too long for heartbeats.
    DetailsUnavailable = "details_unavailable" { code: String } =>
        warning("{reporters} reports {code}< for {group}>.").remedy("See $(xbeat status) on {reporters}.").shared();

    /// A node that has just started or returned is not ready until its report arrives, within a few
    /// heartbeats.
    ReportPending = "report_pending" {} =>
        info("The report of {node} has not arrived yet.");

    /// The node's problems are unknown: its control thread hangs, or votes fill its heartbeats, as with 32
    /// nodes and 63 groups.
    ReportMissing = "report_missing" {} =>
        warning("The report of {node} does not arrive, so its problems are unknown.").remedy("See $(xbeat status) on {node}.");

    /// Heartbeats carry about 4 kB of problems per node, the most severe first.
    ProblemsOmitted = "problems_omitted" { count: u64 } =>
        warning("{node} has more problems ({count}) than heartbeats can carry.").remedy("See $(xbeat status) on {node}.").shared();
}
