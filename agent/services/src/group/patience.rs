//! How long clients wait for services here before another node should take the group, if one is ready.
//!
//! This is only for services that another node could run at once. A database may have to recover, and would begin with that anew elsewhere.

use std::rc::Rc;
use std::time::Duration;

use agent_api::executor::service::FAILOVER_DELAY;
use agent_core::Instant;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::sleep;

use super::work::Worker;
use crate::sequence::start_limit;

/// Replaces [`FAILOVER_DELAY`] while the services are at work. On the next node they would have to do that work again.
const PATIENCE_AT_WORK: Duration = Duration::from_secs(60);

pub(super) struct Patience {
    /// Since when clients wait.
    pub(super) since: Instant,
    work: AbortHandle,
}

impl Patience {
    /// Clients begin to wait for these services. `is_over` is called once they have waited for long.
    pub(super) fn new(services: Vec<Rc<Worker>>, since: Instant, is_over: impl FnOnce() + 'static) -> Self {
        let work = spawn_local(async move {
            // Whoever writes how long a start may take knows it better.
            let start =
                services.iter().filter_map(|service| service.configured_start()).max().unwrap_or_default();
            let usage = async || {
                let mut used = Vec::new();
                for service in &services {
                    used.push(service.usage().await);
                }
                used.into_iter().sum()
            };
            tokio::select! {
                () = start_limit::rested(FAILOVER_DELAY.max(start), usage) => {}
                () = sleep(PATIENCE_AT_WORK.max(start)) => {}
            }
            is_over();
        });
        Self { since, work: work.abort_handle() }
    }
}

impl Drop for Patience {
    fn drop(&mut self) {
        self.work.abort();
    }
}
