//! Tests the screen of `xbeat top` on an in-memory terminal.

use agent_api::status::Status;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::style::Color;

use crate::client::live::{Update, format_event};
use crate::compare::compare;
use crate::top::screen::Screen;

/// Returns a screen with the control thread's sample status, and this many groups.
fn screen(groups: usize) -> Screen {
    let mut status: Status =
        serde_json::from_str(include_str!("../../../../daemon/src/control/tests/status.json")).unwrap();
    status.groups = vec![status.groups[0].clone(); groups];
    let mut screen = Screen::default();
    screen.update(Update::Status(Box::new(status)));
    for index in 0..300 {
        screen.update(Update::Event(format!("12:00:00.{index:06} node beta: late -> up")));
    }
    screen
}

fn drawn(screen: &Screen, width: u16, height: u16) -> (String, Terminal<TestBackend>) {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| screen.render(frame)).unwrap();
    let buffer = terminal.backend().buffer();
    let row =
        |y| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned() + "\n";
    ((0..height).map(row).collect(), terminal)
}

#[test]
fn everything_is_readable_on_a_terminal_of_80_by_24() {
    let (text, terminal) = drawn(&screen(2), 80, 24);
    compare("top/screen/80x24.txt", &text);
    let (y, row) = text.lines().enumerate().find(|(_, line)| line.contains("gamma (w)")).unwrap();
    let position = (u16::try_from(row.find("dead").unwrap()).unwrap(), u16::try_from(y).unwrap());
    assert_eq!(terminal.backend().buffer()[position].fg, Color::Red, "dead nodes stand out");
}

#[test]
fn hidden_rows_are_counted_and_any_size_works() {
    let (text, _) = drawn(&screen(60), 80, 24);
    assert!(text.contains(" more") && text.contains("12:00:00.000299"), "{text}");
    for (width, height) in [(1, 1), (20, 3), (80, 5), (40, 10), (300, 100)] {
        drawn(&screen(3), width, height);
    }
    drawn(&Screen::default(), 80, 24);
}

#[test]
fn an_unresponsive_agent_is_flagged_and_its_last_status_stays() {
    let mut screen = screen(1);
    screen.update(Update::NoAnswer("no agent answers on /run/xbeat/xbeat.sock".to_owned()));
    let (text, _) = drawn(&screen, 80, 24);
    assert!(
        ["NO ANSWER", "unknown whether", "no agent answers", "10.0.0.100/24"]
            .iter()
            .all(|words| text.contains(words)),
        "{text}"
    );
}

#[test]
fn the_verdict_and_the_whole_first_problem_are_shown() {
    let screen = screen(1);
    let status = screen.status.as_ref().unwrap();
    let (text, _) = drawn(&screen, 80, 24);
    assert_eq!(text.lines().nth(1), Some(&*status.verdict()));
    assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(&status.problems[0]), "{text}");
}

#[test]
fn a_stopped_node_is_not_called_dead() {
    let mut screen = screen(1);
    screen.status.as_mut().unwrap().nodes[2].stopped = true;
    let (text, _) = drawn(&screen, 80, 40);
    assert!(text.contains("gamma (w)  stopped"), "{text}");
}

#[test]
fn long_names_and_many_addresses_are_not_cut_at_80_columns() {
    let mut screen = screen(1);
    let status = screen.status.as_mut().unwrap();
    let addresses = ["192.168.100.100/24", "192.168.100.101/24", "2001:db8:1234:5678::100/64"];
    status.groups[0].name = "load-balancers".to_owned();
    status.groups[0].addresses = addresses.map(str::to_owned).into();
    status.nodes[1].name = "lb-frankfurt-02".to_owned();
    let (text, _) = drawn(&screen, 80, 24);
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let whole = ["load-balancers", "187 us", "If lb-frankfurt-02 stops now, web is no longer served."];
    assert!(whole.iter().chain(&addresses).all(|part| words.contains(part)), "{text}");
}

#[test]
fn events_have_no_epochs_or_votes() {
    let events = include_str!("../../../../daemon/src/control/tests/events.txt");
    let lines = events.lines().filter(|line| line.starts_with('{'));
    let shown: Vec<String> = lines.filter_map(format_event).collect();
    assert!(shown.iter().any(|line| line.ends_with("(held by beta)")), "{shown:#?}");
    assert!(
        shown.iter().all(|line| !line.contains("epoch") && !line.contains("node votes for")),
        "{shown:#?}"
    );
}
