//! The results of a run: invariant violations and coverage counters.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    OneServer,
    /// Two nodes may run the services of one exclusive group.
    OneWriter,
    /// A node passes traffic without the lease, beyond what a drain allows.
    Drain,
    Epoch,
    /// A lease is not backed by the promises of a majority.
    UnbackedLease,
    /// A node voted for another candidate while a promise bound it.
    Promise,
    FalseDeath,
    MissedDeath,
    /// After the faults, a group had no single holder in time, or the nodes' views still differed.
    Liveness,
    /// A group was served for too little of the time, or needed too many epochs.
    Availability,
    /// A switchover for connectivity was too early, unjustified, or not to the node with the best score.
    Connectivity,
    /// An automatic move took service from clients, against the evidence.
    HarmfulMove,
    /// Clients got nothing for too long, although there was evidence of a node that could serve.
    IdleStandby,
    RestartOutage,
    /// A short stall stopped services, or caused a machine to be fenced.
    Stall,
    /// An acknowledged write was lost.
    DataLoss,
    /// A clone was not reported or kept disturbing the cluster, or one was reported that does not exist.
    Duplicate,
    /// The nodes do not agree on their problems or the history, or a downtime is too short.
    Reports,
    /// A full evaluation would have changed something, so the core lacks a timer.
    Timers,
    /// An `expect` of the script did not hold.
    Expectation,
    /// The run exceeded the event limit, so it would never end.
    Runaway,
}

impl Invariant {
    pub const fn text(self) -> &'static str {
        match self {
            Self::OneServer => "I1 one server",
            Self::OneWriter => "I8 one writer",
            Self::Drain => "I9 bounded drain",
            Self::Epoch => "I4 epoch used twice",
            Self::UnbackedLease => "I4 lease without a majority",
            Self::Promise => "promise broken",
            Self::FalseDeath => "I2 declared dead too early",
            Self::MissedDeath => "I3 not dead in time",
            Self::Liveness => "I5 liveness",
            Self::Availability => "I5 availability",
            Self::Connectivity => "switchover for connectivity",
            Self::HarmfulMove => "I15 harmful move",
            Self::IdleStandby => "I14 idle standby",
            Self::RestartOutage => "outage in a planned restart",
            Self::Stall => "disruption by a short stall",
            Self::DataLoss => "acknowledged write lost",
            Self::Duplicate => "two hosts with one ID",
            Self::Reports => "reports",
            Self::Timers => "missing timer",
            Self::Expectation => "expectation",
            Self::Runaway => "runaway",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Violation {
    /// True nanoseconds since the run began.
    pub at: u64,
    pub invariant: Invariant,
    pub text: String,
}

/// Defines a struct of counters, with a method that adds them up.
macro_rules! counters {
    ($(#[$of_all:meta])* pub struct $name:ident { $($(#[$of_one:meta])* $field:ident,)* }) => {
        $(#[$of_all])*
        pub struct $name { $($(#[$of_one])* pub $field: u64,)* }

        impl $name {
            pub fn add(&mut self, other: &Self) {
                $(self.$field += other.$field;)*
            }
        }
    };
}

counters! {
    /// Counters that show which situations a run exercised.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Coverage {
        /// Changes of a group's holder.
        transitions,
        /// Agents that exited while their gate was open.
        restarts_in_lease,
        /// Candidates that won the lease although a voter had voted for another node.
        contested_wins,
        /// Gate overlaps after a clock pause, within the permitted time.
        pause_overlaps,
        /// Updates of an open gate while another was open, as the tie-break allows.
        tie_break_overlaps,
        epochs,
        drains,
        /// Minimum epochs raised above that of an open gate.
        closed_by_epoch,
        /// Agents that kept their state across a restart.
        state_handovers,
        /// Agents that restarted because a peer knew a higher incarnation.
        incarnation_bumps,
        /// Agents that exited because another host had their ID.
        exits,
        deaths,
        /// Operator commands that completed, and that were refused.
        done,
        refused,
        /// Frames that were replayed, and those of them that were accepted.
        replayed,
        replays_accepted,
        /// Changes of the voters that a node adopted.
        vote_changes,
        /// Agents that started with a reused incarnation.
        reused_incarnations,
        /// Switchovers to a node with better connectivity.
        connectivity_switchovers,
        /// Leases that ended because the ping group did not reply.
        pings_lost,
        expired_leases,
        rolling_restarts,
        /// Short stalls of one node, or of the whole network.
        stalls,
        /// Fencing requests that were cancelled, because the node was reachable again.
        cancelled_fencing,
        /// Machines that a fence device powered off.
        fenced,
        /// Machines that their watchdog reset.
        reset,
        /// Acknowledgements of writes to database clients, and those of them without a replica.
        acknowledged,
        acknowledged_unreplicated,
        /// Replicas that lost confirmed writes, and promotions of such a replica before the loss could be
        /// detected.
        lost_writes,
        lost_rows,
        /// Data volumes that were reverted, backups that were restored, and conflicts that an operator resolved.
        reverts,
        restores,
        choices,
        /// Promotions of an in-memory server that had restarted.
        restarts_promoted,
        /// Machines that were cloned, and that were reverted to a memory snapshot.
        clones,
        snapshots,
        /// Reported downtimes that were compared with the true ones.
        downtimes,
        /// The time for which clients got nothing although a node could have served. Lost requests count in part.
        unserved_us,
        /// Moves that clients saw, and those of them away from a holder that served.
        moves,
        moves_from_clients,
    }
}
