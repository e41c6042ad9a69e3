//! Real clients during one event: wrk with and without keep-alive, and a download and a slow upload by curl.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lab::client::Client;
use crate::lab::clock;
use crate::lab::netns::Netns;

const WARM_UP: Duration = Duration::from_millis(700);
/// A request of 50 ms that has had no data for this long hangs. wrk itself does not count that.
const HANG: Duration = Duration::from_secs(2);
const QUERY_INTERVAL: Duration = Duration::from_millis(4);
const CURL: [&str; 8] = ["--fail", "-sS", "--noproxy", "*", "--max-time", "15", "--output", "/dev/null"];
/// Three seconds at curl's rate limit.
const UPLOAD_BYTES: usize = 600_000;

/// The clients' totals.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub requests: u64,
    pub failed: u64,
    pub hung: u64,
    /// Downloads and uploads.
    pub transfers: u64,
    pub broken: u64,
    pub repeated_syns: u64,
    /// UDP requests that are never repeated, like a first DNS query.
    pub lost_queries: u64,
}

impl Tally {
    pub const fn is_lossless(&self) -> bool {
        self.requests > 0 && self.failed + self.hung + self.broken == 0
    }

    fn add_wrk(&mut self, output: &str) -> Result<()> {
        let total =
            output.lines().find(|line| line.contains(" requests in ")).and_then(|line| numbers(line).next());
        self.requests += total.with_context(|| format!("wrk has failed: {output}"))?;
        let errors = output.lines().filter(|line| line.contains("Socket errors") || line.contains("Non-2xx"));
        self.failed += errors.flat_map(numbers).sum::<u64>();
        Ok(())
    }
}

fn numbers(line: &str) -> impl Iterator<Item = u64> {
    line.split([' ', ',']).filter_map(|word| word.parse().ok())
}

pub(super) struct Load {
    wrks: [Child; 2],
    curls: [Child; 2],
    queries: Client,
    began_ns: u64,
    repeated_syns: u64,
}

impl Load {
    pub(super) fn start(host: &Netns, vip: IpAddr) -> Result<Self> {
        let queries = Client::start(host, vip, QUERY_INTERVAL)?;
        queries.wait_answer()?;
        let [work, download] =
            ["work", "download"].map(|path| format!("http://{}/{path}", SocketAddr::new(vip, 80)));
        let wrk = ["-t1", "-d1h", "--timeout", "15s", &work];
        let mut upload = spawn(host, "curl", &CURL, &["--limit-rate", "200k", "--data-binary", "@-", &work])?;
        upload.stdin.take().context("curl has no input")?.write_all(&vec![b'x'; UPLOAD_BYTES])?;
        let load = Self {
            began_ns: clock::now_ns(),
            repeated_syns: repeated_syns(host)?,
            wrks: [
                spawn(host, "wrk", &wrk, &["-c20"])?,
                spawn(host, "wrk", &wrk, &["-c10", "-H", "Connection: close"])?,
            ],
            curls: [upload, spawn(host, "curl", &CURL, &[&download])?],
            queries,
        };
        clock::pause(WARM_UP)?;
        Ok(load)
    }

    pub(super) fn finish(self, host: &Netns, tally: &mut Tally) -> Result<()> {
        let acted_ns = clock::now_ns();
        for mut curl in self.curls {
            tally.transfers += 1;
            tally.broken += u64::from(!curl.wait()?.success());
        }
        clock::sleep_until(acted_ns + clock::ns(HANG + WARM_UP));
        tally.hung += hung_connections(host)?;
        let queries = self.queries.probes(self.began_ns, acted_ns + clock::ns(HANG));
        tally.lost_queries += queries.iter().filter(|(_, node)| node.is_none()).count() as u64;
        for wrk in self.wrks {
            kill(Pid::from_raw(wrk.id().try_into()?), Signal::SIGINT)?;
            tally.add_wrk(&String::from_utf8_lossy(&wrk.wait_with_output()?.stdout))?;
        }
        tally.repeated_syns += repeated_syns(host)? - self.repeated_syns;
        Ok(())
    }
}

fn spawn(host: &Netns, program: &str, common: &[&str], more: &[&str]) -> Result<Child> {
    let child =
        host.command(program).args(more).args(common).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    child.with_context(|| format!("cannot start {program}"))
}

fn hung_connections(host: &Netns) -> Result<u64> {
    let sockets =
        String::from_utf8(host.command("ss").args(["-tni", "state", "established"]).output()?.stdout)?;
    let idle = sockets.split_whitespace().filter_map(|word| word.strip_prefix("lastrcv:")?.parse().ok());
    Ok(idle.filter(|ms| Duration::from_millis(*ms) > HANG).count() as u64)
}

fn repeated_syns(host: &Netns) -> Result<u64> {
    let table = host.run(|| Ok(fs::read_to_string("/proc/thread-self/net/netstat")?))?;
    let (names, values) = table.split_once('\n').context("netstat is empty")?;
    let counter =
        names.split_whitespace().zip(values.split_whitespace()).find(|(name, _)| *name == "TCPSynRetrans");
    Ok(counter.context("the kernel does not count repeated SYNs")?.1.parse()?)
}
