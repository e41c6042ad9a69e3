//! Checks on a primary that its replicas have synchronized its failover slots. A slot counts as unready until a
//! replica has listed it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_core::Instant;
use agent_kernel::clock;

use super::programs::Programs;
use super::upstream::Upstream;
use crate::databases::host::Task;

const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// Age from which an unready slot is a warning. The server looks for new slots at least every 30 s.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// Lists the slots that a promotion would keep, and that still follow the primary's.
const READY_SLOTS: &str = "SELECT slot_name FROM pg_replication_slots WHERE synced AND NOT temporary AND invalidation_reason IS NULL \
     AND current_setting('sync_replication_slots')::bool AND current_setting('hot_standby_feedback')::bool";

/// The state of each streaming replica, by node.
#[derive(Default)]
pub(super) struct SlotReadiness(BTreeMap<String, Replica>);

#[derive(Default)]
struct Replica {
    ready: BTreeSet<String>,
    /// The other failover slots, and since when they are unready.
    unready: BTreeMap<String, Instant>,
    query: Option<Task<BTreeSet<String>>>,
    queried_at: Instant,
}

impl SlotReadiness {
    pub(super) async fn update(
        &mut self,
        slots: &BTreeSet<String>,
        replicas: Vec<Upstream>,
        programs: Programs,
    ) {
        self.0.retain(|node, _| !slots.is_empty() && replicas.iter().any(|server| server.node == *node));
        let now = clock::now();
        for server in replicas.into_iter().filter(|_| !slots.is_empty()) {
            let replica = self.0.entry(server.node.clone()).or_default();
            if let Some(query) = replica.query.take_if(|query| query.is_finished()) {
                replica.ready = query.join().await;
            }
            let unready = slots.difference(&replica.ready);
            replica.unready =
                unready.map(|slot| (slot.clone(), *replica.unready.get(slot).unwrap_or(&now))).collect();
            if replica.query.is_none() && now >= replica.queried_at.after(QUERY_INTERVAL) {
                replica.queried_at = now;
                replica.query = Some(Task::spawn(ready_slots(server, programs.clone())));
            }
        }
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let problems = self.0.iter().filter_map(|(node, Replica { unready, .. })| {
            let is_overdue = clock::now() >= unready.values().min()?.after(WARN_AFTER);
            let (slots, replica) = (unready.keys().cloned().collect(), node.clone());
            Some(if is_overdue {
                Details::PostgresqlSlotUnready { slots, replica }
            } else {
                Details::PostgresqlSlotSyncing { slots, replica }
            })
        });
        problems.map(Problem::from).collect()
    }
}

async fn ready_slots(replica: Upstream, programs: Programs) -> BTreeSet<String> {
    replica.value(&programs, READY_SLOTS).await.unwrap_or_default().lines().map(str::to_owned).collect()
}
