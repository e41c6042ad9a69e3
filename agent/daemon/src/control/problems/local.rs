//! Detects problems local to this node: in the agent process, its files, the executor, and helper programs.

use agent_api::problem::{Details, Problem};
use agent_api::states::ProgramState;
use agent_api::states::Word::Known;
use agent_api::status::{ModifiedFile, ProcessStatus, Status};

use crate::channels::clients::CONNECTIONS_MAX;

/// Number of hook runs with leftover processes at which a leak is reported. A hook that starts one daemon per
/// group stays below it.
const BACKGROUND_MAX: usize = 20;

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = check_process(&status.process);
    found.extend(check_executor(status));
    found.extend(check_programs(status));
    let fence = status.find_node(&status.node).and_then(|me| me.fence.as_ref());
    for device in fence.iter().flat_map(|fence| &fence.devices) {
        let agent = device.agent.clone();
        found.extend(device.last.failure.clone().map(|reason| Details::UnfencingFailed { agent, reason }));
    }
    let etcd_failure = status.etcd.as_ref().and_then(|etcd| etcd.last.failure.clone());
    found.extend(etcd_failure.map(|reason| Details::EtcdDown { reason }));
    let limit = CONNECTIONS_MAX as u64;
    if status.groups.iter().filter_map(|group| group.connections).sum::<u64>() >= limit {
        found.push(Details::ConnectionTableFull { limit });
    }
    found.into_iter().map(|details| details.on(&status.node)).collect()
}

fn check_process(process: &ProcessStatus) -> Vec<Details> {
    let mut found =
        Vec::from_iter(process.cannot_save.clone().map(|reason| Details::StateDirUnwritable { reason }));
    found.extend(process.shares_state.then_some(Details::StateDirShared {}));
    found.extend(process.failure.clone().map(|reason| Details::RestartFailed { reason }));
    found.extend(process.modified_files.iter().cloned().map(
        |ModifiedFile { file, parts, error }| match error {
            Some(error) => Details::FileInvalid { file, error },
            None => Details::FileNotReloaded { file, parts },
        },
    ));
    found
}

fn check_executor(status: &Status) -> Option<Details> {
    let executor = status.executor.as_ref()?;
    if let Some(reason) = executor.unreachable_reason.clone() {
        return Some(Details::ExecutorDown { reason });
    }
    let version = executor.version.clone().filter(|_| executor.is_outdated)?;
    Some(Details::ExecutorOutdated { executor: version, agent: status.version.clone() })
}

fn check_programs(status: &Status) -> Vec<Details> {
    let ended = status.programs.iter().filter(|program| program.state == Known(ProgramState::Ended));
    let failed = ended.filter_map(|program| {
        Some(Details::ProgramFailed { program: program.run.clone(), reason: program.last.failure.clone()? })
    });
    let leaking = status.hooks.iter().filter(|hook| hook.background >= BACKGROUND_MAX);
    let leaking = leaking
        .map(|hook| Details::HookLeaksProcesses { hook: hook.run.clone(), runs: hook.background as u64 });
    let undelivered = status.notices.iter().filter(|notices| notices.waiting > 0).filter_map(|notices| {
        let reason = notices.failure.clone()?;
        Some(Details::NoticeUndelivered {
            to: notices.to.clone(),
            waiting: notices.waiting as u64,
            failing_ms: notices.failing,
            reason,
        })
    });
    failed.chain(leaking).chain(undelivered).collect()
}

#[cfg(test)]
mod tests {
    use agent_api::notifications::DeliveryStatus;
    use agent_api::problem::Code;
    use agent_api::services::{
        DeviceStatus, EtcdStatus, ExecutorStatus, FenceStatus, HookStatus, ProgramStatus,
    };

    use super::*;
    use crate::control::problems::testing::{assert_raised, failure, names};

    fn unread(status: &mut Status, error: Option<&str>) {
        let file = ModifiedFile {
            file: "xbeat.toml".to_owned(),
            parts: names(["groups"]),
            error: error.map(str::to_owned),
        };
        status.process.modified_files.push(file);
    }

    #[test]
    fn each_agent_fault_is_the_top_problem() {
        assert_raised(&[
            (
                |status| status.process.cannot_save = Some("/v: read-only".to_owned()),
                Code::StateDirUnwritable,
                "directory /v: read-only.",
            ),
            (|status| status.process.shares_state = true, Code::StateDirShared, "`state_dir` in `[runtime]`"),
            (
                |status| status.process.failure = Some("no binary".to_owned()),
                Code::RestartFailed,
                "no binary",
            ),
            (|status| unread(status, None), Code::FileNotReloaded, "(groups), but not reloaded"),
            (
                |status| unread(status, Some("line 3")),
                Code::FileInvalid,
                "line 3. Run `xbeat check` on alpha.",
            ),
            (
                |status| status.groups[0].connections = Some(CONNECTIONS_MAX as u64),
                Code::ConnectionTableFull,
                "65536",
            ),
        ]);
    }

    #[test]
    fn each_executor_fault_is_the_top_problem() {
        assert_raised(&[
            (
                |status| {
                    status.executor = Some(ExecutorStatus {
                        unreachable_reason: Some("it has ended".into()),
                        ..ExecutorStatus::default()
                    })
                },
                Code::ExecutorDown,
                "not monitored on alpha: it has ended.",
            ),
            (
                |status| {
                    let version = Some("0.3.0".to_owned());
                    status.executor =
                        Some(ExecutorStatus { version, is_outdated: true, ..ExecutorStatus::default() });
                },
                Code::ExecutorOutdated,
                "runs xbeat 0.3.0",
            ),
            (
                |status| status.etcd = Some(EtcdStatus { last: failure("timeout"), ..EtcdStatus::default() }),
                Code::EtcdDown,
                "timeout",
            ),
            (
                |status| {
                    let device = DeviceStatus {
                        agent: "fence_scsi".to_owned(),
                        last: failure("no key"),
                        ..DeviceStatus::default()
                    };
                    status.nodes[0].fence =
                        Some(FenceStatus { devices: vec![device], ..FenceStatus::default() });
                },
                Code::UnfencingFailed,
                "fence_scsi cannot unfence alpha, so it has no access to its shared storage: no key.",
            ),
            (
                |status| {
                    let state = Known(ProgramState::Ended);
                    status.programs.push(ProgramStatus {
                        run: "/bin/x".to_owned(),
                        state,
                        restarts: 1,
                        last: failure("exit 1"),
                    });
                },
                Code::ProgramFailed,
                "/bin/x failed on alpha: exit 1.",
            ),
            (
                |status| status.hooks.push(HookStatus { run: "/bin/h".to_owned(), background: 20 }),
                Code::HookLeaksProcesses,
                "20 runs",
            ),
            (
                |status| {
                    status.notices.push(DeliveryStatus {
                        to: "root".to_owned(),
                        waiting: 2,
                        failure: Some("refused".to_owned()),
                        failing: None,
                    })
                },
                Code::NoticeUndelivered,
                "to root, and has queued 2: refused.",
            ),
        ]);
    }
}
