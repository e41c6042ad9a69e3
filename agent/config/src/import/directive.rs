//! Advice for the ha.cf directives that are not converted, and parsers for heartbeat's times and booleans.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// Nothing is lost without it.
    NotNeeded,
    /// The directive has no equivalent. The text suggests a replacement.
    Instead(&'static str),
}

/// Returns the advice for a directive, or `None` if heartbeat has no such directive.
pub(super) fn advice(directive: &str) -> Option<Advice> {
    Some(match directive {
        "debugfile"
        | "debug"
        | "use_logd"
        | "conn_logd_time"
        | "log_badpack"
        | "syslogmsgfmt"
        | "msgfmt"
        | "compression"
        | "compression_threshold"
        | "traditional_compression"
        | "max_rexmit_delay"
        | "apiauth"
        | "crm_daemon_dir"
        | "crmd_spawns_pengine"
        | "record_config_changes"
        | "record_pengine_inputs"
        | "enable_config_writes"
        | "uuidfrom"
        | "memreserve"
        | "normalpoll"
        | "coredumps"
        | "coreroot"
        | "use_apphbd" => Advice::NotNeeded,
        "env" => Advice::Instead("set the variable in the programs and scripts that read it"),
        "quorum_server" => Advice::Instead("list a third [[node]] with witness = true"),
        "hbaping" => Advice::Instead("add a [[ping]] with the address of a router"),
        "tipc" | "rds" => Advice::Instead("add a [[link]] on a network or a serial line"),
        _ => return None,
    })
}

/// Parses a time as heartbeat does: seconds, unless a unit that starts with `ms` or `us` follows. `2s` is
/// invalid.
pub(super) fn time(text: &str) -> Option<Duration> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(end)?;
    // heartbeat uses atof(3), which reads "2.5.5" as 2.5.
    let second_point = number.match_indices('.').nth(1).map_or(number.len(), |(at, _)| at);
    let number: f64 = number.get(..second_point)?.parse().ok()?;
    let unit = unit.trim().to_ascii_lowercase();
    let seconds = if unit.is_empty() {
        number
    } else if unit.starts_with("ms") {
        number / 1e3
    } else if unit.starts_with("us") {
        number / 1e6
    } else {
        return None;
    };
    Duration::try_from_secs_f64(seconds).ok()
}

pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "y" | "1" => Some(true),
        "false" | "off" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}
