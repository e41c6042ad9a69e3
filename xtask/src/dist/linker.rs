//! Wraps the linker of the packaged binary, to separate the *cold* code and data, which the daemon cannot reach
//! and does not lock in memory (`agent/kernel/src/cold.rs`).
//!
//! Fat LTO leaves all Rust code in one object, with a section for each function and constant. Every call,
//! vtable entry and function pointer is a relocation. So the daemon can use only the sections to which
//! relocations lead from its entry point, whatever their symbols are called. C libraries stay locked.

use std::{
    collections::BTreeSet,
    env,
    ffi::{OsStr, OsString},
    fs,
    mem::offset_of,
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, bail};
use object::{
    LittleEndian, Object as _, ObjectSection as _, ObjectSymbol as _, RelocationTarget, elf::SectionHeader64,
    read::elf::ElfFile64,
};

use crate::{setup::StaticTarget, shell};

/// The variable that names the real linker. It is set when rustc runs this program in its place.
pub(crate) const REAL_LINKER: &str = "XTASK_REAL_LINKER";
/// The section of `agent_kernel::cold::enter_daemon`.
const ENTRY_SECTION: &str = ".text.xbeat_daemon";
/// Name prefixes of the read-only sections, which the kernel can read from the file again.
const EVICTABLE: [&str; 2] = [".text.", ".rodata."];
const SCRIPT: &str = include_str!("cold.ld");

type Elf<'a> = ElfFile64<'a, LittleEndian>;
type SectionHeader = SectionHeader64<LittleEndian>;

/// Makes `cargo rustc` link through this program. `command` must already have its `--`.
pub(super) fn wrap(command: &mut Command, target: &StaticTarget) -> Result<()> {
    let (program, flavor) = target.linker();
    command.env(REAL_LINKER, program);
    command.arg(format!("-Clinker={}", env::current_exe()?.display()));
    command.arg(format!("-Clinker-flavor={flavor}"));
    Ok(())
}

/// Marks the cold sections in rustc's object, and runs the real linker with this process's arguments.
pub(crate) fn run(linker: &OsStr) -> Result<()> {
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let objects: Vec<_> = arguments
        .iter()
        .filter(|word| word.as_encoded_bytes().ends_with(b".rcgu.o"))
        .map(Path::new)
        .collect();
    let [object] = objects[..] else { bail!("expected the single object of fat LTO, found {objects:?}") };
    let mut bytes = fs::read(object).with_context(|| format!("cannot read {}", object.display()))?;
    mark_cold(&mut bytes)?;
    fs::write(object, bytes)?;
    let script = object.with_file_name("cold.ld");
    fs::write(&script, SCRIPT)?;
    shell::exec(Command::new(linker).args(&arguments).arg("-T").arg(script))
}

/// Removes the leading dot from the name of each cold section, which is how the linker script recognizes it.
/// A name is an offset into a string table, so nothing else in the file changes.
fn mark_cold(bytes: &mut [u8]) -> Result<()> {
    let elf = Elf::parse(&*bytes)?;
    let reachable = reachable_sections(&elf)?;
    let headers = usize::try_from(elf.elf_header().e_shoff.get(LittleEndian))?;
    let mut names = Vec::new();
    for section in elf.sections().filter(|section| !reachable.contains(&section.index().0)) {
        let name = section.name()?;
        if EVICTABLE.iter().any(|prefix| name.starts_with(prefix)) {
            let at =
                headers + section.index().0 * size_of::<SectionHeader>() + offset_of!(SectionHeader, sh_name);
            names.push((at, section.elf_section_header().sh_name.get(LittleEndian) + 1));
        }
    }
    for (at, name) in names {
        bytes[at..][..size_of::<u32>()].copy_from_slice(&name.to_le_bytes());
    }
    Ok(())
}

/// Returns the indexes of the sections that the daemon can use.
fn reachable_sections(elf: &Elf<'_>) -> Result<BTreeSet<usize>> {
    let entry = elf.section_by_name(ENTRY_SECTION).with_context(|| {
        format!("the daemon's entry point is missing: there is no section {ENTRY_SECTION}")
    })?;
    let mut reachable = BTreeSet::new();
    let mut pending = vec![entry.index()];
    while let Some(index) = pending.pop() {
        if !reachable.insert(index.0) {
            continue;
        }
        for (_, relocation) in elf.section_by_index(index)?.relocations() {
            if let RelocationTarget::Symbol(symbol) = relocation.target() {
                pending.extend(elf.symbol_by_index(symbol)?.section_index());
            }
        }
    }
    Ok(reachable)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRAM: &str = r#"
        trait Job { fn through_vtable(&self) {} }
        impl Job for u8 {}
        static mut POINTER: fn() = through_static;
        static DAEMON_TABLE: [u8; 99] = [1; 99];
        static COMMAND_TABLE: [u8; 99] = [2; 99];
        fn through_static() {}
        fn used_by_both<T>(value: T) { std::hint::black_box(value); }
        fn only_for_commands() { used_by_both(&COMMAND_TABLE) }

        #[unsafe(link_section = ".text.xbeat_daemon")]
        fn daemon() {
            (&1_u8 as &dyn Job).through_vtable();
            unsafe { POINTER() };
            used_by_both(&DAEMON_TABLE);
        }
        fn main() { only_for_commands(); daemon() }
    "#;

    fn compile(program: &str, options: &[&str]) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("program.rs");
        fs::write(&source, program).unwrap();
        let mut rustc = shell::command("rustc");
        rustc.arg(&source).args(options).args(["--emit=obj", "--out-dir"]).arg(directory.path());
        shell::output(&mut rustc).unwrap();
        fs::read(source.with_extension("o")).unwrap()
    }

    #[test]
    fn only_unreachable_sections_are_cold_with_either_mangling() {
        for options in [&[][..], &["-Csymbol-mangling-version=v0"]] {
            let mut bytes = compile(PROGRAM, options);
            mark_cold(&mut bytes).unwrap();
            let elf = Elf::parse(&bytes).unwrap();
            for (item, prefix) in [
                ("through_vtable", ".text."),
                ("through_static", ".text."),
                ("used_by_both", ".text."),
                ("DAEMON_TABLE", ".rodata."),
                ("only_for_commands", "text."),
                ("COMMAND_TABLE", "rodata."),
            ] {
                let symbol = elf.symbols().find(|symbol| symbol.name().unwrap().contains(item)).unwrap();
                let section = elf.section_by_index(symbol.section_index().unwrap()).unwrap();
                assert!(section.name().unwrap().starts_with(prefix), "{:?}", section.name());
            }
        }
    }

    #[test]
    fn a_missing_entry_point_fails_the_build() {
        let error = mark_cold(&mut compile("fn main() {}", &[])).unwrap_err();
        assert!(error.to_string().contains(ENTRY_SECTION), "{error}");
    }
}
