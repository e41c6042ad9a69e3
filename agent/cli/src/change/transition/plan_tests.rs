//! Tests the plan on generated pairs of files, against a model of them and against the agent's own guards.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use agent_api::states::Word::Known;
use agent_api::status::NodeStatus;
use agent_common::NodeId;
use agent_config::reader;
use agent_core::PeerState;
use agent_daemon::handover::config_snapshot::ConfigSnapshot;
use agent_daemon::handover::{config_changes, groups};
use test_support::rng::Rng;

use super::*;

const NODES: [&str; 3] = ["alpha", "beta", "gamma"];
const NAMES: [&str; 5] = ["web", "www", "mail", "dns", "data"];
const PREFER: [&[usize]; 6] = [&[0, 1], &[1, 0], &[0, 1, 2], &[2, 1], &[1, 2, 0], &[2]];
const UNITS: u8 = 6;
/// Units from this number on are exclusive.
const FIRST_EXCLUSIVE: u8 = 4;

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    prefer: &'static [usize],
    fails_back: bool,
    /// The last byte of each address, and its prefix length.
    addresses: BTreeMap<u8, u8>,
    units: Vec<u8>,
    check_port: u16,
}

#[derive(Clone, Debug, Default)]
struct File {
    deadtime_s: u8,
    groups: BTreeMap<&'static str, Group>,
}

impl File {
    fn edit(&mut self, rng: &mut Rng) {
        let name = rng.pick(&NAMES);
        let (byte, unit) = (100 + rng.below(8) as u8, rng.below(UNITS.into()) as u8);
        let kind = rng.below(12);
        for group in self.groups.values_mut() {
            group.addresses.retain(|other, _| kind > 3 || *other != byte);
            group.units.retain(|other| !(4..=6).contains(&kind) || *other != unit);
        }
        let group =
            self.groups.entry(name).or_insert(Group { prefer: rng.pick(&PREFER), ..Group::default() });
        match kind {
            0..=2 => drop(group.addresses.insert(byte, rng.pick(&[24, 24, 32]))),
            4 | 5 => group.units.insert(rng.below(group.units.len() as u64 + 1) as usize, unit),
            7 => (group.prefer, group.fails_back) = (rng.pick(&PREFER), rng.below(2) == 0),
            8 => group.check_port = rng.pick(&[0, 80, 443]),
            9 => self.deadtime_s = rng.pick(&[0, 0, 2]),
            10 | 11 => {
                let group = self.groups.remove(name).filter(|_| kind == 11);
                self.groups.extend(group.map(|group| (rng.pick(&NAMES), group)));
            }
            _ => {}
        }
        self.groups.retain(|_, group| !group.addresses.is_empty());
    }

    /// Returns the settings of each node.
    fn parse(&self) -> [Settings; 3] {
        let mut text = format!("[cluster]\nname = 'x'\n[timing]\ndeadtime = '{}s'\n", 1 + self.deadtime_s);
        text += "[[link]]\ntype = 'bcast'\ninterface = 'eth0'\n";
        NODES.iter().for_each(|name| writeln!(text, "[[node]]\nname = '{name}'").unwrap());
        for (name, group) in &self.groups {
            let prefer = Vec::from_iter(group.prefer.iter().map(|node| NODES[*node]));
            writeln!(
                text,
                "[[group]]\nname = '{name}'\nprefer = {prefer:?}\nauto_failback = {}",
                group.fails_back
            )
            .unwrap();
            for (byte, prefix) in &group.addresses {
                writeln!(text, "[[group.resource]]\naddress = '10.0.0.{byte}/{prefix}'\ninterface = 'eth0'")
                    .unwrap();
            }
            for unit in &group.units {
                let is_exclusive = *unit >= FIRST_EXCLUSIVE;
                writeln!(
                    text,
                    "[[group.resource]]\ntype = 'systemd'\nunit = 'u{unit}'\nexclusive = {is_exclusive}"
                )
                .unwrap();
            }
            if group.check_port != 0 {
                writeln!(
                    text,
                    "[[group.check]]\ntype = 'http'\nurl = 'http://127.0.0.1:{}/'",
                    group.check_port
                )
                .unwrap();
            }
        }
        let (settings, _) = reader::parse("xbeat.toml", &text, NODES[0]).unwrap();
        [0, 1, 2].map(|id| Settings { me: NodeId::new(id).unwrap(), ..settings.clone() })
    }

