//! Draws the screen of `xbeat top`: a header, the verdict and the problems, the groups, the nodes with their
//! links, the ping groups, and recent events.
//!
//! It is designed for 80 x 24. Long text is wrapped, and rows that do not fit are counted.

use std::collections::VecDeque;
use std::iter::{once, repeat, repeat_n};

use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, LinkStatus, NodeStatus, Status};
use agent_api::verdict::Served;
use agent_core::PeerState;
use agent_core::config::GateKind;
use ratatui::Frame;
use ratatui::layout::Constraint::{Length, Min};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Row, Table};

use crate::client::live::Update;
use crate::client::table::{NO_IMPACT, lease, node_state, stop_impact, votes};

const MAX_EVENTS: usize = 200;
/// Minimum height of the event list.
const MIN_EVENT_LINES: u16 = 4;
/// Minimum width of a terminal that shows the votes.
const VOTES_MIN_WIDTH: u16 = 100;
const COLUMN_SPACING: u16 = 2;

/// Height of the problem list beyond which no further problem is shown. The first one is always complete.
const MAX_PROBLEM_LINES: usize = 3;
const MAX_IMPACT_LINES: usize = 4;

const WARNING: Style = Style::new().yellow();
const ALARM: Style = Style::new().red().bold();
const TITLE: Style = Style::new().reversed();

#[derive(Debug, Default)]
pub(super) struct Screen {
    status: Option<Box<Status>>,
    no_answer: Option<String>,
    events: VecDeque<String>,
}

impl Screen {
    pub(super) fn update(&mut self, update: Update) {
        match update {
            Update::Status(status) => {
                self.status = Some(status);
                self.no_answer = None;
            }
            Update::NoAnswer(why) => self.no_answer = Some(why),
            Update::Event(line) => {
                self.events.push_back(line);
                if self.events.len() > MAX_EVENTS {
                    self.events.pop_front();
                }
            }
        }
    }

    pub(super) fn render(&self, frame: &mut Frame<'_>) {
        let Some(status) = &self.status else {
            return frame.render_widget("waiting for the agent ...", frame.area());
        };
        let width = frame.area().width;
        let (groups, nodes) = (group_rows(status, width), node_rows(status));
        let (problems, impacts) = (problems(status, width), stop_impacts(status, width));
        let pings_height = u16::from(!status.pings.is_empty());
        // The height that remains after the header, the verdict, the footer and the other sections.
        let others = [3, pings_height, MIN_EVENT_LINES, height(&problems), height(&impacts)];
        let room = others.into_iter().fold(frame.area().height, u16::saturating_sub);
        // A blank line follows the groups. They get half of the room, or what the nodes leave.
        let groups_room = (room / 2).max(room.saturating_sub(height(&nodes)));
        let groups_height = height(&groups).saturating_add(1).min(groups_room);
        let nodes_height = height(&nodes).min(room - groups_height);
        let heights = [1, 1, height(&problems), groups_height, nodes_height, height(&impacts), pings_height];
        let [
            header,
            verdict,
            problems_area,
            groups_area,
            nodes_area,
            impacts_area,
            pings_area,
            events,
            footer_area,
        ] = Layout::vertical(heights.map(Length).into_iter().chain([Min(1), Length(1)])).areas(frame.area());
        frame.render_widget(self.header(status), header);
        frame.render_widget(self.verdict(status), verdict);
        frame.render_widget(Text::from(problems), problems_area);
        table(frame, Rect { height: groups_area.height.saturating_sub(1), ..groups_area }, groups);
        table(frame, nodes_area, nodes);
        frame.render_widget(Text::from(impacts), impacts_area);
        frame.render_widget(pings(status), pings_area);
        self.events(frame, events);
        let why = self.no_answer.as_ref().map(|why| Line::styled(why, ALARM));
        let hint = format!("q quits; the highest wake-up latency was {} us", status.realtime.lateness_max_us);
        frame.render_widget(why.unwrap_or_else(|| hint.dim().into()), footer_area);
    }

