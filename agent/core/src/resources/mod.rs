//! Starts and stops a group's resources on this node: its virtual IPs (VIPs) and its services. The lease
//! decides whether they may run, and this module only executes its commands.
//!
//! With a kernel gate, the VIPs are added first and removed last, so that services can bind to them; the gate
//! opens once everything is up. Without one, they are added last and removed first, since they accept traffic
//! as soon as they exist.
//!
//! ```text
//!            start              all held
//! Stopped ----------> Starting ----------> Serving
//!  ^ | ^               | |  ^                | |
//!  | | | backoff over  | |  +--- lost -------+ |        (start leads from Stopping to Starting, too)
//!  | | +--- Failed     | | gave up             |
//!  | |        ^        | v                     |
//!  | | stray  +-- Failing    (all released)    |
//!  | v                 | stop                  | stop
//!  Stopping <----------+-----------------------+
//!   (all released leads back to Stopped; a stray VIP leads from Failed to Failing)
//! ```

mod access;
mod address;
mod services;

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::GroupId;

use crate::base::{
    Access, Action, ActionQueue, Addable, AddressRef, Change, Failure, GateKind, GroupConfig, GroupPhase,
    GroupState, HandoverServices, Instant, Lack, LocalStatus, Reachability, ResourceCommand, ServicesCommand,
    ServicesKind, ServicesReport, UnsettledChecks,
};

use address::{Address, AddressEvent, AddressState};
use services::Services;

pub(crate) use address::Operation;

/// The backoff after the group has failed here, while other nodes can serve it.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The initial backoff if no other node can serve the group. It doubles with each consecutive failure, up to
/// [`BACKOFF_MAX`].
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);

/// The result of adding or removing a VIP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) address: AddressRef,
    pub(crate) operation: Operation,
    /// The number of the operation.
    pub(crate) attempt: u32,
    pub(crate) result: Result<(), Failure>,
}

