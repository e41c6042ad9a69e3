//! `cargo xtask chaos`: injects rounds of random, overlapping faults into a replicated database with a
//! witness, and checks the result from the clients' side.
//!
//! After each round the faults end, and the pair must recover by itself. Then no row that the database
//! guarantees may be missing, both servers must have the same checksum, and no node may have falsely reported
//! "all is well" for more than 5 s, or called for an operator.
//!
//! Some rounds restore old data instead: see `restore`. PostgreSQL also archives its WAL, and a base backup
//! plus the archive must restore the primary's rows on another host, unless xbeat has demanded a new backup.

mod backup;
mod fault;
mod monitor;
mod restore;
mod subscription;

use std::collections::BTreeMap;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::postgresql::{self, ADDRESS, TABLE};
use agent_tests::lab::replicated::archive::{self, RestoreHost, Verdict};
use agent_tests::lab::replicated::{self, Clients, Pair, Version};
use agent_tests::lab::shared_directory::SharedDirectory;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use serde_json::Value;
use test_support::rng::Rng;

use self::fault::{Fault, Injector, Kind};
use self::monitor::{Monitor, Transition};
use self::restore::{Restore, Rows};
use self::subscription::Subscription;
use crate::report::{Report, Summary, rounded};

/// The ballast is written, and later overwritten, in slices. One spans several WAL segments, and mostly two relay logs of MariaDB.
const SLICES: u32 = 6;
const SLICE_MEGABYTES: u32 = 50;
/// Long enough for a clone after two failed rewinds.
const HEAL_TIMEOUT: Duration = Duration::from_secs(240);
/// Time after which a call for an operator is not expected to end by itself.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);
const FALSE_HEALTHY_MAX: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(5);
const POLL: Duration = Duration::from_millis(200);
/// Time for the status to clear between two rounds.
const QUIET_MAX: Duration = Duration::from_secs(5);
/// Lines of each node's log that are shown with a violation.
const LOG_LINES: usize = 150;
/// The default of `--restore-percent`.
const RESTORE_PERCENT: u64 = 15;
/// Rounds between two checks of the WAL archive.
const ARCHIVE_CHECK_ROUNDS: usize = 5;
/// Rounds after which a check is followed by a new backup, which limits the WAL that the next one replays.
const BACKUP_ROUNDS: usize = 20;

