//! Draws the screen of `xbeat top`: a header, the verdict and the problems, the nodes with their links, the
//! groups, the ping groups, and as many recent events as fit.
//!
//! It is designed for 80 x 24. Rows that do not fit are counted.

use std::collections::VecDeque;

use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, LinkStatus, NodeStatus, Status};
use agent_api::verdict::Served;
use agent_core::PeerState;
use agent_core::config::GateKind;
use ratatui::Frame;
use ratatui::layout::Constraint::{self, Length, Min};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Row, Table};

use crate::client::live::Update;
use crate::client::table::{lease, node_state, stop_impact, votes};

const MAX_EVENTS: usize = 200;
/// Minimum height of the event list.
const MIN_EVENT_LINES: u16 = 4;

/// Height of the problem list beyond which no further problem is shown. The first one is always complete.
const MAX_PROBLEM_LINES: usize = 3;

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
        let nodes: Vec<Row<'_>> = status.nodes.iter().flat_map(|node| node_rows(status, node)).collect();
        let groups: Vec<Row<'_>> = status.groups.iter().map(group_row).collect();
        let problems = problems(status, frame.area().width);
        let problems_height = u16::try_from(problems.len()).unwrap_or(u16::MAX);
        let pings_height = u16::from(!status.pings.is_empty());
        // The height that remains after the header, the verdict, the footer and the other sections.
        let room = frame
            .area()
            .height
            .saturating_sub(3 + pings_height + MIN_EVENT_LINES)
            .saturating_sub(problems_height);
        // Each table also has a title row and a blank line.
        let height = |rows: usize| u16::try_from(rows).unwrap_or(u16::MAX).saturating_add(2);
        let groups_height = height(groups.len()).min(room / 2);
        let nodes_height = height(nodes.len()).min(room.saturating_sub(groups_height));
        let heights = [1, 1, problems_height, nodes_height, groups_height, pings_height].map(Length);
        let [
            header_area,
            verdict_area,
            problems_area,
            nodes_area,
            groups_area,
            pings_area,
            events,
            footer_area,
        ] = Layout::vertical(heights.into_iter().chain([Min(1), Length(1)])).areas(frame.area());
        frame.render_widget(self.header(status), header_area);
        frame.render_widget(self.verdict(status), verdict_area);
        let titles = ["NODE", "STATE", "SEEN", "VERSION", "LINK", "STATE", "LOSS", "RTT"];
        let widths = [Min(10), Length(7), Length(10), Length(7), Length(16), Length(7), Length(7), Length(9)];
        table(frame, nodes_area, titles, widths, nodes);
        let titles = ["GROUP", "HERE", "HOLDER", "LEASE", "VOTES", "ADDRESSES"];
        let widths = [Length(10), Length(9), Length(10), Length(8), Length(16), Min(20)];
        table(frame, groups_area, titles, widths, groups);
        // Use the table's trailing blank line.
        if let Some(last) = groups_area.rows().next_back() {
            frame.render_widget(stop_impacts(status), last);
        }
        frame.render_widget(Text::from(problems), problems_area);
        frame.render_widget(pings(status), pings_area);
        self.events(frame, events);
        let why = self.no_answer.as_ref().map(|why| Line::styled(why, ALARM));
        frame.render_widget(why.unwrap_or_else(|| "q quits".dim().into()), footer_area);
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
        spans.push(format!("  latest wake-up {} us", status.realtime.lateness_max_us).into());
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
        let newest = self.events.iter().skip(self.events.len().saturating_sub(room));
        let lines = std::iter::once(Line::styled("EVENTS (UTC)", TITLE));
        frame.render_widget(
            lines.chain(newest.map(|event| event.as_str().into())).collect::<Text<'_>>(),
            area,
        );
    }
}

/// Returns the most urgent problems, each with its whole remedy. The verdict has the number of all.
fn problems(status: &Status, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for problem in &status.problems {
        let wrapped = wrap(problem, usize::from(width));
        if !lines.is_empty() && lines.len() + wrapped.len() > MAX_PROBLEM_LINES {
            break;
        }
        lines.extend(wrapped.into_iter().map(|line| Line::styled(line, WARNING)));
    }
    lines
}

/// Breaks a list item between words.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => line.extend([" ", word]),
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(format!("- {word}")),
        }
    }
    lines
}

/// Draws a table. If not all rows fit, the last line counts the rest.
fn table<const N: usize>(
    frame: &mut Frame<'_>,
    area: Rect,
    titles: [&'static str; N],
    widths: [Constraint; N],
    mut rows: Vec<Row<'_>>,
) {
    // Without the title and a blank line.
    let room = usize::from(area.height.saturating_sub(2));
    if rows.len() > room {
        let more = rows.len() - room.saturating_sub(1);
        rows.truncate(room.saturating_sub(1));
        rows.push(Row::new([format!("{more} more")]).style(WARNING));
    }
    let header = Row::new(titles).style(TITLE);
    frame.render_widget(Table::new(rows, widths).header(header).column_spacing(1), area);
}

/// Returns one row per link. The first also describes the node.
fn node_rows<'a>(status: &Status, node: &'a NodeStatus) -> Vec<Row<'a>> {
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
    let more = links.map(|link| Row::new([""; 4].map(Span::from).into_iter().chain(link)));
    std::iter::once(Row::new(first)).chain(more).collect()
}

fn link_cells(link: &LinkStatus) -> [Span<'_>; 4] {
    let loss = if link.loss > 0.0 { format!("{:.1} %", link.loss * 100.0) } else { "-".to_owned() };
    let loss = Span::styled(loss, if link.loss > 0.01 { WARNING } else { Style::new() });
    let rtt = link.rtt.map_or_else(|| "-".to_owned(), |rtt| format!("{} us", rtt.as_micros()));
    [link.link.as_str().into(), state(&link.state), loss, rtt.into()]
}

fn group_row(group: &GroupStatus) -> Row<'_> {
    let holder = group.holder.as_deref().map_or(Span::styled("nobody", ALARM), Span::from);
    let addresses = group.addresses.join(", ").into();
    let name = group.name.as_str().into();
    Row::new([name, state(&group.state), holder, lease(group).into(), votes(group).into(), addresses])
}

/// Describes what happens to the groups if each node stops now.
fn stop_impacts(status: &Status) -> Line<'_> {
    let live_nodes =
        status.nodes.iter().filter(|node| matches!(node.state, Known(PeerState::Up | PeerState::Late)));
    let sentences = live_nodes.map(|node| format!("{}: {}", node.name, stop_impact(status, node)));
    let text = sentences.collect::<Vec<_>>().join(", ");
    vec![Span::styled("IF IT STOPS NOW", TITLE), format!("  {text}").into()].into()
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
