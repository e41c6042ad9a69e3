//! Detects problems of a group's local services and health checks from the executor's report.

use std::collections::BTreeMap;

use agent_api::executor::protocol::{GroupReport, ServiceReport};
use agent_api::executor::service::{
    ACCEPT_TIMEOUT, ExternalStop, FAILOVER_DELAY, Interference, RESTART_GRACE, UPGRADE_GRACE,
};
use agent_api::problem::{Details, Problem};
use agent_config::services::{GroupServices, ServiceKind, ServiceSettings, is_database};
use agent_core::ServicesState;

/// Returns the problems in one group's report. `settings` are the group's services on this node. `undecided`
/// are the units that do not set `exclusive`.
pub(in crate::control) fn detect(
    report: &GroupReport,
    settings: &GroupServices,
    undecided: &[String],
    me: &str,
) -> Vec<Problem> {
    let mut found = Vec::from_iter(blocker(report, settings, me));
    found.extend(report.warnings.iter().cloned());
    let mut details = check_health_checks(report);
    for service in &settings.services {
        let reported = report.services.iter().find(|reported| reported.name == service.name);
        details.extend(reported.and_then(|reported| anomaly(reported, service, settings.can_move_at_once())));
        details.extend(exclusive_undecided(service, reported, undecided));
    }
    found.extend(details.into_iter().map(Problem::from));
    found.into_iter().map(|problem| problem.on(me).in_group(&report.group)).collect()
}

/// Returns why the services cannot run on this node, unless the reason is a failing check.
pub(in crate::control) fn blocker(
    report: &GroupReport,
    settings: &GroupServices,
    me: &str,
) -> Option<Problem> {
    if let Some(blocker) = &report.blocker {
        return Some(blocker.clone());
    }
    let in_use = report.external_use.as_ref().map(|usage| format!("{me} {usage}").into());
    if let Some(reason) = report.blocker_text.clone().or(in_use) {
        return Some(Details::ServicesBlocked { reason }.into());
    }
    let failures =
        report.services.iter().filter_map(|service| Some((&service.name, service.failure.as_ref()?)));
    let newest = failures.max_by_key(|(_, failure)| failure.at);
    let (service, reason) = newest.map(|(name, failure)| (name.clone(), failure.reason.clone())).unzip();
    let has_failing_check = report.checks.iter().any(|check| check.passes == Some(false));
    // If only a check has failed, pointing to the unit's log would mislead.
    let has_failed_check = report.checks.iter().any(|check| check.failure.is_some());
    let failed = settings.services.iter().find(|known| service.as_ref() == Some(&known.name));
    let unit = failed.filter(|_| !has_failed_check).and_then(unit_name);
    let has_yielded = report.is_last_resort && newest.is_some() && !has_failing_check;
    if report.state == ServicesState::Stuck {
        Some(Details::ServiceStuck { service, reason }.into())
    } else {
        (report.state == ServicesState::Failed || has_yielded)
            .then(|| Details::ServiceFailed { service, unit, reason }.into())
    }
}

fn unit_name(service: &ServiceSettings) -> Option<String> {
    if let ServiceKind::Systemd { unit } = &service.kind { Some(unit.clone()) } else { None }
}

fn check_health_checks(report: &GroupReport) -> Vec<Details> {
    let mut found = Vec::new();
    let mut suspect = BTreeMap::new();
    for reported in &report.checks {
        let check = reported.name.clone();
        if let Some(warning) = &reported.warning {
            suspect.entry(&**warning).or_insert((warning, Vec::new())).1.push(check.clone());
        }
        let reason = reported.failure.as_ref().map(|failure| failure.reason.clone());
        match (reported.passes, reason) {
            (Some(false), reason) => found.push(Details::CheckFailed { check, reason }),
            (None, Some(reason)) if report.state == ServicesState::Starting => {
                found.push(Details::CheckPending { check, reason })
            }
            (Some(true) | None, _) => {}
        }
    }
    found.extend(
        suspect
            .into_values()
            .map(|(reason, checks)| Details::CheckSuspect { checks, reason: reason.clone() }),
    );
    found
}