/// Inject random faults into a database pair, and check it from the clients' side
#[derive(clap::Args)]
pub struct Args {
    /// Seed of the generator that draws the faults
    #[arg(long, value_name = "S", default_value_t = 1)]
    seed: u64,
    /// Duration of the run
    #[arg(long, value_name = "M", default_value_t = 10.0)]
    minutes: f64,
    #[arg(long, value_enum, value_name = "D", default_value_t = Database::Postgresql)]
    database: Database,
    /// Put the nodes in separate racks with BIRD routers, and announce the virtual IP with BGP; PostgreSQL only
    #[arg(long)]
    routed: bool,
    /// Only faults of these kinds
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    only: Vec<Kind>,
    /// Share of the rounds that restore old data [default: 15, or 0 with --only]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u64).range(..=100))]
    restore_percent: Option<u64>,
    /// Only restores of these kinds, which take turns
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    restores: Vec<Restore>,
    /// Skip the faults that the seed draws before this round, not counting restores
    #[arg(long, value_name = "N", default_value_t = 1)]
    first_round: usize,
    /// Continue after a violation, as long as the pair recovers
    #[arg(long)]
    keep_going: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Database {
    /// 15
    Postgresql,
    /// 17, with a logical subscriber and a slow archive
    Postgresql17,
    Redis,
    /// 10.11
    Mariadb,
    /// 11.8
    Mariadb11,
    /// 8.4
    Mysql,
}

impl From<Database> for replicated::Kind {
    fn from(database: Database) -> Self {
        match database {
            Database::Postgresql => Self::POSTGRESQL,
            Database::Postgresql17 => Self::Postgresql(Version::V17),
            Database::Redis => Self::Redis,
            Database::Mariadb => Self::Mariadb(Server::Mariadb),
            Database::Mariadb11 => Self::Mariadb(Server::Mariadb11),
            Database::Mysql => Self::Mariadb(Server::Mysql("8.4")),
        }
    }
}

#[derive(Default)]
struct Totals {
    rounds: usize,
    /// Rounds that began with "all is well" on every node.
    began_healthy: usize,
    faults: BTreeMap<Kind, usize>,
    restores: BTreeMap<Restore, usize>,
    /// Calls for an operator that `xbeat resync` has answered.
    choices: usize,
    archive_checks: usize,
    backups_demanded: usize,
    aimed: usize,
    promotions: usize,
    rewinds: usize,
    /// By the cause that xbeat logs, and the kind of round.
    clones: BTreeMap<(String, String), usize>,
    acknowledged: usize,
    read: usize,
    /// All lost rows, including those that the database does not guarantee.
    lost: usize,
    longest_false_healthy: Duration,
    /// In seconds, for each round.
    outages: Vec<f64>,
    heals: Vec<f64>,
}

/// A fault of the present round.
struct Scheduled {
    fault: Fault,
    begin_ns: u64,
    began_ns: Option<u64>,
    ended_ns: Option<u64>,
}

struct Chaos {
    clients: Clients,
    monitor: Monitor,
    injector: Injector,
    pair: Pair,
    /// Only for PostgreSQL.
    restore_host: Option<RestoreHost>,
    /// Only for PostgreSQL 17.
    subscription: Option<Subscription>,
    /// "faults", or the kind of restore.
    round_kind: String,
    /// The rows in the backup.
    backup_rows: Rows,
    /// The time from which a call for an operator is a violation that has not been recorded.
    calls_checked_ns: u64,
    totals: Totals,
    /// The first unchecked row number, and the number of rows before it.
    checked: (i64, u64),
    violations: Vec<String>,
}

pub fn run(args: &Args) -> Result<Report> {
    let kind = replicated::Kind::from(args.database);
    let has_subscriber = kind == replicated::Kind::Postgresql(Version::V17);
    ensure!(!args.routed || kind.is_postgresql(), "--routed needs --database postgresql");
    let restores = args.restores()?;
    let (shared, has_archive) = (SharedDirectory::new()?, kind.is_postgresql());
    let pair = Pair::start_with(kind, args.routed.then(postgresql::routing), |machines| {
        machines.share(&shared)?;
        if has_subscriber {
            archive::configure(machines, "wal_level = logical")?;
        }
        if has_archive { backup::enable_archive(machines, has_subscriber) } else { Ok(()) }
    })?;
    let mut holder = pair.wait_healthy(HEAL_TIMEOUT)?;
    (0..SLICES)
        .try_for_each(|slice| pair.admin(holder, &pair.kind.ballast(slice, SLICE_MEGABYTES, 0)).map(drop))?;
    if pair.kind == replicated::Kind::Redis {
        // A server that has run for a while has a snapshot.
        pair.sh(holder, "redis-cli save")?;
    }
    holder = pair.wait_healthy(HEAL_TIMEOUT)?;
    let subscription = has_subscriber.then(|| Subscription::start(&pair, holder, args.seed)).transpose()?;
    let (clients, monitor) = (Clients::start(&pair)?, Monitor::start()?);
    let mut chaos = Chaos {
        clients,
        monitor,
        injector: Injector::default(),
        pair,
        restore_host: has_archive.then(|| RestoreHost::boot(kind, &shared)).transpose()?,
        subscription,
        round_kind: String::new(),
        backup_rows: Rows::new(),
        calls_checked_ns: clock::now_ns(),
        totals: Totals::default(),
        checked: (0, 0),
        violations: Vec::new(),
    };
    chaos.clients.drain()?;
    chaos.take_backup(holder)?;
    chaos.clients.set_paused(false);
    let from_ns = clock::now_ns();
    if let Err(error) = chaos.run_rounds(args, &restores, holder) {
        chaos.record_violation(&format!("{error:#}"));
    }
    Ok(chaos.report(args, clock::ms_between(from_ns, clock::now_ns()) / 6e4))
}

impl Args {
    /// Returns the kinds of restores for this run.
    fn restores(&self) -> Result<Vec<Restore>> {
        let applies = |restore: &Restore| restore.applies_to(self.database.into());
        ensure!(self.restores.iter().all(applies), "--restores has a kind that {:?} lacks", self.database);
        let selected = if self.restores.is_empty() { Restore::value_variants() } else { &self.restores };
        Ok(selected.iter().copied().filter(applies).collect())
    }
}

impl Chaos {
    fn run_rounds(&mut self, args: &Args, restores: &[Restore], mut holder: usize) -> Result<()> {
        let kinds = if args.only.is_empty() { Kind::value_variants() } else { &args.only };
        let percent = args.restore_percent.unwrap_or(if args.only.is_empty() { RESTORE_PERCENT } else { 0 });
        // Restores have their own generator, so that a seed draws the same faults with and without them.
        let (mut rng, mut restore_rng) = (Rng::new(args.seed), Rng::new(!args.seed));
        let mut restores = restores.iter().cycle();
        (1..args.first_round).for_each(|_| drop(fault::draw(&mut rng, kinds, holder)));
        let from_ns = clock::now_ns();
        while clock::ms_between(from_ns, clock::now_ns()) < args.minutes * 6e4 {
            holder = if restore_rng.below(100) < percent {
                self.restore_round(*restores.next().context("no kind of restore")?, &mut restore_rng)?
            } else {
                self.round(&fault::draw(&mut rng, kinds, holder))?
            };
            if !args.keep_going && !self.violations.is_empty() {
                return Ok(());
            }
        }
        self.check_subscriber(holder)?;
        self.check_archive(holder)
    }

