//! Expands the message templates of the problem table.
//!
//! | syntax | meaning |
//! |---|---|
//! | `{name}` | a field of the details, or `node`, `group`, `reporters` |
//! | `<...>` | omitted unless all of its fields have a value |
//! | `$(...)` | a command; its fields are quoted for a shell. ` on {name}`, ` on each node` or ` on a node` after it says where to run it |
//!
//! Only the template is parsed, so no value can add a command.

use agent_config::shell::shell_word;

use super::Subject;
use super::field::Field;
use crate::sentence::{RunOn, Sentence};

pub(super) struct Values<'a> {
    pub(super) subject: &'a Subject,
    pub(super) reporters: &'a Vec<String>,
    pub(super) fields: Vec<(&'static str, &'a dyn Field)>,
    /// Whether a command without a target runs on the subject's node. Otherwise it runs on the local node.
    pub(super) is_on_subject: bool,
}

impl Values<'_> {
    fn field(&self, name: &str) -> Option<&dyn Field> {
        match name {
            "node" => Some(&self.subject.node),
            "group" => Some(&self.subject.group),
            "reporters" => Some(self.reporters),
            _ => self.fields.iter().find(|(known, _)| *known == name).map(|(_, field)| *field),
        }
    }

    fn text(&self, name: &str) -> Option<Sentence> {
        self.field(name)?.text()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'t> {
    Text(&'t str),
    Field(&'t str),
    Optional(&'t str),
    Command(&'t str),
}

/// Splits off the first token. An unclosed bracket is text.
fn next_token(template: &str) -> Option<(Token<'_>, &str)> {
    if let Some((name, rest)) = enclosed(template, "{", '}') {
        return Some((Token::Field(name), rest));
    }
    if let Some((part, rest)) = enclosed(template, "<", '>') {
        return Some((Token::Optional(part), rest));
    }
    if let Some((line, rest)) = enclosed(template, "$(", ')') {
        return Some((Token::Command(line), rest));
    }
    let end = template.char_indices().skip(1).find(|(_, character)| "{<$".contains(*character));
    let (text, rest) = template.split_at(end.map_or(template.len(), |(offset, _)| offset));
    (!text.is_empty()).then_some((Token::Text(text), rest))
}

fn enclosed<'t>(template: &'t str, open: &str, close: char) -> Option<(&'t str, &'t str)> {
    template.strip_prefix(open)?.split_once(close)
}

/// Returns each token, with the rest of the template after it.
fn tokens(template: &str) -> impl Iterator<Item = (Token<'_>, &str)> {
    std::iter::successors(next_token(template), |(_, rest)| next_token(rest))
}

/// Returns the names of all fields in a template.
pub(super) fn names(template: &str) -> Vec<&str> {
    let per_token = tokens(template).flat_map(|(token, _)| match token {
        Token::Text(_) => Vec::new(),
        Token::Field(name) => vec![name],
        Token::Optional(inner) | Token::Command(inner) => names(inner),
    });
    per_token.collect()
}

pub(super) fn fill(template: &str, values: &Values<'_>) -> Sentence {
    let mut sentence = Sentence::default();
    for (token, rest) in tokens(template) {
        sentence = match token {
            // The field's text may already end with a full stop.
            Token::Text(text) if sentence.ends_with('.') => sentence + text.trim_prefix('.'),
            Token::Text(text) => sentence + text,
            Token::Field(name) => sentence + values.text(name).unwrap_or_else(|| "?".into()),
            Token::Optional(part) if names(part).iter().all(|name| values.text(name).is_some()) => {
                sentence + fill(part, values)
            }
            Token::Optional(_) => sentence,
            Token::Command(line) => {
                sentence + Sentence::command(command_line(line, values), command_target(rest, values))
            }
        };
    }
    sentence
}

fn command_line(template: &str, values: &Values<'_>) -> String {
    let words = tokens(template).map(|(token, _)| match token {
        Token::Field(name) => {
            let text = String::from(values.text(name).unwrap_or_default());
            if values.field(name).is_some_and(Field::is_shell) { text } else { shell_word(text) }
        }
        Token::Text(text) | Token::Optional(text) | Token::Command(text) => text.to_owned(),
    });
    words.collect()
}

/// Returns where to run a command, from the part of the template that follows it.
fn command_target(rest: &str, values: &Values<'_>) -> RunOn {
    if rest.starts_with(" on each node") {
        return RunOn::OnEachNode;
    }
    if rest.starts_with(" on a node") {
        return RunOn::OnSomeNode;
    }
    let named = enclosed(rest, " on {", '}').map(|(name, _)| name);
    let node = named.or(values.is_on_subject.then_some("node")).and_then(|name| values.text(name));
    node.map_or(RunOn::Here, |node| RunOn::On(vec![node.into()]))
}

/// Returns a template as the reference shows it, with its fields in capitals.
pub(super) fn outline(template: &str) -> String {
    let parts = tokens(template).map(|(token, _)| match token {
        Token::Text(text) => text.to_owned(),
        Token::Field(name) => name.trim_end_matches("_ms").to_uppercase(),
        Token::Optional(part) => outline(part),
        Token::Command(line) => format!("`{}`", outline(line)),
    });
    parts.collect()
}
