//! Collects the results of each check on each kernel, and formats them as Markdown or JSON.

use std::fmt::Write as _;

use anyhow::{Error, Result};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Boot,
    /// The verifier accepts every program of the object.
    Load,
    /// XDP's verdict on each frame of the corpus equals that of userspace.
    Frames,
    /// The gate's verdict on each packet.
    Gates,
    /// The socket and the filter of a probe port.
    ProbePort,
    /// The receive mode on virtio-net.
    Receive,
    /// The attachment of the egress gate.
    Egress,
    /// The receive mode with `xdp = "tcx"`.
    Classifier,
    /// The holder's agent is killed on an interface with an `ingress` qdisc.
    Ingress,
    /// The same, after the qdisc was deleted.
    Deleted,
    /// The same, on a VLAN.
    KilledOnVlan,
    /// With default settings, start, restart, upgrade and stop do not change the NIC.
    Virtio,
    Igb,
    Vmxnet3,
    /// Two nodes see each other, and one serves.
    Cluster,
    /// The holder's agent is killed: its kernel closes the gate, and the other node takes over.
    Killed,
    /// The network is cut, and the serial link stays up.
    Serial,
    /// The holder's kernel panics.
    Panic,
    /// The holder's agent is killed and its watchdog resets the machine.
    Watchdog,
    /// A clean shutdown disarms the watchdog.
    Stop,
    /// The holder loses a NIC of its bond. Heartbeats use the bond and a VLAN.
    Bond,
    /// The gate on a VLAN drops incoming packets.
    Vlan,
    /// softdog resets a machine that was stalled with its clock running.
    Softdog,
    /// Two nodes and a witness elect a holder.
    Witness,
    /// The holder is paused with its clock stopped.
    Paused,
    /// The same, and it resumes with heartbeats from the witness only.
    ResumedWithWitness,
    /// The same, and it resumes without heartbeats, and sends gratuitous ARP.
    ResumedIsolated,
    /// The holder is saved to a file, and restored.
    Restored,
    /// A former holder is reverted to a memory snapshot from maintenance mode, without an agent.
    Reverted,
    /// The same, with a reboot after the snapshot.
    RevertedAfterReboot,
    /// The standby is a real server for IPVS direct routing.
    Ipvs,
    Drain,
    /// A drain on a VLAN and on a bond.
    DrainStacked,
    /// keepalived runs both VRRP and IPVS on two directors.
    KeepalivedDirectors,
    /// xbeat runs the conversion of the same files, beside `keepalived --check`.
    ImportedDirectors,
    Ldirectord,
    /// Databases are cloned and failed over under a distribution's policy.
    Apparmor,
    Selinux,
    /// A database on a replicated disk is switched over under writes.
    Moved,
    /// The machine with the database dies under writes.
    Died,
}

impl Check {
    /// All checks with their labels, in the order of the Markdown table.
    pub const ALL: [(Self, &str); 40] = [
        (Self::Boot, "boot"),
        (Self::Load, "object loads"),
        (Self::Frames, "XDP verdicts"),
        (Self::Gates, "gate verdicts"),
        (Self::ProbePort, "probe port"),
        (Self::Receive, "receive mode"),
        (Self::Egress, "egress hook"),
        (Self::Classifier, "xdp = \"tcx\""),
        (Self::Ingress, "killed with an ingress qdisc"),
        (Self::Deleted, "killed after the qdisc was deleted"),
        (Self::KilledOnVlan, "killed on a VLAN"),
        (Self::Virtio, "virtio unchanged"),
        (Self::Igb, "igb unchanged"),
        (Self::Vmxnet3, "vmxnet3 unchanged"),
        (Self::Cluster, "two nodes"),
        (Self::Killed, "agent killed"),
        (Self::Serial, "network cut, serial left"),
        (Self::Panic, "kernel panic"),
        (Self::Watchdog, "watchdog"),
        (Self::Stop, "clean shutdown"),
        (Self::Bond, "bond and VLAN"),
        (Self::Vlan, "gate on a VLAN"),
        (Self::Softdog, "stalled with softdog"),
        (Self::Witness, "two nodes and a witness"),
        (Self::Paused, "paused"),
        (Self::ResumedWithWitness, "resumed, only the witness received"),
        (Self::ResumedIsolated, "resumed without heartbeats"),
        (Self::Restored, "saved and restored"),
        (Self::Reverted, "snapshot reverted"),
        (Self::RevertedAfterReboot, "snapshot reverted after a reboot"),
        (Self::Ipvs, "IPVS direct routing"),
        (Self::Drain, "drain"),
        (Self::DrainStacked, "drain on a VLAN and a bond"),
        (Self::KeepalivedDirectors, "directors with keepalived alone"),
        (Self::ImportedDirectors, "directors with keepalived --check"),
        (Self::Ldirectord, "directors with ldirectord"),
        (Self::Apparmor, "AppArmor"),
        (Self::Selinux, "SELinux and lockdown"),
        (Self::Moved, "service switchover"),
        (Self::Died, "service failover"),
    ];

    fn label(self) -> &'static str {
        Self::ALL.iter().find(|(check, _)| *check == self).map_or("", |(_, label)| label)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "result", content = "detail")]
pub enum Outcome {
    /// The check passed, with details.
    Passed(String),
    /// The check failed, with the error.
    Failed(String),
    /// The check did not run, with the reason.
    Skipped(String),
}

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The requested kernel series, such as `6.1`, or `host`.
    pub series: String,
    /// `uname -r`, or empty if the kernel never ran.
    pub release: String,
    /// The results, in the order in which the checks ran.
    pub checks: Vec<(Check, Outcome)>,
}