    /// Runs one round and returns the holder afterwards.
    fn round(&mut self, faults: &[Fault]) -> Result<usize> {
        self.prepare("faults")?;
        self.prepare_subscriber()?;
        let (runs, from_ns) = (self.redis_runs(), clock::now_ns());
        let scheduled = self.inject(faults, from_ns)?;
        let faults_ended_ns = clock::now_ns();
        let holder = self.heal(faults)?;
        let to_ns = clock::now_ns();
        self.totals.heals.push(clock::ms_between(faults_ended_ns, to_ns) / 1e3);
        self.check_status(&scheduled, from_ns, to_ns);

        self.clients.set_paused(true);
        let has_lost_both = runs.iter().zip(self.redis_runs()).all(|(before, after)| *before != after);
        self.check_rows(holder, faults, has_lost_both)?;
        self.compare_checksums();
        self.check_calls();
        if self.subscription.as_ref().is_some_and(Subscription::is_reading) {
            self.check_subscriber(holder)?;
        }
        if self.totals.rounds.is_multiple_of(ARCHIVE_CHECK_ROUNDS) {
            self.check_archive(holder)?;
        }
        if self.totals.rounds.is_multiple_of(BACKUP_ROUNDS) {
            self.take_backup(holder)?;
        }
        self.clients.set_paused(false);
        Ok(holder)
    }

    /// Pauses the clients of a healthy pair, and checks both servers. Returns their rows.
    fn quiesce(&mut self, holder: usize) -> Result<Rows> {
        self.clients.drain()?;
        self.check_rows(holder, &[], false)?;
        self.compare_checksums();
        self.rows(holder)
    }

    fn rows(&self, node: usize) -> Result<Rows> {
        Ok(self.pair.numbers(node, 0)?.0)
    }

    /// Replaces the backup, if the database has one. The clients must be paused.
    fn take_backup(&mut self, holder: usize) -> Result<()> {
        if !backup::is_supported(self.pair.kind) {
            return Ok(());
        }
        self.clients.drain()?;
        backup::take(&self.pair, holder)?;
        self.backup_rows = self.rows(holder)?;
        self.pair.wait("the backup to end the demand for one", || {
            Ok(!archive::is_backup_needed(&self.pair, holder))
        })
    }

    fn clear_archive(&self, node: usize) -> Result<()> {
        if self.restore_host.is_some() { backup::clear_archive(&self.pair, node) } else { Ok(()) }
    }

    /// Checks that the backup and the WAL archive, if there is one, restore the primary's rows. Leaves the
    /// clients paused.
    fn check_archive(&mut self, holder: usize) -> Result<()> {
        let Some(host) = &self.restore_host else { return Ok(()) };
        self.clients.drain()?;
        match host.verify(
            &self.pair,
            holder,
            &backup::recovery_script(self.pair.kind, ""),
            &[TABLE, "ballast"],
        )? {
            Verdict::Complete => {
                self.log("the archive is complete");
                self.totals.archive_checks += 1;
                return Ok(());
            }
            Verdict::BackupNeeded => {
                self.log("xbeat demands a new backup");
                self.totals.backups_demanded += 1;
            }
            Verdict::Broken(error) => {
                self.record_violation(&format!(
                    "the backup and the archive do not restore the primary: {error}"
                ));
            }
        }
        self.take_backup(holder)
    }

    fn check_calls(&mut self) {
        let from_ns = std::mem::replace(&mut self.calls_checked_ns, clock::now_ns());
        if let Some((node, message)) = self.monitor.call_since(from_ns) {
            self.record_violation(&format!(
                "{} called for an operator without a restore: {message}",
                NODES[node]
            ));
        }
    }