    fn header(&self, status: &Status) -> Line<'static> {
        let mut spans = vec![format!("{} on {}", status.cluster, status.node).bold()];
        spans.push(if status.quorum { "  quorum".into() } else { Span::styled("  NO QUORUM", ALARM) });
        let is_kernel = status.gate == Known(GateKind::Kernel);
        spans.push(if is_kernel {
            "  gate kernel".into()
        } else {
            Span::styled("  gate userspace", WARNING)
        });
        let alerts = [
            (status.maintenance, "  MAINTENANCE", WARNING),
            (status.leaving, "  LEAVING", WARNING),
            (self.no_answer.is_some(), "  NO ANSWER", ALARM),
        ];
        let alerts = alerts.into_iter().filter(|(is_on, _, _)| *is_on);
        spans.extend(alerts.map(|(_, text, style)| Span::styled(text, style)));
        let rejected: u64 = status.rejected.values().sum();
        if rejected > 0 {
            spans.push(format!("  rejected {rejected}").into());
        }
        spans.into()
    }

    /// Returns the headline of `xbeat status`. That of an agent which no longer answers is outdated.
    fn verdict(&self, status: &Status) -> Line<'static> {
        if self.no_answer.is_some() {
            return Line::styled("unknown whether clients are served: the agent does not answer", ALARM);
        }
        let style = match status.serves_all() {
            Served::No | Served::Unwritable | Served::Partly => ALARM,
            Served::Yes if status.problems.is_empty() => Style::new().green(),
            Served::Yes | Served::MaybeUnreachable | Served::Unchecked | Served::Unknown => WARNING,
        };
        Line::styled(status.verdict(), style)
    }

    /// Draws the events, with the newest at the bottom.
    fn events(&self, frame: &mut Frame<'_>, area: Rect) {
        let room = usize::from(area.height.saturating_sub(1));
        let wrapped = self.events.iter().flat_map(|event| wrap(event.split_whitespace(), area.width, "  "));
        let mut lines: Vec<Line<'_>> = wrapped.map(Line::from).collect();
        lines.splice(..lines.len().saturating_sub(room), [Line::styled("EVENTS (UTC)", TITLE)]);
        frame.render_widget(Text::from(lines), area);
    }
}

fn height<T>(lines: &[T]) -> u16 {
    u16::try_from(lines.len()).unwrap_or(u16::MAX)
}

/// Returns the most urgent problems, each with its whole remedy. The verdict has the number of all.
fn problems(status: &Status, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for problem in &status.problems {
        let wrapped = wrap(once("-").chain(problem.split_whitespace()), width, "  ");
        if !lines.is_empty() && lines.len() + wrapped.len() > MAX_PROBLEM_LINES {
            break;
        }
        lines.extend(wrapped.into_iter().map(|line| Line::styled(line, WARNING)));
    }
    lines
}

/// Joins words to lines of at most `width` characters. All but the first line begin with `indent`.
fn wrap<'a>(words: impl Iterator<Item = &'a str>, width: u16, indent: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < usize::from(width) => {
                line.extend([" ", word])
            }
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

type Cells<'a> = Vec<Span<'a>>;

/// Returns the width of the longest cell of each column.
fn column_widths(rows: &[Cells<'_>]) -> Vec<u16> {
    let width = |column| rows.iter().filter_map(|row| row.get(column)).map(Span::width).max().unwrap_or(0);
    (0..rows.first().map_or(0, Vec::len))
        .map(|column| u16::try_from(width(column)).unwrap_or(u16::MAX))
        .collect()
}

/// Draws a table whose first row has the titles. If not all rows fit, the last line counts the rest.
fn table(frame: &mut Frame<'_>, area: Rect, mut rows: Vec<Cells<'_>>) {
    let room = usize::from(area.height);
    if rows.len() > room {
        let hidden = rows.drain(room.saturating_sub(1)..).count();
        rows.push(vec![Span::styled(format!("{hidden} more"), WARNING)]);
    }
    let widths = column_widths(&rows).into_iter().map(Length);
    let styles = once(TITLE).chain(repeat(Style::new()));
    let rows = rows.into_iter().zip(styles).map(|(cells, style)| Row::new(cells).style(style));
    frame.render_widget(Table::new(rows, widths).column_spacing(COLUMN_SPACING), area);
}

fn node_rows(status: &Status) -> Vec<Cells<'_>> {
    let titles = ["NODE", "STATE", "SEEN", "VERSION", "LINK", "STATE", "LOSS", "RTT"].map(Span::from).into();
    once(titles).chain(status.nodes.iter().flat_map(|node| link_rows(status, node))).collect()
}

