//! `xbeat check`: summarizes the configuration, prints its errors and warnings, and checks whether the agent
//! can start on this machine.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use agent_config::files::PathHandle;
use agent_config::keys::{self, Keyring};
use agent_config::loss::Loss;
use agent_config::machine::ThisMachine;
use agent_config::reader::{self, FILE_MAX, Finding};
use agent_config::settings::{
    AddressSettings, Autojoin, Cast, GroupSettings, LinkSettings, Medium, PingSettings, SerialLink, Settings,
};
use agent_config::value::show_duration;
use agent_config::{encoding, passwords};
use agent_core::config::{Policy, TieBreak};
use agent_daemon::handover::{self, state_checker::READY};
use agent_daemon::run::preflight;
use agent_kernel::xdp::{load, pins};
use clap::Args;
use nix::unistd::geteuid;

use crate::CONFIG;
use crate::check::machine::Findings;
use crate::print::{self, Exit, Failure};

pub(crate) mod bgp;
mod client_network;
pub(crate) mod diagnostic;
mod dnsmasq;
mod drain;
mod imported;
mod ipvs;
mod loss_estimate;
pub(super) mod machine;
mod mariadb;
mod network;
pub(crate) mod permissions;
mod postgresql;
mod redis;
mod services;
mod shell;
mod units;
pub(crate) mod witness;

/// A summary line: its topic and its text.
type Line = (&'static str, String);

/// The file name that means standard input.
const STDIN: &str = "-";

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// File to check, or - for standard input [default: the file of --config]
    file: Option<PathBuf>,
    /// Also fail if something that the file refers to, such as a unit or a disk, is missing on this machine
    #[arg(long)]
    complete: bool,
    /// Check only the file, as the node NAME would read it; for a workstation or CI
    #[arg(long, value_name = "NAME", conflicts_with = "complete")]
    node: Option<String>,
    /// Print only yes or no: whether the file may contain a password and should be readable by root only
    #[arg(long, conflicts_with_all = ["complete", "loss"])]
    has_secrets: bool,
    /// Show the expected false failure detections if every link loses this fraction of its frames [default:
    /// one line for 1%]
    #[arg(long, value_name = "PART", value_parser = agent_config::loss::parse_rate)]
    loss: Option<f64>,
    /// Average number of frames that a link loses in a row [default: independent losses]
    #[arg(long, value_name = "FRAMES", requires = "loss", value_parser = agent_config::loss::parse_burst_length)]
    burst: Option<f64>,
    /// Check whether this binary can resume from handover state in this format
    #[arg(long, value_name = "TERMS", hide = true)]
    resumes: Option<String>,
    /// Wait for a line on standard input, then check whether this binary can read the handover state
    #[arg(long, conflicts_with = "resumes", hide = true)]
    awaits_state: bool,
}

/// Runs `xbeat check`. During a restart, the running agent invokes the new binary with one of the two
/// hidden options.
pub(super) fn check(config: &Path, args: &CheckArgs) -> Result<Exit, Failure> {
    match args {
        CheckArgs { resumes: Some(terms), .. } => check_resume(config, terms),
        CheckArgs { awaits_state: true, .. } => await_handover_state(config),
        CheckArgs { resumes: None, awaits_state: false, .. } => check_file(config, args),
    }
}

/// A parsed configuration, with the name that messages use for it.
pub(super) struct Source {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) settings: Settings,
    pub(super) warnings: Vec<Finding>,
}

impl Source {
    /// Returns the exit code of `check --complete`, with only its errors and warnings. With `gets_keys`, the
    /// key file is about to be replaced and is not checked.
    pub(super) fn check_complete(self, gets_keys: bool) -> (Exit, String) {
        let mut start = StartCheck { is_agent_user: true, ..StartCheck::default() };
        if !gets_keys && let Err(error) = keys::load(&self.settings.key_file) {
            start.record_failure("keys", Failure::from_error(&error));
        }
        start.check_machine(&self.settings, false);
        let found = findings(&self.text, &self.settings, self.warnings);
        let (lines, missing_count) = diagnostics(&found, &self.name, true);
        let causes: String = start.lines.iter().map(|(_, line)| format!("{line}\n")).collect();
        (verdict(&found, start.exit, missing_count).1, causes + &lines)
    }

