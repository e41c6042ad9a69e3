//! `xbeat rotate-key`: replaces the cluster key on all nodes, without losing a heartbeat.
//!
//! ```text
//! keys in use ──▶ all accept a new key ──▶ all sign with it ──▶ all accept only it
//! ```
//!
//! No progress is stored. Each run starts from the keys that the agents use, so it also completes an interrupted
//! one. It always generates a key, because every key that is already in a file may have leaked with that file.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_config::keys::Keys;
use agent_config::keys::generate::Rotation;
use agent_config::settings::Settings;
use agent_core::config::{Policy, TieBreak};

use crate::change::Request;
use crate::change::transition::{self, connected_peers};
use crate::keygen;
use crate::print::{self, Exit, Failure};
use crate::push::cluster::{self, Source, SshArgs};
use crate::push::machine::{Allowances, Machine};

pub(crate) fn rotate_key(config: &Path, socket: Option<PathBuf>, args: &SshArgs) -> Result<Exit, Failure> {
    let (Source { mut here, settings, .. }, mut others) = cluster::lock_all(config, socket, args)?;
    let mut machines: Vec<&mut Machine> = std::iter::once(&mut here).chain(&mut others).collect();
    check_nodes(&mut machines)?;
    let in_use = keys_in_use(&mut machines)?;
    let Rotation { id, add, sign, revoke } =
        Rotation::new(in_use.as_ref()).map_err(|error| keygen::failure(&error))?;
    for machine in &mut machines {
        let request = request(machine, &add)?;
        machine.plan(request, Allowances { missing: true, ..Allowances::default() })?;
    }
    cluster::check_transition(&mut machines)?;
    warn_of_skipped(&machines, &settings);
    for (keys, effect) in [(add, "accept"), (sign, "sign with"), (revoke, "accept only")] {
        install(&mut machines, &keys, &settings).map_err(|Failure { exit, text, .. }| {
            Failure::new(exit, text + "\nthe rotation is incomplete: run `xbeat rotate-key` again")
        })?;
        print::err(&format!("the nodes {effect} key {}\n", id.raw()));
    }
    let names: Vec<&str> = machines.iter().map(|machine| machine.name.as_str()).collect();
    print::out(&format!("all earlier keys and join tokens are revoked on {}\n", names.join(", ")))?;
    Ok(Exit::Done)
}

/// Refuses to cut off a node that does not take part, or to load a configuration along with the keys.
fn check_nodes(machines: &mut [&mut Machine]) -> Result<(), Failure> {
    machines.iter_mut().try_for_each(|machine| machine.refresh_baseline())?;
    let statuses = || machines.iter().filter_map(|machine| machine.before.as_deref());
    let running: BTreeSet<&String> = statuses().map(|status| &status.node).collect();
    let text =
        if let Some(peer) = statuses().flat_map(connected_peers).find(|peer| !running.contains(&peer.name)) {
            format!(
                "{} is up, and would be cut off without the new key: include it, or stop its agent",
                peer.name
            )
        } else if let Some(status) = statuses().find(|status| transition::is_config_edited(status)) {
            format!(
                "the configuration of {} was edited, but not reloaded: undo that, or run `xbeat push` first",
                status.node
            )
        } else {
            return Ok(());
        };
    Err(Failure::new(Exit::Failed, text))
}

/// Returns the keys of the node with the most connections. Its peers accept its signing key and it accepts theirs,
/// so these keys suit all of them. The keys of an isolated node may have been revoked, and are never spread.
fn keys_in_use(machines: &mut [&mut Machine]) -> Result<Option<Keys>, Failure> {
    let mut found = Vec::new();
    for machine in machines {
        let files = machine.files()?;
        let Some(status) = &machine.before else { continue };
        let peers = connected_peers(status).count();
        found.extend(files.loaded_keys(status).filter(|_| peers > 0).map(|keys| (peers, keys)));
    }
    Ok(found.into_iter().min_by_key(|(peers, _)| Reverse(*peers)).map(|(_, keys)| keys))
}

/// Builds a request that replaces only the keys.
fn request(machine: &mut Machine, keys: &str) -> Result<Request, Failure> {
    let config = machine.files()?.config.clone();
    if config.is_empty() {
        return Err(machine.failure("it has no configuration: run `xbeat push --keys` first"));
    }
    Ok(Request { config, keys: Some(keys.to_owned()), mode: Some(machine.mode()?), previous: None })
}

/// Gives all nodes this key file. The cluster may stay in any state on the way, so each node commits at once.
fn install(machines: &mut [&mut Machine], keys: &str, settings: &Settings) -> Result<(), Failure> {
    check_nodes(machines)?;
    for machine in &mut *machines {
        machine.request = Some(request(machine, keys)?);
    }
    cluster::check_transition(machines)?;
    for machine in &mut *machines {
        machine.begin()?;
        machine.apply(None, false)?;
        machine.drop_backups()?;
    }
    // This also lets the heartbeats arrive that were signed with the previous key.
    cluster::wait_until_healthy(machines, settings, true)
}

fn warn_of_skipped(machines: &[&mut Machine], settings: &Settings) {
    let serves_alone = matches!(settings.quorum.policy, Policy::TwoNode(TieBreak::Always | TieBreak::Ping));
    let nodes = settings.known_nodes().map(|(_, node)| node);
    for node in nodes.filter(|node| machines.iter().all(|machine| machine.name != node.name)) {
        let advice = if node.joined {
            "Copy the key file to it, and run `xbeat reload` there"
        } else if serves_alone {
            "If its agent starts with that key, BOTH NODES SERVE. Boot it with `systemd.mask=xbeat.service`, run \
             `xbeat push --keys` here, and reboot it"
        } else {
            "When it is back, run `xbeat push --keys` here"
        };
        print::err(&format!("Note: {} keeps the old key, and cannot rejoin with it. {advice}\n", node.name));
    }
}
