//! Parses ha.cf by heartbeat's rules: `#` starts a comment anywhere, and blanks or commas separate values.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::import::cluster::Device;
use crate::import::cluster::{Cluster, Medium};
use crate::import::directive::{Advice, advice, boolean, time};
use crate::import::{Diagnostics, ImportError, program};
use crate::reader::FACILITIES;

/// Directives that take the rest of their line as one value.
const WHOLE_LINE: [&str; 12] = [
    "apiauth",
    "respawn",
    "failfast",
    "stonith",
    "stonith_host",
    "ucast",
    "ucast6",
    "mcast",
    "mcast6",
    "ping_group",
    "tipc",
    "rds",
];

/// The only log directory to which xbeat's unit may write.
const LOG_DIRECTORY: &str = "/var/log/xbeat/";
/// The realtime priorities above that of threaded interrupts.
const PRIORITIES: RangeInclusive<u8> = 51..=99;

impl Cluster {
    /// Parses the text of ha.cf, and reports what is not converted.
    pub fn from_ha_cf(text: &str, diagnostics: &mut Diagnostics) -> Result<Self, ImportError> {
        let mut config = Self::default();
        for (directive, rest, number) in directives(text) {
            if WHOLE_LINE.contains(&directive) {
                config.apply_line(directive, rest, number, diagnostics);
                continue;
            }
            let mut values = rest.split([' ', '\t', ',']).filter(|value| !value.is_empty()).peekable();
            if values.peek().is_none() {
                diagnostics.error(number, format!("`{directive}` has no value, and was not imported"));
            }
            for value in values {
                if matches!(directive, "crm" | "pacemaker" | "totem") && boolean(value) != Some(false) {
                    let (file, directive) = (diagnostics.file.clone(), format!("{directive} {value}"));
                    return Err(ImportError::Pacemaker { file, line: number, directive });
                }
                config.apply_value(directive, value, number, diagnostics);
            }
        }
        if config.nodes.is_empty() {
            return Err(ImportError::NoNode(diagnostics.file.clone()));
        }
        config.set_log_file(text, diagnostics);
        config.report_idle_pings(text, diagnostics);
        config.finish(diagnostics);
        Ok(config)
    }

    /// Reports the settings in which another node's file differs, since only its addresses are imported.
    pub fn compare(&self, node: &str, other: &Self, diagnostics: &mut Diagnostics) {
        for (directive, is_equal) in [
            ("deadtime", self.deadtime == other.deadtime),
            ("auto_failback", self.auto_failback == other.auto_failback),
            ("ping", self.pings == other.pings),
            ("respawn", self.programs == other.programs),
            ("watchdog", self.watchdog == other.watchdog),
            ("stonith", self.fences.len() == other.fences.len()),
        ] {
            if !is_equal {
                diagnostics.warning(
                    0,
                    format!("{node} has another `{directive}`: xbeat.toml has that of this file"),
                );
            }
        }
    }

    /// Returns the host names that must be resolved for the conversion.
    pub fn hosts(&self) -> Vec<&str> {
        let peers = self.media.iter().filter_map(|medium| match medium {
            Medium::Ucast { peer, .. } => Some(peer),
            Medium::Bcast { .. } | Medium::Mcast { .. } | Medium::Serial { .. } => None,
        });
        // ucast needs the address of every node.
        let nodes = if peers.clone().next().is_some() { self.nodes.as_slice() } else { &[] };
        let pings = self.pings.iter().flat_map(|(_, hosts)| hosts);
        let hosts = peers.chain(nodes).chain(pings).map(String::as_str);
        hosts.filter(|host| host.parse::<IpAddr>().is_err()).collect()
    }

