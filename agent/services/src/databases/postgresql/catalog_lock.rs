//! Tells a lock on a system catalog from a hung server.
//!
//! `VACUUM FULL pg_class` blocks every login to its database, and may block xbeat's own queries, while other
//! sessions keep committing. So the evidence comes from the process titles.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::data_directory::Postmaster;
use super::session::Session;
use crate::databases::engine::EngineError;
use crate::databases::owner::{Owner, system};
use crate::util::blocking;

pub(super) const PROBLEM: &str = "new connections wait for a lock on a system catalog. This causes no failover: \
     end the session that holds the lock, or wait for it";
/// The end of the title of a backend that waits for a lock during its login.
const BLOCKED_TITLE: &str = " startup waiting";
/// Interval at which a pending login is inspected.
const INSPECT_INTERVAL: Duration = Duration::from_millis(500);

/// Whether logins were last found to wait for a lock.
#[derive(Clone, Default)]
pub(super) struct CatalogLock(Rc<Cell<bool>>);

impl CatalogLock {
    pub(super) fn is_held(&self) -> bool {
        self.0.get()
    }

    /// Runs a login, unless it would wait for the lock. Each abandoned login occupies a connection slot until
    /// the lock is released. Returns `None` if it was skipped or abandoned.
    pub(super) async fn log_in<T>(
        &self,
        postmaster: &Postmaster,
        login: impl Future<Output = T>,
    ) -> Option<T> {
        if self.is_held() && self.inspect(postmaster).await {
            return None;
        }
        let blocked = async {
            loop {
                sleep(INSPECT_INTERVAL).await;
                if self.inspect(postmaster).await {
                    break;
                }
            }
        };
        tokio::select! {
            result = login => Some(result),
            () = blocked => None,
        }
    }

    pub(super) async fn probe_login(self, postmaster: Postmaster, owner: Owner) -> Result<(), EngineError> {
        let result = self.log_in(&postmaster, Session::probe(&postmaster, &owner)).await;
        Ok(result.ok_or_else(|| EngineError::Refused(PROBLEM.to_owned()))??)
    }

    async fn inspect(&self, postmaster: &Postmaster) -> bool {
        let process = postmaster.process;
        let is_held = blocking::run(move || {
            let mut titles = system::children(process).into_iter().flat_map(system::arguments);
            titles.any(|title| title.trim_end().ends_with(BLOCKED_TITLE))
        });
        self.0.set(is_held.await);
        self.is_held()
    }
}
