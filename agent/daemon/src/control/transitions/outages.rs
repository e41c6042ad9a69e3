//! Determines the duration of each group's outages.
//!
//! The node that resumes service measures the outage and reports it, so all nodes show the same value.
//!
//! ```text
//! alpha loses the group                beta is the new holder              gamma
//! time until which it served ────────▶ from then until beta serves ──────▶ shows beta's value
//!                cause report                              lines of JSON
//! ```
//!
//! A node of an older release sends no such report. Each node then shows its own measurement.

use std::time::Duration;

use agent_api::event::{EventKind, wall_time};
use agent_api::states::Word::Known;
use agent_api::time::saturating_u64;
use agent_api::transitions::{CauseDetails, GroupTransition, one_line, truncate};
use agent_common::{Cause, NodeId};
use agent_config::settings::{LinkSettings, Settings};
use agent_core::Instant;
use jiff::Timestamp;

use crate::control::transitions::causes::{disproves, is_pair};
use crate::control::transitions::evidence::{carries_heartbeats, has_vip_on};
use crate::control::transitions::{CAUSE_TIMEOUT, HISTORY_MAX, Holder, Record, TransitionHistory, cascades};

/// Number of keepalive intervals to wait for the new holder's report of an outage.
const REPORT_WAIT_KEEPALIVES: u32 = 60;
/// Minimum duration of an interruption that `xbeat why` lists, if the holder did not change.
const INTERRUPTION_MIN: Duration = Duration::from_secs(1);
/// Number of recent transitions per group that are reported to the peers.
const REPORTED_MAX: usize = 3;
/// Maximum length in bytes of a cause in a peer report, so that the report fits its size limit.
const CAUSE_TEXT_MAX: usize = 600;

/// An outage that has ended but has not been published yet.
#[derive(Debug)]
pub(super) struct Outage {
    group: String,
    from: String,
    to: String,
    began: Instant,
    ended: Instant,
    /// Publication time. Until then, a peer may report a more accurate start.
    publish_at: Instant,
}

impl Outage {
    fn duration(&self) -> Duration {
        self.ended.since(self.began)
    }
}

impl TransitionHistory {
    /// Records the end of an outage: `to` serves the group, which `from` was the last to serve.
    pub(super) fn record_outage(
        &mut self,
        group: &str,
        [from, to]: [&str; 2],
        duration: Duration,
        at: Instant,
        settings: &Settings,
    ) {
        let is_explained = self.newest(group).is_none_or(|record| record.transition.is_explained());
        let delay = if to != settings.node_name(settings.me) {
            CAUSE_TIMEOUT + REPORT_WAIT_KEEPALIVES * settings.timing.keepalive
        } else if from == to || is_explained {
            Duration::ZERO
        } else {
            CAUSE_TIMEOUT
        };
        let mut duration = duration;
        if from == to && self.was_partitioned(group, settings) {
            duration += settings.timing.deadtime;
        }
        let mut began = at.before(duration);
        if from == settings.node_name(settings.me) {
            began = self
                .evidence
                .unannounced_since(group, began, settings)
                .map_or(began, |since| since.min(began));
        }
        // Ignore an earlier failure of the node that is unrelated to this outage.
        let reachable_until = self.evidence.reachable_until(from, settings);
        let seen = reachable_until.filter(|until| (began..=at).contains(until));
        self.pending_outages.push(Outage {
            group: group.to_owned(),
            from: from.to_owned(),
            to: to.to_owned(),
            began: self.reported_served_until(group, from, at, settings).or(seen).unwrap_or(began),
            ended: at,
            publish_at: at.after(delay),
        });
    }

    /// Returns the time until which the previous holder served clients, according to its own report.
    fn reported_served_until(
        &self,
        group: &str,
        from: &str,
        now: Instant,
        settings: &Settings,
    ) -> Option<Instant> {
        let record =
            self.groups.get(group)?.records.back().filter(|record| record.transition.from == from)?;
        let report = self.cause_reports.get(&(group.to_owned(), from.to_owned()))?;
        let mut until = report.served_until?;
        let is_stalled = report.details.cause == Cause::Stalled;
        let lost_network = (is_stalled || clients_were_cut_off(&report.details, group, settings))
            && self.evidence.reachable_until(from, settings).is_none();
        if report.details.cause == Cause::Interface && releases_early(group, &report.details.detail, settings)
        {
            until = until.before(2 * settings.timing.keepalive);
        // A stall of the realtime thread also stalls the services, even if the kernel still responds.
        } else if lost_network || is_stalled && has_processes(group, settings) {
            until = until.before(settings.timing.deadtime);
        }
        (record.held_since < until && until <= now).then_some(until)
    }

