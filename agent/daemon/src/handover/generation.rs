//! Allocates the node's incarnation: a number that increases with every start, and must be known before the
//! first heartbeat. Peers reject a lower one, so an unreadable `generation` file aborts the start instead of
//! guessing.
//!
//! A full or read-only disk does not abort it, because after a power failure both servers may come back that
//! way. The agent then uses a number far above the stored one ([`unsaved`]), and saves it as soon as it can.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use agent_config::files;
use agent_config::hosts::replace_file;
use agent_config::settings::{Generation, RuntimeSettings};
use agent_config::shell::shell_word;
use nix::errno::Errno;
use thiserror::Error;

const FILE: &str = "generation";
/// Maximum content length: 20 digits and a newline.
const CONTENT_MAX: u64 = 21;

/// The reason why no incarnation could be allocated. The file is unchanged.
#[derive(Debug, Error)]
pub enum GenerationError {
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error(
        "{path} is damaged: it must hold one number and a newline; write one above all that were used before, \
         as `date +%s%3N > {word}` does",
        path = .0.display(), word = shell_word(.0.display())
    )]
    Damaged(PathBuf),
    #[error("cannot write the next generation to {}; make the directory writable, or set generation = \"time\" in [runtime]", .0.display())]
    Write(PathBuf, #[source] io::Error),
    #[error("the system clock is before 2020: with generation = \"time\" it must be set before the start")]
    ClockNotSet,
}

impl GenerationError {
    /// Returns whether this is a disk failure that may be temporary.
    pub fn is_disk_failure(&self) -> bool {
        let Self::Write(_, error) = self else { return false };
        let errno = error.raw_os_error().map(Errno::from_raw);
        matches!(errno, Some(Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS | Errno::EIO))
    }

    /// Returns the underlying error without the remedy.
    pub fn cause(&self) -> String {
        match self {
            Self::Read(_, error) | Self::Write(_, error) => files::error_text(error),
            Self::Damaged(_) | Self::ClockNotSet => self.to_string(),
        }
    }
}

/// Number of unsaved incarnations in one second of Unix time. They stay below 2^53, the limit for exact numbers
/// in JSON.
const PER_SECOND: u64 = 1 << 22;
/// Range of the random part while the clock orders the starts. It spans 16 ms, less than a start takes.
const JITTER: u64 = 1 << 16;
/// The start of 2020 in Unix milliseconds. A clock before that counts as not set.
const YEAR_2020_MS: u64 = 1_577_836_800_000;

/// Allocates the incarnation for this start, which is on disk when this returns. `wall_ms` is the Unix time
/// in milliseconds.
pub fn next(runtime: &RuntimeSettings, wall_ms: u64) -> Result<u64, GenerationError> {
    match runtime.generation {
        Generation::File => increment(&runtime.state_dir),
        Generation::Time => from_time(wall_ms),
    }
}

/// Checks whether a start could allocate an incarnation, without changing anything.
pub fn check(runtime: &RuntimeSettings, wall_ms: u64) -> Result<(), GenerationError> {
    if runtime.generation == Generation::Time {
        return from_time(wall_ms).map(drop);
    }
    can_increment(&runtime.state_dir)
}

fn can_increment(state_dir: &Path) -> Result<(), GenerationError> {
    let path = state_dir.join(FILE);
    after(read(&path)?, &path)?;
    let written = files::check_writable(state_dir).map_err(|error| GenerationError::Write(path, error));
    written.or_else(|error| if error.is_disk_failure() { Ok(()) } else { Err(error) })
}

/// Returns an incarnation above the stored one, for a start that cannot write the file.
pub fn unsaved(runtime: &RuntimeSettings, wall_ms: u64) -> Result<u64, GenerationError> {
    let path = runtime.state_dir.join(FILE);
    let failed = |error: getrandom::Error| io::Error::other(error.to_string());
    let random = getrandom::u64().map_err(|error| GenerationError::Read(path.clone(), failed(error)))?;
    above(read(&path)?, wall_ms, random).ok_or(GenerationError::Damaged(path))
}

/// Returns a number above `last` and above the results of earlier starts. If the clock went backwards, the
/// random part still makes it unique. A peer that knows a higher incarnation reports that, and this node then
/// picks a new one.
fn above(last: u64, wall_ms: u64, random: u64) -> Option<u64> {
    let by_clock = wall_ms / 1_000 * PER_SECOND + wall_ms % 1_000 * PER_SECOND / 1_000;
    let is_ordered_by_clock = wall_ms >= YEAR_2020_MS && by_clock > last;
    let range = if is_ordered_by_clock { JITTER } else { PER_SECOND };
    last.max(by_clock).checked_add(1 + random % range)
}

/// Returns the stored incarnation, or `None` if incarnations come from the clock.
pub fn stored(runtime: &RuntimeSettings) -> Result<Option<u64>, GenerationError> {
    match runtime.generation {
        Generation::File => read(&runtime.state_dir.join(FILE)).map(Some),
        Generation::Time => Ok(None),
    }
}

