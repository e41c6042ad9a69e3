//! Prepares a replica for promotion: stops the I/O thread, applies the relay log, and rolls back any
//! partially received transaction.

use agent_config::services::Dialect;
use agent_core::replication::Progress;

use super::info::ServerInfo;
use super::replica::RelayLogState;
use super::{MariadbEngine, Snapshot, statements};
use crate::databases::engine::{ActionResult, EngineError};

impl MariadbEngine {
    pub(super) async fn drain_relay_log(&mut self, snapshot: &Snapshot) -> ActionResult {
        if let Some(refusal) = &snapshot.refusal {
            return Err(EngineError::Refused(snapshot.explain(refusal)));
        }
        let Some(info) = &snapshot.info else { return Ok(Progress::Pending) };
        // They would stop the applier.
        if info.unapplied() > 0
            && self.local_transactions.resolve_own(snapshot, false).await == Progress::Pending
        {
            return Ok(Progress::Pending);
        }
        if let RelayLogState::Stuck(cause) = self.apply_relay_log(snapshot, info).await? {
            return Err(EngineError::Corrupt(format!(
                "it cannot apply its relay log: start the other node, which has these rows. {cause}"
            )));
        }
        if self.replica.is_scanning() {
            return Ok(Progress::Pending);
        }
        // MariaDB stops receiving immediately, but reports that only after it has tried to reach its dead
        // primary.
        self.stop_receiving(info).await?;
        let mut info = ServerInfo::query(self.session()?).await?;
        self.replica.update(&mut info, self.process).await;
        let applier = info.replica_status.as_ref().filter(|status| status.is_applier_running);
        if info.unapplied() > 0 {
            let Some(applier) = applier else { return Ok(Progress::Pending) };
            if !statements::wait_until_applied(self.session()?, &applier.received).await? {
                // The applier may be blocked by the locks of a report or a backup.
                statements::kill_clients(self.session()?).await?;
                return Ok(Progress::Pending);
            }
        }
        if applier.is_some() && snapshot.instance.dialect == Dialect::Mysql {
            statements::stop_applying(self.session()?, &snapshot.instance).await?;
        }
        Ok(Progress::Done)
    }
}
