//! One machine: a clock, a kernel, a disk, and an agent that may be paused, killed and restarted.

use std::collections::VecDeque;
use std::time::Duration;

use agent_common::{GroupId, LinkSet, NodeId};
use agent_core::config::{Kept, Settled};
use agent_core::register::Register;
use agent_core::{
    Action, AddressRef, Carried, Event, Failure, Instant, Node, Operator, PeerState, Reading, ServicesOrder,
    ServicesReport, ServicesState,
};

use super::clock::Clock;
use super::kernel::{Kernel, Truth};
use super::packet::{GROUPS, NODES};
use super::plan::{List, nanos};
use super::servers::Database;

/// What the agent finds when it runs, apart from the slots.
#[derive(Clone, Copy, Debug)]
pub(super) enum Message {
    Ended {
        address: AddressRef,
        attempt: u32,
        acquires: bool,
        result: Result<(), Failure>,
    },
    /// The kernel raised a minimum epoch.
    MinEpoch {
        group: u8,
    },
    Operator {
        ticket: u32,
        what: Operator,
    },
    /// The clock is slewed from now on, or no more.
    Slew {
        ppm: i64,
    },
    /// The executor has reported.
    Services {
        group: GroupId,
        report: ServicesReport,
    },
    /// The etcd promises its vote until this time.
    Register {
        until: Instant,
    },
    /// The watchdog runs.
    Watchdog,
    /// A fence device has answered.
    Fenced {
        peer: NodeId,
        is_off: bool,
    },
    /// This many ping groups are reached.
    Reach {
        score: u8,
    },
    Kept {
        number: u32,
    },
    /// These groups have an interface without a carrier.
    #[cfg(test)]
    NoCarrier {
        groups: agent_common::GroupSet,
    },
    /// The ping group answered a request that was sent then.
    Ping {
        sent: Instant,
    },
}

impl Message {
    /// The event that the core gets.
    pub(super) fn event(self, kernel: &Kernel) -> Option<Event<'static>> {
        Some(match self {
            Self::Ended { address, attempt, acquires: true, result } => {
                Event::Acquired { address, attempt, result }
            }
            Self::Ended { address, attempt, acquires: false, result } => {
                Event::Released { address, attempt, result }
            }
            Self::MinEpoch { group } => {
                let epoch = kernel.gates[usize::from(group)].min_epoch;
                Event::MinEpoch { group: GroupId::new(group)?, epoch }
            }
            Self::Operator { ticket, what } => Event::Operator { ticket, what },
            #[cfg(test)]
            Self::NoCarrier { groups } => Event::NoCarrier { groups },
            Self::Kept { number } => Event::Kept { number },
            Self::Services { group, report } => Event::Services { group, report },
            Self::Register { until } => Event::Register { until },
            Self::Watchdog => Event::Watchdog { armed: true },
            Self::Fenced { peer, is_off } => Event::Fenced { peer, done: is_off },
            Self::Reach { score } => Event::Connectivity { score },
            Self::Ping { sent } => Event::Ping { reached: Some(sent) },
            Self::Slew { ppm } => Event::Slew { ppm: u32::try_from(ppm.unsigned_abs()).ok()? },
        })
    }
}

/// An action that waits for its turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A heartbeat, already written.
    Send {
        packet: u32,
        links: LinkSet,
    },
    Other(Action),
}

/// What was read about a peer. Each value is a stamp, and the deadtime that was announced with it, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Read {
    /// The least time for which the peer must count as alive: by its newest heartbeat that was in time, or by a late one if that ends sooner.
    pub(super) least: Option<(Instant, u64)>,
    /// The longest time for which the peer may count as alive: by its newest heartbeat that was in time, or by a late one if that ends later.
    pub(super) most: Option<(Instant, u64)>,
}

#[derive(Debug)]
pub(super) struct Agent {
    pub(super) node: Node,
    pub(super) inbox: Vec<Message>,
    pub(super) is_paused: bool,
    /// Whether the agent must run a round when it continues.
    pub(super) woken: bool,
    pub(super) reading: Option<Instant>,
    pub(super) steps: VecDeque<Step>,
    pub(super) armed: u32,
    /// By peer: the slot's generation at the last reading.
    pub(super) seen: [u32; NODES],
    /// By peer: its state, according to the core.
    pub(super) believed: [PeerState; NODES],
    /// By peer: how long it must count as alive, by what was read.
    pub(super) read: [Read; NODES],
    /// By peer: the last incarnation that was read.
    life_read: [u64; NODES],
    /// The ticket of a pause that the operator asked for.
    pub(super) pausing: Option<u32>,
    /// By peer: until when it must not be called dead, because it was alive when this agent took over, and its slot may be new.
    pub(super) spared_until: [Instant; NODES],
    initdead: u64,
}

