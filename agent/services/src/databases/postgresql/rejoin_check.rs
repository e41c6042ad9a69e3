//! Checks on a primary that its replicas admit its login. It uses none until a switchover, when a stale
//! password would keep it from rejoining.

use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_core::Instant;
use agent_kernel::clock;

use super::prerequisites::AdminCommands;
use super::programs::Programs;
use super::upstream::Upstream;
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct RejoinCheck {
    task: Option<Task<Option<Problem>>>,
    due_at: Instant,
    /// Set if the last login was refused. One refusal may come from a replica that is just starting.
    was_refused: bool,
    pub(super) problem: Option<Problem>,
}

impl PostgresqlEngine {
    pub(super) async fn update_rejoin_check(&mut self, snapshot: &Snapshot) {
        let replicas = self.streaming_replicas(snapshot);
        let programs = self.programs(snapshot);
        let check = &mut self.rejoin_check;
        if replicas.is_empty() {
            *check = RejoinCheck::default();
            return;
        }
        let now = clock::now();
        if let Some(task) = check.task.take_if(|task| task.is_finished()) {
            let problem = task.join().await;
            let is_repeated = std::mem::replace(&mut check.was_refused, problem.is_some());
            check.due_at = now.after(if check.was_refused { GRACE_PERIOD } else { CHECK_INTERVAL });
            check.problem = problem.filter(|_| is_repeated);
        }
        if check.task.is_none() && now >= check.due_at {
            let passfile = AdminCommands::new(&snapshot.server.instance).passfile();
            check.task = Some(Task::spawn(first_refusal(replicas, programs, passfile)));
        }
    }
}

async fn first_refusal(replicas: Vec<Upstream>, programs: Programs, passfile: String) -> Option<Problem> {
    for mut replica in replicas {
        // A replica without `hot_standby` refuses everybody, but would not as a primary.
        if let (Err(EngineError::Refused(reason)), _) = replica.status(&programs).await
            && replica.is_accepting(&programs).await
        {
            return Some(Details::PostgresqlCannotRejoin { replica: replica.node, reason, passfile }.into());
        }
    }
    None
}
