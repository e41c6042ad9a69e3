//! Defines what a step of a script can do. This is the reference of the language: each entry has the step's word,
//! and each key with its default. A `Share` is in permille here, and a percentage in a script.

use super::field::{
    ALL, Count, FOREVER, Field, Fields, Flag, HOLDER, Number, Set, Share, Signed, Span, Words,
};
use crate::net::Path;

/// Defines [`Fault`] from a table. A key's kind is a variant of [`Field`], and its type has the same name.
macro_rules! faults {
    ($(
        $(#[$doc:meta])*
        $name:ident $word:literal {
            $($(#[$key_doc:meta])* $field:ident $key:literal: $kind:ident $(<$words:ty>)? = $default:expr,)*
            $(..$path:ident)?
        }
    )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Fault {
            $($(#[$doc])* $name { $($(#[$key_doc])* $field: $kind $(<$words>)?,)* $($path: Path)? },)*
        }

        impl Fault {
            /// Each fault with its defaults.
            pub(crate) const DEFAULTS: &[Self] = &[$(Self::$name { $($field: $default,)* $($path: Path::QUIET)? },)*];

            pub(crate) const fn word(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => $word,)*
                }
            }

            pub(crate) fn fields(&mut self) -> Fields<'_> {
                match self {
                    $(Self::$name { $($field,)* $($path)? } => {
                        [$(($key, Field::$kind($field)),)*].into_iter()$(.chain($path.fields()))?.collect()
                    })*
                }
            }
        }
    };
}

/// The type of a key whose value is a word.
type Word<T> = T;

faults! {
    /// Only lets the time pass.
    Wait "wait" {}
    /// Checks a count since the start of the run. Counts by node are summed over `node`. It needs a bound.
    Expect "expect" {
        counter "count": Word<Counter> = Counter::Served,
        nodes "node": Set = ALL,
        min "min": Number = 0,
        max "max": Number = u64::MAX,
    }

    /// Cuts the paths between two sets of nodes, until they heal.
    Cut "cut" {
        from "from": Set = HOLDER,
        to "to": Set = ALL,
        links "links": Set = ALL,
        is_one_way "one-way": Flag = false,
    }
    /// Ends all cuts and all loss.
    Heal "heal" {}
    /// Gives paths another delay and loss. The further keys are those of the `network` line, and one that is
    /// left out returns to its default.
    Degrade "degrade" {
        from "from": Set = ALL,
        to "to": Set = ALL,
        links "links": Set = ALL,
        ..path
    }
    /// Makes an attacker delay each heartbeat for longer than the one before.
    Delay "delay" {
        from "from": Set = HOLDER,
        to "to": Set = ALL,
        growth "growth": Span = 0,
    }
    /// Takes away or restores the carrier of the clients' network, which is link 0.
    Carrier "carrier" {
        nodes "node": Set = HOLDER,
        is_up "up": Flag = false,
    }
    /// Sets the loss at switch ports of the clients' network, in each direction. The `gateway` has a port too.
    Port "port" {
        nodes "node": Set = HOLDER,
        loss "loss": Share = 1000,
        /// Whether the loss moves with the group instead.
        follows "follows-holder": Flag = false,
        /// Whether heartbeats are spared.
        only_probes "only-probes": Flag = false,
    }
    /// Breaks or repairs the trunk from a switch of the clients' network to the next. Every port keeps its carrier.
    Trunk "trunk" {
        switch "switch": Count = 0,
        is_up "up": Flag = false,
    }
    /// Pulls or replaces the cables of link 1.
    Cable "cable" {
        nodes "node": Set = HOLDER,
        is_up "up": Flag = false,
    }
    /// With `scenario=clients`: breaks or repairs the service, or something `minor` that only a check depends on.
    Service "service" {
        nodes "node": Set = HOLDER,
        is_broken "broken": Flag = true,
        is_minor "minor": Flag = false,
    }
    /// With `scenario=clients`: makes each holder's service fail `after` it got the clients, until they leave.
    Overload "overload" {
        after "after": Span = 0,
        is_on "on": Flag = true,
    }
    /// Lets another host claim the virtual IP, every 100 ms. The step lasts that long.
    ClaimVip "claim-vip" {
        times "times": Count = 1,
    }
    /// Sets the number of ping groups that nodes reach.
    Score "score" {
        nodes "node": Set = HOLDER,
        pings "pings": Count = 0,
    }
    /// Makes the ping group of the tie-break ignore a node. If it replies to `one-side`, it changes to that node.
    LosePing "lose-ping" {
        nodes "node": Set = HOLDER,
        span "for": Span = FOREVER,
    }

    /// Pauses the agent.
    Pause "pause" {
        nodes "node": Set = HOLDER,
        span "for": Span = FOREVER,
        /// Whether the time counts from the expiry of its lease.
        is_past_expiry "past-expiry": Flag = false,
    }
    /// Pauses the whole machine.
    Freeze "freeze" {
        nodes "node": Set = HOLDER,
        span "for": Span = FOREVER,
        stops_clock "clock-stops": Flag = true,
    }
    /// Kills the agent. The next one starts when it has been `down`.
    Crash "crash" {
        nodes "node": Set = HOLDER,
        down "down": Span = FOREVER,
    }
    /// Starts an agent that is down.
    Start "start" {
        nodes "node": Set = ALL,
    }
    /// Cuts the power.
    PowerOff "power-off" {
        nodes "node": Set = HOLDER,
        down "down": Span = FOREVER,
        /// The step by which the wall clock is behind afterwards.
        clock_back "clock-back": Span = 0,
        /// The number of confirmed writes that a replica loses.
        lost_writes "loses-writes": Count = 0,
        is_damaged "damages-data": Flag = false,
        /// Whether the data volume returns to its last `backup`.
        is_reverted "reverts-volume": Flag = false,
        forgets_log "forgets-events": Flag = false,
    }
    /// Kills the agent, and rolls its state back by so many `starts`, or else deletes it.
    LoseState "lose-state" {
        nodes "node": Set = HOLDER,
        down "down": Span = 0,
        starts "starts": Count = u8::MAX,
        /// Whether the first configuration returns too.
        has_old_config "old-config": Flag = false,
    }
    /// Requests a restart with a state handover, as for an upgrade.
    Restart "restart" {
        nodes "node": Set = HOLDER,
        down "down": Span = 0,
        handover "handover": Word<Handover> = Handover::Kept,
        /// The time by which the next agent's deadtime is longer, up to initdead.
        longer "longer-deadtime": Span = 0,
    }
    /// With `first-initdead`: runs a step of the change to `initdead`, or back.
    Push "push" {
        nodes "node": Set = ALL,
        step "do": Word<PushStep> = PushStep::Prepare,
        /// The time by which the deadtime in the new file is longer, up to initdead.
        longer "longer-deadtime": Span = 0,
    }
    /// Runs an operator's command.
    Operate "operate" {
        nodes "node": Set = HOLDER,
        operation "do": Word<Operation> = Operation::Standby,
        groups "group": Set = ALL,
    }
    /// Sets the drift of a clock.
    Drift "drift" {
        nodes "node": Set = HOLDER,
        ppm "ppm": Signed = 0,
    }
    /// Slews a clock, after its agent has been notified.
    Slew "slew" {
        nodes "node": Set = HOLDER,
        ppm "ppm": Signed = 10_000,
        span "for": Span = FOREVER,
    }
    /// Keeps an agent's state from reaching the disk. A database's own disk is not simulated.
    StopDisk "stop-disk" {
        nodes "node": Set = HOLDER,
    }

    /// Gives nodes the latest node list. Once all but one have it, `list` becomes the next, if `xbeat check` allows.
    SetVoters "set-voters" {
        nodes "node": Set = ALL,
        list "list": Set = ALL,
        down "down": Span = 0,
    }
    /// Gives nodes of a pair the configuration with a third node, or takes it back.
    AddThird "add-third" {
        nodes "node": Set = ALL,
        is_rollback "rollback": Flag = false,
        hands_over "handover": Flag = false,
        down "down": Span = 0,
    }

    /// Keeps services from starting and stopping.
    HangServices "hang-services" {
        nodes "node": Set = HOLDER,
        groups "group": Set = ALL,
        span "for": Span = FOREVER,
        /// Whether a start fails instead.
        fails "fails": Flag = false,
    }
    /// Reports that a group's services have failed too often. That lasts until they run there again, or hang.
    FailServices "fail-services" {
        nodes "node": Set = HOLDER,
        groups "group": Set = ALL,
    }
    /// Makes the fence device of nodes report failures.
    BreakFence "break-fence" {
        nodes "node": Set = HOLDER,
        span "for": Span = FOREVER,
        /// Whether it cuts the power all the same.
        powers_off "powers-off": Flag = false,
    }
    StopEtcd "stop-etcd" {
        span "for": Span = FOREVER,
    }

    /// Crashes the database servers that are primary.
    CrashPrimary "crash-primary" {
        groups "group": Set = ALL,
    }
    /// Kills the executor, when its controllers have passed so many points between deciding, storing and acting.
    CrashExecutor "crash-executor" {
        nodes "node": Set = HOLDER,
        points "after": Count = 0,
    }
    /// Connects a WAL archiver to the primary, under the name of a node.
    Archiver "archiver" {
        nodes "node": Set = ALL,
        groups "group": Set = ALL,
        span "for": Span = FOREVER,
    }
    Backup "backup" {
        nodes "node": Set = ALL,
        groups "group": Set = ALL,
    }
    /// Restores the holder's last `backup` as the manual says, but leaves the replicas their data.
    Restore "restore" {
        groups "group": Set = ALL,
    }
    /// Gives a replica more writes of its own than the primary has, and lets its server confirm them for a while.
    Diverge "diverge" {
        nodes "node": Set = ALL,
    }
    /// Gives a node a sync set that was never committed: on its disk, or else in its executor's report.
    StaleSyncSet "stale-sync-set" {
        nodes "node": Set = ALL,
        members "members": Set = ALL,
        is_on_disk "on-disk": Flag = false,
    }

    /// With `scenario=stalls`: stalls the holder of a group for less than its grace period, and
    /// waits until all is well again.
    Stall "stall" {
        kind "of": Word<StallKind> = StallKind::Agent,
        group "group": Count = 0,
        span "for": Span = 0,
    }
    /// With `scenario=restarts`: hands an agent's state over, and waits until the next may follow.
    Upgrade "upgrade" {
        nodes "node": Set = ALL,
        down "down": Span = 0,
        /// The time for which the new agent's heartbeats are dropped.
        mute "mute": Span = 0,
    }
    /// With `scenario=clones`: runs a copy of a machine until the cluster has settled, and then removes one.
    Clone "clone" {
        nodes "node": Set = HOLDER,
        /// Whether the memory is copied, and not only the disk.
        has_memory "memory": Flag = false,
        /// The age of a copy of the memory.
        age "age": Span = 0,
        /// The number of the original's restarts since its disk was copied.
        restarts "restarts-since": Count = 0,
        in_maintenance "maintenance": Flag = false,
        /// Whether the two receive each other's heartbeats, as with `mcast`.
        is_multicast "multicast": Flag = false,
        /// Whether they have one address, and the peers whose ARP entry points to the copy at first.
        shares_address "same-address": Flag = false,
        diverted "diverted": Set = 0,
        keeps_crashing "crashes": Flag = false,
        keeps_copy "keeps-copy": Flag = false,
    }
    /// With `scenario=snapshots`: snapshots the holder's memory, moves its groups, and reverts it.
    Revert "revert" {
        in_maintenance "maintenance": Flag = false,
        has_agent "agent": Flag = true,
        /// What happens between the snapshot and the revert.
        reboots "reboots": Flag = false,
        powers_off "powers-off": Flag = false,
        successor_restarts "successor-restarts": Flag = false,
    }
}

impl Fault {
    /// Returns a power loss that harms no data.
    pub(crate) const fn power_off(nodes: Set, down: Span) -> Self {
        Self::PowerOff {
            nodes,
            down,
            clock_back: 0,
            lost_writes: 0,
            is_damaged: false,
            is_reverted: false,
            forgets_log: false,
        }
    }
}

/// Defines an enum whose variants are written as words.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$variant_doc])* $variant,)* }

        impl Words for $name {
            const WORDS: &[(&str, Self)] = &[$(($word, Self::$variant),)*];
        }
    };
}