/// Returns one row per link. The first also describes the node.
fn link_rows<'a>(status: &Status, node: &'a NodeStatus) -> Vec<Cells<'a>> {
    let is_own = node.name == status.node;
    let role = match (is_own, node.witness, node.joined) {
        (true, _, _) => " *",
        (false, true, _) => " (w)",
        (false, false, true) => " (j)",
        (false, false, false) => "",
    };
    let last_seen = match (is_own, node.last_seen.map(|time| time.as_millis())) {
        (true, _) => "this node".to_owned(),
        (false, None) => "never".to_owned(),
        (false, Some(ms @ 0..10_000)) => format!("{ms} ms"),
        (false, Some(ms)) => format!("{} s", ms / 1_000),
    };
    let version = node.version.as_deref().unwrap_or("-");
    let mut first = vec![
        format!("{}{role}", node.name).into(),
        state(node_state(node)),
        last_seen.into(),
        version.into(),
    ];
    let mut links = node.links.iter().map(link_cells);
    first.extend(links.next().into_iter().flatten());
    let more = links.map(|link| [""; 4].map(Span::from).into_iter().chain(link).collect());
    once(first).chain(more).collect()
}

fn link_cells(link: &LinkStatus) -> [Span<'_>; 4] {
    let loss = if link.loss > 0.0 { format!("{:.1} %", link.loss * 100.0) } else { "-".to_owned() };
    let loss = Span::styled(loss, if link.loss > 0.01 { WARNING } else { Style::new() });
    let rtt = link.rtt.map_or_else(|| "-".to_owned(), |rtt| format!("{} us", rtt.as_micros()));
    [link.link.as_str().into(), state(&link.state), loss, rtt.into()]
}

/// Returns a row for each group. Its addresses continue in further rows.
fn group_rows(status: &Status, width: u16) -> Vec<Cells<'_>> {
    let titles = ["GROUP", "HERE", "HOLDER", "LEASE", "VOTES"].map(Span::from);
    let columns = titles.len() - usize::from(width < VOTES_MIN_WIDTH);
    let heads = once(titles).chain(status.groups.iter().map(group_cells));
    let heads: Vec<Cells<'_>> = heads.map(|cells| cells.into_iter().take(columns).collect()).collect();
    let room = column_widths(&heads)
        .into_iter()
        .fold(width, |room, used| room.saturating_sub(used).saturating_sub(COLUMN_SPACING));
    let addresses =
        status.groups.iter().map(|group| wrap(group.addresses.iter().map(String::as_str), room, ""));
    let mut rows = Vec::new();
    for (head, lines) in heads.into_iter().zip(once(vec!["ADDRESSES".to_owned()]).chain(addresses)) {
        let mut lines = lines.into_iter().map(Span::from);
        rows.push(head.into_iter().chain(lines.next()).collect());
        rows.extend(lines.map(|line| repeat_n(Span::default(), columns).chain([line]).collect()));
    }
    rows
}

fn group_cells(group: &GroupStatus) -> [Span<'_>; 5] {
    let holder = group.holder.as_deref().map_or(Span::styled("nobody", ALARM), Span::from);
    [group.name.as_str().into(), state(&group.state), holder, lease(group).into(), votes(group).into()]
}

/// Describes what happens to the groups if a node stops now, for each node whose stop would change something.
fn stop_impacts(status: &Status, width: u16) -> Vec<Line<'static>> {
    let live_nodes =
        status.nodes.iter().filter(|node| matches!(node.state, Known(PeerState::Up | PeerState::Late)));
    let impacts = live_nodes.map(|node| (&node.name, stop_impact(status, node)));
    let changes = impacts.filter(|(_, impact)| status.quorum && impact != NO_IMPACT);
    let sentences = changes.map(|(node, impact)| format!("If {node} stops now, {impact}."));
    let text = sentences.collect::<Vec<_>>().join(" ");
    let mut lines = wrap(text.split_whitespace(), width, "");
    if lines.len() > MAX_IMPACT_LINES {
        lines.splice(MAX_IMPACT_LINES - 1.., ["... `xbeat status` has the rest.".to_owned()]);
    }
    lines.into_iter().map(Line::from).collect()
}

fn pings(status: &Status) -> Line<'_> {
    let mut spans = Vec::new();
    for ping in &status.pings {
        spans.push(if spans.is_empty() { Span::styled("PING  ", TITLE) } else { ", ".into() });
        spans.extend([format!("{} ", ping.name).into(), state(&ping.state)]);
    }
    spans.into()
}

/// Colours a state: green if healthy, yellow if transitional or late, red if failed.
fn state(state: &str) -> Span<'_> {
    let style = match state {
        "up" | "serving" => Style::new().green(),
        "late" | "leaving" | "starting" | "stopping" => WARNING,
        "dead" | "failed" => ALARM,
        _ => Style::new(),
    };
    Span::styled(state, style)
}

#[cfg(test)]
mod tests;
