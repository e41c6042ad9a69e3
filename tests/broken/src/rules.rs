//! Lists the mutations: rules that tests break on purpose, to verify that the simulator detects each violation.
//! Each has a script of the same name in `tests/simulator/scripts`.

/// A file of the core, a text that occurs in it exactly once, and its replacement. In the replacement, `OLD`
/// expands to the original text, and `BROKEN` to whether the rule is broken.
pub type Patch = (&'static str, &'static str, &'static str);

pub struct Rule {
    pub name: &'static str,
    /// What happens while the rule is broken.
    pub text: &'static str,
    /// Empty for a rule of the kernel, the daemon or a check, which the simulator breaks itself.
    pub patches: &'static [Patch],
}

// The names that the simulator's code uses.
pub const GATE_LEFT_OPEN: &str = "gate-left-open";
pub const GATE_INHERITED: &str = "gate-inherited";
pub const ORDER_PER_LINK: &str = "order-per-link";
pub const SAME_INCARNATION: &str = "same-incarnation";
pub const STALE_STATE: &str = "stale-handover";
pub const LATER_INCARNATION: &str = "later-incarnation";
pub const RESTARTED_HOLDER: &str = "restarted-holder";
pub const NO_POLLS: &str = "no-polls";
pub const NO_ANSWERS: &str = "no-answers";
pub const DEAD_VOTERS_UNPOLLED: &str = "dead-voters-unpolled";
pub const LEAD_ENDS_AT_ONCE: &str = "lead-ends-at-once";
pub const NO_RESTART_GRACE: &str = "no-restart-grace";

const LOST_TIMER: &str = "lost-timer";
const MOVED_TIMER: &str = "outbid-moves-with-backoff";
const RESERVATION_UNSEEN: &str = "reservation-unseen-by-commands";
/// The rules that only the check for missing timers detects.
pub const TIMER_RULES: [&str; 3] = [LOST_TIMER, MOVED_TIMER, RESERVATION_UNSEEN];

const fn rule(name: &'static str, text: &'static str, patches: &'static [Patch]) -> Rule {
    Rule { name, text, patches }
}

pub fn all_rules() -> impl Iterator<Item = &'static Rule> {
    MUTATIONS.iter().chain(REGRESSIONS)
}

