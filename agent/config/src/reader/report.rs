//! Collects and renders errors and warnings about a file, each with its location and a suggested fix. A
//! terminal gets the surrounding lines; logs and programs get one line each.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;

use miette::{
    Diagnostic, GraphicalReportHandler, GraphicalTheme, LabeledSpan, NamedSource, Severity, SourceCode,
};
use nix::unistd::geteuid;
use thiserror::Error;

use crate::encoding;

/// Further findings are only counted.
pub const FINDINGS_MAX: usize = 50;

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The byte range in the file.
    pub span: Range<usize>,
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    pub message: String,
    /// The suggested fix.
    pub help: String,
    pub(crate) kind: Kind,
}

pub type Warning = Finding;

/// The kind of a finding. Missing items are not reported after a syntax error, because they may be in the
/// unparsed part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Syntax,
    Present,
    Missing,
    /// The machine lacks something that may appear later: its network may come up after the agent.
    Machine,
}

impl Finding {
    /// Formats the finding as `file:line:column: severity: message; help`.
    pub fn one_line(&self, file: &str, severity: &str) -> String {
        let Self { line, column, message, help, .. } = self;
        format!("{file}:{line}:{column}: {severity}: {message}; {help}")
    }

    /// Returns whether the cause is something that this machine lacks, so that the file itself may be
    /// correct.
    pub fn is_environmental(&self) -> bool {
        self.kind == Kind::Machine
    }

    #[must_use]
    pub fn as_environmental(self) -> Self {
        Self { kind: Kind::Machine, ..self }
    }
}

#[derive(Debug, Error)]
pub enum ConfigErrors {
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}", InvalidLine(.0))]
    Invalid(Box<Invalid>),
}

/// Returns the remedy for a file that cannot be read.
pub fn remedy(error: &io::Error) -> &'static str {
    if error.kind() == ErrorKind::PermissionDenied && geteuid().is_root() {
        "its owner must be root: run `chown root` on it"
    } else if error.kind() == ErrorKind::PermissionDenied {
        "run as root, or as the owner of the file"
    } else {
        "write it with `xbeat init` or `xbeat join`, or name another with --config FILE"
    }
}

impl ConfigErrors {
    /// Returns whether the errors are transient: the same file may be valid on this machine in a moment.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreadable { .. } => false,
            Self::Invalid(invalid) => invalid.errors.iter().all(|error| error.kind == Kind::Machine),
        }
    }
}

#[derive(Debug)]
pub struct Invalid {
    pub name: String,
    pub text: String,
    /// In file order.
    pub errors: Vec<Finding>,
    /// Number of errors that are not listed.
    pub more: usize,
}

struct InvalidLine<'a>(&'a Invalid);

impl fmt::Display for InvalidLine<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.0.errors.len() + self.0.more;
        write!(out, "{}: {count} error{}", self.0.name, if count == 1 { "" } else { "s" })
    }
}

/// The output style for errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenderStyle {
    Plain,
    /// With the surrounding lines, without colours.
    Framed,
    /// With the surrounding lines, in colour.
    Coloured,
}

impl ConfigErrors {
    /// Replaces the file name in the errors, for a text that is not in a file.
    #[must_use]
    pub fn with_name(self, name: &str) -> Self {
        match self {
            Self::Invalid(invalid) => Self::Invalid(Box::new(Invalid { name: name.to_owned(), ..*invalid })),
            Self::Unreadable { .. } => self,
        }
    }

    pub fn render(&self, style: RenderStyle) -> String {
        match self {
            Self::Unreadable { source, .. } => format!("{self}; {}\n", remedy(source)),
            Self::Invalid(invalid) => invalid.render(style),
        }
    }
}

impl Invalid {
    fn render(&self, style: RenderStyle) -> String {
        let mut out = String::new();
        for error in &self.errors {
            match style {
                RenderStyle::Plain => out.push_str(&error.one_line(&self.name, "error")),
                RenderStyle::Framed => self.frame(error, GraphicalTheme::unicode_nocolor(), &mut out),
                RenderStyle::Coloured => self.frame(error, GraphicalTheme::unicode(), &mut out),
            }
            out.push('\n');
        }
        if self.more > 0 {
            // Writing to a String does not fail.
            let _ = writeln!(out, "... and {} more", self.more);
        }
        let _ = writeln!(out, "{}", InvalidLine(self));
        out
    }

    fn frame(&self, error: &Finding, theme: GraphicalTheme, out: &mut String) {
        let framed = Framed { error, source: NamedSource::new(&self.name, self.text.clone()) };
        let handler = GraphicalReportHandler::new_themed(theme).with_context_lines(1).with_width(110);
        if handler.render_report(out, &framed).is_err() {
            out.push_str(&error.one_line(&self.name, "error"));
        }
    }
}

#[derive(Debug)]
struct Framed<'a> {
    error: &'a Finding,
    source: NamedSource<String>,
}

impl fmt::Display for Framed<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "line {}: {}", self.error.line, self.error.message)
    }
}

impl std::error::Error for Framed<'_> {}

