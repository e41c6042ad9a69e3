//! Parses settings from a newer version, skipping the parts that this executor does not know.
//!
//! A group with an unknown service is not started, since it would be incomplete, but its running services are
//! still monitored, restarted and stopped. An unknown check is skipped.

use std::collections::BTreeMap;
use std::path::Path;

use agent_api::sentence::{Command, Sentence};
use agent_config::services::{
    CheckSettings, FenceSettings, GroupServices, HookSettings, ProgramSettings, ServiceSettings,
};
use agent_core::{Instant, ServicesState};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tracing::warn;

use super::state_writer::SavedGroup;
use crate::sequence::Phase;
use agent_api::executor::protocol::{CheckReport, Failure, GroupReport, Request, ServiceReport};

/// Parses a request, and also returns the skipped parts of each group.
pub(crate) fn parse_request(
    line: &[u8],
    now: Instant,
) -> serde_json::Result<(Request, BTreeMap<String, UnknownSettings>)> {
    let mut request: Value = serde_json::from_slice(line)?;
    let mut skipped = BTreeMap::new();
    if let Some(configuration) = request.get_mut("configure") {
        let groups = configuration.get_mut("groups").and_then(Value::as_object_mut);
        for (name, group) in groups.into_iter().flatten() {
            skipped.extend(UnknownSettings::take(group, now).map(|unknown| (name.clone(), unknown)));
        }
        take_unknown::<HookSettings>(configuration, "hooks");
        take_unknown::<ProgramSettings>(configuration, "programs");
        take_unknown::<FenceSettings>(configuration, "fences");
    }
    Ok((Request::deserialize(request)?, skipped))
}

/// Parses a group from the state file. A group with an unknown service cannot be stopped by this version;
/// `Err` then holds its report.
pub(crate) fn parse_saved_group(
    name: &str,
    group: &Value,
    state_path: &Path,
    now: Instant,
) -> Result<SavedGroup<GroupServices>, Box<GroupReport>> {
    let mut group = group.clone();
    let unknown = UnknownSettings::take(&mut group, now);
    let known = SavedGroup::deserialize(group).unwrap_or_else(|error| {
        warn!(
            "the running services of group {name} are unknown: {} is damaged: {error}",
            state_path.display()
        );
        SavedGroup { settings: GroupServices::default(), unproven_checks: Vec::new() }
    });
    let Some(unknown) = unknown.filter(UnknownSettings::has_services) else { return Ok(known) };
    let mut report = GroupReport { group: name.to_owned(), ..GroupReport::default() };
    unknown.add_to_report(&mut report);
    let kinds = unknown.services.iter().map(|part| part.kind.as_str()).collect::<Vec<_>>().join(", ");
    let blocker = format!(
        "a later version of xbeat started them, and this one cannot stop their types ({kinds}): install that version again, or stop them \
         manually, stop xbeat-executor, delete {} and start it",
        state_path.display()
    );
    report.blocker_text = Some(blocker.into());
    Err(Box::new(report))
}

/// Removes and returns the items of a list that do not deserialize as `T`.
fn take_unknown<T: DeserializeOwned>(object: &mut Value, list: &str) -> Vec<Value> {
    let Some(Value::Array(items)) = object.get_mut(list) else { return Vec::new() };
    items.extract_if(.., |item| !is_known::<T>(item, list)).collect()
}

fn is_known<T: DeserializeOwned>(item: &Value, list: &str) -> bool {
    T::deserialize(item)
        .inspect_err(|error| warn!("one of the {list} is unknown, and is skipped: {error}"))
        .is_ok()
}

/// The parts of a group that this executor does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnknownSettings {
    services: Vec<Part>,
    checks: Vec<Part>,
    since: Instant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    /// The name of the service; empty for a check.
    name: String,
    /// The type, as in `type = "systemd"`.
    kind: String,
}

impl UnknownSettings {
    /// Removes the unknown parts from a group. Returns `None` if there are none.
    fn take(group: &mut Value, now: Instant) -> Option<Self> {
        let services = take_unknown::<ServiceSettings>(group, "services");
        let checks = take_unknown::<CheckSettings>(group, "checks");
        let is_complete = services.is_empty() && checks.is_empty();
        (!is_complete).then(|| Self {
            services: services.iter().map(|service| Part::from_json(service, "kind")).collect(),
            checks: checks.iter().map(|check| Part::from_json(check, "probe")).collect(),
            since: now,
        })
    }

