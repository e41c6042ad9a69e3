//! Parses the syntax of keepalived.conf: lines of words, blocks in braces, includes, `@` conditions and `$`
//! definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::BLOCKS;
use super::repeat::{self, Iterations};
use crate::import::{FILE_MAX, ImportError, Location};

/// Maximum nesting depth of blocks.
const DEPTH_MAX: usize = 8;
/// Maximum include depth, which stops include cycles.
const INCLUDES_MAX: usize = 8;
/// Limit for the total expanded text, in bytes. Includes and definitions can multiply it.
const TEXT_MAX: usize = 4 * FILE_MAX as usize;
/// Minimum size that an included file counts for.
const INCLUDED_MIN: usize = 4096;
/// Minimum size that a line or a substitution counts for.
const LINE_MIN: usize = 16;
/// The opening delimiters of template languages.
const TEMPLATES: [&str; 3] = ["{{", "{%", "<%"];
/// Maximum expansion depth, which stops recursive definitions.
const REPEATS_MAX: usize = 32;

/// A callback that reads the files which an `include` pattern matches.
pub type Include<'a> = dyn Fn(&Path, &str) -> Vec<(PathBuf, String)> + 'a;

/// A line, with the lines of its block.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) location: Location,
    /// Never empty.
    pub(super) words: Vec<String>,
    pub(super) block: Vec<Self>,
}

enum Token {
    Word(String),
    Open,
    Close,
}

