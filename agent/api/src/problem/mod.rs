//! Problems as values: a code, a severity, a subject and typed details.
//!
//! ```text
//! table           every code, with its message, its remedy and its notification
//! entry           the columns of that table
//! database_cause  the reasons why a database is blocked or unwritable
//! field           the types that details can have
//! template        expands the message templates
//! wire            the JSON form for the executor's protocol and for peers
//! ```

mod database_cause;
mod entry;
mod field;
mod table;
mod template;
mod wire;

use std::fmt;

pub use database_cause::DatabaseCause;
pub use entry::{Entry, Impact, Notify, Severity};
pub use field::{Bytes, Shell, Statements, sanitize, sanitize_json};
pub use table::{Code, Details};

use crate::sentence::Sentence;
use template::Values;

/// The node and group that a problem concerns. With neither, it concerns the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Subject {
    pub node: Option<String>,
    pub group: Option<String>,
}

impl Subject {
    pub fn is(&self, node: &str, group: &str) -> bool {
        self.node.as_deref() == Some(node) && self.group.as_deref() == Some(group)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub details: Box<Details>,
    /// From the table, except for a code that only a later release knows.
    pub severity: Severity,
    pub subject: Subject,
    /// The nodes that observe the problem. Empty until the daemon lists it.
    pub reporters: Vec<String>,
    /// The node on which the cause lies, if that is not the subject.
    blamed: Option<String>,
    is_muted: bool,
}

impl From<Details> for Problem {
    fn from(details: Details) -> Self {
        Self {
            severity: details.code().entry().severity,
            details: Box::new(details),
            subject: Subject::default(),
            reporters: Vec::new(),
            blamed: None,
            is_muted: false,
        }
    }
}

impl Details {
    /// Returns this problem with a node as its subject.
    pub fn on(self, node: &str) -> Problem {
        Problem::from(self).on(node)
    }

    /// Returns this problem with a group as its subject.
    pub fn in_group(self, group: &str) -> Problem {
        Problem::from(self).in_group(group)
    }
}

impl Problem {
    pub fn on(mut self, node: &str) -> Self {
        self.subject.node = Some(node.to_owned());
        self
    }

    pub fn in_group(mut self, group: &str) -> Self {
        self.subject.group = Some(group.to_owned());
        self
    }

    /// Lets problems on `node` explain this one, instead of those on its subject.
    pub fn blame(mut self, node: &str) -> Self {
        self.blamed = Some(node.to_owned());
        self
    }

    /// Suppresses the notification, because peers send one for the same fault.
    pub const fn mute(mut self) -> Self {
        self.is_muted = true;
        self
    }

    pub fn code(&self) -> Code {
        self.details.code()
    }

    pub fn entry(&self) -> &'static Entry<Code> {
        self.code().entry()
    }

    pub fn notify(&self) -> Notify {
        if self.is_muted { Notify::Never } else { self.entry().notify }
    }

    /// Returns whether `effect` is a consequence of this problem. An absent part of a subject matches any.
    pub fn explains(&self, effect: &Self) -> bool {
        let node = effect.blamed.as_ref().or(effect.subject.node.as_ref());
        self.entry().explained().any(|code| code == effect.code())
            && overlap(self.subject.node.as_ref(), node)
            && overlap(self.subject.group.as_ref(), effect.subject.group.as_ref())
    }

    /// Returns the description of the problem.
    pub fn message(&self) -> Sentence {
        self.fill(self.entry().message)
    }

    /// Returns the remedy. It is empty if the operator can only wait.
    pub fn remedy(&self) -> Sentence {
        self.fill(self.entry().remedy)
    }

    /// Returns the message, followed by the remedy.
    pub fn text(&self) -> Sentence {
        self.message().then(self.remedy())
    }

    /// Expands a template with this problem's subject and details.
    pub fn fill(&self, template: &str) -> Sentence {
        let values = Values {
            subject: &self.subject,
            reporters: &self.reporters,
            fields: self.details.fields(),
            is_on_subject: self.entry().is_shared,
        };
        template::fill(template, &values)
    }
}

fn overlap(one: Option<&String>, other: Option<&String>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text())
    }
}

impl std::error::Error for Problem {}

impl Code {
    /// Returns the reference entry, as Markdown that also reads well in a terminal.
    pub fn reference(self) -> String {
        let entry = self.entry();
        let text = template::outline(format!("{} {}", entry.message, entry.remedy).trim_end());
        let notifies = match entry.notify {
            Notify::Never => "",
            Notify::Cluster | Notify::Local(_) => ", notifies",
            Notify::MutesAll => ", suspends all notifications",
        };
        let help = self.help().lines().map(str::trim).collect::<Vec<_>>().join(" ");
        format!("## {}\n\nSeverity: {}{notifies}. {help}\n\n> {text}\n", self.word(), entry.severity.word())
    }
}

#[cfg(test)]
mod tests;
