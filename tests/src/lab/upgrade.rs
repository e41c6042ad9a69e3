//! Provides other versions of the daemon for upgrade tests.
//!
//! One is the last release. Another is the current binary with two independent instructions of its XDP
//! program swapped. It behaves the same, but the kernel computes another tag for it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use agent_common::layout;
use anyhow::{Context as _, Result, ensure};
use memchr::memmem;
use object::elf::ELFMAG;
use object::read::elf::ElfFile64;
use object::{Architecture, Object as _, ObjectSection as _};

use super::agent::xbeat_binary;
use super::artifacts::find_artifact;

const INSTRUCTION: usize = 8;
/// The opcode `BPF_ALU64 | BPF_MOV`, with an immediate value and with a register.
const MOVES: [u8; 2] = [0xb7, 0xbf];
/// The instruction classes `BPF_JMP` and `BPF_JMP32`.
const JUMPS: [u8; 2] = [5, 6];
/// The opcode `BPF_LD | BPF_IMM | BPF_DW`: a 64-bit constant, which takes two instruction slots.
const WIDE: u8 = 0x18;

/// The commit of the last release.
const LAST_RELEASE: &str = include_str!("../../../agent/tests/releases/last");

/// Returns the binary of the last release, which `cargo xtask test` builds from the history.
pub fn last_release() -> Result<PathBuf> {
    let commit = LAST_RELEASE.get(..7).context("the last release has no commit")?;
    find_artifact(&format!("releases/{commit}/xbeat"), "cargo xtask release build")
}

pub fn copy_binary(to: &Path) -> Result<()> {
    fs::copy(xbeat_binary()?, to).context("cannot copy xbeat")?;
    Ok(())
}

/// Replaces the file with another version of the daemon, as a package manager does.
pub fn upgrade_binary(path: &Path) -> Result<()> {
    let mut bytes = fs::read(xbeat_binary()?).context("cannot read xbeat")?;
    let objects = objects(&bytes);
    ensure!(!objects.is_empty(), "there is no eBPF object in the binary");
    let mut patched = 0;
    for object in objects {
        if let Some(at) = swappable(&bytes, object) {
            let (first, second) =
                bytes.get_mut(at..at + 2 * INSTRUCTION).context("beyond the end")?.split_at_mut(INSTRUCTION);
            first.swap_with_slice(second);
            patched += 1;
        }
    }
    ensure!(patched > 0, "no two instructions of the XDP program can be swapped");
    replace_binary(path, &bytes)
}

/// Replaces the file with a version whose heartbeat maps seem to have another layout, as if a counter had
/// been added. Only the layout hash differs, by which a binary recognises its own maps.
pub fn replace_heartbeat_maps(path: &Path) -> Result<()> {
    let mut bytes = fs::read(xbeat_binary()?).context("cannot read xbeat")?;
    let number = layout::layout().to_le_bytes();
    let offsets: Vec<usize> = memmem::find_iter(&bytes, &number).collect();
    ensure!(
        !offsets.is_empty(),
        "the layout hash is not in the binary: it must be built without optimization"
    );
    for at in offsets {
        bytes[at] ^= 1;
    }
    replace_binary(path, &bytes)
}

/// Replaces a program by renaming, because a running executable cannot be written.
pub fn replace_binary(path: &Path, content: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, content).context("cannot write the new program")?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    fs::rename(&new, path).context("cannot put the new program in place")
}

/// Returns the offsets of the embedded eBPF objects.
fn objects(bytes: &[u8]) -> Vec<usize> {
    let is_ours = |at: &usize| parse(bytes, *at).is_some_and(|elf| elf.architecture() == Architecture::Bpf);
    memmem::find_iter(bytes, &ELFMAG).filter(is_ours).collect()
}

fn parse(bytes: &[u8], at: usize) -> Option<ElfFile64<'_>> {
    ElfFile64::parse(bytes.get(at..)?).ok()
}

/// Returns the offset of two adjacent moves that can be swapped: they use different registers, and no jump
/// targets the second.
fn swappable(bytes: &[u8], object: usize) -> Option<usize> {
    let (at, length) = parse(bytes, object)?.section_by_name("xdp.frags")?.file_range()?;
    let at = object + usize::try_from(at).ok()?;
    let (code, _) = bytes.get(at..at + usize::try_from(length).ok()?)?.as_chunks::<INSTRUCTION>();
    let targets: Vec<i64> = code.iter().zip(1..).filter_map(|(insn, next)| jump(insn, next)).collect();
    let index = code.windows(2).enumerate().position(|(index, pair)| {
        // The second half of a wide constant is not an instruction.
        let is_half = index.checked_sub(1).is_some_and(|before| code[before][0] == WIDE);
        !is_half && !targets.contains(&(index as i64 + 1)) && are_independent(&pair[0], &pair[1])
    })?;
    Some(at + index * INSTRUCTION)
}

/// Returns the target of a jump, or `None` for other instructions. `next` is the index of the next
/// instruction.
fn jump(insn: &[u8], next: i64) -> Option<i64> {
    let offset = i16::from_le_bytes([insn[2], insn[3]]);
    JUMPS.contains(&(insn[0] & 7)).then_some(next + i64::from(offset))
}

/// Returns whether both are moves, and neither changes a register that the other uses.
fn are_independent(one: &[u8], two: &[u8]) -> bool {
    let Some(((one_to, one_from), (two_to, two_from))) = registers(one).zip(registers(two)) else {
        return false;
    };
    one_to != two_to && one_from != Some(two_to) && two_from != Some(one_to)
}

/// Returns the destination of a move, and its source if that is a register.
fn registers(insn: &[u8]) -> Option<(u8, Option<u8>)> {
    let is_move = MOVES.contains(&insn[0]) && insn[2..4] == [0, 0];
    is_move.then(|| (insn[1] & 15, (insn[0] == MOVES[1]).then_some(insn[1] >> 4)))
}
