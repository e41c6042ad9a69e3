//! Remembers since when a primary has been unwritable. Its service counts as running until the failover.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use agent_api::executor::protocol::{GroupReport, ServiceReport};
use agent_api::problem::DatabaseCause;
use agent_core::Instant;

/// The causes that lead to a failover, with their words in the history.
const CAUSES: [(DatabaseCause, &str); 5] = [
    (DatabaseCause::DiskHung, "writes to its disk hung or failed"),
    (DatabaseCause::DiskFull, "its disk was full, or it could not save"),
    (DatabaseCause::ServerUnresponsive, "it did not answer"),
    (DatabaseCause::LoginHung, "it did not answer new connections"),
    (DatabaseCause::LogStalled, "commits waited for its log"),
];

#[derive(Debug)]
pub(super) struct Stall {
    /// Ends at `Instant::NEVER` while the stall lasts.
    pub(super) period: RangeInclusive<Instant>,
    /// The service's name and the latest cause.
    pub(super) detail: String,
}

/// The last stall of each group. It is kept, because its end may be reported before that of the lease.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<String, Stall>);

impl Stalls {
    pub(super) fn update(&mut self, group: &str, report: Option<&GroupReport>, now: Instant) {
        self.record(group, report.and_then(|report| report.services.iter().find_map(describe)), now);
    }

    pub(super) fn at(&self, group: &str, at: Instant) -> Option<&Stall> {
        self.0.get(group).filter(|stall| stall.period.contains(&at))
    }

    fn record(&mut self, group: &str, detail: Option<String>, now: Instant) {
        let ongoing = self.0.get_mut(group).filter(|stall| *stall.period.end() == Instant::NEVER);
        match (ongoing, detail) {
            (Some(stall), Some(detail)) => stall.detail = detail,
            (Some(stall), None) => stall.period = *stall.period.start()..=now,
            (None, Some(detail)) => {
                self.0.insert(group.to_owned(), Stall { period: now..=Instant::NEVER, detail });
            }
            (None, None) => {}
        }
    }
}

fn describe(service: &ServiceReport) -> Option<String> {
    let word = service.replication.as_ref().filter(|database| database.is_unwritable)?.cause.as_deref()?;
    let (_, text) = CAUSES.iter().find(|(cause, _)| cause.word() == word)?;
    Some(format!("{}: {text}", service.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_outlasts_a_change_of_cause_but_not_a_recovery() {
        let mut stalls = Stalls::default();
        for (now, detail) in
            [(1, Some("old")), (2, None), (4, Some("full")), (5, Some("log")), (7, None), (9, None)]
        {
            stalls.record("db", detail.map(str::to_owned), Instant(now));
        }
        let found = [3, 6, 8].map(|at| {
            stalls.at("db", Instant(at)).map(|stall| (*stall.period.start(), stall.detail.as_str()))
        });
        assert_eq!(found, [None, Some((Instant(4), "log")), None]);
    }
}
