//! Tests a PostgreSQL pair with a witness through crashes, switchovers and upgrades. The clients track which
//! rows were acknowledged.

use std::net::Ipv4Addr;
use std::time::Duration;

use agent_tests::lab::machines::NODES;
use agent_tests::lab::postgresql::privilege_separation::{CLONE, REWIND, RootSnapshot, SWITCHOVER};
use agent_tests::lab::postgresql::{
    ADDRESS, Databases, GROUP, Impostor, Settings, Writers, numbers, postmaster_pid, query,
};
use agent_tests::lab::upgrade::upgrade_binary;
use agent_tests::lab::{self, TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

/// A deadtime that tolerates the stalls of a busy machine.
const TOLERANT: Settings = Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 };
/// A restart of the server takes a second or two. xbeat waits 15 s before it starts one that was stopped
/// externally.
const RESTART_MAX: Duration = Duration::from_secs(10);

/// Starts clients of the virtual IP, at full speed for the first fault.
fn clients(pair: &Databases) -> Result<Writers> {
    let writers = Writers::start(pair.machines.client()?, ADDRESS)?;
    writers.speed_up()?;
    Ok(writers)
}

/// Checks that both nodes have the same rows, including all acknowledged ones.
fn expect_nothing_lost(pair: &Databases, writers: &Writers) -> Result<()> {
    writers.wait_written(TIMEOUT)?;
    let holder = pair.wait_healthy()?;
    let written = writers.count();
    let lost = writers.lost(|| numbers(pair.machines.get(holder)?))?;
    ensure!(written > 50, "only {written} rows were written");
    ensure!(lost.is_empty(), "{} of {written} rows are lost, the first is {:?}", lost.len(), lost[0]);
    let rows = numbers(pair.machines.get(holder)?)?;
    clock::wait_for("the replica to have the same rows", TIMEOUT, || {
        Ok(numbers(pair.machines.get(1 - holder)?)?.is_superset(&rows).then_some(()))
    })?;
    println!("{written} rows, none lost");
    Ok(())
}

/// Beta is the primary, and alpha its replica. Beta's server stops, and an impostor takes its port.
fn expect_an_impostor_learns_nothing(pair: &Databases) -> Result<()> {
    const CONNECT: &str =
        "runuser -u postgres -- psql 'host=10.77.0.2 user=xbeat dbname=postgres connect_timeout=2'";
    let is_demanded = || {
        let demand = "grep '^primary_conninfo.*10.77.0.2.*channel_binding=require' /etc/postgresql/*/main/conf.d/xbeat.conf";
        Ok(pair.machines.get(0)?.run(&["sh", "-c", demand])?.status.success().then_some(()))
    };
    clock::wait_for("alpha to require channel binding from beta", TIMEOUT, is_demanded)
        .with_context(|| pair.describe())?;
    // A replica connects only to a holder that is alive.
    pair.machines.get(1)?.exec(&["sh", "-ec", "xbeat maintenance on; systemctl stop postgresql@15-main"])?;
    let impostor = Impostor::start(pair.machines.host(1)?)?;
    clock::wait_for("alpha to connect to beta", TIMEOUT, || {
        Ok((impostor.received().connections > 10).then_some(()))
    })?;
    let received = impostor.received();
    ensure!(received.passwords.is_empty(), "{received:?}");
    // Positive control: a client without channel binding reveals the password.
    pair.machines.get(0)?.run(&["sh", "-c", CONNECT])?;
    ensure!(
        impostor.received().passwords.len() == 1,
        "the impostor cannot capture passwords: {:?}",
        impostor.received()
    );
    println!("{} connections to the impostor, no password leaked", received.connections);
    Ok(())
}

/// The archive hangs, on whichever node is the primary.
const ARCHIVE: &str = "cd /etc/postgresql/*/main/conf.d; echo \"archive_mode = on
archive_command = 'sleep 1000'\" >archive.conf";
/// A backup that takes minutes, and a program that gets the WAL and confirms nothing.
const ON_PRIMARY: &str = "\
rm -rf /tmp/backup /tmp/wal; mkdir -m 777 /tmp/wal
setsid runuser -u postgres -- pg_basebackup -D /tmp/backup -c fast --max-rate 100 >/dev/null 2>&1 &
setsid runuser -u postgres -- pg_receivewal -D /tmp/wal >/dev/null 2>&1 &
until pkill -STOP pg_receivewal; do sleep 0.1; done; sleep 0.5";
/// A long transaction that reads what the primary changes.
const ON_REPLICA: &str = "\
setsid runuser -u postgres -- psql -qc 'BEGIN ISOLATION LEVEL REPEATABLE READ' -c 'SELECT count(*) FROM written' -c 'SELECT pg_sleep(600)' >/dev/null 2>&1 &
sleep 0.5";