    /// Clears the failure counts of the previous round, which would keep every node from reporting "all is
    /// well".
    fn prepare(&mut self, round_kind: &str) -> Result<()> {
        self.monitor.attach(&self.pair)?;
        for node in SERVERS {
            self.pair.machines.get(node)?.run(&["xbeat", "cleanup", "db"])?;
            // The disks are in memory, where deleted files would take 12 GB within an hour.
            self.pair.sh(node, &format!("fstrim {}", self.pair.kind.volume()))?;
        }
        self.clients.wait_for_commit(&self.pair)?;
        let is_healthy = clock::wait_every(POLL, "all to be well", QUIET_MAX, || {
            Ok(self.monitor.are_all_healthy().then_some(()))
        });
        self.totals.rounds += 1;
        self.totals.began_healthy += usize::from(is_healthy.is_ok());
        self.take_transitions();
        round_kind.clone_into(&mut self.round_kind);
        Ok(())
    }

    /// Counts the promotions and resyncs that have begun, and returns the node of the last.
    fn take_transitions(&mut self) -> Option<usize> {
        let mut last = None;
        for (node, transition) in self.monitor.transitions.try_iter() {
            match transition {
                Transition::Promotion => self.totals.promotions += 1,
                Transition::Rewind => self.totals.rewinds += 1,
                Transition::Clone(cause) => {
                    self.log(&format!("{} is cloned: {cause}", NODES[node]));
                    *self.totals.clones.entry((cause, self.round_kind.clone())).or_default() += 1;
                }
            }
            last = Some(node);
        }
        last
    }

    fn inject(&mut self, faults: &[Fault], from_ns: u64) -> Result<Vec<Scheduled>> {
        let schedule = faults.iter().map(|fault| Scheduled {
            fault: *fault,
            begin_ns: from_ns + clock::ns(fault.after),
            began_ns: None,
            ended_ns: None,
        });
        let mut schedule: Vec<Scheduled> = schedule.collect();
        while schedule.iter().any(|entry| entry.ended_ns.is_none()) {
            clock::pause(TICK)?;
            let waiting =
                schedule.iter_mut().find(|entry| entry.fault.aim.is_some() && entry.began_ns.is_none());
            if let (Some(_), Some(entry)) = (self.take_transitions(), waiting) {
                entry.begin_ns = clock::now_ns() + clock::ns(entry.fault.aim.take().unwrap_or_default());
                self.totals.aimed += 1;
            }
            for entry in &mut schedule {
                let (fault, now_ns) = (&entry.fault, clock::now_ns());
                match (entry.began_ns, entry.ended_ns) {
                    (None, _) if now_ns >= entry.begin_ns => {
                        self.log(&format!(
                            "{:?} on {} for {:.1?}",
                            fault.kind, NODES[fault.node], fault.duration
                        ));
                        self.injector.begin(&mut self.pair, fault)?;
                        *self.totals.faults.entry(fault.kind).or_default() += 1;
                        entry.began_ns = Some(clock::now_ns());
                    }
                    (Some(began_ns), None) if now_ns >= began_ns + clock::ns(fault.duration) => {
                        entry.ended_ns = Some(now_ns);
                        self.injector.end(&mut self.pair, fault)?;
                        self.monitor.attach(&self.pair)?;
                    }
                    _ => {}
                }
            }
        }
        Ok(schedule)
    }

    /// Waits until the pair is healthy and accepts writes. Returns the holder.
    fn heal(&mut self, faults: &[Fault]) -> Result<usize> {
        self.heal_unless_called(faults, CALL_TIMEOUT)?.context("the pair waits for an operator")
    }

