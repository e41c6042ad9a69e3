//! Generates, injects and reverts the faults of a chaos run.

use std::process::{Child, Stdio};
use std::time::Duration;

use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::postgresql::USER;
use agent_tests::lab::replicated::{self, Pair, Partition};
use anyhow::Result;
use test_support::rng::Rng;

use super::{SLICE_MEGABYTES, SLICES};

const FAULTS_MAX: u64 = 4;
/// Faults on the holder that cause a promotion and usually a resync, the two transitions that later faults
/// target.
const TRIGGERS: [Kind; 3] = [Kind::PowerLoss, Kind::Isolate, Kind::Takeover];
const AIMED_MAX: usize = 2;
/// Probabilities per mille: that a round has targeted faults, that another first fault hits the holder, and
/// that a hung disk outlasts the stall timeout.
const AIMED_SHARE: u64 = 600;
const HOLDER_SHARE: u64 = 600;
const LONG_HANG_SHARE: u64 = 250;
const LONG_HANG: Duration = Duration::from_secs(40);
/// Upper bounds in milliseconds: a fault's start within its round, its delay after the targeted transition,
/// and its duration.
const START_MAX: u64 = 6000;
const AIM_DELAY_MAX: u64 = 300;
const DURATION_MAX: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Kind {
    /// The machine loses power, and with it all unsynced writes
    PowerLoss,
    KillAgent,
    StopAgent,
    KillExecutor,
    StopExecutor,
    KillServer,
    /// One backend of PostgreSQL; the whole server of the others
    KillBackend,
    /// SIGSTOP for the server's main process
    StopServer,
    Isolate,
    /// One node's packets do not reach another
    OneWay,
    /// Only the replication is cut
    CutReplication,
    HangDisk,
    FillDisk,
    /// A bulk write, which spans log files
    Burst,
    Takeover,
    RestartAgent,
    RestartServer,
    Reload,
    Maintenance,
}

impl Kind {
    const fn needs_server(self) -> bool {
        !matches!(
            self,
            Self::PowerLoss
                | Self::KillAgent
                | Self::StopAgent
                | Self::Isolate
                | Self::OneWay
                | Self::RestartAgent
                | Self::Reload
                | Self::Maintenance
        )
    }

    /// Returns whether the fault can stop a primary, or move its group, without a switchover.
    pub(super) const fn may_cause_failover(self) -> bool {
        !matches!(
            self,
            Self::KillExecutor
                | Self::CutReplication
                | Self::Burst
                | Self::Takeover
                | Self::RestartAgent
                | Self::Reload
                | Self::Maintenance
        )
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) node: usize,
    /// Start time within the round. A targeted fault starts earlier if a promotion or resync begins.
    pub(super) after: Duration,
    /// The delay after the start of a promotion or a resync.
    pub(super) aim: Option<Duration>,
    pub(super) duration: Duration,
    /// Random value from which the remaining parameters are derived.
    salt: u64,
}

/// Draws the faults of one round.
pub(super) fn draw(rng: &mut Rng, kinds: &[Kind], holder: usize) -> Vec<Fault> {
    let mut later: Vec<Fault> = (0..rng.below(FAULTS_MAX)).map(|_| draw_one(rng, kinds, holder)).collect();
    let triggers: Vec<Kind> = TRIGGERS.into_iter().filter(|kind| kinds.contains(kind)).collect();
    let is_aimed = !later.is_empty() && !triggers.is_empty() && rng.chance(AIMED_SHARE);
    let mut first = draw_one(rng, if is_aimed { &triggers } else { kinds }, holder);
    first.after = Duration::ZERO;
    if first.kind == Kind::Takeover {
        first.node = 1 - holder;
    } else if is_aimed || rng.chance(HOLDER_SHARE) {
        first.node = holder;
    }
    if is_aimed {
        for fault in later.iter_mut().take(AIMED_MAX) {
            fault.aim = Some(Duration::from_millis(rng.below(AIM_DELAY_MAX)));
            fault.after = first.duration + Duration::from_millis(START_MAX);
        }
    }
    [first].into_iter().chain(later).collect()
}

fn draw_one(rng: &mut Rng, kinds: &[Kind], holder: usize) -> Fault {
    let kind = kinds[rng.below(kinds.len() as u64) as usize];
    let nodes = if kind.needs_server() { SERVERS.len() } else { NODES.len() };
    let is_long = kind == Kind::HangDisk && rng.chance(LONG_HANG_SHARE);
    Fault {
        kind,
        node: if kind == Kind::Burst { holder } else { rng.below(nodes as u64) as usize },
        after: Duration::from_millis(rng.below(START_MAX)),
        aim: None,
        duration: if is_long { LONG_HANG } else { Duration::from_millis(rng.below(DURATION_MAX)) },
        salt: rng.next(),
    }
}

/// Applies faults to a pair. A fault on a machine that has no power does nothing.
#[derive(Default)]
pub(super) struct Injector {
    partitions: Vec<Partition>,
    /// Commands that run in the background. They may fail, or hang on a frozen disk.
    commands: Vec<Child>,
}

