//! Checks that realtime threads never wait for a disk: all that they use is locked in memory, including what
//! only a failover needs. The cold parts of the packaged binary are not locked, and no thread touches them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::installation;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::process::{self, Faults, Mapping};
use agent_tests::lab::{Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

/// Returns how many pages the kernel has isolated for compaction, or `None` if it is built without.
fn compacted_pages() -> Result<Option<u64>> {
    let counters = fs::read_to_string("/proc/vmstat")?;
    let count = counters.lines().find_map(|line| line.strip_prefix("compact_isolated "));
    Ok(count.map(str::parse).transpose()?)
}

/// Returns the page faults of each thread of a process since `before`.
fn faults_since(pid: u32, before: &[Faults]) -> Result<Vec<Faults>> {
    let mut faults = process::faults(pid)?;
    for thread in &mut faults {
        let earlier = before.iter().find(|old| old.id == thread.id);
        thread.count -= earlier.map_or(0, |old| old.count);
    }
    Ok(faults)
}

/// Checks that all of the agent's own memory is locked, that at most `locked_percent` of its code are, and that
/// the rest of the binary was never used.
fn expect_only_cold_parts_unlocked(pid: u32, binary: &Path, locked_percent: u64) -> Result<()> {
    let mappings = process::mappings(pid)?;
    let loose: Vec<_> =
        mappings.iter().filter(|mapping| mapping.is_private_data() && !mapping.is_locked()).collect();
    ensure!(loose.is_empty(), "this could be swapped out: {loose:#?}");

    let binary = binary.canonicalize()?;
    let (locked, cold): (Vec<_>, Vec<_>) = mappings
        .into_iter()
        .filter(|mapping| Path::new(&mapping.name) == binary)
        .partition(Mapping::is_locked);
    let absent: Vec<_> = locked.iter().filter(|mapping| mapping.resident_kib < mapping.size_kib).collect();
    ensure!(absent.is_empty(), "this is locked, and not in memory: {absent:#?}");
    let code_kib = |parts: &[Mapping]| {
        parts.iter().filter(|mapping| mapping.is_code()).map(|mapping| mapping.size_kib).sum::<u64>()
    };
    let (locked_kib, cold_kib) = (code_kib(&locked), code_kib(&cold));
    println!("{locked_kib} KiB of code are locked, {cold_kib} KiB are not");
    ensure!(
        locked_kib * 100 <= (locked_kib + cold_kib) * locked_percent,
        "the daemon reaches too much code, or the linker has not gathered the rest: see xtask/src/dist/linker.rs"
    );
    ensure!(
        cold.iter().all(|mapping| mapping.resident_kib == 0),
        "the agent uses a cold part of its binary: {cold:#?}"
    );
    Ok(())
}

/// Checks that a socket's queue refers to the agent's locked code, which keeps compaction from unmapping it.
fn expect_pinned(host: &Netns, pid: u32) -> Result<()> {
    let mappings = process::mappings(pid)?;
    let code = mappings.iter().filter(|mapping| mapping.is_code() && mapping.is_locked());
    let code_kib: u64 = code.map(|mapping| mapping.size_kib).sum();
    let sockets = String::from_utf8(host.command("ss").arg("-xHnp").output()?.stdout)?;
    let own = sockets.lines().filter(|line| line.contains(&format!("pid={pid},")));
    let queued: u64 = own.filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok()).sum();
    ensure!(queued / 1024 >= code_kib, "{code_kib} KiB of code are locked:\n{sockets}");
    Ok(())
}

#[test]
fn a_failover_causes_no_page_faults() -> Result<()> {
    fail_over_with(&xbeat_binary()?, "built", 100)
}

fn fail_over_with(original: &Path, name: &str, locked_percent: u64) -> Result<()> {
    // Use a private copy on disk: pages on tmpfs, or shared with another process, would stay in memory.
    let binaries =
        [0, 1].map(|node| Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("xbeat-{name}-{node}")));
    let outcome = scenario(Spec::default(), |cluster| {
        for (node, binary) in binaries.iter().enumerate() {
            // Like an installation, this leaves large folios in the page cache.
            fs::copy(original, binary)?;
            fs::File::open(binary)?.sync_all()?;
            cluster.agent_mut(node)?.set_binary(binary);
        }
        cluster.edit_config(0, |text| text.replace("realtime = true", "realtime = false"))?;
        cluster.start_agent(0)?;
        cluster.wait_service_from(0, TIMEOUT)?;
        let compacted = compacted_pages()?;
        cluster.start_agent(1)?;
        cluster.wait_healthy()?;
        clock::pause(Duration::from_secs(1))?;

        // An agent without realtime locks no memory. It is the control that shows that pages can be evicted.
        let control_pid = cluster.agent(0)?.pid()?;
        let before = process::faults(control_pid)?;
        process::page_out(control_pid)?;
        clock::wait_until("a page fault of the agent without realtime", || {
            Ok(faults_since(control_pid, &before)?.iter().any(|thread| thread.count > 0))
        })?;

        let pid = cluster.agent(1)?.pid()?;
        expect_only_cold_parts_unlocked(pid, &binaries[1], locked_percent)?;
        expect_pinned(cluster.host(1)?, pid)?;
        process::page_out(pid)?;
        let before = process::faults(pid)?;
        cluster.kill_agent(0)?;
        cluster.wait_service_from(1, TIMEOUT)?;
        let mut faults = faults_since(pid, &before)?;
        // `links` waits at realtime priority, but does its periodic work without. musl maps fresh anonymous pages
        // for that, which need no disk. The check of the mappings below covers this thread too.
        faults.retain(|thread| thread.is_realtime && thread.thread != "links");
        ensure!(faults.len() >= 2, "there is no realtime thread");
        if faults.iter().any(|thread| thread.count > 0) {
            // Compaction moves locked pages too, and a thread that touches one meanwhile has a minor fault.
            ensure!(compacted_pages()? != compacted, "{faults:?}");
            println!("the kernel compacted memory, so only the mappings are judged: {faults:?}");
        }

        // Exercise the other threads, too.
        cluster.start_agent(0)?;
        cluster.wait_healthy()?;
        for command in ["status", "why", "events", "tune", "reload", "maintenance on", "maintenance off"] {
            cluster.agent(1)?.cli(&Vec::from_iter(command.split(' ')))?;
        }
        cluster.count(1, "xbeat_heartbeats_received_total", &[])?;
        expect_only_cold_parts_unlocked(pid, &binaries[1], locked_percent)
    });
    for binary in binaries {
        // There is none if the test was skipped.
        let _ = fs::remove_file(binary);
    }
    outcome
}

/// The binary that users get, which takes minutes to build.
mod released {
    use super::*;

    /// Only it has cold parts. It also has another C library.
    #[test]
    fn a_failover_causes_no_page_faults_in_the_release_binary() -> Result<()> {
        fail_over_with(&installation::released_binary()?, "packed", 50)
    }
}
