//! `cargo xtask build-ebpf`: builds the eBPF objects, with BTF, for Linux 5.10 and later. They are checked
//! in, so that xbeat can be built and tested without the BPF toolchain.

mod provenance;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

use self::provenance::{Difference, Provenance};
use crate::{
    binaries,
    privilege::Privilege,
    progress,
    setup::{self, Need, TARGET, Toolchain},
    shell, skips,
    workspace::Workspace,
};

/// A binary of the package `agent-ebpf`, and where the tree keeps its object.
#[derive(Clone, Copy)]
struct Program {
    binary: &'static str,
    object: &'static str,
}

const PACKAGE: &str = "agent-ebpf";
const PRODUCT: Program = Program { binary: PACKAGE, object: "agent/kernel/ebpf/xbeat.bpf.o" };
/// xbeat's program, and those for tests and benchmarks.
const PROGRAMS: [Program; 4] = [
    PRODUCT,
    Program { binary: "xbeat-selftest", object: "tests/ebpf/xbeat-selftest.bpf.o" },
    Program { binary: "xbeat-bench", object: "tests/ebpf/xbeat-bench.bpf.o" },
    Program { binary: "xbeat-loss", object: "tests/ebpf/xbeat-loss.bpf.o" },
];
/// BTF for maps, functions and lines; the instruction set of 5.10 kernels on every architecture. One codegen unit and no panics:
/// more units, and LLVM spills past the 512-byte BPF stack.
const FLAGS: &str = "-Clink-arg=--btf -Cdebuginfo=2 -Ctarget-cpu=v3 -Copt-level=3 -Ccodegen-units=1 -Coverflow-checks=off -Cstrip=none";
const REBUILD_HINT: &str = "run: cargo xtask build-ebpf, and commit agent/kernel/ebpf and tests/ebpf";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Do not load the object to get the kernel's statistics
    #[arg(long)]
    no_load: bool,
    /// Change nothing: lint the programs, build them again, and fail if an object in the tree differs
    #[arg(long, conflicts_with = "no_load")]
    check: bool,
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    if args.check {
        return compare(workspace).and_then(|()| lint(workspace));
    }
    rebuild(workspace, &PROGRAMS)?;
    // `ci` lacks the toolchain, so whoever changes the programs has to see the lints.
    lint(workspace)?;
    if args.no_load {
        return Ok(());
    }
    binaries::debug(workspace, &[("agent-tests", "objinfo")])?;
    let mut objinfo = Privilege::detect().command_or_user(&workspace.debug_binary("objinfo"));
    shell::run_inherited(objinfo.arg(workspace.object()))
}

/// Rebuilds the objects whose sources have changed. Only a rebuild needs the BPF toolchain.
pub(crate) fn update_all(workspace: &Workspace) -> Result<()> {
    update(workspace, &PROGRAMS)
}

/// Like [`update_all`], for the object that the daemon embeds.
pub(crate) fn update_product(workspace: &Workspace) -> Result<()> {
    update(workspace, &[PRODUCT])
}

/// Fails if the sources of an object have changed since it was built.
pub(crate) fn require_current(workspace: &Workspace) -> Result<()> {
    for program in PROGRAMS {
        if let Some(changed) = program.outdated(workspace)? {
            bail!("{} is outdated, because of {changed}; {REBUILD_HINT}", program.object);
        }
    }
    Ok(())
}

/// Copies all objects into one directory.
pub(crate) fn copy_all(workspace: &Workspace, directory: &Path) -> Result<()> {
    for program in PROGRAMS {
        let object = workspace.root().join(program.object);
        fs::copy(&object, directory.join(object.file_name().context("an object has a name")?))?;
    }
    Ok(())
}

fn update(workspace: &Workspace, programs: &[Program]) -> Result<()> {
    for program in programs {
        if program.outdated(workspace)?.is_some() {
            return rebuild(workspace, programs);
        }
    }
    Ok(())
}

fn compare(workspace: &Workspace) -> Result<()> {
    require_current(workspace)?;
    for (program, built) in PROGRAMS.iter().zip(build_objects(workspace, &PROGRAMS)?) {
        let recorded = program.provenance(workspace);
        match recorded.difference(&built.provenance) {
            Difference::None => progress::found(program.object, "the rebuild is identical"),
            Difference::Tools => {
                skips::skip(program.object, &format!("another compiler built it: {}", recorded.tools()))
            }
            Difference::Content => bail!("{} does not match its sources; {REBUILD_HINT}", program.object),
        }
    }
    Ok(())
}

impl Program {
    /// The file that records what the object was built from.
    fn provenance_file(self, workspace: &Workspace) -> PathBuf {
        workspace.root().join(self.object).with_extension("txt")
    }

