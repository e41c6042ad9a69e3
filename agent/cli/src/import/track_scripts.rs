//! Checks whether keepalived's track scripts can run on this machine.

use std::env;
use std::path::PathBuf;

use agent_config::import::Diagnostics;
use agent_config::import::keepalived::{Conf, TrackScript};
use agent_services::util::executable;
use nix::unistd::User;

use crate::check::permissions::find_untrusted_writer;

/// Removes the scripts that cannot run if `is_here`, which means that the file comes from this machine.
/// Otherwise only lists them.
pub(super) fn check(conf: &mut Conf, node: &str, is_here: bool, diagnostics: &mut Diagnostics) {
    if is_here {
        conf.drop_unrunnable_scripts(why_not_runnable, diagnostics);
    } else {
        conf.report_required_scripts(node, diagnostics);
    }
}

/// Returns why keepalived would not run a script on this machine.
fn why_not_runnable(script: &TrackScript) -> Option<String> {
    let TrackScript { program, user, has_script_security: is_guarded } = script;
    // Such a check only opens a file.
    if program.starts_with('<') {
        return None;
    }
    let Some(path) = find(program) else { return Some(format!("there is no {program}")) };
    if let Some(problem) = executable::inspect(&path) {
        return Some(problem.text().trim_end_matches('.').to_owned());
    }
    match user {
        Some(user) if matches!(User::from_name(user), Ok(None)) => Some(format!("there is no user {user}")),
        None if *is_guarded => find_untrusted_writer(&path)
            .map(|writer| format!("{writer}, and root runs only what nobody else can change")),
        Some(_) | None => None,
    }
}

/// Resolves a program, which is a path or a name in `PATH`.
fn find(program: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Some(PathBuf::from(program));
    }
    let directories = env::var_os("PATH")?;
    env::split_paths(&directories).map(|directory| directory.join(program)).find(|path| path.is_file())
}