impl Diagnostic for Framed<'_> {
    fn severity(&self) -> Option<Severity> {
        Some(Severity::Error)
    }

    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        Some(Box::new(&self.error.help))
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        Some(&self.source)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        let label = LabeledSpan::new_with_span(Some("here".to_owned()), self.error.span.clone());
        Some(Box::new(std::iter::once(label)))
    }
}

/// Returns a hint if the value has a character that looks like another, or is invisible.
fn lookalike_hint(value: &str) -> String {
    let found = value.chars().take_while(|c| *c != '\n').find_map(encoding::lookalike);
    found.map_or_default(|lookalike| format!(" (there is {} in it: {})", lookalike.name, lookalike.remedy()))
}

/// Collects findings while a file is read.
#[derive(Debug)]
pub(crate) struct Findings<'t> {
    text: &'t str,
    is_secret: bool,
    errors: RefCell<Vec<Finding>>,
    warnings: RefCell<Vec<Finding>>,
    /// Errors beyond [`FINDINGS_MAX`].
    more: Cell<usize>,
}

impl<'t> Findings<'t> {
    pub(crate) fn new(text: &'t str) -> Self {
        Self {
            text,
            is_secret: false,
            errors: RefCell::default(),
            warnings: RefCell::default(),
            more: Cell::new(0),
        }
    }

    /// Creates a collector for a file that messages must not quote, because a secret may be anywhere in it.
    pub(crate) fn for_secret_file(text: &'t str) -> Self {
        Self { is_secret: true, ..Self::new(text) }
    }

    /// Returns `written` for use in a message, or `instead` if the file is secret.
    pub(crate) fn quote(&self, written: &str, instead: &str) -> String {
        if self.is_secret { instead.to_owned() } else { written.to_owned() }
    }

    pub(crate) fn error(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Kind::Present, span, message.into(), help.into());
    }

    /// Reports something missing. It is dropped if the file has a syntax error.
    pub(crate) fn missing(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Kind::Missing, span, message.into(), help.into());
    }

    /// Reports something that the machine currently lacks.
    pub(crate) fn environment_error(
        &self,
        span: Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) {
        self.push(Kind::Machine, span, message.into(), help.into());
    }

    pub(crate) fn syntax(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push(Kind::Syntax, span, message.into(), help.into());
    }

    pub(crate) fn warn(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.push_warning(Kind::Present, span, message.into(), help.into());
    }

    /// Warns of something that the machine lacks, and that the agent can run without.
    pub(crate) fn environment_warning(
        &self,
        span: Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) {
        self.push_warning(Kind::Machine, span, message.into(), help.into());
    }

    fn push_warning(&self, kind: Kind, span: Range<usize>, message: String, help: String) {
        let mut warnings = self.warnings.borrow_mut();
        if warnings.len() < FINDINGS_MAX {
            warnings.push(self.locate(kind, span, message, help));
        }
    }

    fn push(&self, kind: Kind, span: Range<usize>, message: String, help: String) {
        let mut errors = self.errors.borrow_mut();
        // Counting lines is slow, so do it only for the findings that are stored.
        if errors.len() < FINDINGS_MAX {
            errors.push(self.locate(kind, span, message, help));
        } else {
            self.more.set(self.more.get() + 1);
        }
    }

    pub(crate) fn locate(&self, kind: Kind, span: Range<usize>, message: String, help: String) -> Finding {
        let start = self.text.floor_char_boundary(span.start);
        let end = self.text.floor_char_boundary(span.end).max(start);
        let before = self.text.get(..start).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        let help = match kind {
            Kind::Present | Kind::Machine => {
                help + &lookalike_hint(self.text.get(start..end).unwrap_or_default())
            }
            Kind::Syntax | Kind::Missing => help,
        };
        Finding { span: start..end, line, column, message, help, kind }
    }

    pub(crate) fn has_no_errors(&self) -> bool {
        self.errors.borrow().is_empty()
    }

    /// Returns the warnings in file order.
    pub(crate) fn into_warnings(self) -> Vec<Warning> {
        let mut warnings = self.warnings.into_inner();
        warnings.sort_by_key(|warning| warning.span.start);
        warnings
    }

    pub(crate) fn into_errors(self, name: &str) -> ConfigErrors {
        let text = self.text.to_owned();
        let (errors, more) = self.into_error_list();
        ConfigErrors::Invalid(Box::new(Invalid { name: name.to_owned(), text, errors, more }))
    }

    /// Returns the errors in file order, and the number of omitted ones.
    pub(crate) fn into_error_list(self) -> (Vec<Finding>, usize) {
        let mut errors = self.errors.into_inner();
        let is_syntax = |error: &&Finding| error.kind == Kind::Syntax;
        let broken: Vec<usize> = errors.iter().filter(is_syntax).map(|error| error.line).collect();
        if !broken.is_empty() {
            errors.retain(|error| match error.kind {
                Kind::Syntax => true,
                // Drop follow-up errors on a line with a syntax error.
                Kind::Present => !broken.contains(&error.line),
                Kind::Missing | Kind::Machine => false,
            });
        }
        errors.sort_by_key(|error| error.span.start);
        (errors, self.more.get())
    }
}