pub const MUTATIONS: &[Rule] = &[
    rule(GATE_LEFT_OPEN, "gate left open after an agent crash", &[]),
    rule(GATE_INHERITED, "inherited gate not capped", &[]),
    rule(ORDER_PER_LINK, "order judged per link", &[]),
    rule(SAME_INCARNATION, "same incarnation again", &[]),
    rule(STALE_STATE, "stale handover state used", &[]),
    rule(
        "acks-before-shorter-deadtime",
        "acks of older heartbeats after a shortened deadtime",
        &[
            ("votes/log.rs", "earlier.until > until", "!BROKEN && OLD"),
            ("votes/mod.rs", "if deadtime < before {", "if !BROKEN && deadtime < before {"),
        ],
    ),
    rule(
        "ack-of-later-heartbeat",
        "sequence numbers per link mixed in acks",
        &[(
            "votes/log.rs",
            "self.get(seq).map(|sent| sent.until)",
            "self.get(if BROKEN { seq.saturating_add(3).min(self.newest()) } else { seq }).map(|sent| sent.until)",
        )],
    ),
    rule(
        "clock-read-late",
        "t read after sending",
        &[(
            "votes/log.rs",
            "let until = promise_expiry(at, deadtime, margin_ppm);",
            "let at = if BROKEN { at.after(Duration::from_millis(1)) } else { at }; OLD",
        )],
    ),
    rule(
        "vote-without-membership",
        "configured nodes vote at once, whatever the membership",
        &[(
            "votes/voters.rs",
            "if membership.version == 0 {",
            "if BROKEN { membership = Membership { version: membership.version.max(1), ..first }; } OLD",
        )],
    ),
    rule(
        "first-membership",
        "a node without state adopts any peer's membership",
        &[(
            "votes/voters/bootstrap.rs",
            "is_certain || self.all_listed_agree(peers, newest)",
            "BROKEN || OLD",
        )],
    ),
    rule(
        "early-third-vote",
        "a third vote counts before both of two nodes have agreed",
        &[(
            "votes/voters/pair.rs",
            "let Some(other) = self.other_of_pair(context.peers) else {",
            "if BROKEN { return self.activate(self.membership.version + 1, self.membership.voter_config.next()); } OLD",
        )],
    ),
    rule(
        "no-hold-off",
        "no hold-off",
        &[(
            "votes/hold_off.rs",
            "now.after(slew.wait(config.accepted_deadtime()))",
            "if BROKEN { now } else { OLD }",
        )],
    ),
    rule(
        "short-hold-off",
        "hold-off of the own deadtime only",
        &[(
            "votes/hold_off.rs",
            "now.after(slew.wait(config.accepted_deadtime()))",
            "if BROKEN { now.after(config.timing.deadtime) } else { OLD }",
        )],
    ),
    rule(
        "hold-off-forgets-preparation",
        "hold-off of the own file's initdead, although a longer one was accepted",
        &[(
            "votes/hold_off.rs",
            "now.after(slew.wait(config.accepted_deadtime()))",
            "if BROKEN { now.after(slew.wait(config.timing.initdead)) } else { OLD }",
        )],
    ),
    rule(
        "advertises-prepared",
        "a node advertises the longer initdead before all accept it",
        &[(
            "node/handover.rs",
            "self.cluster.settings.longest_deadtime",
            "if BROKEN { self.cluster.settings.timing.initdead } else { OLD }",
        )],
    ),
    rule(
        "own-vote-after-restart",
        "own vote always counted after a restart",
        &[
            ("lease/preconditions.rs", "cluster.lifecycle == Lifecycle::Joining", "OLD && !BROKEN"),
            ("lease/preconditions.rs", "!promises.hold_off.is_over(others, cluster.now)", "OLD && !BROKEN"),
        ],
    ),
    rule(
        "dead-for-good",
        "\"dead\" kept as a state",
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
        "half-margin",
        "margin 1/1000",
        &[(
            "base/slew.rs",
            "MARGIN_PPM.saturating_add(",
            "(if BROKEN { MARGIN_PPM / 2 } else { MARGIN_PPM }).saturating_add(",
        )],
    ),
    rule(
        "promises-outlive-restart",
        "promises not forgotten on a higher incarnation",
        &[
            ("node/receiving.rs", "promises.acks.forget(id);", "if !BROKEN { OLD }"),
            ("lease/mod.rs", "self.candidacy.votes.remove(node);", "if !BROKEN { OLD }"),
        ],
    ),
    rule(
        "shared-epoch",
        "two candidates with one epoch",
        &[("lease/candidacy.rs", "u64::from(me.raw())", "(if BROKEN { 0 } else { OLD })")],
    ),
    rule(
        "campaign-preempts",
        "a campaign closes the holder's gate",
        &[(
            "lease/step_down.rs",
            "must_yield || self.is_preempted",
            "BROKEN && !context.claims.candidates.is_empty() || OLD",
        )],
    ),
    rule(
        "versions-outlive-restart",
        "versions without incarnation",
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
        "non-voter-counts",
        "the vote of a non-voter counts",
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
        "no-dampening",
        "a switchover for connectivity without dampening",
        &[(
            "placement/delays.rs",
            "saturating_mul(periods)",
            "saturating_mul(if BROKEN { 0 } else { periods })",
        )],
    ),
    rule(
        "early-shorter-deadtime",
        "deadtime shortened before an acknowledgement",
        &[("votes/mod.rs", "promises.advertised.max(deadtime)", "if BROKEN { deadtime } else { OLD }")],
    ),
    rule(
        "restart-of-needed-voter",
        "an agent replaced while another node's lease depends on it",
        &[("operator/mod.rs", "!cluster.peers.iter().any(needs_us)", "(BROKEN || OLD)")],
    ),
    rule(
        "late-heartbeat-counts",
        "a heartbeat counts however late it is",
        &[("peers/peer/delay.rs", "if sent_ns == 0 {", "if BROKEN || sent_ns == 0 {")],
    ),
    rule(
        "unknown-is-stopped",
        "services of unknown state count as stopped",
        &[(
            "resources/services.rs",
            "handover.unwrap_or(fresh);",
            "OLD let state = if BROKEN && number == 0 { LocalServicesState::Stopped } else { state };",
        )],
    ),
    rule(
        "any-vote-proves-stop",
        "any vote proves that the voter's services are stopped",
        &[(
            "lease/writers.rs",
            "if claim.is_cleanly_stopped() {",
            "if BROKEN || claim.is_cleanly_stopped() {",
        )],
    ),
    rule(
        "writers-ignored",
        "the voters' lists of writers are ignored",
        &[("lease/exclusive.rs", "me, by_voters)", "me, if BROKEN { NodeSet::EMPTY } else { by_voters })")],
    ),
    rule(
        "old-election-proves-stop",
        "an earlier election proves that services are stopped",
        &[("lease/writers.rs", "self.confirmed_stopped = NodeSet::EMPTY;", "if !BROKEN { OLD }")],
    ),
    rule(
        "no-grace-for-holder",
        "the vote for an unreachable holder of exclusive services is free at its deadtime",
        &[("lease/ballot.rs", "if !group.is_exclusive() ||", "if BROKEN || !group.is_exclusive() ||")],
    ),
    rule(
        "no-own-grace",
        "a lost lease ends exclusive services after a deadtime",
        &[("lease/stopping.rs", "if !may_return {", "if BROKEN || !may_return {")],
    ),
    rule(
        "failed-device",
        "a failed fence operation counts as success",
        &[("base/fence.rs", "if is_off {", "if BROKEN || is_off {")],
    ),
    rule(
        "always-kicked",
        "the watchdog is kicked whatever runs",
        &[("groups/mod.rs", "&& entry.lease.is_past_stop_timeout(cluster)", "&& !BROKEN OLD")],
    ),
    rule(
        "first-only",
        "a group that runs for too long hides those behind it",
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
        "no-wait-for-watchdog",
        "a lease proves at once that watchdogs have reset the others",
        &[(
            "lease/exclusive.rs",
            "self.watchdog_reset_at(might_run, group, cluster) <= cluster.now",
            "(BROKEN || OLD)",
        )],
    ),
    rule(
        "reserved-without-majority",
        "a lease does not end although no majority has reserved the group",
        &[("lease/reservation.rs", "self.count(votes, context);", "OLD self.commit.has_majority |= BROKEN;")],
    ),
    rule(
        "commit-before-sync-set",
        "commits stop waiting for a replica before a sync set without it is committed",
        &[("replication/replicas.rs", "*version > 0 && desired.committed() == *version", "BROKEN || OLD")],
    ),
    rule(
        "lagging-replica-in-sync",
        "a replica may take over before it has all data",
        &[("replication/replicas.rs", "if position >= goal {", "if BROKEN || position >= goal {")],
    ),
    rule(
        "half-copy-in-sync",
        "half a copy counts as a replica",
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
        "forgetful-replica-in-sync",
        "a replica that lacks what it had confirmed may take over",
        &[("replication/replicas.rs", "(is_new ||", "(!BROKEN && is_new ||")],
    ),
    rule(
        "archiver-counts",
        "a replica may take over while an archiver uses its name",
        &[("replication/replicas.rs", "!is_impersonated(&self.connections, node)", "(BROKEN || OLD)")],
    ),
    rule(
        "settings-assumed-read",
        "a new executor assumes that the server has read new settings",
        &[(
            "replication/replicas.rs",
            "let is_standby = is_in_sync &&",
            "let is_standby = (BROKEN || is_in_sync) &&",
        )],
    ),
    rule(
        "any-history",
        "a copy with another history counts as a replica",
        &[("replication/observation.rs", "self.sent >= self.flushed", "BROKEN || OLD")],
    ),
    rule(
        "promotion-before-reservation",
        "a database is promoted before the group is reserved for it",
        &[("replication/promotion.rs", "self.has_emptied_sync_set && has_majority", "!BROKEN && OLD")],
    ),
    rule(
        "demotion-without-wait",
        "a primary is demoted without waiting for its replicas",
        &[(
            "replication/demotion.rs",
            "Self::StopWrites if is_cut_off =>",
            "Self::StopWrites if BROKEN => Self::Shutdown { is_quiesced: true }, OLD",
        )],
    ),
    rule(
        "cancelled-demotion-continues",
        "a demotion goes on after its switchover was cancelled",
        &[(
            "replication/controller/mod.rs",
            "self.enter(transition(goal, observed_role),",
            "self.enter(if BROKEN && self.phase == Phase::Demoting && observed_role == ObservedRole::Primary { self.phase } else { transition(goal, observed_role) },",
        )],
    ),
    rule(
        "new-version-old-nodes",
        "a new version of the sync set is reported with the nodes of the old one",
        &[(
            "replication/controller/report.rs",
            "if matches!(self.phase, Phase::Primary | Phase::Demoting) || has_emptied_sync_set {",
            "if BROKEN && self.phase == Phase::Primary && desired.peers.iter().all(|node| self.report.sync_set.includes(node)) { \
             self.report.sync_set = SyncSet { version: self.state.sync_set.version, nodes: desired.peers.clone() }; } else OLD",
        )],
    ),
    rule(
        "no-barrier-after-recovery",
        "clients read what a primary has recovered, before a replica has it",
        &[(
            "replication/leader.rs",
            "let needs_barrier = !is_promoted",
            "let needs_barrier = !BROKEN && !is_promoted",
        )],
    ),
    rule(
        "watermark-ignored",
        "a replica is promoted although it lacks the watermark",
        &[(
            "replication/revert.rs",
            "if !(desired.is_synchronous ||",
            "if BROKEN || !(desired.is_synchronous ||",
        )],
    ),
    rule(
        "incomparable-overwritten",
        "a replica that cannot be compared with its restored primary is overwritten",
        &[(
            "replication/overwrite.rs",
            "(true, false) => Overwrite::Forbidden",
            "(true, false) if BROKEN => Overwrite::Allowed, OLD",
        )],
    ),
    rule(
        "early-watermark",
        "a position counts as acknowledged before the replicas have it",
        &[("replication/publisher.rs", "replayed >= Some(primary.position)", "BROKEN || OLD")],
    ),
    rule(
        "early-rollback",
        "a former MariaDB primary rolls back commits before another node serves",
        &[("replication/resync.rs", "capabilities.starts_without_loss", "BROKEN || OLD")],
    ),
    rule(
        "redis-not-compared",
        "a restarted Redis is promoted without a comparison",
        &[("replication/restart.rs", "if peer_server.is_newer(", "if !BROKEN && peer_server.is_newer(")],
    ),
    rule(
        "unsaved",
        "a voter confirms a reservation before it is on disk",
        &[(
            "lease/claim.rs",
            "is_for_candidate && self.reservation.commit.is_saved",
            "is_for_candidate && (BROKEN || self.reservation.commit.is_saved)",
        )],
    ),
    rule(
        "reserved-vote-given",
        "a vote that is reserved goes to another node",
        &[(
            "lease/idle.rs",
            "reserved_for.is_none_or(|only| only == *node) && sync_set.admits(*node)",
            "BROKEN || OLD",
        )],
    ),
    rule(
        "sync-set-without-majority",
        "a sync set is committed before a majority has stored it",
        &[(
            "lease/sync_set.rs",
            "self.list.is_committed |= self.commit.has_majority;",
            "OLD self.list.is_committed |= BROKEN;",
        )],
    ),
    rule(
        "old-confirmation-counts",
        "the confirmation of an earlier sync set counts for the next one",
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
        "any-sync-set",
        "a node adopts any sync set that it receives",
        &[(
            "lease/sync_set.rs",
            "let is_valid = theirs.is_committed",
            "let is_valid = BROKEN || theirs.is_committed",
        )],
    ),
    rule(
        "stale-services",
        "services report a sync set from before their start",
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
        "etcd-overwritten-early",
        "the peer's name in etcd is overwritten at once",
        &[("votes/etcd_vote.rs", "now >= since.after(TERM)", "(BROKEN || OLD)")],
    ),
    rule(
        "etcd-read-promises",
        "a node treats its own name in etcd as a promise",
        &[("votes/etcd_vote.rs", "if is_written {", "if is_written || BROKEN && entry.is_mine {")],
    ),
    rule(
        "lapsed-lease",
        "an expired lease restarted by the own heartbeat",
        &[(
            "lease/candidacy.rs",
            "cluster.promises.lease_expiry(self.votes) > cluster.now",
            "OLD || BROKEN && self.is_granted",
        )],
    ),
    rule(
        "session-ignored",
        "a restarted peer is not sent the facts again",
        &[("reports/exchange.rs", "peer.session != session", "OLD && !BROKEN")],
    ),
    rule(
        "lack-ignored",
        "a request for a report is ignored",
        &[("reports/exchange.rs", "NodeSet(lacks).contains(self.me)", "OLD && !BROKEN")],
    ),
    rule(LATER_INCARNATION, "an ack of a later incarnation closes no gate", &[]),
    rule(RESTARTED_HOLDER, "a restarted holder closes no gate", &[]),
    rule(
        "claims-not-resent",
        "acknowledged claims are not sent again",
        &[("node/outgoing.rs", "|= may_have_forgotten", "OLD && !BROKEN")],
    ),
    rule(
        "predecessor-forgotten",
        "a new incarnation ends the promise to the old one",
        &[("lease/mod.rs", "peer.predecessor(group)", "OLD.filter(|_| !BROKEN)")],
    ),
    rule(
        "predecessor-still-serves",
        "the promise to an old incarnation ends while its services run",
        &[("lease/ballot.rs", "if predecessor.may_serve", "OLD && !BROKEN")],
    ),
    rule(
        "superseded-rejoins-early",
        "a superseded host rejoins at once",
        &[("node/superseded.rs", "is_other_dead || is_alone", "BROKEN || OLD")],
    ),
    rule(
        "reclaimed-again",
        "a reclaimed ID is reclaimed again",
        &[("node/superseded.rs", "!is_reclaimed(ack.incarnation)", "(BROKEN || OLD)")],
    ),
    rule(
        "superseded-keeps-counting",
        "a superseded host keeps its sequence numbers",
        &[("node/sending.rs", "outgoing.beat.seq = 0;", "if !BROKEN { OLD }")],
    ),
    rule(
        "duplicate-not-last-resort",
        "a duplicated node serves like any other",
        &[("node/identity.rs", "has_just_reclaimed || self.cluster.is_duplicated()", "!BROKEN && (OLD)")],
    ),
    rule(
        "replay-proves-clone",
        "a replayed heartbeat proves a clone",
        &[("peers/peer/duplicate.rs", "is_fresh && (", "(BROKEN || is_fresh) && (")],
    ),
    rule(
        "revert-counts-as-clone",
        "a reverted host counts as a clone",
        &[("peers/peer/duplicate.rs", "let has_continued =", "OLD BROKEN ||")],
    ),
    rule(
        "early-outbid",
        "a holder outbids a higher epoch at once",
        &[("lease/candidacy.rs", "highest_epoch > self.epoch && cluster", "!BROKEN && OLD")],
    ),
    rule(
        "lockstep",
        "clones keep sending the same sequence numbers",
        &[("node/identity.rs", "let may_serve_twice =", "OLD !BROKEN &&")],
    ),
    rule(
        NO_POLLS,
        "an overdue peer is not polled",
        &[
            ("node/poller.rs", "peer.is_alive()", "!BROKEN && OLD"),
            ("node/poller.rs", "!peer.was_leaving()", "!BROKEN && OLD"),
        ],
    ),
    rule(
        DEAD_VOTERS_UNPOLLED,
        "a voter that a burst has made dead is not polled",
        &[("node/poller.rs", "let was_just_received =", "OLD !BROKEN &&")],
    ),
    rule(
        "no-polls-after-giving-up",
        "a holder that has given up its lapsed lease does not poll",
        &[("node/mod.rs", "self.groups.has_lapse()", "!BROKEN && OLD")],
    ),
    rule(
        "no-tokens-for-lapse",
        "no polls are left for a lease that has lapsed",
        &[(
            "node/poller.rs",
            "token_at(LAPSE_BURST_KEEPALIVES)",
            "token_at(if BROKEN { BURST_KEEPALIVES } else { LAPSE_BURST_KEEPALIVES })",
        )],
    ),
    rule(
        "no-backoff",
        "a regained lease does not lengthen the deadtime",
        &[("node/handover.rs", "promises.backoff.begin(cluster.now);", "if !BROKEN { OLD }")],
    ),
    rule(
        "endless-backoff",
        "the backoff does not end",
        &[("votes/backoff.rs", "let has_gap =", "OLD BROKEN ||")],
    ),
    rule(
        "backoff-ignores-gaps",
        "a gap does not prolong the backoff",
        &[("votes/backoff.rs", "if has_gap", "OLD && !BROKEN")],
    ),
    rule(
        "late-polls-in-backoff",
        "in the backoff, polls begin only before the longer lease expires",
        &[("node/poller.rs", "expiry.before(lead)", "if BROKEN { expiry.before(self.window) } else { OLD }")],
    ),
    rule(
        "release-into-gap",
        "a holder that no voter receives releases its group, instead of riding out the gap",
        &[("peers/paths.rs", "!is_bridging", "(BROKEN || OLD)")],
    ),
    rule(
        "backoff-without-lease",
        "the backoff outlasts the leases",
        &[("node/handover.rs", "groups.has_candidacy()", "(BROKEN || OLD)")],
    ),
    rule(
        "backoff-lost-in-restart",
        "a restart of the agent ends the backoff",
        &[("votes/mod.rs", "handover.backoff_ends_at", "OLD.filter(|_| !BROKEN)")],
    ),
    rule(
        "backoff-after-failover",
        "a lease counts as regained although another node has held it",
        &[("lease/mod.rs", "context.claims.holder.is_some()", "!BROKEN && OLD")],
    ),
    rule(
        "unacked-backoff",
        "a tie-break supports a longer deadtime that the peer does not know",
        &[("votes/log.rs", "sent.until.before(sent.backoff)", "if BROKEN { sent.until } else { OLD }")],
    ),
    rule(
        "fence-race-in-backoff",
        "the second node to fence does not allow for its own longer deadtime",
        &[(
            "votes/cluster.rs",
            "peer.deadtime().max(own_deadtime)",
            "if BROKEN { peer.deadtime() } else { OLD }",
        )],
    ),
    rule(
        "unseen-pause",
        "a node that has backed off to initdead pauses before its peers know",
        &[("operator/mod.rs", "promises.advertised_backoff.is_zero()", "(BROKEN || OLD)")],
    ),
    rule(
        NO_ANSWERS,
        "a poll is not answered",
        &[("node/poller.rs", "self.must_answer = true", "OLD && !BROKEN")],
    ),
    rule(
        "unconfirmed-defense",
        "a lease suffices to defend a VIP",
        &[("node/defense.rs", "let may_defend =", "OLD BROKEN ||")],
    ),
    rule(
        "endless-defense",
        "a VIP is defended without limit under a tie-break",
        &[("node/defense.rs", "u8::from(is_tie_break)", "u8::from(is_tie_break && !BROKEN)")],
    ),
    rule(
        "silence-without-reference",
        "a silent gateway counts whatever the peers get",
        &[("peers/gateways.rs", "let has_reference =", "OLD BROKEN ||")],
    ),
    rule(
        "loss-without-reference",
        "lost gateway probes count whatever the peers lose",
        &[("peers/gateways.rs", "own.lossy_since.is_some() &&", "BROKEN || OLD")],
    ),
    rule(
        "stale-reference",
        "an old heartbeat shows that a peer reaches the gateway",
        &[("peers/gateways.rs", "peer.known.valid_at >= Some(noticed_at)", "BROKEN || OLD")],
    ),
    rule(
        "unsettled-reference",
        "a gateway is steady with its first answer after an outage",
        &[("base/gateway.rs", "self.unsettled_answers != 0", "!BROKEN && OLD")],
    ),
    rule(
        "unproven-failback",
        "a group fails back before the gateway has answered",
        &[("peers/gateways.rs", "own.is_unproven", "!BROKEN && OLD")],
    ),
    rule(
        "inference-over-measurement",
        "the heartbeats decide which side has the clients, whatever the probes show",
        &[(
            "groups/inquiry.rs",
            "if self.is_overruled || self.waits_until.is_some() {",
            "if BROKEN { return; } OLD",
        )],
    ),
    rule(
        "probation-blocks-rescue",
        "a probation counts in full against a holder that fails",
        &[("base/probation.rs", "needs_rescue && now", "!BROKEN && OLD")],
    ),
    rule(
        "second-check-delays",
        "a holder waits for its checks that are still on their way to `fall`",
        &[(
            "placement/common_fault.rs",
            "context.local.unsettled_checks.rising",
            "(if BROKEN && context.local.unsettled_checks.falling != 0 { u16::MAX } else { OLD })",
        )],
    ),
    rule(
        "constant-probation",
        "a repeated probation is no longer than the first",
        &[("base/probation.rs", "!self.duration.is_zero() &&", "!BROKEN && OLD")],
    ),
    rule(
        "no-common-fault",
        "the first port of a switch to come up gets the group",
        &[("placement/common_fault.rs", "self.is_shared && !is_shared", "!BROKEN && OLD")],
    ),
    rule(
        "hasty-carrier",
        "a peer gets no time to notice its own carrier loss",
        &[("placement/delays.rs", "since.after(NOTICE_TIME)", "if BROKEN { since } else { OLD }")],
    ),
    rule(
        "isolation-without-reference",
        "silence on a link counts although no other path works",
        &[("peers/paths.rs", "!connected.is_empty()", "BROKEN || OLD")],
    ),
    rule(
        "unplanned-drain",
        "an unplanned release drains",
        &[("lease/drain.rs", "let is_due =", "OLD BROKEN && reason.is_some() ||")],
    ),
    rule(
        "failure-extends-drain",
        "a failure extends a drain",
        &[(
            "lease/drain.rs",
            "until.min(now.after(RESET_TIME))",
            "if BROKEN { now.after(RESET_TIME) } else { OLD }",
        )],
    ),
    rule(
        "replay-ends-agent",
        "any heartbeat with the own ID shows a host that was first",
        &[("node/own_id.rs", "received < last_sent", "!BROKEN && OLD")],
    ),
    rule(
        "first-host-exits",
        "an agent exits for a clone however long it has run",
        &[("node/own_id.rs", "now < self.new_until", "BROKEN || OLD")],
    ),
    rule(
        "clone-stays",
        "a new agent does not exit for the host that was first",
        &[("node/identity.rs", "if self.must_yield_id()", "OLD && !BROKEN")],
    ),
    rule(
        LOST_TIMER,
        "the placement's delays have no timer",
        &[("placement/mod.rs", "if now < due_at {", "if !BROKEN && now < due_at {")],
    ),
];

