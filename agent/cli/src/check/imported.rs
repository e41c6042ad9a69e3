//! Warns about settings that `xbeat import` up to release 0.4.0 converted wrongly from keepalived.

use agent_config::reader::Finding;
use agent_config::reader::locate::{self, Step};
use agent_config::services::{CheckMode, CheckSettings, Probe};
use agent_config::settings::{GroupSettings, Settings};

/// The first line that those releases wrote. Later ones word it differently.
const OLD_HEADER: &str = "# Converted by `xbeat import`; the same on every node.";
/// The start of their hooks.
const OLD_HOOK: &str = "[ \"$XBEAT_FROM\" != \"$XBEAT_TO\" ] || exit 0\ncase $XBEAT_GROUP:$XBEAT_TO in\n";
const IMPORT_AGAIN: &str =
    "run `xbeat import` again; if this is intended, delete the comment \"Converted by\"";

pub(super) fn check(text: &str, settings: &Settings) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut warn = |path: &[Step], key: &str, message: &str, remedy: &str| {
        findings.push(locate::finding(text, path, key, message.to_owned(), remedy.to_owned()));
    };
    for (index, hook) in settings.hooks.iter().enumerate() {
        if hook.arguments.iter().any(|script| script.starts_with(OLD_HOOK)) {
            let message = "this imported hook misses keepalived's FAULT for a failed check or a lost carrier, and its BACKUP at startup";
            warn(&[("hook", index)], "run", message, "run `xbeat import` again, and use its [[hook]]");
        }
    }
    let is_old_import = text.contains(OLD_HEADER) && settings.cluster.starts_with("vrrp-");
    let has_reachtime = text.lines().any(|line| line.starts_with("reachtime"));
    let lacks_delay = settings.groups.iter().all(|group| group.failback_delay.is_zero());
    if is_old_import && has_reachtime && lacks_delay {
        let message =
            "`reachtime` was imported from `preempt_delay`, but does not delay a node that returns later";
        warn(&[], "reachtime", message, "replace it with `failback_delay` in the [[group]]");
    }
    for (group_index, group) in settings.groups.iter().enumerate() {
        let path = ("group", group_index);
        for (index, _) in group.services.checks.iter().enumerate().filter(|(_, check)| finds_own_shell(check))
        {
            let message =
                "`-f` also matches the shell that runs this command, so the check misses a dead service";
            let remedy =
                "run it without a shell, or put one letter of the pattern in brackets, as in '[h]aproxy'";
            warn(&[path, ("check", index)], "run", message, remedy);
        }
        if is_old_import && lacks_weights(group) {
            let message = "the checks were imported without their weights, so a minor one counts as much as the service";
            warn(&[path], "name", message, IMPORT_AGAIN);
        }
        if is_old_import && lacks_carrier_check(group, settings) {
            let message = "the import does not track the interface of the heartbeats, so both nodes serve if one loses that carrier";
            warn(&[path], "name", message, IMPORT_AGAIN);
        }
    }
    findings
}

/// Returns whether a check gives `pgrep -f` to `/bin/sh -c`, with a pattern that matches itself.
fn finds_own_shell(check: &CheckSettings) -> bool {
    let Probe::Exec { run, arguments, .. } = &check.probe else { return false };
    let [option, script] = arguments.as_slice() else { return false };
    let keeps_shell = run.ends_with("sh") && option == "-c" && !script.starts_with("exec ");
    keeps_shell && script.split(['|', '&', ';', '\n']).any(matches_itself)
}

fn matches_itself(command: &str) -> bool {
    let Some((_, arguments)) = command.split_once("pgrep ").or_else(|| command.split_once("pkill ")) else {
        return false;
    };
    let options = arguments.split_whitespace().filter_map(|word| word.strip_prefix('-'));
    let letters: String = options.filter(|option| !option.starts_with('-')).collect();
    let is_full = letters.contains('f') || arguments.contains("--full");
    // These select by the whole line, a user or the ancestors.
    let excludes_shell = letters.contains(['x', 'u', 'U', 'A']) || arguments.contains(['[', '^']);
    is_full && !excludes_shell
}

fn lacks_weights(group: &GroupSettings) -> bool {
    group.prefer.iter().any(|node| {
        let checks = group.services.checks.iter().filter(|check| check.nodes.has(*node));
        let weights =
            Vec::from_iter(checks.filter(|check| check.mode == CheckMode::Prefer).map(|check| check.weight));
        weights.len() > 1 && weights.iter().all(|weight| weight.is_default())
    })
}

/// Returns whether a pair has a virtual IP beside its only link, and no check of that link's carrier.
fn lacks_carrier_check(group: &GroupSettings, settings: &Settings) -> bool {
    let [link] = settings.links.as_slice() else { return false };
    let Some(link) = link.network().filter(|_| settings.nodes.len() == 2) else { return false };
    let name = Some(format!("carrier of {}", link.interface));
    let serves_elsewhere = group.addresses.iter().any(|address| address.interface != link.interface);
    serves_elsewhere && group.services.checks.iter().all(|check| check.name != name)
}

#[cfg(test)]
mod tests {
    use agent_config::reader;

    use super::*;

    const PAIR: &str = r#"
node = [{ name = "alpha" }, { name = "beta" }]
cluster = { name = "vrrp-51" }
quorum = { policy = "two-node", tie_break = "always" }
link = [{ type = "bcast", interface = "eth0" }]
[[group]]
name = "web"
[[group.resource]]
address = "192.0.2.100/24"
interface = "eth0"
"#;

    fn shell_check(script: &str) -> String {
        format!("[[group.check]]\ntype = \"exec\"\nrun = [\"/bin/sh\", \"-c\", {script:?}]\n")
    }

    #[test]
    fn only_wrong_conversions_are_reported() {
        let reachtime = "[timing]\nreachtime = \"15s\"";
        let elsewhere = "[[group.resource]]\naddress = \"10.0.0.100/24\"\ninterface = \"eth1\"\n";
        let two_checks = shell_check("a") + &shell_check("b");
        for (header, lines, expected) in [
            (OLD_HEADER, "", None),
            ("", &shell_check("/usr/bin/pgrep -f 'haproxy.cfg'"), Some("matches the shell")),
            ("", &shell_check("! pkill -0 --full backup"), Some("matches the shell")),
            ("", &shell_check("pgrep -f '[h]aproxy'"), None),
            ("", &shell_check("pgrep haproxy && test -f /x"), None),
            ("", &shell_check("exec pgrep -f haproxy"), None),
            ("", &format!("[[hook]]\nrun = [\"/bin/sh\", \"-c\", {OLD_HOOK:?}]"), Some("FAULT")),
            (OLD_HEADER, reachtime, Some("preempt_delay")),
            ("", reachtime, None),
            (OLD_HEADER, &two_checks, Some("without their weights")),
            (OLD_HEADER, &format!("{two_checks}weight = 5"), None),
            (OLD_HEADER, elsewhere, Some("loses that carrier")),
            (OLD_HEADER, &format!("{elsewhere}{}name = \"carrier of eth0\"", shell_check("a")), None),
        ] {
            let text = format!("{header}{PAIR}{lines}");
            let (settings, _) = reader::parse("f", &text, "alpha").unwrap();
            let found = check(&text, &settings);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{lines}: {found:?}");
            for (finding, expected) in found.iter().zip(expected) {
                assert!(finding.message.contains(expected) && finding.line > 1, "{finding:?}");
            }
        }
    }
}
