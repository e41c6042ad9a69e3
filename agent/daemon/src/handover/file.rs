//! Writes, validates and consumes the handover file in the state directory. The file is replaced atomically,
//! and can be used once, within the same boot.
//!
//! It is not synced to disk, so that a slow disk does not lengthen the pause. The page cache is enough,
//! because only this boot reads it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use agent_config::files;
use agent_config::settings::Settings;
use agent_config::voters;
use agent_core::LocalServicesState;
use agent_core::config::PairMode;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;

use crate::handover::config_snapshot::ConfigSnapshot;
use crate::handover::prepared::Prepared;
use crate::handover::{FORMAT, Handover, OLDEST_FORMAT, config_changes, generation};

const FILE: &str = "carried";
const TEMPORARY: &str = "carried.new";
const MARK: &str = "carried.taken";
/// Maximum file size. A state with every list at its limit is far smaller.
const FILE_MAX: u64 = 16 * 1024 * 1024;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The reason why a starting process does not resume from the handover state.
#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    #[error("no process has handed its state over")]
    Nothing,
    #[error("{} cannot be read: {error}", .0.display(), error = .1)]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{} is damaged", .0.display())]
    Damaged(PathBuf),
    #[error("it was written by another version of xbeat, in format {0} and not {FORMAT}")]
    Format(u32),
    #[error("the machine was booted since it was written")]
    Boot,
    /// Another process has consumed the state, or has started without it.
    #[error("heartbeats have been sent since it was written")]
    Stale,
    #[error("the gate's pinned maps in bpffs are gone, or have another layout")]
    Maps,
    #[error("the configuration has changed too much: {0}")]
    Changed(String),
    #[error("{} cannot be marked as taken: {error}", .0.display(), error = .1)]
    Mark(PathBuf, #[source] io::Error),
}

/// Identifies the latest consumed state, or the latest start without one. States up to this point are stale.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ConsumedMarker {
    boot: String,
    incarnation: u64,
    seq: u64,
}

/// Returns the kernel's boot id, or an empty string if it is unavailable.
pub fn boot_id() -> String {
    fs::read_to_string(BOOT_ID).map_or_default(|text| text.trim().to_owned())
}

/// Writes the state. If this fails, an older file is still not used, because heartbeats were sent after it.
pub fn store(state_dir: &Path, handover: &Handover) -> io::Result<()> {
    if handover.boot.is_empty() {
        return Err(io::Error::other("cannot read the kernel's boot id"));
    }
    let written = serde_json::to_string(handover)
        .map_err(io::Error::other)
        .and_then(|content| write(state_dir, FILE, &with_checksum(&content)));
    let path = state_dir.join(FILE);
    written.map_err(|error| {
        io::Error::new(error.kind(), format!("{} cannot be written: {error}", path.display()))
    })
}

/// Deletes the file after an aborted handover.
pub fn discard(state_dir: &Path) {
    // A leftover file is harmless: the next heartbeat makes it stale.
    let _ = fs::remove_file(state_dir.join(FILE));
}

/// Reads and validates the handover state without consuming it. `gate` is the layout hash of the gate's
/// pinned maps, if they exist.
pub fn peek(settings: &Settings, gate: Option<u64>) -> Result<Handover, ResumeError> {
    let handover = read(&settings.runtime.state_dir.join(FILE))?;
    validate(&handover, settings, gate)?;
    Ok(handover)
}

/// Reads, validates and consumes the handover state, so that no other process can use it.
pub fn take(settings: &Settings, gate: Option<u64>) -> Result<Handover, ResumeError> {
    let state_dir = &settings.runtime.state_dir;
    let path = state_dir.join(FILE);
    let taken = peek(settings, gate).and_then(|handover| {
        let mark = ConsumedMarker {
            boot: handover.boot.clone(),
            incarnation: handover.state.incarnation,
            seq: handover.state.seq,
        };
        let failed = |error| ResumeError::Mark(state_dir.join(MARK), error);
        write_mark(state_dir, &mark).map_err(failed)?;
        Ok(handover)
    });
    // The marker makes the file harmless, but a directory in which deletion fails cannot be trusted.
    let removed = files::remove(&path).map_err(|error| ResumeError::Mark(path, error));
    taken.and_then(|handover| removed.map(|()| handover))
}

/// Returns whether there is a handover file that a later process in this boot might use.
pub fn exists(state_dir: &Path) -> bool {
    read(&state_dir.join(FILE)).is_ok_and(|handover| handover.boot == boot_id())
}