    /// Returns whether this node lost the group to a network partition that also cut off its clients.
    fn was_partitioned(&self, group: &str, settings: &Settings) -> bool {
        self.loss_causes.get(group).is_some_and(|details| clients_were_cut_off(details, group, settings))
    }

    /// Corrects the start of an outage from the previous holder's report, which is more accurate than its
    /// last heartbeat.
    pub(super) fn correct_outage_start(&mut self, group: &str, from: &str, at: Instant, settings: &Settings) {
        if let Some(until) = self.reported_served_until(group, from, at, settings) {
            self.set_outage_start(group, from, until, at);
        }
    }

    /// Records that the host of a dead peer is up, which means that it served clients until its lease
    /// expired.
    pub fn record_host_up(&mut self, node: NodeId, at: Instant, settings: &Settings) {
        let Some(until) = self.evidence.record_host_up(node) else { return };
        let groups: Vec<String> = self.groups.keys().cloned().collect();
        groups.iter().for_each(|group| self.set_outage_start(group, settings.node_name(node), until, at));
    }

    /// Sets the start of the outage to `until`, the time until which `from` served clients.
    fn set_outage_start(&mut self, group: &str, from: &str, until: Instant, at: Instant) {
        if let Some(pending) =
            self.pending_outages.iter_mut().find(|pending| pending.group == group && pending.from == from)
        {
            pending.began = until.min(pending.ended);
            pending.publish_at = pending.publish_at.min(pending.ended.max(at));
            return;
        }
        let Some(record) = self.newest(group).filter(|record| record.transition.from == from) else { return };
        let Some(ended) = record.ended.filter(|ended| *ended > until) else { return };
        let duration = Some(ended.since(until));
        if record.transition.outage.map(|known| known.as_millis())
            != duration.map(|duration| duration.as_millis())
        {
            record.transition.outage = duration;
            record.publish_at = Some(at);
        }
    }

    pub(super) fn next_outage_due(&self) -> Option<Instant> {
        self.pending_outages.iter().map(|pending| pending.publish_at).min()
    }

    /// Finalizes the outages for which no correction is expected any more.
    pub fn finalize_outages(&mut self, now: Instant, settings: &Settings) {
        let (due, pending): (Vec<Outage>, Vec<Outage>) = std::mem::take(&mut self.pending_outages)
            .into_iter()
            .partition(|outage| outage.publish_at <= now);
        self.pending_outages = pending;
        for outage in due {
            self.count_outage(&outage.group, [&outage.from, &outage.to], outage.duration(), outage.ended);
            self.attach_outage(&outage, now, settings);
        }
    }

    fn count_outage(&mut self, group: &str, [from, to]: [&str; 2], duration: Duration, ended: Instant) {
        let total = self.outages.entry(group.to_owned()).or_default();
        total.count += 1;
        total.duration = total.duration.saturating_add(duration);
        let lasted_ms = saturating_u64(duration.as_millis());
        let [group, from, to] = [group, from, to].map(str::to_owned);
        self.unpublished_outages.push((ended, EventKind::Outage { group, from, to, lasted_ms }));
    }

    /// Returns the outage events that are ready for publication, each with its end time.
    pub fn take_outages(&mut self) -> Vec<(Instant, EventKind)> {
        std::mem::take(&mut self.unpublished_outages)
    }

    /// Attaches an outage to its transition. If the holder did not change, adds an interruption record
    /// instead.
    fn attach_outage(&mut self, outage: &Outage, now: Instant, settings: &Settings) {
        let Outage { group, from, to, began, ended, .. } = outage;
        let loss_cause = self.loss_causes.remove(group);
        let duration = outage.duration();
        if let Some(record) = self.find_transition_for_outage(group, [from, to], duration, wall_time(*ended))
        {
            record.transition.outage = Some(duration);
            record.ended = Some(*ended);
            return;
        }
        if from != to || duration < INTERRUPTION_MIN {
            return;
        }
        let is_mine = from == settings.node_name(settings.me);
        let details = match loss_cause {
            Some(details) => details,
            None if is_mine => self.evidence.interruption_cause(group, *began, settings),
            None => CauseDetails::new(Cause::Unknown),
        };
        let epoch = self
            .groups
            .get(group)
            .and_then(|history| history.holder.as_ref())
            .map_or(0, |holder| holder.epoch);
        let holder = Holder { node: from.clone(), epoch };
        self.begin_transition(group, &holder, details.clone(), *began..*began, settings);
        if let Some(record) = self.newest(group) {
            record.transition.to = Some(to.clone());
            record.transition.outage = Some(duration);
            record.transition.explain(&details, is_pair(settings));
            record.ended = Some(*ended);
            record.publish_at = Some(now);
            record.is_interruption = true;
        }
    }