    /// Reads the file as `node` would, without inspecting this machine.
    fn read_as(node: &str, file: &Path) -> Result<Self, Failure> {
        let piped = read_pipe(file)?;
        let text = piped.map_or_else(|| reader::read_file(file), Ok);
        let text =
            text.map_err(|source| reader::ConfigErrors::Unreadable { path: file.to_owned(), source })?;
        let name = file.display().to_string();
        let (settings, warnings) = reader::parse(&name, &text, node)?;
        Ok(Self { name, text, settings, warnings })
    }

    fn read(config: &Path, file: &Path) -> Result<Self, Failure> {
        let Some(text) = read_pipe(file)? else {
            let (settings, warnings) = agent_config::load(file)?;
            // The file was just parsed. If it has disappeared since, findings have no line numbers.
            let text = reader::read_file(file).unwrap_or_default();
            return Ok(Self { name: file.display().to_string(), text, settings, warnings });
        };
        let machine = ThisMachine::read()?;
        // Relative paths are resolved against the configuration's directory.
        let base = if config == file { Path::new(CONFIG) } else { config };
        let name = "standard input".to_owned();
        let read = reader::parse_with_state(&machine, &base.display().to_string(), &text);
        let (settings, warnings) = read.map_err(|errors| errors.with_name(&name))?;
        Ok(Self { name, text, settings, warnings })
    }
}

/// Reads standard input or an unnamed pipe. Returns `None` if `file` is neither.
fn read_pipe(file: &Path) -> io::Result<Option<String>> {
    let source: Box<dyn Read> = if file == Path::new(STDIN) {
        Box::new(io::stdin().lock())
    } else if PathHandle::new(file).is_ok_and(|found| found.is_unnamed_pipe()) {
        Box::new(File::open(file)?)
    } else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    source.take(FILE_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(io::Error::other("standard input has more bytes than any configuration needs"));
    }
    Ok(Some(encoding::decode(&bytes)))
}

fn check_file(config: &Path, args: &CheckArgs) -> Result<Exit, Failure> {
    let file = args.file.as_deref().unwrap_or(config);
    let Source { name, text, settings, warnings } = match &args.node {
        Some(node) => Source::read_as(node, file)?,
        None => Source::read(config, file)?,
    };
    if args.has_secrets {
        print::out(if passwords::may_contain_secrets(&settings) { "yes\n" } else { "no\n" })?;
        return Ok(Exit::Done);
    }
    let mut lines = describe(&settings);
    let (found, start) = if args.node.is_some() {
        let warnings = [warnings, imported::check(&text, &settings)].concat();
        (Findings { warnings, ..Findings::default() }, None)
    } else {
        lines.extend(units::describe_activators(&settings));
        lines.extend(units::web_page_note());
        let start = StartCheck::run(&settings, !args.complete && is_for_other_host(file, &settings));
        lines.extend(start.lines);
        lines.extend(services::probe_checks(&settings));
        (findings(&text, &settings, warnings), start.exit)
    };
    lines.extend(found.notes.iter().map(|note| ("database", note.clone())));
    let mut summary: String = lines.iter().map(|(topic, line)| format!("{topic:<10}{line}\n")).collect();
    summary += &match (args.loss, args.burst) {
        (None, _) => loss_estimate::line(&settings),
        (Some(part), None) => loss_estimate::table(&settings, Loss::independent(part)),
        (Some(part), Some(length)) => loss_estimate::table(&settings, Loss::bursts(part, length)),
    };
    let (diagnostics, missing_count) = diagnostics(&found, &name, args.complete);
    let (verdict, exit) = verdict(&found, start, missing_count);
    print::out(&format!("{summary}{diagnostics}{name}: {verdict}\n"))?;
    Ok(exit)
}

/// Returns a line for each finding, and the number of warnings that `--complete` turns into errors.
fn diagnostics(found: &Findings, name: &str, is_complete: bool) -> (String, usize) {
    let is_error = |warning: &&Finding| is_complete && warning.is_environmental();
    let severity = |warning: &Finding| if is_error(&warning) { "error" } else { "warning" };
    let errors = found.errors.iter().map(|error| error.one_line(name, "error") + "\n");
    let warnings = found.warnings.iter().map(|warning| warning.one_line(name, severity(warning)) + "\n");
    (errors.chain(warnings).collect(), found.warnings.iter().filter(is_error).count())
}

