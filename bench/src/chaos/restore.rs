//! Runs the rounds in which one node gets old data, from a backup or from a snapshot of its volume, and plays
//! the operator who then chooses between the two copies.
//!
//! An acknowledged row may disappear only because the operator has decided so: by following all steps of
//! "Restore a backup", or with `xbeat resync`. The pair must then have exactly the rows of the chosen copy.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::NODES;
use agent_tests::lab::postgresql::GROUP;
use agent_tests::lab::replicated::{Kind, archive};
use anyhow::{Context as _, Result, ensure};
use test_support::rng::Rng;

use super::monitor::OPERATOR_CALLS;
use super::{Chaos, HEAL_TIMEOUT, POLL, backup};

/// Time for which the pair takes writes in sync after a copy was made. A revert by less than 3 s may go
/// unnoticed.
const AGE_MIN: Duration = Duration::from_secs(6);
/// Time that the operator takes to answer, during which both copies must stay as they are.
const ANSWER_DELAY: Duration = Duration::from_secs(15);
/// Time for which a reverted node is the only data node. It would be promoted well within it.
const HEAD_START: Duration = Duration::from_secs(12);
/// Probabilities per mille: that a restore uses a backup of the same round, not one from before other faults,
/// and that the operator chooses the reverted node instead of waiting for the intact one.
const FRESH_BACKUP_SHARE: u64 = 300;
const IMPATIENT_SHARE: u64 = 250;
const EVEN: u64 = 500;

pub(super) type Rows = BTreeSet<i64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Restore {
    /// "Restore a backup" of the manual
    Backup,
    /// Both data nodes lose power, the replica's volume is reverted, and that node boots first; not for Redis
    RevertReplica,
    /// "Restore a backup" without step 3, so that the other node keeps its data; not for Redis
    BackupOnly,
    /// A point-in-time recovery as in the manual; PostgreSQL only
    Pitr,
    /// Like revert-replica, with the primary's volume
    RevertPrimary,
    /// A point-in-time recovery without step 3
    PitrOnly,
}

impl Restore {
    pub(super) fn applies_to(self, kind: Kind) -> bool {
        match self {
            Self::Backup => backup::is_supported(kind),
            Self::BackupOnly => backup::is_supported(kind) && kind != Kind::Redis,
            Self::Pitr | Self::PitrOnly => kind.is_postgresql(),
            Self::RevertReplica | Self::RevertPrimary => kind != Kind::Redis,
        }
    }
}

/// The two copies after one node has got old data.
struct Fork {
    /// The node with the old data.
    old_node: usize,
    old_rows: Rows,
    /// `None` after a power loss, which leaves the last commits in doubt.
    intact_rows: Option<Rows>,
    /// The first row number that clients have used since.
    next_number: i64,
}

/// The copy that the operator keeps.
enum Choice {
    Old,
    /// With the first row number that clients have used since the choice.
    Intact(i64),
}

impl Chaos {
    /// Runs one round and returns the holder afterwards.
    pub(super) fn restore_round(&mut self, restore: Restore, rng: &mut Rng) -> Result<usize> {
        self.prepare(&format!("{restore:?}"))?;
        let holder = self.heal(&[])?;
        self.check_calls();
        self.check_subscriber(holder)?;
        self.log(&format!("{restore:?}, while {} serves", NODES[holder]));
        *self.totals.restores.entry(restore).or_default() += 1;
        let (fork, choice) = match restore {
            Restore::Backup | Restore::BackupOnly | Restore::Pitr | Restore::PitrOnly => {
                self.restore_backup(restore, holder, rng)?
            }
            Restore::RevertReplica => self.revert_volume(holder, 1 - holder, rng)?,
            Restore::RevertPrimary => self.revert_volume(holder, holder, rng)?,
        };
        let choice = match choice {
            None if self.heal_unless_called(&[], ANSWER_DELAY)?.is_none() => Some(self.choose(&fork, rng)?),
            choice => choice,
        };
        let holder = self.heal(&[])?;
        self.clients.drain()?;
        match (&choice, &fork.intact_rows) {
            (Some(Choice::Old), _) => self.expect_rows(holder, &fork.old_rows, fork.next_number)?,
            (Some(Choice::Intact(next_number)), Some(rows)) => {
                self.expect_rows(holder, rows, *next_number)?
            }
            (Some(Choice::Intact(_)), None) | (None, _) => {}
        }
        self.quiesce(holder)?;
        // An archive recovery starts a timeline that the archive does not have yet, so the archive stays valid.
        let is_archive_valid = match restore {
            Restore::Pitr | Restore::PitrOnly => matches!(choice, Some(Choice::Old)),
            Restore::RevertReplica | Restore::RevertPrimary => choice.is_none(),
            Restore::Backup | Restore::BackupOnly => false,
        };
        if is_archive_valid {
            self.check_archive(holder)?;
        } else {
            self.clear_archive(holder)?;
            self.take_backup(holder)?;
        }
        self.pair.wait("the call for an operator to end", || Ok(self.callers().is_empty()))?;
        self.calls_checked_ns = clock::now_ns();
        self.resubscribe(holder)?;
        self.clients.set_paused(false);
        Ok(holder)
    }

