//! A TOML table with typed getters. They report errors and continue, so that one pass finds every error in a
//! file.

use std::fmt::Display;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::reader::report::Findings;
use crate::value;

/// A value with its span in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct At<T> {
    pub(crate) value: T,
    pub(crate) span: Range<usize>,
}

impl<T> At<T> {
    pub(crate) fn new(value: T, span: Range<usize>) -> Self {
        Self { value, span }
    }
}

/// The allowed values of `type` in a table, each with its type-specific keys.
pub(crate) type Types<T> = [(&'static str, (T, &'static [&'static str]))];

/// Returns the keys of all types, plus the common ones.
pub(crate) fn all_keys<T>(types: &Types<T>, common: &[&'static str]) -> Vec<&'static str> {
    let mut keys = vec!["type"];
    for key in types.iter().flat_map(|(_, (_, own))| *own).chain(common) {
        if !keys.contains(key) {
            keys.push(key);
        }
    }
    keys
}

/// An entry of a list that mixes strings and tables.
pub(crate) enum ListItem<'t> {
    String(At<&'t str>),
    Table(Section<'t>),
}

pub(crate) struct Section<'t> {
    /// The header, such as `[timing]` or `[[link]]`.
    title: &'static str,
    table: &'t DeTable<'t>,
    pub(crate) findings: &'t Findings<'t>,
    span: Range<usize>,
    /// The keys that misspelt ones probably stand for. They are not also reported as missing.
    misspelt: Vec<String>,
    valid_keys: Vec<String>,
}

impl<'t> Section<'t> {
    /// Wraps a table, and reports its unknown keys.
    pub(crate) fn new(
        title: &'static str,
        table: &'t DeTable<'t>,
        span: Range<usize>,
        keys: &[&str],
        findings: &'t Findings<'t>,
    ) -> Self {
        Self::with_parent(title, table, span, keys, findings, None)
    }

    /// Like [`Self::new`], but recognizes a key of `parent` that was written below the wrong header.
    fn with_parent(
        title: &'static str,
        table: &'t DeTable<'t>,
        span: Range<usize>,
        keys: &[&str],
        findings: &'t Findings<'t>,
        parent: Option<&Self>,
    ) -> Self {
        let mut misspelt = Vec::new();
        for key in table.keys() {
            let written: &str = key.get_ref();
            if !keys.contains(&written) {
                let name = findings.quote(&format!("`{written}`"), "of this name");
                let help = match parent.filter(|parent| parent.lacks_valid_key(written)) {
                    Some(parent) => format!("move it up, directly below {}", parent.title),
                    None => advice(written, keys),
                };
                findings.error(key.span(), format!("{title} has no key {name}"), help);
                misspelt.extend(closest_match(written, keys).map(|meant| (*meant).to_owned()));
            }
        }
        Self {
            title,
            table,
            findings,
            span,
            misspelt,
            valid_keys: keys.iter().map(ToString::to_string).collect(),
        }
    }

    fn lacks_valid_key(&self, key: &str) -> bool {
        self.valid_keys.iter().any(|valid| valid == key) && !self.has(key)
    }

    pub(crate) fn error(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.findings.error(span, message, help);
    }

    pub(crate) fn warn(&self, span: Range<usize>, message: impl Into<String>, help: impl Into<String>) {
        self.findings.warn(span, message, help);
    }

    pub(crate) fn title(&self) -> &'static str {
        self.title
    }

    /// Returns the span of the table's header.
    pub(crate) fn span(&self) -> Range<usize> {
        self.span.clone()
    }

    /// Returns the span of the key, or of the header if the key is absent.
    pub(crate) fn key_span(&self, key: &str) -> Range<usize> {
        self.table.keys().find(|found| found.get_ref() == key).map_or(self.span(), Spanned::span)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn is_table(&self, key: &str) -> bool {
        self.get(key).is_some_and(|found| found.get_ref().is_table())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = At<&'t str>> {
        self.table.keys().map(|key| At::new(key.get_ref().as_ref(), key.span()))
    }

    /// Reports the key if it is missing.
    pub(crate) fn require(&self, key: &str, message: impl Into<String>, help: impl Into<String>) {
        if !self.has(key) && !self.misspelt.iter().any(|meant| meant == key) {
            self.findings.missing(self.span(), message, help);
        }
    }

    fn get(&self, key: &str) -> Option<&'t Spanned<DeValue<'t>>> {
        self.table.iter().find(|(found, _)| found.get_ref() == key).map(|(_, value)| value)
    }

    fn wrong_type(&self, key: &str, found: &Spanned<DeValue<'_>>, expected: &str) {
        self.findings.error(
            found.span(),
            format!("`{key}` in {} is {}, not {expected}", self.title, article(found.get_ref().type_str())),
            format!("write {expected}"),
        );
    }

    pub(crate) fn string(&self, key: &str, example: &str) -> Option<At<&'t str>> {
        let found = self.get(key)?;
        if let Some(text) = found.get_ref().as_str() {
            return Some(At::new(text, found.span()));
        }
        self.wrong_type(key, found, &format!("a string, as in {key} = \"{example}\""));
        None
    }

    pub(crate) fn required(&self, key: &str, example: &str) -> Option<At<&'t str>> {
        let message = format!("{} lacks `{key}`", self.title);
        self.require(key, message, format!("add {key} = \"{example}\""));
        self.string(key, example)
    }

    /// Reads the required name of a cluster, node or group.
    pub(crate) fn name(&self, example: &str, help: &str) -> Option<At<&'t str>> {
        self.checked("name", example, value::name, help)
    }

    /// Reads an interface name. It is empty if each node must detect its own.
    pub(crate) fn interface(&self) -> Option<&'t str> {
        if !self.has("interface") {
            return Some("");
        }
        let help = "write a name that `ip link` shows";
        self.checked("interface", "eth0", value::interface, help).map(|at| at.value)
    }

    /// Reads a required single-line string.
    pub(crate) fn line(&self, key: &str, example: &str) -> Option<At<&'t str>> {
        self.checked(key, example, value::line, &format!("write {key} = \"{example}\""))
    }

    /// Reads a required absolute path.
    pub(crate) fn absolute(&self, key: &str, example: &str) -> Option<At<&'t str>> {
        let help = format!("write an absolute path, as in {key} = \"{example}\"");
        self.checked(key, example, value::absolute, &help)
    }

    pub(crate) fn checked(
        &self,
        key: &str,
        example: &str,
        check: impl Fn(&str) -> Result<(), &'static str>,
        help: &str,
    ) -> Option<At<&'t str>> {
        let text = self.required(key, example)?;
        if let Err(reason) = check(text.value) {
            self.error(text.span.clone(), format!("`{key}` in {} {reason}", self.title), help);
        }
        Some(text)
    }

    pub(crate) fn boolean(&self, key: &str) -> Option<At<bool>> {
        let found = self.get(key)?;
        if let Some(value) = found.get_ref().as_bool() {
            return Some(At::new(value, found.span()));
        }
        self.wrong_type(key, found, &format!("true or false, as in {key} = true"));
        None
    }

    pub(crate) fn integer(&self, key: &str, bounds: RangeInclusive<u64>) -> Option<At<u64>> {
        let found = self.get(key)?;
        integer(found, bounds.clone()).map(|value| At::new(value, found.span())).or_else(|| {
            let expected = format!("an integer from {} to {}", bounds.start(), bounds.end());
            let written = match found.get_ref() {
                DeValue::Integer(number) => self.findings.quote(&number.to_string(), "out of range"),
                DeValue::String(text) if text.parse::<u64>().is_ok() => {
                    self.findings.quote(text, "out of range")
                }
                DeValue::String(_)
                | DeValue::Float(_)
                | DeValue::Boolean(_)
                | DeValue::Datetime(_)
                | DeValue::Array(_)
                | DeValue::Table(_) => article(found.get_ref().type_str()),
            };
            let message = format!("`{key}` in {} is {written}", self.title);
            self.findings.error(found.span(), message, format!("write {expected}"));
            None
        })
    }

    pub(crate) fn integers(&self, key: &str, bounds: RangeInclusive<u64>) -> Option<At<Vec<At<u64>>>> {
        let found = self.get(key)?;
        let Some(list) = found.get_ref().as_array() else {
            self.wrong_type(key, found, &format!("a list of numbers, as in {key} = [2, 3]"));
            return None;
        };
        let mut values = Vec::new();
        for item in list.iter() {
            if let Some(value) = integer(item, bounds.clone()) {
                values.push(At::new(value, item.span()));
            } else {
                let expected = format!("integers from {} to {}", bounds.start(), bounds.end());
                self.findings.error(
                    item.span(),
                    format!("`{key}` holds {expected}"),
                    format!("write {expected}"),
                );
            }
        }
        Some(At::new(values, found.span()))
    }

    pub(crate) fn strings(&self, key: &str, example: &str) -> Option<At<Vec<At<&'t str>>>> {
        let found = self.get(key)?;
        let Some(list) = found.get_ref().as_array() else {
            self.wrong_type(key, found, &format!("a list of strings, as in {key} = {example}"));
            return None;
        };
        let mut values = Vec::new();
        for item in list.iter() {
            if let Some(text) = item.get_ref().as_str() {
                values.push(At::new(text, item.span()));
            } else {
                self.wrong_type(key, item, &format!("a string, as in {key} = {example}"));
            }
        }
        Some(At::new(values, found.span()))
    }

    /// Reads a string or a list of strings.
    pub(crate) fn string_or_list(&self, key: &str, example: &str) -> Option<At<Vec<At<&'t str>>>> {
        let found = self.get(key)?;
        match found.get_ref().as_str() {
            Some(text) => Some(At::new(vec![At::new(text, found.span())], found.span())),
            None => self.strings(key, &format!("[{example}]")),
        }
    }

    /// Reads a string, a table with these `keys`, or a list of both.
    pub(crate) fn strings_or_tables(
        &self,
        key: &str,
        title: &'static str,
        example: &str,
        keys: &[&str],
    ) -> Option<At<Vec<ListItem<'t>>>> {
        let found = self.get(key)?;
        let items = found.get_ref().as_array().map_or_else(|| vec![found], |list| list.iter().collect());
        let mut values = Vec::new();
        for item in items {
            if let Some(text) = item.get_ref().as_str() {
                values.push(ListItem::String(At::new(text, item.span())));
            } else if let Some(table) = item.get_ref().as_table() {
                values.push(ListItem::Table(Self::new(title, table, item.span(), keys, self.findings)));
            } else {
                self.wrong_type(key, item, &format!("a string or a table, as in {key} = [{example}]"));
            }
        }
        Some(At::new(values, found.span()))
    }

    /// Reads a duration that is usually below a second. A bare number is seconds, so a large one gets a warning.
    pub(crate) fn short_duration(&self, key: &str, bounds: RangeInclusive<Duration>) -> Option<At<Duration>> {
        const SUSPECT: Duration = Duration::from_secs(100);
        let found = self.duration(key, bounds)?;
        let is_bare = self.get(key).is_some_and(|written| {
            written.get_ref().as_str().is_none_or(|text| text.trim().parse::<f64>().is_ok())
        });
        if is_bare && found.value >= SUSPECT {
            let number = found.value.as_secs();
            let message = format!("`{key}` in {} has no unit, so it is {number} seconds", self.title);
            self.warn(
                found.span.clone(),
                message,
                format!("write {key} = \"{number}ms\", or \"{number}s\" if you mean that"),
            );
        }
        Some(found)
    }

    pub(crate) fn duration(&self, key: &str, bounds: RangeInclusive<Duration>) -> Option<At<Duration>> {
        let found = self.get(key)?;
        let [min, max] = [*bounds.start(), *bounds.end()].map(value::show_duration);
        let text = match found.get_ref() {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.to_string(),
            DeValue::Boolean(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => {
                self.wrong_type(key, found, &format!("an interval from \"{min}\" to \"{max}\""));
                return None;
            }
        };
        let span = found.span();
        match value::duration(&text) {
            Err(error) => {
                self.findings.error(
                    span,
                    format!("`{key}` in {}: `{text}` {error}", self.title),
                    format!("write an interval from \"{min}\" to \"{max}\", or remove the key for its default; a bare number is seconds"),
                );
                None
            }
            Ok(value) if bounds.contains(&value) => Some(At::new(value, span)),
            Ok(value) => {
                self.findings.error(
                    span,
                    format!(
                        "`{key}` in {} is {}, outside {min} to {max}",
                        self.title,
                        value::show_duration(value)
                    ),
                    format!("write an interval from \"{min}\" to \"{max}\""),
                );
                None
            }
        }
    }

    /// Parses a positive number of bytes.
    pub(crate) fn size(&self, key: &str) -> Option<At<u64>> {
        let found = self.get(key)?;
        let bytes = found.get_ref().as_str().and_then(value::size).or_else(|| integer(found, 1..=u64::MAX));
        let bytes = bytes.filter(|bytes| *bytes > 0);
        if bytes.is_none() {
            let help = format!("write a whole number above 0 with kB, MB, GB or TB, as in {key} = \"16MB\"");
            self.error(found.span(), format!("`{key}` in {} is not a size", self.title), help);
        }
        bytes.map(|bytes| At::new(bytes, found.span()))
    }

    pub(crate) fn choice<T: Copy>(&self, key: &str, words: &[(&str, T)]) -> Option<At<T>> {
        let text = self.string(key, words.first().map_or("", |(word, _)| word))?;
        if let Some((_, value)) = words.iter().find(|(word, _)| *word == text.value) {
            return Some(At::new(*value, text.span));
        }
        let known: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        let message = format!("`{key}` in {} cannot be \"{}\"", self.title, text.value);
        self.findings.error(text.span, message, advice(text.value, &known));
        None
    }

    /// Reads `type`, which defaults to the first entry, and reports keys that belong only to other types.
    pub(crate) fn kind<T: Copy>(&self, types: &Types<T>) -> Option<T> {
        if self.has("type") {
            self.choice("type", types)?;
        }
        let written = self.get("type").and_then(|found| found.get_ref().as_str());
        let (word, (kind, own)) =
            types.iter().find(|(word, _)| written.is_none_or(|written| written == *word))?;
        for key in self.keys().filter(|key| !own.contains(&key.value)) {
            if let Some((other, _)) = types.iter().find(|(_, (_, keys))| keys.contains(&key.value)) {
                let message = format!("{} of type \"{word}\" has no `{}`", self.title, key.value);
                self.error(key.span, message, format!("remove it, or write type = \"{other}\""));
            }
        }
        Some(*kind)
    }

    /// Reads a nested table.
    pub(crate) fn table(&self, key: &str, title: &'static str, keys: &[&str]) -> Option<Section<'t>> {
        let found = self.get(key)?;
        if let Some(table) = found.get_ref().as_table() {
            return Some(Self::new(title, table, found.span(), keys, self.findings));
        }
        self.wrong_type(key, found, &format!("a table, as in {title}"));
        None
    }

    /// Reads a table with arbitrary keys.
    pub(crate) fn map(&self, key: &'static str, example: &str) -> Option<Section<'t>> {
        let found = self.get(key)?;
        if let Some(table) = found.get_ref().as_table() {
            return Some(Self {
                title: key,
                table,
                findings: self.findings,
                span: found.span(),
                misspelt: Vec::new(),
                valid_keys: Vec::new(),
            });
        }
        self.wrong_type(key, found, &format!("a table, as in {key} = {example}"));
        None
    }

    /// Reads an inline table.
    pub(crate) fn inline(&self, key: &'static str, example: &str, keys: &[&str]) -> Option<Section<'t>> {
        let Self { table, span, .. } = self.map(key, example)?;
        Some(Self::new(key, table, span, keys, self.findings))
    }

    /// Returns all keys with their values, which may be strings, numbers or booleans.
    pub(crate) fn scalars(&self) -> Vec<(At<&'t str>, At<String>)> {
        let mut scalars = Vec::new();
        for (key, (_, found)) in self.keys().zip(self.table) {
            let value = match found.get_ref() {
                DeValue::String(text) => text.to_string(),
                DeValue::Integer(number) => number.to_string(),
                DeValue::Float(number) => number.to_string(),
                DeValue::Boolean(value) => value.to_string(),
                DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => {
                    self.wrong_type(key.value, found, "a string, a number, or true or false");
                    continue;
                }
            };
            scalars.push((key, At::new(value, found.span())));
        }
        scalars
    }

    /// Reads the array of tables `[[key]]`, up to `max` entries.
    pub(crate) fn tables(
        &self,
        key: &str,
        title: &'static str,
        keys: &[&str],
        max: usize,
    ) -> Vec<Section<'t>> {
        let Some(found) = self.get(key) else { return Vec::new() };
        let Some(list) = found.get_ref().as_array() else {
            if found.get_ref().is_table() {
                let text = format!("`{key}` in {} must be a list of tables", self.title);
                self.findings.error(found.span(), text, format!("write {title}, with two brackets"));
            } else {
                self.wrong_type(key, found, &format!("a list of tables, each under {title}"));
            }
            return Vec::new();
        };
        let mut sections = Vec::new();
        for (index, item) in list.iter().enumerate() {
            if index == max {
                self.findings.error(
                    item.span(),
                    format!("there are {} {title}, and at most {max} are possible", list.len()),
                    format!("leave at most {max}"),
                );
                break;
            }
            if let Some(table) = item.get_ref().as_table() {
                let parent = Some(self).filter(|parent| parent.title.starts_with('['));
                sections.push(Self::with_parent(title, table, item.span(), keys, self.findings, parent));
            } else {
                self.wrong_type(key, item, &format!("a table under {title}"));
            }
        }
        sections
    }
}

/// Also accepts a number in quotes, which is all that some template engines can write.
fn integer(found: &Spanned<DeValue<'_>>, bounds: RangeInclusive<u64>) -> Option<u64> {
    let value = match found.get_ref().as_integer() {
        Some(number) => u64::from_str_radix(number.as_str(), number.radix()).ok()?,
        None => found.get_ref().as_str()?.parse().ok()?,
    };
    bounds.contains(&value).then_some(value)
}

/// Returns the known word that a misspelt one probably stands for.
pub(crate) fn closest_match<'k, W: AsRef<str>>(written: &str, known: &'k [W]) -> Option<&'k W> {
    let distance = |word: &W| strsim::damerau_levenshtein(written, word.as_ref());
    let length = |word: &W| word.as_ref().chars().count();
    let tolerance = |word: &W| (length(word) / 3).max(1);
    // The distance takes quadratic time, and is at least the difference in length.
    let written_length = written.chars().count();
    let candidates = known.iter().filter(|word| length(word).abs_diff(written_length) <= tolerance(word));
    let nearest = candidates.min_by_key(|word| distance(word))?;
    (distance(nearest) <= tolerance(nearest) && !nearest.as_ref().is_empty()).then_some(nearest)
}

/// Returns a "did you mean" hint, or the list of valid words.
pub fn advice(written: &str, known: &[impl AsRef<str> + Display]) -> String {
    if let Some(word) = closest_match(written, known) {
        return format!("did you mean `{word}`?");
    }
    let list: Vec<String> = known.iter().map(|word| format!("`{word}`")).collect();
    match list.as_slice() {
        [] => "remove it".to_owned(),
        [only] => format!("write {only}"),
        [rest @ .., last] => format!("valid values are {} and {last}", rest.join(", ")),
    }
}

fn article(kind: &str) -> String {
    match kind {
        "integer" | "array" => format!("an {kind}"),
        _ => format!("a {kind}"),
    }
}
