//! Defines the events that other threads report to the control thread, which turns them into the lines of
//! `xbeat events`.

use std::net::IpAddr;

use agent_api::event::EventKind;
use agent_api::states::{AddressChange, InterfaceChange, PingState, SessionState};
use agent_common::{Datagram, GroupId, LinkId, LinkSet, Name, NodeId, Release};
use agent_config::receive_mode::ModeReason;
use agent_config::settings::{ReceiveMode, Settings};
use agent_core::{AddressRef, Change, CommandReply, Failure, Instant};
use agent_kernel::watchdog::Unguarded;
use nix::errno::Errno;

use crate::channels::drain_view::DrainProgress;

/// An event for the control thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThreadEvent {
    pub at: Instant,
    pub what: Occurrence,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Occurrence {
    /// A transition of the core.
    Core(Change),
    /// A virtual IP was added, deleted or announced.
    Address { address: AddressRef, done: AddressChange },
    /// The kernel has explained why it does not add a virtual IP. The core gets only the error number.
    AddressRefused { address: IpAddr, text: String },
    /// A virtual IP was announced again, after a claim from the MAC address `claimant`.
    Defended { address: AddressRef, claimant: [u8; 6] },
    /// The precheck predicts that a virtual IP cannot be added.
    NotAddable { address: AddressRef, failure: Failure },
    /// The result of the command with this ticket.
    Answer { ticket: u32, answer: CommandReply },
    /// A heartbeat has named its sender.
    PeerIdentified { node: NodeId, name: Name, release: Release },
    /// A heartbeat has carried a part of a report.
    Datagram { node: NodeId, datagram: Datagram },
    /// The next datagram may be queued.
    DatagramSent,
    /// The virtual IPs of a lost lease could not be removed, so the watchdog must reset this node.
    SelfFenced { group: GroupId },
    /// `position` is an index into the list of monitored interfaces.
    Interface { position: u8, change: InterfaceChange, view: InterfaceView },
    /// A serial line was opened or lost.
    Line { line: u8, change: LineChange },
    /// A ping group has changed its state.
    Ping { group: u8, from: PingState, to: PingState },
    /// A BGP session has come up or gone down.
    Bgp { router: String, state: SessionState, error: Option<String> },
    /// Another machine uses this node's id.
    DuplicateNode { duplicate: DuplicateReport },
    /// The watchdog device may reset this machine.
    WatchdogFailed { why: Unguarded },
    /// An event of the executor.
    Services { event: Box<EventKind> },
    /// The executor's list of problems has changed. This is not logged as an event, but must be sent to the
    /// peers.
    ServiceProblems,
    /// An event of the `clients` thread.
    Connections { event: ConnectionEvent },
}

impl Occurrence {
    pub const fn at(self, at: Instant) -> ThreadEvent {
        ThreadEvent { at, what: self }
    }
}

impl ThreadEvent {
    /// Returns whether this only carries reports, and so changes nothing that this node reports itself.
    pub const fn is_report_traffic(&self) -> bool {
        matches!(self.what, Occurrence::Datagram { .. } | Occurrence::DatagramSent)
    }
}

/// An event that concerns client connections to virtual IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// The clients' connections to the node `previous_holder` were reset.
    Ended { group: GroupId, previous_holder: NodeId, count: u32 },
    /// This many long-lived clients have not reconnected.
    Missing { group: GroupId, count: u64 },
    /// A drain has begun or ended.
    Drain { group: GroupId, progress: DrainProgress },
    /// The connection table is full.
    Full,
    /// The local firewall blocks the packets that reset client connections.
    Forbidden { group: GroupId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineChange {
    Open,
    Lost(LineError),
}

/// Event queue capacity for a thread that may report on every address or service at once.
pub const EVENT_QUEUE_LARGE: usize = 4096;
/// Event queue capacity for other threads. Queues are locked in memory, so they are kept small.
pub const EVENT_QUEUE_SMALL: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct InterfaceView {
    /// The interface index; 0 if the interface is absent.
    pub index: u32,
    /// Set if the interface is up and has a carrier.
    pub has_carrier: bool,
    /// Set if the interface is administratively down.
    pub is_admin_down: bool,
    /// The receive mode for heartbeats; `None` if the interface is absent or no link uses it.
    pub mode: Option<ReceiveMode>,
    pub mode_reason: ModeReason,
    pub guard: AddressGuard,
    /// Set if an `ingress` qdisc prevents attaching the gate or its egress half.
    pub has_ingress_qdisc: bool,
    /// The working links on this interface.
    pub usable: LinkSet,
}

impl InterfaceView {
    pub fn set_reception(&mut self, reception: Option<(ReceiveMode, ModeReason)>) {
        self.mode = reception.map(|(mode, _)| mode);
        self.mode_reason = reception.map_or_default(|(_, reason)| reason);
    }
}

/// The mechanism that blocks an interface's virtual IPs when their lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum AddressGuard {
    /// The interface has no virtual IP.
    #[default]
    NoAddress,
    Kernel,
    /// The agent, because the kernel gate is not in use.
    Userspace,
    /// None: the kernel gate cannot be attached, so nothing is served on the interface.
    Missing,
}

impl AddressGuard {
    /// Returns the value for `status --json`.
    pub const fn label(self) -> Option<&'static str> {
        match self {
            Self::NoAddress => None,
            Self::Kernel => Some("kernel"),
            Self::Userspace => Some("userspace"),
            Self::Missing => Some("missing"),
        }
    }
}

/// The reason why a serial line cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineError {
    Missing,
    Denied,
    Busy,
    Unusable,
    Hangup,
    /// A read or write failed with this errno.
    Failed(i32),
}

impl LineError {
    pub fn text(self) -> String {
        match self {
            Self::Missing => "there is no such device".to_owned(),
            Self::Denied => "not permitted: run the agent as root, or in the device's group".to_owned(),
            Self::Busy => "another process has it (a getty? another agent?)".to_owned(),
            Self::Unusable => "it is not a serial device, or no hardware is attached".to_owned(),
            Self::Hangup => "it hung up: unplugged, or its driver is gone".to_owned(),
            Self::Failed(errno) => Errno::from_raw(errno).desc().to_owned(),
        }
    }
}

/// A received heartbeat that has this node's id but was not sent by this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DuplicateReport {
    /// The source address; `None` on a serial line.
    pub address: Option<IpAddr>,
    pub link: Option<LinkId>,
    pub incarnation: u64,
    /// Set if the heartbeat is newer than any that this node has sent, so that it cannot be a replay.
    pub is_ahead: bool,
    /// Number of such frames since the previous report.
    pub frames: u64,
}

impl DuplicateReport {
    pub fn location(&self, settings: &Settings) -> String {
        let link = self.link.map_or_default(|link| format!(" on link {}", settings.link_name(link)));
        match self.address {
            Some(address) => format!("at {address}{link}"),
            None if self.link.is_some() => format!("somewhere{link}"),
            None => "somewhere; only the peers receive its heartbeats".to_owned(),
        }
    }
}