    /// Follows "Restore a backup". With step 3, the operator has chosen the old data.
    fn restore_backup(
        &mut self,
        restore: Restore,
        holder: usize,
        rng: &mut Rng,
    ) -> Result<(Fork, Option<Choice>)> {
        let is_pitr = matches!(restore, Restore::Pitr | Restore::PitrOnly);
        let has_step_3 = matches!(restore, Restore::Backup | Restore::Pitr);
        let target = format!("round{}", self.totals.rounds);
        let present_rows = self.quiesce(holder)?;
        self.check_archive(holder)?;
        if rng.chance(FRESH_BACKUP_SHARE) {
            self.take_backup(holder)?;
        }
        if is_pitr {
            self.pair.admin(holder, &format!("SELECT pg_create_restore_point('{target}')"))?;
        }
        let old_rows = if is_pitr { present_rows } else { self.backup_rows.clone() };
        self.write_in_sync(holder)?;
        let intact_rows = Some(self.quiesce(holder)?);
        if is_pitr {
            archive::catch_up(&self.pair, holder)?;
        }

        let unit = self.pair.kind.unit();
        self.pair.sh(holder, "xbeat maintenance on")?;
        self.pair.wait("maintenance mode", || Ok(self.pair.status(1 - holder)["maintenance"] == true))?;
        let first = rng.below(2) as usize;
        for node in [first, 1 - first] {
            self.pair.sh(node, &format!("systemctl stop {unit}"))?;
        }
        backup::remove_data(&self.pair, holder)?;
        if is_pitr {
            self.pair.sh(holder, &backup::recovery_script(self.pair.kind, &target))?;
        } else {
            self.clear_archive(holder)?;
            self.pair.sh(holder, &backup::restore_script(self.pair.kind))?;
        }
        self.pair.sh(holder, &format!("systemctl start {unit}"))?;
        if is_pitr {
            self.pair.wait("the end of the recovery", || {
                Ok(self.pair.admin(holder, "SELECT pg_is_in_recovery()").is_ok_and(|answer| answer == "f"))
            })?;
            // Clones would inherit it, and later read the archive of another history.
            self.pair.admin(holder, "ALTER SYSTEM RESET restore_command")?;
        }
        let found =
            clock::wait_every(POLL, "the restored server", HEAL_TIMEOUT, || Ok(self.rows(holder).ok()))?;
        ensure!(found == old_rows, "the restored server {}", describe_difference(&found, &old_rows));
        if has_step_3 {
            backup::remove_data(&self.pair, 1 - holder)?;
        }
        self.pair.sh(holder, "xbeat maintenance off")?;
        let fork = Fork { old_node: holder, old_rows, intact_rows, next_number: self.clients.next_number() };
        self.clients.set_paused(false);
        Ok((fork, has_step_3.then_some(Choice::Old)))
    }

