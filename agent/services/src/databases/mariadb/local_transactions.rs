//! Keeps a replica replicating after local transactions that change no data, such as `FLUSH PRIVILEGES`.
//!
//! They count only if the replica's binary log lists each one as `FLUSH`, `ANALYZE TABLE` or `OPTIMIZE TABLE`. The two
//! histories are then made equal, so that no later comparison needs an exception:
//!
//! | server | effect of such a transaction | remedy |
//! |---|---|---|
//! | MariaDB | it takes the number of the primary's next one, which stops the applier | the replica resets its binary log |
//! | MySQL | after a switchover, the old primary would ask for it | the primary commits an empty one with its GTID |

use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::replication::Progress;
use tracing::{info, warn};

use super::dialect::quote_literal;
use super::error_code::ErrorCode;
use super::gtid_set::format_uuid;
use super::history::GtidHistory;
use super::info::ServerInfo;
use super::instance::Instance;
use super::login::{self, Login};
use super::wire::{QUERY_TIMEOUT, Session, WireError};
use super::{Snapshot, binary_logs};
use crate::databases::host::Task;

/// Maximum number of binary log files that are searched, from the newest.
const FILES_MAX: usize = 10;
/// Backoff after a failure that says nothing about the transactions.
const BACKOFF: Duration = Duration::from_secs(1);

/// Transactions that a server has written as a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LocalTransactions {
    /// Their GTIDs, up to the number.
    prefix: String,
    numbers: Vec<(u64, u64)>,
}

impl LocalTransactions {
    fn find(snapshot: &Snapshot, replica: &ServerInfo, primary: Option<&ServerInfo>) -> Option<Self> {
        // A former primary has no source until it has been compared.
        if !replica.is_read_only || !snapshot.has_peer_as_source(replica) {
            return None;
        }
        Self::from_histories(replica, primary)
    }

    fn from_histories(replica: &ServerInfo, primary: Option<&ServerInfo>) -> Option<Self> {
        let (prefix, numbers) = match (&replica.history, primary.map(|primary| &primary.history)) {
            (GtidHistory::Mariadb { server, positions }, _) => {
                let first = replica.resumes_after.map_or(0, |gtid| gtid.sequence).saturating_add(1);
                let last = positions.last_sequences().get(server).filter(|last| **last >= first)?;
                (format!("0-{server}-"), vec![(first, *last)])
            }
            (GtidHistory::Mysql { server, set }, Some(GtidHistory::Mysql { set: other, .. })) => {
                (format!("{}:", format_uuid(*server)), set.ranges_missing_from(other, *server))
            }
            (GtidHistory::Mysql { .. }, _) => return None,
        };
        (!numbers.is_empty()).then_some(Self { prefix, numbers })
    }

    fn own(snapshot: &Snapshot) -> Option<Self> {
        let replica = snapshot.info.as_ref().filter(|_| !snapshot.is_foreign())?;
        Self::find(snapshot, replica, snapshot.peer.primary())
    }

    /// Returns whether a text has one of their GTIDs.
    fn are_named_in(&self, text: &str) -> bool {
        let gtids = text.split([' ', '\'', ',', '[', ']']);
        let mut numbers = gtids.filter_map(|gtid| gtid.strip_prefix(&self.prefix)?.parse::<u64>().ok());
        numbers.any(|number| self.numbers.iter().any(|(first, last)| (*first..=*last).contains(&number)))
    }

    /// Returns whether the server of `session` lists each transaction as a statement that changes no data.
    async fn are_harmless(&self, session: &mut Session) -> Result<bool, WireError> {
        let count = self.numbers.iter().map(|(first, last)| last - first + 1).fold(0, u64::saturating_add);
        let mut seen = 0;
        for (file, _) in binary_logs::list(session).await?.iter().rev().take(FILES_MAX) {
            let mut is_wanted = false;
            let mut has_other = false;
            // MariaDB may skip numbers, but each of its files begins with the last GTID of each server.
            let mut has_first = false;
            let statement = format!("SHOW BINLOG EVENTS IN {}", quote_literal(file));
            let scan = session.scan(QUERY_TIMEOUT, &statement, |event| {
                let (kind, text) = (event.text("Event_type"), event.text("Info"));
                has_other |= is_wanted && (kind != "Query" || !is_harmless(text));
                has_first |= kind == "Gtid_list" && !self.are_named_in(text);
                is_wanted = kind == "Gtid" && self.are_named_in(text);
                // MariaDB shows `BEGIN` here, and MySQL as the first statement.
                has_other |= is_wanted && !text.starts_with("GTID ") && !text.starts_with("SET @@");
                seen += u64::from(is_wanted);
            });
            scan.await?;
            if has_other || has_first || seen == count {
                return Ok(!has_other && seen > 0);
            }
        }
        Ok(false)
    }
}

