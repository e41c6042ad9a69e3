//! Compares new files with those of this node, without changing anything.
//!
//! It validates them, and asks the agent whether it would reload them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent_api::request::{Precheck, Request as AgentRequest, Response};
use agent_api::status::Status;
use agent_config::keys::{self, KEY_MODE};
use agent_config::machine::ThisMachine;
use agent_config::reader::{self, FILE_MAX, Finding};
use agent_config::settings::Settings;
use agent_config::{consistency, encoding, files, passwords};
use agent_core::replication::Data;
use agent_services::databases;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::journal::Journal;
use super::transition::{Role, Roles};
use super::{Node, Request};
use crate::client::{self, Agent};
use crate::masking::Secrets;
use crate::print::{self, Exit, Failure};
use crate::{bootstrap, check, outage_warning};

const PERMISSIONS: u32 = 0o777;
pub(super) const WORLD_READABLE: u32 = 0o004;

/// The output of `xbeat config plan`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Plan {
    /// Set if `apply` would write a file, or the agent has not loaded one.
    changed: bool,
    /// Set if an earlier `apply` was neither committed nor rolled back.
    uncommitted: bool,
    /// Set if the old or the new configuration may contain a password, so that no diff may be shown.
    has_secrets: bool,
    pub(crate) removed_groups: BTreeSet<String>,
    pub(crate) removed_nodes: BTreeSet<String>,
    /// A hash of each part that must be the same on all nodes.
    digests: BTreeMap<String, u32>,
    #[serde(default, skip_serializing_if = "Roles::is_empty")]
    pub(crate) roles: Roles,
    /// The verdict of a running agent.
    #[serde(flatten)]
    pub(crate) precheck: Precheck,
}

/// A file as it is on disk.
struct ExistingFile {
    text: Zeroizing<String>,
    mode: u32,
}

impl ExistingFile {
    fn read(path: &Path) -> Result<Option<Self>, Failure> {
        match path.metadata().and_then(|found| Ok((files::read(path, FILE_MAX)?, found.mode()))) {
            Ok((bytes, mode)) => {
                Ok(Some(Self { text: decode(&Zeroizing::new(bytes)), mode: mode & PERMISSIONS }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(bootstrap::file_failure("read", path, &error)),
        }
    }
}

fn decode(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(encoding::decode(bytes))
}

/// A file that must be written.
pub(super) struct Replacement<'a> {
    pub(super) path: PathBuf,
    pub(super) text: &'a str,
    pub(super) mode: u32,
}

impl<'a> Replacement<'a> {
    /// Returns `None` if the file already has this mode, and reads as `decoded`, which is how `text` would.
    fn new(
        path: &Path,
        existing: Option<&ExistingFile>,
        text: &'a str,
        decoded: &str,
        mode: u32,
    ) -> Result<Option<Self>, Failure> {
        if existing.is_some_and(|file| file.mode == mode && *file.text == decoded) {
            return Ok(None);
        }
        let path =
            files::resolve_symlinks(path).map_err(|error| bootstrap::file_failure("find", path, &error))?;
        Ok(Some(Self { path, text, mode }))
    }
}

/// A valid request, compared with the node's files.
pub(super) struct Change<'a> {
    pub(super) node: &'a Node,
    pub(super) request: &'a Request,
    /// The new configuration, as the agent will read it from the file.
    text: Zeroizing<String>,
    pub(super) config: Option<Replacement<'a>>,
    pub(super) keys: Option<Replacement<'a>>,
    pub(super) had_secrets: bool,
    /// `None` if no agent runs.
    pub(super) status: Option<Box<Status>>,
    new: Settings,
    /// `None` if the node has no valid configuration.
    old: Option<Settings>,
    warnings: Vec<Finding>,
}

impl<'a> Change<'a> {
    pub(super) fn new(node: &'a Node, request: &'a Request) -> Result<Self, Failure> {
        if request.config.len() as u64 > FILE_MAX {
            return Err(Failure::new(
                Exit::Configuration,
                format!("the configuration has more than {FILE_MAX} bytes"),
            ));
        }
        let machine = ThisMachine::read()?;
        let name = node.config.display().to_string();
        let text = decode(request.config.as_bytes());
        let (new, warnings) = reader::parse_with_state(&machine, &name, &text)?;
        let existing = ExistingFile::read(&node.config)?;
        let old =
            existing.as_ref().and_then(|file| reader::parse_with_state(&machine, &name, &file.text).ok());
        let old = old.map(|(settings, _)| settings);
        let mode =
            config_mode(existing.as_ref().map(|file| file.mode), &new) & request.mode.unwrap_or(PERMISSIONS);
        let status = node.status(old.as_ref().unwrap_or(&new))?;
        status.iter().try_for_each(|status| status.require_supported())?;
        Ok(Self {
            node,
            request,
            config: Replacement::new(&node.config, existing.as_ref(), &request.config, &text, mode)?,
            text,
            keys: new_keys(node, request, &new.key_file)?,
            had_secrets: old.as_ref().map_or(existing.is_some(), passwords::may_contain_secrets),
            status,
            new,
            old,
            warnings,
        })
    }

    pub(super) fn writes(&self) -> bool {
        self.config.is_some() || self.keys.is_some()
    }

    pub(super) fn is_needed(&self) -> bool {
        self.writes() || self.status.as_ref().is_some_and(|status| !status.process.modified_files.is_empty())
    }

