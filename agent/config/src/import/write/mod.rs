//! Generates `xbeat.toml` from the imported model.

mod groups;
mod links;
mod values;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use agent_common::ids::{MAX_GROUPS, MAX_LINKS, MAX_NODES};

use crate::import::cluster::Cluster;
use crate::import::resources::{Group, Resource};
use crate::import::write::values::{list, on_nodes, run, user};
use crate::import::{Diagnostics, FILL_IN, ImportError, Machine, fence};
use crate::services::{HookSettings, ProgramSettings};
use crate::settings::PINGS_MAX;
use crate::value::{NAME_MAX, is_name_char, quoted, show_duration};

const PING_DEADTIME_MIN: Duration = Duration::from_millis(100);

/// The inputs of the generator.
pub struct Sources<'a> {
    pub main: &'a Cluster,
    /// The node that `main` belongs to, if known.
    pub node: Option<&'a str>,
    /// The files of other nodes, which provide more peer addresses.
    pub others: &'a [(String, Cluster)],
    pub groups: &'a [Group],
    pub machine: &'a Machine,
}

pub fn toml(sources: &Sources<'_>, diagnostics: &mut Diagnostics) -> Result<String, ImportError> {
    let main = sources.main;
    check_limit(main.nodes.len(), MAX_NODES, "nodes", diagnostics)?;
    check_limit(sources.groups.len(), MAX_GROUPS, "groups", diagnostics)?;
    check_limit(main.pings.len(), PINGS_MAX, "ping groups", diagnostics)?;
    if sources.machine.node.is_none() {
        diagnostics.note(
            0,
            "run this on a node to fill in addresses and interfaces, and to distinguish units from scripts",
        );
    }
    let unknown = sources.machine.names.iter().filter(|(_, addresses)| addresses.is_empty());
    let unknown: Vec<&str> = unknown.map(|(host, _)| host.as_str()).collect();
    if !unknown.is_empty() {
        diagnostics.note(0, format!("neither /etc/hosts nor a name server knows {}", unknown.join(", ")));
    }
    let mut text = head(main, diagnostics);
    quorum(main, &mut text, diagnostics);
    let links = links::links(sources, &mut text, diagnostics);
    check_limit(links.count, MAX_LINKS, "links", diagnostics)?;
    pings(sources, &links.addresses, &mut text, diagnostics);
    fence::fences(main, &mut text, diagnostics);
    main.programs.iter().for_each(|settings| program(settings, &mut text));
    for script in &sources.machine.event_scripts {
        let script = script.display();
        diagnostics.error(0, format!("{script} is not run any more: have a [[hook]] run it, where the event is in XBEAT_* variables and not in HA_*"));
    }
    if let Some(facility) = &main.syslog_facility {
        // Writing to a String does not fail, here and elsewhere.
        let _ = write!(text, "\n[log]\nsyslog = {}\n", quoted(facility));
    }
    if let Some(file) = &main.log_file {
        let _ = write!(text, "\n[log]\nfile = {}\n", quoted(file));
    }
    if !main.readers.is_empty() {
        let _ = write!(text, "\n[control]\nreaders = {}\n", list(&main.readers));
    }
    if let Some(device) = &main.watchdog {
        let _ = write!(text, "\n[watchdog]\ndevice = {}\n", quoted(device));
    }
    let generation = if main.generation_time { "generation = \"time\"\n" } else { "" };
    let realtime = match (main.realtime, main.priority) {
        (false, _) => "realtime = false\n".to_owned(),
        (true, Some(priority)) => format!("scheduling = \"fifo\"\npriority = {priority}\n"),
        (true, None) => String::new(),
    };
    if !generation.is_empty() || !realtime.is_empty() {
        let _ = write!(text, "\n[runtime]\n{realtime}{generation}");
    }
    main.hooks.iter().for_each(|settings| hook(settings, &main.nodes, &mut text));
    for mail in &main.mails {
        let _ = write!(text, "\n[[notice]]\nmail = {}\n", quoted(mail));
    }
    // Groups come last, so that they are easy to comment out while the old software still serves.
    groups::groups(sources, &mut text, diagnostics);
    Ok(text)
}

fn check_limit(
    count: usize,
    most: usize,
    what: &'static str,
    diagnostics: &Diagnostics,
) -> Result<(), ImportError> {
    if count > most {
        return Err(ImportError::TooMany { file: diagnostics.file.clone(), count, what, most });
    }
    Ok(())
}