/// Returns the verdict and the exit code. `start` is the exit code of an agent that would fail to start.
/// `missing_count` is the number of missing dependencies that count as errors.
fn verdict(found: &Findings, start: Option<Exit>, missing_count: usize) -> (String, Exit) {
    match (found.errors.len(), start, found.warnings.len()) {
        (0, Some(exit), _) => ("valid, but the agent does not start on this machine".to_owned(), exit),
        (0, None, _) if missing_count > 0 => {
            ("valid, but this machine lacks something that it names".to_owned(), Exit::Failed)
        }
        (0, None, 0) => ("valid".to_owned(), Exit::Done),
        (0, None, 1) => ("valid, with 1 warning".to_owned(), Exit::Done),
        (0, None, count) => (format!("valid, with {count} warnings"), Exit::Done),
        (1, ..) => ("1 error".to_owned(), Exit::Configuration),
        (count, ..) => (format!("{count} errors"), Exit::Configuration),
    }
}

/// Returns whether the file belongs to another machine, for example before it is copied there.
fn is_for_other_host(file: &Path, settings: &Settings) -> bool {
    let me = settings.node_name(settings.me);
    let is_this = |host: &str| host.split('.').next().is_some_and(|short| short.eq_ignore_ascii_case(me));
    let host = ThisMachine::read().map_or_default(|machine| machine.host_name);
    file != Path::new(CONFIG) && !is_this(&host) && !host.eq_ignore_ascii_case(me)
}

/// The result of checking what the agent needs to start, other than a valid configuration.
#[derive(Default)]
struct StartCheck {
    lines: Vec<Line>,
    /// The agent's exit code, if it would fail to start.
    exit: Option<Exit>,
    /// Set if the agent runs as the current user.
    is_agent_user: bool,
}

impl StartCheck {
    /// Runs the checks. With `is_other_host`, the node's interfaces may be missing.
    fn run(settings: &Settings, is_other_host: bool) -> Self {
        let keys = keys::load(&settings.key_file);
        // A witness does not need root. Only the user who runs it can read its keys.
        let is_agent_user = geteuid().is_root() || settings.is_witness() && keys.is_ok();
        let mut start = Self { is_agent_user, ..Self::default() };
        match keys {
            Ok(ring) => start.lines.push(("keys", describe_keys(settings, &ring))),
            Err(error) => start.record_failure("keys", Failure::from_error(&error)),
        }
        start.check_machine(settings, is_other_host);
        start.lines.extend(network::port_forwarding_notes(settings).map(|line| ("start", line)));
        start
    }

    fn check_machine(&mut self, settings: &Settings, is_other_host: bool) {
        for error in preflight::startup_errors(settings) {
            self.record_failure("start", Failure::from_error(&error));
        }
        match preflight::check_links(settings).map_err(|error| Failure::from_error(&error)) {
            Ok(()) => {}
            Err(Failure { text, .. }) if is_other_host => {
                let me = settings.node_name(settings.me);
                self.lines.push(("start", format!("not here, since this machine is not {me}: {}", &*text)));
            }
            Err(failure) => self.record_failure("start", failure),
        }
    }

    /// Records a failure. A permission error is ignored if the agent runs as another user, who may have
    /// access.
    fn record_failure(&mut self, topic: &'static str, Failure { exit, text, .. }: Failure) {
        if exit == Exit::NotPermitted && !self.is_agent_user {
            self.lines.push((topic, format!("not checked: {}", &*text)));
        } else {
            self.lines.push((topic, text.into()));
            self.exit.get_or_insert(exit);
        }
    }
}

/// Returns the findings about the file and this machine, in file order.
fn findings(text: &str, settings: &Settings, warnings: Vec<Finding>) -> Findings {
    let found = machine::check_with_conflicts(text, settings);
    let mut warnings = [warnings, found.warnings, imported::check(text, settings)].concat();
    warnings.sort_by_key(|warning| warning.span.start);
    Findings { warnings, ..found }
}

/// Prints warnings about a configuration that the agent has just loaded to standard error.
pub(super) fn warn(path: &Path) {
    let Ok((settings, warnings)) = agent_config::load(path) else { return };
    let text = reader::read_file(path).unwrap_or_default();
    let Findings { errors, warnings, .. } = findings(&text, &settings, warnings);
    let file = path.display().to_string();
    let lines = errors.iter().chain(&warnings).map(|finding| finding.one_line(&file, "warning") + "\n");
    print::err(&lines.collect::<String>());
}