#[test]
fn a_switchover_is_not_blocked_by_queries_backups_archiving_or_subscribers() -> Result<()> {
    /// A server that waits for one of them needs 45 s.
    const MAX_DOWNTIME: Duration = Duration::from_secs(20);
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::single(TOLERANT, 2)?;
    for node in [0, 1] {
        pair.machines.get(node)?.exec(&["sh", "-ec", ARCHIVE])?;
    }
    pair.machines.get(0)?.exec(&["systemctl", "restart", "postgresql"])?;
    pair.join()?;
    pair.wait_healthy()?;
    let writers = clients(&pair)?;
    for node in [1, 0].into_iter().cycle().take(3 * lab::rounds()?) {
        pair.machines.get(1 - node)?.exec(&["sh", "-c", ON_PRIMARY])?;
        pair.machines.get(node)?.exec(&["sh", "-c", ON_REPLICA])?;
        writers.speed_up()?;
        let from_ns = clock::now_ns();
        pair.machines.get(node)?.exec(&["xbeat", "takeover", GROUP]).with_context(|| pair.describe())?;
        pair.wait_holder(node)?;
        writers.wait_written(TIMEOUT)?;
        let downtime = writers.longest_outage(from_ns);
        println!("moved to {}: down for {downtime:?}", NODES[node]);
        ensure!(downtime < MAX_DOWNTIME, "{}", pair.describe());
        expect_nothing_lost(&pair, &writers)?;
    }
    Ok(())
}

#[test]
fn a_switchover_loses_nothing_and_goes_only_to_an_in_sync_replica() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::pair(Settings { synchronous: false, ..TOLERANT })?;
    let writers = clients(&pair)?;
    for node in [1, 0] {
        writers.speed_up()?;
        let from_ns = clock::now_ns();
        pair.machines.get(node)?.exec(&["xbeat", "takeover", GROUP]).with_context(|| pair.describe())?;
        pair.wait_holder(node)?;
        writers.wait_written(TIMEOUT)?;
        println!("moved to {}: down for {:?}", NODES[node], writers.longest_outage(from_ns));
        expect_nothing_lost(&pair, &writers)?;
        // The old primary has sent all its WAL, so it becomes a replica without a rewind.
        let log = pair.machines.get(1 - node)?.exec(&["journalctl", "-q", "-u", "xbeat-executor"])?;
        ensure!(log.contains("is being demoted") && !log.contains("pg_rewind"), "{log}");
    }

    // Beta stops receiving WAL, and xbeat has not noticed yet.
    let [alpha, beta] = [pair.machines.get(0)?, pair.machines.get(1)?];
    let receiver = query(beta, "SELECT pid FROM pg_stat_wal_receiver")?;
    beta.exec(&["kill", "-STOP", &receiver])?;
    writers.speed_up()?;
    let (server, from_ns) = (postmaster_pid(alpha)?, clock::now_ns());
    let refused = beta.run(&["xbeat", "takeover", GROUP])?;
    let output = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success(), "the group moved to a stale replica");
    ensure!(output.contains("newest data"), "{output}");
    writers.wait_written(TIMEOUT)?;
    println!("refused: down for {:?}", writers.longest_outage(from_ns));
    ensure!(pair.holder()? == Some(0) && postmaster_pid(alpha)? == server, "{}", pair.describe());
    beta.exec(&["kill", "-CONT", &receiver])?;
    expect_nothing_lost(&pair, &writers)
}

/// The settings have a typo that goes unnoticed until the server dies.
#[test]
fn the_replica_takes_over_if_the_primary_server_cannot_restart() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let alpha = pair.machines.get(0)?;
    alpha.exec(&["sh", "-ec", "echo typo >>$(echo /etc/postgresql/*/main/postgresql.conf)"])?;
    let fault_ns = clock::now_ns();
    alpha.exec(&["kill", "-KILL", &postmaster_pid(alpha)?])?;
    pair.wait_holder(1)?;
    writers.wait_written(TIMEOUT)?;
    println!("the next row after {:?}", writers.longest_outage(fault_ns));
    alpha.exec(&["sh", "-ec", "sed -i '/^typo$/d' /etc/postgresql/*/main/postgresql.conf"])?;
    expect_nothing_lost(&pair, &writers)
}