impl Agent {
    pub(super) fn new(node: Node, initdead: Duration) -> Self {
        Self {
            node,
            inbox: Vec::new(),
            is_paused: false,
            woken: false,
            reading: None,
            steps: VecDeque::new(),
            armed: 0,
            seen: [0; NODES],
            believed: [PeerState::Unknown; NODES],
            read: [Read::default(); NODES],
            life_read: [0; NODES],
            pausing: None,
            spared_until: [Instant::ZERO; NODES],
            initdead: nanos(initdead),
        }
    }

    /// Takes over what the core was handed about its peers, at `local`. Only the first `listed` of them are still there. Slots that are
    /// not new show themselves who is alive.
    pub(super) fn take_over(&mut self, carried: &Carried, listed: usize, local: Instant, is_new: bool) {
        for peer in carried.peers.iter().filter(|peer| peer.node.index() < listed) {
            let index = peer.node.index();
            self.believed[index] = peer.state;
            if is_new && matches!(peer.state, PeerState::Up | PeerState::Late | PeerState::Leaving) {
                let deadtime = Duration::from_micros(u64::from(peer.deadtime_us));
                self.spared_until[index] = local.after(deadtime);
            }
        }
    }

    /// Whether the core has finished, and judges nobody any more.
    pub(super) fn has_left(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Other(Action::Finished)))
    }

    /// The core read its slot of `peer`. A new life that does not count yet is a sign of life once, when it is first read. The deadtime
    /// of the life before then stays valid: `initdead` at most.
    pub(super) fn note_reading(&mut self, peer: usize, truth: &Truth, reading: &Reading) {
        let (read, initdead) = (&mut self.read[peer], self.initdead);
        if truth.incarnation > self.life_read[peer] {
            self.life_read[peer] = truth.incarnation;
            let born = reading.heard_at.min(reading.read_at);
            read.least = None;
            read.most = read.most.map(|(stamp, deadtime)| (stamp.max(born), deadtime.max(initdead)));
        }
        let Some(heard) = truth.newest else { return };
        let end = |(stamp, deadtime): &(Instant, u64)| stamp.0 + deadtime;
        let counts = (heard.stamp, heard.deadtime);
        if heard.is_in_time && (heard.is_answer || read.least.is_some()) {
            *read = Read { least: Some(counts), most: Some(counts) };
        } else {
            let latest = (Instant(heard.stamp.0.saturating_sub(heard.excess)), heard.deadtime);
            read.least = read.least.map(|least| std::cmp::min_by_key(least, counts, end));
            let first = (latest.0, latest.1.max(initdead));
            read.most = Some(read.most.map_or(first, |most| std::cmp::max_by_key(most, latest, end)));
        }
    }
}

/// What the next agent of a machine starts with.
#[derive(Clone, Debug)]
pub(super) enum Next {
    Fresh,
    /// This incarnation, whatever the disk says.
    Incarnation(u64),
    /// The state that the last agent handed over.
    Carried(Box<Carried>),
}

/// The services of one group on one machine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stack {
    pub(super) order: ServicesOrder,
    pub(super) report: ServicesReport,
    /// Whether one of the services may write to what all machines share: from the order to run until a stop has ended.
    pub(super) may_write: bool,
}

