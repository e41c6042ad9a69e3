//! Prints the demo's progress: a line for each step, and for each sample of the steady state.
//!
//! With `--json` these lines go to standard error. Colours and frequent updates appear only on a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::Result;

use super::report::Modes;
use super::{Options, Report};
use crate::client::Answer;
use crate::clock;
use crate::cluster::Cluster;
use crate::failover::{Kill, Stages};
use crate::frame::Kind;

/// Interval between two lines of the timeline on a terminal.
const LIVE: Duration = Duration::from_millis(250);
const PLAIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Screen {
    to_stderr: bool,
    is_terminal: bool,
    start_ns: u64,
}

#[derive(Clone, Copy)]
enum Style {
    Plain,
    Bold,
    Good,
    Bad,
    Dim,
}

impl Screen {
    pub(super) fn new(to_stderr: bool) -> Self {
        let is_terminal =
            if to_stderr { std::io::stderr().is_terminal() } else { std::io::stdout().is_terminal() };
        Self { to_stderr, is_terminal, start_ns: clock::now_ns() }
    }

    pub(super) fn title(&self, options: &Options) {
        self.line(&format!(
            "{}  keepalive {}, deadtime {}",
            self.paint(Style::Bold, "xbeat: virtual IP failover"),
            milliseconds(options.keepalive),
            milliseconds(options.deadtime),
        ));
        if options.unprivileged {
            self.line(
                "In a user namespace: heartbeats arrive on a UDP socket instead of XDP, and realtime scheduling may be\n\
                 unavailable, so other load affects the timings. Run as root to get both.",
            );
        }
    }

    pub(super) fn step(&self, text: &str) {
        self.line(&format!("{} {}", self.clock(), self.paint(Style::Bold, text)));
    }

    pub(super) fn good(&self, text: &str) {
        self.line(&format!("{} {}", self.clock(), self.paint(Style::Good, text)));
    }

    pub(super) fn bad(&self, text: &str) {
        self.line(&format!("{} {}", self.clock(), self.paint(Style::Bad, text)));
    }

    /// Prints the output of a program, indented.
    pub(super) fn text(&self, text: &str) {
        text.lines().for_each(|line| self.line(&format!("    {line}")));
    }

    pub(super) fn started(&self, cluster: &Cluster, modes: &Modes) {
        for (node, interfaces) in modes {
            let listed = interfaces.iter().map(|(interface, mode)| format!("{interface} {mode}"));
            self.line(&format!(
                "          {node}: heartbeat receive mode: {}",
                listed.collect::<Vec<_>>().join(", ")
            ));
        }
        if let Ok(address) = cluster.address() {
            self.line(&format!("          virtual IP (VIP) {address}, which the client polls"));
        }
    }

    /// Shows the steady state for `duration`.
    pub(super) fn watch(&self, cluster: &Cluster, duration: Duration) -> Result<()> {
        let every = if self.is_terminal { LIVE } else { PLAIN };
        let end_ns = clock::now_ns() + clock::ns(duration);
        while clock::now_ns() < end_ns {
            let from_ns = clock::now_ns();
            clock::pause(every)?;
            self.print_sample(cluster, from_ns)?;
        }
        Ok(())
    }

    /// Prints one line: which node has the virtual IP, each node's heartbeat rate, and the client's answer
    /// rate.
    fn print_sample(&self, cluster: &Cluster, from_ns: u64) -> Result<()> {
        let seconds = clock::ms_between(from_ns, clock::now_ns()) / 1e3;
        let address = cluster.address()?;
        let answers = cluster.client().answers_since(from_ns);
        let mut line = format!("{} ", self.clock());
        for node in 0..cluster.spec().nodes {
            let has_vip = cluster.host(node)?.has_address(address)?;
            let beats = count_heartbeats(cluster, node, from_ns)? as f64 / seconds;
            let vip = if has_vip { self.paint(Style::Good, "VIP") } else { self.paint(Style::Dim, "   ") };
            let rate =
                self.paint(if beats < 1.0 { Style::Bad } else { Style::Plain }, &format!("{beats:4.0}"));
            line += &format!(" {:<5} {vip} {rate} heartbeats/s │", cluster.name(node));
        }
        line += &self.client_column(cluster, &answers, seconds);
        self.line(&line);
        Ok(())
    }

