//! Converts Markdown to roff for manual pages. Tables become definition lists, since a terminal is too narrow
//! for their columns.

use clap_mangen::roff::{Inline, Roff, bold, italic, roman};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

/// Appends the text to a page. `resolve_link` returns the manual page that a link points to, if there is one.
pub(crate) fn append(text: &str, roff: &mut Roff, resolve_link: impl Fn(&str) -> Option<String>) {
    let mut writer =
        Writer { roff, line: Vec::new(), lists: Vec::new(), header: Vec::new(), row: Vec::new() };
    let mut fonts: Vec<fn(String) -> Inline> = vec![roman];
    let mut links = Vec::new();
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Text(text) => {
                let font = fonts.last().copied().unwrap_or(roman);
                writer.line.push(font(text.into_string()));
            }
            Event::Code(text) => writer.line.push(bold(text.into_string())),
            Event::SoftBreak => writer.line.push(roman(" ")),
            Event::Start(Tag::Strong) => fonts.push(bold),
            Event::Start(Tag::Emphasis) => fonts.push(italic),
            Event::End(TagEnd::Strong | TagEnd::Emphasis) => drop(fonts.pop()),
            Event::Start(Tag::Link { dest_url, .. }) => {
                links.push((resolve_link(&dest_url), writer.line.len()))
            }
            Event::End(TagEnd::Link) => {
                if let Some((Some(page), start)) = links.pop() {
                    writer.refer_to(&page, start);
                }
            }
            Event::Start(tag) => writer.start(&tag),
            Event::End(tag) => writer.end(tag),
            Event::HardBreak => writer.line.push(Inline::LineBreak),
            // Comments direct the tests, and `docs/` uses none of the others.
            Event::Html(_)
            | Event::InlineHtml(_)
            | Event::InlineMath(_)
            | Event::DisplayMath(_)
            | Event::FootnoteReference(_)
            | Event::TaskListMarker(_)
            | Event::Rule => {}
        }
    }
}

struct Writer<'a> {
    roff: &'a mut Roff,
    /// The current line so far.
    line: Vec<Inline>,
    /// The number of the next item of each open list; `None` for bullets.
    lists: Vec<Option<u64>>,
    /// The header of the current table.
    header: Vec<String>,
    row: Vec<Vec<Inline>>,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others need nothing")]
impl Writer<'_> {
    fn start(&mut self, tag: &Tag<'_>) {
        match tag {
            Tag::Paragraph if self.lists.is_empty() => {
                self.roff.control("PP", []);
            }
            Tag::CodeBlock(_) => {
                self.roff.control("PP", []);
                self.roff.control("RS", ["4"]);
                self.roff.control("EX", []);
            }
            Tag::List(number) => {
                self.end_line();
                if !self.lists.is_empty() {
                    self.roff.control("RS", ["4"]);
                }
                self.lists.push(*number);
            }
            Tag::Item => {
                let mut mark = "\\(bu".to_owned();
                if let Some(Some(number)) = self.lists.last_mut() {
                    mark = format!("{number}.");
                    *number += 1;
                }
                self.roff.control("IP", [&mark, "4"]);
            }
            _ => {}
        }
    }

    fn end(&mut self, tag: TagEnd) {
        match tag {
            TagEnd::Heading(level) => {
                let title = plain(&std::mem::take(&mut self.line));
                let name = if level <= HeadingLevel::H2 { "SH" } else { "SS" };
                self.roff.control(name, [&*title]);
            }
            TagEnd::Paragraph | TagEnd::Item => self.end_line(),
            TagEnd::CodeBlock => {
                for line in plain(&std::mem::take(&mut self.line)).lines() {
                    self.roff.text([roman(line)]);
                }
                self.roff.control("EE", []);
                self.roff.control("RE", []);
            }
            TagEnd::List(_) => {
                self.lists.pop();
                if !self.lists.is_empty() {
                    self.roff.control("RE", []);
                }
            }
            TagEnd::TableCell => self.row.push(std::mem::take(&mut self.line)),
            TagEnd::TableHead => self.begin_table(),
            TagEnd::TableRow => self.end_row(),
            _ => {}
        }
    }

    /// Appends the page's name to the text of a link, or replaces that text if it is just a file name.
    fn refer_to(&mut self, page: &str, start: usize) {
        if plain(&self.line[start..]).ends_with(".md") {
            self.line.truncate(start);
            self.line.push(roman(page));
        } else {
            self.line.push(roman(format!(" ({page})")));
        }
    }

    fn begin_table(&mut self) {
        self.header = self.row.drain(..).map(|cell| plain(&cell)).collect();
        // A one-word heading adds nothing to the terms.
        if let Some(title) = self.header.first().filter(|title| title.contains(' ')) {
            self.roff.control("PP", []);
            self.roff.text([italic(format!("{title}:"))]);
        }
    }

    /// Writes a row as a definition: the first cell is the term, the second its description, and the others
    /// follow with their headings.
    fn end_row(&mut self) {
        let mut cells = self.row.drain(..);
        self.roff.control("TP", []);
        self.roff.text(cells.next().unwrap_or_default());
        let mut text = cells.next().unwrap_or_default();
        if let [_, title, _, ..] = self.header.as_slice()
            && title != "meaning"
        {
            text.insert(0, roman(format!("{title}: ")));
        }
        for (cell, title) in cells.zip(self.header.iter().skip(2)).filter(|(cell, _)| !cell.is_empty()) {
            text.push(roman(format!(" [{title}: ")));
            text.extend(cell);
            text.push(roman("]"));
        }
        self.roff.text(text);
    }

    fn end_line(&mut self) {
        if !self.line.is_empty() {
            self.roff.text(std::mem::take(&mut self.line));
        }
    }
}

/// Returns the text without formatting.
fn plain(line: &[Inline]) -> String {
    let text = |inline: &Inline| match inline {
        Inline::Roman(text) | Inline::Italic(text) | Inline::Bold(text) => text.clone(),
        Inline::LineBreak => "\n".to_owned(),
    };
    line.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_becomes_a_page() {
        let mut roff = Roff::new();
        let text = "# Title\n\nSee **all** of\n[upgrade.md](upgrade.md) and [this](#title).\n\n- `one`\n\n| key | meaning | default |\n|---|---|---|\n| `a` | first | 1 |\n| `b` | second | |\n";
        append(text, &mut roff, |link| (link == "upgrade.md").then(|| "xbeat-upgrade(7)".to_owned()));
        let expected = "\
.SH Title
.PP
See \\fBall\\fR of xbeat\\-upgrade(7) and this.
.IP \\(bu 4
\\fBone\\fR
.TP
\\fBa\\fR
first [default: 1]
.TP
\\fBb\\fR
second
";
        assert_eq!(roff.to_roff(), expected);
    }
}
