//! Bootstraps a node for `xbeat init` and `xbeat join`: writes its files, starts the agent, and waits until
//! all groups are served.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;
use std::process;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::request::Request;
use agent_api::sentence::{Command, Sentence};
use agent_api::states::PingState;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, NodeStatus, Status};
use agent_config::keys::{self, KEY_MODE};
use agent_config::machine::ThisMachine;
use agent_config::settings::{Cast, LinkSettings, Settings};
use agent_config::setup::Files;
use agent_config::{addresses, encoding, files, passwords};
use agent_core::{GroupState, PeerState};
use agent_kernel::{clock, command_socket};
use clap::Args;
use zeroize::Zeroizing;

use crate::CONFIG;
use crate::additions::Additions;
use crate::client::{Agent, restart};
use crate::outage_warning;
use crate::print::{self, Exit, Failure};

/// Arguments of `systemctl` that enable and start the agent.
const SYSTEMCTL_START: [&str; 4] = ["enable", "--now", "--quiet", "xbeat"];
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter waits print no progress message.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);
/// The configuration is world-readable unless it may contain a password.
const CONFIG_MODE: u32 = 0o644;
/// Read limit in bytes. The limits of both file formats are lower.
const FILE_MAX: u64 = 16 * 1024 * 1024;

#[derive(Debug, Args)]
pub(super) struct BootstrapArgs {
    /// Overwrite existing files that differ
    #[arg(long)]
    force: bool,
    /// Do not wait until the groups are served
    #[arg(long)]
    no_wait: bool,
}

