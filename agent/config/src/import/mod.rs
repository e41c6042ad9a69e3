//! `xbeat import`: converts the files of Linux-HA heartbeat 3 (ha.cf, haresources, authkeys) or of keepalived
//! to `xbeat.toml`.
//!
//! A setting that cannot be converted is an error that suggests a replacement. A value that neither the files
//! nor this machine provide becomes a placeholder, which `xbeat check` rejects.

mod authkeys;
mod cluster;
mod directive;
mod fence;
mod hacf;
mod haresources;
pub mod keepalived;
mod machine;
mod program;
mod resources;
mod write;

use std::path::Path;
use std::sync::Arc;

use thiserror::Error;

pub use crate::import::authkeys::authkeys;
pub use crate::import::cluster::{Cluster, Medium};
pub use crate::import::fence::program_for;
pub use crate::import::haresources::{Call, Line};
pub use crate::import::machine::{Machine, Script};
pub use crate::import::resources::{Group, groups};
pub use crate::import::write::{Sources, toml};

/// Prefix of a placeholder that the operator must fill in. A description of the value follows it.
pub const FILL_IN: &str = "FILL IN: ";
pub const FILE_MAX: u64 = 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ImportError {
    #[error(
        "{file}:{line}: `{directive}` makes this a Pacemaker cluster: its resources are not in haresources, and xbeat has no \
         equivalent of its constraints; write xbeat.toml by hand: `man xbeat.toml` explains it"
    )]
    Pacemaker { file: String, line: usize, directive: String },
    #[error(
        "{0} names no node: give a keepalived.conf, or heartbeat's ha.cf with its `node` lines. No other format can be imported"
    )]
    NoNode(String),
    #[error(
        "{0} has no vrrp_instance, so xbeat has no address to move; virtual servers stay with keepalived"
    )]
    NoInstance(String),
    #[error("{0} is empty: give the file that the node uses")]
    Empty(String),
    #[error("{file}:{line}: `{mark}` is template syntax: use the rendered file from the node")]
    Template { file: String, line: usize, mark: &'static str },
    #[error("{file}:{line}: a `}}` is missing: this block, or one inside it, is not closed")]
    OpenBlock { file: String, line: usize },
    #[error("{file} has {count} {what}, and at most {most} are possible")]
    TooMany { file: String, what: &'static str, count: usize, most: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// For information, or a harmless difference.
    Note,
    /// The cluster behaves differently than before, or than its file suggests, in a way that can cost service.
    Warning,
    /// A setting was lost, or must be corrected.
    Error,
}

/// A message about an imported file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub severity: Severity,
    pub file: String,
    /// The line number, from 1; 0 for the whole file.
    pub line: usize,
    pub text: String,
}

impl std::fmt::Display for Diagnostic {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let severity = match self.severity {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        let [file, text] = [&self.file, &self.text].map(|text| crate::encoding::sanitize(text));
        match self.line {
            0 => write!(out, "{file}: {severity}: {text}"),
            line => write!(out, "{file}:{line}: {severity}: {text}"),
        }
    }
}

/// A line in an imported file.
#[derive(Clone, Debug, Default)]
struct Location {
    file: Arc<str>,
    line: usize,
}

/// The diagnostics for a file and the files that it includes.
#[derive(Debug)]
pub struct Diagnostics {
    file: String,
    list: Vec<Diagnostic>,
}

impl Diagnostics {
    pub fn new(file: &Path) -> Self {
        Self { file: file.display().to_string(), list: Vec::new() }
    }

    fn note(&mut self, line: usize, text: impl Into<String>) {
        self.add(Severity::Note, self.file.clone(), line, text.into());
    }

    pub fn warning(&mut self, line: usize, text: impl Into<String>) {
        self.add(Severity::Warning, self.file.clone(), line, text.into());
    }

    fn error(&mut self, line: usize, text: impl Into<String>) {
        self.add(Severity::Error, self.file.clone(), line, text.into());
    }

    fn note_at(&mut self, location: &Location, text: impl Into<String>) {
        self.add(Severity::Note, location.file.to_string(), location.line, text.into());
    }

    fn warning_at(&mut self, location: &Location, text: impl Into<String>) {
        self.add(Severity::Warning, location.file.to_string(), location.line, text.into());
    }

    fn error_at(&mut self, location: &Location, text: impl Into<String>) {
        self.add(Severity::Error, location.file.to_string(), location.line, text.into());
    }

    /// Reports an error, unless the same text was already reported for another line.
    fn error_once(&mut self, location: &Location, text: String) {
        if self.list.iter().all(|diagnostic| diagnostic.text != text) {
            self.error_at(location, text);
        }
    }

    /// Like [`Self::error_once`], for a warning.
    fn warning_once(&mut self, location: &Location, text: String) {
        if self.list.iter().all(|diagnostic| diagnostic.text != text) {
            self.warning_at(location, text);
        }
    }

    fn add(&mut self, severity: Severity, file: String, line: usize, text: String) {
        let diagnostic = Diagnostic { severity, file, line, text };
        if !self.list.contains(&diagnostic) {
            self.list.push(diagnostic);
        }
    }

    /// Adds the diagnostics of another node's file that do not repeat one of this file.
    pub fn take_new(&mut self, mut theirs: Self) {
        theirs.list.retain(|diagnostic| self.list.iter().all(|ours| ours.text != diagnostic.text));
        self.list.extend(theirs.list);
    }

    /// Returns the diagnostics, sorted by file and line.
    pub fn into_list(mut self) -> Vec<Diagnostic> {
        self.list.sort_by(|one, other| (&one.file, one.line).cmp(&(&other.file, other.line)));
        self.list
    }
}

#[cfg(test)]
mod tests;