impl Stack {
    pub(super) fn runs(&self) -> bool {
        self.report.state == ServicesState::Running
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) id: u8,
    pub(super) clock: Clock,
    /// Milliseconds since 1970 when the clock showed zero.
    pub(super) wall_ms_at_zero: u64,
    pub(super) kernel: Kernel,
    pub(super) agent: Option<Agent>,
    pub(super) disk: u64,
    /// The highest incarnation that this machine ever used.
    pub(super) highest: u64,
    pub(super) life: u32,
    /// A machine without power receives nothing.
    pub(super) is_up: bool,
    pub(super) is_frozen: bool,
    /// When a frozen machine continues.
    pub(super) thaws_at: u64,
    pub(super) next: Next,
    pub(super) list: List,
    /// The next agent reads this list.
    pub(super) new_list: Option<List>,
    /// What the machine has on its disk about the voters.
    pub(super) settled: Settled,
    /// The deadtime in this node's configuration.
    pub(super) deadtime_us: u64,
    /// Whether somebody put a group on standby here, or told the node to leave.
    pub(super) stood_by: bool,
    /// What the machine has on its disk about maintenance.
    pub(super) kept: Kept,
    /// Whether the node's configuration lists the nodes that joined.
    pub(super) knows_joined: bool,
    /// By group: whether the present agent has opened its gate.
    pub(super) has_opened: [bool; GROUPS],
    /// By how much the clock is being slewed, parts per million.
    pub(super) slewed: i64,
    pub(super) addresses: [bool; GROUPS],
    pub(super) stacks: [Stack; GROUPS],
    /// By group: this machine's copy of the data.
    pub(super) databases: [Database; GROUPS],
    /// What the machine's executor knows about the etcd, and how often the machine has booted.
    pub(super) register: Register,
    pub(super) boots: u32,
    /// When the machine's executor next checks whether it must ask the etcd, in true time.
    pub(super) asks_at: u64,
    /// Whether the machine's disk stores nothing.
    pub(super) never_saves: bool,
    /// Bit for each node that the machine's agent no longer wants to be switched off.
    pub(super) spared: u8,
    /// By group: whether the machine's services never stop.
    pub(super) never_stops: [bool; GROUPS],
    /// Whether the machine's fence device does nothing, and says so.
    pub(super) never_off: bool,
    /// When the machine's watchdog resets it, if the watchdog runs.
    pub(super) resets_at: Option<u64>,
    /// The life of the agent that has opened the watchdog.
    pub(super) opened_in: u32,
    /// The result of every attempt to add an address.
    pub(super) acquires: Result<(), Failure>,
    tickets: u32,
}

impl Machine {
    /// Removes what an agent that died has left. `has_data`: the executor keeps running its services, since the next agent has given no order yet.
    pub(super) fn forget_agent(&mut self, has_data: bool) {
        self.stood_by = false;
        self.addresses = [false; GROUPS];
        if has_data {
            self.stacks.iter_mut().for_each(|stack| stack.report.number = 0);
        }
        self.kernel.forget(&[]);
    }

    pub(super) fn new(id: u8, clock: Clock, kernel: Kernel, list: List) -> Self {
        Self {
            id,
            clock,
            wall_ms_at_zero: 0,
            kernel,
            agent: None,
            disk: 0,
            highest: 0,
            life: 0,
            is_up: true,
            is_frozen: false,
            thaws_at: 0,
            next: Next::Fresh,
            list,
            new_list: None,
            settled: Settled::default(),
            deadtime_us: 0,
            stood_by: false,
            kept: Kept::default(),
            knows_joined: false,
            has_opened: [false; GROUPS],
            slewed: 0,
            addresses: [false; GROUPS],
            stacks: [Stack::default(); GROUPS],
            databases: Default::default(),
            register: Register::default(),
            boots: 0,
            asks_at: 0,
            never_saves: false,
            spared: 0,
            never_stops: [false; GROUPS],
            never_off: false,
            resets_at: None,
            opened_in: 0,
            acquires: Ok(()),
            tickets: 0,
        }
    }

    /// Sends a message to a running agent. Returns false if none runs.
    pub(super) fn tell(&mut self, message: Message) -> bool {
        let Some(agent) = self.agent.as_mut() else { return false };
        agent.inbox.push(message);
        true
    }

    /// Gives a command of the operator. Returns its ticket, or `None` if no agent runs.
    pub(super) fn command(&mut self, what: Operator) -> Option<u32> {
        self.tickets += 1;
        let ticket = self.tickets;
        self.tell(Message::Operator { ticket, what }).then_some(ticket)
    }

    /// Whether the addresses of `group` answer at the true time `now`.
    pub(super) fn is_open(&self, group: usize, now: u64) -> bool {
        self.is_up && !self.is_frozen && self.kernel.gates[group].is_open(self.clock.at(now))
    }
}
