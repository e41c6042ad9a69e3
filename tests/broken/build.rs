//! Copies the core's sources, and patches the copy so that each rule in `src/rules.rs` can be broken at run
//! time.

#[path = "src/rules.rs"]
#[allow(dead_code, reason = "the simulator reads the rest")]
mod rules;

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rules::{Patch, all_rules};

fn main() -> io::Result<()> {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../agent/core/src");
    println!("cargo::rerun-if-changed={}", core.display());
    println!("cargo::rerun-if-changed=src/rules.rs");
    println!("cargo::rerun-if-changed=src/rounds.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).join("core");
    // Start clean, or a module that has become a directory would exist twice.
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    copy(&core, &out)?;
    apply(&("node/mod.rs", "mod control;", "OLD mod rounds;"), "", &out)?;
    fs::copy("src/rounds.rs", out.join("node/rounds.rs"))?;
    for rule in all_rules() {
        rule.patches.iter().try_for_each(|patch| apply(patch, rule.name, &out))?;
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            // Strip inner doc comments and attributes, which `include!` does not accept.
            let source = fs::read_to_string(entry.path())?;
            let lines = source.lines().filter(|line| !line.starts_with("//!") && !line.starts_with("#!["));
            fs::write(to, lines.collect::<Vec<_>>().join("\n"))?;
        }
    }
    Ok(())
}

fn apply(patch: &Patch, rule: &str, core: &Path) -> io::Result<()> {
    let (file, old, new) = patch;
    let path = core.join(file);
    let source = fs::read_to_string(&path)?;
    let found = source.matches(old).count();
    if found != 1 {
        let text = format!(
            "tests/broken/src/rules.rs breaks the rule {rule:?} at a text that agent/core/src/{file} has {found} times, not once: {old}"
        );
        return Err(io::Error::other(text));
    }
    let new = new.replace("OLD", old).replace("BROKEN", &format!("crate::is_broken({rule:?})"));
    fs::write(path, source.replace(old, &new))
}