/// Returns what is unusual about a service that has not failed. `can_fail_over` is set if another node could
/// run the group at once.
pub(in crate::control) fn anomaly(
    report: &ServiceReport,
    settings: &ServiceSettings,
    can_fail_over: bool,
) -> Option<Details> {
    let service = settings.name.clone();
    match report.interference {
        Some(Interference::Started) => {
            let unit = unit_name(settings).unwrap_or_else(|| service.clone());
            Some(Details::ServiceStartedExternally { service, unit })
        }
        Some(Interference::Stopped(halt)) => {
            let restart_ms = match halt {
                ExternalStop::InProgress => None,
                ExternalStop::AwaitingRestart => Some(RESTART_GRACE),
                ExternalStop::Upgrade => Some(UPGRADE_GRACE),
            };
            let failover_ms = (can_fail_over && restart_ms.is_some()).then_some(FAILOVER_DELAY);
            let reason = (halt == ExternalStop::Upgrade).then(|| "packages are being installed".to_owned());
            Some(Details::ServiceStoppedExternally { service, reason, restart_ms, failover_ms })
        }
        None => report.stalled_listener.clone().map(|address| Details::ServiceNotAccepting {
            service,
            address,
            waited_ms: ACCEPT_TIMEOUT,
        }),
    }
}

fn exclusive_undecided(
    service: &ServiceSettings,
    report: Option<&ServiceReport>,
    undecided: &[String],
) -> Option<Details> {
    let ServiceKind::Systemd { unit } = &service.kind else { return None };
    let directory = report.and_then(|report| report.shared_storage.clone());
    let may_write = directory.is_some() || is_database(unit);
    (may_write && undecided.contains(unit))
        .then(|| Details::ExclusiveUndecided { unit: unit.clone(), directory })
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;
    use agent_config::services::{OnNodes, ServiceTimes};
    use serde_json::{Value, json};

    use super::*;
    use crate::control::problems::testing::{assert_first, diagnose, healthy, names};

    fn nginx(extra: &Value) -> Value {
        let mut service = json!({ "name": "nginx", "phase": "running" });
        service.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!([service])
    }

    fn settings() -> GroupServices {
        let kind = ServiceKind::Systemd { unit: "nginx.service".to_owned() };
        let service = ServiceSettings {
            name: "nginx".to_owned(),
            kind,
            times: ServiceTimes::default(),
            exclusive: false,
            nodes: OnNodes::All,
        };
        GroupServices { services: vec![service], ..GroupServices::default() }
    }

    #[test]
    fn each_fault_is_reported_as_the_top_problem() {
        let failure = json!({ "reason": "exit 1", "at": 5 });
        let failed = nginx(&json!({ "failure": failure }));
        let [has_failed, is_stuck, is_starting] =
            [ServicesState::Failed, ServicesState::Stuck, ServicesState::Starting];
        for (mut report, code, text) in [
            (
                json!({ "state": has_failed, "services": failed }),
                Code::ServiceFailed,
                "nginx of web fails on alpha: exit 1.",
            ),
            (
                json!({ "comes_last": true, "services": failed }),
                Code::ServiceFailed,
                "`xbeat cleanup web` on alpha.",
            ),
            (
                json!({ "state": is_stuck, "services": failed }),
                Code::ServiceStuck,
                "(nginx) does not stop on alpha",
            ),
            (json!({ "obstacle": "no such type" }), Code::ServicesBlocked, "web on alpha: no such type."),
            (
                json!({ "checks": [{ "name": "/ready", "passes": false, "failure": failure }] }),
                Code::CheckFailed,
                "/ready of web fails",
            ),
            (
                json!({ "state": is_starting, "checks": [{ "name": "/ready", "failure": failure }] }),
                Code::CheckPending,
                "waits for check",
            ),
            (
                json!({ "checks": [{ "name": "/ready", "passes": true, "warning": "it is slow" }] }),
                Code::CheckSuspect,
                "it is slow",
            ),
            (
                json!({ "services": nginx(&json!({ "interference": "started" })) }),
                Code::ServiceStartedExternally,
                "stop nginx.service",
            ),
            (
                json!({ "services": nginx(&json!({ "interference": { "stopped": "return" } })) }),
                Code::ServiceStoppedExternally,
                "Unless it is back in 6 s, another node takes over.",
            ),
            (
                json!({ "services": nginx(&json!({ "ignored_at": "0.0.0.0:80" })) }),
                Code::ServiceNotAccepting,
                "0.0.0.0:80 for 30 s",
            ),
            (
                json!({ "services": nginx(&json!({ "shares": "/srv" })) }),
                Code::ExclusiveUndecided,
                "(/srv is shared)",
            ),
        ] {
            report["group"] = "web".into();
            let report: GroupReport = serde_json::from_value(report).unwrap();
            let observed = detect(&report, &settings(), &names(["nginx.service"]), "alpha");
            assert_first(&diagnose(healthy(), observed), code, text);
        }
    }
}
