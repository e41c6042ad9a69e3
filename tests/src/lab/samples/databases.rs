//! Records fixtures for the compatibility tests from a pair with PostgreSQL and Redis, a WAL archive, long-lived
//! clients, and an undeliverable notification.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use agent_common::wire::at;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Samples;
use super::datagrams::datagrams;
use super::machine::{SERVICES, STATE, handed_over, restart, tap_executor};
use super::text::{hex, lines};
use crate::lab::TIMEOUT;
use crate::lab::capture::{Captured, Direction};
use crate::lab::clock;
use crate::lab::frame::{Kind, payload};
use crate::lab::postgresql::{ADDRESS, Databases, Settings, Writers};
use crate::lab::redis;
use crate::lab::replicated::archive;
use crate::lab::tap::Side;

/// Nothing listens at this address.
const NOTIFICATION: &str = "[[notice]]\nurl = \"http://10.77.0.2:9/nobody\"\n";
/// Files that the executor and the daemon write, and the names of their samples.
const FILES: [(&str, &str); 8] = [
    ("/etc/xbeat/xbeat.toml", "databases.toml"),
    ("/etc/xbeat/keys.toml", "databases-keys.toml"),
    (SERVICES, "databases.services"),
    ("/etc/postgresql/15/main/conf.d/xbeat.conf", "postgresql.conf"),
    ("/var/lib/postgresql/15/main/pg_wal/xbeat_archive", "postgresql.archive"),
    ("/var/lib/xbeat/watermarks.json", "watermarks.json"),
    ("/etc/redis/redis.conf", "redis.conf"),
    ("/var/lib/redis/xbeat", "redis.kept"),
];
/// A notification takes ten seconds, so there is no need to poll faster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn record(samples: &mut Samples) -> Result<()> {
    let pair = Databases::single(Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 }, 2)?;
    let [alpha, beta] = [pair.machines.get(0)?, pair.machines.get(1)?];
    archive::enable(&pair.machines, "true")?;
    alpha.exec(&["systemctl", "restart", "postgresql"])?;
    pair.join()?;
    pair.wait_healthy()?;
    let tap = tap_executor(alpha)?;
    let capture = pair.machines.capture(0)?;
    redis::add_group(&pair, NOTIFICATION)?;
    clock::wait_every(POLL_INTERVAL, "a Redis replica", TIMEOUT, || {
        let group = alpha.status()["groups"][1].clone();
        Ok((group["databases"][0]["nodes"][1]["state"] == "follows" && group["reserved"].is_null())
            .then_some(()))
    })
    .with_context(|| pair.describe())?;
    let _clients = Writers::start(pair.machines.client()?, ADDRESS)?;
    clock::wait_every(POLL_INTERVAL, "beta to know the clients", TIMEOUT, || {
        Ok((beta.status()["groups"][0]["connections"].as_u64() > Some(0)).then_some(()))
    })?;
    // A client counts as long-lived after two minutes.
    clock::wait_every(POLL_INTERVAL, "a long-lived client", 2 * TIMEOUT, || {
        Ok(alpha.exec(&["xbeat", "clients", "db", "--json"])?.contains("regular").then_some(()))
    })?;

    let restarted_ns = clock::now_ns();
    [alpha, beta].into_iter().try_for_each(restart).with_context(|| pair.describe())?;
    samples.insert("databases.carried".into(), String::from_utf8(handed_over(alpha, "carried")?)?);
    samples.insert("clients.json".into(), String::from_utf8(handed_over(alpha, "clients.json")?)?);
    samples.insert("connections.hex".into(), hex(&handed_over(beta, "connections")?) + "\n");
    pair.wait_healthy()?;
    samples.insert("databases-status.json".into(), alpha.status().to_string());
    for (path, name) in FILES {
        let text = fs::read_to_string(alpha.path(path)).with_context(|| path.to_owned())?;
        // Debian's redis.conf is mostly comments.
        let settings = text.lines().filter(|line| name != "redis.conf" || line.starts_with("replica"));
        samples.insert(name.into(), lines(settings.map(str::to_owned)));
    }
    samples.insert("databases-executor-requests.jsonl".into(), lines(tap.sent_by(Side::Client)));
    samples.insert("databases-executor-reports.jsonl".into(), lines(tap.sent_by(Side::Server)));

    // An unplanned failure, which triggers a notification.
    beta.exec(&["sh", "-ec", "rm /usr/sbin/xbeat; systemctl kill --signal=KILL xbeat"])?;
    let queued = clock::wait_every(POLL_INTERVAL, "a queued notification", TIMEOUT, || {
        let text = fs::read_to_string(alpha.path(STATE).join("notices.json")).unwrap_or_default();
        let parsed: Value = serde_json::from_str(&text).unwrap_or_default();
        let mut queues = parsed["outbox"].as_object().into_iter().flat_map(|outbox| outbox.values());
        Ok(queues.any(|queue| queue["failures"].as_u64() > Some(0)).then_some(text))
    });
    samples.insert("notices.json".into(), queued.with_context(|| pair.describe())?);
    let frames = capture.frames(0, |frame| frame.direction == Direction::FromHost);
    let is_heartbeat = |frame: &&Captured| frame.kind.is_any_heartbeat();
    samples.insert("databases.hex".into(), kinds(frames.iter().filter(is_heartbeat))?);
    let recent = capture.frames(restarted_ns, |frame| {
        frame.direction == Direction::FromHost && frame.kind.is_any_heartbeat()
    });
    samples.insert("watermarks.hex".into(), datagrams(&recent)?);
    let is_message = |frame: &&Captured| frame.kind == Kind::Connections;
    samples.insert("clients.hex".into(), kinds(frames.iter().filter(is_message))?);
    Ok(())
}

/// Returns one frame of each kind, in hex. The kinds differ in their state, sections and length, or in the
/// type of connection message.
fn kinds<'f>(frames: impl Iterator<Item = &'f Captured>) -> Result<String> {
    let mut kinds = BTreeMap::new();
    for bytes in frames.filter_map(|frame| payload(&frame.bytes)) {
        kinds.entry((bytes[at::STATE], bytes[at::SECTIONS], bytes.len())).or_insert(bytes);
    }
    ensure!(!kinds.is_empty(), "nothing was sent");
    Ok(lines(kinds.values().map(|bytes| hex(bytes))))
}
