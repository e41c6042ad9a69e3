//! Keeps the slots on a replica from filling its disk, and reports them before they are lost. Synchronized slots are
//! exempt: they follow the primary's.

use std::collections::{BTreeMap, BTreeSet};

use agent_api::problem::{Bytes, Details, Problem};
use agent_core::Instant;
use agent_kernel::clock;
use tracing::warn;

use super::GRACE_PERIOD;
use super::info::quote_literal;
use super::session::{Row, Session, SessionError};
use super::settings::{MAX_SLOT_WAL_KEEP_SIZE, Settings};

/// The WAL that a slot may retain, in bytes: xbeat's default for `max_slot_wal_keep_size`.
const RETAINED_MAX: u64 = 1 << 30;

#[derive(Default)]
pub(super) struct ReplicaSlots {
    /// The slots that retain half of the limit, and since when that is reported.
    expiring: BTreeMap<String, Instant>,
    pub(super) problems: Vec<Problem>,
}

impl ReplicaSlots {
    /// `found` lists the replica's slots. `group_slots` are those that it kept for the other nodes as primary.
    pub(super) async fn update(
        &mut self,
        session: &Session,
        found: &[Row],
        group_slots: &BTreeSet<String>,
        settings: &Settings,
    ) {
        let number = |column| found.first().and_then(|slot| slot.number::<u64>(column));
        let limit =
            number("server_limit").unwrap_or(RETAINED_MAX).max(number("kept_anyway").unwrap_or_default());
        let is_users = settings.user_settings.contains(MAX_SLOT_WAL_KEEP_SIZE);
        let is_unlimited = is_users && number("server_limit").is_none();
        let others = |is_wanted: &dyn Fn(&Row) -> bool| {
            &names(found, |slot| !slot.is_true("synced") && is_wanted(slot)) - group_slots
        };
        let retaining = |bytes: u64| others(&|slot| !is_unlimited && slot.number("retained") > Some(bytes));

        let now = clock::now();
        let expiring = retaining(limit / 2);
        let unused = &others(&|slot| !slot.is_true("active")) - &expiring;
        self.expiring =
            expiring.iter().map(|name| (name.clone(), *self.expiring.get(name).unwrap_or(&now))).collect();
        let problems = [
            (!expiring.is_empty()).then(|| Details::PostgresqlSlotExpiring {
                slots: Vec::from_iter(expiring),
                limit: Bytes(limit),
            }),
            (!unused.is_empty()).then(|| Details::PostgresqlSlotUnused { slots: Vec::from_iter(unused) }),
        ];
        self.problems = problems.into_iter().flatten().map(Problem::from).collect();

        let mut doomed = &names(found, |_| true) & group_slots;
        for name in retaining(limit).into_iter().filter(|_| settings.spares_slots() && !is_users) {
            if self.expiring.get(&name).is_some_and(|since| now >= since.after(GRACE_PERIOD)) {
                warn!("dropping the replica's slot {name}, which retains more than {limit} bytes of WAL");
                doomed.insert(name);
            }
        }
        for name in doomed {
            let end_client = format!(
                "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = {}",
                quote_literal(&name)
            );
            // A failure is retried with the next list.
            let _ = session.rows(&end_client).await;
            let _ = drop_slot(session, &name).await;
        }
    }
}

pub(super) fn names(slots: &[Row], is_wanted: impl Fn(&Row) -> bool) -> BTreeSet<String> {
    slots
        .iter()
        .filter(|slot| is_wanted(slot))
        .filter_map(|slot| Some(slot.text("name")?.to_owned()))
        .collect()
}

pub(super) async fn drop_slot(session: &Session, name: &str) -> Result<(), SessionError> {
    session.rows(&format!("SELECT pg_drop_replication_slot({})", quote_literal(name))).await.map(drop)
}