/// Records a start without handover state, which makes all earlier states stale. This fails only where
/// writing a state would fail too.
pub fn mark_fresh_start(state_dir: &Path, incarnation: u64) {
    let mark = ConsumedMarker { boot: boot_id(), incarnation, seq: 0 };
    if let Err(error) = write_mark(state_dir, &mark) {
        tracing::debug!("{}: {error}", state_dir.join(MARK).display());
    }
}

fn validate(handover: &Handover, settings: &Settings, gate: Option<u64>) -> Result<(), ResumeError> {
    let state_dir = &settings.runtime.state_dir;
    if handover.boot != boot_id() {
        return Err(ResumeError::Boot);
    }
    let newest = (handover.state.incarnation, handover.state.seq);
    let is_consumed = read_mark(state_dir)
        .is_some_and(|mark| mark.boot == handover.boot && (mark.incarnation, mark.seq) >= newest);
    // A read error is reported later, when the next incarnation is needed.
    let stored = generation::stored(&settings.runtime).ok().flatten();
    if is_consumed || stored.is_some_and(|stored| stored > handover.state.incarnation) {
        return Err(ResumeError::Stale);
    }
    if handover.gate.is_some() && handover.gate != gate {
        return Err(ResumeError::Maps);
    }
    // The configuration may have changed since the previous process compared it.
    let now = ConfigSnapshot::from_settings(&handover.with_group_ids(settings));
    let was = handover.config.clone().allow_renames(&now, voters::load(state_dir).as_ref());
    let was = was.allow_third_node(&now, handover.state.membership.pair == PairMode::Yes);
    let was = was.allow_initdead(&now, Prepared::load(settings).unwrap_or_default().initdead());
    let refused = config_changes::incompatibilities(&was, &now, |index| may_run_exclusive(handover, index));
    if refused.is_empty() { Ok(()) } else { Err(ResumeError::Changed(refused.join("; "))) }
}

/// Returns whether exclusive services of the group with this index may be running on this node.
fn may_run_exclusive(handover: &Handover, index: usize) -> bool {
    let state = handover.state.groups.get(index).map(|group| group.services.state);
    let is_exclusive = handover.config.groups.get(index).is_some_and(|group| group.exclusive);
    is_exclusive && state != Some(LocalServicesState::Stopped)
}

fn read(path: &Path) -> Result<Handover, ResumeError> {
    let damaged = || ResumeError::Damaged(path.to_owned());
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(FILE_MAX).read_to_string(&mut text)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ResumeError::Nothing),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(damaged()),
        Err(error) => return Err(ResumeError::Unreadable(path.to_owned(), error)),
    }
    let content = verify_checksum(&text).ok_or_else(damaged)?;
    #[derive(Deserialize)]
    struct Head {
        format: u32,
    }
    let head: Head = serde_json::from_str(content).map_err(|_| damaged())?;
    if !(OLDEST_FORMAT..=FORMAT).contains(&head.format) {
        return Err(ResumeError::Format(head.format));
    }
    serde_json::from_str(content).map_err(|_| damaged())
}

/// Prefixes the content with its SHA-256 digest, which detects a truncated or damaged file.
fn with_checksum(content: &str) -> String {
    format!("{}\n{content}\n", digest(content))
}

fn verify_checksum(text: &str) -> Option<&str> {
    let (checksum, content) = text.strip_suffix('\n')?.split_once('\n')?;
    (checksum == digest(content)).then_some(content)
}

fn digest(content: &str) -> String {
    hex::encode(sha2::Sha256::digest(content))
}

fn read_mark(state_dir: &Path) -> Option<ConsumedMarker> {
    let text = fs::read_to_string(state_dir.join(MARK)).ok()?;
    serde_json::from_str(&text).ok()
}

fn write_mark(state_dir: &Path, mark: &ConsumedMarker) -> io::Result<()> {
    let content = serde_json::to_string(mark).map_err(io::Error::other)?;
    write(state_dir, MARK, &content)
}

fn write(state_dir: &Path, name: &str, content: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(state_dir)?;
    let temporary = state_dir.join(TEMPORARY);
    files::remove(&temporary)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    if let Err(error) = file.write_all(content.as_bytes()) {
        // On a full disk, the partial file would take the space that the state files need.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    drop(file);
    fs::rename(&temporary, state_dir.join(name))
}
