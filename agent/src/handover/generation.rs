//! The incarnation: a number that rises with every start of this node, and is known before the first heartbeat is sent. Peers refuse
//! a lower one. So a file that cannot be read stops the start, and nothing is guessed.
//!
//! A full disk does not stop it, nor one that turned read-only: after a power failure both servers may come back with one. The start
//! then takes a number far above the one in the file ([`unsaved`]), and the agent writes it down once that is possible.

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
/// Longest content: 20 digits and a newline.
const CONTENT_MAX: u64 = 21;

/// Why there is no incarnation. The number in the file is unchanged.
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
    #[error("the clock stands before 2020: with generation = \"time\" it must be set before the start")]
    ClockNotSet,
}

impl GenerationError {
    /// Whether the disk takes nothing now, and may do so again.
    pub fn is_of_disk(&self) -> bool {
        let Self::Write(_, error) = self else { return false };
        let errno = error.raw_os_error().map(Errno::from_raw);
        matches!(errno, Some(Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS | Errno::EIO))
    }

    /// What the system said, without the advice.
    pub fn cause(&self) -> String {
        match self {
            Self::Read(_, error) | Self::Write(_, error) => files::reason(error),
            Self::Damaged(_) | Self::ClockNotSet => self.to_string(),
        }
    }
}

/// How many bits of a number that is not saved are left to chance. With the seconds since 1970 above them, it is below 2^53, up to which
/// programs read numbers in JSON exactly.
const CHANCE_BITS: u32 = 22;
/// Milliseconds from 1970 to 2020, below which a clock is not set.
const YEAR_2020_MS: u64 = 1_577_836_800_000;

/// The incarnation of this start, which is on disk when this returns. `wall_ms`: milliseconds since 1970.
pub fn next(runtime: &RuntimeSettings, wall_ms: u64) -> Result<u64, GenerationError> {
    match runtime.generation {
        Generation::File => count_up(&runtime.state_dir),
        Generation::Time => from_time(wall_ms),
    }
}

/// Whether a start finds an incarnation. Changes nothing.
pub fn look(runtime: &RuntimeSettings, wall_ms: u64) -> Result<(), GenerationError> {
    if runtime.generation == Generation::Time {
        return from_time(wall_ms).map(drop);
    }
    can_count_up(&runtime.state_dir)
}

fn can_count_up(state_dir: &Path) -> Result<(), GenerationError> {
    let path = state_dir.join(FILE);
    after(read(&path)?, &path)?;
    let written = files::takes_files(state_dir).map_err(|error| GenerationError::Write(path, error));
    written.or_else(|error| if error.is_of_disk() { Ok(()) } else { Err(error) })
}

/// An incarnation for a start that cannot write it down, above the one in the file.
pub fn unsaved(runtime: &RuntimeSettings, wall_ms: u64) -> Result<u64, GenerationError> {
    let path = runtime.state_dir.join(FILE);
    let failed = |error: getrandom::Error| io::Error::other(error.to_string());
    let chance = getrandom::u64().map_err(|error| GenerationError::Read(path.clone(), failed(error)))?;
    above(read(&path)?, wall_ms, chance).ok_or(GenerationError::Damaged(path))
}

/// A number above `last`, and above all that were made like this in an earlier second. If the clock went back, chance still makes it
/// another one; a peer that knows a higher one says so, and the node starts over.
fn above(last: u64, wall_ms: u64, chance: u64) -> Option<u64> {
    let by_clock = (wall_ms / 1_000) << CHANCE_BITS;
    last.max(by_clock).checked_add(1 + chance % (1 << CHANCE_BITS))
}

/// The last number in the file, `None` if incarnations come from the time.
pub fn stored(runtime: &RuntimeSettings) -> Result<Option<u64>, GenerationError> {
    match runtime.generation {
        Generation::File => read(&runtime.state_dir.join(FILE)).map(Some),
        Generation::Time => Ok(None),
    }
}

