//! Builds a group's row of the web page: its holder, its standbys, and the state of its services and
//! databases.

use std::time::Duration;

use agent_api::databases::{DatabaseStatus, InstanceStatus};
use agent_api::executor::service::Phase;
use agent_api::services::{CheckStatus, ServiceStatus, ServicesStatus};
use agent_api::states::Word::{Known, Other};
use agent_api::states::{CheckState, InstanceState};
use agent_api::status::{GroupStatus, Status};
use agent_api::verdict::Served;
use agent_core::GroupState;

use super::{Fact, Health, Item, Row, Time};
use crate::client::table::{FAILURE_VISIBLE_FOR, served_by};

/// Connection counts from this value up are rounded to two significant digits, so that not every client
/// changes the page.
const ROUNDED_FROM: u64 = 100;

pub(super) fn row(status: &Status, group: &GroupStatus, now: Duration) -> Row {
    let (mark, state) = holder(status, group);
    // In other states the text already contains a time.
    let age = group.progress_time.filter(|_| mark == Health::Good);
    let time = age.map(|age| Time::lasting(now, age));
    let mut facts = vec![standbys(status, group), Fact::plain("Address", group.addresses.join(", "))];
    facts.extend(group.services.as_ref().map(|list| services(status, group, list)));
    facts.extend(group.connections.map(|count| Fact::plain("Connections", connections(count))));
    facts.extend(group.databases.iter().map(database));
    facts.extend(group.services.as_ref().map(failures));
    facts.retain(|fact| !fact.items.is_empty());
    Row { name: group.name.clone(), role: None, mark, state, time, facts }
}

fn holder(status: &Status, group: &GroupStatus) -> (Health, String) {
    let by = served_by(status, group);
    match (status.serves(group), &group.holder) {
        (Served::Yes, Some(holder)) if group.may_also_serve.is_empty() => {
            (Health::Good, format!("served by {holder}"))
        }
        (Served::Yes | Served::MaybeUnreachable, _) => (Health::Warning, format!("served by {by}")),
        (Served::Unchecked, _) => (Health::Unknown, format!("held by {by}")),
        (Served::Unknown, _) => (Health::Unknown, format!("{} cannot determine who serves it", status.node)),
        (Served::Partly, _) => (Health::Bad, format!("served by {by}")),
        (Served::Unwritable, _) => (Health::Bad, format!("held by {by}")),
        (Served::No, _) => (Health::Bad, by),
    }
}

fn standbys(status: &Status, group: &GroupStatus) -> Fact {
    let item = if status.serves(group) == Served::Unknown {
        Item::new(Health::Unknown, "not known")
    } else if group.ready.is_empty() {
        Item::new(Health::Warning, "nobody")
    } else {
        Item::new(Health::Plain, group.ready.join(", "))
    };
    Fact::new("Could take over", vec![item])
}

fn connections(count: u64) -> String {
    if count < ROUNDED_FROM {
        return count.to_string();
    }
    let unit = 10_u64.pow(count.ilog10() - 1);
    format!("about {}", count / unit * unit)
}

/// Returns the state of the services on this node. Only the holder should run them.
fn services(status: &Status, group: &GroupStatus, services: &ServicesStatus) -> Fact {
    let should_run = group.state == Known(GroupState::Serving);
    let mut items: Vec<Item> = services.list.iter().map(|one| service(one, should_run)).collect();
    items.extend(services.checks.iter().filter_map(check));
    Fact::new(format!("Services on {}", status.node), items)
}

/// Returns the recent failures, including those that a restart has fixed.
fn failures(services: &ServicesStatus) -> Fact {
    let failed = services
        .list
        .iter()
        .filter(|service| service.last.failed.is_some_and(|time| time < FAILURE_VISIBLE_FOR));
    let items =
        failed.map(|service| Item::new(Health::Warning, service.last.to_text(&service.name))).collect();
    Fact { is_long: true, ..Fact::new("Last failure", items) }
}

fn service(service: &ServiceStatus, should_run: bool) -> Item {
    let mark = match &service.state {
        Known(Phase::Running) => Health::Good,
        Known(Phase::Starting | Phase::Stopping) => Health::Warning,
        Known(Phase::Stopped) if should_run => Health::Bad,
        Known(Phase::Stopped) => Health::Plain,
        Known(Phase::Unknown) | Other(_) => Health::Unknown,
    };
    Item::new(mark, format!("{} {}", service.name, service.state))
}

/// Returns `None` if the check does not run on this node.
fn check(check: &CheckStatus) -> Option<Item> {
    match &check.state {
        Known(CheckState::Passed) => Some(Item::new(Health::Good, format!("{} passes", check.name))),
        Known(CheckState::Failed) => Some(Item::new(Health::Bad, format!("{} fails", check.name))),
        Known(CheckState::Unknown) | Other(_) => None,
    }
}

fn database(database: &DatabaseStatus) -> Fact {
    let primary = database.primary();
    let item = |data: &InstanceStatus| Item::new(data_health(data), data.to_text(primary));
    let items = database.nodes.iter().map(item).collect();
    Fact { is_long: true, ..Fact::new(format!("Data of {}", database.name), items) }
}

fn data_health(data: &InstanceStatus) -> Health {
    match &data.state {
        Known(InstanceState::Primary | InstanceState::Replicating) => Health::Good,
        Known(InstanceState::Rewinding | InstanceState::Cloning) => Health::Warning,
        Known(InstanceState::Disconnected | InstanceState::Stopped) => Health::Bad,
        Known(InstanceState::Unknown) | Other(_) => Health::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::connections;

    #[test]
    fn many_connections_are_rounded() {
        for (count, expected) in [
            (0, "0"),
            (99, "99"),
            (100, "about 100"),
            (819, "about 810"),
            (u64::MAX, "about 18000000000000000000"),
        ] {
            assert_eq!(connections(count), expected);
        }
    }
}