/// The server answers every query, but no client can write.
#[test]
fn commits_blocked_on_a_nonexistent_replica_resume() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let alpha = pair.machines.get(0)?;
    let fault_ns = clock::now_ns();
    query(alpha, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'")?;
    query(alpha, "SELECT pg_reload_conf()")?;
    clock::wait_for("status to report the problem", TIMEOUT, || {
        Ok(alpha.exec(&["xbeat", "status"])?.contains("commits wait for a replica").then_some(()))
    })?;
    writers.wait_written(TIMEOUT)?;
    println!("the next row after {:?}", writers.longest_outage(fault_ns));
    expect_nothing_lost(&pair, &writers)
}

#[test]
fn commits_continue_without_the_replica_and_its_promotion_needs_force() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let lose_both = |pair: &mut Databases| -> Result<()> {
        let fault_ns = pair.machines.cut_power(1)?;
        writers.wait_written(TIMEOUT)?;
        println!("without the replica: commits waited for {:?}", writers.longest_outage(fault_ns));
        writers.speed_up()?;
        pair.machines.cut_power(0)?;
        pair.boot(1)?;
        clock::wait_for("beta to learn that it is out of sync", TIMEOUT, || {
            Ok((pair.group(1)?["state"].is_string() && pair.group(2)?["reserved"] == "alpha").then_some(()))
        })
        .with_context(|| pair.describe())?;
        clock::pause(Duration::from_secs(3))?;
        ensure!(pair.holder()?.is_none(), "beta serves stale data: {}", pair.describe());
        Ok(())
    };

    lose_both(&mut pair)?;
    pair.boot(0)?;
    pair.wait_holder(0)?;
    expect_nothing_lost(&pair, &writers)?;

    lose_both(&mut pair)?;
    pair.machines.get(1)?.exec(&["xbeat", "maintenance", "off", "--without", "alpha", "--powered-off"])?;
    pair.wait_holder(1)?;
    writers.wait_written(TIMEOUT)?;
    let lost = writers.lost(|| numbers(pair.machines.get(1)?))?;
    ensure!(!lost.is_empty(), "positive control: alpha wrote nothing alone");
    Ok(())
}

#[test]
fn an_in_sync_replica_takes_over_among_three_nodes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut three = Databases::start(TOLERANT, 3)?;
    let writers = clients(&three)?;
    let expect_all_rows = |three: &Databases, node: usize| -> Result<()> {
        three.wait_holder(node)?;
        writers.wait_written(TIMEOUT)?;
        let lost = writers.lost(|| numbers(three.machines.get(node)?))?;
        ensure!(lost.is_empty(), "{} of {} rows are lost", lost.len(), writers.count());
        Ok(())
    };
    let fault_ns = three.machines.cut_power(2)?;
    writers.wait_written(TIMEOUT)?;
    println!("without gamma: commits waited for {:?}", writers.longest_outage(fault_ns));
    writers.speed_up()?;
    three.machines.get(1)?.exec(&["xbeat", "takeover", GROUP]).with_context(|| three.describe())?;
    expect_all_rows(&three, 1)?;
    clock::wait_for("alpha to become a replica", TIMEOUT, || {
        let followed_by = three.group(1)?["databases"][0]["nodes"][0]["state"].clone();
        Ok((followed_by == "follows" && three.group(1)?["reserved"].is_null()).then_some(()))
    })
    .with_context(|| three.describe())?;

    // Beta dies. Gamma returns first, with the oldest rows, and its vote is for alpha.
    writers.speed_up()?;
    let fault_ns = three.machines.cut_power(1)?;
    three.boot(2)?;
    expect_all_rows(&three, 0)?;
    println!("beta died without a majority: down for {:?}", writers.longest_outage(fault_ns));
    three.boot(1)?;
    let holder = three.wait_healthy()?;
    ensure!(holder == 0, "the group moved: {}", three.describe());

    writers.speed_up()?;
    let fault_ns = three.machines.cut_power(0)?;
    writers.wait_written(TIMEOUT)?;
    println!("alpha died: down for {:?}", writers.longest_outage(fault_ns));
    let holder = three.holder()?.with_context(|| three.describe())?;
    expect_all_rows(&three, holder)?;
    three.boot(0)?;
    three.wait_healthy().map(drop)
}