/// Writes the configuration and the key file if they are missing. Files that differ are replaced only with
/// `--force`.
///
/// The configuration sets the key file's path, and both texts may come from another machine. So only valid
/// keys are written there, and only over a key file.
pub(super) fn write(
    config_path: &Path,
    Files { config, keys }: &Files,
    args: &BootstrapArgs,
    machine: &ThisMachine,
    settings: &Settings,
) -> Result<(), Failure> {
    keys::check(&settings.key_file, keys)?;
    let files = [
        (settings.key_file.as_path(), keys.as_str(), KEY_MODE),
        (config_path, config.as_str(), config_mode(settings)),
    ];
    let mut missing = Vec::new();
    for (path, wanted, mode) in files {
        let name = path.display();
        match files::read(path, FILE_MAX).map(|bytes| normalize(&Zeroizing::new(bytes))) {
            Ok(present) if present == normalize(wanted.as_bytes()) => continue,
            Ok(present) => {
                if path == settings.key_file {
                    check_key_file(path, &present, config_path)?;
                }
                if !args.force {
                    let text = format!(
                        "{name} already exists and differs, so nothing was changed. Use --force to replace it"
                    );
                    return Err(Failure::new(Exit::Failed, text));
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(file_failure("read", path, &error)),
        }
        missing.push((path, wanted, mode));
    }
    if !missing.is_empty() {
        // A running agent has already passed these checks, and has bound the port.
        if command_socket::is_listening(&settings.control_socket) {
            outage_warning::before_new_settings(settings, config_path, None)?;
        } else {
            check_network(settings, machine)?;
        }
    }
    for (path, text, mode) in missing {
        let written = files::resolve_symlinks(path).and_then(|file| files::replace(&file, text, mode));
        written.map_err(|error| file_failure("write", path, &error))?;
        print::err(&format!("Wrote {}\n", path.display()));
    }
    Ok(())
}

/// Refuses to overwrite a file that is not a key file, since a received configuration may name any path. Only
/// a file in the configuration's directory is assumed to be a damaged key file.
pub(super) fn check_key_file(path: &Path, present: &str, config: &Path) -> Result<(), Failure> {
    if path.parent() == config.parent() || keys::check(path, present).is_ok() {
        return Ok(());
    }
    let text = format!(
        "{} is not a key file, so nothing was changed. Set `key_file` to another path, or remove this file",
        path.display()
    );
    Err(Failure::new(Exit::Failed, text))
}

/// Returns the permissions of a new configuration file.
pub(super) fn config_mode(settings: &Settings) -> u32 {
    if passwords::may_contain_secrets(settings) { KEY_MODE } else { CONFIG_MODE }
}

/// Decodes a file, so that comparisons ignore its encoding and line endings.
fn normalize(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(encoding::decode(bytes))
}

pub(super) fn file_failure(action: &str, path: &Path, error: &io::Error) -> Failure {
    let Failure { exit, text, .. } = Failure::from_error(error);
    Failure::new(exit, format!("cannot {action} {}: {}", path.display(), &*text))
}

/// Checks the addresses and ports that a new node needs.
fn check_network(settings: &Settings, machine: &ThisMachine) -> Result<(), Failure> {
    let refused = |text: String| Err(Failure::new(Exit::Failed, text));
    let me = settings.node_name(settings.me);
    for vip in addresses::own(settings) {
        let address = vip.address.address;
        if !vip.address.has_interface() {
            return refused(format!(
                "{address} is not in any subnet of this machine ({}): choose an address in one of them, or announce it with `xbeat init --bgp-as`",
                describe_networks(machine)
            ));
        }
    }
    for network in settings.links.iter().filter_map(LinkSettings::network) {
        let Cast::Unicast { addresses } = &network.cast else { continue };
        let Some(own) = addresses.get(settings.me.index()).copied().flatten() else { continue };
        if machine.interface_of(own).is_none() {
            return refused(format!(
                "this machine is {me} and has {}, but not {own}: give the correct address, as in `xbeat init {me}=ADDRESS`",
                describe_networks(machine)
            ));
        }
    }
    Additions::new(settings, None).check_machine(machine)
}

/// Formats this machine's addresses and interfaces for messages.
pub(super) fn describe_networks(machine: &ThisMachine) -> String {
    let addresses =
        machine.interfaces.iter().flat_map(|found| found.addresses.iter().map(move |own| (found, own)));
    let shown = addresses
        .filter(|(_, (own, _))| is_routable(own))
        .map(|(found, (own, prefix))| format!("{own}/{prefix} on {}", found.name));
    let shown: Vec<String> = shown.collect();
    if shown.is_empty() { "no address".to_owned() } else { shown.join(", ") }
}

fn is_routable(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

/// Starts the agent and enables it at boot. An agent that is already running is reloaded.
pub(super) fn start(path: &Path) -> Result<(), Failure> {
    let is_running = Agent::connect(path, None).is_ok();
    if path == Path::new(CONFIG) && sd_notify::booted().unwrap_or(false) {
        let output = process::Command::new("systemctl").args(SYSTEMCTL_START).output();
        let output =
            output.map_err(|error| Failure::new(Exit::Failed, format!("cannot run systemctl: {error}")))?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            let text =
                format!("the agent does not start: {}\n`journalctl -u xbeat` shows more", error.trim());
            return Err(Failure::new(Exit::Failed, text));
        }
    } else if !is_running {
        let run = Command::new("xbeat run --config").arg(&path.display().to_string());
        print::err(&(Sentence::from("Start the agent with ") + run + "\n"));
    }
    if is_running {
        restart::replace(path, None, &Request::Reload { disruptive: false })?;
    }
    Ok(())
}

/// Waits until every group is served, then prints the holders. With `alone`, does not wait for the other
/// nodes.
pub(super) fn wait(path: &Path, args: &BootstrapArgs, alone: bool) -> Result<Exit, Failure> {
    if args.no_wait {
        return Ok(Exit::Done);
    }
    let report_at = clock::now().after(PROGRESS_DELAY);
    let mut reported = String::new();
    loop {
        let reason = match Agent::connect(path, None).and_then(|mut agent| agent.status()) {
            Ok(status) => match wait_reason(&status, alone) {
                Some(reason) => reason,
                None => {
                    print::err(&describe_holders(&status));
                    return Ok(Exit::Done);
                }
            },
            Err(failure) if failure.is_agent_gone() => failure.text.into(),
            Err(failure) => return Err(failure),
        };
        if reason != reported && clock::now() >= report_at {
            print::err(&format!("Waiting: {reason}\n"));
            reported = reason;
        }
        park_timeout(POLL_INTERVAL);
    }
}

/// Returns why the cluster is not ready yet, with a remedy. Only the first reason is returned, since it often
/// explains the others.
fn wait_reason(status: &Status, alone: bool) -> Option<String> {
    let unreachable = if alone { None } else { unreachable_nodes(status) };
    unreachable.or_else(|| failed_ping(status)).or_else(|| unserved_group(status))
}

fn unreachable_nodes(status: &Status) -> Option<String> {
    let is_up = |node: &NodeStatus| matches!(node.state, Known(PeerState::Up | PeerState::Late));
    // After `init --alone`, the nodes get their votes one by one.
    let has_vote = status.voters.names.contains(&status.node);
    let is_required =
        |node: &NodeStatus| !node.joined && (!has_vote || status.voters.names.contains(&node.name));
    let unreachable = status.nodes.iter().filter(|node| is_required(node) && !is_up(node));
    let unreachable: Vec<&str> = unreachable.map(|node| node.name.as_str()).collect();
    (!unreachable.is_empty()).then(|| {
        let names = unreachable.join(" and ");
        format!("no heartbeats from {names}. Run `xbeat join` there; if you already have, run `xbeat doctor`")
    })
}

fn failed_ping(status: &Status) -> Option<String> {
    let ping = status.pings.iter().find(|ping| ping.state != Known(PingState::Up))?;
    let hosts: Vec<&str> = ping.targets.iter().map(|target| target.address.as_str()).collect();
    let hosts = hosts.join(", ");
    Some(format!("{hosts} does not answer pings. Set another host in [[ping]] on both nodes"))
}

fn unserved_group(status: &Status) -> Option<String> {
    let group = status.groups.iter().find(|group| !is_served(group, &status.node))?;
    Some(format!("{} is not served yet: see `xbeat status`", group.name))
}

fn is_served(group: &GroupStatus, this_node: &str) -> bool {
    match &group.holder {
        Some(holder) => holder != this_node || group.state == Known(GroupState::Serving),
        None => false,
    }
}

fn describe_holders(status: &Status) -> String {
    let codes = [Code::NoRedundancy, Code::BgpSessionDown, Code::VipNotAnnounced];
    let warnings = status.problem_details.iter().filter(|problem| codes.iter().any(|code| problem.is(*code)));
    status.groups.iter().map(holder_line).chain(warnings.map(|problem| problem.text() + "\n")).collect()
}

fn holder_line(group: &GroupStatus) -> String {
    let what = if group.addresses.is_empty() { group.name.clone() } else { group.addresses.join(", ") };
    format!("{} serves {what}\n", group.holder.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use agent_api::voters::Voters;

    use super::*;

    #[test]
    fn a_node_with_a_vote_waits_only_for_other_voters() {
        for (voters, is_waiting) in
            [(&["alpha", "beta"][..], false), (&["alpha"], true), (&["alpha", "beta", "gamma"], true)]
        {
            let states = [("alpha", PeerState::Up), ("beta", PeerState::Up), ("gamma", PeerState::Dead)];
            let nodes = states.map(|(name, state)| NodeStatus {
                name: name.to_owned(),
                state: Known(state),
                ..NodeStatus::default()
            });
            let status = Status {
                node: "beta".to_owned(),
                nodes: nodes.to_vec(),
                voters: Voters {
                    names: voters.iter().map(|name| (*name).to_owned()).collect(),
                    ..Voters::default()
                },
                ..Status::default()
            };
            assert_eq!(unreachable_nodes(&status).is_some(), is_waiting, "{voters:?}");
        }
    }
}