impl Completion {
    pub(crate) const fn new(
        operation: Operation,
        address: AddressRef,
        attempt: u32,
        result: Result<(), Failure>,
    ) -> Self {
        Self {
            address,
            operation,
            attempt,
            result,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PhaseEvent {
    Start,
    Stop,
    /// All VIPs are held, except the skipped ones.
    AllHeld,
    /// A held VIP was lost.
    Lost,
    /// No VIP could be added.
    GaveUp,
    /// The last VIP was removed.
    AllReleased,
    /// A VIP was found that should not be here.
    Stray,
    /// The backoff after a failure has passed.
    BackoffOver,
}

impl GroupPhase {
    const fn on(self, event: PhaseEvent) -> Self {
        use GroupPhase::{Failed, Failing, Serving, Starting, Stopped, Stopping};
        use PhaseEvent::{AllHeld, AllReleased, BackoffOver, GaveUp, Lost, Start, Stop, Stray};
        match (self, event) {
            // Services that failed to stop may be resumed.
            (Stopped | Stopping, Start) | (Serving, Lost) => Starting,
            (Starting, AllHeld) => Serving,
            (Starting | Serving, Stop) | (Stopped, Stray) => Stopping,
            (Starting, GaveUp) | (Failed, Stray) => Failing,
            (Failing, AllReleased) => Failed,
            (Stopping, AllReleased) | (Failed, BackoffOver) => Stopped,
            (
                Stopped | Starting | Serving | Stopping | Failing | Failed,
                Start | Stop | AllHeld | Lost | GaveUp | AllReleased | Stray | BackoffOver,
            ) => self,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Resources {
    group: GroupId,
    phase: GroupPhase,
    addresses: Vec<Address>,
    addable: Addable,
    services: Services,
    gate: GateKind,
    access: Access,
    lack: Option<Lack>,
    /// The number of consecutive failed starts.
    failures: u32,
    failed_at: Instant,
    retry_at: Instant,
}

impl Resources {
    /// Creates the resources with no VIP held. The state of the services is unknown, unless the previous
    /// process passed it on in `handover`.
    pub(crate) fn new(
        group: GroupId,
        config: &GroupConfig,
        is_eligible: bool,
        gate: GateKind,
        handover: Option<HandoverServices>,
    ) -> Self {
        let services = if is_eligible {
            config.services
        } else {
            ServicesKind::None
        };
        Self {
            group,
            phase: GroupPhase::Stopped,
            addresses: alloc::vec![Address::new(); usize::from(config.addresses)],
            addable: Addable::All,
            services: Services::new(services, config.has_required_check, handover),
            gate,
            access: Access::Open,
            lack: None,
            failures: 0,
            failed_at: Instant::ZERO,
            retry_at: Instant::NEVER,
        }
    }

    pub(crate) fn status(&self) -> LocalStatus {
        LocalStatus {
            phase: self.phase,
            access: self.access,
            lack: self.lack,
            reachability: Reachability::default(),
            addable: self.addable,
            start_failed: self.failures > 0,
            services: self.services.state,
            services_failed: self.services.start_failed(),
            is_stuck: self.services.is_stuck(),
            stop_failed: self.services.stop_failed(),
            is_used_externally: self.services.is_used_externally(),
            is_unhealthy: self.services.report.is_last_resort,
            has_only_failed_before: self.services.report.has_only_failed_before,
            failed_checks: self.services.report.failed_checks,
            unsettled_checks: self.services.report.unsettled_checks,
            is_contested: false,
            healthy_until: self.services.report.healthy_until,
            sync_set_version: self.services.sync_set_version(),
            must_prepare: self.services.is_up() && self.services.report.must_prepare,
        }
    }

    /// Lets the checks count as unsettled until the executor has reported.
    pub(crate) const fn await_check_results(&mut self) {
        self.services.report.unsettled_checks = UnsettledChecks::UNKNOWN;
    }

    /// Returns the time since which the services have not responded to clients.
    pub(crate) const fn unresponsive_since(&self) -> Option<Instant> {
        self.services.report.unresponsive_since
    }

    pub(crate) const fn handover_state(&self) -> HandoverServices {
        self.services.handover_state()
    }

    pub(crate) fn handle_report(&mut self, report: ServicesReport) {
        self.services.handle_report(report);
    }

    /// Returns whether non-exclusive services from before this agent's start may be left running.
    pub(crate) fn may_keep_running(&self) -> bool {
        self.services.may_keep_running()
    }

    /// Returns whether a VIP could not be removed, and so may still be active here.
    pub(crate) fn is_stuck(&self) -> bool {
        self.addresses.iter().any(Address::is_stuck)
    }

    pub(crate) fn is_adding_vip(&self) -> bool {
        self.bitmask(Address::is_being_added) != 0
    }

    /// Returns a bit for each VIP that is deferred until another node has released it.
    pub(crate) fn deferred(&self) -> u64 {
        self.bitmask(|address| address.is_deferred)
    }

    /// Returns a bit for each VIP that cannot be added here.
    pub(crate) fn not_addable(&self) -> u64 {
        self.bitmask(Address::is_refused)
    }

    /// Returns a bit for each VIP that matches `predicate`.
    fn bitmask(&self, predicate: impl Fn(&Address) -> bool) -> u64 {
        let bits = self.addresses.iter().zip(0..u64::BITS);
        bits.fold(0, |bits, (address, bit)| {
            bits | u64::from(predicate(address)) << bit
        })
    }

    /// Records what clients lack here. A new loss becomes [`Access::Lost`] at `until`.
    pub(crate) fn access_changed(&mut self, lack: Option<Lack>, until: Instant) {
        if lack.is_none() && self.lack.is_some() {
            self.failures = 0;
        }
        self.lack = lack;
        self.access.change(lack.is_none(), until);
    }

    /// Handles the result of adding or removing a VIP.
    pub(crate) fn operation_completed(
        &mut self,
        completion: Completion,
        now: Instant,
        out: &mut ActionQueue,
    ) {
        let Completion {
            address,
            operation,
            attempt,
            result,
        } = completion;
        let Some(entry) = self.addresses.get_mut(usize::from(address.index)) else {
            return;
        };
        let before = entry.tries();
        entry.complete(operation, attempt, result, now);
        if entry.is_skipped {
            // The failure has been reported already, and retries continue.
            return;
        }
        if let (Err(failure), None, Some(attempts)) = (result, before, entry.tries()) {
            out.report(
                now,
                Change::Failed {
                    address,
                    failure,
                    attempts,
                },
            );
        }
    }

    /// Records the result of the precheck for adding a VIP.
    pub(crate) fn set_addable(&mut self, address: AddressRef, is_addable: bool) {
        if let Some(address) = self.addresses.get_mut(usize::from(address.index)) {
            address.is_addable = is_addable;
            address.forget_refusal();
        }
    }

    /// Records that another program removed a VIP. The next [`ResourceCommand::Serve`] restores it.
    pub(crate) fn vanished(&mut self, address: AddressRef, now: Instant, out: &mut ActionQueue) {
        let removed = self.addresses.get_mut(usize::from(address.index));
        if removed.is_some_and(Address::vanished) {
            out.report(now, Change::Vanished { address });
        }
    }

    /// Records a VIP that should not be here, so that it is removed.
    pub(crate) fn handle_stray_address(&mut self, address: AddressRef, now: Instant) {
        let stray = self.addresses.get_mut(usize::from(address.index));
        if let Some(stray) =
            stray.filter(|_| !matches!(self.phase, GroupPhase::Starting | GroupPhase::Serving))
        {
            stray.handle(AddressEvent::Found, now);
            self.enter(PhaseEvent::Stray);
        }
    }

    /// Handles timeouts. If `is_only_candidate`, no other node can serve the group, so the backoff after a
    /// failure is short.
    pub(crate) fn tick(&mut self, is_only_candidate: bool, now: Instant, out: &mut ActionQueue) {
        for (address, index) in self.addresses.iter_mut().zip(0_u8..) {
            address.forget_old_refusal(now);
            if let Some(attempts) = address.expire(now).filter(|_| !address.is_skipped) {
                let address = AddressRef {
                    group: self.group,
                    index,
                };
                out.report(
                    now,
                    Change::Failed {
                        address,
                        failure: Failure::TimedOut,
                        attempts,
                    },
                );
            }
        }
        let backoff = BACKOFF_INITIAL
            .saturating_mul(1 << self.failures.saturating_sub(1).min(16))
            .min(BACKOFF_MAX);
        self.update_skipped();
        self.retry_at = self
            .failed_at
            .after(if is_only_candidate { backoff } else { BACKOFF_MAX });
        if now >= self.retry_at {
            self.enter(PhaseEvent::BackoffOver);
        }
        self.access.tick(now);
    }

    /// Ends the backoff now, since an operator who requests the group may have fixed the cause.
    pub(crate) fn retry(&mut self) {
        self.addresses.iter_mut().for_each(Address::forget_refusal);
        self.update_skipped();
        self.enter(PhaseEvent::BackoffOver);
    }

    /// Skips the VIPs that cannot be added here, so that the others do not wait for them. If none can be
    /// added, none is skipped, and the group fails here. A VIP that becomes addable stays skipped until it is
    /// held, so that clients of the others are not affected.
    fn update_skipped(&mut self) {
        let refused = self
            .addresses
            .iter()
            .filter(|address| address.is_refused())
            .count();
        self.addable = match refused {
            0 => Addable::All,
            _ if refused == self.addresses.len() => Addable::None,
            _ => Addable::Some,
        };
        let is_started = matches!(self.phase, GroupPhase::Starting | GroupPhase::Serving);
        for address in &mut self.addresses {
            let stays_skipped = is_started && address.is_skipped;
            let is_absent = address.state != AddressState::Held && self.addable != Addable::None;
            address.is_skipped = is_absent && (stays_skipped || address.is_refused());
        }
    }

    /// Retries the skipped VIPs that may be addable now.
    fn retry_skipped(&mut self, now: Instant, out: &mut ActionQueue) {
        for (address, index) in self.addresses.iter_mut().zip(0_u8..) {
            if address.may_retry() {
                let operation = address.handle(AddressEvent::Start, now);
                let address = AddressRef {
                    group: self.group,
                    index,
                };
                emit(address, operation, out);
            }
        }
    }

    /// Executes the lease's command, as far as possible now. `has_conflict` returns whether another node may
    /// serve a VIP as part of another group; such a VIP is deferred, and the others do not wait for it. In
    /// maintenance, the services are left unmanaged.
    pub(crate) fn apply(
        &mut self,
        command: ResourceCommand,
        has_conflict: impl Fn(AddressRef) -> bool,
        in_maintenance: bool,
        now: Instant,
        out: &mut ActionQueue,
    ) {
        match command {
            ResourceCommand::Serve => self.enter(PhaseEvent::Start),
            ResourceCommand::Keep => {}
            ResourceCommand::Stop | ResourceCommand::Kill => {
                if !self.services.is_cleanly_stopped() {
                    self.enter(PhaseEvent::Stray);
                }
                self.enter(PhaseEvent::Stop);
            }
        }
        let run = if in_maintenance {
            ServicesCommand::Unmanage
        } else {
            ServicesCommand::Run
        };
        if matches!(self.phase, GroupPhase::Starting | GroupPhase::Serving) {
            for (address, index) in self.addresses.iter_mut().zip(0_u8..) {
                address.is_deferred = !address.is_active()
                    && has_conflict(AddressRef {
                        group: self.group,
                        index,
                    });
            }
            self.update_skipped();
            self.retry_skipped(now, out);
        }
        if self.phase == GroupPhase::Serving {
            self.services.send_command(run, self.group, out);
            if !self.services.is_up() || self.addresses.iter().any(Address::is_missing) {
                self.enter(PhaseEvent::Lost);
            }
        }
        if self.phase == GroupPhase::Starting {
            self.start(run, now, out);
        }
        if matches!(self.phase, GroupPhase::Stopping | GroupPhase::Failing) {
            let stop = if command == ResourceCommand::Kill {
                ServicesCommand::Kill
            } else {
                ServicesCommand::Stop
            };
            self.stop(stop, now, out);
        }
    }

    /// Restores the VIPs that another program removed.
    pub(crate) fn repair(&mut self, now: Instant, out: &mut ActionQueue) {
        for (address, index) in self.addresses.iter_mut().zip(0_u8..) {
            let operation = address.repair(now);
            emit(
                AddressRef {
                    group: self.group,
                    index,
                },
                operation,
                out,
            );
        }
    }

    /// Returns whether the VIPs must not be added or removed until the services have started or stopped.
    fn addresses_await_services(&self) -> bool {
        match self.phase {
            GroupPhase::Starting => self.gate == GateKind::Userspace && !self.services.is_up(),
            GroupPhase::Stopping | GroupPhase::Failing => {
                let is_stopping = !self.services.is_cleanly_stopped() && !self.services.is_stuck();
                self.gate == GateKind::Kernel && is_stopping
            }
            GroupPhase::Stopped | GroupPhase::Serving | GroupPhase::Failed => false,
        }
    }

    fn start(&mut self, run: ServicesCommand, now: Instant, out: &mut ActionQueue) {
        let are_held = !self.addresses.iter().any(Address::is_missing);
        if are_held || self.gate == GateKind::Userspace {
            self.services.send_command(run, self.group, out);
        }
        if are_held && self.services.is_up() {
            self.failures = 0;
            self.enter(PhaseEvent::AllHeld);
        } else if self.addable == Addable::None && self.addresses.iter().any(Address::is_given_up) {
            // The group's backoff replaces those of its VIPs.
            self.addresses.iter_mut().for_each(Address::forget_refusal);
            self.failures = self.failures.saturating_add(1);
            self.enter(PhaseEvent::GaveUp);
        } else if !self.addresses_await_services() {
            for (address, index) in self
                .addresses
                .iter_mut()
                .zip(0_u8..)
                .filter(|(entry, _)| entry.is_missing())
            {
                let operation = address.handle(AddressEvent::Start, now);
                emit(
                    AddressRef {
                        group: self.group,
                        index,
                    },
                    operation,
                    out,
                );
            }
        }
    }

    fn stop(&mut self, stop: ServicesCommand, now: Instant, out: &mut ActionQueue) {
        self.services.send_command(stop, self.group, out);
        if self.addresses_await_services() {
            return;
        }
        for (index, address) in self.addresses.iter_mut().enumerate().rev() {
            let Ok(index) = u8::try_from(index) else { continue };
            if core::mem::take(&mut address.is_deferred) {
                // The previous process may have left the VIP here.
                address.handle(AddressEvent::Found, now);
            }
            let operation = address.handle(AddressEvent::Stop, now);
            emit(
                AddressRef {
                    group: self.group,
                    index,
                },
                operation,
                out,
            );
        }
        let are_released = self
            .addresses
            .iter()
            .all(|address| address.state == AddressState::Released);
        if are_released && self.services.is_cleanly_stopped() {
            self.enter(PhaseEvent::AllReleased);
            if self.phase == GroupPhase::Failed {
                self.failed_at = now;
                self.retry_at = now.after(BACKOFF_INITIAL);
            }
        }
    }

    /// Requests a gratuitous ARP or unsolicited NA for each held VIP.
    pub(crate) fn announce(&self, out: &mut ActionQueue) {
        for (address, index) in self.addresses.iter().zip(0_u8..) {
            if address.state == AddressState::Held {
                let address = AddressRef {
                    group: self.group,
                    index,
                };
                out.push(Action::Announce { address });
            }
        }
    }

    /// Returns the time of the next timeout.
    pub(crate) fn next_wakeup(&self) -> Instant {
        let retry_at = if self.phase == GroupPhase::Failed {
            self.retry_at
        } else {
            Instant::NEVER
        };
        let may_retry = !self.addresses_await_services();
        self.addresses
            .iter()
            .map(|address| address.next_wakeup(may_retry))
            .fold(retry_at.min(self.access.next_wakeup()), Instant::min)
    }

    /// Returns the state to show to the operator.
    pub(crate) fn state(&self) -> GroupState {
        match self.phase {
            GroupPhase::Stopped => GroupState::Stopped,
            GroupPhase::Starting => GroupState::Starting,
            GroupPhase::Serving => GroupState::Serving,
            GroupPhase::Stopping | GroupPhase::Failing
                if !self.is_stuck() && !self.services.stop_failed() =>
            {
                GroupState::Stopping
            }
            GroupPhase::Stopping | GroupPhase::Failing | GroupPhase::Failed => GroupState::Failed,
        }
    }

    fn enter(&mut self, event: PhaseEvent) {
        self.phase = self.phase.on(event);
    }
}

fn emit(address: AddressRef, operation: Option<(Operation, u32)>, out: &mut ActionQueue) {
    match operation {
        Some((Operation::Acquire, attempt)) => out.push(Action::Acquire { address, attempt }),
        Some((Operation::Release, attempt)) => out.push(Action::Release { address, attempt }),
        None => {}
    }
}

#[cfg(test)]
#[path = "resources_tests.rs"]
mod tests;
#[cfg(test)]
mod wakeup_tests;
