//! The form of a problem in `status --json`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::{Code, Entry, Problem, Severity, Subject};
use crate::states::Word::{self, Known, Other};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemStatus {
    /// The stable identifier of the problem.
    pub code: Word<Code>,
    /// How urgent it is. `info` needs no action.
    pub severity: Word<Severity>,
    /// The node and group that it concerns. With neither, it concerns the whole cluster.
    pub subject: Subject,
    /// The nodes that observe the problem.
    pub reporters: Vec<String>,
    /// The fields of this code.
    pub details: Value,
    /// What is wrong, as text.
    pub message: String,
    /// What to do; empty if there is nothing to do.
    pub remedy: String,
    /// The code of the cause that hides this problem in `xbeat status`. That cause is the nearest preceding
    /// entry without `caused_by`.
    pub caused_by: Option<Word<Code>>,
}

impl ProblemStatus {
    pub fn new(problem: &Problem, caused_by: Option<Code>) -> Self {
        Self {
            code: Known(problem.code()),
            severity: Known(problem.severity),
            subject: problem.subject.clone(),
            reporters: problem.reporters.clone(),
            details: problem.details.to_json(),
            message: problem.message().into(),
            remedy: problem.remedy().into(),
            caused_by: caused_by.map(Known),
        }
    }

    /// Returns `None` for a code of a later release.
    pub const fn entry(&self) -> Option<&'static Entry<Code>> {
        match self.code {
            Known(code) => Some(code.entry()),
            Other(_) => None,
        }
    }

    /// Returns whether it comes from the comparison of the nodes, which only informs: nothing waits for it to end.
    pub fn is_comparison(&self) -> bool {
        let codes = [Code::StandbyDiffers, Code::DatabaseDiffers, Code::CompareFailed, Code::CompareUnknown];
        codes.into_iter().any(|code| self.is(code))
    }

    /// Returns whether it is a root cause that an operation which needs a healthy cluster waits for.
    pub fn is_fault(&self) -> bool {
        self.caused_by.is_none() && self.severity() > Severity::Info && !self.is_comparison()
    }

    pub fn is(&self, code: Code) -> bool {
        self.code == Known(code)
    }

    /// Returns the severity. An unknown severity from a later release counts as a warning.
    pub const fn severity(&self) -> Severity {
        match self.severity {
            Known(severity) => severity,
            Other(_) => Severity::Warning,
        }
    }

    /// Returns the message, followed by the remedy.
    pub fn text(&self) -> String {
        format!("{} {}", self.message, self.remedy).trim_end().to_owned()
    }
}