/// Returns the groups that this node could not serve with this file, each with the reason.
pub(super) fn unservable_groups(path: &Path) -> Vec<(String, String)> {
    let Ok((settings, _)) = agent_config::load(path) else { return Vec::new() };
    machine::check(&reader::read_file(path).unwrap_or_default(), &settings).unservable_groups
}

/// Checks, for a running agent, whether this binary can replace it: the configuration must be valid, and the
/// format of the handover state supported. Also prepares the eBPF programs, to shorten the pause of the
/// restart.
fn check_resume(path: &Path, terms: &str) -> Result<Exit, Failure> {
    let (settings, _) = agent_config::load(path)?;
    keys::load(&settings.key_file).map_err(|error| Failure::new(Exit::Configuration, error.to_string()))?;
    handover::check_state_version(terms).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    load::prepare(&settings).map_err(|error| Failure::new(Exit::Failed, format!("{error:#}")))?;
    Ok(Exit::Done)
}

/// Checks, while the running agent is paused, whether this binary can read the stored handover state.
fn check_handover_state(path: &Path) -> Result<Exit, Failure> {
    let (settings, _) = agent_config::load(path)?;
    let gate = pins::gate_layout(&settings.runtime.bpffs);
    handover::peek(&settings, gate).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    Ok(Exit::Done)
}

/// Waits for the agent, and then runs [`check_handover_state`]. It starts before the pause, so that
/// process startup does not lengthen it.
fn await_handover_state(path: &Path) -> Result<Exit, Failure> {
    agent_config::load(path)?;
    print::out(READY)?;
    let mut line = String::new();
    // EOF means that the restart was cancelled, or that the agent has exited.
    match io::stdin().read_line(&mut line) {
        Ok(1..) => check_handover_state(path),
        Ok(0) | Err(_) => Ok(Exit::Done),
    }
}

fn describe_keys(settings: &Settings, ring: &Keyring) -> String {
    let count = ring.states.iter().filter(|state| state.valid != 0).count();
    let file = settings.key_file.display();
    let plural = if count == 1 { "key" } else { "keys" };
    format!("{file}: {count} {plural}, key {} signs", ring.sign_with.raw())
}

/// Summarizes the configuration, one line per topic.
fn describe(settings: &Settings) -> Vec<Line> {
    let timing = &settings.timing;
    let me = settings.node_name(settings.me);
    let nodes = settings.known_nodes().map(|(id, node)| match (node.witness, node.joined) {
        (true, _) => format!("{} (witness)", node.name),
        (false, true) => format!("{} (joined, id {})", node.name, id.raw()),
        (false, false) => node.name.clone(),
    });
    let mut lines = vec![
        ("cluster", format!("{} (id {:08x}); this node is {me}", settings.cluster, settings.cluster_id)),
        ("nodes", nodes.collect::<Vec<_>>().join(", ")),
    ];
    if settings.autojoin != Autojoin::None {
        lines.push(("autojoin", "others may join with the key; they get no vote and no group".to_owned()));
    }
    let [keepalive, deadtime, warntime, initdead] =
        [timing.keepalive, timing.deadtime, timing.warntime, timing.initdead].map(show_duration);
    // A node fails at some point between its last heartbeat and the next.
    let earliest = show_duration(timing.deadtime.saturating_sub(timing.keepalive));
    lines.extend([
        (
            "timing",
            format!("keepalive {keepalive}, deadtime {deadtime}, warntime {warntime}, initdead {initdead}"),
        ),
        (
            "failover",
            format!(
                "a silent node is declared dead after {earliest} to {deadtime}; moving a virtual IP takes a few ms more"
            ),
        ),
    ]);
    lines.extend(timing.max_deadtime.filter(|longest| *longest > timing.deadtime).map(show_duration).map(|longest| {
        ("backoff", format!("after a holder has regained a lapsed lease, its deadtime is {longest}, until a minute passes without a gap"))
    }));
    lines.push(("quorum", quorum(settings)));
    lines.extend(settings.links.iter().map(|link| ("link", link_line(settings, link))));
    for group in &settings.groups {
        lines.push(("group", group_line(settings, group)));
        lines.extend(services::describe_group(group, settings));
    }
    lines.extend(settings.bgp.iter().map(|settings| ("bgp", bgp::describe(settings))));
    let pings = settings.pings.iter().enumerate();
    lines.extend(pings.map(|(index, ping)| ("ping", ping_line(settings, index, ping))));
    lines.extend(settings.hooks.iter().map(|hook| services::describe_hook(hook, settings)));
    lines.extend(settings.programs.iter().map(|program| services::describe_program(program, settings)));
    lines.extend(settings.notifications.iter().map(|notice| ("notice", format!("to {}", notice.title))));
    lines
}

