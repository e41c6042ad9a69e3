//! Lays out `xbeat --help`: groups the commands under headings, and adds examples. Also suggests the right
//! commands to an operator who types `xbeat failover`.

use std::fmt::Write as _;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

/// The headings of the top-level help, each with its commands. clap itself has only one list of subcommands.
pub const SECTIONS: [(&str, &[&str]); 6] = [
    ("Set up", &["init", "join", "token", "keygen", "import", "manifest"]),
    ("Inspect", &["status", "top", "web", "events", "why", "clients", "tune"]),
    (
        "Operate",
        &[
            "switchover",
            "takeover",
            "standby",
            "maintenance",
            "reboot",
            "drill",
            "cleanup",
            "confirm-down",
            "resync",
        ],
    ),
    (
        "Configure and upgrade",
        &["check", "diff", "push", "rotate-key", "reload", "restart", "config", "node"],
    ),
    ("Troubleshoot", &["doctor", "explain", "report", "notice"]),
    ("Run by systemd or DRBD", &["run", "executor", "fence-peer"]),
];

/// A description, and the command line that it describes.
pub type Example = (&'static str, &'static str);

const CREATE_CLUSTER: Example = (
    "Create a cluster of two nodes and a witness, with one virtual IP",
    "xbeat init alpha beta --witness gamma --address 10.0.0.100/24",
);
const SHOW_STATUS: Example = ("Show the problems, and which node serves each group", "xbeat status");
const TAKE_OVER: Example = ("Switch the group web over to this node", "xbeat takeover web");
const PUSH: Example = ("After editing the configuration, apply it on all nodes", "xbeat push");

/// The examples of each command, by its name.
const EXAMPLES: &[(&str, &[Example])] = &[
    ("xbeat", &[CREATE_CLUSTER, SHOW_STATUS, TAKE_OVER, PUSH]),
    (
        "init",
        &[
            CREATE_CLUSTER,
            (
                "Give the nodes' addresses, and name the group",
                "xbeat init alpha=10.0.0.1 beta=10.0.0.2 --witness gamma=10.0.0.3 --address nfs=10.0.0.100/24",
            ),
            (
                "Announce the virtual IP with BGP",
                "xbeat init alpha beta --witness gamma --address 192.0.2.10 --bgp-as 65100 --router 10.0.0.1",
            ),
        ],
    ),
    (
        "join",
        &[
            ("Join with a token that you paste", "xbeat join"),
            ("Join as a witness that runs without root", "xbeat join --dir ~/xbeat"),
        ],
    ),
    (
        "import",
        &[(
            "Convert the keepalived configurations of two nodes",
            "xbeat import /etc/keepalived/keepalived.conf --also beta=beta/keepalived.conf --out /etc/xbeat",
        )],
    ),
    ("status", &[SHOW_STATUS, ("Run as a Nagios or Icinga plugin", "xbeat status --check")]),
    ("events", &[("Show the last 20 events, and wait for new ones", "xbeat events --lines 20 --follow")]),
    ("why", &[("Show when and why the group web has failed over", "xbeat why web")]),
    ("tune", &[("Recommend a deadtime from the last week's heartbeat gaps", "xbeat tune --days 7")]),
    (
        "switchover",
        &[
            ("On the holder of web: move it to the best other node", "xbeat switchover web"),
            ("On any node: move it to beta", "xbeat switchover web --to beta"),
        ],
    ),
    ("takeover", &[TAKE_OVER]),
    (
        "standby",
        &[
            ("Keep the group web away from this node", "xbeat standby web"),
            ("Switch all groups over before you work on this node", "xbeat standby --all"),
            ("The same, for work that includes reboots", "xbeat standby --all --keep"),
            ("Afterwards, let this node serve again", "xbeat standby --off"),
        ],
    ),
    (
        "maintenance",
        &[
            ("Suspend failover and monitoring on all nodes", "xbeat maintenance on"),
            ("Resume them", "xbeat maintenance off"),
        ],
    ),
    (
        "drill",
        &[
            ("Check that a drill is safe, and show what would happen", "xbeat drill web --dry"),
            ("On the holder of web: simulate a crash, and measure the downtime", "xbeat drill web"),
            ("On another node: power off the holder of db with its fence device", "xbeat drill db --power"),
        ],
    ),
    ("cleanup", &[("After fixing a failed service, let the group start here again", "xbeat cleanup web")]),
    (
        "resync",
        &[("When status reports replica_ahead: keep the data of beta", "xbeat resync db --from beta")],
    ),
    (
        "check",
        &[
            ("Check this node's configuration", "xbeat check"),
            ("Check a file on a workstation or in CI", "xbeat check xbeat.toml --node alpha"),
        ],
    ),
    (
        "push",
        &[
            PUSH,
            ("Only show what clients would notice", "xbeat push --dry"),
            ("In a script: allow a change that they notice", "xbeat push --yes --move"),
            ("Skip a node that is down", "xbeat push --without gamma"),
        ],
    ),
    (
        "rotate-key",
        &[
            ("Replace the key, or complete an interrupted rotation", "xbeat rotate-key"),
            ("Revoke a leaked key while a node is down", "xbeat rotate-key --without gamma"),
        ],
    ),
    (
        "reload",
        &[
            ("Apply this node's edited configuration", "xbeat reload"),
            ("Allow a temporary switchover, if the change requires one", "xbeat reload --move"),
        ],
    ),
    ("explain", &[("Describe a problem from `xbeat status`", "xbeat explain node_down")]),
];

