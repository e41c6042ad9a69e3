//! Generates the table of docs/internals/scenarios.md from the bounds that the cells enforce. `UPDATE_PAGES=1` writes it.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use super::cells::{CELLS, Cell};
use super::expected;

const BEGIN: &str = "<!-- begin scenarios -->\n";
const END: &str = "<!-- end scenarios -->\n";
/// Each row's text, and its faults.
const ROWS: &[(&str, &[&str])] = &[
    ("power loss", &["power_loss"]),
    ("the standby loses power", &["standby_lost"]),
    ("all other nodes lose power", &["majority_lost"]),
    ("the agent is killed", &["agent_killed", "agent_crashed"]),
    ("the agent hangs", &["agent_hung"]),
    ("carrier loss", &["carrier_lost", "carrier_gateway_first"]),
    ("the clients' link fails, with the carrier up", &["link_dead"]),
    ("the trunk fails, and the holder is on the clients' side", &["trunk_dead"]),
    ("the trunk fails, and the holder is on the far side", &["trunk_dead_far_side"]),
    ("the second link fails", &["second_link_dead"]),
    ("30 % packet loss", &["lossy_port"]),
    ("a partition between the nodes", &["partition"]),
    ("the gateway fails", &["gateway_down"]),
    ("the same, while the standby is stopped", &["gateway_down_alone"]),
    ("the rack or its router fails", &["rack_cut_off", "rack_dead", "router_frozen"]),
    ("the service crashes once", &["service_crashed"]),
    ("the service stays down", &["service_dead", "two_checks_fail"]),
    ("the service fails on all nodes", &["service_dead_everywhere"]),
    ("switchover or reboot", &["switchover", "reboot", "slow_reboot"]),
    ("restart of the agents", &["restarts"]),
];

fn setup_and_fault(cell: &Cell) -> (&'static str, &'static str) {
    cell.name.split_once("::").unwrap_or_default()
}

fn outcome(cell: &Cell) -> String {
    let violates = |key| expected::entries().iter().any(|entry| entry.cell == cell.name && entry.key == key);
    match ((cell.fault)().downtime)(&(cell.setup)()) {
        _ if violates("1/fault") => "until the repair".to_owned(),
        _ if violates("2/fault") => "split brain".to_owned(),
        None => "unaffected".to_owned(),
        Some(Duration::ZERO) => "no timeout".to_owned(),
        Some(time) => format!("{} s", time.as_secs_f64()),
    }
}

/// Returns each outcome of these faults, with the setups that have it.
fn outcomes(faults: &[&str]) -> String {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for cell in CELLS.iter().filter(|cell| faults.contains(&setup_and_fault(cell).1)) {
        let (outcome, (setup, _)) = (outcome(cell), setup_and_fault(cell));
        match groups.iter_mut().find(|(known, _)| *known == outcome) {
            Some((_, setups)) if setups.contains(&setup) => {}
            Some((_, setups)) => setups.push(setup),
            None => groups.push((outcome, vec![setup])),
        }
    }
    let texts = groups.iter().map(|(outcome, setups)| format!("**{outcome}**: {}", setups.join(", ")));
    texts.collect::<Vec<_>>().join("; ")
}

#[test]
fn each_fault_has_a_row() {
    for (_, fault) in CELLS.iter().map(setup_and_fault).filter(|(_, fault)| *fault != "none") {
        assert!(ROWS.iter().any(|(_, faults)| faults.contains(&fault)), "{fault}");
    }
}

#[test]
fn the_page_shows_the_matrix() {
    let mut table = String::from("\n| fault | downtime, by setup |\n|---|---|\n");
    for (text, faults) in ROWS {
        writeln!(table, "| {text} | {} |", outcomes(faults)).unwrap();
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/internals/scenarios.md");
    let page = fs::read_to_string(&path).unwrap();
    let ((before, _), (_, after)) = page.split_once(BEGIN).zip(page.split_once(END)).unwrap();
    let generated = format!("{before}{BEGIN}{table}\n{END}{after}");
    if env::var_os("UPDATE_PAGES").is_some() {
        return fs::write(path, generated).unwrap();
    }
    assert!(page == generated, "the table is outdated: run this test with UPDATE_PAGES=1");
}
