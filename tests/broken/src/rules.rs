//! Lists the mutations: safety rules that tests break on purpose, to verify that the simulator detects each
//! violation.

/// A file of the core, a text that occurs in it exactly once, and its replacement. In the replacement, `OLD`
/// expands to the original text, and `BROKEN` to whether the rule is broken.
pub type Patch = (&'static str, &'static str, &'static str);

pub struct Rule {
    pub text: &'static str,
    /// The number of seeds within which the violation must be detected, or 0 if a directed scenario detects
    /// it.
    pub budget: u64,
    /// Empty for a rule of the kernel or the daemon, which the simulator breaks itself.
    pub patches: &'static [Patch],
    /// The only kind of scenario that can detect the violation, if there is just one.
    pub scenario: Option<&'static str>,
}

impl Rule {
    /// Returns whether only a cluster with replicated databases can detect the violation.
    pub fn concerns_databases(&self) -> bool {
        !self.patches.is_empty() && self.patches.iter().all(|(file, ..)| file.starts_with("replication/"))
    }
}

/// What a peer's previous process acknowledged is not sent to the next one.
pub const SESSION_IGNORED: &str = "a restarted peer is not sent the facts again";
/// A report is not sent again to a peer that has discarded it.
pub const LACK_IGNORED: &str = "a request for a report is ignored";
/// A gate does not close by itself once the agent was killed.
pub const GATE_LEFT_OPEN: &str = "gate left open after an agent crash";
/// A starting agent leaves inherited gates open.
pub const GATE_INHERITED: &str = "inherited gate not capped";
/// A frame is accepted if it is the newest on its own link, rather than on all links.
pub const ORDER_PER_LINK: &str = "order judged per link";
/// An agent that has lost its state reuses its incarnation.
pub const SAME_INCARNATION: &str = "same incarnation again";
/// A handover state is used although heartbeats were sent after it.
pub const STALE_STATE: &str = "stale handover state used";
/// One of two nodes restarts an expired lease with its next heartbeat, whatever the peer has done meanwhile.
pub const LAPSED_LEASE: &str = "an expired lease restarted by the own heartbeat";
/// A voter's reservation is lost in a power failure.
pub const UNSAVED: &str = "a voter confirms a reservation before it is on disk";
/// A node's services start elsewhere although it has not been fenced.
pub const FAILED_DEVICE: &str = "a failed fence operation counts as success";
/// The watchdog is kicked although services have not stopped in time.
pub const ALWAYS_KICKED: &str = "the watchdog is kicked whatever runs";
/// The stop deadline of exclusive services is updated only up to the first group that has missed it.
pub const FIRST_ONLY: &str = "a group that runs for too long hides those behind it";
/// A node without a membership adopts that of the first peer that it sees.
pub const FIRST_MEMBERSHIP: &str = "a node without state adopts any peer's membership";
/// A sync set is accepted from any node, even if it was abandoned before a majority had stored it.
pub const ANY_SYNC_SET: &str = "a node adopts any sync set that it receives";
/// A new primary publishes the sync set from its previous time as primary.
pub const STALE_SERVICES: &str = "services report a sync set from before their start";
/// The kernel of a reverted host ignores a holder that knows what became of it.
pub const LATER_INCARNATION: &str = "an ack of a later incarnation closes no gate";
/// The kernel of a reverted host ignores a holder that has never heard of it.
pub const RESTARTED_HOLDER: &str = "a restarted holder closes no gate";
/// A holder whose clock was paused takes the clients back.
pub const UNCONFIRMED_DEFENSE: &str = "a lease suffices to defend a VIP";
/// Two holders under a tie-break keep taking the clients from each other.
pub const ENDLESS_DEFENSE: &str = "a VIP is defended without limit under a tie-break";
/// A holder whose clock was paused preempts its successor.
pub const EARLY_OUTBID: &str = "a holder outbids a higher epoch at once";
/// A gateway that is down makes all nodes unreachable.
pub const SILENCE_WITHOUT_REFERENCE: &str = "a silent gateway counts whatever the peers get";
/// Loss on all ports moves a group.
pub const LOSS_WITHOUT_REFERENCE: &str = "lost gateway probes count whatever the peers lose";
/// A peer that is stalled seems to reach a gateway that is down.
pub const STALE_REFERENCE: &str = "an old heartbeat shows that a peer reaches the gateway";
/// A restarting switch moves a group to the node whose port comes up first.
pub const UNSETTLED_REFERENCE: &str = "a gateway is steady with its first answer after an outage";
/// A node that starts while it is cut off takes its groups back.
pub const UNPROVEN_FAILBACK: &str = "a group fails back before the gateway has answered";
/// A fault that follows a group keeps moving it.
pub const CONSTANT_PROBATION: &str = "a repeated probation is no longer than the first";
/// A switch that takes all its ports down at once moves a group.
pub const HASTY_CARRIER: &str = "a peer gets no time to notice its own carrier loss";
/// A pair without evidence reports both nodes as cut off.
pub const ISOLATION_WITHOUT_REFERENCE: &str = "silence on a link counts although no other path works";
/// Two copies of a holder's memory each take the acknowledgements for their own.
pub const LOCKSTEP: &str = "clones keep sending the same sequence numbers";
/// A node does not retransmit, as in release 0.4.0.
pub const NO_POLLS: &str = "an overdue peer is not polled";
/// A node ignores polls, as in release 0.4.0.
pub const NO_ANSWERS: &str = "a poll is not answered";
/// A replica with another history joins the sync set.
pub const ANY_HISTORY: &str = "a copy with another history counts as a replica";
/// A holder keeps its lease on a vote that the peer may take at once.
pub const ETCD_READ_PROMISES: &str = "a node treats its own name in etcd as a promise";

const fn rule(text: &'static str, budget: u64, patches: &'static [Patch]) -> Rule {
    Rule { text, budget, patches, scenario: None }
}

/// Returns a rule for `scenario`, which only about one seed in fifty runs.
const fn rule_in(scenario: &'static str, text: &'static str, patches: &'static [Patch]) -> Rule {
    Rule { text, budget: 10_000, patches, scenario: Some(scenario) }
}

pub const RULES: &[Rule] = &[
    rule(GATE_LEFT_OPEN, 50, &[]),
    rule(GATE_INHERITED, 200, &[]),
    rule(ORDER_PER_LINK, 500, &[]),
    rule(SAME_INCARNATION, 500, &[]),
    rule(STALE_STATE, 500, &[]),
    rule(
        "acks of older heartbeats after a shortened deadtime",
        1000,
        &[
            ("votes/log.rs", "earlier.until > until", "!BROKEN && OLD"),
            ("votes/mod.rs", "if deadtime < before {", "if !BROKEN && deadtime < before {"),
        ],
    ),
    rule(
        "sequence numbers per link mixed in acks",
        1000,
        &[(
            "votes/log.rs",
            "self.get(seq).map(|sent| sent.until)",
            "self.get(if BROKEN { seq.saturating_add(3).min(self.newest()) } else { seq }).map(|sent| sent.until)",
        )],
    ),
    rule(
        "t read after sending",
        500,
        &[(
            "votes/log.rs",
            "let until = promise_expiry(at, deadtime, margin_ppm);",
            "let at = if BROKEN { at.after(Duration::from_millis(1)) } else { at }; OLD",
        )],
    ),
    rule(
        "configured nodes vote at once, whatever the membership",
        2000,
        &[(
            "votes/voters.rs",
            "if membership.version == 0 {",
            "if BROKEN { membership = Membership { version: membership.version.max(1), ..first }; } OLD",
        )],
    ),
    rule(
        FIRST_MEMBERSHIP,
        0,
        &[(
            "votes/voters/bootstrap.rs",
            "is_certain || self.all_listed_agree(peers, newest)",
            "BROKEN || OLD",
        )],
    ),
    rule(
        "a third vote counts before both of two nodes have agreed",
        2000,
        &[(
            "votes/voters/pair.rs",
            "let Some(other) = self.other_of_pair(context.peers) else {",
            "if BROKEN { return self.activate(self.membership.version + 1, self.membership.voter_config.next()); } OLD",
        )],
    ),
    rule(
        "no hold-off",
        500,
        &[(
            "votes/hold_off.rs",
            "now.after(slew.wait(config.timing.initdead))",
            "if BROKEN { now } else { OLD }",
        )],
    ),
    rule(
        "hold-off of the own deadtime only",
        2000,
        &[(
            "votes/hold_off.rs",
            "now.after(slew.wait(config.timing.initdead))",
            "if BROKEN { now.after(config.timing.deadtime) } else { OLD }",
        )],
    ),
    rule(
        "own vote always counted after a restart",
        1000,
        &[
            ("lease/preconditions.rs", "cluster.lifecycle == Lifecycle::Joining", "OLD && !BROKEN"),
            ("lease/preconditions.rs", "!promises.hold_off.is_over(others, cluster.now)", "OLD && !BROKEN"),
        ],
    ),
    rule(
        "\"dead\" kept as a state",
        1000,
        &[
            ("lease/ballot.rs", "pub(crate) candidate: Option<NodeId>,", "OLD was_dead: bool,"),
            ("lease/ballot.rs", "if has_released {", "if has_released || BROKEN && self.was_dead {"),
            (
                "lease/ballot.rs",
                "let is_free = self.binding(group, cluster) == Binding::Free;",
                "let named = self.candidate.and_then(|candidate| cluster.peer(candidate));
            self.was_dead |= named.is_some_and(|peer| peer.frees_its_votes(cluster.promises.slew)); OLD",
            ),
            ("lease/ballot.rs", "self.candidate = Some(peer.id());", "OLD self.was_dead = false;"),
        ],
    ),
    rule(
        "margin 1/1000",
        500,
        &[(
            "base/slew.rs",
            "MARGIN_PPM.saturating_add(",
            "(if BROKEN { MARGIN_PPM / 2 } else { MARGIN_PPM }).saturating_add(",
        )],
    ),
    rule(
        "promises not forgotten on a higher incarnation",
        2000,
        &[
            ("node/receiving.rs", "promises.acks.forget(id);", "if !BROKEN { OLD }"),
            ("lease/mod.rs", "self.candidacy.votes.remove(node);", "if !BROKEN { OLD }"),
        ],
    ),
    rule(
        "two candidates with one epoch",
        2000,
        &[("lease/candidacy.rs", "u64::from(me.raw())", "(if BROKEN { 0 } else { OLD })")],
    ),
    rule(
        "a campaign closes the holder's gate",
        500,
        &[(
            "lease/step_down.rs",
            "must_yield || self.is_preempted",
            "BROKEN && !context.claims.candidates.is_empty() || OLD",
        )],
    ),
    rule(
        "versions without incarnation",
        2000,
        &[
            (
                "peers/peer/sample.rs",
                "self.known.claims_version = 0;
        self.newest_table = beat.votes_version;",
                "if !BROKEN { OLD }",
            ),
            ("peers/peer/sample.rs", "self.known.claims.fill(Claim::default());", "if !BROKEN { OLD }"),
        ],
    ),
    rule(
        "the vote of a non-voter counts",
        500,
        &[
            (
                "votes/voters.rs",
                "self.are_established() && self.nodes().contains(self.me)",
                "OLD || BROKEN && self.are_established() && self.never_votes(self.me)",
            ),
            ("votes/voters.rs", "nodes & self.nodes()", "if BROKEN { nodes } else { OLD }"),
        ],
    ),
    rule(
        "a switchover for connectivity without dampening",
        500,
        &[(
            "lease/connectivity.rs",
            "saturating_mul(periods)",
            "saturating_mul(if BROKEN { 0 } else { periods })",
        )],
    ),
    rule(
        "deadtime shortened before an acknowledgement",
        500,
        &[("votes/mod.rs", "promises.advertised.max(deadtime)", "if BROKEN { deadtime } else { OLD }")],
    ),
    rule(
        "an agent replaced while another node's lease depends on it",
        500,
        &[("operator/mod.rs", "!cluster.peers.iter().any(needs_us)", "(BROKEN || OLD)")],
    ),
    rule(
        "a heartbeat counts however late it is",
        500,
        &[("peers/peer/delay.rs", "if sent_ns == 0 {", "if BROKEN || sent_ns == 0 {")],
    ),
    rule(
        "services of unknown state count as stopped",
        500,
        &[(
            "resources/services.rs",
            "handover.unwrap_or(fresh);",
            "OLD let state = if BROKEN && number == 0 { LocalServicesState::Stopped } else { state };",
        )],
    ),
    rule(
        "any vote proves that the voter's services are stopped",
        500,
        &[(
            "lease/writers.rs",
            "if claim.is_cleanly_stopped() {",
            "if BROKEN || claim.is_cleanly_stopped() {",
        )],
    ),
    rule(
        "the voters' lists of writers are ignored",
        2000,
        &[("lease/exclusive.rs", "me, by_voters)", "me, if BROKEN { NodeSet::EMPTY } else { by_voters })")],
    ),
    rule(
        "an earlier election proves that services are stopped",
        2000,
        &[("lease/writers.rs", "self.confirmed_stopped = NodeSet::EMPTY;", "if !BROKEN { OLD }")],
    ),
    rule(
        "the vote for an unreachable holder of exclusive services is free at its deadtime",
        500,
        &[("lease/ballot.rs", "if !group.is_exclusive() ||", "if BROKEN || !group.is_exclusive() ||")],
    ),
    rule(
        "a lost lease ends exclusive services after a deadtime",
        500,
        &[("lease/stopping.rs", "if !may_return {", "if BROKEN || !may_return {")],
    ),
    rule(FAILED_DEVICE, 0, &[("base/fence.rs", "if is_off {", "if BROKEN || is_off {")]),
    rule(
        ALWAYS_KICKED,
        0,
        &[("groups/mod.rs", "&& entry.lease.is_past_stop_timeout(cluster)", "&& !BROKEN OLD")],
    ),
    rule(
        FIRST_ONLY,
        0,
        &[(
            "groups/mod.rs",
            "might_run.for_each(|entry| entry.lease.update_allowed_until(cluster));",
            "if BROKEN {
                for entry in might_run {
                    entry.lease.update_allowed_until(cluster);
                    if entry.lease.is_past_stop_timeout(cluster) {
                        break;
                    }
                }
            } else { OLD }",
        )],
    ),
    rule(
        "a lease proves at once that watchdogs have reset the others",
        500,
        &[(
            "lease/exclusive.rs",
            "self.watchdog_reset_at(might_run, group, cluster) <= cluster.now",
            "(BROKEN || OLD)",
        )],
    ),
    rule(
        "a lease does not end although no majority has reserved the group",
        500,
        &[("lease/reservation.rs", "self.count(votes, context);", "OLD self.commit.has_majority |= BROKEN;")],
    ),
    rule(
        "commits stop waiting for a replica before a sync set without it is committed",
        500,
        &[("replication/replicas.rs", "*version > 0 && desired.committed() == *version", "BROKEN || OLD")],
    ),
    rule(
        "a replica may take over before it has all data",
        500,
        &[("replication/replicas.rs", "if position >= goal {", "if BROKEN || position >= goal {")],
    ),
    rule(
        "half a copy counts as a replica",
        500,
        &[
            (
                "replication/observation.rs",
                "self.replayed.is_some();",
                "(BROKEN || self.replayed.is_some());",
            ),
            ("replication/observation.rs", "self.is_streaming && self.flushed", "!BROKEN && OLD"),
        ],
    ),
    rule(
        "a replica that lacks what it had confirmed may take over",
        5000,
        &[("replication/replicas.rs", "(is_new ||", "(!BROKEN && is_new ||")],
    ),
    rule(
        "a replica may take over while an archiver uses its name",
        500,
        &[("replication/replicas.rs", "!is_impersonated(&self.connections, node)", "(BROKEN || OLD)")],
    ),
    rule(
        "a new executor assumes that the server has read new settings",
        5000,
        &[(
            "replication/replicas.rs",
            "let is_standby = is_in_sync &&",
            "let is_standby = (BROKEN || is_in_sync) &&",
        )],
    ),
    rule(ANY_HISTORY, 0, &[("replication/observation.rs", "self.sent >= self.flushed", "BROKEN || OLD")]),
    rule(
        "a database is promoted before the group is reserved for it",
        3000,
        &[("replication/promotion.rs", "self.has_emptied_sync_set && has_majority", "!BROKEN && OLD")],
    ),
    rule(
        "a primary is demoted without waiting for its replicas",
        500,
        &[(
            "replication/demotion.rs",
            "Self::StopWrites if is_cut_off =>",
            "Self::StopWrites if BROKEN => Self::Shutdown { is_quiesced: true }, OLD",
        )],
    ),
    rule(
        "a demotion goes on after its switchover was cancelled",
        500,
        &[(
            "replication/controller/mod.rs",
            "self.enter(transition(goal, observed_role),",
            "self.enter(if BROKEN && self.phase == Phase::Demoting && observed_role == ObservedRole::Primary { self.phase } else { transition(goal, observed_role) },",
        )],
    ),
    rule(
        "a new version of the sync set is reported with the nodes of the old one",
        500,
        &[(
            "replication/controller/report.rs",
            "if matches!(self.phase, Phase::Primary | Phase::Demoting) || has_emptied_sync_set {",
            "if BROKEN && self.phase == Phase::Primary && desired.peers.iter().all(|node| self.report.sync_set.includes(node)) { \
             self.report.sync_set = SyncSet { version: self.state.sync_set.version, nodes: desired.peers.clone() }; } else OLD",
        )],
    ),
    rule(
        "clients read what a primary has recovered, before a replica has it",
        2000,
        &[(
            "replication/leader.rs",
            "let needs_barrier = !is_promoted",
            "let needs_barrier = !BROKEN && !is_promoted",
        )],
    ),
    rule(
        "a replica is promoted although it lacks the watermark",
        5000,
        &[(
            "replication/revert.rs",
            "if !desired.is_synchronous ||",
            "if BROKEN || !desired.is_synchronous ||",
        )],
    ),
    rule(
        "a replica that cannot be compared with its restored primary is overwritten",
        2000,
        &[(
            "replication/overwrite.rs",
            "(true, false) => Overwrite::Forbidden",
            "(true, false) if BROKEN => Overwrite::Allowed, OLD",
        )],
    ),
    rule(
        "a position counts as acknowledged before the replicas have it",
        500,
        &[("replication/publisher.rs", "replayed >= Some(primary.position)", "BROKEN || OLD")],
    ),
    rule(
        "a former MariaDB primary rolls back commits before another node serves",
        2000,
        &[("replication/resync.rs", "capabilities.starts_without_loss", "BROKEN || OLD")],
    ),
    rule(
        "a restarted Redis is promoted without a comparison",
        2000,
        &[("replication/restart.rs", "if peer_server.is_newer(", "if !BROKEN && peer_server.is_newer(")],
    ),
    rule(
        UNSAVED,
        0,
        &[(
            "lease/claim.rs",
            "is_for_candidate && self.reservation.commit.is_saved",
            "is_for_candidate && (BROKEN || self.reservation.commit.is_saved)",
        )],
    ),
    rule(
        "a vote that is reserved goes to another node",
        4000,
        &[(
            "lease/idle.rs",
            "reserved_for.is_none_or(|only| only == *node) && sync_set.allows(*node)",
            "BROKEN || OLD",
        )],
    ),
    rule(
        "a sync set is committed before a majority has stored it",
        500,
        &[(
            "lease/sync_set.rs",
            "self.list.is_committed |= self.commit.has_majority;",
            "OLD self.list.is_committed |= BROKEN;",
        )],
    ),
    rule(
        "the confirmation of an earlier sync set counts for the next one",
        500,
        &[
            ("votes/commit.rs", "peer.has_read(version)", "(BROKEN || OLD)"),
            (
                "lease/sync_set.rs",
                "(theirs.nodes, theirs.version) == (nodes, number)",
                "(BROKEN && theirs.version != 0 || OLD)",
            ),
        ],
    ),
    rule(
        ANY_SYNC_SET,
        0,
        &[(
            "lease/sync_set.rs",
            "let is_valid = theirs.is_committed",
            "let is_valid = BROKEN || theirs.is_committed",
        )],
    ),
    rule(
        STALE_SERVICES,
        0,
        &[
            (
                "lease/sync_set.rs",
                "_ if is_new => NodeSet::EMPTY",
                "_ if !BROKEN && is_new => NodeSet::EMPTY",
            ),
            (
                "lease/mod.rs",
                "if !context.local.services.is_wanted() => {}",
                "if !BROKEN && !context.local.services.is_wanted() => {}",
            ),
        ],
    ),
    rule(
        "the peer's name in etcd is overwritten at once",
        1000,
        &[("votes/etcd_vote.rs", "now >= since.after(TERM)", "(BROKEN || OLD)")],
    ),
    rule(
        ETCD_READ_PROMISES,
        0,
        &[("votes/etcd_vote.rs", "if is_written {", "if is_written || BROKEN && entry.is_mine {")],
    ),
    rule(
        LAPSED_LEASE,
        0,
        &[(
            "lease/candidacy.rs",
            "cluster.promises.lease_expiry(self.votes) > cluster.now",
            "OLD || BROKEN && self.is_granted",
        )],
    ),
    rule(SESSION_IGNORED, 0, &[("reports/exchange.rs", "peer.session != session", "OLD && !BROKEN")]),
    rule(LACK_IGNORED, 0, &[("reports/exchange.rs", "NodeSet(lacks).contains(self.me)", "OLD && !BROKEN")]),
    rule_in("snapshots", LATER_INCARNATION, &[]),
    rule_in("snapshots", RESTARTED_HOLDER, &[]),
    rule_in(
        "snapshots",
        "acknowledged claims are not sent again",
        &[("node/outgoing.rs", "|= may_have_forgotten", "OLD && !BROKEN")],
    ),
    rule_in(
        "clones",
        "a new incarnation ends the promise to the old one",
        &[("lease/mod.rs", "peer.predecessor(group)", "OLD.filter(|_| !BROKEN)")],
    ),
    rule_in(
        "clones",
        "the promise to an old incarnation ends while its services run",
        &[("lease/ballot.rs", "if predecessor.may_serve", "OLD && !BROKEN")],
    ),
    rule_in(
        "clones",
        "a superseded host rejoins at once",
        &[("node/superseded.rs", "is_other_dead || is_alone", "BROKEN || OLD")],
    ),
    rule_in(
        "clones",
        "a reclaimed ID is reclaimed again",
        &[("node/superseded.rs", "!is_reclaimed(ack.incarnation)", "(BROKEN || OLD)")],
    ),
    rule_in(
        "clones",
        "a superseded host keeps its sequence numbers",
        &[("node/sending.rs", "outgoing.beat.seq = 0;", "if !BROKEN { OLD }")],
    ),
    rule_in(
        "clones",
        "a duplicated node serves like any other",
        &[("node/identity.rs", "has_just_reclaimed || self.cluster.is_duplicated()", "!BROKEN && (OLD)")],
    ),
    rule(
        "a replayed heartbeat proves a clone",
        500,
        &[("peers/peer/duplicate.rs", "is_fresh && (", "(BROKEN || is_fresh) && (")],
    ),
    rule_in(
        "snapshots",
        "a reverted host counts as a clone",
        &[("peers/peer/duplicate.rs", "let has_continued =", "OLD BROKEN ||")],
    ),
    rule(
        EARLY_OUTBID,
        0,
        &[("lease/candidacy.rs", "highest_epoch > self.epoch && cluster", "!BROKEN && OLD")],
    ),
    rule(LOCKSTEP, 0, &[("node/identity.rs", "let may_serve_twice =", "OLD !BROKEN &&")]),
    rule(NO_POLLS, 0, &[("node/poller.rs", "peer.is_alive()", "!BROKEN && OLD")]),
    rule(NO_ANSWERS, 0, &[("node/poller.rs", "self.must_answer = true", "OLD && !BROKEN")]),
    rule(UNCONFIRMED_DEFENSE, 0, &[("node/defense.rs", "let may_defend =", "OLD BROKEN ||")]),
    rule(
        ENDLESS_DEFENSE,
        0,
        &[("node/defense.rs", "u8::from(is_tie_break)", "u8::from(is_tie_break && !BROKEN)")],
    ),
    rule(SILENCE_WITHOUT_REFERENCE, 0, &[("peers/gateways.rs", "let has_reference =", "OLD BROKEN ||")]),
    rule(
        LOSS_WITHOUT_REFERENCE,
        0,
        &[("peers/gateways.rs", "own.lossy_since.is_some() &&", "BROKEN || OLD")],
    ),
    rule(STALE_REFERENCE, 0, &[("peers/gateways.rs", "peer.known.valid_at >= Some(from)", "BROKEN || OLD")]),
    rule(UNSETTLED_REFERENCE, 0, &[("base/gateway.rs", "self.unsettled_answers != 0", "!BROKEN && OLD")]),
    rule(UNPROVEN_FAILBACK, 0, &[("peers/gateways.rs", "own.is_unproven", "!BROKEN && OLD")]),
    rule(CONSTANT_PROBATION, 0, &[("lease/probation.rs", "!self.duration.is_zero() &&", "!BROKEN && OLD")]),
    rule(
        HASTY_CARRIER,
        0,
        &[("lease/carrier_loss.rs", "since.after(NOTICE_TIME)", "if BROKEN { since } else { OLD }")],
    ),
    rule(ISOLATION_WITHOUT_REFERENCE, 0, &[("peers/paths.rs", "!connected.is_empty()", "BROKEN || OLD")]),
    rule(
        "an unplanned release drains",
        1000,
        &[("lease/drain.rs", "let is_due =", "OLD BROKEN && reason.is_some() ||")],
    ),
    rule(
        "a failure extends a drain",
        500,
        &[(
            "lease/drain.rs",
            "until.min(now.after(RESET_TIME))",
            "if BROKEN { now.after(RESET_TIME) } else { OLD }",
        )],
    ),
];
