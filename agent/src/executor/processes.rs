//! Whether the services of a group are certainly dead, while no executor says how they do. A healthy database must not be stopped because the
//! executor hangs, and a dead one must not keep its group.

use std::path::PathBuf;

use agent_api::executor::protocol::GroupReport;
use agent_api::executor::service::Phase;
use agent_kernel::cgroup::Cgroup;

#[derive(Default)]
pub(super) struct Processes {
    /// The directories of each service that runs, as the executor said last.
    told: Vec<Vec<PathBuf>>,
    /// Of services that this process has seen alive: it may not see all cgroups.
    seen: Vec<Vec<Cgroup>>,
}

impl Processes {
    pub(super) fn heard(&mut self, report: &GroupReport) {
        let running = report.services.iter().filter(|service| service.phase == Phase::Running);
        let told: Vec<Vec<PathBuf>> = running.map(|service| service.processes.clone()).collect();
        if told != self.told {
            self.seen =
                told.iter().map(|service| service.iter().cloned().map(Cgroup::at).collect()).collect();
            self.seen.retain(|service| service.iter().any(has_processes));
            self.told = told;
        }
    }

    /// Whether all processes of a service have ended.
    pub(super) fn are_dead(&self) -> bool {
        let may_live = |cgroup: &Cgroup| cgroup.is_populated().unwrap_or(true);
        self.seen.iter().any(|service| !service.iter().any(may_live))
    }
}

fn has_processes(cgroup: &Cgroup) -> bool {
    cgroup.is_populated().unwrap_or(false)
}
