//! Executes `agent_core`'s actions on the realtime thread. A failed action is reported back to `agent_core` as an
//! event.

use std::time::Duration;

use agent_common::{GroupId, LinkSet};
use agent_core::config::HandoverState;
use agent_core::drain::DrainState;
use agent_core::{
    Action, AddressRef, Change, CommandReply, Event, Failure, Instant, OperatorCommand, PeerState, Refusal,
    Transition,
};
use agent_kernel::watchdog::Watchdog;

use crate::addresses::jobs::{Job, Task};
use crate::channels::commands::PauseReason;
use crate::channels::thread_events::{Occurrence, ThreadEvent};
use crate::heartbeat::rt::{Rt, RtQueues};

/// Maximum age of the control thread's snapshot at the end of an iteration. A change publishes one at once.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(5);

impl Rt {
    pub(super) fn perform(&mut self, now: Instant) {
        let mut unsent = LinkSet::EMPTY;
        while let Some(action) = self.node.poll_action() {
            match action {
                Action::Send { links } => {
                    self.gaps.sent_at = now;
                    unsent = unsent | self.send(links);
                    if self.node.outgoing().datagram.is_some() {
                        self.send_event(Occurrence::DatagramSent.at(now));
                    }
                }
                Action::Acquire { address, attempt } => {
                    self.queue_job(address, Task::Acquire { attempt }, now)
                }
                Action::Release { address, attempt } => {
                    self.queue_job(address, Task::Release { attempt }, now)
                }
                Action::Announce { address } => self.queue_job(address, Task::Announce, now),
                Action::Defend { address } => self.queue_job(address, Task::Defend, now),
                Action::Services { group, command, number } => {
                    let number = number.wrapping_add(self.command_offset);
                    self.parts.queues.services.post_command(group, number, command);
                }
                Action::KickWatchdog => self.kick_watchdog(now),
                Action::Gate { group, epoch, expiry } => {
                    self.write_gate(group, epoch, expiry);
                    self.changed = true;
                }
                Action::Drain { group, state } => self.write_drain(group, state),
                Action::Probe { group, asked_at } => {
                    self.parts.gateways.iter_mut().for_each(|gateways| gateways.ask(group, asked_at));
                }
                Action::SelfFence { group } => {
                    if self.parts.watchdog.as_mut().is_none_or(Watchdog::fence) {
                        self.send_event(Occurrence::SelfFenced { group }.at(now));
                    }
                }
                // During a drill this node acts dead, and so requests no etcd vote.
                Action::RequestEtcdVote { .. } if self.drill.is_on() => {}
                Action::RequestEtcdVote { until } => self.parts.queues.services.request_etcd_vote(until),
                Action::Fence { peer } => self.parts.queues.services.request_fence(peer),
                Action::CancelFence { peer } => self.parts.queues.services.cancel_fence(peer),
                Action::Reply { ticket, reply: answer } => self.answer(ticket, answer, now),
                Action::Transition(transition) => self.report_transition(transition),
                Action::Finished => {
                    self.finished = true;
                    self.end();
                }
            }
        }
        for link in unsent.iter() {
            self.node.handle(Event::SendFailed { link }, now);
        }
    }

    fn write_drain(&mut self, group: GroupId, state: DrainState) {
        let Some(drains) = &mut self.parts.drains else { return };
        drains.gates.iter_mut().for_each(|gates| gates.write(group, state));
        drains.states.put((group, state), &self.parts.stats);
        drains.states.wake_reader();
        self.changed = true;
    }

    /// Requests a pause from the peers. A node that has fenced itself refuses: its watchdog is about to reset
    /// the machine, and the next process would not know.
    pub(super) fn pause(&mut self, ticket: u32, purpose: PauseReason, now: Instant) {
        if self.parts.watchdog.as_ref().is_some_and(Watchdog::has_fenced) {
            return self.send_event(
                Occurrence::Answer { ticket, answer: CommandReply::Refused(Refusal::Failed) }.at(now),
            );
        }
        self.pausing = Some((ticket, purpose));
        self.handle(Event::Operator { ticket, command: OperatorCommand::Pause }, now);
    }

    /// Returns the state for the next process, after the loop has exited with
    /// [`crate::heartbeat::rt::ExitReason::Paused`]. Nothing may be sent afterwards, and the virtual IPs
    /// stay. Returns `None`, and changes nothing, if there is no pause.
    ///
    /// During a restart the watchdog stays armed for as long as the peers wait. It is disarmed when the
    /// operator stops the agent, because nothing would kick it. It is also disarmed if systemd is to start
    /// the next process, which may fail, unless other nodes rely on the reset.
    pub fn hand_over(&mut self) -> Option<HandoverState> {
        let handover = self.node.handover_state()?;
        let purpose = self.paused.unwrap_or(PauseReason::Restart);
        // This is the only place that sets it.
        let _ = self.parts.queues.handed_over.set(purpose);
        // Dropping the watchdog disarms it.
        if let Some(watchdog) = self.parts.watchdog.take() {
            let stays_armed = match purpose {
                PauseReason::Restart => true,
                PauseReason::Relaunch => watchdog.is_used_for_fencing(),
                PauseReason::Stop => false,
            };
            if stays_armed {
                watchdog.hand_over(self.parts.config.timing.initdead);
            }
        }
        Some(handover)
    }

