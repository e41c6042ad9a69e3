//! Tests that a pgBackRest repository stays complete across switchovers and failovers.

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::postgresql::{GROUP, TABLE};
use agent_tests::lab::replicated::archive::{self, RestoreHost, Verdict};
use agent_tests::lab::replicated::{Clients, Kind, Pair};
use agent_tests::lab::shared_directory::{SHARED, SharedDirectory};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Result, bail, ensure};

const DATA_DIRECTORY: &str = Kind::POSTGRESQL.directory();
/// Written before each promotion, so that the archiver has a segment to work on.
const BURST_MEGABYTES: u32 = 16;
const PGBACKREST: &str = "runuser -u postgres -- pgbackrest --stanza=db";

fn configure(machine: &Systemd) -> Result<()> {
    let settings = format!(
        "[global]\nrepo1-path={SHARED}/repository\nlog-level-file=off\nstart-fast=y\n[db]\npg1-path={DATA_DIRECTORY}\n"
    );
    machine.write("/etc/pgbackrest/pgbackrest.conf", &settings)
}

fn switch_over(pair: &mut Pair, holder: usize, _: &Clients) -> Result<()> {
    pair.wait("the replica to be ready", || {
        let ready = pair.status(1 - holder)["groups"][0]["ready"].clone();
        Ok(ready.as_array().is_some_and(|nodes| nodes.contains(&NODES[1 - holder].into())))
    })?;
    pair.sh(1 - holder, &format!("xbeat takeover {GROUP}")).map(drop)
}

fn fail_over(pair: &mut Pair, holder: usize, clients: &Clients) -> Result<()> {
    pair.machines.cut_power(holder)?;
    clients.wait_for_commit(pair)?;
    pair.boot(holder)
}

#[test]
fn a_backup_restores_every_row_after_ten_switchovers_and_ten_failovers() -> Result<()> {
    restore_after(10)
}

mod sample {
    #[test]
    fn a_backup_restores_every_row_after_a_switchover_and_a_failover() -> anyhow::Result<()> {
        super::restore_after(1)
    }
}

/// Each round has a switchover and a failover.
fn restore_after(rounds: u32) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let shared = SharedDirectory::new()?;
    let mut pair = Pair::start_with(Kind::POSTGRESQL, None, |machines| {
        machines.share(&shared)?;
        SERVERS.into_iter().try_for_each(|node| configure(machines.get(node)?))?;
        archive::enable(machines, "pgbackrest --stanza=db archive-push %p")
    })?;
    let mut holder = pair.wait_healthy(TIMEOUT)?;
    pair.sh(holder, &format!("{PGBACKREST} stanza-create; {PGBACKREST} backup --type=full"))?;
    let clients = Clients::start(&pair)?;
    for round in 0..rounds {
        // The order alternates, so that each node gets both faults.
        let mut promotions = [switch_over, fail_over];
        promotions.rotate_left(round as usize % 2);
        for promote in promotions {
            pair.admin(holder, &pair.kind.ballast(round % 2, BURST_MEGABYTES, clients.next_number() as u64))?;
            ensure!(pair.wait_healthy(TIMEOUT)? == holder, "{}", pair.describe(60));
            promote(&mut pair, holder, &clients)?;
            holder = 1 - holder;
            pair.wait("the old primary to follow", || Ok(pair.holder_if_healthy() == Some(holder)))?;
            clients.wait_for_commit(&pair)?;
        }
    }
    clients.drain()?;
    clients.expect_nothing_lost(&pair, holder)?;

    let host = RestoreHost::boot(Kind::POSTGRESQL, &shared)?;
    configure(host.machine())?;
    match host.verify(&pair, holder, &format!("{PGBACKREST} restore"), &[TABLE, "ballast"])? {
        Verdict::Complete => println!("{} acknowledged rows are restored", clients.since(0).0.len()),
        Verdict::BackupNeeded => bail!("xbeat demands a new backup\n{}", pair.describe(60)),
        Verdict::Broken(error) => bail!("{error}\n{}", pair.describe(60)),
    }
    Ok(())
}