    /// Attaches an outage from the event log to its transition.
    pub(super) fn restore_outage(
        &mut self,
        group: &str,
        nodes: [&str; 2],
        duration: Duration,
        ended: Timestamp,
    ) {
        if let Some(record) = self.find_transition_for_outage(group, nodes, duration, ended) {
            record.transition.outage = Some(duration);
        }
    }

    /// Finds the newest transition between these nodes, if the outage belongs to it. If other nodes held
    /// the group in between without serving it, that is the transition to `to`.
    fn find_transition_for_outage(
        &mut self,
        group: &str,
        [from, to]: [&str; 2],
        duration: Duration,
        ended: Timestamp,
    ) -> Option<&mut Record> {
        let records = &mut self.groups.get_mut(group)?.records;
        let is_indirect = cascades::leads_through_others(records, from, to);
        let found = records.iter_mut().rev().find(|record| {
            is_indirect || record.transition.from == from && record.transition.to.as_deref() == Some(to)
        })?;
        // Some transitions never get an outage, since none is measured while all agents are stopped.
        let is_earlier = ended.duration_since(found.transition.at).unsigned_abs() > duration + CAUSE_TIMEOUT;
        (found.transition.outage.is_none() && !is_earlier).then_some(found)
    }
}

/// The exchange of outages between nodes.
impl TransitionHistory {
    /// Returns, per group, the transitions for which this node is the authoritative source: one JSON line
    /// each, newest first.
    pub fn peer_report_lines(&self, settings: &Settings) -> Vec<(String, Vec<String>)> {
        let me = settings.node_name(settings.me);
        let groups = self.groups.iter().map(|(group, history)| {
            let newest =
                history.records.iter().rev().filter(|record| record.is_authoritative(me)).take(REPORTED_MAX);
            (group.clone(), newest.map(Record::to_report_line).collect())
        });
        groups.collect()
    }

    /// Applies a peer's report in the format of [`TransitionHistory::peer_report_lines`]. Skips lines that
    /// cannot be parsed, such as those of a newer release.
    pub fn receive_peer_report(
        &mut self,
        node: &str,
        group: &str,
        text: &str,
        at: Instant,
        settings: &Settings,
    ) {
        let reported = text.lines().filter_map(|line| serde_json::from_str::<GroupTransition>(line).ok());
        let mut reported: Vec<GroupTransition> =
            reported.map(|transition| GroupTransition { group: group.to_owned(), ..transition }).collect();
        reported.reverse();
        for mut transition in reported {
            transition.why = one_line(&transition.why);
            let involves_sender = transition.from == node || transition.to.as_deref() == Some(node);
            let is_known = |name: &str| settings.known_nodes().any(|(_, known)| known.name == name);
            if involves_sender && is_known(&transition.from) && transition.to.as_deref().is_none_or(is_known)
            {
                self.receive_transition(node, transition, at);
            }
        }
    }

    fn receive_transition(&mut self, node: &str, reported: GroupTransition, at: Instant) {
        let is_new_holder = reported.to.as_deref() == Some(node);
        let index = self
            .groups
            .entry(reported.group.clone())
            .or_default()
            .records
            .iter()
            .rposition(|record| record.matches(&reported));
        // Each report repeats the last few transitions.
        let counted =
            index.and_then(|index| self.groups.get(&reported.group)?.records.get(index)?.transition.outage);
        if let Some(outage) = reported.outage.filter(|_| is_new_holder && counted.is_none()) {
            self.receive_outage([&reported.from, node], &reported.group, outage, at);
        }
        let records = &mut self.groups.entry(reported.group.clone()).or_default().records;
        match index.and_then(|index| records.get_mut(index)) {
            Some(record) => record.merge(node, reported, at),
            None if is_new_holder && reported.outage.is_some() => {
                if records.len() == HISTORY_MAX {
                    records.pop_front();
                }
                let later = records
                    .iter()
                    .rposition(|record| record.transition.at <= reported.at)
                    .map_or(0, |index| index + 1);
                let record =
                    Record { publish_at: Some(at), is_counted: false, ..Record::from_published(reported) };
                records.insert(later, record);
            }
            // The new holder will report the transition shortly, with its outage.
            None => {}
        }
    }

    /// Counts a newly reported outage in place of this node's own measurement. `nodes` are the previous and the
    /// new holder.
    fn receive_outage(&mut self, nodes: [&str; 2], group: &str, outage: Duration, at: Instant) {
        let [from, to] = nodes;
        let own = self.pending_outages.iter().enumerate();
        let own = own.filter(|(_, pending)| pending.group == group && pending.to == to);
        // If the previous holder never served the group, the measurement names an earlier one.
        if let Some((index, _)) = own.min_by_key(|(_, pending)| pending.from != from) {
            let pending = self.pending_outages.remove(index);
            self.count_outage(group, [&pending.from, to], outage, pending.ended);
        } else {
            self.count_outage(group, nodes, outage, at);
        }
    }
}

