//! `cargo xtask bench bulk`: measures TCP throughput to the holder's own address and its virtual IP in each
//! receive mode, compared with a node without xbeat.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::Duration;

use agent_tests::lab::network::Port;
use agent_tests::lab::{Cluster, Spec, Xdp, clock};
use anyhow::{Result, anyhow};
use serde_json::Value;

use crate::progress::Progress;
use crate::report::{Report, Summary, rounded};

const MODES: [(&str, Option<Xdp>); 6] = [
    ("without xbeat", None),
    ("auto, the default", Some(Xdp::Auto)),
    ("tcx", Some(Xdp::Tcx)),
    ("native", Some(Xdp::Native)),
    ("generic", Some(Xdp::Generic)),
    ("off", Some(Xdp::Off)),
];
const BUFFER: usize = 256 * 1024;
const TRANSFER: Duration = Duration::from_millis(500);

/// Measure TCP throughput to the holder in each receive mode; about two minutes
#[derive(clap::Args)]
pub struct Args {
    /// Transfers per mode. The modes are interleaved
    #[arg(long, value_name = "N", default_value_t = 20)]
    runs: usize,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("bulk");
    report.note("One connection from a client, over veth and a bridge. Native XDP on a veth turns off its peer's segmentation offload.");
    let clusters = MODES.iter().map(|(_, xdp)| start(*xdp)).collect::<Result<Vec<_>>>()?;
    let mut own = vec![Vec::new(); clusters.len()];
    let mut vip = own.clone();
    let progress = Progress::new("bulk", args.runs);
    for _ in 0..args.runs {
        for (index, cluster) in clusters.iter().enumerate() {
            clock::check_interrupt()?;
            own[index].push(transfer(cluster, Port { host: 0, bridge: 0 }.ipv4().into())?);
            vip[index].push(transfer(cluster, cluster.address()?)?);
        }
        progress.step();
    }
    for (target, rates) in [("the node's own address", own), ("a virtual IP", vip)] {
        report.table(
            format!("TCP throughput to {target} in Gbit/s, {} runs", args.runs),
            &["xdp", "min", "median", "max", "ratio"],
            MODES.iter().zip(&rates).map(|((name, _), mode)| row(name, mode, &rates[0])).collect(),
        );
    }
    Ok(report)
}

/// Compares each transfer with the baseline's in the same round.
fn row(name: &str, rates: &[f64], baseline: &[f64]) -> Vec<Value> {
    let least = rates.iter().copied().fold(f64::INFINITY, f64::min);
    let summary = Summary::from_samples(rates.iter().copied());
    let ratio = Summary::from_samples(rates.iter().zip(baseline).map(|(rate, baseline)| rate / baseline));
    vec![
        name.into(),
        rounded(least, 1),
        rounded(summary.median, 1),
        rounded(summary.max, 1),
        rounded(ratio.median, 2),
    ]
}

/// Returns a cluster whose first node has the virtual IP.
fn start(xdp: Option<Xdp>) -> Result<Cluster> {
    let mut cluster =
        Cluster::new(Spec { xdp: xdp.unwrap_or(Xdp::Off), monitored: false, ..Spec::default() })?;
    match xdp {
        Some(_) => cluster.start_on(0)?,
        None => cluster.host(0)?.ip(&format!("address add {}/24 dev eth0", cluster.address()?))?,
    }
    cluster.stop_monitoring();
    Ok(cluster)
}

/// Returns the rate in Gbit/s.
fn transfer(cluster: &Cluster, address: IpAddr) -> Result<f64> {
    let listener = cluster.host(0)?.run(|| Ok(TcpListener::bind((address, 0))?))?;
    let server = listener.local_addr()?;
    let mut sender = cluster.host(cluster.spec().nodes)?.run(|| Ok(TcpStream::connect(server)?))?;
    let (mut receiver, _) = listener.accept()?;
    let reader = std::thread::spawn(move || -> Result<usize> {
        let mut buffer = vec![0; BUFFER];
        let mut total = 0;
        loop {
            match receiver.read(&mut buffer)? {
                0 => return Ok(total),
                length => total += length,
            }
        }
    });
    let buffer = vec![0; BUFFER];
    let start_ns = clock::now_ns();
    while clock::now_ns() - start_ns < clock::ns(TRANSFER) {
        sender.write_all(&buffer)?;
    }
    drop(sender);
    let bytes = reader.join().map_err(|_| anyhow!("the receiver has panicked"))??;
    Ok(bytes as f64 * 8.0 / (clock::now_ns() - start_ns) as f64)
}
