//! Counts the requests that clients of a real proxy lose in planned switchovers and reboots.

use std::net::IpAddr;
use std::{panic, thread};

use agent_tests::lab::proxies::{Manager, PlannedMove, Proxies, Proxy, Tally, VIPS};
use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::progress::Progress;
use crate::report::{Report, Versions, package_versions};

const PROXIES: [Proxy; 2] = [Proxy::Haproxy, Proxy::Nginx];
const SWITCHOVERS_PER_REBOOT: usize = 10;
/// Without `drain`, every move loses requests, so more of them would show nothing new.
const UNDRAINED_SWITCHOVERS_MAX: usize = 20;

/// Measures `switchovers` switchovers, and a tenth as many reboots, for each software, proxy and address family.
pub(super) fn measure(switchovers: usize, has_peers: bool, report: &mut Report) -> Result<()> {
    report.note(
        "Planned moves: wrk has 20 keep-alive connections, and 10 with one request each; a request takes 50 ms. hung: no \
         data for 2 s. transfers: a download and an upload of 3 s, by curl. queries: 250 UDP requests a second.",
    );
    let mut managers = vec![(Manager::XbeatWithDrain, "xbeat with drain"), (Manager::Xbeat, "xbeat")];
    managers.extend(has_peers.then_some((Manager::Keepalived, "keepalived")));
    let setups: Vec<(Proxy, IpAddr)> =
        PROXIES.iter().flat_map(|proxy| VIPS.map(|vip| (*proxy, vip))).collect();
    let mut progress = Progress::new("drain", managers.len());
    let mut rows = Vec::new();
    for (manager, software) in managers {
        progress.set_message(software.to_owned());
        let drains = manager == Manager::XbeatWithDrain;
        let switchovers = if drains { switchovers } else { switchovers.min(UNDRAINED_SWITCHOVERS_MAX) };
        let moves = [switchovers, switchovers.div_ceil(SWITCHOVERS_PER_REBOOT)];
        // The results are counts, not times, so the setups can share the machine.
        let results: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> =
                setups.iter().map(|setup| scope.spawn(move || run(manager, *setup, moves))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic)))
                .collect()
        });
        for ((proxy, vip), result) in setups.iter().zip(results) {
            let setup = format!("{}, {}", proxy.unit(), if vip.is_ipv4() { "IPv4" } else { "IPv6" });
            let (tally, versions) = result.with_context(|| format!("{software}: {setup}"))?;
            report.versions.extend(versions);
            if drains && !tally.is_lossless() {
                report.failures.push(format!("{software} has lost requests with {setup}"));
            }
            rows.push(
                [&[software.into(), setup.into()], &moves.map(Value::from), &cells(&tally)[..]].concat(),
            );
        }
        progress.step();
    }
    let columns = [
        "software",
        "proxy",
        "switchovers",
        "reboots",
        "requests",
        "failed",
        "hung",
        "broken transfers",
        "repeated SYNs",
        "lost queries",
    ];
    report.table("Requests during planned moves of a proxy's virtual IP", &columns, rows);
    Ok(())
}

/// Returns what the clients of one setup got, and the versions of its software.
fn run(
    manager: Manager,
    (proxy, vip): (Proxy, IpAddr),
    [switchovers, reboots]: [usize; 2],
) -> Result<(Tally, Versions)> {
    let mut proxies = Proxies::start(manager, proxy, vip)?;
    let versions = package_versions(proxies.machines.get(0)?, &["haproxy", "nginx", "keepalived"])?;
    let mut tally = Tally::default();
    for (kind, count) in [(PlannedMove::Switchover, switchovers), (PlannedMove::Reboot, reboots)] {
        (0..count).try_for_each(|_| proxies.move_under_load(kind, &mut tally))?;
    }
    Ok((tally, versions))
}

fn cells(tally: &Tally) -> [Value; 6] {
    let Tally { requests, failed, hung, transfers, broken, repeated_syns, lost_queries } = *tally;
    [
        requests.into(),
        failed.into(),
        hung.into(),
        format!("{broken} of {transfers}").into(),
        repeated_syns.into(),
        lost_queries.into(),
    ]
}
