//! The cluster software that xbeat is compared with, each from its Debian package.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::daemon::LogEvent;
use super::{Instance, Setup, Software, bfdd, corosync, heartbeat, keepalived};
use crate::report::Report;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Competitor {
    Keepalived,
    Heartbeat,
    Corosync,
    /// BFD (RFC 5880) of FRRouting.
    Bfdd,
}

/// How to run a competitor and parse its log.
pub(super) struct Profile {
    package: &'static str,
    program: &'static str,
    /// The shortest usable interval and deadtime, in milliseconds.
    fastest_ms: (u64, u64),
    /// Uptime a node needs before the pair can be healthy.
    pub settle: Duration,
    /// Uptime a node needs before its failure is detected within the deadtime.
    pub warmup: Duration,
    /// For software that manages no virtual IP: the log event on which the rig moves it.
    pub moves_address_on: Option<LogEvent>,
    /// Writes a node's configuration and returns the shell script that runs its daemons.
    pub prepare: fn(&Instance<'_>) -> Result<String>,
    /// Parses a log line.
    pub parse_line: fn(&str) -> Option<LogEvent>,
}

impl Competitor {
    pub const ALL: [Self; 4] = [Self::Keepalived, Self::Heartbeat, Self::Corosync, Self::Bfdd];

    /// Returns the name, which is also that of the main process.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived",
            Self::Heartbeat => "heartbeat",
            Self::Corosync => "corosync",
            Self::Bfdd => "bfdd",
        }
    }

    pub(super) const fn profile(self) -> Profile {
        let quick = Duration::from_millis(600);
        let profile = Profile {
            package: self.name(),
            program: "",
            fastest_ms: (10, 30),
            settle: quick,
            warmup: quick,
            moves_address_on: None,
            prepare: keepalived::prepare,
            parse_line: keepalived::parse_line,
        };
        match self {
            Self::Keepalived => Profile { program: "/usr/sbin/keepalived", ..profile },
            Self::Heartbeat => Profile {
                program: heartbeat::PROGRAM,
                fastest_ms: (10, 50),
                settle: Duration::from_secs(3),
                // For five seconds after starting, it requests `initdead` as its deadtime.
                warmup: Duration::from_secs(6),
                prepare: heartbeat::prepare,
                parse_line: heartbeat::parse_line,
                ..profile
            },
            Self::Corosync => Profile {
                program: "/usr/sbin/corosync",
                fastest_ms: (10, 40),
                moves_address_on: Some(LogEvent::Serves),
                prepare: corosync::prepare,
                parse_line: corosync::parse_line,
                ..profile
            },
            Self::Bfdd => Profile {
                package: "frr",
                program: bfdd::PROGRAM,
                moves_address_on: Some(LogEvent::Dead),
                prepare: bfdd::prepare,
                parse_line: bfdd::parse_line,
                ..profile
            },
        }
    }

    pub fn is_installed(self) -> bool {
        Path::new(self.profile().program).is_file()
    }

    /// The software at its fastest setting.
    pub const fn fastest(self) -> Setup {
        let (interval_ms, deadtime_ms) = self.profile().fastest_ms;
        Setup::new(Software::Other(self), interval_ms, deadtime_ms)
    }

    /// Returns the installed competitors, and adds their versions and the missing ones to the report.
    pub fn installed(report: &mut Report) -> Vec<Self> {
        Self::ALL.into_iter().filter(|competitor| competitor.register(report)).collect()
    }

    /// Adds the version to the report, or that the software is missing. Returns whether it is installed.
    pub fn register(self, report: &mut Report) -> bool {
        let is_installed = self.is_installed();
        if is_installed {
            report.versions.insert(self.profile().package.to_owned(), self.version());
        } else {
            report
                .skipped
                .push(format!("{} is not installed (cargo xtask bench --install-peers)", self.name()));
        }
        is_installed
    }

    fn version(self) -> String {
        let package = self.profile().package;
        let output =
            Command::new("dpkg-query").args(["-W", "-f", "${source:Upstream-Version}", package]).output();
        output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::{Competitor, LogEvent};

    #[test]
    fn relevant_log_lines_are_parsed() {
        for (competitor, line, expected) in [
            (Competitor::Keepalived, "(VI) Entering MASTER STATE", Some(LogEvent::Serves)),
            (Competitor::Keepalived, "(VI) Entering BACKUP STATE (init)", Some(LogEvent::Yields)),
            (Competitor::Heartbeat, "WARN: node n0: is dead", Some(LogEvent::Dead)),
            (Competitor::Heartbeat, "Status update: Node n1 now has status active", Some(LogEvent::Alive)),
            (
                Competitor::Corosync,
                "[TOTEM ] A processor failed, forming new configuration",
                Some(LogEvent::Dead),
            ),
            (Competitor::Corosync, "[TOTEM ] A new membership (1.5) was formed. Members joined: 1", None),
            (
                Competitor::Corosync,
                "[TOTEM ] A new membership (1.13) was formed. Members left: 2",
                Some(LogEvent::Serves),
            ),
            (Competitor::Corosync, "[QUORUM] Members[1]: 1", None),
            (Competitor::Corosync, "[QUORUM] Members[2]: 1 2", Some(LogEvent::Alive)),
            (
                Competitor::Bfdd,
                "BFD: state-change: [peer:10.77.0.2 ifname:eth0] init -> up",
                Some(LogEvent::Alive),
            ),
            (
                Competitor::Bfdd,
                "BFD: state-change: [peer:10.77.0.2] up -> down reason:control-expired",
                Some(LogEvent::Dead),
            ),
            (Competitor::Bfdd, "BFD: state-change: [peer:10.77.0.2] down -> init", None),
        ] {
            assert_eq!((competitor.profile().parse_line)(line), expected, "{line}");
        }
    }
}
