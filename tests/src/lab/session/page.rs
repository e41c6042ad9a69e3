//! Parses a page of the manual into the steps of its sessions. tests/README.md lists the directives.

use std::ops::Range;

use anyhow::{Context as _, Result, bail, ensure};

use crate::lab::machines::NODES;

const DIRECTIVE: &str = "<!-- lab ";
const FENCE: &str = "```";

/// Where a command runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    Node(usize),
    Client,
}

/// A command after a prompt, and the output that the page shows for it.
#[derive(PartialEq, Eq, Debug)]
pub struct Prompted {
    pub host: Host,
    pub command: String,
    pub output: Vec<String>,
    /// The lines of the page that contain `output`, and their indentation.
    pub(super) lines: Range<usize>,
    pub(super) indent: usize,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    Start { image: &'static str, has_cluster: bool },
    Hidden { host: Host, command: String, is_repeated: bool },
    Ready,
    File { nodes: Vec<usize>, path: String, text: String, is_appended: bool },
    PowerOff(usize),
    Boot(usize),
    Isolate(usize),
    Rejoin,
    Block(Vec<Prompted>),
}

/// A directive or a code block, with the index of its first line in the page.
enum Item<'a> {
    Directive(usize, String),
    Block(Block<'a>),
}

struct Block<'a> {
    language: &'a str,
    first_line: usize,
    indent: usize,
    lines: Vec<&'a str>,
}

/// Returns the commands of all console blocks, whatever the directives say.
pub fn commands(page: &str) -> Vec<Prompted> {
    let blocks = items(page).into_iter().filter_map(|item| match item {
        Item::Block(block) if block.language == "console" => Some(block),
        Item::Block(_) | Item::Directive(..) => None,
    });
    blocks.flat_map(|block| block.commands()).collect()
}

pub(super) fn steps(page: &str) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut is_in_session = false;
    let mut items = items(page).into_iter();
    while let Some(item) = items.next() {
        match item {
            Item::Block(block) if is_in_session && block.language == "console" => {
                let commands = block.commands();
                let starts_with_prompt = block.lines.first().is_some_and(|line| split_prompt(line).is_some());
                ensure!(starts_with_prompt, "line {}: the prompt names no host", block.first_line + 1);
                steps.push(Step::Block(commands));
            }
            Item::Block(_) => {}
            Item::Directive(_, text) if text == "end" => is_in_session = false,
            Item::Directive(line, text) if text == "skip" => {
                next_block(&mut items).with_context(|| format!("line {}", line + 1))?;
            }
            Item::Directive(line, text) => {
                let step = parse(&text, &mut items).with_context(|| format!("line {}", line + 1))?;
                is_in_session |= matches!(step, Step::Start { .. });
                ensure!(is_in_session, "line {}: no session has started", line + 1);
                steps.push(step);
            }
        }
    }
    Ok(steps)
}

fn parse<'a>(text: &str, rest: &mut impl Iterator<Item = Item<'a>>) -> Result<Step> {
    let repeated = text.strip_prefix("until ");
    if let Some((host, command)) = split_prompt(repeated.unwrap_or(text)) {
        return Ok(Step::Hidden { host, command: command.to_owned(), is_repeated: repeated.is_some() });
    }
    Ok(match *text.split_whitespace().collect::<Vec<_>>() {
        [start @ ("cluster" | "machines"), ref name @ ..] => {
            Step::Start { image: image(name)?, has_cluster: start == "cluster" }
        }
        ["ready"] => Step::Ready,
        [action @ ("write" | "append"), names, path] => Step::File {
            nodes: names.split(',').map(node).collect::<Result<_>>()?,
            path: path.to_owned(),
            text: next_block(rest)?.lines.join("\n") + "\n",
            is_appended: action == "append",
        },
        ["power-off", name] => Step::PowerOff(node(name)?),
        ["boot", name] => Step::Boot(node(name)?),
        ["isolate", name] => Step::Isolate(node(name)?),
        ["rejoin"] => Step::Rejoin,
        _ => bail!("unknown directive {text:?}"),
    })
}

fn image(words: &[&str]) -> Result<&'static str> {
    match words {
        [] | ["services"] => Ok("services"),
        ["databases"] => Ok("databases"),
        ["web"] => Ok("web"),
        _ => bail!("unknown image {words:?}"),
    }
}

fn node(name: &str) -> Result<usize> {
    NODES.iter().position(|node| *node == name).with_context(|| format!("there is no node {name:?}"))
}