    /// Applies one value of a directive.
    fn apply_value(&mut self, directive: &str, value: &str, line: usize, diagnostics: &mut Diagnostics) {
        match directive {
            "cluster" => value.clone_into(&mut self.name),
            "node" => {
                let name = value.to_lowercase();
                if !self.nodes.contains(&name) {
                    self.nodes.push(name);
                }
            }
            "keepalive" | "deadtime" | "warntime" | "initdead" | "deadping" => {
                self.set_interval(directive, value, line, diagnostics);
            }
            "udpport" => match value.parse() {
                Ok(port) if port > 0 => {
                    // The port applies only to the bcast and ucast lines below it.
                    self.port = port;
                }
                Ok(_) | Err(_) => {
                    report_invalid("udpport", value, "a port from 1 to 65535", line, diagnostics)
                }
            },
            "baud" => match value.parse() {
                Ok(baud) => self.baud = baud,
                Err(_) => report_invalid("baud", value, "a rate as 19200", line, diagnostics),
            },
            "hopfudge" => self.hopfudge = value.parse().ok(),
            "bcast" | "udp" => self.add_medium(Medium::Bcast { device: value.to_owned(), port: self.port }),
            "serial" => self.add_medium(Medium::Serial { device: value.to_owned() }),
            "ping" | "ping6" => self.add_ping(value, &[value]),
            "auto_failback" => self.set_failback(value, line, diagnostics),
            // `off` corresponds to `auto_failback legacy`.
            "nice_failback" => self.auto_failback = (boolean(value) == Some(true)).then_some(false),
            "watchdog" => self.watchdog = Some(value.to_owned()),
            "logfacility" => {
                self.syslog_facility = Some(value.to_lowercase())
                    .filter(|facility| FACILITIES.iter().any(|(name, _)| name == facility));
                if self.syslog_facility.is_none() && value != "none" {
                    diagnostics.note(
                        line,
                        format!(
                            "`logfacility {value}` was left out: xbeat has daemon, user and local0 to local7"
                        ),
                    );
                }
            }
            "rtprio" => {
                self.priority = value.parse().ok().filter(|priority| PRIORITIES.contains(priority));
                if self.priority.is_none() {
                    let text = format!(
                        "`rtprio {value}` was left out: xbeat runs above the network's interrupt threads, which have 50"
                    );
                    diagnostics.note(line, text);
                }
            }
            "autojoin" => match value.to_ascii_lowercase().as_str() {
                word @ ("none" | "other" | "any") => word.clone_into(&mut self.autojoin),
                _ => report_invalid("autojoin", value, "none, other or any", line, diagnostics),
            },
            "realtime" => match boolean(value) {
                Some(realtime) => self.realtime = realtime,
                None => report_invalid("realtime", value, "on or off", line, diagnostics),
            },
            "hbgenmethod" => self.generation_time = value == "time",
            "crm" | "pacemaker" | "logfile" => {}
            _ => self.report_unconverted(directive, line, diagnostics),
        }
    }

    /// Applies a directive that takes the rest of its line.
    fn apply_line(&mut self, directive: &str, rest: &str, line: usize, diagnostics: &mut Diagnostics) {
        let words: Vec<&str> = rest.split_whitespace().collect();
        match (directive, words.as_slice()) {
            ("ucast" | "ucast6", [device, peer]) => {
                let peer = peer.split('%').next().unwrap_or(peer).to_lowercase();
                self.add_medium(Medium::Ucast { device: (*device).to_owned(), peer, port: self.port });
            }
            ("mcast" | "mcast6", [device, group, port, ttl, _loop]) => {
                match (group.parse(), port.parse(), ttl.parse::<u8>()) {
                    (Ok(group), Ok(port), Ok(ttl)) => self.add_medium(Medium::Mcast {
                        device: (*device).to_owned(),
                        group,
                        port,
                        ttl: ttl.max(1),
                    }),
                    (_, _, _) => report_invalid(
                        directive,
                        rest,
                        "device, group, port, ttl and loop",
                        line,
                        diagnostics,
                    ),
                }
            }
            ("ping_group", [name, hosts @ ..]) if !hosts.is_empty() => self.add_ping(name, hosts),
            ("ucast" | "ucast6", _) => {
                report_invalid(directive, rest, "a device and a peer", line, diagnostics)
            }
            ("mcast" | "mcast6", _) => {
                report_invalid(directive, rest, "device, group, port, ttl and loop", line, diagnostics)
            }
            ("ping_group", _) => report_invalid(directive, rest, "a name and addresses", line, diagnostics),
            // `cl_status` signs on as `anon`. The other clients are heartbeat's own daemons.
            ("apiauth", ["cl_status" | "anon", lists @ ..]) => self.add_readers(lists),
            ("respawn" | "failfast", _) => {
                self.programs.extend(program::read(directive, rest, line, diagnostics));
            }
            ("stonith" | "stonith_host", _) => self.fences.extend(Device::read(directive, rest, line)),
            (_, _) => self.report_unconverted(directive, line, diagnostics),
        }
    }

    /// Adds the names in lists such as `uid=a,b` and `gid=c`.
    fn add_readers(&mut self, lists: &[&str]) {
        for (kind, names) in lists.iter().filter_map(|list| list.split_once('=')) {
            let prefix = if kind == "gid" { "%" } else { "" };
            self.readers.extend(
                names.split(',').filter(|name| !name.is_empty()).map(|name| format!("{prefix}{name}")),
            );
        }
        self.readers.sort_unstable();
        self.readers.dedup();
    }

