//! Manages the replication slots that let logical subscribers, such as Debezium, survive a failover.
//!
//! Since PostgreSQL 17, the server synchronizes failover slots to its replicas, and sends subscribers
//! no change before the replicas have it. This requires a physical slot for each replica.
//!
//! ```text
//! primary: a subscriber's slot has `failover` ──▶ a slot for each streaming replica, in synchronized_standby_slots
//! replica: the primary has a slot for this node ──▶ primary_slot_name, and sync_replication_slots
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_core::Instant;
use agent_kernel::clock;

use super::info::quote_literal;
use super::replica_slots::{self, ReplicaSlots, names};
use super::session::{Row, Session, SessionError};
use super::slot_name::slot_name;
use super::slot_readiness::SlotReadiness;
use super::{PostgresqlEngine, Snapshot, auto_conf};
use crate::databases::engine::EngineError;
use crate::util::blocking;

/// The first version with slot synchronization.
const SLOT_SYNC_SINCE: u32 = 17;
/// Interval at which the local slots are listed.
const LIST_INTERVAL: Duration = Duration::from_millis(900);
/// Interval at which a replica asks the primary for its slot.
const REPLICA_INTERVAL: Duration = Duration::from_secs(10);
const PRIMARY_SLOT_NAME: &str = "primary_slot_name";
/// Lists all slots, with NULL for the columns that a version lacks. An idle slot of a replica is dropped: with an older
/// xbeat it does not use its slot, which would then retain all WAL.
const SLOTS: &str = "SELECT slot_name AS name, active, (fields -> 'failover')::text = 'true' AS failover, \
     (fields -> 'synced')::text = 'true' AS synced, pg_last_wal_replay_lsn() - restart_lsn AS retained, \
     NOT active AND (fields ->> 'inactive_since')::timestamptz < clock_timestamp() - interval '5 min' AS idle, \
     pg_size_bytes(current_setting('max_slot_wal_keep_size')) AS server_limit, \
     pg_size_bytes(current_setting('wal_keep_size')) AS kept_anyway FROM pg_replication_slots slot, to_jsonb(slot) fields";

#[derive(Default)]
pub(super) struct Slots {
    listed_at: Instant,
    asked_at: Instant,
    readiness: SlotReadiness,
    others: ReplicaSlots,
    /// The slots in use by replicas. Subscribers receive no change before these replicas have it.
    pub(super) in_use: BTreeSet<String>,
}

impl Slots {
    pub(super) fn problems(&self, is_replica: bool) -> Vec<Problem> {
        if is_replica { self.others.problems.clone() } else { self.readiness.problems() }
    }

    /// Makes subscribers stop waiting for replicas that are gone, or whose connections are being closed.
    pub(super) fn forget_disconnected(&mut self, snapshot: &Snapshot, closed: &[String]) {
        if snapshot.info.is_some() {
            let streaming = streaming_slots(snapshot, closed);
            self.in_use.retain(|name| streaming.contains(name));
        }
    }
}

/// Returns the slots of the nodes that are streaming from this primary, ignoring the connections in `closed`.
fn streaming_slots(snapshot: &Snapshot, closed: &[String]) -> BTreeSet<String> {
    snapshot.streaming_nodes(closed).map(|node| slot_name(node)).collect()
}

