//! Paces the probes of a client interface's gateway, and summarizes their results. `peers::gateways` compares the
//! summaries of the nodes. An inquiry (`peers::inquiry`) probes ping groups in the same way.

use core::time::Duration;

use agent_common::{GatewayReach, ProbeResult};

use super::time::Instant;

/// Both intervals stay below the 15 ARP packets a second at which dynamic ARP inspection disables a port.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The consecutive misses after which this node is no reference for its peers. It must advertise that well before
/// a peer finds the same gateway silent.
const UNSTEADY_MISSES: u8 = 3;
/// The consecutive misses that count as an outage, and not as loss.
const OUTAGE_MISSES: u8 = 7;
/// The consecutive misses after which the gateway is silent. They span just over a second.
const SILENT_MISSES: u8 = 10;
/// The answers after an outage until this node is a reference again. They span five seconds, since a switch
/// that restarts may bring a peer's port up later.
const SETTLE_ANSWERS: u8 = 20;
/// Limits for the misses among the last 64 probes. They are so far apart that equal loss practically never makes
/// one node lossy and another lossless, or one silent and another steady.
const LOSSLESS_MAX: u32 = 1;
const STEADY_MAX: u32 = 16;
const LOSSY_MIN: u32 = 20;
/// The probes that may be answered by chance after loss has begun. At 30 % loss each way, more are once in 150 times.
const ANSWERS_BEFORE_MISS: u32 = 6;
/// The answers without which the absence of loss shows nothing.
const LOSSLESS_ANSWERS: u8 = 32;

/// A gateway does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Silence {
    /// The time of the last probe that it answered, or else of the first.
    pub since: Instant,
    /// The time of the latest probe. Each one thus changes the status, which has the peers compared again.
    probed_at: Instant,
}

/// The result of the probes for one client interface, or for all of a group. The default is that of no probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GatewayStatus {
    pub reach: GatewayReach,
    /// True if a gateway has never answered this process.
    pub is_unproven: bool,
    pub silence: Option<Silence>,
    /// True if every interface has a silent gateway.
    pub is_all_silent: bool,
    pub lossy_since: Option<Instant>,
}

impl GatewayStatus {
    /// Combines the interfaces of a group. `None` stands for one without a gateway.
    pub fn from_interfaces(mut interfaces: impl Iterator<Item = Option<Self>> + Clone) -> Self {
        let mut probed = interfaces.clone().flatten();
        let silence = probed.clone().filter_map(|status| status.silence).max();
        Self {
            reach: probed
                .clone()
                .map(|status| status.reach)
                .min()
                .unwrap_or_default(),
            lossy_since: probed.clone().filter_map(|status| status.lossy_since).max(),
            is_unproven: probed.any(|status| status.is_unproven),
            silence,
            is_all_silent: silence.is_some()
                && interfaces.all(|status| status.unwrap_or_default().is_all_silent),
        }
    }
}

/// The probes of one gateway.
#[derive(Clone, Copy, Debug, Default)]
pub struct GatewayMonitor {
    /// The times of the first probe, of the latest, and of the last one that was answered.
    started_at: Option<Instant>,
    probed_at: Option<Instant>,
    answered_at: Option<Instant>,
    answers: u8,
    misses: u8,
    unsettled_answers: u8,
    /// One bit for each probe up to the last answer, which is set for a miss. Outages are left out.
    history: u64,
    /// The time of the last answer before the misses in `history` began.
    loss_began_at: Instant,
    is_lossy: bool,
}

impl GatewayMonitor {
    /// Returns the time of the next probe. An inquiry that began at `asked_at` hurries them until one is answered.
    pub fn due_at(&self, asked_at: Option<Instant>) -> Instant {
        let has_missed = self.answered_at.is_some() && self.misses != 0;
        let is_retrying = (has_missed || self.answered_at < asked_at) && self.misses < SILENT_MISSES;
        let interval = if is_retrying {
            RETRY_INTERVAL
        } else {
            PROBE_INTERVAL
        };
        self.probed_at.map_or(Instant::ZERO, |at| at.after(interval))
    }

    /// Records that a probe is sent, and whether an answer has arrived since the previous one. Only probes are
    /// counted, so a stall of this host makes no gateway silent.
    pub fn probe(&mut self, was_answered: bool, now: Instant) {
        match self.probed_at.replace(now) {
            Some(sent_at) if was_answered => self.record_answer(sent_at),
            Some(_) => self.misses = self.misses.saturating_add(1),
            None => self.started_at = Some(now),
        }
    }

    fn record_answer(&mut self, sent_at: Instant) {
        let misses = core::mem::take(&mut self.misses);
        self.answered_at = Some(sent_at);
        self.answers = self.answers.saturating_add(1);
        if misses >= OUTAGE_MISSES {
            self.unsettled_answers = SETTLE_ANSWERS;
            return;
        }
        self.unsettled_answers = self.unsettled_answers.saturating_sub(1);
        self.history = (self.history << misses | ((1 << misses) - 1)) << 1;
        self.is_lossy = self.history.count_ones() >= if self.is_lossy { LOSSY_MIN / 2 } else { LOSSY_MIN };
        if self.history == 0 {
            self.loss_began_at = sent_at.before(PROBE_INTERVAL * ANSWERS_BEFORE_MISS);
        } else if !self.is_lossy {
            self.loss_began_at = self.loss_began_at.max(sent_at.before(PROBE_INTERVAL * u64::BITS));
        }
    }

