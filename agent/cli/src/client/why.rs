//! `xbeat why`: shows recent failovers and switchovers with their causes, the clients that have not
//! reconnected, and why nodes were late.

use std::path::{Path, PathBuf};

use agent_api::clients::missing_count_text;
use agent_api::heartbeat_gaps::HeartbeatGap;
use agent_api::request::{Request, Response};
use agent_api::status::Status;
use agent_api::transitions::GroupTransition;
use clap::Args;

use crate::client::table::columns;
use crate::client::{Agent, clients, json_lines, tune, version_mismatch};
use crate::print::{self, Exit, Failure};

#[derive(Debug, Args)]
pub(crate) struct WhyArgs {
    /// Show only this group
    group: Option<String>,
    /// Print each failover or switchover as one line of JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn why(config: &Path, socket: Option<&Path>, args: &WhyArgs) -> Result<Exit, Failure> {
    let (transitions, late) = fetch(config, socket.map(Path::to_owned), args.group.clone())?;
    if args.json {
        print::out(&json_lines(&transitions)?)?;
        return Ok(Exit::Done);
    }
    let mut text = table(&transitions) + "\n";
    let mut status = Agent::connect(config, socket.map(Path::to_owned))?.status()?;
    status.groups.retain(|group| args.group.as_ref().is_none_or(|only| *only == group.name));
    text.extend(
        status.groups.iter().filter_map(|group| Some(group.drain.as_ref()?.to_text(&group.name) + "\n\n")),
    );
    text += &missing_clients(config, socket, &mut status);
    if args.group.is_none() {
        tune::list_gaps("The last times that nodes were late:", &late, &mut text);
    }
    print::out(&format!("{}\n", text.trim_end()))?;
    Ok(Exit::Done)
}

/// Fetches the recent failovers and switchovers of one group or of all, newest first.
pub(crate) fn fetch_transitions(
    config: &Path,
    socket: Option<PathBuf>,
    group: Option<String>,
) -> Result<Vec<GroupTransition>, Failure> {
    fetch(config, socket, group).map(|(transitions, _)| transitions)
}

fn fetch(
    config: &Path,
    socket: Option<PathBuf>,
    group: Option<String>,
) -> Result<(Vec<GroupTransition>, Vec<HeartbeatGap>), Failure> {
    let answer = Agent::connect(config, socket)?.call(&Request::Why { group })?;
    let Response::Transitions { transitions, late } = answer else { return Err(version_mismatch()) };
    Ok((transitions, late))
}

/// Returns a paragraph about the clients that have not reconnected to this node, if there are any.
fn missing_clients(config: &Path, socket: Option<&Path>, status: &mut Status) -> String {
    status.groups.retain(|group| group.missing_clients > 0);
    clients::list_missing(config, socket, status);
    let counts = status
        .groups
        .iter()
        .map(|group| format!("{} to {}\n", missing_count_text(group.missing_clients), group.name));
    let names = status.named_clients.iter().map(|client| format!("  {client}\n"));
    let end = (!status.groups.is_empty()).then(|| "\n".to_owned());
    counts.chain(names).chain(end).collect()
}

fn table(transitions: &[GroupTransition]) -> String {
    if transitions.is_empty() {
        return "This node has recorded no failover or switchover\n".to_owned();
    }
    let mut text = String::new();
    columns(["TIME", "GROUP", "FROM", "TO", "OUTAGE", "WHY"], transitions.iter().map(row), &mut text);
    text
}

fn row(transition: &GroupTransition) -> [String; 6] {
    let time = transition.at.strftime("%F %T%.3fZ").to_string();
    let to = transition.to.clone().unwrap_or_else(|| "nobody".to_owned());
    let duration = transition.outage_text().unwrap_or_else(|| "-".to_owned());
    [time, transition.group.clone(), transition.from.clone(), to, duration, transition.why.clone()]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{GroupTransition, table};

    #[test]
    fn prints_one_line_per_transition() {
        let transition = GroupTransition {
            group: "web".to_owned(),
            from: "alpha".to_owned(),
            why: "so".to_owned(),
            ..GroupTransition::default()
        };
        let outage = Some(Duration::from_millis(34));
        let moved = GroupTransition { to: Some("beta".to_owned()), outage, ..transition.clone() };
        let expected = "TIME                      GROUP  FROM   TO      OUTAGE  WHY\n\
                        1970-01-01 00:00:00.000Z  web    alpha  nobody  -       so\n\
                        1970-01-01 00:00:00.000Z  web    alpha  beta    34 ms   so\n";
        assert_eq!(table(&[transition, moved]), expected);
    }
}