    fn group_of(&self, has: impl Fn(&Group) -> bool) -> Option<&'static str> {
        self.groups.iter().find(|(_, group)| has(group)).map(|(name, _)| *name)
    }
}

/// Returns the status of each node in a healthy cluster.
fn statuses(file: &File, holders: &BTreeMap<&str, usize>) -> [Status; 3] {
    let groups = file.groups.iter().map(|(name, group)| {
        let ready = group.prefer.iter().filter(|node| **node != holders[name]);
        GroupStatus {
            name: (*name).to_owned(),
            holder: Some(NODES[holders[name]].to_owned()),
            ready: ready.map(|node| NODES[*node].to_owned()).collect(),
            ..GroupStatus::default()
        }
    });
    let nodes = NODES.map(|name| NodeStatus {
        name: name.to_owned(),
        state: Known(PeerState::Up),
        ..NodeStatus::default()
    });
    let version = agent_core::RELEASE.to_string();
    let status =
        Status { quorum: true, version, nodes: nodes.into(), groups: groups.collect(), ..Status::default() };
    NODES.map(|node| Status { node: node.to_owned(), ..status.clone() })
}

fn participants<'a>(statuses: &'a [Status; 3], [old, new]: [&'a [Settings; 3]; 2]) -> [Participant<'a>; 3] {
    static NO_ROLES: Roles = Roles::new();
    [0, 1, 2].map(|node| Participant {
        status: &statuses[node],
        old: &old[node],
        new: &new[node],
        roles: &NO_ROLES,
    })
}

/// Returns whether the agent that holds only this group refuses a plain reload.
fn agent_refuses(name: &str, old: &Settings, new: &Settings) -> bool {
    let was = ConfigSnapshot::from_settings(old);
    let mut next = new.clone();
    groups::assign_ids(&mut next, &was.groups);
    let now = ConfigSnapshot::from_settings(&next);
    let was = was.allow_initdead(&now, Duration::MAX);
    let serves = |index: usize| old.groups[index].name == name;
    !config_changes::incompatibilities(&was, &now, serves).is_empty()
        || !config_changes::lost_addresses(&was, &now, serves).is_empty()
}

fn has(plan: &GroupPlan, kinds: &[&str], subject: &str) -> bool {
    plan.effects.iter().any(|effect| {
        let json = serde_json::to_value(effect).unwrap();
        let named = json["address"].as_str().or(json["service"].as_str()).unwrap_or_default();
        kinds.iter().any(|kind| json["effect"] == *kind) && named.trim_end_matches(".service") == subject
    })
}

/// Checks that each address and unit of a group either stays as it is, or has the effect that says what becomes of it.
fn check_resources(plan: &GroupPlan, was: &Group, new: &File, holder: usize) {
    let now = plan.new_name.as_deref().map(|name| &new.groups[name]);
    for (byte, prefix) in &was.addresses {
        let expected = match now.and_then(|now| now.addresses.get(byte)) {
            Some(kept) if kept == prefix => "none",
            Some(_) => "address_interrupted",
            None if new.group_of(|group| group.addresses.contains_key(byte)).is_some() => "address_moved",
            None => "address_removed",
        };
        for kind in ["address_interrupted", "address_moved", "address_removed"] {
            assert_eq!(has(plan, &[kind], &format!("10.0.0.{byte}")), kind == expected, "{byte}: {kind}");
        }
    }
    let is_exclusive = was.units.iter().any(|unit| *unit >= FIRST_EXCLUSIVE);
    for (index, unit) in was.units.iter().enumerate() {
        let name = format!("u{unit}");
        let is_kept = now.is_some_and(|now| now.units.contains(unit));
        let is_adopted =
            new.group_of(|group| group.units.contains(unit) && group.prefer.contains(&holder)).is_some();
        assert_eq!(has(plan, &["service_moved"], &name), !is_kept && is_adopted, "{name}");
        assert!(
            is_kept || is_adopted || has(plan, &["service_stopped", "service_unmanaged"], &name),
            "{name}"
        );
        assert!(!is_exclusive || !has(plan, &["service_unmanaged"], &name), "{name}");
        let is_undisturbed = now.is_some_and(|now| now.units.get(..=index) == was.units.get(..=index));
        assert!(!is_undisturbed || !has(plan, &["restart", "service_started"], &name), "{name}");
    }
}

