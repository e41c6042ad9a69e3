//! Quotes paths in shell commands that are shown to the operator. The paths come from files and databases, so
//! they are untrusted.

use std::path::Path;

use agent_config::shell::shell_word;

/// Quotes a path as one shell word.
pub fn quote_path(path: &Path) -> String {
    shell_word(path.display())
}

/// Returns the command that renames an unneeded data directory.
pub fn move_aside_command(directory: &Path) -> String {
    let unused = format!("{}.unused", directory.display());
    format!("mv {} {}", quote_path(directory), quote_path(Path::new(&unused)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_path_as_one_word() {
        for (path, expected) in [
            ("/var/lib/postgresql/15/main", "/var/lib/postgresql/15/main"),
            ("/tmp/my data", "'/tmp/my data'"),
            ("/a'; reboot #", r"'/a'\''; reboot #'"),
            ("/$(id)", "'/$(id)'"),
            ("", "''"),
        ] {
            assert_eq!(quote_path(Path::new(path)), expected);
        }
    }
}
