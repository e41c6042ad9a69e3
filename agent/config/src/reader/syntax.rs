//! Parses TOML, and explains common syntax errors (missing quotes, pasted characters, merge markers) in terms
//! of what the user wrote, instead of what the parser expected.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, Error};

use crate::encoding::{self, INVALID_CHAR};
use crate::reader::report::Findings;

/// Returns the part that could be parsed, and reports the rest.
pub(crate) fn parse<'t>(text: &'t str, findings: &Findings<'t>) -> Spanned<DeTable<'t>> {
    if let Some(at) = text.find(INVALID_CHAR) {
        findings.syntax(at..at, "this character is not UTF-8", "save the file as UTF-8");
        return DeTable::parse_recoverable("").0;
    }
    let (document, errors) = DeTable::parse_recoverable(text);
    let mut causes = BTreeMap::new();
    for error in &errors {
        match cause(text, error_span(error).start) {
            // The parser often reports several errors for one cause.
            Some(cause) => drop(causes.insert(cause.at.start, cause)),
            None => unexplained(error, findings),
        }
    }
    for Cause { at, message, help } in causes.into_values() {
        findings.syntax(at, message, help);
    }
    document
}

fn error_span(error: &Error) -> Range<usize> {
    error.span().unwrap_or(0..0)
}

fn unexplained(error: &Error, findings: &Findings<'_>) {
    // The parser's own message may quote a secret.
    let message = findings.quote(error.message(), "this is not TOML");
    let help =
        findings.quote("correct the TOML; see https://toml.io", "compare with a file of `xbeat keygen`");
    findings.syntax(error_span(error), message, help);
}

struct Cause {
    at: Range<usize>,
    message: String,
    help: String,
}

/// Diagnoses the line that contains the error offset, if the cause is a known one.
fn cause(text: &str, error: usize) -> Option<Cause> {
    let (before, after) = text.split_at_checked(error)?;
    let start = before.rfind('\n').map_or(0, |end| end + 1);
    let end = after.find('\n').map_or(text.len(), |end| error + end);
    let line = text.get(start..end)?;
    let found = |at: usize, length: usize, message: String, help: &str| {
        let at = start + at;
        Some(Cause { at: at..at + length, message, help: help.to_owned() })
    };
    if let Some(at) = line.trim_end_matches('\r').find('\r') {
        let message = "a carriage return alone does not end a line".to_owned();
        return found(at, 1, message, "save the file with LF or CRLF line endings");
    }
    if line.trim_start().starts_with("```") {
        let message = "a Markdown code fence is not part of the file".to_owned();
        return found(0, line.len(), message, "remove the line");
    }
    if encoding::is_conflict_marker(line) {
        let message = "git could not merge two versions here".to_owned();
        return found(0, line.len(), message, "keep one of them, and remove this line");
    }
    if let Some((at, length, message, help)) = unquoted(line) {
        return found(at, length, message.to_owned(), help);
    }
    let bare = bare(line);
    let suspect = bare.iter().find_map(|(at, c)| Some((*at, *c, encoding::lookalike(*c)?)));
    if let Some((at, c, lookalike)) = suspect {
        return found(at, c.len_utf8(), format!("this is {}", lookalike.name), &lookalike.remedy());
    }
    let (at, sign) = bare.iter().find_map(|(at, _)| Some((*at, comment(line, *at)?)))?;
    if line.get(at + sign.len()..)?.trim().is_empty() {
        return found(at, sign.len(), format!("a line must not end with `{sign}`"), "remove it");
    }
    found(at, sign.len(), format!("`{sign}` does not start a comment"), "write `#` instead")
}

/// Boolean words of other configuration formats.
const SWITCHES: [&str; 4] = ["yes", "no", "on", "off"];

/// Detects a value that lacks its quotes. Returns its offset, its length, the message and the fix. The value
/// itself is not shown, because it may be a secret.
fn unquoted(line: &str) -> Option<(usize, usize, &'static str, &'static str)> {
    let (key, rest) = line.split_once('=')?;
    let value = rest.split('#').next()?.trim();
    let is_key = key.trim().chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'));
    let begins = value.chars().next().filter(|_| is_key)?;
    let at = key.len() + 1 + rest.find(value)?;
    if SWITCHES.contains(&value.to_lowercase().as_str()) {
        return Some((at, value.len(), "this word is not a TOML boolean", "write true or false"));
    }
    let is_word = value.chars().all(|c| c.is_alphanumeric() || "./:_-@".contains(c));
    let is_other = matches!(value, "true" | "false") || value.parse::<f64>().is_ok();
    (is_word && !is_other && begins != '-').then_some((
        at,
        value.len(),
        "a string must be quoted",
        "write it in double quotes",
    ))
}

/// Returns the comment marker of another format, if one starts at this offset.
fn comment(line: &str, at: usize) -> Option<&'static str> {
    let (before, after) = line.split_at_checked(at)?;
    let sign = [";", "//", "/*"].into_iter().find(|sign| after.starts_with(sign))?;
    // A path may have two slashes.
    let is_path =
        sign == "//" && before.ends_with(|c: char| !c.is_whitespace() && !matches!(c, '"' | '\'' | ']'));
    (!is_path).then_some(sign)
}

/// Returns the characters outside strings and comments. An unclosed quote does not start a string.
fn bare(line: &str) -> Vec<(usize, char)> {
    let mut bare = Vec::new();
    let mut chars = line.char_indices();
    while let Some((at, c)) = chars.next() {
        let is_closed = matches!(c, '"' | '\'') && chars.as_str().contains(c);
        if is_closed {
            chars.by_ref().find(|(_, end)| *end == c);
        } else if c == '#' {
            break;
        } else {
            bare.push((at, c));
        }
    }
    bare
}
