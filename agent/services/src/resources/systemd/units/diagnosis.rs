//! Explains why a systemd unit is not running: a command failed, it exits right after its start, a condition
//! is not met, or a dependency did not start.

use agent_config::shell::shell_word;

use super::{Member, UnitState, Units};
use crate::resources::systemd::guard;
use crate::util::program;
use agent_api::problem::{Details, Problem};

/// A condition or an assertion of a unit file.
#[derive(Clone, Debug, serde::Deserialize, zbus::zvariant::Type, zbus::zvariant::OwnedValue)]
pub(super) struct Condition {
    /// The name of the condition, such as `ConditionPathExists`.
    key: String,
    is_alternative: bool,
    is_negated: bool,
    value: String,
    /// Negative if the condition was not met, and 0 if it was not checked.
    result: i32,
}

/// An `Exec...=` command of a unit, and the result of its last run.
#[derive(Clone, Debug, serde::Deserialize, zbus::zvariant::Type, zbus::zvariant::OwnedValue)]
pub(super) struct ExecCommand {
    path: String,
    arguments: Vec<String>,
    may_fail: bool,
    started_us: u64,
    started_monotonic_us: u64,
    ended_us: u64,
    ended_monotonic_us: u64,
    process: u32,
    /// The `si_code` of waitid(2).
    code: i32,
    status: i32,
}

/// The value of [`ExecCommand::code`] for a program that exited.
const CLD_EXITED: i32 = 1;

impl Condition {
    /// Formats the condition as in the unit file.
    fn text(&self) -> String {
        let alternative = if self.is_alternative { "|" } else { "" };
        let negated = if self.is_negated { "!" } else { "" };
        format!("{}={alternative}{negated}{}", self.key, self.value)
    }
}

impl Units {
    pub(crate) async fn reason(&self, member: &Member, state: &UnitState) -> String {
        if state.active == "inactive"
            && let Ok(Some(reason)) = self.why_not_started(member).await
        {
            return reason;
        }
        if state.is_done()
            && let Ok(Some(problem)) = self.oneshot_problem(member).await
        {
            return problem.to_string();
        }
        let failed = match state.has_failed_control_process() {
            true => self.failed_command(member).await.ok().flatten(),
            false => None,
        };
        let description = failed.unwrap_or_else(|| state.describe_result());
        format!("{description}: see `journalctl -u {}`", shell_word(&member.name))
    }

    /// Describes the command that failed before or after the main program, such as `nginx -t`. systemd's
    /// result has only the main program's status.
    async fn failed_command(&self, member: &Member) -> zbus::Result<Option<String>> {
        let service = self.service(member).await?;
        for (key, commands) in [
            ("ExecStartPre", service.exec_start_pre().await?),
            ("ExecStart", service.exec_start().await?),
            ("ExecStartPost", service.exec_start_post().await?),
        ] {
            if let Some(failed) =
                commands.iter().find(|command| command.code == CLD_EXITED && command.status != 0)
            {
                return Ok(Some(format!(
                    "its {key}= ({}) ended with exit code {}",
                    failed.path, failed.status
                )));
            }
        }
        Ok(None)
    }

    /// Returns why a loaded unit could not be kept running here, without starting it. Conditions are checked
    /// only if `is_first`, since an earlier service may satisfy them.
    pub(crate) async fn precheck(&self, unit: &str, is_first: bool) -> zbus::Result<Option<Problem>> {
        for member in &self.family(unit).await?.members {
            let problem = self.oneshot_problem(member).await?;
            if problem.is_some() {
                return Ok(problem);
            }
            if is_first && self.query_state(member).await?.is_down() {
                let unmet = self.unmet_condition(member).await?;
                if unmet.is_some() {
                    return Ok(unmet);
                }
            }
        }
        Ok(None)
    }

    async fn oneshot_problem(&self, member: &Member) -> zbus::Result<Option<Problem>> {
        let service = self.service(member).await?;
        // Only services have a start type.
        let is_oneshot = service.kind().await.is_ok_and(|kind| kind == "oneshot");
        if !is_oneshot || service.remain_after_exit().await? {
            return Ok(None);
        }
        Ok(Some(Details::UnitOneshot { unit: member.name.clone() }.into()))
    }

    /// Returns a condition of the unit that is currently not met. systemd itself checks them only at a start.
    async fn unmet_condition(&self, member: &Member) -> zbus::Result<Option<Problem>> {
        let unit = self.unit(&member.path).await?;
        let all = [unit.conditions().await?, unit.asserts().await?].concat();
        let texts: Vec<String> = all
            .iter()
            .filter(|condition| !guard::is_guard_condition(&condition.value))
            .map(Condition::text)
            .collect();
        if texts.is_empty() {
            return Ok(None);
        }
        let arguments = ["condition"].into_iter().chain(texts.iter().map(String::as_str));
        let analysis =
            program::capture_output(program::command("systemd-analyze", arguments), program::CAPTURE_TIMEOUT);
        // Without output, assume that the conditions are met.
        let output = analysis.await.map_or_default(|output| [output.stdout, output.stderr].concat());
        let output = String::from_utf8_lossy(&output);
        let unmet = texts.iter().find(|text| output.contains(&format!("{text} failed")));
        Ok(unmet.map(|text| {
            Details::UnitConditionUnmet { unit: member.name.clone(), condition: text.clone() }.into()
        }))
    }

    async fn why_not_started(&self, member: &Member) -> zbus::Result<Option<String>> {
        let unit = self.unit(&member.path).await?;
        let mut conditions = Vec::new();
        if !unit.condition_result().await? {
            conditions = unit.conditions().await?;
        } else if !unit.assert_result().await? {
            conditions = unit.asserts().await?;
        }
        if let Some(unmet) = conditions.iter().find(|condition| condition.result < 0) {
            return Ok(Some(format!("systemd does not start it: {} is not met", unmet.text())));
        }
        // The signal about the unit's last job arrived before the replies above.
        if !self.cache.failed_by_dependency.borrow().contains(&member.name) {
            return Ok(None);
        }
        let needed = [unit.requires().await?, unit.requisite().await?, unit.binds_to().await?].concat();
        for name in needed {
            let path = self.manager.load_unit(&name).await?;
            let state = match self.unit(&path).await?.active_state().await?.as_str() {
                "failed" => "has failed",
                "inactive" => "does not run",
                _ => continue,
            };
            let status = format!("systemctl status {}", shell_word(&name));
            return Ok(Some(format!("it needs {name}, which {state}: see `{status}`")));
        }
        Ok(None)
    }
}
