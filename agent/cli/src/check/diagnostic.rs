//! Defines the configuration errors and warnings that are found by inspecting this machine.

use agent_api::problem::Problem;
use agent_api::sentence::Sentence;

/// A problem with the value of a configuration key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Diagnostic {
    pub(super) key: String,
    pub(crate) message: String,
    pub(crate) remedy: String,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The configuration works, but may cause harm later.
    Warning,
    /// The key refers to something that is missing on this machine, but may exist on another.
    Missing,
    /// The configuration cannot work.
    Error,
}

impl Diagnostic {
    /// Converts a problem to the style of a compiler message: no full stops, and a lowercase remedy.
    pub(super) fn new(kind: Kind, key: &str, problem: &Problem) -> Self {
        let mut remedy = problem.remedy().trim_end_matches('.').to_owned();
        if let Some(initial) = remedy.get_mut(..1) {
            initial.make_ascii_lowercase();
        }
        Self {
            key: key.to_owned(),
            message: problem.message().trim_end_matches('.').to_owned(),
            remedy,
            kind,
        }
    }
}

pub(super) fn warning(key: &str, message: impl Into<Sentence>, remedy: impl Into<Sentence>) -> Diagnostic {
    Diagnostic {
        key: key.to_owned(),
        message: message.into().into(),
        remedy: remedy.into().into(),
        kind: Kind::Warning,
    }
}

pub(super) fn missing(key: &str, message: impl Into<Sentence>, remedy: impl Into<Sentence>) -> Diagnostic {
    Diagnostic { kind: Kind::Missing, ..warning(key, message, remedy) }
}

pub(super) fn config_error(key: &str, message: String, remedy: String) -> Diagnostic {
    Diagnostic { kind: Kind::Error, ..warning(key, message, remedy) }
}
