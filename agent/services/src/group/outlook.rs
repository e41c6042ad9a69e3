//! Whether the services of a group could start here, while another node has it. A move must not be the first to find that out.
//!
//! Only what costs little and changes nothing is looked at: units, programs and disks that are missing, and rules of the firewall that keep clients out. Those
//! also matter where the group is.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_config::ports;
use agent_config::services::{CheckMode, GroupServices, Probe, ServiceKind};
use tokio::task::{AbortHandle, spawn_local};

use super::work::Worker;
use crate::tools::{blocking, firewall, runnable};

/// How often to look.
const EVERY: Duration = Duration::from_secs(30);
/// The interval while the services could not start, so that a fix shows soon.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Clone, Default, PartialEq, Eq)]
struct Found {
    obstacle: Option<Problem>,
    shut: Option<Problem>,
}

/// What was found at the last look.
pub(super) struct Outlook {
    found: Rc<RefCell<Found>>,
    work: AbortHandle,
}

impl Outlook {
    /// `changed` is called when there is something new to report.
    pub(super) fn new(
        services: Vec<Rc<Worker>>,
        settings: &GroupServices,
        changed: impl Fn() + 'static,
    ) -> Self {
        let ports = ports::checked(&settings.checks, |_| false);
        let programs = check_programs(settings);
        let found = Rc::new(RefCell::default());
        let last = Rc::clone(&found);
        let work = spawn_local(async move {
            loop {
                let obstacle = match look(&services).await {
                    None if !programs.is_empty() => {
                        let programs = programs.clone();
                        blocking::run(move || programs.iter().find_map(|program| runnable::inspect(program)))
                            .await
                    }
                    obstacle => obstacle,
                };
                let now = Found { obstacle, shut: firewall::shuts(&ports).await };
                let interval = if now.obstacle.is_some() { RETRY } else { EVERY };
                if last.replace(now.clone()) != now {
                    changed();
                }
                tokio::time::sleep(interval).await;
            }
        });
        Self { found, work: work.abort_handle() }
    }

    /// Why the services could not start, and what to do.
    pub(super) fn obstacle(&self) -> Option<Problem> {
        self.found.borrow().obstacle.clone()
    }

    /// Why no client could reach them here.
    pub(super) fn shut(&self) -> Option<Problem> {
        self.found.borrow().shut.clone()
    }
}

impl Drop for Outlook {
    fn drop(&mut self) {
        self.work.abort();
    }
}

/// Returns the programs of the checks that run only on the holder. There are none if the group's file system may bring them.
fn check_programs(settings: &GroupServices) -> Vec<PathBuf> {
    if settings.services.iter().any(|service| matches!(service.kind, ServiceKind::Filesystem(_))) {
        return Vec::new();
    }
    let monitors = settings.checks.iter().filter(|check| check.mode == CheckMode::Monitor);
    monitors
        .filter_map(|check| if let Probe::Exec { run, .. } = &check.probe { Some(run.clone()) } else { None })
        .collect()
}

async fn look(services: &[Rc<Worker>]) -> Option<Problem> {
    for (place, service) in services.iter().enumerate() {
        if let Some(obstacle) = service.obstacle(place == 0).await {
            return Some(obstacle);
        }
    }
    None
}