impl Statement {
    pub(super) fn key(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// Returns the words after the keyword.
    pub(super) fn values(&self) -> &[String] {
        self.words.get(1..).unwrap_or_default()
    }

    pub(super) fn value(&self) -> &str {
        self.values().first().map_or("", String::as_str)
    }

    /// Returns the first line in the block with this keyword.
    pub(super) fn find(&self, key: &str) -> Option<&Self> {
        self.block.iter().find(|line| line.key() == key)
    }

    /// Returns the last line with this keyword. For most keywords, the last one wins.
    pub(super) fn find_last(&self, key: &str) -> Option<&Self> {
        self.block.iter().rfind(|line| line.key() == key)
    }
}

/// Parses a number of seconds. Returns `None` if it is not a valid duration.
pub(super) fn seconds(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
}

/// A parsed file, as it applies to one node.
pub(super) struct Statements {
    pub(super) list: Vec<Statement>,
    /// The last line, if the file ends inside a block.
    pub(super) open: Option<Location>,
    /// The nodes that `@NAME` and `@^NAME` name.
    pub(super) conditions: BTreeSet<String>,
    /// The lines that keepalived may read differently, each with the reason.
    pub(super) ambiguous: Vec<(Location, &'static str)>,
}

/// Parses the file of `node`.
pub(super) fn statements(
    file: &Path,
    text: &str,
    node: &str,
    include: &Include<'_>,
) -> Result<Statements, ImportError> {
    if let Some((line, mark)) = template(text) {
        return Err(ImportError::Template { file: file.display().to_string(), line, mark });
    }
    let mut reader = Reader {
        node,
        include,
        definitions: standard(node),
        conditions: BTreeSet::new(),
        ambiguous: Vec::new(),
        lines: Vec::new(),
        length: 0,
    };
    reader.file(file, text, INCLUDES_MAX).map_err(|TooLong| ImportError::TooMany {
        file: file.display().to_string(),
        what: "bytes after expanding includes and definitions",
        count: reader.length,
        most: TEXT_MAX,
    })?;
    // The lines of each open block, the innermost last.
    let mut open = vec![Vec::new()];
    for (location, tokens) in reader.lines {
        let mut words = Vec::new();
        for token in tokens.into_iter().map(Some).chain([None]) {
            if let Some(Token::Word(word)) = token {
                words.push(word);
                continue;
            }
            if let Some(lines) = open.last_mut().filter(|_| !words.is_empty()) {
                let words = std::mem::take(&mut words);
                lines.push(Statement { location: location.clone(), words, block: Vec::new() });
            }
            match token {
                Some(Token::Open) if open.len() < DEPTH_MAX => open.push(Vec::new()),
                Some(Token::Close) => close(&mut open),
                Some(_) | None => {}
            }
        }
    }
    let last = if open.len() > 1 { open.iter().rev().find_map(|lines| lines.last()) } else { None };
    let last = last.map(|line| line.location.clone());
    while open.len() > 1 {
        close(&mut open);
    }
    let lines = open.into_iter().next().unwrap_or_default();
    // keepalived closes all blocks at the end of the file. But an earlier unclosed block has swallowed the
    // blocks after it.
    let has_swallowed = |line: &&Statement| line.block.iter().any(|inner| BLOCKS.contains(&inner.key()));
    match lines.iter().find(has_swallowed).filter(|_| last.is_some()) {
        Some(Statement { location: Location { file, line }, .. }) => {
            Err(ImportError::OpenBlock { file: file.to_string(), line: *line })
        }
        None => Ok(Statements {
            list: lines,
            open: last,
            conditions: reader.conditions,
            ambiguous: reader.ambiguous,
        }),
    }
}

/// Returns the line and the text of the first Jinja or ERB delimiter outside comments.
fn template(text: &str) -> Option<(usize, &'static str)> {
    (1..).zip(text.lines()).find_map(|(number, line)| {
        let line = uncommented(line).text;
        TEMPLATES.into_iter().find(|mark| line.contains(mark)).map(|mark| (number, mark))
    })
}

/// Closes the innermost block, and attaches it to the line before it.
fn close(open: &mut Vec<Vec<Statement>>) {
    if open.len() < 2 {
        return;
    }
    let block = open.pop().unwrap_or_default();
    if let Some(owner) = open.last_mut().and_then(|lines| lines.last_mut()) {
        owner.block = block;
    }
}

struct Reader<'r> {
    node: &'r str,
    include: &'r Include<'r>,
    /// The lines of each definition, by name. They are expanded where they are used, not where they are
    /// defined.
    definitions: BTreeMap<String, Vec<String>>,
    conditions: BTreeSet<String>,
    ambiguous: Vec<(Location, &'static str)>,
    lines: Vec<(Location, Vec<Token>)>,
    /// Total size of the expanded text so far.
    length: usize,
}

struct TooLong;

/// The source of a line.
struct Origin<'f> {
    file: &'f Path,
    location: Location,
    /// The remaining depth for includes, and for definitions and loops.
    includes: usize,
    repeats: usize,
}

impl Reader<'_> {
    fn file(&mut self, file: &Path, text: &str, includes: usize) -> Result<(), TooLong> {
        let name: Arc<str> = file.display().to_string().into();
        self.enter(file);
        // The definition that the next line continues.
        let mut open: Option<String> = None;
        for (line, number) in text.lines().zip(1..) {
            let Line { text, is_continued } = uncommented(line);
            if let Some(name) = open.take() {
                let definition = self.definitions.entry(name.clone()).or_default();
                definition.extend(Some(text).filter(|text| !text.is_empty()));
                open = is_continued.then_some(name);
                continue;
            }
            let location = Location { file: Arc::clone(&name), line: number };
            let origin = Origin { file, location, includes, repeats: REPEATS_MAX };
            let defined = self.line(&origin, &text)?;
            open = defined.filter(|_| is_continued);
        }
        Ok(())
    }

    /// Processes a line without its comment. Returns the name that it defines, if any.
    fn line(&mut self, origin: &Origin<'_>, line: &str) -> Result<Option<String>, TooLong> {
        self.count(line.len().max(LINE_MIN))?;
        if let Some(condition) = line.strip_prefix('@') {
            let (name, rest) = condition.split_once([' ', '\t']).unwrap_or_default();
            return if self.holds(name) { self.line(origin, rest.trim_start()) } else { Ok(None) };
        }
        if let Some((name, value)) = definition(line) {
            self.definitions.insert(name.to_owned(), vec![value.to_owned()]);
            return Ok(Some(name.to_owned()));
        }
        if let Some((kind, values, repeated)) = repeat::parts(line) {
            let values = self.expand(values)?.join(" ");
            if let Some(iterations) = Iterations::read(kind, &values) {
                return self.expand_loop(origin, iterations, repeated);
            }
        }
        let lines = self.expand(line)?;
        let is_replaced = lines.len() > 1 || lines.first().is_some_and(|first| first != line);
        if is_replaced {
            let inner = origin.inner()?;
            for line in lines {
                self.line(&inner, uncommented(&line).text.as_str())?;
            }
            return Ok(None);
        }
        if !self.include(origin, line)? {
            self.ambiguous.extend(ambiguity(line).map(|reason| (origin.location.clone(), reason)));
            self.lines.push((origin.location.clone(), tokens(line)));
        }
        Ok(None)
    }