    /// Like [`Chaos::heal`], but returns `None` once a call for an operator has lasted for `call_timeout`.
    fn heal_unless_called(&mut self, faults: &[Fault], call_timeout: Duration) -> Result<Option<usize>> {
        self.injector.revert_all(&self.pair, faults)?;
        let had_maintenance = faults.iter().any(|fault| fault.kind == Kind::Maintenance);
        let mut healthy_since = None;
        let mut called_since_ns = None;
        clock::wait_every(POLL, "the pair to heal", HEAL_TIMEOUT, || {
            let is_idle = self.injector.is_idle();
            if is_idle
                && had_maintenance
                && (0..NODES.len()).any(|node| self.pair.status(node)["maintenance"] == true)
            {
                self.pair.machines.get(0)?.run(&["xbeat", "maintenance", "off"])?;
            }
            let is_called = self.monitor.is_called();
            called_since_ns = is_called.then(|| called_since_ns.unwrap_or_else(clock::now_ns));
            if let Some(since_ns) = called_since_ns {
                healthy_since = None;
                return Ok((clock::now_ns() >= since_ns + clock::ns(call_timeout)).then_some(None));
            }
            // The status may predate a fault, so the pair must stay healthy over several commits.
            let (holder, now_ns) = (self.pair.holder_if_healthy().filter(|_| is_idle), clock::now_ns());
            healthy_since = holder.map(|holder| {
                healthy_since.filter(|(known, _)| *known == holder).unwrap_or((holder, now_ns))
            });
            Ok(healthy_since
                .filter(|(_, since_ns)| self.clients.gaps(*since_ns, now_ns).len() > 10)
                .map(|(holder, _)| Some(holder)))
        })
    }

    fn check_status(&mut self, schedule: &[Scheduled], from_ns: u64, to_ns: u64) {
        let gaps = self.clients.gaps(from_ns, to_ns);
        self.totals.outages.push(
            gaps.iter().map(|(from_ns, to_ns)| clock::ms_between(*from_ns, *to_ns) / 1e3).fold(0.0, f64::max),
        );
        let mut unhealthy: Vec<((u64, u64), String)> =
            gaps.into_iter().map(|gap| (gap, "no new connection could commit".to_owned())).collect();
        // These faults remove redundancy, so the status must show them. A Redis primary needs no disk.
        // Another fault on the node may end this one early.
        for Scheduled { fault, began_ns, ended_ns, .. } in schedule {
            let is_hung = fault.kind == Kind::HangDisk && self.pair.kind != replicated::Kind::Redis;
            let overlapping = schedule.iter().filter(|other| {
                other.fault.node == fault.node
                    && [Kind::PowerLoss, Kind::HangDisk].contains(&other.fault.kind)
            });
            if (is_hung || fault.kind == Kind::PowerLoss) && overlapping.count() == 1 {
                unhealthy.extend(
                    began_ns
                        .zip(*ended_ns)
                        .map(|span| (span, format!("{} had the fault {:?}", NODES[fault.node], fault.kind))),
                );
            }
        }
        let worst =
            unhealthy.into_iter().map(|(span, cause)| (self.monitor.longest_healthy(span), cause)).max();
        let Some(((duration, node), cause)) = worst else { return };
        self.totals.longest_false_healthy = self.totals.longest_false_healthy.max(duration);
        if duration > FALSE_HEALTHY_MAX {
            self.record_violation(&format!(
                "{} reported \"all is well\" for {duration:.1?} while {cause}",
                NODES[node]
            ));
        }
    }

    /// Returns the run IDs of both servers of a Redis pair.
    fn redis_runs(&self) -> [Option<String>; 2] {
        SERVERS.map(|node| {
            (self.pair.kind == replicated::Kind::Redis)
                .then(|| self.pair.sh(node, "redis-cli info server | grep run_id").unwrap_or_default())
        })
    }

    /// Checks for lost rows. Redis guarantees only that a switchover loses nothing, and that a write survives
    /// if a server still has it in memory.
    fn check_rows(&mut self, holder: usize, faults: &[Fault], has_lost_both: bool) -> Result<()> {
        let (first, count_before) = self.checked;
        let next = self.clients.next_number();
        let (writes, reads) = self.clients.since(first);
        let (found, count) = self.pair.numbers(holder, first)?;
        let is_strict = self.pair.kind != replicated::Kind::Redis
            || !faults.iter().any(|fault| fault.kind.may_cause_failover());
        let missing: Vec<i64> = writes
            .keys()
            .chain(reads.iter().filter(|number| !writes.contains_key(number)))
            .copied()
            .filter(|number| !found.contains(number))
            .collect();
        let lost: Vec<&i64> = missing
            .iter()
            .filter(|number| is_strict || writes.get(number).is_some_and(|write| write.is_replicated))
            .collect();
        self.totals.acknowledged += writes.len();
        self.totals.read += reads.len();
        self.totals.lost += missing.len() + usize::try_from(count_before.saturating_sub(count))?;
        self.checked = (next, count + found.range(..next).count() as u64);
        if has_lost_both && !is_strict {
            return Ok(());
        }
        if let Some(number) = lost.first() {
            self.record_violation(&format!(
                "{} rows are lost that were acknowledged or read, the first is {number}",
                lost.len()
            ));
        }
        if count < count_before {
            self.record_violation(&format!("{} rows of earlier rounds are lost", count_before - count));
        }
        Ok(())
    }