    pub fn status(&self) -> GatewayStatus {
        let last_contact = self
            .answered_at
            .or(self.started_at)
            .filter(|_| self.misses >= SILENT_MISSES);
        let silence = last_contact
            .zip(self.probed_at)
            .map(|(since, probed_at)| Silence { since, probed_at });
        GatewayStatus {
            reach: self.reach(),
            is_unproven: self.answered_at.is_none(),
            silence,
            is_all_silent: silence.is_some(),
            lossy_since: self.is_lossy.then_some(self.loss_began_at),
        }
    }

    /// Returns the result for an inquiry that began at `asked_at`.
    pub fn result(&self, asked_at: Instant) -> ProbeResult {
        if self.misses >= SILENT_MISSES {
            ProbeResult::Silent
        } else if self.answered_at >= Some(asked_at) && self.reach() >= GatewayReach::Steady {
            ProbeResult::Answers
        } else {
            ProbeResult::Undecided
        }
    }

    fn reach(&self) -> GatewayReach {
        let is_answering = self.answered_at.is_some() && self.misses < UNSTEADY_MISSES;
        let lost = self.history.count_ones();
        if !is_answering || self.unsettled_answers != 0 || lost > STEADY_MAX {
            GatewayReach::Unknown
        } else if lost <= LOSSLESS_MAX && self.answers >= LOSSLESS_ANSWERS {
            GatewayReach::Lossless
        } else {
            GatewayReach::Steady
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(answers: usize, misses: usize) -> GatewayMonitor {
        let mut monitor = GatewayMonitor::default();
        (0..=answers + misses).for_each(|probe| monitor.probe(probe <= answers, monitor.due_at(None)));
        monitor
    }

    #[test]
    fn a_gateway_is_silent_after_a_second_of_probes() {
        assert_eq!(after(1, 9).status().silence, None);
        let Silence { since, probed_at } = after(1, 10).status().silence.unwrap();
        assert_eq!(
            probed_at.since(since.after(PROBE_INTERVAL)),
            Duration::from_millis(1150)
        );
        let never_answered = after(0, 300).status();
        assert!(never_answered.is_unproven && never_answered.silence.is_some());
    }

    #[test]
    fn an_inquiry_counts_only_its_own_probes_and_takes_a_second_at_most() {
        for mut monitor in [GatewayMonitor::default(), after(40, 0)] {
            let asked_at = monitor.due_at(None).after(Duration::from_secs(1));
            monitor.probe(true, asked_at);
            assert_eq!(monitor.result(asked_at), ProbeResult::Undecided);
            for (is_answered, result, after_ms) in [
                (true, ProbeResult::Answers, 100),
                (false, ProbeResult::Silent, 1000),
            ] {
                let (mut monitor, mut now) = (monitor, asked_at);
                while monitor.result(asked_at) == ProbeResult::Undecided {
                    now = monitor.due_at(Some(asked_at));
                    monitor.probe(is_answered, now);
                }
                assert_eq!(
                    (monitor.result(asked_at), now.since(asked_at).as_millis()),
                    (result, after_ms)
                );
                assert_eq!(monitor.due_at(Some(asked_at)), now.after(PROBE_INTERVAL));
            }
        }
    }

    #[test]
    fn loss_may_have_begun_before_the_first_miss() {
        let mut monitor = after(40, 0);
        let began_at = monitor.due_at(None);
        (0..60).for_each(|probe| monitor.probe(probe < 5 || probe % 2 == 0, monitor.due_at(None)));
        let since = monitor.status().lossy_since.unwrap();
        assert!((began_at.before(Duration::from_secs(1))..=began_at).contains(&since));
    }

    #[test]
    fn a_group_is_as_well_off_as_its_worst_gateway() {
        use GatewayReach::{Lossless, Steady, Unknown};
        let [lossless, steady, silent] =
            [after(40, 0), after(1, 2), after(1, 10)].map(|probes| Some(probes.status()));
        for (interfaces, reach, is_all_silent) in [
            ([None, None], Unknown, false),
            ([lossless, None], Lossless, false),
            ([lossless, steady], Steady, false),
            ([lossless, silent], Unknown, false),
            ([silent, None], Unknown, false),
            ([silent, silent], Unknown, true),
        ] {
            let group = GatewayStatus::from_interfaces(interfaces.into_iter());
            assert_eq!(
                (group.reach, group.is_all_silent),
                (reach, is_all_silent),
                "{interfaces:?}"
            );
            assert_eq!(group.silence.is_some(), interfaces.contains(&silent));
        }
    }
}
