//! Remembers the reports last sent to the daemon, so that only changes are sent.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_core::Instant;

use agent_api::executor::protocol::{GroupReport, Report};

#[derive(Default)]
pub(crate) struct ReportCache {
    /// The reports by the name of their group.
    groups: BTreeMap<String, GroupReport>,
    others: Vec<Report>,
}

impl ReportCache {
    /// Returns the report to send for a group, if it has changed. Each passed `require` check extends the
    /// time until which this node may serve. Such an extension is reported only once it reaches `step`, and
    /// as a short report.
    pub(crate) fn update_group(&mut self, report: GroupReport, step: Duration) -> Option<Report> {
        let update = match self.groups.get(&report.group).map(|known| compare(known, &report)) {
            Some(Difference::Unchanged) => return None,
            Some(Difference::PassesUntil { extension, .. }) if !extension.is_zero() && extension < step => {
                return None;
            }
            Some(Difference::PassesUntil { until, .. }) => {
                Report::Healthy { group: report.group.clone(), until }
            }
            Some(Difference::Other) | None => Report::Group(Box::new(report.clone())),
        };
        self.groups.insert(report.group.clone(), report);
        Some(update)
    }

    /// Takes all reports that are not about groups, and returns those that have changed.
    pub(crate) fn update_others(&mut self, reports: Vec<Report>) -> Vec<Report> {
        let update = reports.iter().filter(|report| !self.others.contains(report)).cloned().collect();
        self.others = reports;
        update
    }
}

/// The difference between a group's report and the previous one.
enum Difference {
    Unchanged,
    /// Only `healthy_until` has changed. It is now `until`, which is later by `extension`.
    PassesUntil {
        until: Instant,
        extension: Duration,
    },
    Other,
}

fn compare(known: &GroupReport, report: &GroupReport) -> Difference {
    if known == report {
        return Difference::Unchanged;
    }
    let (Some(before), Some(until)) = (known.healthy_until, report.healthy_until) else {
        return Difference::Other;
    };
    let is_only_change = GroupReport { healthy_until: Some(until), ..known.clone() } == *report;
    if is_only_change {
        Difference::PassesUntil { until, extension: until.since(before) }
    } else {
        Difference::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_sent_and_small_extensions_accumulate() {
        let report = |restarts_left, until| GroupReport {
            group: "web".to_owned(),
            restarts_left,
            healthy_until: Some(Instant(until)),
            ..GroupReport::default()
        };
        let whole = |restarts_left, until| Some(Report::Group(Box::new(report(restarts_left, until))));
        let passes = |until| Some(Report::Healthy { group: "web".to_owned(), until: Instant(until) });
        let mut cache = ReportCache::default();
        for (update, expected) in [
            (report(3, 100), whole(3, 100)),
            (report(3, 100), None),
            (report(3, 105), None),
            (report(3, 110), passes(110)),
            (report(2, 121), whole(2, 121)),
            (report(2, 0), passes(0)),
        ] {
            let step = Duration::from_nanos(10);
            assert_eq!(cache.update_group(update.clone(), step), expected, "{update:?}");
        }
    }
}