/// Raises the number in the file to `incarnation`, which this node has taken while it ran, so that the next start is above it.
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

fn count_up(state_dir: &Path) -> Result<u64, GenerationError> {
    let path = state_dir.join(FILE);
    let next = after(read(&path)?, &path)?;
    write(state_dir, next)?;
    Ok(next)
}

fn after(last: u64, path: &Path) -> Result<u64, GenerationError> {
    last.checked_add(1).ok_or_else(|| GenerationError::Damaged(path.to_owned()))
}

/// The number in the file, 0 if there is none yet.
fn read(path: &Path) -> Result<u64, GenerationError> {
    let mut content = String::new();
    match File::open(path).and_then(|file| file.take(CONTENT_MAX + 1).read_to_string(&mut content)) {
        Ok(_) => (),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => content.clear(),
        Err(error) => return Err(GenerationError::Read(path.to_owned(), error)),
    }
    // The newline shows that the number is whole.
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
    use super::*;
    use std::fs;

    #[test]
    fn it_rises_with_every_start() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("new/below");
        assert_eq!(count_up(&state_dir).unwrap(), 1);
        assert_eq!(count_up(&state_dir).unwrap(), 2);
        fs::write(state_dir.join(FILE), "41\n").unwrap();
        assert_eq!(count_up(&state_dir).unwrap(), 42);
        assert_eq!(fs::read_to_string(state_dir.join(FILE)).unwrap(), "42\n");
    }

    #[test]
    fn a_number_taken_meanwhile_is_kept_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(count_up(dir.path()).unwrap(), 1);
        raise_to(dir.path(), 501).unwrap();
        raise_to(dir.path(), 7).unwrap();
        assert_eq!(count_up(dir.path()).unwrap(), 502);
        fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert!(matches!(raise_to(dir.path(), 503), Err(GenerationError::Damaged(_))));
    }

    #[test]
    fn a_leftover_of_an_interrupted_write_does_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "7\n").unwrap();
        fs::write(dir.path().join("generation.new"), "8").unwrap();
        assert_eq!(count_up(dir.path()).unwrap(), 8);
    }

    #[test]
    fn a_damaged_file_stops_the_start_and_stays() {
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
            let error = count_up(dir.path()).unwrap_err();
            assert!(matches!(error, GenerationError::Damaged(_)), "{content:?} gave {error}");
            assert!(matches!(can_count_up(dir.path()), Err(GenerationError::Damaged(_))), "{content:?}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        fs::write(&path, [0xff, 0xfe, b'\n']).unwrap();
        assert!(matches!(count_up(dir.path()), Err(GenerationError::Damaged(_))));
    }

    #[test]
    fn a_directory_that_cannot_be_made_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        let error = count_up(&file.join("state")).unwrap_err();
        assert!(error.to_string().contains("generation"), "{error}");
    }

    #[test]
    fn an_unsaved_number_is_above_the_saved_one_and_those_of_earlier_seconds() {
        let (year_2026, most) = (1_798_000_000_000, u64::MAX);
        for last in [0, 41, 1 << 40] {
            let first = above(last, year_2026, most).unwrap();
            let second = above(last, year_2026 + 1_000, 0).unwrap();
            assert!(last < first && first < second && second < 1 << 53, "{last}: {first}, {second}");
            assert!(above(first, 0, 0).unwrap() > first, "also by a clock that was never set");
            assert_ne!(above(last, 0, 0), above(last, 0, 1), "chance keeps two of one moment apart");
        }
        assert_eq!(above(u64::MAX, year_2026, 0), None);
    }

    #[test]
    fn time_needs_a_clock() {
        assert_eq!(from_time(1_800_000_000_123).unwrap(), 1_800_000_000_123);
        assert!(matches!(from_time(1_000), Err(GenerationError::ClockNotSet)));
    }
}
