//! What the other threads tell the control thread for people. Each note becomes a line of `xbeat events`.

use std::net::IpAddr;

use agent_api::event::EventKind;
use agent_api::words::{AddressChange, InterfaceChange, PingState};
use agent_common::{Explanation, GroupId, LinkId, LinkSet, Name, NodeId, Release, Remark};
use agent_config::receive_mode::ModeReason;
use agent_config::settings::{ReceiveMode, Settings};
use agent_core::{AddressRef, Answer, Failure, Instant, Transition};
use agent_kernel::watchdog::Unguarded;
use nix::errno::Errno;

/// An `Answer` has the ticket of its command. `SelfFenced` says that the addresses of a lost lease could not be removed, so that
/// the watchdog must reset this node. A `Rival` is another node that uses this one's id. The place of an interface is
/// that in [`agent_config::addresses::followed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Transition(Transition),
    Address {
        at: Instant,
        address: AddressRef,
        done: AddressChange,
    },
    /// An address could not be added now, as far as that shows without a try.
    NotAddable {
        at: Instant,
        address: AddressRef,
        failure: Failure,
    },
    Answer {
        at: Instant,
        ticket: u32,
        answer: Answer,
    },
    Named {
        at: Instant,
        node: NodeId,
        name: Name,
        release: Release,
    },
    /// What another node says of the last move of a group.
    Explained {
        at: Instant,
        node: NodeId,
        explanation: Explanation,
    },
    /// A piece of what another node says about a group.
    Remark {
        at: Instant,
        node: NodeId,
        remark: Remark,
    },
    SelfFenced {
        at: Instant,
        group: GroupId,
    },
    Interface {
        at: Instant,
        place: u8,
        change: InterfaceChange,
        view: InterfaceView,
    },
    Line {
        at: Instant,
        line: u8,
        change: LineChange,
    },
    Ping {
        at: Instant,
        group: u8,
        from: PingState,
        to: PingState,
    },
    Rival {
        at: Instant,
        sighting: Sighting,
    },
    WatchdogFailed {
        at: Instant,
        why: Unguarded,
    },
    Services {
        at: Instant,
        event: Box<EventKind>,
    },
    /// The executor has reported other problems than before. That is no event, but the peers must learn it.
    ServiceProblems {
        at: Instant,
    },
    Connections {
        at: Instant,
        news: ConnectionNews,
    },
}

impl Note {
    pub const fn at(&self) -> Instant {
        match self {
            Self::Transition(transition) => transition.at,
            Self::Address { at, .. }
            | Self::NotAddable { at, .. }
            | Self::Answer { at, .. }
            | Self::Named { at, .. }
            | Self::Explained { at, .. }
            | Self::Remark { at, .. }
            | Self::SelfFenced { at, .. }
            | Self::Ping { at, .. }
            | Self::Line { at, .. }
            | Self::Interface { at, .. }
            | Self::Rival { at, .. }
            | Self::WatchdogFailed { at, .. }
            | Self::Services { at, .. }
            | Self::ServiceProblems { at }
            | Self::Connections { at, .. } => *at,
        }
    }
}

/// Of connections between clients and service addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionNews {
    /// Clients were told that their connections to a node have ended.
    Ended { group: GroupId, of: NodeId, count: u32 },
    /// So many regular clients have not connected again.
    Missing { group: GroupId, count: u64 },
    /// There are more than a node keeps.
    Full,
    /// This node's firewall lets nobody tell the clients.
    Forbidden { group: GroupId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineChange {
    Open,
    Lost(Loss),
}

/// Room for the notes of a thread that may say something about every address or service at once.
pub const NOTES: usize = 4096;
/// Room for those of any other thread. All room is locked memory.
pub const FEW_NOTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct InterfaceView {
    /// 0 if the interface is not there.
    pub index: u32,
    /// Whether it is up and has a carrier.
    pub carries: bool,
    /// Whether it does not carry because somebody has set it down.
    pub is_set_down: bool,
    /// How it receives heartbeats; `None` if it is not there, or no link uses it.
    pub mode: Option<ReceiveMode>,
    pub mode_reason: ModeReason,
    pub guard: AddressGuard,
    /// Whether an `ingress` qdisc keeps the gate, or its outgoing half, from it.
    pub has_ingress_qdisc: bool,
    /// The links that work on it.
    pub usable: LinkSet,
}

impl InterfaceView {
    pub fn set_reception(&mut self, reception: Option<(ReceiveMode, ModeReason)>) {
        self.mode = reception.map(|(mode, _)| mode);
        self.mode_reason = reception.map(|(_, reason)| reason).unwrap_or_default();
    }
}

/// Who guards the service addresses on an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum AddressGuard {
    /// There is none to guard.
    #[default]
    NoAddress,
    Kernel,
    /// The agent, since there is no gate in the kernel.
    Userspace,
    /// The kernel's gate cannot be attached, so that nothing is served there.
    Missing,
}

impl AddressGuard {
    /// As `status --json` writes it.
    pub const fn label(self) -> Option<&'static str> {
        match self {
            Self::NoAddress => None,
            Self::Kernel => Some("kernel"),
            Self::Userspace => Some("userspace"),
            Self::Missing => Some("missing"),
        }
    }
}

/// Why a serial line cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Missing,
    Denied,
    Busy,
    Unusable,
    Hangup,
    /// Reading or writing failed, with this errno.
    Failed(i32),
}

impl Loss {
    pub fn text(self) -> String {
        match self {
            Self::Missing => "there is no such device".to_owned(),
            Self::Denied => "not permitted: run the agent as root, or in the device's group".to_owned(),
            Self::Busy => "another process has it (a getty? another agent?)".to_owned(),
            Self::Unusable => "it is no serial device, or there is none behind it".to_owned(),
            Self::Hangup => "it hung up: unplugged, or its driver is gone".to_owned(),
            Self::Failed(errno) => Errno::from_raw(errno).desc().to_owned(),
        }
    }
}

/// A heartbeat with this node's id that this process has not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sighting {
    /// `None` if it came over a serial line.
    pub address: Option<IpAddr>,
    pub link: Option<LinkId>,
    pub incarnation: u64,
    /// Whether it cannot be a replay of what this node has sent.
    pub is_ahead: bool,
    /// How many there were since the sighting before.
    pub frames: u64,
}

impl Sighting {
    pub fn place(&self, settings: &Settings) -> String {
        let link = self.link.map(|link| format!(" on link {}", settings.link_name(link))).unwrap_or_default();
        match self.address {
            Some(address) => format!("at {address}{link}"),
            None if self.link.is_some() => format!("somewhere{link}"),
            None => "somewhere; only its peers hear it".to_owned(),
        }
    }
}
