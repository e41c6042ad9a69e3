//! Generates docs/commands.md from the definition of the command line.

use std::fmt::Write as _;

use clap::{Arg, Command};
use xbeat::help::{SECTIONS, examples};

use super::expect_region;

/// What the page adds to the help of each command.
const NOTES: &[(&str, &str)] = &[
    (
        "init",
        "See the [quick start](start.md). [`--alone`](guides/kubernetes.md#2-initialize-kubernetes) lets this node serve before the others join, and `--bgp-as` makes the addresses [routed](guides/routed.md).",
    ),
    ("join", "See the [quick start](start.md)."),
    ("token", "See [adding a node](nodes.md)."),
    ("keygen", "It never overwrites a [key file](keys.md)."),
    ("import", "See [converting a configuration](import.md)."),
    ("manifest", "See [Kubernetes](guides/kubernetes.md#as-a-static-pod)."),
    ("status", "See [how to read it](health.md), and [the JSON fields](status.md)."),
    ("top", "It needs a terminal of at least 80 x 24. See [how to read it](health.md)."),
    ("web", "See [the web page](monitoring.md#web-page)."),
    ("events", "It shows up to the last 2048 [events](events.md)."),
    (
        "why",
        "Without `--json`, it also lists missing clients and late nodes. See [how to read it](health.md).",
    ),
    ("clients", "See [clients that do not reconnect](clients.md)."),
    ("tune", "See [tuning the deadtime](tune.md)."),
    ("switchover", "See [switchovers](maintenance.md#switchover)."),
    ("takeover", "See [switchovers](maintenance.md#switchover)."),
    ("standby", "See [maintenance](maintenance.md)."),
    ("maintenance", "See [maintenance mode](maintenance.md#maintenance-mode)."),
    ("reboot", "See [coordinating reboots](guides/updates.md)."),
    ("drill", "See [failover drills](maintenance.md#failover-drills)."),
    ("cleanup", "It also clears the list of missing clients. See [services](services.md)."),
    (
        "confirm-down",
        "See [when a group waits for a dead node](failures.md#when-a-group-waits-for-a-dead-node).",
    ),
    ("resync", "See [when copies conflict](replication.md#when-copies-conflict)."),
    (
        "check",
        "It validates the configuration and the services' prerequisites, and tries the health checks that connect to a server. It runs no `exec` check: `xbeat status` shows their result.\n\n\
         If the agent could not start, it returns the agent's exit code. With `--complete`, it returns 1 if this host lacks anything that the file refers to. Missing interfaces are not an error on a host whose name differs from the node's.",
    ),
    ("diff", "See [changing the configuration](change.md), and [comparing files](standby.md#compare-files)."),
    ("push", "See [changing the configuration](change.md)."),
    ("rotate-key", "See [rotating the key](keys.md#rotate-the-key)."),
    ("reload", "See [what a reload can change](reload.md)."),
    ("restart", "See [upgrading](upgrade.md)."),
    ("config", "See [changes from your own automation](automation.md)."),
    ("node", "See [unlisted nodes](reload.md#unlisted-nodes)."),
    ("doctor", "See [what it checks](doctor.md)."),
    ("explain", "It prints entries of [the problem reference](problems.md), and needs no agent."),
    (
        "report",
        "It contains this node's configuration, status, events, logs and network state. [Review it](security.md#secrets) before you share it.",
    ),
    ("notice", "See [notifications](monitoring.md#notifications)."),
    (
        "run",
        "SIGTERM and SIGINT switch its groups over and stop it, SIGHUP reloads, and SIGUSR2 restarts. `--log-refused` logs up to 20 rejected heartbeats per second.",
    ),
    ("executor", "Its systemd unit starts it. On a host without systemd, the agent does."),
    ("fence-peer", "See [a database on DRBD](service-rules.md#a-database-on-drbd)."),
];

fn write_command(command: &Command, level: usize, out: &mut String) {
    let name = command.get_bin_name().unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let (heading, about, usage) = ("#".repeat(level), about.trim_end_matches('.'), usage.join("\n"));
    writeln!(out, "\n{heading} {name}\n\n{}.\n\n```text\n{usage}\n```", escape(about)).unwrap();
    let is_own =
        |argument: &&Arg| !argument.is_global_set() && !argument.is_hide_set() && argument.get_id() != "help";
    let rows: String = command.get_arguments().filter(is_own).map(row).collect();
    if !rows.is_empty() {
        write!(out, "\n| argument | meaning |\n|---|---|\n{rows}").unwrap();
    }
    let is_top_level = level == 3;
    for (description, line) in examples(command.get_name()).iter().filter(|_| is_top_level) {
        writeln!(out, "\n{description}:\n\n```sh\n{line}\n```").unwrap();
    }
    if is_top_level {
        let (_, note) = NOTES.iter().find(|(known, _)| *known == command.get_name()).expect(name);
        writeln!(out, "\n{note}").unwrap();
    }
    command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .for_each(|command| write_command(command, level + 1, out));
}

fn row(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string);
    let mut parts = vec![escape(&help.unwrap_or_default()).replace('\n', " ")];
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<String> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        parts.extend((!values.is_empty()).then(|| format!("(one of {})", values.join(", "))));
        parts.extend(
            argument.get_default_values().iter().map(|value| format!("(default: `{}`)", value.display())),
        );
    }
    format!(
        "| `{}` | {} |\n",
        argument.to_string().replace('|', "\\|"),
        parts.join(" ").trim().replace('|', "\\|")
    )
}

/// Keeps Markdown from reading a help text's placeholders as HTML.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate();
    let parts =
        parts.map(|(index, part)| if index % 2 == 0 { part.replace('<', "\\<") } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("`")
}

#[test]
fn the_page_describes_every_command() {
    let mut xbeat = xbeat::command().disable_help_subcommand(true);
    xbeat.build();
    let mut text = String::new();
    for (title, names) in SECTIONS {
        writeln!(text, "\n## {title}").unwrap();
        names.iter().for_each(|name| write_command(xbeat.find_subcommand(name).unwrap(), 3, &mut text));
    }
    expect_region("commands.md", "commands", &(text + "\n"));
}
