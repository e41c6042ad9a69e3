//! Whether the services of a group could start here, while another node has it. A move must not be the first to find that out.
//!
//! Only what costs little and changes nothing is looked at: units, programs and disks that are missing, and rules of the firewall that keep clients out. Those
//! also matter where the group is.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use tokio::task::{AbortHandle, spawn_local};

use super::work::Worker;
use crate::tools::firewall;

/// How often to look.
const EVERY: Duration = Duration::from_secs(30);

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
    /// `ports`: on which clients come. `changed` is called when there is something new to report.
    pub(super) fn new(services: Vec<Rc<Worker>>, ports: Vec<u16>, changed: impl Fn() + 'static) -> Self {
        let found = Rc::new(RefCell::default());
        let last = Rc::clone(&found);
        let work = spawn_local(async move {
            loop {
                let now = Found { obstacle: look(&services).await, shut: firewall::shuts(&ports).await };
                if last.replace(now.clone()) != now {
                    changed();
                }
                tokio::time::sleep(EVERY).await;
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

async fn look(services: &[Rc<Worker>]) -> Option<Problem> {
    for (place, service) in services.iter().enumerate() {
        if let Some(obstacle) = service.obstacle(place == 0).await {
            return Some(obstacle);
        }
    }
    None
}