    pub(super) fn answer(&mut self, ticket: u32, answer: CommandReply, now: Instant) {
        if let Some((_, purpose)) = self.pausing.take_if(|(pausing, _)| *pausing == ticket)
            && answer == CommandReply::Done
        {
            self.paused = Some(purpose);
        }
        if self.answers.len() < self.answers.capacity() {
            self.answers.push((ticket, answer));
        } else {
            self.send_event(Occurrence::Answer { ticket, answer }.at(now));
        }
    }

    /// Sends a heartbeat, and returns the links on which that failed.
    fn send(&mut self, links: LinkSet) -> LinkSet {
        if self.drill.is_on() {
            return links;
        }
        let parts = &mut self.parts;
        parts.sender.send(
            self.node.outgoing(),
            links,
            &mut parts.sockets,
            parts.serial.as_mut(),
            &parts.stats,
        )
    }

    /// Queues a job for the `takeover` thread. The queue has capacity for all addresses. If it is full
    /// anyway, the action fails and the core retries it.
    fn queue_job(&mut self, address: AddressRef, task: Task, now: Instant) {
        let jobs = &mut self.parts.queues.jobs;
        let is_queued = jobs.put(Job { address, task, decided: now }, &self.parts.stats);
        jobs.wake_reader();
        if is_queued {
            return;
        }
        let result = Err(Failure::TimedOut);
        match task {
            Task::Acquire { attempt } => self.node.handle(Event::Acquired { address, attempt, result }, now),
            Task::Release { attempt } => self.node.handle(Event::Released { address, attempt, result }, now),
            Task::Announce | Task::Defend => {}
        }
    }

    fn report_transition(&mut self, transition: Transition) {
        self.changed = true;
        if let Change::Peer { to: PeerState::Dead, silent, deadtime, .. } = transition.change
            && silent > deadtime
        {
            self.parts.stats.overshoot.record(silent.saturating_sub(deadtime));
        }
        self.send_event(Occurrence::Core(transition.change).at(transition.at));
    }

    /// Queues an event for the control thread, which is woken at the end of the iteration.
    pub(super) fn send_event(&mut self, event: ThreadEvent) {
        self.parts.queues.events.put(event, &self.parts.stats);
    }

    /// Publishes a snapshot if one is due, and then the answers, so that an answer's effect is already
    /// visible.
    pub(super) fn publish(&mut self, now: Instant) {
        let RtQueues { snapshots, gates, leases, services, store, .. } = &mut self.parts.queues;
        let is_urgent = self.changed || self.is_commit_pending || !self.answers.is_empty();
        if is_urgent || now.since(self.published) >= SNAPSHOT_INTERVAL {
            let snapshot = snapshots.input_buffer_mut();
            self.node.snapshot_into(snapshot, now);
            store.publish(snapshot);
            leases.publish(snapshot, gates.groups(), now);
            self.parts.routes.iter_mut().for_each(|routes| routes.publish(snapshot, self.parts.config.me));
            self.is_commit_pending = services.publish_context(snapshot);
            snapshots.publish();
            self.published = now;
            self.changed = false;
        }
        let notes = &mut self.parts.queues.events;
        for (ticket, answer) in self.answers.drain(..) {
            notes.put(Occurrence::Answer { ticket, answer }.at(now), &self.parts.stats);
        }
        notes.wake_reader();
    }

    fn kick_watchdog(&mut self, now: Instant) {
        let Some(watchdog) = &mut self.parts.watchdog else { return };
        let (was_armed, result) = (watchdog.is_armed(), watchdog.kick());
        let is_armed = watchdog.is_armed();
        if was_armed != is_armed {
            self.node.handle(Event::Watchdog { armed: is_armed }, now);
        }
        let before = std::mem::replace(&mut self.watchdog_error, result.err());
        if let Some(why) = self.watchdog_error.filter(|why| before != Some(*why)) {
            self.send_event(Occurrence::WatchdogFailed { why }.at(now));
        }
    }

    /// Prepares for the exit of this process. If services may still run, the peers rely on the watchdog
    /// reset, so it must stay armed.
    pub fn end(&mut self) {
        if !self.node.is_cleanly_stopped() && self.parts.config.fencing.watchdog.is_some() {
            self.leave_to_watchdog();
        }
    }

    /// Lets the watchdog reset the machine, because resources may be left that only a reset is sure to stop.
    pub fn leave_to_watchdog(&mut self) {
        if let Some(watchdog) = &mut self.parts.watchdog {
            watchdog.fence();
        }
    }

    pub(super) fn close_all_gates(&mut self) {
        GroupId::all().for_each(|group| self.write_gate(group, 0, Instant::ZERO));
    }

    /// Queues the removal of every virtual IP, whether or not it is held.
    pub(super) fn withdraw_all(&mut self, now: Instant) {
        for group_index in 0..self.parts.config.groups.len() {
            let addresses = self.parts.config.groups.get(group_index).map_or(0, |group| group.addresses);
            let Some(group) = GroupId::all().nth(group_index) else { return };
            for index in 0..addresses {
                // The new core never uses this attempt number, so it ignores the result.
                self.queue_job(AddressRef { group, index }, Task::Release { attempt: u32::MAX }, now);
            }
        }
    }
}