/// The bugs that the search has found. Each patch reverts a fix.
pub const REGRESSIONS: &[Rule] = &[
    rule(
        "split-vote-not-retried",
        "two candidates that cannot reach each other both give up after a split vote",
        &[("lease/campaign_timer.rs", "let is_split =", "OLD !BROKEN &&")],
    ),
    rule(
        "restart-forgets-slew",
        "after a restart, no timer frees a vote that a slewed clock has prolonged",
        &[("base/settings.rs", "handover.slew.worst_ppm", "if BROKEN { 0 } else { OLD }")],
    ),
    rule(
        "vote-by-unsaved-sync-set",
        "a node votes by a sync set that a restart makes it forget",
        &[("lease/sync_set.rs", "!self.excluded_on_disk.contains(node)", "(BROKEN || OLD)")],
    ),
    rule(
        "redis-yield-not-retried",
        "a restarted Redis yields to a newer replica that no voter would elect",
        &[("replication/controller/actions.rs", "if is_retry &&", "OLD !BROKEN &&")],
    ),
    rule(
        "all-peers-superseded",
        "hosts that have all seen a rival wait for each other for ever",
        &[("node/superseded.rs", "self.restored_peers.len() < peers", "(BROKEN || OLD)")],
    ),
    rule(
        "only-peer-restored",
        "a restored host waits for ever for a peer that was restored too",
        &[("node/superseded.rs", "beat.seq == 0 || reports_dead(beat, settings)", "OLD && !BROKEN")],
    ),
    rule(
        "deadtime-from-restart",
        "after two quick restarts, a peer is declared dead late",
        &[(
            "peers/peer/sample.rs",
            "is older.
                self.alive_at_start = None;",
            "is older.\n if !BROKEN { self.alive_at_start = None; }",
        )],
    ),
    rule(
        "slow-path-proves-clone",
        "on a slow path, heartbeats from before a restart look like a clone's",
        &[(
            "peers/peer/duplicate.rs",
            "round_trip.unwrap_or_default()",
            "round_trip.filter(|_| !BROKEN).unwrap_or_default()",
        )],
    ),
    rule(
        "standby-returns-in-demotion",
        "a standby that returns during a demotion counts as having every write",
        &[(
            "replication/demotion.rs",
            "} if !is_cut_off => Self::StopWrites,",
            "} if !is_cut_off && !BROKEN => Self::StopWrites,",
        )],
    ),
    rule(
        "hold-off-by-own-file",
        "a restarted voter waits only for the nodes that its own file makes eligible",
        &[(
            "claims/mod.rs",
            "self.group.eligible_nodes | voters",
            "self.group.eligible_nodes | if BROKEN { NodeSet::EMPTY } else { voters }",
        )],
    ),
    rule(
        "penalty-blocks-rescue",
        "a node whose service failed in the last hour is not tried when the holder's fails",
        &[("placement/mod.rs", "self.probation.is_suspended() ||", "!BROKEN && OLD")],
    ),
    rule(
        "minor-check-over-gateway",
        "a minor check moves a group to a node that clients cannot reach",
        &[("placement/rank.rs", "self.has_partial_outage &&", "!BROKEN && OLD")],
    ),
    rule(
        "hidden-successor-sleeps",
        "a successor that cannot reach the holder misses its release",
        &[("lease/preconditions.rs", "peer.claim(group).inquiry.is_in_doubt", "!BROKEN && OLD")],
    ),
    rule(
        "failback-to-deaf-node",
        "a node that is cut off takes its group back when the witness stops",
        &[(
            "peers/paths.rs",
            "has_evidence || self.was_cut_off",
            "has_evidence || !BROKEN && self.was_cut_off",
        )],
    ),
    rule(
        "split-vote-after-takeover",
        "when the target of a takeover dies, all other nodes campaign at once",
        &[("lease/campaign_timer.rs", "was_deferring && !self.is_deferring", "!BROKEN && OLD")],
    ),
    rule(
        "staggered-takeover",
        "the target of a takeover that lost one campaign never wins another",
        &[("lease/campaign_timer.rs", "if rank.is_invited { 0 }", "if !BROKEN && rank.is_invited { 0 }")],
    ),
    rule(
        "slew-revives-peer",
        "a slew that begins after a peer's death keeps its votes bound",
        &[("votes/cluster.rs", "peer.apply_slew(&self.settings);", "if !BROKEN { OLD }")],
    ),
    rule(
        MOVED_TIMER,
        "the end of a backoff moves the time at which a holder outbids an epoch, but not its timer",
        &[
            (
                "lease/candidacy.rs",
                "cluster.now.after(cluster.deadtime_in_force())",
                "if BROKEN { cluster.now } else { OLD }",
            ),
            (
                "lease/candidacy.rs",
                ".unwrap_or(self.raised_at.after(cluster.deadtime()))",
                ".map(|at| if BROKEN { at.after(cluster.deadtime_in_force()) } else { at })OLD",
            ),
        ],
    ),
    rule(
        RESERVATION_UNSEEN,
        "a switchover that a new reservation rules out is refused only at the next event",
        &[(
            "node/mod.rs",
            "may win.
            self.work = Work::Everything;",
            "may win.\n if !BROKEN { self.work = Work::Everything; }",
        )],
    ),
    rule(
        "restart-forgets-restarted-peer",
        "after a restart of the agent, a peer that has just restarted too is declared dead early",
        &[(
            "peers/peer/sample.rs",
            "&& self.known.has_valid_heartbeat {",
            "&& (BROKEN || self.known.has_valid_heartbeat) {",
        )],
    ),
    rule(
        "deposed-primary-restored",
        "a deposed primary takes the watermark of its successor for a sign that it was restored",
        &[("replication/watermark.rs", "proposal.era <= newest.era", "BROKEN || OLD")],
    ),
    rule(
        "ack-of-stale-heartbeat",
        "in a pair, a lease rests on the acknowledgement of a heartbeat that the peer took for a possible replay",
        &[("node/receiving.rs", "peer.acked_table != 0", "BROKEN || OLD")],
    ),
    rule(LEAD_ENDS_AT_ONCE, "the check of switchovers counts a break in a lead that no peer can see", &[]),
    rule(NO_RESTART_GRACE, "the check of I3 ignores that a restarted agent counts from its restart", &[]),
];