    fn set_log_file(&mut self, text: &str, diagnostics: &mut Diagnostics) {
        let Some((_, path, line)) = directives(text).filter(|(directive, ..)| *directive == "logfile").last()
        else {
            return;
        };
        let uses_logd = directives(text)
            .any(|(directive, value, _)| directive == "use_logd" && boolean(value) == Some(true));
        if uses_logd || path == "/dev/null" {
            self.unneeded.push("logfile".to_owned());
        } else if self.syslog_facility.is_some() {
            diagnostics.note(line, "`logfile` was left out: xbeat has one log, which goes to `logfacility`");
        } else {
            let file = format!("{LOG_DIRECTORY}{}", path.rsplit('/').next().unwrap_or(path));
            diagnostics.note(line, format!("xbeat logs to {file}: rotate it with `copytruncate`"));
            self.log_file = Some(file);
        }
    }

    /// Reports ping nodes on which heartbeat did not act. ipfail exits with `auto_failback legacy`.
    fn report_idle_pings(&self, text: &str, diagnostics: &mut Diagnostics) {
        let mut programs =
            directives(text).filter(|(directive, ..)| matches!(*directive, "respawn" | "failfast"));
        if self.auto_failback.is_some() && programs.any(|(_, command, _)| command.contains("/ipfail")) {
            return;
        }
        for (_, _, line) in directives(text).filter(|(directive, ..)| directive.starts_with("ping")) {
            let text = "xbeat fails over when only the holder loses this target; heartbeat did not, without ipfail or with `auto_failback legacy`. \
                        To keep that, delete its [[ping]]";
            diagnostics.warning(line, text);
        }
    }

    /// Adds a medium, unless it is a duplicate: `bcast eth0` and `udp eth0` are the same.
    fn add_medium(&mut self, medium: Medium) {
        if !self.media.contains(&medium) {
            self.media.push(medium);
        }
    }

    fn add_ping(&mut self, name: &str, hosts: &[&str]) {
        if !self.pings.iter().any(|(other, _)| other == name) {
            self.pings.push((name.to_owned(), hosts.iter().map(|host| (*host).to_owned()).collect()));
        }
    }

    fn set_interval(&mut self, directive: &str, value: &str, line: usize, diagnostics: &mut Diagnostics) {
        let Some(span) = time(value).filter(|span| !span.is_zero()) else {
            report_invalid(
                directive,
                value,
                "seconds as 2 or 0.5, or as 500ms: heartbeat has no other unit",
                line,
                diagnostics,
            );
            return;
        };
        match directive {
            "keepalive" => self.keepalive = span,
            "deadtime" => self.deadtime = span,
            "warntime" => self.warntime = Some(span),
            "initdead" => self.initdead = Some(span),
            _ => self.deadping = Some(span),
        }
    }

    fn set_failback(&mut self, value: &str, line: usize, diagnostics: &mut Diagnostics) {
        match (value.to_ascii_lowercase().as_str(), boolean(value)) {
            (_, Some(back)) => self.auto_failback = Some(back),
            ("legacy", None) => self.auto_failback = None,
            (_, None) => report_invalid("auto_failback", value, "on, off or legacy", line, diagnostics),
        }
    }

    fn report_unconverted(&mut self, directive: &str, line: usize, diagnostics: &mut Diagnostics) {
        // The value is not shown, because it may be a password.
        match advice(directive) {
            Some(Advice::NotNeeded) if self.unneeded.iter().any(|other| other == directive) => {}
            Some(Advice::NotNeeded) => self.unneeded.push(directive.to_owned()),
            Some(Advice::Instead(what)) => {
                diagnostics.error(line, format!("`{directive}` was not imported: {what}"));
            }
            None => diagnostics.error(line, format!("`{directive}` is not a heartbeat directive")),
        }
    }

    fn finish(&mut self, diagnostics: &mut Diagnostics) {
        if self.warntime.is_some_and(|warntime| warntime >= self.deadtime) {
            // Such a warntime never had an effect.
            self.warntime = None;
        }
        if !self.unneeded.is_empty() {
            diagnostics.note(0, format!("not needed any more: {}", self.unneeded.join(", ")));
        }
    }
}

/// Returns each directive with the rest of its line, and the line's number.
fn directives(text: &str) -> impl Iterator<Item = (&str, &str, usize)> {
    text.lines().zip(1..).filter_map(|(line, number)| {
        let line = line.split(['#', '\r']).next()?.trim();
        let (directive, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        (!line.is_empty()).then_some((directive, rest.trim_start(), number))
    })
}

fn report_invalid(directive: &str, value: &str, expected: &str, line: usize, diagnostics: &mut Diagnostics) {
    diagnostics.error(line, format!("`{directive} {value}` was not imported: heartbeat expects {expected}"));
}