#[test]
fn upgrades_cause_no_second_server_and_no_failover() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let epoch = pair.group(0)?["epoch"].clone();
    for node in [1, 0] {
        let machine = pair.machines.get(node)?;
        let server = postmaster_pid(machine)?;
        let from_ns = clock::now_ns();
        upgrade_binary(&machine.path("/usr/sbin/xbeat"))?;
        machine.exec(&["sh", "-ec", "xbeat restart; systemctl restart xbeat-executor"])?;
        pair.wait_healthy()?;
        let now = postmaster_pid(machine)?;
        ensure!(now == server, "PostgreSQL was restarted: {now}, not {server}\n{}", pair.describe());
        writers.wait_written(TIMEOUT)?;
        println!("{}: xbeat upgraded, commits waited for {:?}", NODES[node], writers.longest_outage(from_ns));

        machine.exec(&["sh", "-ec", PACK])?;
        let from_ns = clock::now_ns();
        machine.exec(&["dpkg", "--install", "/srv/postgresql.deb"])?;
        pair.wait_healthy()?;
        ensure!(postmaster_pid(machine)? != server, "the old version of PostgreSQL runs");
        writers.wait_written(TIMEOUT)?;
        let pause = writers.longest_outage(from_ns);
        println!("{}: PostgreSQL upgraded, commits waited for {pause:?}", NODES[node]);
        ensure!(pause < RESTART_MAX, "{}", pair.describe());

        // An operator restarts it before the new executor knows what runs.
        machine.exec(&["sh", "-ec", "systemctl restart xbeat-executor; systemctl restart 'postgresql@*'"])?;
        pair.wait_healthy()?;
    }
    ensure!(pair.group(0)?["epoch"] == epoch, "the group moved: {}", pair.describe());
    ensure!(query(pair.machines.get(1)?, "SELECT pg_is_in_recovery()")? == "t", "beta is a second primary");
    expect_nothing_lost(&pair, &writers)
}

#[test]
fn no_node_replicates_from_a_server_that_runs_without_xbeat() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let [alpha, beta] = [pair.machines.get(0)?, pair.machines.get(1)?];
    alpha.exec(&["sh", "-ec", LEAVE])?;
    pair.wait_holder(1)?;
    writers.wait_written(TIMEOUT)?;
    writers.speed_up()?;
    writers.wait_written(TIMEOUT)?;
    ensure!(query(alpha, "SELECT pg_is_in_recovery()")? == "f", "positive control: alpha is still a primary");

    beta.exec(&["systemctl", "stop", "xbeat"])?;
    clock::pause(Duration::from_secs(10))?;
    beta.exec(&["systemctl", "start", "xbeat"])?;
    pair.wait_holder(1)?;
    writers.wait_written(TIMEOUT)?;
    let lost = writers.lost(|| numbers(beta))?;
    ensure!(lost.is_empty(), "{} of {} rows are lost", lost.len(), writers.count());
    Ok(())
}

