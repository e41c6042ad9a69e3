//! Defines a script, the complete input of a run, and its text form (README.md).

pub(crate) mod fault;
pub(crate) mod field;
mod header;
#[cfg(test)]
mod tests;
mod validate;

use std::fmt;
use std::str::{FromStr, SplitWhitespace};

use crate::plan::Plan;
use fault::Fault;
use field::{FOREVER, Fields, Span, format_span, parse_span};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    pub plan: Plan,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The time since the end of the previous step.
    pub(crate) after: Span,
    pub(crate) fault: Fault,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptError {
    #[error("line {0}: {1}")]
    Line(usize, LineError),
    #[error("{0}")]
    Plan(&'static str),
    #[error("`{0}`: {1}")]
    Step(String, &'static str),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    #[error("`{0}` is unknown; write one of {1}")]
    Unknown(String, String),
    #[error("`{0}` needs {1}")]
    Value(String, String),
    #[error("a step is a `+`, a delay of up to 3600s in s, ms, us or ns, and a word, such as `+250ms heal`")]
    Step,
    #[error("`{0}` belongs on a `{1}` line")]
    Misplaced(String, &'static str),
    #[error("`{0}` is given twice")]
    Repeated(String),
    #[error("`{0}` applies to the whole run, and belongs above the first step")]
    Late(String),
}

impl Script {
    /// Checks that the script can be run, and that xbeat promises to survive it.
    pub fn validate(&self) -> Result<(), ScriptError> {
        if let Some(text) = self.plan.unmet_requirement() {
            return Err(ScriptError::Plan(text));
        }
        self.steps.iter().try_for_each(|Step { fault, .. }| match fault.unmet_requirement(&self.plan) {
            Some(text) => Err(ScriptError::Step(fault.to_string(), text)),
            None => Ok(()),
        })
    }

    /// Returns the same script with other noise. The first take is the script itself.
    #[must_use]
    pub fn take(&self, number: u64) -> Self {
        let mut script = self.clone();
        script.plan.noise = script.plan.noise.wrapping_add(number);
        script
    }

    /// Reads a line. `seen` has the header's lines so far.
    fn read_line<'t>(&mut self, line: &'t str, seen: &mut Vec<&'t str>) -> Result<(), LineError> {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(first) = words.next() else { return Ok(()) };
        let Some(delay) = first.strip_prefix('+') else { return self.read_header(first, words, seen) };
        let after = parse_span(delay).filter(|after| *after < FOREVER).ok_or(LineError::Step)?;
        let faults = Fault::DEFAULTS.iter().map(|fault| (fault.word(), *fault)).collect();
        let mut fault = find(faults, words.next().ok_or(LineError::Step)?)?;
        read_fields(fault.fields(), words)?;
        self.steps.push(Step { after, fault });
        Ok(())
    }

    fn read_header<'t>(
        &mut self,
        word: &'t str,
        pairs: SplitWhitespace<'_>,
        seen: &mut Vec<&'t str>,
    ) -> Result<(), LineError> {
        if word.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(LineError::Step);
        }
        read_fields(find(self.plan.lines(), word)?, pairs).map_err(point_to_line)?;
        if seen.contains(&word) {
            return Err(LineError::Repeated(word.to_owned()));
        }
        seen.push(word);
        if self.steps.is_empty() { Ok(()) } else { Err(LineError::Late(word.to_owned())) }
    }
}

/// Improves the error for a key that another line of the header has.
fn point_to_line(error: LineError) -> LineError {
    let LineError::Unknown(key, _) = &error else { return error };
    let mut plan = Plan::default();
    let line = plan.lines().into_iter().find(|(_, fields)| fields.iter().any(|(known, _)| known == key));
    line.map(|(word, _)| LineError::Misplaced(key.clone(), word)).unwrap_or(error)
}

impl Fault {
    /// Returns the same kind of fault with its defaults.
    pub(crate) fn with_defaults(self) -> Self {
        Self::DEFAULTS.iter().copied().find(|fault| fault.word() == self.word()).unwrap_or(self)
    }
}

fn find<T>(mut known: Vec<(&str, T)>, word: &str) -> Result<T, LineError> {
    match known.iter().position(|(name, _)| *name == word) {
        Some(index) => Ok(known.swap_remove(index).1),
        None => {
            let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
            Err(LineError::Unknown(word.to_owned(), names.join(", ")))
        }
    }
}

fn read_fields(mut fields: Fields<'_>, pairs: SplitWhitespace<'_>) -> Result<(), LineError> {
    let mut seen = Vec::new();
    for pair in pairs {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if seen.contains(&key) {
            return Err(LineError::Repeated(key.to_owned()));
        }
        seen.push(key);
        let field = find(fields.iter_mut().map(|(key, field)| (*key, field)).collect(), key)?;
        field.set(value).ok_or_else(|| LineError::Value(key.to_owned(), field.expected()))?;
    }
    Ok(())
}

/// Formats the keys that differ from their defaults, each after a space.
fn format_fields(fields: &Fields<'_>, defaults: &Fields<'_>) -> String {
    let pairs =
        fields.iter().zip(defaults).filter(|((_, field), (_, default))| field.text() != default.text());
    pairs.map(|((key, field), _)| format!(" {key}={}", field.text())).collect()
}

impl FromStr for Script {
    type Err = ScriptError;

    fn from_str(text: &str) -> Result<Self, ScriptError> {
        let (mut script, mut seen) = (Self::default(), Vec::new());
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            script.read_line(line, &mut seen).map_err(|error| ScriptError::Line(number, error))?;
        }
        if seen.is_empty() && script.steps.is_empty() {
            return Err(ScriptError::Plan("the script is empty"));
        }
        script.validate().map(|()| script)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut own, mut defaults) = (*self, self.with_defaults());
        write!(out, "{}{}", self.word(), format_fields(&own.fields(), &defaults.fields()))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut own, mut defaults) = (self.plan.clone(), Plan::default());
        for ((word, fields), (_, defaults)) in own.lines().iter().zip(&defaults.lines()) {
            let pairs = format_fields(fields, defaults);
            if !pairs.is_empty() {
                writeln!(out, "{word}{pairs}")?;
            }
        }
        self.steps.iter().try_for_each(|step| writeln!(out, "+{:<7} {}", format_span(step.after), step.fault))
    }
}
