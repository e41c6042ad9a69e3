//! Counts the requests that clients of a real proxy lose in planned switchovers and reboots.

use std::net::IpAddr;

use agent_tests::lab::proxies::{Manager, PlannedMove, Proxies, Proxy, Tally, VIPS};
use anyhow::Result;
use serde_json::Value;

use crate::progress::Progress;
use crate::report::{Report, package_versions};

const PROXIES: [Proxy; 2] = [Proxy::Haproxy, Proxy::Nginx];
const SWITCHOVERS_PER_REBOOT: usize = 10;

/// Measures `switchovers` switchovers, and a tenth as many reboots, for each software, proxy and address family.
pub(super) fn measure(switchovers: usize, has_peers: bool, report: &mut Report) -> Result<()> {
    report.note(
        "Planned moves: wrk has 20 keep-alive connections, and 10 with one request each; a request takes 50 ms. hung: no \
         data for 2 s. transfers: a download and an upload of 3 s, by curl. queries: 250 UDP requests a second.",
    );
    let mut managers = vec![(Manager::XbeatWithDrain, "xbeat with drain"), (Manager::Xbeat, "xbeat")];
    managers.extend(has_peers.then_some((Manager::Keepalived, "keepalived")));
    let moves = [
        (PlannedMove::Switchover, switchovers),
        (PlannedMove::Reboot, switchovers.div_ceil(SWITCHOVERS_PER_REBOOT)),
    ];
    let setups: Vec<(Proxy, IpAddr)> =
        PROXIES.iter().flat_map(|proxy| VIPS.map(|vip| (*proxy, vip))).collect();
    let mut progress = Progress::new("drain", managers.len() * setups.len());
    let mut rows = Vec::new();
    for (manager, software) in managers {
        for &(proxy, vip) in &setups {
            let setup = format!("{}, {}", proxy.unit(), if vip.is_ipv4() { "IPv4" } else { "IPv6" });
            progress.set_message(format!("{software}: {setup}"));
            let mut proxies = Proxies::start(manager, proxy, vip)?;
            report
                .versions
                .extend(package_versions(proxies.machines.get(0)?, &["haproxy", "nginx", "keepalived"])?);
            let mut tally = Tally::default();
            for (kind, count) in moves {
                (0..count).try_for_each(|_| proxies.move_under_load(kind, &mut tally))?;
            }
            if manager == Manager::XbeatWithDrain && !tally.is_lossless() {
                report.failures.push(format!("{software} has lost requests with {setup}"));
            }
            let counts = moves.map(|(_, count)| count.into());
            rows.push([&[software.into(), setup.into()], &counts, &cells(&tally)[..]].concat());
            progress.step();
        }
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