/// Covers failures while beta and alpha are cloned, and operator changes to the replica.
#[test]
fn an_interrupted_clone_completes_and_keeps_the_old_data_until_then() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Databases::single(Settings { synchronous: false, ..TOLERANT }, 2)?;
    let [alpha, beta] = [pair.machines.get(0)?, pair.machines.get(1)?];
    for machine in [alpha, beta] {
        machine.exec(&["install", "-d", "-o", "postgres", "/srv/space"])?;
    }
    query(alpha, "CREATE TABLESPACE space LOCATION '/srv/space'")?;
    query(alpha, "CREATE TABLE spacious TABLESPACE space AS SELECT generate_series(1, 1000) number")?;
    beta.exec(&["sh", "-ec", SMALL_DISK])?;
    let mut filler = beta.command(&["sh", "-c", FILL]).spawn()?;
    pair.join()?;
    clock::wait_for("beta to report that its disk is full", TIMEOUT, || {
        let problem = pair.group(1)?["databases"][0]["nodes"][1]["obstacle"].to_string();
        Ok(problem.contains("No space left").then_some(()))
    })
    .with_context(|| pair.describe())?;
    filler.wait()?;
    beta.exec(&["sh", "-c", "rm /var/lib/postgresql/*/filler*"])?;
    ensure!(pair.wait_healthy()? == 0, "beta serves");

    // Without its WAL, alpha cannot be rewound. Its executor is killed in the middle of the clone.
    pair.machines.cut_power(0)?;
    pair.wait_holder(1)?;
    pair.machines.boot(0)?;
    let alpha = pair.machines.get(0)?;
    alpha.exec(&["sh", "-c", "rm /var/lib/postgresql/*/main/pg_wal/0*"])?;
    let killer = alpha.command(&["sh", "-ec", KILL]).spawn()?;
    alpha.exec(&["systemctl", "start", "xbeat"])?;
    ensure!(pair.wait_healthy()? == 1, "alpha serves");
    ensure!(
        killer.wait_with_output()?.status.success(),
        "the old data was deleted before the clone completed"
    );
    let rows = query(alpha, "SELECT count(*) FROM spacious").with_context(|| pair.describe())?;
    ensure!(rows == "1000", "the clone lacks rows");
    // The replaced data is kept with its tablespace.
    alpha.exec(&[
        "sh",
        "-ec",
        "ls -d /srv/space/xbeat-a /var/lib/postgresql/*/main.xbeat-discarded/pg_tblspc/*/PG_*",
    ])?;
    a_replica_that_knows_no_primary_keeps_its_data(&pair)?;

    // An operator promotes alpha, too.
    let promoted = postmaster_pid(alpha)?;
    query(alpha, "SELECT pg_promote(false)")?;
    // xbeat may have stopped it by now.
    let diverged = query(alpha, "INSERT INTO spacious VALUES (-1)").is_ok();
    println!("alpha wrote a row of its own: {diverged}");
    // It is demoted, or taken for a diverged replica if xbeat observes it in the middle of the promotion.
    clock::wait_for("xbeat to stop it", TIMEOUT, || {
        Ok((!postmaster_pid(alpha).is_ok_and(|running| running == promoted)).then_some(()))
    })
    .with_context(|| pair.describe())?;
    clock::wait_for("alpha to replicate from beta again", TIMEOUT, || {
        // The command is refused unless the row was committed.
        alpha.run(&["xbeat", "resync", GROUP, "--from", "beta", "--yes"])?;
        let follows = query(alpha, "SELECT pg_is_in_recovery() AND min(number) = 1 FROM spacious");
        Ok(follows.is_ok_and(|follows| follows == "t").then_some(()))
    })
    .with_context(|| pair.describe())?;
    ensure!(pair.wait_healthy()? == 1, "{}", pair.describe());
    Ok(())
}

/// Until xbeat reports the setting, alpha receives nothing for longer than a diverged replica would. A rewind
/// or a clone would not help.
fn a_replica_that_knows_no_primary_keeps_its_data(pair: &Databases) -> Result<()> {
    let alpha = pair.machines.get(0)?;
    let change = |how: &str| {
        query(alpha, &format!("ALTER SYSTEM {how}"))?;
        query(alpha, "SELECT pg_reload_conf()")
    };
    let server = postmaster_pid(alpha)?;
    change("SET primary_conninfo = ''")?;
    clock::wait_for("alpha to report the setting", TIMEOUT, || {
        ensure!(postmaster_pid(alpha)? == server, "the server was restarted");
        Ok(pair.group(0)?["databases"].to_string().contains("RESET primary_conninfo").then_some(()))
    })
    .with_context(|| pair.describe())?;
    change("RESET primary_conninfo")?;
    ensure!(pair.wait_healthy()? == 1 && postmaster_pid(alpha)? == server, "{}", pair.describe());
    Ok(())
}

/// The database's user may put anything into the directories where xbeat works.
#[test]
fn the_database_user_gains_no_root_access_and_the_pair_keeps_working() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Databases::pair(TOLERANT)?;
    let writers = clients(&pair)?;
    let guard = RootSnapshot::new(pair.machines.get(0)?)?;

    // Without its WAL, alpha can only be cloned.
    pair.machines.cut_power(0)?;
    pair.wait_holder(1)?;
    writers.wait_written(TIMEOUT)?;
    pair.machines.boot(0)?;
    let alpha = pair.machines.get(0)?;
    alpha.exec(&["sh", "-c", "rm /var/lib/postgresql/*/main/pg_wal/0*"])?;
    RootSnapshot::plant(alpha, &CLONE)?;
    alpha.exec(&["systemctl", "start", "xbeat"])?;
    ensure!(pair.wait_healthy()? == 1, "alpha serves");
    clock::wait_for("the leftovers to be deleted", TIMEOUT, || {
        Ok(alpha.exec(&["sh", "-c", "! ls -d /var/lib/postgresql/*/main.* | grep -v discarded"]).ok())
    })?;
    guard.check(alpha, &CLONE)?;

    alpha.exec(&["xbeat", "takeover", GROUP]).with_context(|| pair.describe())?;
    pair.wait_holder(0)?;
    pair.wait_healthy()?;
    RootSnapshot::plant(alpha, &SWITCHOVER)?;
    pair.machines.get(1)?.exec(&["xbeat", "takeover", GROUP]).with_context(|| pair.describe())?;
    pair.wait_holder(1)?;
    pair.wait_healthy()?;
    guard.check(alpha, &SWITCHOVER)?;

    // An operator promotes alpha, too.
    RootSnapshot::plant(alpha, &REWIND)?;
    // Its answer does not wait for the promotion: xbeat stops the server as soon as it sees it.
    query(alpha, "SELECT pg_promote(false)")?;
    clock::wait_for("alpha to rewind", TIMEOUT, || {
        Ok(alpha.exec(&["sh", "-c", "journalctl -q -u xbeat-executor | grep 'output of pg_rewind for'"]).ok())
    })
    .with_context(|| pair.describe())?;
    ensure!(pair.wait_healthy()? == 1, "alpha serves");
    guard.check(alpha, &REWIND)?;
    expect_nothing_lost(&pair, &writers)
}