fn quorum(settings: &Settings) -> String {
    let votes = settings.listed();
    match settings.quorum.policy {
        Policy::Majority => format!("majority: {} of {votes} votes", votes / 2 + 1),
        Policy::TwoNode(TieBreak::Fence) => "two nodes; a successful fence lets one take over".to_owned(),
        Policy::TwoNode(TieBreak::Etcd) => "two nodes and an etcd: 2 of 3 votes".to_owned(),
        Policy::TwoNode(TieBreak::Ping) => "two nodes; a reachable ping group lets one take over".to_owned(),
        Policy::TwoNode(TieBreak::Always) => {
            "two nodes; each takes over when the other's heartbeats stop".to_owned()
        }
    }
}

fn link_line(settings: &Settings, link: &LinkSettings) -> String {
    let name = settings.link_name(link.id);
    let network = match &link.medium {
        Medium::Network(network) => network,
        Medium::Serial(serial) => {
            let every = show_duration(link.keepalive);
            return format!("{name}, {}; a heartbeat every {every}", serial_line(settings, serial));
        }
    };
    let to = match &network.cast {
        Cast::Unicast { addresses } => settings
            .nodes
            .iter()
            .zip(addresses)
            .filter_map(|(node, address)| address.map(|address| format!("{} {address}", node.name)))
            .collect::<Vec<String>>()
            .join(", "),
        Cast::Broadcast => "to all on the network".to_owned(),
        Cast::Multicast { group, ttl } => {
            format!("to {group}, {ttl} hop{}", if *ttl == 1 { "" } else { "s" })
        }
    };
    format!("{name}, port {}: {to}", network.port)
}

fn serial_line(settings: &Settings, serial: &SerialLink) -> String {
    let lines = settings.nodes.iter().zip(&serial.devices).filter(|(_, devices)| !devices.is_empty());
    let shown = lines.map(|(node, devices)| {
        let devices: Vec<String> = devices.iter().map(|device| device.display().to_string()).collect();
        format!("{} {}", node.name, devices.join(" and "))
    });
    format!("{} baud: {}", serial.baud, shown.collect::<Vec<String>>().join(", "))
}

fn ping_line(settings: &Settings, index: usize, ping: &PingSettings) -> String {
    let targets: Vec<String> = ping.targets.iter().map(ToString::to_string).collect();
    let what = if settings.tie_break_ping == Some(index) {
        let usual = show_duration(settings.timing.deadtime / 4);
        format!("breaks the tie of two nodes; replies that take more than {usual} make the deadtime longer")
    } else {
        format!("groups move to a node that reaches more, after {}", show_duration(settings.reachtime))
    };
    format!(
        "{}: {} every {}, dead after {}; {what}",
        ping.name,
        targets.join(", "),
        show_duration(ping.interval),
        show_duration(ping.deadtime)
    )
}

fn group_line(settings: &Settings, group: &GroupSettings) -> String {
    let addresses: Vec<String> = group
        .addresses
        .iter()
        .map(|AddressSettings { address, prefix, interface, source, routed }| {
            let routed = if *routed { ", announced with BGP" } else { "" };
            // With `--node`, an address stands in for the interface of its subnet.
            let is_unknown = interface.is_empty() || *interface == address.to_string();
            let interface = if is_unknown { String::new() } else { format!(" on {interface}") };
            let source = if *source { ", the source of connections" } else { "" };
            format!("{address}/{prefix}{interface}{source}{routed}")
        })
        .collect();
    let prefer: Vec<&str> = group.prefer.iter().map(|node| settings.node_name(*node)).collect();
    let failback = if group.auto_failback { "automatic failback" } else { "no automatic failback" };
    let addresses = if addresses.is_empty() { "no address".to_owned() } else { addresses.join(", ") };
    let probe = group.probe_port.map_or_default(|port| format!("; probe port {port}"));
    let drain = group.drain.map_or_default(|time| format!("; drains for {}", show_duration(time)));
    format!("{}: {addresses}{probe}; on {}; {failback}{drain}", group.name, prefer.join(", then "))
}