impl Injector {
    pub(super) fn begin(&mut self, pair: &mut Pair, fault: &Fault) -> Result<()> {
        let (node, unit) = (fault.node, pair.kind.unit());
        if let Some(partition) = partition(pair, fault) {
            self.partitions.push(partition);
            return pair.machines.partition(&self.partitions);
        }
        if !pair.machines.is_on(node) {
            return Ok(());
        }
        let script = match fault.kind {
            Kind::PowerLoss => return pair.machines.cut_power(node).map(drop),
            Kind::HangDisk => return pair.freeze_disk(node, true),
            Kind::Burst => {
                let statement =
                    pair.kind.ballast((fault.salt % u64::from(SLICES)) as u32, SLICE_MEGABYTES, fault.salt);
                let mut command = pair.kind.admin(&statement);
                if matches!(pair.kind, replicated::Kind::Mariadb(_)) {
                    // The node may be a replica by now, and root ignores `read_only`.
                    command.extend(["--user", USER]);
                }
                return self.spawn(pair, node, &command);
            }
            Kind::KillAgent => signal("KILL", "xbeat"),
            Kind::StopAgent => signal("STOP", "xbeat"),
            Kind::KillExecutor => signal("KILL", "xbeat-executor"),
            Kind::StopExecutor => signal("STOP", "xbeat-executor"),
            Kind::KillBackend if pair.kind.is_postgresql() => {
                "pkill -KILL -o -f 'postgres: .* (shop|xbeat|postgres) '".to_owned()
            }
            Kind::KillServer | Kind::KillBackend => format!("systemctl kill -s KILL {unit}"),
            Kind::StopServer => signal("STOP", unit),
            Kind::FillDisk => format!(
                "cd {}; fallocate -l $(df --output=avail -B1 . | tail -1) .filler; cat /dev/zero >>.filler",
                pair.kind.volume()
            ),
            Kind::Takeover => "xbeat takeover db".to_owned(),
            Kind::RestartAgent => "xbeat restart".to_owned(),
            // A Redis that cannot save ignores SIGTERM, and Debian's unit then waits for ever.
            Kind::RestartServer => format!(
                "timeout 20 systemctl restart {unit} || while [ $(systemctl show -P SubState {unit}) = stop-sigterm ]; do {}; sleep 5; done",
                signal("TERM", unit)
            ),
            Kind::Reload => "xbeat reload".to_owned(),
            Kind::Maintenance => "xbeat maintenance on".to_owned(),
            Kind::Isolate | Kind::OneWay | Kind::CutReplication => return Ok(()),
        };
        self.spawn(pair, node, &["sh", "-c", &script])
    }

    pub(super) fn end(&mut self, pair: &mut Pair, fault: &Fault) -> Result<()> {
        let node = fault.node;
        if let Some(partition) = partition(pair, fault) {
            self.partitions.retain(|active| *active != partition);
            return pair.machines.partition(&self.partitions);
        }
        if !pair.machines.is_on(node) {
            return if fault.kind == Kind::PowerLoss { pair.boot(node) } else { Ok(()) };
        }
        if fault.kind == Kind::HangDisk {
            return pair.freeze_disk(node, false);
        }
        undo(pair, fault.kind).map_or(Ok(()), |script| self.spawn(pair, node, &["sh", "-c", &script]))
    }

    /// Reverts the round's faults again, in case the first attempt came at a bad moment. Does not repair the
    /// pair.
    pub(super) fn revert_all(&mut self, pair: &Pair, faults: &[Fault]) -> Result<()> {
        for fault in faults {
            if let Some(script) = undo(pair, fault.kind).filter(|_| fault.kind != Kind::Maintenance) {
                pair.machines.get(fault.node)?.run(&["sh", "-c", &script])?;
            }
        }
        Ok(())
    }

    /// Returns whether all commands have ended.
    pub(super) fn is_idle(&mut self) -> bool {
        self.commands.retain_mut(|command| matches!(command.try_wait(), Ok(None)));
        self.commands.is_empty()
    }

    fn spawn(&mut self, pair: &Pair, node: usize, command: &[&str]) -> Result<()> {
        let mut command = pair.machines.get(node)?.command(command);
        self.commands.push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        Ok(())
    }
}

fn signal(name: &str, unit: &str) -> String {
    format!("systemctl kill --kill-whom=main -s {name} {unit}")
}

fn undo(pair: &Pair, kind: Kind) -> Option<String> {
    match kind {
        Kind::StopAgent => Some(signal("CONT", "xbeat")),
        Kind::StopExecutor => Some(signal("CONT", "xbeat-executor")),
        Kind::StopServer => Some(signal("CONT", pair.kind.unit())),
        // A clone into the same file system moves the file.
        Kind::FillDisk => Some(format!("find {} -maxdepth 2 -name .filler -delete", pair.kind.volume())),
        Kind::Maintenance => Some("xbeat maintenance off".to_owned()),
        Kind::PowerLoss
        | Kind::KillAgent
        | Kind::KillExecutor
        | Kind::KillServer
        | Kind::KillBackend
        | Kind::Isolate
        | Kind::OneWay
        | Kind::CutReplication
        | Kind::HangDisk
        | Kind::Burst
        | Kind::Takeover
        | Kind::RestartAgent
        | Kind::RestartServer
        | Kind::Reload => None,
    }
}

fn partition(pair: &Pair, fault: &Fault) -> Option<Partition> {
    let other = (fault.node + 1 + (fault.salt % 2) as usize) % NODES.len();
    let partitions = [
        (Kind::Isolate, Partition::Isolated(fault.node)),
        (Kind::OneWay, Partition::OneWay { from: fault.node, to: other }),
        (Kind::CutReplication, Partition::Replication(pair.kind.port())),
    ];
    partitions.into_iter().find(|(kind, _)| *kind == fault.kind).map(|(_, partition)| partition)
}