    fn compare_checksums(&mut self) {
        let mut checksums = [String::new(), String::new()];
        // The replica may still be applying changes, and a server does not respond while it loads its data.
        let compared = clock::wait_every(POLL, "equal checksums", HEAL_TIMEOUT, || {
            checksums = SERVERS.map(|node| {
                self.pair.checksum(node).unwrap_or_else(|error| format!("{}: {error}", NODES[node]))
            });
            Ok((checksums[0] == checksums[1]).then_some(()))
        });
        if compared.is_err() {
            self.record_violation(&format!("the servers have different data: {checksums:?}"));
        }
    }

    fn log(&self, text: &str) {
        eprintln!("{} round {}: {text}", time_of_day(), self.totals.rounds);
    }

    fn record_violation(&mut self, what: &str) {
        let text = format!("round {}: {what}", self.totals.rounds);
        eprintln!("{} VIOLATION in {text}\n{}", time_of_day(), self.pair.describe(LOG_LINES));
        if let Some(fabric) = self.pair.machines.fabric() {
            fabric.print_logs(ADDRESS.into());
        }
        self.violations.push(text);
    }

    fn report(&mut self, args: &Args, minutes: f64) -> Report {
        self.take_transitions();
        let (mut report, totals) = (Report::new("chaos"), &self.totals);
        report.note(format!(
            "{:?}, {minutes:.1} minutes, seed {}, {} MB of data.",
            args.database,
            args.seed,
            SLICES * SLICE_MEGABYTES
        ));
        if args.routed {
            report.note("Each node is in its own rack, and BIRD routes the virtual IP.");
        }
        let rows: [(&str, Value); 16] = [
            ("rounds", totals.rounds.into()),
            ("of these, begun with \"all is well\" on every node", totals.began_healthy.into()),
            ("faults", totals.faults.values().sum::<usize>().into()),
            ("of these, aimed into a promotion or a resync", totals.aimed.into()),
            ("restores", totals.restores.values().sum::<usize>().into()),
            ("of these, ended by `xbeat resync`", totals.choices.into()),
            ("complete restores from the WAL archive", totals.archive_checks.into()),
            ("new backups demanded", totals.backups_demanded.into()),
            ("promotions", totals.promotions.into()),
            ("rewinds", totals.rewinds.into()),
            ("clones", totals.clones.values().sum::<usize>().into()),
            ("rows acknowledged", totals.acknowledged.into()),
            ("rows read", totals.read.into()),
            ("rows lost, guaranteed or not", totals.lost.into()),
            ("longest false \"all is well\", s", rounded(totals.longest_false_healthy.as_secs_f64(), 1)),
            ("violations", self.violations.len().into()),
        ];
        report.table("Totals", &["what", ""], rows.map(|(what, value)| vec![what.into(), value]).to_vec());
        let times = [
            ("longest time without a commit", &totals.outages),
            ("from the last fault until healthy", &totals.heals),
        ];
        let times = times.map(|(what, seconds)| {
            [what.into()].into_iter().chain(Summary::from_samples(seconds.iter().copied()).cells(1)).collect()
        });
        report.table("Seconds per round", &["what", "median", "p99", "max"], times.to_vec());
        report.table(
            "Faults",
            &["kind", "count"],
            totals
                .faults
                .iter()
                .map(|(kind, count)| vec![format!("{kind:?}").into(), (*count).into()])
                .collect(),
        );
        let restores =
            totals.restores.iter().map(|(kind, count)| vec![format!("{kind:?}").into(), (*count).into()]);
        report.table("Restores", &["kind", "count"], restores.collect());
        let clones = totals.clones.iter().map(|((cause, round), count)| {
            vec![cause.as_str().into(), round.as_str().into(), (*count).into()]
        });
        report.table("Clones", &["cause", "round", "count"], clones.collect());
        if let Some(subscription) = &self.subscription {
            subscription.report(&mut report);
        }
        report.failures = self.violations.clone();
        report
    }
}

/// Returns UTC as the machines' logs show it.
fn time_of_day() -> String {
    let millis = (clock::now_ns() + clock::realtime_offset_ns()) / 1_000_000 % 86_400_000;
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        millis / 3_600_000,
        millis / 60_000 % 60,
        millis / 1000 % 60,
        millis % 1000
    )
}