/// Commands of other cluster managers that operators try in order to move a group.
const FAILOVER_SYNONYMS: [&str; 2] = ["failover", "move"];
const FAILOVER_TIPS: [&str; 3] = [
    "to switch a group over to this node, run `xbeat takeover GROUP`",
    "to switch a group over to another node, run `xbeat switchover GROUP` on its holder",
    "to test a failover, run `xbeat drill GROUP` on the group's holder",
];

/// Returns the examples of the command with this name, which is `xbeat` for the top level.
pub fn examples(name: &str) -> &'static [Example] {
    EXAMPLES.iter().find(|(command, _)| *command == name).map_or(&[], |(_, examples)| examples)
}

/// Adds the headings and the examples to the definition of the command line.
pub(crate) fn decorate(command: Command) -> Command {
    let template = template(&command);
    add_examples(command).help_template(template).mut_subcommands(add_examples)
}

/// Returns the template of the top-level help. clap does not wrap the lines of a template, so the description
/// of each command must fit on one.
fn template(command: &Command) -> String {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = SECTIONS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a `String` cannot fail.
    for (heading, names) in SECTIONS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about).cloned();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {}", about.unwrap_or_default());
        }
    }
    let _ = writeln!(text, "\n{header}Options:{header:#}");
    text + "{options}{after-help}\n\nRun `xbeat help COMMAND` for the options and examples of a command."
}

/// Inserts a command's examples at the start of the text that follows its options.
fn add_examples(command: Command) -> Command {
    let examples = examples(command.get_name());
    if examples.is_empty() {
        return command;
    }
    let header = command.get_styles().get_header();
    let mut text = format!("{header}Examples:{header:#}");
    for (description, line) in examples {
        let _ = write!(text, "\n  # {description}\n  {line}");
    }
    if let Some(rest) = command.get_after_help() {
        let _ = write!(text, "\n\n{rest}");
    }
    command.after_help(text)
}

/// Adds [`FAILOVER_TIPS`] to the error for one of [`FAILOVER_SYNONYMS`]. `command` is the top-level command
/// that has produced the error.
///
/// Hidden subcommands could print the same, but they would appear in completions and in suggestions for typos.
pub(crate) fn add_failover_tips(mut error: clap::Error, command: &mut Command) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    // `xbeat node move` has the usage of `xbeat node`, and is more likely a typo for `remove`.
    let is_top_level =
        error.get(ContextKind::Usage) == Some(&ContextValue::StyledStr(command.render_usage()));
    if is_top_level && FAILOVER_SYNONYMS.contains(&name.as_str()) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(FAILOVER_TIPS.map(StyledStr::from).into()),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_COLUMNS: usize = 100;

    #[test]
    fn every_visible_command_is_in_exactly_one_section() {
        let command = crate::command();
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut listed: Vec<&str> = SECTIONS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn the_top_level_help_has_sections_options_and_examples() {
        let help = crate::command().render_help().to_string();
        for expected in
            ["\nSet up:\n  init          Create", "\nOptions:\n", "\nExamples:\n", "\nExit codes: "]
        {
            assert!(help.contains(expected), "{expected:?} is not in\n{help}");
        }
    }

    #[test]
    fn no_help_line_is_too_wide() {
        let mut command = crate::command();
        command.build();
        assert_help_fits(&mut command);
    }

    /// Checks `-h` and `--help` of a command, and of all commands below it.
    fn assert_help_fits(command: &mut Command) {
        let help = format!("{}\n{}", command.render_help(), command.render_long_help());
        for line in help.lines() {
            assert!(line.chars().count() <= MAX_COLUMNS, "too wide in `{}`: {line}", command.get_name());
        }
        command.get_subcommands_mut().for_each(assert_help_fits);
    }

    #[test]
    fn every_example_is_a_valid_command_line_that_needs_no_wrapping() {
        for (name, examples) in EXAMPLES {
            for (_, line) in *examples {
                let matches = crate::command().try_get_matches_from(line.split(' ')).unwrap();
                assert!(*name == "xbeat" || matches.subcommand_name() == Some(*name), "{line}");
                assert!("  ".len() + line.len() <= MAX_COLUMNS, "{line}");
            }
        }
    }
}