fn check_plan(
    plan: &ChangePlan,
    [old, new]: [&File; 2],
    nodes: &[Participant<'_>],
    holders: &BTreeMap<&str, usize>,
) {
    let names = |name: fn(&GroupPlan) -> Option<&str>| {
        let mut names = Vec::from_iter(plan.groups.iter().filter_map(name));
        names.sort_unstable();
        names
    };
    assert_eq!(names(|group| group.old_name.as_deref()), Vec::from_iter(old.groups.keys().copied()));
    assert_eq!(names(|group| group.new_name.as_deref()), Vec::from_iter(new.groups.keys().copied()));
    let preparation = &plan.preparation;
    assert_eq!(preparation.initdead, (old.deadtime_s != new.deadtime_s).then_some(Duration::from_secs(6)));
    for group in &plan.groups {
        let now = group.new_name.as_deref().map(|name| &new.groups[name]);
        let Some(name) = group.old_name.as_deref() else {
            let first = NODES[now.unwrap().prefer[0]].to_owned();
            assert_eq!(preparation.holders.get(group.new_name.as_ref().unwrap()), Some(&first));
            assert_eq!(group.effects, [Effect::Starts { node: Some(first) }]);
            continue;
        };
        let (was, holder) = (&old.groups[name], holders[name]);
        check_resources(group, was, new, holder);
        let is_kept = group.new_name == group.old_name;
        if is_kept && now.is_some_and(|now| Group { check_port: was.check_port, ..now.clone() } == *was) {
            assert!(group.effects.is_empty() && !group.needs_move && !preparation.holders.contains_key(name));
        }
        let stays = now
            .is_none_or(|now| now.prefer.contains(&holder) && (!now.fails_back || now.prefer[0] == holder));
        let switches = has(group, &["switchover"], "");
        assert!(!(stays && switches) && (switches || now.is_none_or(|now| now.prefer.contains(&holder))));
        assert!(is_kept || preparation.holders[name] == NODES[holder]);
        let is_renamed = now.is_some() && !is_kept;
        assert!(
            !is_renamed || plan.last.contains(NODES[holder]) && (switches || has(group, &["restart"], ""))
        );
        let is_exclusive = was.units.iter().any(|unit| *unit >= FIRST_EXCLUSIVE);
        let loses_unit =
            is_exclusive && now.is_some_and(|now| was.units.iter().any(|unit| !now.units.contains(unit)));
        assert_eq!(
            group.needs_move,
            loses_unit || agent_refuses(name, nodes[holder].old, nodes[holder].new),
            "{name}"
        );
    }
}

/// Checks `count` pairs, in which each file is up to four edits away from the one before.
fn check_pairs(count: usize) {
    let mut rng = Rng::new(103);
    let mut seen = BTreeSet::new();
    let mut old = File::default();
    let mut old_settings = old.parse();
    for _ in 0..count {
        let mut new = old.clone();
        (0..=rng.below(4)).for_each(|_| new.edit(&mut rng));
        let new_settings = new.parse();
        let holders =
            BTreeMap::from_iter(old.groups.iter().map(|(name, group)| (*name, rng.pick(group.prefer))));
        let statuses = statuses(&old, &holders);
        let nodes = participants(&statuses, [&old_settings, &new_settings]);
        let outcome = plan(&nodes);
        // The last lines of a failed test show the pair.
        println!("{old:?}\n{new:?}\n{holders:?}\n{outcome:?}");
        let home = |file: &File, unit| file.group_of(|group| group.units.contains(&unit));
        let moves_data = (FIRST_EXCLUSIVE..UNITS)
            .any(|unit| home(&old, unit).zip(home(&new, unit)).is_some_and(|(from, to)| from != to));
        let is_stranded = |(name, was): (&&str, &Group)| {
            new.groups.get(name).is_some_and(|now| now.prefer.iter().all(|node| !was.prefer.contains(node)))
        };
        match &outcome {
            Err(Refusal::MovesData { .. }) => assert!(moves_data),
            Err(Refusal::NoSuccessor { .. }) => assert!(old.groups.iter().any(is_stranded)),
            Err(other) => panic!("{other}"),
            Ok(plan) => {
                assert!(!moves_data && !old.groups.iter().any(is_stranded));
                check_plan(plan, [&old, &new], &nodes, &holders);
                assert_eq!(super::plan(&[nodes[2], nodes[0], nodes[1]]).as_ref(), Ok(plan));
                seen.extend(
                    plan.groups
                        .iter()
                        .flat_map(|group| &group.effects)
                        .map(|effect| serde_json::to_value(effect).unwrap()["effect"].to_string()),
                );
            }
        }
        (old, old_settings) = (new, new_settings);
    }
    assert_eq!(seen.len(), 11, "{seen:?}");
}

#[test]
fn the_plan_accounts_for_every_address_and_service() {
    check_pairs(600);
}

mod many {
    #[test]
    fn ten_thousand_pairs() {
        super::check_pairs(10_000);
    }
}

/// Returns the files of a cluster with one group on alpha, before and after `edit`.
fn pair(edit: impl Fn(&mut File)) -> ([Status; 3], [[Settings; 3]; 2]) {
    let web = Group { prefer: &[0, 1], addresses: [(100, 24)].into(), ..Group::default() };
    let old = File { deadtime_s: 0, groups: [("web", web)].into() };
    let mut new = old.clone();
    edit(&mut new);
    (statuses(&old, &[("web", 0)].into()), [old.parse(), new.parse()])
}

#[test]
fn a_database_is_added_only_where_its_primary_is() {
    use Role::{Primary, Replica};
    const CONFIG: &str = include_str!("../../../../../configs/postgresql.toml");
    let parse = |text: &str| NODES.map(|name| reader::parse("xbeat.toml", text, name).unwrap().0);
    let new = parse(CONFIG);
    let [without_group, without_database] =
        [CONFIG.split_once("[[group]]"), CONFIG.rsplit_once("[[group.resource]]")]
            .map(|text| parse(text.unwrap().0));
    let on_alpha =
        File { deadtime_s: 0, groups: [("db", Group { prefer: &[0, 1], ..Group::default() })].into() };
    let held = statuses(&on_alpha, &[("db", 0)].into());
    let empty = statuses(&File { deadtime_s: 0, groups: BTreeMap::new() }, &BTreeMap::new());
    let first_holder = |statuses, old, roles: [Option<Role>; 2]| {
        let roles = roles.map(|role| Roles::from_iter(role.map(|role| ("db".to_owned(), role))));
        let mut nodes = participants(statuses, [old, &new]);
        nodes.iter_mut().zip(&roles).for_each(|(node, roles)| node.roles = roles);
        plan(&nodes).map(|mut plan| plan.preparation.holders.remove("db"))
    };
    let group = || "db".to_owned();
    assert_eq!(
        first_holder(&empty, &without_group, [Some(Replica), Some(Primary)]),
        Ok(Some("beta".to_owned()))
    );
    assert_eq!(first_holder(&empty, &without_group, [None, None]), Ok(None));
    assert_eq!(
        first_holder(&empty, &without_group, [Some(Replica), None]),
        Err(Refusal::NoPrimary { group: group(), replica: "alpha".to_owned() })
    );
    assert!(first_holder(&held, &without_database, [Some(Primary), Some(Replica)]).is_ok());
    assert!(first_holder(&held, &without_database, [None, Some(Primary)]).is_ok());
    assert_eq!(
        first_holder(&held, &without_database, [Some(Replica), Some(Primary)]),
        Err(Refusal::PrimaryElsewhere { group: group(), primary: "beta".to_owned() })
    );
}

#[test]
fn initdead_changes_only_with_all_nodes() {
    let (mut statuses, [old, new]) = pair(|file| file.deadtime_s = 2);
    let without = Err(Refusal::InitdeadWithout { node: "gamma".to_owned() });
    assert_eq!(plan(&participants(&statuses, [&old, &new])[..2]), without);
    statuses[1].nodes[2].state = Known(PeerState::Dead);
    assert_eq!(plan(&participants(&statuses, [&old, &new])), without);
}

#[test]
fn skipped_nodes_and_maintenance_change_the_plan() {
    let rename =
        |file: &mut File| file.groups = file.groups.values().map(|group| ("www", group.clone())).collect();
    let (mut statuses, [old, new]) = pair(rename);
    let text = |statuses: &[Status; 3], nodes: std::ops::Range<usize>| {
        plan(&participants(statuses, [&old, &new])[nodes]).map(|plan| plan.to_string())
    };
    let expected = "What clients will notice:\n  web (renamed to www): a restart on its holder\n";
    assert_eq!(text(&statuses, 0..3).unwrap(), expected);
    assert!(text(&statuses, 0..2).unwrap().contains("10.0.0.100 goes away until gamma has this file too"));
    assert!(text(&statuses, 1..3).unwrap().contains("nothing, since alpha holds it and keeps its file"));
    statuses[0].maintenance = true;
    assert_eq!(text(&statuses, 0..3), Err(Refusal::Maintenance { group: "web".to_owned() }));
}