/// Stops all xbeat processes permanently, and leaves the services running.
const LEAVE: &str = "\
for unit in xbeat xbeat-executor; do
    mkdir -p /run/systemd/system/$unit.service.d
    printf '[Service]\\nRestart=no\\n' >/run/systemd/system/$unit.service.d/leave.conf
done
systemctl daemon-reload
systemctl kill -s KILL xbeat xbeat-executor";
/// It has just enough room for the data.
const SMALL_DISK: &str = "\
cd /var/lib/postgresql/*
mount -t tmpfs -o size=400m tmpfs $PWD
cd $PWD
mkdir main
fallocate -l 330M filler1";
/// Fills the disk during the clone.
const FILL: &str = "\
cd /var/lib/postgresql/*
until [ -e main.xbeat-copy ]; do sleep 0.01; done
cat /dev/zero >filler2";
/// Kills the executor during the clone. Fails if the old data is gone by then.
const KILL: &str = "\
cd /var/lib/postgresql/*
until copy=$(pgrep -x pg_basebackup); do sleep 0.01; done
kill -STOP $copy
test -e main/global/pg_control
kill -KILL $(systemctl show --value -p MainPID xbeat-executor)";
/// Makes the next version of PostgreSQL's package: the files are those of the installed one.
const PACK: &str = "\
package=$(dpkg-query -W -f '${Package}\\n' 'postgresql-[0-9]*' | head -1)
mkdir -p /srv/new/DEBIAN
dpkg -L $package | tar -c --no-recursion -T - | tar -x -C /srv/new
for file in $(dpkg-query --control-path $package | grep -v -e md5sums -e list); do cp -p $file /srv/new/DEBIAN/${file##*.}; done
dpkg-query -s $package | sed '/^Status:/d; /^Conffiles:/,/^[^ ]/{/^Conffiles:/d; /^ /d}; s/^Version: .*/&+1/' >/srv/new/DEBIAN/control
dpkg-deb --build -Znone /srv/new /srv/postgresql.deb";

/// The smoke test, which every CI run includes.
mod smoke {
    use super::*;

    #[test]
    fn a_live_server_becomes_a_pair_that_survives_its_primary() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let mut pair = Databases::standalone()?;
        let early = Writers::start(pair.machines.client()?, Ipv4Addr::new(10, 77, 0, 1))?;
        early.speed_up()?;
        early.wait_written(TIMEOUT)?;
        let from_ns = clock::now_ns();
        pair.run_manual_setup()?;
        let shown = pair.machines.get(1)?.exec(&["xbeat", "status"])?;
        ensure!(shown.contains("follows alpha"), "{shown}");
        println!("write downtime while adding a replica: {:?}", early.longest_outage(from_ns));
        let writers = clients(&pair)?;
        expect_nothing_lost(&pair, &early)?;
        drop(early);

        let fault_ns = pair.machines.cut_power(0)?;
        pair.wait_holder(1)?;
        writers.wait_written(TIMEOUT)?;
        println!("the next row after {:?}", writers.longest_outage(fault_ns));
        pair.boot(0)?;
        ensure!(pair.wait_healthy()? == 1, "unexpected failback: {}", pair.describe());
        expect_nothing_lost(&pair, &writers)?;
        drop(writers);
        expect_an_impostor_learns_nothing(&pair)
    }
}
