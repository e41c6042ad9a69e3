//! Has the linker gather the parts of the program that the daemon never runs, so that it need not lock them in memory:
//! see `agent/kernel/src/cold.rs`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Crates and modules that the daemon does not run between its start and its end. What is not named here stays locked.
/// `tests/tests/integration/memory.rs` notices if it does run one.
///
/// Name no module of a crate that realtime threads use: the optimizer merges equal functions of a crate, under the name of any of them.
/// With LTO it does so across crates, unless that is switched off as in `xtask/src/dist.rs`.
const COLD: &[&[&str]] = &[
    // The other commands
    &["xbeat", "clap_builder", "diffy", "glob"],
    // `xbeat top`
    &["ratatui", "ratatui_core", "ratatui_crossterm", "ratatui_widgets", "crossterm", "kasuari"],
    // The executor
    &["agent_services::beside", "agent_services::databases", "agent_services::executor::daemon"],
    &["agent_services::fencing", "agent_services::group", "agent_services::kinds", "roxmltree"],
    // HTTP
    &["reqwest", "hyper", "hyper_util", "hyper_rustls", "tower_http", "url", "idna", "idna_mapping"],
    // TLS
    &["rustls", "rustls_pki_types", "tokio_rustls", "webpki", "ring"],
    // Clients of databases
    &["redis", "combine", "tokio_postgres", "postgres_protocol", "postgres_types", "stringprep"],
    &["unicode_bidi", "unicode_normalization"],
];

/// The script leaves all other sections to the linker. ring has C and assembler, too. Only a panic reads the tables for unwinding; two of them
/// cannot be moved, so the cold data begin before them, and end behind them.
const SCRIPT: &str = "\
SECTIONS {
  xbeat_cold_code : {
    KEEP(*(xbeat_cold_code))
    *libring-*(.text .text.ring_core_*)
    @CODE@
    KEEP(*(xbeat_cold_code_end))
  }
} INSERT AFTER .text;
SECTIONS {
  xbeat_cold_data : {
    KEEP(*(xbeat_cold_data))
    *(.rodata.ring_core_* .rodata.ecp_nistz256_*)
    *(.gcc_except_table .gcc_except_table.*)
    @DATA@
  }
} INSERT BEFORE .eh_frame_hdr;
SECTIONS {
  xbeat_cold_data_end : { KEEP(*(xbeat_cold_data_end)) }
} INSERT AFTER .eh_frame;
";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let script = out.join("cold.ld");
    fs::write(&script, SCRIPT.replace("@CODE@", &cold_in(".text")).replace("@DATA@", &cold_in(".rodata")))?;
    let option = format!("-T{}", script.display());
    if links_with(&option, &out)? {
        println!("cargo::rustc-link-arg-bins={option}");
    } else {
        println!(
            "cargo::warning=this linker takes no script with INSERT: xbeat will lock all of its program"
        );
    }
    Ok(())
}

/// The patterns for what is cold in a section. The compiler gives each function and static a part with its mangled name: `a::b` begins
/// with `_ZN1a1b`, and a name with its type in it, such as `<a::b as Trait>::f`, has `$a..b`.
fn cold_in(section: &str) -> String {
    let patterns = COLD.concat().into_iter().map(|path| {
        let item: String = path.split("::").map(|name| format!("{}{name}", name.len())).collect();
        format!("*({section}._ZN{item}* {section}._ZN*${}..*)", path.replace("::", ".."))
    });
    patterns.collect::<Vec<_>>().join("\n    ")
}

/// Whether the linker of this build takes the option. GNU ld and lld do; gold does not.
fn links_with(option: &str, out: &Path) -> Result<bool, Box<dyn Error>> {
    let source = out.join("empty.rs");
    fs::write(&source, "fn main() {}\n")?;
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(out).args(["--target", &env::var("TARGET")?]);
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Ok(rustc.arg(format!("-Clink-arg={option}")).output()?.status.success())
}