    /// Reverts the data volume of `node` while both data nodes are off, and boots that node first.
    fn revert_volume(&mut self, holder: usize, node: usize, rng: &mut Rng) -> Result<(Fork, Option<Choice>)> {
        let volume = self.pair.kind.volume();
        let old_rows = self.quiesce(holder)?;
        self.pair.machines.volume(node, volume)?.snapshot(self.pair.machines.get(node)?)?;
        self.write_in_sync(holder)?;
        // Cutting the power takes a moment, during which the primary must not drop its replica.
        self.pair.machines.get(holder)?.freeze(true)?;
        self.pair.machines.cut_power(1 - holder)?;
        self.pair.machines.cut_power(holder)?;
        let fork =
            Fork { old_node: node, old_rows, intact_rows: None, next_number: self.clients.next_number() };
        self.pair.machines.revert_volume(node, volume)?;
        self.pair.boot(node)?;
        self.monitor.attach(&self.pair)?;
        clock::pause(HEAD_START)?;
        let is_impatient = rng.chance(IMPATIENT_SHARE) && !self.callers().is_empty();
        if is_impatient {
            self.resync_from(node, rng)?;
        }
        self.pair.boot(1 - node)?;
        self.monitor.attach(&self.pair)?;
        Ok((fork, is_impatient.then_some(Choice::Old)))
    }

    /// Answers a call for an operator with either copy, after checking that the intact one is untouched.
    fn choose(&mut self, fork: &Fork, rng: &mut Rng) -> Result<Choice> {
        let intact_node = 1 - fork.old_node;
        let found = self.rows(intact_node).ok();
        if let (Some(found), Some(expected)) = (&found, &fork.intact_rows)
            && found != expected
        {
            let difference = describe_difference(found, expected);
            self.record_violation(&format!(
                "before the operator has chosen, {} {difference}",
                NODES[intact_node]
            ));
        }
        // If its server is stopped, only choosing the intact copy can show its rows.
        if rng.chance(EVEN) && found.is_some() {
            self.resync_from(fork.old_node, rng)?;
            return Ok(Choice::Old);
        }
        self.resync_from(intact_node, rng).map(Choice::Intact)
    }

    /// Makes the data of `node` the group's. Returns the first row number that clients use afterwards.
    fn resync_from(&mut self, node: usize, rng: &mut Rng) -> Result<i64> {
        self.clients.drain()?;
        let callers = self.callers();
        let caller =
            *callers.get(rng.below(callers.len() as u64) as usize).context("no node calls any more")?;
        let command = format!("xbeat resync {GROUP} --from {} --yes", NODES[node]);
        self.log(&format!("{}# {command}", NODES[caller]));
        self.totals.choices += 1;
        self.pair.sh(caller, &command)?;
        self.pair.wait("the chosen node to serve", || Ok(self.pair.holder() == Some(node)))?;
        let next_number = self.clients.next_number();
        self.clients.set_paused(false);
        Ok(next_number)
    }

    /// Returns the nodes whose status asks for an operator's choice.
    fn callers(&self) -> Vec<usize> {
        (0..NODES.len())
            .filter(|node| OPERATOR_CALLS.iter().any(|code| self.pair.reports(*node, code)))
            .collect()
    }

    /// Resumes the clients, and returns once the pair has been in sync for [`AGE_MIN`].
    fn write_in_sync(&self, holder: usize) -> Result<()> {
        self.clients.set_paused(false);
        self.clients.wait_for_commit(&self.pair)?;
        let mut since_ns = clock::now_ns();
        self.pair.wait("writes with a replica in sync", || {
            if self.pair.holder_if_healthy() != Some(holder) {
                since_ns = clock::now_ns();
            }
            Ok(clock::now_ns() >= since_ns + clock::ns(AGE_MIN))
        })
    }

    /// Checks that the rows before `next_number` are exactly `expected`. Later checks start from these.
    fn expect_rows(&mut self, holder: usize, expected: &Rows, next_number: i64) -> Result<()> {
        let found: Rows = self.rows(holder)?.range(..next_number).copied().collect();
        if found != *expected {
            let difference = describe_difference(&found, expected);
            self.record_violation(&format!("compared with the chosen copy, the primary {difference}"));
        }
        self.checked = (next_number, found.len() as u64);
        Ok(())
    }
}

fn describe_difference(found: &Rows, expected: &Rows) -> String {
    let (missing, extra) = (expected.difference(found).count(), found.difference(expected).count());
    format!("lacks {missing} of {} rows, and has {extra} others", expected.len())
}