impl PostgresqlEngine {
    /// Creates, drops and checks slots. Failures are retried at the next interval.
    pub(super) async fn update_slots(&mut self, snapshot: &Snapshot) {
        let (Some(info), Some((_, session))) = (&snapshot.info, &self.session) else { return };
        if clock::now() < self.slots.listed_at.after(LIST_INTERVAL) {
            return;
        }
        self.slots.listed_at = clock::now();
        let Ok(found) = session.rows(SLOTS).await else { return };
        let group_slots: BTreeSet<String> =
            snapshot.context.peers.iter().map(|node| slot_name(node)).collect();
        if info.is_replica {
            self.slots.readiness = SlotReadiness::default();
            self.slots.others.update(session, &found, &group_slots, &self.settings).await;
        } else if info.version >= SLOT_SYNC_SINCE {
            self.slots.others = ReplicaSlots::default();
            let failover_slots = names(&found, |slot| slot.is_true("failover"));
            self.settings.has_failover_slots = !failover_slots.is_empty();
            let wanted =
                if failover_slots.is_empty() { BTreeSet::new() } else { streaming_slots(snapshot, &[]) };
            if let Ok(in_use) = provide_slots(session, &found, &group_slots, &wanted).await {
                self.slots.in_use = in_use;
            }
            let (replicas, programs) = (self.streaming_replicas(snapshot), self.programs(snapshot));
            self.slots.readiness.update(&failover_slots, replicas, programs).await;
        }
        let is_due = clock::now() >= self.slots.asked_at.after(REPLICA_INTERVAL);
        if info.is_streaming && info.version >= SLOT_SYNC_SINCE && is_due {
            self.find_slot(snapshot, &found).await;
            self.slots.asked_at = clock::now();
        }
    }

    /// Checks whether the primary has a slot for this replica, and drops the failover slots that are left from its time
    /// as primary. The server cannot synchronize a slot whose name is already taken.
    async fn find_slot(&mut self, snapshot: &Snapshot, found: &[Row]) {
        let stale = names(found, |slot| slot.is_true("failover") && !slot.is_true("synced"));
        if stale.is_empty() && !self.settings.slot.is_empty() {
            return;
        }
        let Some(mut upstream) =
            snapshot.context.expected_upstream.as_ref().and_then(|node| self.upstream(snapshot, node))
        else {
            return;
        };
        let Ok(status) = self.query_upstream(snapshot, &mut upstream).await else { return };
        status.apply_slots(&mut self.settings, &snapshot.context.node);
        let Some((_, session)) = &self.session else { return };
        // Keep any slot that the primary lacks: a subscriber may still need it.
        for name in stale.intersection(&status.slots) {
            // A failure is retried at the next interval.
            let _ = replica_slots::drop_slot(session, name).await;
        }
    }

    /// Overrides a user's `primary_slot_name` if the primary has no such slot, because the replica could not
    /// stream.
    pub(super) async fn override_missing_slot(&self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let own_slot = self.settings.slot.clone();
        let Some(info) = snapshot.info.as_ref().filter(|info| info.is_replica && info.slot != own_slot)
        else {
            return Ok(());
        };
        let instance = snapshot.server.instance.clone();
        let written = match &snapshot.upstream {
            // The empty value was written here earlier, and now hides the slot that the primary has created
            // since.
            _ if info.slot.is_empty() => {
                blocking::run(move || auto_conf::reset(&instance, PRIMARY_SLOT_NAME)).await
            }
            Some((_, status)) if !status.slots.contains(&info.slot) => {
                blocking::run(move || auto_conf::set(&instance, PRIMARY_SLOT_NAME, &own_slot))
                    .await
                    .map(|()| true)
            }
            Some(_) | None => return Ok(()),
        };
        if !written? {
            return Ok(());
        }
        if let Some(postmaster) = &snapshot.files.postmaster {
            snapshot.server.reload(postmaster).await;
        }
        Ok(())
    }
}

/// Creates the `wanted` physical slots, and drops the other ones of `group_slots`. Returns those that are in use.
async fn provide_slots(
    session: &Session,
    found: &[Row],
    group_slots: &BTreeSet<String>,
    wanted: &BTreeSet<String>,
) -> Result<BTreeSet<String>, SessionError> {
    let idle = names(found, |slot| slot.is_true("idle"));
    for name in names(found, |slot| !slot.is_true("active")).intersection(group_slots) {
        if idle.contains(name) || !wanted.contains(name) {
            replica_slots::drop_slot(session, name).await?;
        }
    }
    for missing in wanted.difference(&names(found, |_| true)) {
        session
            .rows(&format!("SELECT pg_create_physical_replication_slot({}, true)", quote_literal(missing)))
            .await?;
    }
    Ok(&names(found, |slot| slot.is_true("active")) & wanted)
}
