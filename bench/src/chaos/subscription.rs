//! Pauses the logical subscriber at random, and checks that it gets every acknowledged row, unless xbeat has reported
//! its slot beforehand.

use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::SERVERS;
use agent_tests::lab::replicated::Pair;
use agent_tests::lab::replicated::subscriber::Subscriber;
use anyhow::Result;
use test_support::rng::Rng;

use super::{Chaos, HEAL_TIMEOUT, POLL};
use crate::report::Report;

/// Probability per mille that the subscriber reads nothing during a round.
const PAUSED_SHARE: u64 = 350;
/// Time for which a round waits for the slot on the replica. Without it, any promotion would be excused.
const READY_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) struct Subscription {
    subscriber: Subscriber,
    rng: Rng,
    is_reading: bool,
    /// The first row that has not been checked.
    first: i64,
    /// The time from which a report excuses the loss of the slot.
    reports_count_from_ns: u64,
    paused_rounds: usize,
    ready_rounds: usize,
    received: usize,
    reported_losses: usize,
}

impl Subscription {
    pub(super) fn start(pair: &Pair, holder: usize, seed: u64) -> Result<Self> {
        Ok(Self {
            subscriber: Subscriber::start(pair, holder)?,
            // A seed draws the same faults with and without a subscriber.
            rng: Rng::new(seed.rotate_left(32)),
            is_reading: true,
            first: 0,
            reports_count_from_ns: 0,
            paused_rounds: 0,
            ready_rounds: 0,
            received: 0,
            reported_losses: 0,
        })
    }

    pub(super) const fn is_reading(&self) -> bool {
        self.is_reading
    }

    pub(super) fn report(&self, report: &mut Report) {
        let rows = [
            ("rounds of faults that began with the slot ready", self.ready_rounds),
            ("rounds without reading", self.paused_rounds),
            ("acknowledged rows received", self.received),
            ("slots lost after a report", self.reported_losses),
        ];
        report.table(
            "Subscriber",
            &["what", ""],
            rows.map(|(what, count)| vec![what.into(), count.into()]).to_vec(),
        );
    }
}

impl Chaos {
    pub(super) fn prepare_subscriber(&mut self) -> Result<()> {
        let Self { subscription: Some(subscription), pair, monitor, .. } = self else { return Ok(()) };
        let timeout = if subscription.is_reading { READY_TIMEOUT } else { POLL };
        let ready = clock::wait_every(POLL, "the slot to be ready", timeout, || {
            let is_reported = monitor.was_slot_reported_since(clock::now_ns() - clock::ns(3 * POLL));
            let has_slot = |node| Subscriber::has_slot(pair, node).unwrap_or_default();
            Ok((!is_reported && SERVERS.into_iter().all(has_slot)).then_some(()))
        });
        if ready.is_ok() {
            subscription.ready_rounds += 1;
            subscription.reports_count_from_ns = clock::now_ns();
        }
        subscription.is_reading = !subscription.rng.chance(PAUSED_SHARE);
        subscription.paused_rounds += usize::from(!subscription.is_reading);
        subscription.subscriber.set_paused(!subscription.is_reading);
        Ok(())
    }

    /// Lets the subscriber catch up. Without a slot there are no more reports, so any report has preceded the loss.
    pub(super) fn check_subscriber(&mut self, holder: usize) -> Result<()> {
        let Some(subscription) = &mut self.subscription else { return Ok(()) };
        subscription.is_reading = true;
        subscription.subscriber.set_paused(false);
        let (writes, _) = self.clients.since(subscription.first);
        let missing = || subscription.subscriber.missing(writes.keys());
        let violation = if !Subscriber::has_slot(&self.pair, holder)? {
            let is_reported = self.monitor.was_slot_reported_since(subscription.reports_count_from_ns);
            subscription.reported_losses += usize::from(is_reported);
            (!is_reported).then(|| "the subscriber's slot was lost without a report".to_owned())
        } else if clock::wait_every(POLL, "the subscriber", HEAL_TIMEOUT, || {
            Ok((missing() == 0).then_some(()))
        })
        .is_ok()
        {
            subscription.received += writes.len();
            subscription.first = writes.keys().last().map_or(subscription.first, |last| last + 1);
            return Ok(());
        } else {
            Some(format!("the subscriber lacks {} acknowledged rows", missing()))
        };
        self.log("the subscriber starts again");
        violation.inspect(|violation| self.record_violation(violation));
        self.resubscribe(holder)
    }

    pub(super) fn resubscribe(&mut self, holder: usize) -> Result<()> {
        let Some(subscription) = &mut self.subscription else { return Ok(()) };
        subscription.subscriber.subscribe(&self.pair, holder)?;
        subscription.first = self.clients.next_number();
        subscription.reports_count_from_ns = clock::now_ns();
        Ok(())
    }
}
