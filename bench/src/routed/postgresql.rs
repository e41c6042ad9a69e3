//! Measures write downtime and data loss of a synchronous PostgreSQL pair in two racks.

use std::time::Duration;

use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::postgresql::{self, ADDRESS, Databases, Settings, Writers};
use agent_tests::lab::routed::Routing;
use agent_tests::lab::{TIMEOUT, clock};
use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{BGP, DEADTIME_MS, KEEPALIVE_MS};
use crate::progress::Progress;
use crate::report::{Report, Summary};

/// Time for which clients write before the fault.
const WARMUP: Duration = Duration::from_secs(2);

struct Run {
    downtime: Duration,
    acknowledged: usize,
    lost: usize,
}

pub(super) fn run(count: usize) -> Result<Report> {
    let mut report = Report::new("failover-routed-postgresql");
    report.note(format!(
        "Two racks and a spine with BIRD, a witness in a third rack, and a deadtime of {DEADTIME_MS} ms. downtime: the \
         longest time after the fault in which no new connection committed, in milliseconds. Behind the spine, one \
         client connects for a row every 30 ms, and another writes as fast as it can."
    ));
    let routing = Routing { bgp: BGP, ..postgresql::routing() };
    let machines = Machines::boot_with([Some("databases"), Some("databases"), None], Some(routing))?;
    let settings = Settings { synchronous: true, keepalive_ms: KEEPALIVE_MS, deadtime_ms: DEADTIME_MS };
    let mut databases = Databases::single_on(machines, settings, SERVERS.len())?;
    databases.join()?;
    let mut progress = Progress::new("failover --routed --postgresql", count);
    let mut runs = Vec::new();
    for number in 1..=count {
        progress.set_message(format!("run {number} of {count}"));
        runs.push(measure(&mut databases).with_context(|| databases.describe())?);
        progress.step();
    }
    let lost: usize = runs.iter().map(|run| run.lost).sum();
    let mut row: Vec<Value> = vec![count.into()];
    row.extend(Summary::from_samples(runs.iter().map(|run| run.downtime.as_secs_f64() * 1e3)).cells(0));
    row.extend([runs.iter().map(|run| run.acknowledged).sum(), lost].map(Value::from));
    let columns = ["runs", "downtime", "p99", "max", "rows acknowledged", "rows lost"];
    report.table("The primary's machine loses its power", &columns, vec![row]);
    if lost > 0 {
        report.failures.push(format!("{lost} acknowledged rows were lost"));
    }
    Ok(report)
}

fn measure(databases: &mut Databases) -> Result<Run> {
    let primary = databases.wait_healthy()?;
    let replica = 1 - primary;
    clock::wait_until("a ready replica and a bid of 0", || {
        let status = databases.machines.get(primary)?.status();
        Ok(status["groups"][0]["ready"][0] == NODES[replica] && status["bgp"][0]["routes"][0]["bid"] == 0)
    })?;
    let writers = Writers::start(databases.machines.client()?, ADDRESS)?.always_fast();
    writers.wait_written(TIMEOUT)?;
    clock::pause(WARMUP)?;

    let fault_ns = databases.machines.cut_power(primary)?;
    writers.wait_written(TIMEOUT)?;
    databases.wait_holder(replica)?;
    let downtime = writers.longest_outage(fault_ns);
    let acknowledged = writers.count();
    let lost = writers.lost(|| postgresql::numbers(databases.machines.get(replica)?))?.len();
    drop(writers);
    databases.boot(primary)?;
    Ok(Run { downtime, acknowledged, lost })
}
