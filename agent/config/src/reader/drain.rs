//! Parses `drain`, and refuses it for groups in which two nodes must not, or cannot, answer at once.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::reader::section::Section;
use crate::services::CheckMode;
use crate::settings::GroupSettings;

const BOUNDS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);

pub(super) fn duration(section: &Section<'_>) -> Option<Duration> {
    section.duration("drain", BOUNDS).map(|at| at.value)
}

pub(super) fn check(section: &Section<'_>, group: &GroupSettings) {
    if let Some((conflict, alternative)) = group.drain.and_then(|_| conflict(group)) {
        let message = format!("`drain` cannot be used {conflict}");
        section.error(section.key_span("drain"), message, format!("remove `drain`{alternative}"));
    }
}

/// Returns the first setting that rules out a drain, with the reason and another remedy.
fn conflict(group: &GroupSettings) -> Option<(&'static str, &'static str)> {
    let conflicts = [
        (
            !group.services.services.is_empty(),
            "with services: a switchover stops them",
            ", or run the service on all nodes and give the group a check",
        ),
        (
            group.services.checks.iter().any(|check| check.mode == CheckMode::Require),
            "with mode = \"require\": a draining node answers even if that check fails",
            "",
        ),
        (group.probe_port.is_some(), "with `probe_port`: the load balancer decides where connections go", ""),
        (group.addresses.is_empty(), "without a virtual IP", ""),
        (group.is_routed(), "with routed = true: packets are forwarded only within a layer-2 network", ""),
        (
            group.addresses.iter().any(|address| address.source),
            "with source = true: two nodes would open connections from one address",
            "",
        ),
        (
            (0..group.addresses.len()).any(|position| group.is_repeat(position)),
            "with an address on several interfaces: each address is forwarded on only one",
            "",
        ),
        (
            !group.end_connections,
            "with end_connections = false: clients that outlast a drain would hang",
            ", or `end_connections`",
        ),
    ];
    conflicts
        .into_iter()
        .find_map(|(applies, conflict, alternative)| applies.then_some((conflict, alternative)))
}