    /// Returns whether a service is unknown, rather than only checks.
    pub(crate) fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// Adds the unknown parts to the group's report.
    pub(crate) fn add_to_report(&self, report: &mut GroupReport) {
        let runs = report.state == ServicesState::Running && !report.services.is_empty();
        let is_blocked = self.has_services() && !runs;
        report.is_last_resort |= is_blocked;
        report.has_only_failed_before &= !is_blocked;
        let failure = |part: &Part| Some(Failure { reason: part.reason().into(), at: self.since });
        report.services.extend(self.services.iter().map(|part| ServiceReport {
            name: part.name.clone(),
            phase: Phase::Unknown,
            interference: None,
            shared_storage: None,
            failure: failure(part),
            synced_at: None,
            replication: None,
            processes: Vec::new(),
            stalled_listener: None,
        }));
        report.checks.extend(self.checks.iter().map(|part| CheckReport {
            name: part.kind.clone(),
            passes: None,
            failure: failure(part),
            warning: None,
        }));
        report.blocker = None;
        report.blocker_text = self.services.iter().chain(&self.checks).map(Part::reason).next();
    }
}

impl Part {
    fn from_json(item: &Value, kind: &str) -> Self {
        let kind = item.get(kind);
        let tag = kind.and_then(Value::as_object).and_then(|kind| kind.keys().next()).map(String::as_str);
        let text = |value: Option<&str>| value.unwrap_or_default().to_owned();
        let name = text(item.get("name").and_then(Value::as_str));
        Self { name, kind: text(tag.or_else(|| kind.and_then(Value::as_str))) }
    }

    fn reason(&self) -> Sentence {
        let what = format!("the running executor does not know type \"{}\": ", self.kind);
        let restart = Command::new("systemctl restart xbeat-executor");
        Sentence::from(what) + restart + " starts the installed version, and services keep running"
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn unit(name: &str) -> Value {
        json!({ "name": name, "kind": { "systemd": { "unit": name } }, "times": {}, "exclusive": true })
    }

    fn check(probe: &Value) -> Value {
        json!({ "probe": probe, "interval": { "secs": 1, "nanos": 0 }, "timeout": { "secs": 1, "nanos": 0 }, "mode": "monitor" })
    }

    #[test]
    fn only_the_unknown_parts_are_skipped() {
        let later = json!({ "name": "box", "kind": { "container": { "image": "x" } }, "nice": 5 });
        let restarts = json!({ "most": 3, "window": { "secs": 300, "nanos": 0 } });
        let checks = [check(&json!({ "process": { "name": "nginx" } })), check(&json!({ "grpc": {} }))];
        let groups = json!({
            "db": { "services": [unit("disk"), later], "restarts": restarts, "checks": [] },
            "web": { "services": [unit("nginx")], "restarts": restarts, "checks": checks, "limits": 7 },
            "mail": { "services": [unit("postfix")], "restarts": restarts, "checks": [] },
        });
        let hook = json!({ "on": [], "run": "/x", "arguments": [], "timeout": { "secs": 1, "nanos": 0 } });
        let hooks = [json!({ "run": 7 }), hook];
        let line = json!({ "configure": { "groups": groups, "hooks": hooks, "mailers": ["x"] } }).to_string();
        let (request, unknown) = parse_request(line.as_bytes(), Instant(5)).unwrap();
        let Request::Configure(configuration) = request else { panic!("{request:?}") };
        let known = |group: &str| {
            let GroupServices { services, checks, .. } = &configuration.groups[group];
            (services.len(), checks.len())
        };
        assert_eq!([known("db"), known("web"), known("mail")], [(1, 0), (1, 1), (1, 0)]);
        assert_eq!(configuration.hooks.len(), 1);
        assert_eq!(unknown.keys().collect::<Vec<_>>(), ["db", "web"]);

        let mut report = GroupReport { state: ServicesState::Running, ..GroupReport::default() };
        unknown["web"].add_to_report(&mut report);
        assert!(report.blocker_text.unwrap().contains("\"grpc\"") && !report.is_last_resort);
        assert_eq!((report.checks[0].name.as_str(), report.checks[0].passes), ("grpc", None));
    }

    #[test]
    fn unknown_saved_service_is_not_reported_as_stopped() {
        let mut group = json!({ "services": [unit("disk")], "later": 1 });
        let parse = |group: &Value| parse_saved_group("db", group, Path::new("/run/m"), Instant(5));
        assert_eq!(parse(&group).ok().unwrap().settings.services.len(), 1);
        group["services"].as_array_mut().unwrap().push(json!({ "name": "box", "kind": "container" }));
        let report = parse(&group).err().unwrap();
        assert_eq!((report.group.as_str(), report.state), ("db", ServicesState::Unknown));
        let blocker = report.blocker_text.unwrap();
        assert!(blocker.contains("(container)") && blocker.contains("delete /run/m"), "{blocker:?}");
    }
}