    fn client_column(&self, cluster: &Cluster, answers: &[Answer], seconds: f64) -> String {
        let rate = answers.len() as f64 / seconds;
        let by = answers.last().map_or("no node", |answer| cluster.name(usize::from(answer.node)));
        let style = if answers.is_empty() { Style::Bad } else { Style::Plain };
        format!(" client {} replies/s from {by}", self.paint(style, &format!("{rate:4.0}")))
    }

    pub(super) fn fault(&self, cluster: &Cluster, holder: usize, kill: Kill) {
        let name = cluster.name(holder);
        let text = match kill {
            Kill::Agent => format!("fault: killing the agent on {name} (SIGKILL)"),
            Kill::Link => format!("fault: cutting the link of {name}"),
            Kill::Both => format!("fault: killing the agent on {name} (SIGKILL) and cutting its link"),
        };
        self.bad(&text);
    }

    pub(super) fn stages(&self, stages: &Stages, options: &Options) {
        let since = |at_ns: u64| clock::ms_between(stages.last_heartbeat_ns, at_ns);
        let row = |what: &str, ms: f64| self.line(&format!("    {what:<22} {ms:9.2} ms"));
        row("last heartbeat", 0.0);
        row("declared dead", since(stages.dead_ns));
        row("VIP added", since(stages.added_ns));
        row("gratuitous ARP sent", since(stages.garp_ns));
        row("first reply to client", since(stages.gap.first.answered_ns));
        self.line(
            &self.paint(Style::Good, &format!("    client downtime        {:9.2} ms", stages.gap.ms())),
        );
        self.line(&format!(
            "    failure detected {:.2} ms after the deadtime of {}",
            stages.overshoot_ms(options.deadtime),
            milliseconds(options.deadtime)
        ));
        if options.kill == Kill::Agent {
            self.line(
                "    Only the agent was killed: it cannot remove the VIP, which stays on its node's interface.\n    \
                 Gratuitous ARP has redirected the client to the new holder.",
            );
        }
    }

    pub(super) fn end(&self, report: &Report) {
        let text = format!("the cluster is healthy, and only {} has the VIP", report.holder_healed);
        self.good(&text);
        if let Some(gap) = report.healed_gap {
            self.line(&format!("          longest gap between replies during recovery: {:.1} ms", gap.ms()));
        }
    }

    fn clock(&self) -> String {
        format!("{:7.2} s", clock::ms_between(self.start_ns, clock::now_ns()) / 1e3)
    }

    fn paint(&self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Plain => return text.to_owned(),
            Style::Bold => "1",
            Style::Good => "1;32",
            Style::Bad => "1;31",
            Style::Dim => "2",
        };
        if self.is_terminal { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    fn line(&self, text: &str) {
        // A closed pipe must not abort the demo halfway.
        let _ = if self.to_stderr {
            writeln!(std::io::stderr(), "{text}")
        } else {
            writeln!(std::io::stdout(), "{text}")
        };
    }
}

/// Returns how many heartbeats of `node` have reached the switch since `from_ns`.
fn count_heartbeats(cluster: &Cluster, node: usize, from_ns: u64) -> Result<usize> {
    let id = u8::try_from(node)?;
    let from_host = crate::capture::Direction::FromHost;
    let is_wanted = |kind: Kind| kind.is_heartbeat_from(id);
    let frames =
        cluster.capture(node)?.frames(from_ns, |frame| frame.direction == from_host && is_wanted(frame.kind));
    Ok(frames.len())
}

fn milliseconds(duration: Duration) -> String {
    format!("{} ms", duration.as_secs_f64() * 1e3)
}