/// Returns whether the group has services or checks, so that clients depend on more than the holder's kernel.
fn has_processes(group: &str, settings: &Settings) -> bool {
    settings
        .find_group(group)
        .is_some_and(|group| !(group.services.services.is_empty() && group.services.checks.is_empty()))
}

/// Returns whether a holder that loses the carrier of `interface` releases the group after two keepalives. That
/// requires a virtual IP on it, which a routed one is not, a group without services, and another link.
fn releases_early(group: &str, interface: &str, settings: &Settings) -> bool {
    let is_affected = has_vip_on(group, interface, settings);
    let Some(group) = settings.find_group(group).filter(|_| is_affected) else {
        return false;
    };
    let mut links = settings.links.iter().filter_map(LinkSettings::network);
    group.services.services.is_empty()
        && links.any(|link| group.addresses.iter().all(|address| address.interface != link.interface))
}

/// Returns whether the cause also cut the node off from the group's clients, because heartbeats and virtual
/// IPs share an interface or the uplinks. Its lease then outlasted the service by one deadtime.
fn clients_were_cut_off(details: &CauseDetails, group: &str, settings: &Settings) -> bool {
    // In a drill, the node knows exactly when it stopped serving.
    let is_drill = details.cause == Cause::OneWayLink && !details.detail.is_empty();
    if is_drill || !matches!(details.cause, Cause::Link | Cause::OneWayLink | Cause::Interface) {
        return false;
    }
    let Some(group) = settings.find_group(group) else { return false };
    group.addresses.iter().any(|vip| vip.routed || carries_heartbeats(&vip.interface, settings))
}

impl Record {
    /// Returns whether node `me` measured the outage as the new holder, or knows the cause as the previous one.
    fn is_authoritative(&self, me: &str) -> bool {
        let has_ended_here = self.transition.to.as_deref() == Some(me) && self.ended.is_some();
        has_ended_here || self.transition.from == me && self.transition.is_explained()
    }

    fn to_report_line(&self) -> String {
        let why = truncate(&self.transition.why, CAUSE_TEXT_MAX);
        // The topic of the report already identifies the group.
        let transition = GroupTransition { group: String::new(), why, ..self.transition.clone() };
        serde_json::to_string(&transition).unwrap_or_default()
    }

    /// Returns whether a peer's report refers to this transition. An interruption has no epoch of its own, so
    /// it is matched by time.
    fn matches(&self, reported: &GroupTransition) -> bool {
        let GroupTransition { from, to, at, epoch, .. } = &self.transition;
        let has_same_nodes =
            *from == reported.from && (*to == reported.to || to.is_none() || reported.to.is_none());
        let time_difference = at.duration_since(reported.at).unsigned_abs();
        let is_same_time = time_difference <= reported.outage.unwrap_or_default().max(INTERRUPTION_MIN / 2);
        has_same_nodes
            && if reported.to.as_ref() == Some(from) {
                is_same_time
            } else {
                *epoch == reported.epoch || is_same_time
            }
    }

    /// Merges the fields for which `node` is the better source.
    fn merge(&mut self, node: &str, reported: GroupTransition, at: Instant) {
        let is_from_new_holder = reported.to.as_deref() == Some(node);
        let before = self.transition.clone();
        if is_from_new_holder && reported.outage.is_some() {
            self.transition.outage = reported.outage;
        }
        if self.transition.to.is_none() {
            self.transition.to.clone_from(&reported.to);
        }
        let is_vague = |cause| matches!(cause, &Known(Cause::Unknown | Cause::Silent));
        let is_more_specific = if self.transition.cause == reported.cause {
            // Prefer the longer text, since a heartbeat truncates long causes. At equal length, the new
            // holder's text wins.
            (reported.why.len(), is_from_new_holder) > (self.transition.why.len(), false)
        } else {
            is_vague(&self.transition.cause) && reported.cause != Known(Cause::Unknown)
        };
        if is_more_specific || disproves(&reported.cause, &self.transition.cause) {
            self.transition.cause = reported.cause;
            self.transition.why = reported.why;
        }
        // A new outage is published as a separate event anyway.
        let is_corrected = before.outage.is_some() && before.outage != self.transition.outage;
        if is_corrected || (&before.why, &before.to) != (&self.transition.why, &self.transition.to) {
            self.publish_at = Some(at);
        }
    }
}