fn head(main: &Cluster, diagnostics: &mut Diagnostics) -> String {
    let mut text = format!(
        "# Converted by `xbeat import`. Use the same file on every node.\n\n\
         [cluster]\nname = {}\n",
        quoted(&main.name)
    );
    if main.autojoin != "none" {
        let _ = writeln!(text, "autojoin = {}", quoted(&main.autojoin));
        diagnostics.note(
            0,
            "a node that joins by autojoin has no vote and serves nothing: list every node that should serve",
        );
    }
    let _ = write!(
        text,
        "\n# As before. Without these lines, a dead node is noticed after 50 ms.\n[timing]\nkeepalive = \"{}\"\ndeadtime = \"{}\"\n",
        show_duration(main.keepalive),
        show_duration(main.deadtime)
    );
    let reachtime = (!main.pings.is_empty()).then(|| half_deadping(main));
    for (key, span) in [("warntime", main.warntime), ("initdead", main.initdead), ("reachtime", reachtime)] {
        if let Some(span) = span {
            let _ = writeln!(text, "{key} = \"{}\"", show_duration(span));
        }
    }
    text.push('\n');
    for node in &main.nodes {
        let _ = write!(text, "[[node]]\nname = {}\n", quoted(node));
    }
    text
}

/// Returns both the deadtime of a ping group and `reachtime`. xbeat waits for one after the other, where ipfail
/// acts after `deadping`.
fn half_deadping(main: &Cluster) -> Duration {
    (main.deadping.unwrap_or(main.deadtime) / 2).max(PING_DEADTIME_MIN)
}

fn quorum(main: &Cluster, text: &mut String, diagnostics: &mut Diagnostics) {
    if main.nodes.len() > 2 {
        diagnostics
            .warning(0, "a majority of the nodes must be up, and all of them at the first start: before, a single remaining node kept serving");
    }
    text.push_str("\n[quorum]\n");
    text.push_str(match (main.nodes.len(), main.fences.is_empty()) {
        (2, false) => "policy = \"two-node\"\ntie_break = \"fence\"\n",
        (2, true) => {
            diagnostics.note(
                0,
                "as before, both nodes serve during a partition (split brain). Afterwards, the one that took over keeps serving until a failback; a third [[node]] with witness = true prevents split brain",
            );
            "policy = \"two-node\"\ntie_break = \"always\"\n"
        }
        (_, _) => "policy = \"majority\"\n",
    });
}

/// Writes the `[[ping]]` sections. Targets that belong to the cluster are left out.
fn pings(sources: &Sources<'_>, nodes: &[IpAddr], text: &mut String, diagnostics: &mut Diagnostics) {
    let Sources { main, machine, .. } = *sources;
    let vips = sources.vips();
    for (name, hosts) in &main.pings {
        let mut targets = Vec::new();
        for host in hosts {
            let address = host.parse().ok().or_else(|| machine.names.get(host)?.first().copied());
            match address {
                Some(address) if nodes.contains(&address) || vips.contains(&address) => {
                    diagnostics.note(0, format!("ping {host} was left out: it belongs to the cluster, so it does not test external connectivity"));
                }
                Some(address) => targets.push(address.to_string()),
                None => targets.push(format!("{FILL_IN}the address of {host}")),
            }
        }
        if targets.is_empty() {
            continue;
        }
        let deadtime = half_deadping(main);
        let name: String =
            name.chars().map(|c| if is_name_char(c) { c } else { '-' }).take(NAME_MAX).collect();
        let _ = write!(
            text,
            "\n[[ping]]\nname = {}\ntargets = {}\ndeadtime = \"{}\"\n",
            quoted(&name),
            list(&targets),
            show_duration(deadtime)
        );
    }
}

fn hook(settings: &HookSettings, nodes: &[String], text: &mut String) {
    let HookSettings { on, run: program, arguments, user: name, .. } = settings;
    let run = run(program, arguments);
    let user = user(name.as_deref());
    let only = on_nodes(settings.nodes, nodes);
    let _ = write!(text, "\n[[hook]]\non = {}\nrun = {run}{user}\n{only}", list(on));
}

fn program(settings: &ProgramSettings, text: &mut String) {
    let ProgramSettings { run: program, arguments, user: name, failfast, .. } = settings;
    let run = run(program, arguments);
    let user = user(name.as_deref());
    let _ = write!(text, "\n[[program]]\nrun = {run}{user}\n");
    if *failfast {
        text.push_str("failfast = true\n");
    }
}

impl Sources<'_> {
    /// Returns the virtual IPs of all groups.
    fn vips(&self) -> Vec<IpAddr> {
        let resources = self.groups.iter().flat_map(|group| &group.resources);
        let vips = resources.filter_map(|resource| match resource {
            Resource::Address(address) => Some(address.address),
            Resource::Service(_) => None,
        });
        vips.collect()
    }
}