    fn provenance(self, workspace: &Workspace) -> Provenance {
        Provenance::read(&self.provenance_file(workspace))
    }

    /// Returns what has changed since the object in the tree was built.
    fn outdated(self, workspace: &Workspace) -> Result<Option<String>> {
        let object = fs::read(workspace.root().join(self.object)).unwrap_or_default();
        self.provenance(workspace).outdated(workspace, FLAGS, &object)
    }
}

struct Built {
    object: Vec<u8>,
    provenance: Provenance,
}

fn rebuild(workspace: &Workspace, programs: &[Program]) -> Result<()> {
    for (program, built) in programs.iter().zip(build_objects(workspace, programs)?) {
        let is_same = program.provenance(workspace).difference(&built.provenance) != Difference::Content;
        if is_same && program.outdated(workspace)?.is_none() {
            progress::found(program.object, "up to date");
            continue;
        }
        write(&workspace.root().join(program.object), &built.object)?;
        write(&program.provenance_file(workspace), built.provenance.text().as_bytes())?;
        progress::found(program.object, &format!("{} bytes", built.object.len()));
    }
    Ok(())
}

fn build_objects(workspace: &Workspace, programs: &[Program]) -> Result<Vec<Built>> {
    setup::announce(workspace, &[Need::EbpfRust, Need::BpfLinker]);
    let toolchain = Toolchain::ensure(workspace)?;
    let directory = compile(workspace, &toolchain, programs)?;
    let tools = toolchain.version(workspace)?;
    let mut built = Vec::new();
    for program in programs {
        let file = directory.join(program.binary);
        let object = stripped(&toolchain, &file)?;
        let provenance =
            Provenance::from_build(workspace, &object, tools.clone(), FLAGS, &file.with_extension("d"))?;
        built.push(Built { object, provenance });
    }
    Ok(built)
}

/// Compiles the programs and returns the output directory.
fn compile(workspace: &Workspace, toolchain: &Toolchain, programs: &[Program]) -> Result<PathBuf> {
    let mut command = ebpf_cargo(workspace, toolchain, "build");
    command.args(programs.iter().flat_map(|program| ["--bin", program.binary]));
    let flags = FLAGS.split(' ').map(str::to_owned).chain(remapped(workspace, toolchain)?);
    // This variable separates flags with a character that no path contains.
    command.env("CARGO_ENCODED_RUSTFLAGS", flags.collect::<Vec<_>>().join("\u{1f}"));
    progress::step("building for the kernel", &mut command)?;
    Ok(workspace.target().join("bpf").join(TARGET).join("release"))
}

/// Returns flags that keep local paths out of the object; BTF records the source file of each line.
fn remapped(workspace: &Workspace, toolchain: &Toolchain) -> Result<Vec<String>> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    let crates = home.context("there is no home directory")?.join("registry/src");
    let registries = fs::read_dir(&crates).into_iter().flatten().flatten();
    let prefixes = registries.map(|registry| (registry.path(), "crates"));
    let prefixes = prefixes.chain([(toolchain.sources(), "rust"), (workspace.root().to_owned(), "xbeat")]);
    Ok(prefixes.map(|(path, name)| format!("--remap-path-prefix={}={name}", path.display())).collect())
}

/// Lints the crate for the BPF target; other targets do not compile it.
fn lint(workspace: &Workspace) -> Result<()> {
    let mut command = ebpf_cargo(workspace, &Toolchain::ensure(workspace)?, "clippy");
    progress::step("lints of the eBPF crate", command.args(["--locked", "--", "-D", "warnings"]))
}

/// Returns a cargo command with a separate target directory, so that it does not contend with the host's
/// cargo.
fn ebpf_cargo(workspace: &Workspace, toolchain: &Toolchain, subcommand: &str) -> Command {
    let mut command = toolchain.cargo(subcommand);
    command.current_dir(workspace.root()).env("CARGO_TARGET_DIR", workspace.target().join("bpf"));
    command.args(["--release", "--package", PACKAGE, "--features", "kernel"]);
    command
}

/// Returns the object without DWARF, which is four fifths of the file. The linker has converted it to BTF,
/// and nothing else reads it.
fn stripped(toolchain: &Toolchain, built: &Path) -> Result<Vec<u8>> {
    let stripped = built.with_extension("stripped");
    shell::output(toolchain.objcopy().arg("--strip-debug").args([built, &stripped]))?;
    fs::read(&stripped).with_context(|| format!("cannot read {}", stripped.display()))
}

/// Writes the file only if its content changes, because its mtime triggers rebuilds.
fn write(path: &Path, content: &[u8]) -> Result<()> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}
