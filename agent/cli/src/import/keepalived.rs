//! Converts keepalived configurations: one file per node, with the files that it includes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_config::import::keepalived::{self, Conf, Include};
use agent_config::import::{Diagnostics, FILL_IN, Machine};
use agent_config::machine::interfaces;
use agent_services::util::program;
use nix::unistd::User;

use super::machine::host_name;
use super::{Converted, ImportArgs, read, resolver, track_scripts};
use crate::print::{Exit, Failure};

pub(super) fn convert(
    args: &ImportArgs,
    text: &str,
    mut diagnostics: Diagnostics,
) -> Result<Converted, Failure> {
    if args.haresources.is_some() {
        return Err(Failure::new(
            Exit::Usage,
            "give the keepalived.conf of another node with --also NAME=FILE",
        ));
    }
    let here = host_name().unwrap_or_default().split('.').next().unwrap_or_default().to_owned();
    let mut node = args.node.as_ref().map_or_else(|| here.clone(), |node| node.to_lowercase());
    let interfaces = interfaces().unwrap_or_default();
    let is_here = |node: &str, conf: &Conf| {
        node == here && conf.interfaces().all(|name| interfaces.iter().any(|found| found.name == name))
    };
    let mut main = Conf::read(&args.file, text, &node, &include, &mut diagnostics)?;
    let mut others = Vec::new();
    let home = args.file.parent().unwrap_or(Path::new(""));
    for (name, file) in &args.also {
        // Resolve includes among the files that were copied with it: this machine has its own files at the
        // same paths.
        let include_copied = |from: &Path, pattern: &str| match Path::new(pattern).strip_prefix(home) {
            Ok(rest) if home.is_absolute() => include(file, &rest.to_string_lossy()),
            Ok(_) | Err(_) if pattern.starts_with('/') => Vec::new(),
            Ok(_) | Err(_) => include(from, pattern),
        };
        let other = read_other(name, file, &read(file)?, &include_copied, &is_here, &mut diagnostics)?;
        others.push((name.clone(), other));
    }
    for name in nodes_of_this_file(args, &main, &node) {
        let other = read_other(name, &args.file, text, &include, &is_here, &mut diagnostics)?;
        others.push((name.clone(), other));
    }
    let peers: BTreeSet<String> = main.peers().iter().map(IpAddr::to_string).collect();
    let named = resolver::resolve_all(&peers, reverse_lookup);
    let named = named.into_iter().filter_map(|(peer, name)| Some((name?, vec![peer.parse().ok()?])));
    let mut known = Machine { names: named.collect(), ..Machine::default() };
    let is_here = is_here(&node, &main);
    if is_here {
        let has_user = matches!(User::from_name(keepalived::DEFAULT_USER), Ok(Some(_)));
        for conf in std::iter::once(&mut main).chain(others.iter_mut().map(|(_, conf)| conf)) {
            let mut found = Diagnostics::new(&args.file);
            conf.set_default_user(has_user, &mut found);
            diagnostics.take_new(found);
        }
        known.node = Some(node.clone());
        known.interfaces = interfaces;
    } else if args.node.is_none() {
        // The file was copied from elsewhere.
        node = format!("{FILL_IN}the host name of the node that {} is from", args.file.display());
    }
    track_scripts::check(&mut main, args.node.as_deref().unwrap_or("its node"), is_here, &mut diagnostics);
    let text = keepalived::toml(&node, &main, &others, &mut known, &mut diagnostics)?;
    Ok(Converted { text, first_node: node, diagnostics: diagnostics.into_list() })
}

/// Reads a file as another node would. Only diagnostics that this node's file does not have are reported.
fn read_other(
    name: &str,
    file: &Path,
    text: &str,
    include: &Include<'_>,
    is_here: &dyn Fn(&str, &Conf) -> bool,
    diagnostics: &mut Diagnostics,
) -> Result<Conf, Failure> {
    let mut other_diagnostics = Diagnostics::new(file);
    let mut conf = Conf::read(file, text, name, include, &mut other_diagnostics)?;
    diagnostics.take_new(other_diagnostics);
    let is_here = is_here(name, &conf);
    track_scripts::check(&mut conf, name, is_here, diagnostics);
    Ok(conf)
}

/// Returns the other nodes that have conditional lines (`@NAME`) in this file, and therefore share it.
fn nodes_of_this_file<'c>(args: &ImportArgs, main: &'c Conf, node: &str) -> Vec<&'c String> {
    let named = main.conditions();
    // If the conditions name all the other nodes, this node may be the default case.
    if args.node.is_none() && !named.contains(node) && named.len() > 1 {
        return Vec::new();
    }
    let has_own = |name: &&String| args.also.iter().any(|(other, _)| other == *name);
    named.iter().filter(|name| *name != node && !has_own(name)).collect()
}

/// Resolves the host name of a peer, from /etc/hosts or DNS.
fn reverse_lookup(peer: &str) -> Option<String> {
    let found = program::capture_output_blocking("getent", &["hosts", peer]).ok()?;
    let line = String::from_utf8_lossy(&found.stdout).to_lowercase();
    line.split_whitespace().nth(1)?.split('.').next().map(str::to_owned)
}

/// Reads the files that keepalived would include. A relative pattern is resolved against the including file.
fn include(from: &Path, pattern: &str) -> Vec<(PathBuf, String)> {
    let pattern = from.parent().unwrap_or(Path::new("")).join(pattern);
    let files = glob::glob(&pattern.to_string_lossy()).into_iter().flatten().flatten();
    files.filter_map(|file| Some((file.clone(), read(&file).ok()?))).collect()
}