words! {
    Counter {
        /// Changes of a group's holder.
        Moves "moves",
        /// Times that a gate opened while another was open, as a tie-break may allow.
        Overlaps "overlaps",
        /// By node: leases that it lost or released.
        LeaseEnds "lease-ends",
        /// By node: its answers to `claim-vip`.
        Defenses "defenses",
        /// By node: commands to kill its services.
        Kills "kills",
        /// By node: resets by its watchdog.
        Resets "resets",
        /// By node: agents that exited, because another host had their ID.
        Exits "exits",
        /// By node: the groups that it serves now.
        Served "served",
        /// By node: the faults that it has now, for the first group.
        Faults "faults",
        /// By node: the deadtime of its last heartbeat, in milliseconds.
        DeadtimeMs "deadtime-ms",
    }
}

words! {
    /// What becomes of the state in a `restart`.
    Handover {
        Kept "kept",
        Lost "lost",
        /// The new process fails, and the old one continues.
        Aborted "aborted",
    }
}

words! {
    /// A verb of `xbeat config`.
    PushStep {
        Prepare "prepare",
        /// It waits until all nodes are prepared.
        Apply "apply",
        Rollback "rollback",
        Commit "commit",
    }
}

words! {
    Operation {
        Standby "standby",
        Takeover "takeover",
        /// Invites the next node.
        Switchover "switchover",
        Leave "leave",
        Reserve "reserve",
        Unreserve "unreserve",
        MaintenanceOn "maintenance-on",
        MaintenanceOff "maintenance-off",
        /// The first half of a restart: the node advertises a longer deadtime.
        Pause "pause",
    }
}

words! {
    StallKind {
        Agent "agent",
        Machine "machine",
        MachineAndClock "machine-and-clock",
        /// The holder is cut off.
        Port "port",
        /// Every node is cut off.
        Network "network",
    }
}