/// Returns whether a statement, as `SHOW BINLOG EVENTS` prints it, changes no data.
fn is_harmless(mut text: &str) -> bool {
    if let Some(rest) = text.strip_prefix("use `") {
        // A backtick in the name is doubled, so the name ends at the first one that is not.
        let is_closed = |end: &usize| rest[..*end].matches('`').count() % 2 == 0;
        let Some(end) = rest.match_indices("`; ").map(|(end, _)| end).find(is_closed) else { return false };
        text = &rest[end + 3..];
    }
    // The server executes a comment that begins with `!` or `M!`.
    while let Some(comment) =
        text.trim_start().strip_prefix("/*").filter(|rest| !rest.starts_with(['!', 'M']))
    {
        text = comment.split_once("*/").map_or("", |(_, rest)| rest);
    }
    let text = text.to_uppercase();
    let mut words = text.split(|c: char| c.is_whitespace() || c == '`').filter(|word| !word.is_empty());
    matches!(
        (words.next(), words.next()),
        (Some("FLUSH"), _) | (Some("ANALYZE" | "OPTIMIZE"), Some("TABLE" | "TABLES"))
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Harmless,
    /// They may have changed data, or could not be read or removed.
    Conflict,
}

/// The review of the newest local transactions, on either node.
#[derive(Default)]
pub(super) struct Review {
    /// It returns no verdict if it is to be repeated.
    running: Option<(LocalTransactions, Task<Option<Verdict>>)>,
    finished: Option<(LocalTransactions, Verdict)>,
}

impl Review {
    /// Returns whether this replica has local transactions that are no conflict, or not yet.
    pub(super) fn is_excused(&self, snapshot: &Snapshot) -> bool {
        // After a conflict, further writes must not make it undecided again.
        let has_conflict = matches!(self.finished, Some((_, Verdict::Conflict)));
        LocalTransactions::own(snapshot).is_some() && !has_conflict
    }

    /// Reviews this replica's transactions. Returns `Pending` while replication must not be touched.
    pub(super) async fn resolve_own(&mut self, snapshot: &Snapshot, is_ahead: bool) -> Progress {
        let found = LocalTransactions::own(snapshot);
        if is_ahead {
            *self = Self { running: None, finished: found.map(|found| (found, Verdict::Conflict)) };
            return Progress::Done;
        }
        let instance = snapshot.instance.clone();
        self.update(found, async move |found| review_own(&found, &instance).await).await;
        let is_removing = snapshot.instance.dialect == Dialect::Mariadb && self.is_excused(snapshot);
        if is_removing { Progress::Pending } else { Progress::Done }
    }

    /// Reviews the transactions of this MySQL primary's replica, to which `login` leads.
    pub(super) async fn resolve_peers(&mut self, snapshot: &Snapshot, login: Login) {
        let primary =
            snapshot.info.as_ref().filter(|info| !info.is_read_only && login.dialect == Dialect::Mysql);
        let pair = snapshot.peer.info().zip(primary);
        let found =
            pair.and_then(|(replica, primary)| LocalTransactions::find(snapshot, replica, Some(primary)));
        let instance = snapshot.instance.clone();
        self.update(found, async move |found| adopt(&found, &login, &instance).await).await;
    }

    async fn update(
        &mut self,
        found: Option<LocalTransactions>,
        review: impl AsyncFnOnce(LocalTransactions) -> Result<Option<Verdict>, WireError> + 'static,
    ) {
        if let Some((reviewed, task)) = self.running.take_if(|(_, task)| task.is_finished()) {
            self.finished = task.join().await.map(|verdict| (reviewed, verdict));
            // The observation may be older than the task's effect.
            return;
        }
        self.finished.take_if(|(reviewed, verdict)| {
            found.is_none() || *verdict == Verdict::Harmless && found.as_ref() != Some(reviewed)
        });
        if let Some(found) = found.filter(|_| self.running.is_none() && self.finished.is_none()) {
            let work = review(found.clone());
            self.running = Some((found, Task::spawn(conclude(work))));
        }
    }
}

async fn conclude(review: impl Future<Output = Result<Option<Verdict>, WireError>>) -> Option<Verdict> {
    let error = match review.await {
        Ok(verdict) => return verdict,
        Err(error) => error,
    };
    warn!("cannot resolve the replica's local transactions: {error}");
    if error.is_refusal() && !error.code().map(ErrorCode).is_some_and(ErrorCode::is_passing) {
        return Some(Verdict::Conflict);
    }
    tokio::time::sleep(BACKOFF).await;
    None
}

async fn review_own(found: &LocalTransactions, instance: &Instance) -> Result<Option<Verdict>, WireError> {
    let (_, mut session) = login::open(instance).await?;
    let verdict = match (found.are_harmless(&mut session).await?, instance.dialect) {
        (false, _) => Some(Verdict::Conflict),
        (true, Dialect::Mysql) => Some(Verdict::Harmless),
        (true, Dialect::Mariadb) => remove(found, &mut session, instance).await.map(|()| None)?,
    };
    session.close().await;
    Ok(verdict)
}

/// Takes a MariaDB's binary log back to the last replicated transaction, as after a clone.
async fn remove(
    found: &LocalTransactions,
    session: &mut Session,
    instance: &Instance,
) -> Result<(), WireError> {
    session.run("SET lock_wait_timeout = 1").await?;
    session.run("FLUSH LOCAL TABLES WITH READ LOCK").await?;
    let info = ServerInfo::query(session).await?;
    if info.is_read_only && LocalTransactions::from_histories(&info, None).as_ref() == Some(found) {
        info!(
            "resetting the binary log of {}: its local transactions are only FLUSH, ANALYZE or OPTIMIZE",
            instance.directory.display()
        );
        let last = info.resumes_after.map_or_default(|gtid| gtid.to_string());
        session.run("RESET MASTER").await?;
        session.run(&format!("SET GLOBAL gtid_binlog_state = '{last}'")).await?;
    }
    Ok(())
}

/// Commits an empty transaction on the local MySQL for each harmless one of its `replica`.
async fn adopt(
    found: &LocalTransactions,
    replica: &Login,
    instance: &Instance,
) -> Result<Option<Verdict>, WireError> {
    let mut session = replica.connect().await?;
    let are_harmless = found.are_harmless(&mut session).await?;
    session.close().await;
    if !are_harmless {
        return Ok(Some(Verdict::Conflict));
    }
    info!("{} adopts the GTIDs of the replica's FLUSH, ANALYZE or OPTIMIZE", instance.directory.display());
    let (_, mut session) = login::open(instance).await?;
    for number in found.numbers.iter().flat_map(|(first, last)| *first..=*last) {
        for statement in [&format!("SET gtid_next = '{}{number}'", found.prefix), "BEGIN", "COMMIT"] {
            session.run(statement).await?;
        }
    }
    session.close().await;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flush_analyze_and_optimize_are_harmless() {
        for (statement, expected) in [
            ("flush privileges", true),
            ("use `shop`; ANALYZE TABLE `orders`", true),
            ("use `a``b`; /* nightly */ optimize table`t`", true),
            ("use `shop`; ANALYZE UPDATE t SET a = 1", false),
            ("use `x``; FLUSH `; DROP TABLE t", false),
            ("/*!DROP TABLE t, */ FLUSH", false),
            ("/*M!DROP TABLE t, */ FLUSH", false),
            ("REPAIR TABLE t", false),
            ("BEGIN", false),
            ("/* FLUSH", false),
            ("", false),
        ] {
            assert_eq!(is_harmless(statement), expected, "{statement}");
        }
    }
}