    /// Evaluates a condition: `@alpha` holds only for alpha, and `@^alpha` for all other nodes. Names are
    /// case-insensitive.
    fn holds(&mut self, condition: &str) -> bool {
        let (name, holds) = condition.strip_prefix('^').map_or((condition, true), |name| (name, false));
        self.conditions.extend(Some(name.to_lowercase()).filter(|name| !name.is_empty()));
        name.eq_ignore_ascii_case(self.node) == holds
    }

    fn expand_loop(
        &mut self,
        origin: &Origin<'_>,
        rounds: Iterations,
        line: &str,
    ) -> Result<Option<String>, TooLong> {
        let inner = origin.inner()?;
        for bindings in rounds {
            self.definitions.extend(bindings.into_iter().map(|(name, value)| (name, vec![value])));
            self.line(&inner, line)?;
        }
        Ok(None)
    }

    /// Processes an `include` line. Returns whether any file was included.
    fn include(&mut self, origin: &Origin<'_>, line: &str) -> Result<bool, TooLong> {
        let Some((_, pattern)) = line.split_once([' ', '\t']).filter(|(word, _)| is_include(word)) else {
            return Ok(false);
        };
        if origin.includes == 0 {
            return Ok(false);
        }
        let files = (self.include)(origin.file, pattern.trim().trim_matches('"'));
        for (file, text) in &files {
            self.count(INCLUDED_MIN)?;
            self.file(file, text, origin.includes - 1)?;
        }
        self.enter(origin.file);
        Ok(!files.is_empty())
    }

    /// Substitutes `$NAME` and `${NAME}`. The result may have several lines.
    fn expand(&mut self, text: &str) -> Result<Vec<String>, TooLong> {
        let mut text = text.to_owned();
        let mut following = Vec::new();
        let mut from = 0;
        while let Some(at) = text.get(from..).and_then(|rest| rest.find('$')).map(|at| from + at) {
            let found = self.definition(text.get(at + 1..).unwrap_or_default());
            let Some((value, length)) = found else {
                from = at + 1;
                continue;
            };
            let mut lines = value.into_iter();
            let first = lines.next().unwrap_or_default();
            following.splice(0..0, lines);
            self.count(first.len().max(LINE_MIN))?;
            text.replace_range(at..=at + length, &first);
            // The substituted text is expanded again, except for a loop, which is expanded in each iteration.
            from = at;
            if first.starts_with('~') {
                break;
            }
        }
        following.insert(0, text);
        Ok(following)
    }

    /// Returns the value of the name at the start of `text`, and the name's length.
    fn definition(&self, text: &str) -> Option<(Vec<String>, usize)> {
        let in_braces = text.strip_prefix('{').and_then(|text| text.split_once('}'));
        let (name, length) = match in_braces {
            Some((name, _)) => (name, name.len() + 2),
            None => {
                let end = text.find(|c| !is_name_char(c)).unwrap_or(text.len());
                let (name, after) = text.split_at_checked(end)?;
                let is_whole = after.is_empty() || after.starts_with([' ', '\t', ',', ')']);
                (is_whole.then_some(name)?, end)
            }
        };
        let value = self.definitions.get(name)?;
        // Nothing may follow a multi-line value.
        (value.len() == 1 || text.len() == length).then(|| (value.clone(), length))
    }

    /// Sets `${_PWD}` to the directory of the current file.
    fn enter(&mut self, file: &Path) {
        let directory = file.parent().unwrap_or(Path::new("")).display().to_string();
        self.definitions.insert("_PWD".to_owned(), vec![directory]);
    }

    fn count(&mut self, length: usize) -> Result<(), TooLong> {
        self.length = self.length.saturating_add(length);
        if self.length > TEXT_MAX { Err(TooLong) } else { Ok(()) }
    }
}

impl Origin<'_> {
    /// Returns the origin of the lines that this line expands to.
    fn inner(&self) -> Result<Self, TooLong> {
        let repeats = self.repeats.checked_sub(1).ok_or(TooLong)?;
        Ok(Self { location: self.location.clone(), repeats, ..*self })
    }
}

/// Returns keepalived's predefined definitions.
fn standard(node: &str) -> BTreeMap<String, Vec<String>> {
    let all = [("_INSTANCE", node), ("_HASH", "#"), ("_BANG", "!")];
    all.into_iter().map(|(name, value)| (name.to_owned(), vec![value.to_owned()])).collect()
}