impl Row {
    pub fn new(series: &str) -> Self {
        Self { series: series.to_owned(), release: String::new(), checks: Vec::new() }
    }

    /// Runs a check, and records and prints its outcome. Returns whether it passed. An error is not
    /// propagated, so later checks can run.
    pub fn run(&mut self, check: Check, work: impl FnOnce() -> Result<String>) -> bool {
        let outcome = match work() {
            Ok(detail) => Outcome::Passed(detail),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        };
        self.record(check, outcome)
    }

    /// Records and prints the outcome of a check. Returns whether it passed.
    pub fn record(&mut self, check: Check, outcome: Outcome) -> bool {
        let (mark, detail) = match &outcome {
            Outcome::Passed(detail) => ("ok  ", detail),
            Outcome::Failed(reason) => ("FAIL", reason),
            Outcome::Skipped(reason) => ("skip", reason),
        };
        eprintln!("{mark} {} {}: {detail}", self.series, check.label());
        let passed = matches!(outcome, Outcome::Passed(_));
        self.checks.push((check, outcome));
        passed
    }

    /// Marks all checks that have not run as skipped.
    pub fn skip_remaining(&mut self, reason: &str) {
        for (check, _) in Check::ALL {
            if self.outcome(check).is_none() {
                self.checks.push((check, Outcome::Skipped(reason.to_owned())));
            }
        }
    }

    pub fn has_failed(&self) -> bool {
        self.checks.iter().any(|(_, outcome)| matches!(outcome, Outcome::Failed(_)))
    }

    fn outcome(&self, check: Check) -> Option<&Outcome> {
        self.checks.iter().find(|(recorded, _)| *recorded == check).map(|(_, outcome)| outcome)
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Table {
    pub kernels: Vec<Row>,
    pub summary: Summary,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Number of kernels on which at least one check ran.
    pub kernels: usize,
    pub passed: usize,
    pub failed: usize,
    pub skipped: usize,
}

impl Summary {
    /// Returns whether at least one check passed, and none failed.
    pub const fn is_success(&self) -> bool {
        self.failed == 0 && self.passed > 0
    }
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kernels, passed, failed, skipped } = self;
        write!(f, "kernels {kernels}, checks {passed} passed, {failed} failed, {skipped} skipped")
    }
}

impl Table {
    pub fn new(kernels: Vec<Row>) -> Self {
        let mut summary = Summary::default();
        for row in &kernels {
            let before = summary.passed + summary.failed;
            for (_, outcome) in &row.checks {
                match outcome {
                    Outcome::Passed(_) => summary.passed += 1,
                    Outcome::Failed(_) => summary.failed += 1,
                    Outcome::Skipped(_) => summary.skipped += 1,
                }
            }
            summary.kernels += usize::from(summary.passed + summary.failed > before);
        }
        Self { kernels, summary }
    }

    /// Formats the table with a column for each kernel and a line for each check, which is narrower than the
    /// transpose.
    pub fn markdown(&self) -> String {
        let mut text = String::from("| check |");
        for row in &self.kernels {
            let release = if row.release.is_empty() { "did not run" } else { &row.release };
            let _ = write!(text, " {} ({release}) |", row.series);
        }
        text += "\n|---|";
        text += &"---|".repeat(self.kernels.len());
        for (check, label) in Check::ALL {
            let _ = write!(text, "\n| {label} |");
            for row in &self.kernels {
                let _ = write!(text, " {} |", row.outcome(check).map_or_default(cell));
            }
        }
        text + "\n"
    }

    pub fn json(&self) -> Result<String> {
        serde_json::to_string_pretty(self).map_err(Error::from)
    }
}

/// Maximum length of a cell, in characters. The log and the JSON have the full text.
const CELL_MAX: usize = 200;

/// Formats an outcome as a table cell, without the `|` and newlines that would end it.
fn cell(outcome: &Outcome) -> String {
    let text = match outcome {
        Outcome::Passed(detail) if detail.is_empty() => "yes".to_owned(),
        Outcome::Passed(detail) => detail.clone(),
        Outcome::Failed(reason) => format!("**FAILED**: {reason}"),
        Outcome::Skipped(reason) => format!("skipped: {reason}"),
    };
    let text = text.replace('|', "/").replace('\n', " ");
    if text.chars().count() <= CELL_MAX {
        return text;
    }
    text.chars().take(CELL_MAX).chain("...".chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::{Check, Row, Table};

    #[test]
    fn a_table_counts_and_shows_its_results() {
        let mut old = Row::new("5.10");
        old.release = "5.10.0-46-amd64".to_owned();
        assert!(old.run(Check::Boot, || Ok("5.1 s".to_owned())));
        assert!(!old.run(Check::Load, || anyhow::bail!("refused | by\nthe verifier")));
        old.skip_remaining("after the failure");
        let mut absent = Row::new("6.1");
        absent.skip_remaining("no network");
        let table = Table::new(vec![old, absent]);
        let summary = table.summary;
        assert_eq!(summary.to_string(), "kernels 1, checks 1 passed, 1 failed, 78 skipped");
        assert!(!summary.is_success());
        assert!(!Table::new(vec![Row::new("6.1")]).summary.is_success(), "nothing ran");
        let text = table.markdown();
        assert!(
            text.starts_with("| check | 5.10 (5.10.0-46-amd64) | 6.1 (did not run) |\n|---|---|---|\n"),
            "{text}"
        );
        assert!(
            text.contains("| object loads | **FAILED**: refused / by the verifier | skipped: no network |"),
            "{text}"
        );
        assert_eq!(text.lines().count(), 2 + Check::ALL.len());
        assert!(table.json().unwrap().contains("\"passed\": 1"));
    }
}
