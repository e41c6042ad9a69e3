//! Takes files from the manual, and gives them the lab's addresses and timing.

use std::time::Duration;

pub(super) use agent_tests::lab::manual::{block, readdress};
use anyhow::{Context as _, Result};

pub(super) const KEEPALIVE: Duration = Duration::from_millis(100);
/// Twice the slack of the rules, so that they can tell "one deadtime" from "no downtime".
pub(super) const DEADTIME: Duration = Duration::from_secs(2);
pub(super) const CHECK_INTERVAL: Duration = DEADTIME;

/// Returns the first command for alpha that starts with `start`.
pub(super) fn command(page: &str, start: &str) -> Result<String> {
    let mut commands = page.lines().filter_map(|line| line.trim_start().strip_prefix("alpha# "));
    let found = commands.find(|command| command.starts_with(start));
    found.map(readdress).with_context(|| format!("the page has no command {start:?}"))
}

/// Sets the keepalive, the deadtime and the intervals of the checks in an `xbeat.toml`.
pub(super) fn retime(config: &str) -> Result<String> {
    let mut config: toml::Table = config.parse()?;
    let timing = config.entry("timing").or_insert_with(|| toml::Table::new().into());
    set(timing, "keepalive", KEEPALIVE)?;
    set(timing, "deadtime", DEADTIME)?;
    for group in config["group"].as_array_mut().into_iter().flatten() {
        for check in group.get_mut("check").and_then(toml::Value::as_array_mut).into_iter().flatten() {
            set(check, "interval", CHECK_INTERVAL)?;
        }
    }
    Ok(config.to_string())
}

/// Gives a setting that only concerns one node a value for each `version`, so that a reload has something to do.
pub(super) fn change_harmlessly(config: &str, version: usize) -> Result<String> {
    let mut config: toml::Table = config.parse()?;
    let runtime = config.entry("runtime").or_insert_with(|| toml::Table::new().into());
    set(runtime, "announce_refresh", Duration::from_secs(100 + version as u64))?;
    Ok(config.to_string())
}

fn set(table: &mut toml::Value, key: &str, time: Duration) -> Result<()> {
    let table = table.as_table_mut().context("not a table")?;
    table.insert(key.to_owned(), format!("{}ms", time.as_millis()).into());
    Ok(())
}
