//! Writes the license notices of everything in the binary, and a CycloneDX list of its crates. cargo-about finds
//! both.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::Path,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::VERSION;
use crate::{arch::Arch, setup::Need, shell, workspace::Workspace};

const PREAMBLE: &str = "xbeat contains these Rust crates, unchanged. Cargo's default registry has their sources.\n\
    It also contains Rust's standard library and musl, whose notices are in this directory.\n";
/// Installed with the C compiler for musl.
const MUSL_NOTICE: &str = "/usr/share/doc/musl/copyright";

/// The third-party crates of one or more reports.
#[derive(Default)]
struct Inventory {
    /// The CycloneDX components, by package URL.
    components: BTreeMap<String, Value>,
    /// The crates to which each license text applies.
    notices: BTreeMap<String, BTreeSet<String>>,
}

pub(super) fn write(workspace: &Workspace, arch: Arch, directory: &Path) -> Result<()> {
    let mut inventory = Inventory::default();
    inventory.add(&report(workspace, "agent/cli", &format!("{}-unknown-linux-musl", arch.rust()))?)?;
    inventory.add(&report(workspace, "agent-ebpf", "bpfel-unknown-none")?)?;
    fs::create_dir_all(directory)?;
    fs::write(directory.join("crates.txt"), inventory.text())?;
    fs::write(directory.join("xbeat.cdx.json"), format!("{:#}\n", inventory.sbom()))?;
    let rust_notice = workspace.sysroot()?.join("share/doc/rust/COPYRIGHT-library.html");
    Need::Musl.ensure(workspace)?;
    for (from, name) in [(rust_notice.as_path(), "rust.html"), (Path::new(MUSL_NOTICE), "musl.txt")] {
        fs::copy(from, directory.join(name))
            .with_context(|| format!("cannot copy the notice {}", from.display()))?;
    }
    Ok(())
}

/// Runs cargo-about on one package. Offline, its result depends only on `Cargo.lock`.
fn report(workspace: &Workspace, package: &str, target: &str) -> Result<Value> {
    shell::output(workspace.cargo().args(["fetch", "--locked"]))?;
    let mut command = shell::command(Need::About.ensure(workspace)?);
    command.current_dir(workspace.root().join(package));
    command.args(["generate", "--frozen", "--fail", "--format", "json", "--target", target]);
    command.arg("--config").arg(workspace.root().join("configs/package/about.toml"));
    Ok(serde_json::from_str(&shell::output(&mut command)?)?)
}

impl Inventory {
    fn add(&mut self, report: &Value) -> Result<()> {
        for entry in items(&report["crates"]) {
            let Some((name, version)) = third_party(&entry["package"]) else { continue };
            let purl = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"));
            let licenses = json!([{ "expression": entry["license"] }]);
            let component = json!({ "type": "library", "name": name, "version": version, "purl": purl, "licenses": licenses });
            self.components.insert(purl, component);
        }
        for license in items(&report["licenses"]) {
            for package in items(&license["used_by"]).map(|user| &user["crate"]) {
                let Some((name, version)) = third_party(package) else { continue };
                self.notices
                    .entry(notice(license, package)?)
                    .or_default()
                    .insert(format!("{name} {version}\n"));
            }
        }
        Ok(())
    }

    fn text(&self) -> String {
        let mut text = PREAMBLE.to_owned();
        for (license, crates) in &self.notices {
            let _ =
                writeln!(text, "\n{:=<79}\n{}\n{license}", "", crates.iter().cloned().collect::<String>());
        }
        text
    }

    fn sbom(&self) -> Value {
        json!({
            "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
            "metadata": { "component": { "type": "application", "name": "xbeat", "version": VERSION } },
            "components": self.components.values().collect::<Vec<_>>(),
        })
    }
}

/// Returns a package's notice. Where cargo-about has recognized no file, its text lacks the copyright line, so the
/// package's own files take precedence, or else its authors are named.
fn notice(license: &Value, package: &Value) -> Result<String> {
    let text = license["text"].as_str().unwrap_or_default().trim();
    if !license["source_path"].is_null() {
        return Ok(text.to_owned());
    }
    let manifest = Path::new(package["manifest_path"].as_str().context("a package has no manifest")?);
    let mut files = BTreeSet::new();
    for entry in manifest.with_file_name("").read_dir()? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(b"LICENSE") && entry.path().is_file() {
            files.insert(fs::read_to_string(entry.path())?);
        }
    }
    if files.is_empty() {
        let authors: Vec<_> = items(&package["authors"]).filter_map(Value::as_str).collect();
        return Ok(format!("Authors: {}\n\n{text}", authors.join(", ")));
    }
    Ok(Vec::from_iter(files).join("\n"))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns the name and version of a package, unless it is part of this workspace.
fn third_party(package: &Value) -> Option<(&str, &str)> {
    package["name"].as_str().zip(package["version"].as_str()).filter(|_| !package["source"].is_null())
}
