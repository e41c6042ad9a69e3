//! Keeps a task running that looks after a server. If a defect has ended the task, people are told, and a new one begins.

use std::pin::Pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::Status;
use crate::tools::lasting::lasting;
use agent_api::executor::protocol::{Replication, ReplicationRole};

/// The message that people read until the next keeper has checked the server.
const DEFECT: &str = "nobody looks after the server for a moment, because of a defect of xbeat: please report what the log of xbeat-executor says";

/// How long a keeper may take for one check and its next step. Stopping a server takes less than a minute.
const TURN_LIMIT: Duration = Duration::from_secs(180);

/// The result of a keeper's turn. A turn that takes too long is given up, so that people hear of it, and the next one begins.
pub(super) async fn limited(
    turn: impl Future<Output = Result<Duration, String>>,
) -> Result<Duration, String> {
    timeout(TURN_LIMIT, turn).await.unwrap_or_else(|_| {
        Err(format!("the disk or the server has not answered for {} s", TURN_LIMIT.as_secs()))
    })
}

/// The work of a keeper.
pub(super) type Keeping = Pin<Box<dyn Future<Output = ()>>>;

/// Returns once a keeper has ended without a defect.
pub(super) async fn keep(begin: impl Fn() -> Keeping, status: watch::Sender<Status>, changed: impl Fn()) {
    let tell = || {
        status.send_modify(|status| {
            let role = status.replication.take().map_or(ReplicationRole::Stopped, |before| before.role);
            status.replication =
                Some(Replication { role, obstacle: Some(DEFECT.to_owned()), newest_age: None });
        });
        changed();
    };
    lasting("the keeper of a database", begin, tell).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::task::LocalSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn people_hear_that_nobody_looks_after_the_server() {
        let (status, heard) = watch::channel(Status::default());
        let (begun, reports) = (Cell::new(0), Cell::new(0));
        let begin = || -> Keeping {
            begun.set(begun.get() + 1);
            let is_last = begun.get() == 2;
            Box::pin(async move { assert!(is_last, "an odd answer") })
        };
        let changed = || {
            let obstacle = heard.borrow().replication.clone().and_then(|it| it.obstacle);
            assert!(obstacle.unwrap_or_default().contains("a defect of xbeat"));
            reports.set(reports.get() + 1);
        };
        LocalSet::new().run_until(keep(begin, status, changed)).await;
        assert_eq!((begun.get(), reports.get()), (2, 1));
    }
}
