//! Reads and writes `hosts.toml`. Writes are atomic: a crash leaves either the old file or the new one.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use agent_common::ids::MAX_NODES;
use thiserror::Error;

use crate::files;
use crate::hosts::Hosts;
use crate::value;

pub const FILE: &str = "hosts.toml";
const FILE_MAX: u64 = 256 * 1024;
const HEADER: &str = "# Nodes that joined without being listed in the configuration file. Written by the agent;\n\
                    # change it with `xbeat node add` and `xbeat node remove`.\n\n";

#[derive(Debug, Error)]
pub enum HostsError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{}: {reason}; correct it, or remove it and let the nodes join again", path.display())]
    Damaged { path: PathBuf, reason: String },
    /// The old file is unchanged.
    #[error("cannot write {}: {source}; make the directory writable", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// A defect in the content of the file.
#[derive(Debug, Error)]
enum ParseError {
    #[error("{}", .0.message().trim())]
    Toml(#[from] toml::de::Error),
    #[error("{first} and {second} have the same id {id}")]
    DuplicateId { first: String, second: String, id: u8 },
    #[error("{id} is not a valid node id")]
    InvalidId { id: u8 },
    #[error("{name:?} is not a valid node name")]
    InvalidName { name: String },
}

/// Loads the cache. It is empty if the file does not exist.
pub fn load(state_dir: &Path) -> Result<Hosts, HostsError> {
    let path = state_dir.join(FILE);
    let mut text = String::new();
    match File::open(&path).and_then(|file| file.take(FILE_MAX).read_to_string(&mut text)) {
        Ok(_) => (),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Hosts::default()),
        Err(source) => return Err(HostsError::Read { path, source }),
    }
    parse(&text).map_err(|error| HostsError::Damaged { path, reason: error.to_string() })
}

fn parse(text: &str) -> Result<Hosts, ParseError> {
    let mut hosts: Hosts = toml::from_str(text)?;
    hosts.hosts.sort_by_key(|host| host.id);
    let mut neighbours = hosts.hosts.iter().zip(hosts.hosts.iter().skip(1));
    if let Some((a, b)) = neighbours.find(|(a, b)| a.id == b.id) {
        return Err(ParseError::DuplicateId { first: a.name.clone(), second: b.name.clone(), id: a.id });
    }
    let mut ids = hosts.hosts.iter().map(|host| host.id).chain(hosts.own);
    if let Some(id) = ids.find(|id| usize::from(*id) >= MAX_NODES) {
        return Err(ParseError::InvalidId { id });
    }
    if let Some(host) = hosts.hosts.iter().find(|host| !value::is_name(&host.name)) {
        return Err(ParseError::InvalidName { name: host.name.clone() });
    }
    Ok(hosts)
}

/// Saves the cache, and syncs it to disk.
pub fn save(state_dir: &Path, hosts: &Hosts) -> Result<(), HostsError> {
    let path = state_dir.join(FILE);
    let text = toml::to_string(hosts).map_err(io::Error::other);
    let written = text.and_then(|text| replace_file(state_dir, FILE, &format!("{HEADER}{text}")));
    written.map_err(|source| HostsError::Write { path, source })
}

/// Atomically replaces a file in the state directory.
pub fn replace_file(state_dir: &Path, name: &str, text: &str) -> io::Result<()> {
    files::replace(&state_dir.join(name), text, 0o644)
}