fn next_block<'a>(items: &mut impl Iterator<Item = Item<'a>>) -> Result<Block<'a>> {
    match items.next() {
        Some(Item::Block(block)) => Ok(block),
        Some(Item::Directive(..)) | None => bail!("a code block must follow this directive"),
    }
}

fn items(page: &str) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let indent = line.len() - line.trim_start().len();
        let unindent = |line| str::get(line, indent..).unwrap_or_default();
        if let Some(language) = line.trim_start().strip_prefix(FENCE) {
            let body = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != FENCE);
            let lines = body.map(unindent).collect();
            items.push(Item::Block(Block { language, first_line: index + 1, indent, lines }));
        } else if let Some(start) = line.trim_start().strip_prefix(DIRECTIVE) {
            let mut text = start.to_owned();
            while let Some((_, line)) = (!text.contains("-->")).then(|| lines.next()).flatten() {
                text = format!("{text}\n{}", unindent(line));
            }
            items.push(Item::Directive(index, text.trim_end().trim_end_matches("-->").trim().to_owned()));
        }
    }
    items
}

fn split_prompt(line: &str) -> Option<(Host, &str)> {
    if let Some(command) = line.strip_prefix("client$ ") {
        return Some((Host::Client, command));
    }
    let (name, command) = line.split_once("# ")?;
    Some((Host::Node(node(name).ok()?), command.trim_start()))
}

impl Block<'_> {
    fn commands(&self) -> Vec<Prompted> {
        let mut found: Vec<Prompted> = Vec::new();
        for (line, next) in self.lines.iter().zip(self.first_line + 1..) {
            match (found.last_mut(), split_prompt(line)) {
                (Some(last), _) if is_incomplete(&last.command) => {
                    last.command = format!("{}\n{line}", last.command);
                    last.lines = next..next;
                }
                (_, Some((host, command))) => {
                    let (command, indent) = (command.to_owned(), self.indent);
                    found.push(Prompted { host, command, output: Vec::new(), lines: next..next, indent });
                }
                (Some(last), None) => {
                    last.output.push((*line).to_owned());
                    last.lines.end = next;
                }
                (None, None) => {}
            }
        }
        found
    }
}

/// Returns whether a shell would wait for another line: after a backslash or a pipe, within quotes, or in a
/// here-document.
fn is_incomplete(command: &str) -> bool {
    if let Some((_, rest)) = command.split_once("<<").filter(|(_, rest)| !rest.starts_with('<')) {
        let delimiter = rest.split_whitespace().next().unwrap_or_default().trim_matches(['\'', '"']);
        return !rest.lines().skip(1).any(|line| line == delimiter);
    }
    let mut quote = None;
    let mut previous = ' ';
    for character in command.chars() {
        match (quote, character) {
            (None | Some('"'), _) if previous == '\\' => {}
            (None, '#') if previous == ' ' => quote = Some('\n'),
            (None, '\'' | '"') => quote = Some(character),
            (Some(end), _) if character == end => quote = None,
            _ => {}
        }
        previous = character;
    }
    quote.map_or(matches!(previous, '\\' | '|'), |end| end != '\n')
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn output_begins_after_the_last_line_of_a_command() {
        for command in
            ["ls # alpha's", "ls \\\n  -l", "cat <<'END' >x\nbeta# it's\nEND", "echo 'a\nb'", "ls |\nwc"]
        {
            let found = commands(&format!("```console\nalpha# {command}\none\nclient$ ping\n```\n"));
            assert_eq!((found[0].command.as_str(), &found[0].output[..]), (command, &["one".to_owned()][..]));
            assert_eq!((found.len(), found[1].host), (2, Host::Client));
        }
    }

    #[test]
    fn only_the_blocks_of_a_session_are_run() -> Result<()> {
        let block = "```console\nalpha# ls\n```\n";
        let page =
            ["", "<!-- lab cluster -->\n", "<!-- lab skip -->\n", "<!-- lab end -->\n", ""].join(block);
        assert_matches!(steps(&page)?[..], [Step::Start { has_cluster: true, .. }, Step::Block(_)]);
        for wrong in ["<!-- lab ready -->", "<!-- lab cluster -->\n```console\n# ls\n```", "<!-- lab x -->"] {
            assert!(steps(wrong).is_err(), "{wrong}");
        }
        Ok(())
    }
}