/// Raises the stored number to an `incarnation` that this node adopted at runtime, so that the next start
/// exceeds it.
pub fn raise(runtime: &RuntimeSettings, incarnation: u64) -> Result<(), GenerationError> {
    match runtime.generation {
        Generation::File => raise_to(&runtime.state_dir, incarnation),
        Generation::Time => Ok(()),
    }
}

const fn from_time(wall_ms: u64) -> Result<u64, GenerationError> {
    if wall_ms < YEAR_2020_MS { Err(GenerationError::ClockNotSet) } else { Ok(wall_ms) }
}

fn raise_to(state_dir: &Path, incarnation: u64) -> Result<(), GenerationError> {
    let path = state_dir.join(FILE);
    if read(&path)? >= incarnation {
        return Ok(());
    }
    write(state_dir, incarnation)
}

fn increment(state_dir: &Path) -> Result<u64, GenerationError> {
    let path = state_dir.join(FILE);
    let next = after(read(&path)?, &path)?;
    write(state_dir, next)?;
    Ok(next)
}

fn after(last: u64, path: &Path) -> Result<u64, GenerationError> {
    last.checked_add(1).ok_or_else(|| GenerationError::Damaged(path.to_owned()))
}

/// Returns the stored number, or 0 if the file does not exist.
fn read(path: &Path) -> Result<u64, GenerationError> {
    let mut content = String::new();
    match File::open(path).and_then(|file| file.take(CONTENT_MAX + 1).read_to_string(&mut content)) {
        Ok(_) => (),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => content.clear(),
        Err(error) => return Err(GenerationError::Read(path.to_owned(), error)),
    }
    // The newline proves that the number is complete.
    let digits = content.strip_suffix('\n').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let number = digits.and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| GenerationError::Damaged(path.to_owned()))
}

fn write(state_dir: &Path, number: u64) -> Result<(), GenerationError> {
    let failed = |error| GenerationError::Write(state_dir.join(FILE), error);
    replace_file(state_dir, FILE, &format!("{number}\n")).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use std::fs;

    #[test]
    fn incarnation_increases_with_every_start() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("new/below");
        assert_eq!(increment(&state_dir).unwrap(), 1);
        assert_eq!(increment(&state_dir).unwrap(), 2);
        fs::write(state_dir.join(FILE), "41\n").unwrap();
        assert_eq!(increment(&state_dir).unwrap(), 42);
        assert_eq!(fs::read_to_string(state_dir.join(FILE)).unwrap(), "42\n");
    }

    #[test]
    fn incarnation_adopted_at_runtime_is_stored_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(increment(dir.path()).unwrap(), 1);
        raise_to(dir.path(), 501).unwrap();
        raise_to(dir.path(), 7).unwrap();
        assert_eq!(increment(dir.path()).unwrap(), 502);
        fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert_matches!(raise_to(dir.path(), 503), Err(GenerationError::Damaged(_)));
    }

    #[test]
    fn leftover_temporary_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "7\n").unwrap();
        fs::write(dir.path().join("generation.new"), "8").unwrap();
        assert_eq!(increment(dir.path()).unwrap(), 8);
    }

    #[test]
    fn corrupt_file_aborts_the_start_and_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        for content in [
            "",
            "\n",
            "12",
            "12\n3\n",
            "-1\n",
            "1e3\n",
            "99999999999999999999999\n",
            "18446744073709551615\n",
        ] {
            fs::write(&path, content).unwrap();
            let error = increment(dir.path()).unwrap_err();
            assert_matches!(error, GenerationError::Damaged(_), "{content:?} gave {error}");
            assert_matches!(can_increment(dir.path()), Err(GenerationError::Damaged(_)), "{content:?}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        fs::write(&path, [0xff, 0xfe, b'\n']).unwrap();
        assert_matches!(increment(dir.path()), Err(GenerationError::Damaged(_)));
    }

    #[test]
    fn error_names_the_directory_that_cannot_be_created() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        let error = increment(&file.join("state")).unwrap_err();
        assert!(error.to_string().contains("generation"), "{error}");
    }

    #[test]
    fn unsaved_incarnation_exceeds_all_earlier_ones() {
        let (year_2026, most) = (1_798_000_000_000, u64::MAX);
        for last in [0, 41, 1 << 40] {
            let first = above(last, year_2026, most).unwrap();
            let second = above(last, year_2026 + 20, 0).unwrap();
            assert!(last < first && first < second && second < 1 << 53, "{last}: {first}, {second}");
            assert!(above(first, 0, 0).unwrap() > first, "also by a clock that was never set");
            assert_ne!(
                above(last, 0, 0),
                above(last, 0, 1),
                "the random bits keep simultaneous numbers apart"
            );
        }
        assert_eq!(above(u64::MAX, year_2026, 0), None);
    }

    #[test]
    fn time_based_incarnation_fails_if_the_clock_is_not_set() {
        assert_eq!(from_time(1_800_000_000_123).unwrap(), 1_800_000_000_123);
        assert_matches!(from_time(1_000), Err(GenerationError::ClockNotSet));
    }
}