    pub(super) fn plan(&self, allow_missing: bool, allow_in_use: bool) -> Result<Plan, Failure> {
        let mut warnings = self.check(allow_missing)?;
        let outages =
            self.status.iter().flat_map(|status| outage_warning::outages_caused_by(&self.new, status));
        warnings.extend(outages.map(|outage| format!("Note: {outage}\n")));
        print::err(&Secrets::new(&self.request.config).mask(&warnings));

        // The agent may still run with an older file.
        let running_groups =
            self.status.iter().flat_map(|status| &status.groups).map(|group| group.name.clone());
        let running_nodes = self.status.iter().flat_map(|status| &status.nodes).filter(|node| !node.joined);
        let groups: BTreeSet<_> = self.old.iter().flat_map(group_names).chain(running_groups).collect();
        let nodes: BTreeSet<_> =
            self.old.iter().flat_map(node_names).chain(running_nodes.map(|node| node.name.clone())).collect();
        Ok(Plan {
            changed: self.is_needed(),
            uncommitted: Journal::load(&self.node.config)?.is_some(),
            has_secrets: self.had_secrets || passwords::may_contain_secrets(&self.new),
            removed_groups: &groups - &group_names(&self.new),
            removed_nodes: &nodes - &node_names(&self.new),
            digests: consistency::digests(&self.new),
            roles: self.roles(),
            precheck: self.precheck(allow_in_use)?,
        })
    }

    fn roles(&self) -> Roles {
        let has_database = |name: &str| {
            let running = self.status.as_ref().and_then(|status| status.find_group(name));
            running.is_some_and(|group| !group.databases.is_empty())
        };
        let groups = self.new.groups.iter().filter(|group| group.prefer.contains(&self.new.me));
        let roles = groups.filter(|group| !has_database(&group.name)).filter_map(|group| {
            let services = group.services.on(self.new.me).services;
            let data = services.iter().find_map(|service| databases::local_role(&service.kind))?;
            Some((group.name.clone(), if data == Data::Primary { Role::Primary } else { Role::Replica }))
        });
        roles.collect()
    }

    /// Returns the agent's socket, if it runs.
    fn agent_socket(&self) -> Option<PathBuf> {
        let settings = self.old.as_ref().unwrap_or(&self.new);
        let socket = self.node.socket.as_ref().unwrap_or(&settings.control_socket);
        self.status.is_some().then(|| socket.clone())
    }

    fn precheck(&self, allow_in_use: bool) -> Result<Precheck, Failure> {
        let Some(socket) = self.agent_socket() else { return Ok(Precheck::default()) };
        let request = AgentRequest::Precheck { config: self.text.to_string() };
        let Response::Precheck(precheck) = Agent::connect(&self.node.config, Some(socket))?.call(&request)?
        else {
            return Err(client::version_mismatch());
        };
        let refusal = precheck.refusal.or_else(|| self.conflict(allow_in_use));
        Ok(Precheck {
            refusal: refusal.map(|text| Secrets::new(&self.request.config).mask(&text)),
            ..precheck
        })
    }

    /// Describes an address or a port that the change adds to a running node, and that is in use.
    pub(super) fn conflict(&self, allow_in_use: bool) -> Option<String> {
        let socket = self.agent_socket().filter(|_| !allow_in_use)?;
        let conflict = outage_warning::conflict(&self.new, &self.node.config, socket, self.status.as_ref()?)?;
        Some(conflict + ". To add it anyway, pass --allow-in-use")
    }

    /// Checks the configuration as `xbeat check --complete` does. Returns the warnings.
    fn check(&self, allow_missing: bool) -> Result<String, Failure> {
        let source = check::Source {
            name: self.node.config.display().to_string(),
            text: self.text.to_string(),
            settings: self.new.clone(),
            warnings: self.warnings.clone(),
        };
        match source.check_complete(self.keys.is_some()) {
            (Exit::Done, warnings) => Ok(warnings),
            (Exit::Failed, warnings) if allow_missing => Ok(warnings),
            (exit, errors) => Err(Failure::new(exit, errors.trim_end())),
        }
    }
}

impl Node {
    /// Returns `None` if no agent runs.
    pub(super) fn status(&self, settings: &Settings) -> Result<Option<Box<Status>>, Failure> {
        let socket = self.socket.as_ref().unwrap_or(&settings.control_socket);
        match Agent::connect(&self.config, Some(socket.clone())) {
            Ok(mut agent) => agent.status().map(Some),
            Err(failure) if failure.exit == Exit::NotRunning => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn new_keys<'a>(node: &Node, request: &'a Request, path: &Path) -> Result<Option<Replacement<'a>>, Failure> {
    let Some(text) = &request.keys else { return Ok(None) };
    let decoded = decode(text.as_bytes());
    keys::check(path, &decoded)?;
    let existing = ExistingFile::read(path)?;
    if let Some(file) = &existing {
        bootstrap::check_key_file(path, &file.text, &node.config)?;
    }
    let mode = existing.as_ref().map_or(KEY_MODE, |file| file.mode & KEY_MODE);
    Replacement::new(path, existing.as_ref(), text, &decoded, mode)
}

/// Returns the permissions of the configuration. They never widen, and a group keeps access to secrets only if others never had it.
pub(crate) fn config_mode(existing: Option<u32>, settings: &Settings) -> u32 {
    match existing {
        Some(mode) if mode & WORLD_READABLE == 0 || !passwords::may_contain_secrets(settings) => mode,
        Some(_) | None => bootstrap::config_mode(settings),
    }
}

fn group_names(settings: &Settings) -> BTreeSet<String> {
    settings.listed_groups().map(|(_, group)| group.name.clone()).collect()
}

fn node_names(settings: &Settings) -> BTreeSet<String> {
    settings.listed_ids().map(|id| settings.node_name(id).to_owned()).collect()
}