/// Returns whether the word is `include`, or a variant whose last letter selects which missing files are
/// errors.
pub(super) fn is_include(word: &str) -> bool {
    matches!(word, "include" | "includer" | "includem" | "includew" | "includeb" | "includea")
}

/// Parses `$NAME=VALUE`.
fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix('$')?.split_once('=')?;
    let is_name = !name.is_empty() && name.chars().all(is_name_char);
    is_name.then_some((name, value.trim_start()))
}

const fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

struct Line {
    text: String,
    /// Whether it ends with a backslash. Only definitions can span lines.
    is_continued: bool,
}

/// Strips the comment, which starts at `#` or `!` outside double quotes.
fn uncommented(line: &str) -> Line {
    let mut text = String::new();
    let mut quote = Quote::default();
    let mut characters = line.trim().chars();
    while let Some(c) = characters.next() {
        let is_quoted = quote.is_open();
        match c {
            '\\' => match characters.next() {
                Some(escaped @ ('#' | '!')) if !is_quoted => text.push(escaped),
                Some(escaped) => text.extend(['\\', escaped]),
                None => return Line { text: text.trim_end().to_owned(), is_continued: true },
            },
            '#' | '!' if !is_quoted => break,
            _ => {
                quote.toggle(c);
                text.push(c);
            }
        }
    }
    Line { text: text.trim_end().to_owned(), is_continued: false }
}

/// The quoting state within a line.
#[derive(Default)]
struct Quote {
    open: Option<char>,
    /// keepalived understands single quotes only in commands.
    is_command: bool,
}

impl Quote {
    const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Toggles the state if the character opens or closes a quote, and returns whether it did.
    fn toggle(&mut self, c: char) -> bool {
        let opens = matches!(c, '"' | '\u{201c}' | '\u{201d}' | '\u{201e}') || self.is_command && c == '\'';
        let toggles = match self.open {
            None => opens,
            // Typographic quotes open and close with different characters.
            Some(open) => open == c || opens && !open.is_ascii() && !c.is_ascii(),
        };
        if toggles {
            self.open = self.open.is_none().then_some(c);
        }
        toggles
    }
}

fn is_command(line: &str) -> bool {
    ["script", "notify"].iter().any(|command| line.starts_with(command))
}

/// Returns why keepalived may not read a line as [`tokens`] does.
fn ambiguity(line: &str) -> Option<&'static str> {
    if is_command(line) {
        return line.contains('\\').then_some(
            "the meaning of a backslash depends on keepalived's version: check the command in xbeat.toml",
        );
    }
    let (before, _) = line.split_once('{')?;
    // The brace becomes part of the keyword, or of the name by which the script is tracked.
    let is_looked_up = !before.contains([' ', '\t']) || before.starts_with("vrrp_script");
    (is_looked_up && before.ends_with(is_name_char))
        .then_some("without a blank before `{`, keepalived ignores this block, but it was imported: check that you want it")
}

/// Splits a line into tokens. Quotes preserve blanks, and each brace is a token.
fn tokens(line: &str) -> Vec<Token> {
    let mut quote = Quote { open: None, is_command: is_command(line) };
    let mut tokens = Vec::new();
    let mut word = None::<String>;
    let mut characters = line.chars();
    while let Some(c) = characters.next() {
        match c {
            _ if quote.toggle(c) => _ = word.get_or_insert_default(),
            '\\' => word.get_or_insert_default().extend(characters.next()),
            _ if quote.is_open() => word.get_or_insert_default().push(c),
            // An undefined `${NAME}` stays in its word.
            '$' if characters.as_str().starts_with('{') => {
                let word = word.get_or_insert_default();
                word.push(c);
                word.extend(characters.by_ref().take_while(|c| *c != '}').chain(['}']));
            }
            '{' | '}' => {
                tokens.extend(word.take().map(Token::Word));
                tokens.push(if c == '{' { Token::Open } else { Token::Close });
            }
            c if c.is_whitespace() => tokens.extend(word.take().map(Token::Word)),
            c => word.get_or_insert_default().push(c),
        }
    }
    tokens.extend(word.map(Token::Word));
    tokens
}

#[cfg(test)]
#[path = "statement_tests.rs"]
mod tests;
