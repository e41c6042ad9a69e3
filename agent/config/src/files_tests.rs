//! Tests safe file access: writability checks, bounded reads, lock files and atomic replacement.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;
use std::fs::TryLockError;
use std::os::unix::fs::symlink;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::*;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_missing_directory_is_judged_by_its_nearest_ancestor() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(unwritable_reason(&dir.path().join("a/b")), None);
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(unwritable_reason(&file.join("b")).unwrap().contains("is not a directory"));
}

#[test]
fn a_test_write_detects_a_directory_that_only_seems_writable() {
    let dir = tempfile::tempdir().unwrap();
    test_write(dir.path()).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left");
    if geteuid().is_root() {
        // Root may write there, and it is not full.
        let kernel = Path::new("/sys/kernel");
        assert_eq!(unwritable_reason(kernel), None);
        test_write(kernel).unwrap_err();
    }
}

#[test]
fn only_regular_files_are_read_and_only_up_to_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let [file, pipe, link] = ["file", "pipe", "link"].map(|name| dir.path().join(name));
    fs::write(&file, "1234").unwrap();
    // The FIFO has no writer, so a blocking open would hang.
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    symlink(&file, &link).unwrap();
    assert_eq!(read_text(&link, 4).unwrap(), "1234", "administrators link to files");
    assert!(read(&file, 3).unwrap_err().to_string().contains("more than 3 bytes"));
    assert_eq!(read_prefix(&file, 3).unwrap(), b"123");
    for other in [pipe.as_path(), dir.path(), Path::new("/dev/zero")] {
        assert!(
            read(other, 4).unwrap_err().to_string().contains("not a regular file"),
            "{}",
            other.display()
        );
    }
}

#[test]
fn the_inspected_file_is_the_one_that_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let [path, other] = ["path", "other"].map(|name| dir.path().join(name));
    fs::write(&path, "first").unwrap();
    fs::write(&other, "second").unwrap();
    let found = PathHandle::new(&path).unwrap();
    fs::rename(&other, &path).unwrap();
    let mut text = String::new();
    found.open(OpenOptions::new().read(true)).unwrap().read_to_string(&mut text).unwrap();
    assert_eq!((text.as_str(), found.is_unnamed_pipe()), ("first", false));
    let (pipe, _other_end) = io::pipe().unwrap();
    let pipe = PathHandle::new(Path::new(&format!("/proc/self/fd/{}", pipe.as_raw_fd()))).unwrap();
    assert!(pipe.is_unnamed_pipe());
}

#[test]
fn a_lock_file_is_private_to_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let [lock, victim] = ["lock", "victim"].map(|name| dir.path().join(name));
    let first = open_lock_file(&lock).unwrap();
    first.try_lock().unwrap();
    assert_eq!(mode(&lock), 0o600);
    assert_matches!(open_lock_file(&lock).unwrap().try_lock(), Err(TryLockError::WouldBlock));

    // A world-readable file of an earlier release, which another user has locked.
    set_mode(&lock, 0o644);
    open_lock_file(&lock).unwrap().try_lock().unwrap();
    assert_eq!(mode(&lock), 0o600);

    fs::write(&victim, "text").unwrap();
    fs::remove_file(&lock).unwrap();
    symlink(&victim, &lock).unwrap();
    open_lock_file(&lock).unwrap();
    assert!(!lock.is_symlink() && mode(&victim) != 0o600, "the symlink's target is unchanged");
}

#[test]
fn replacing_a_file_never_widens_its_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    for (before, wanted, after) in [
        (None, 0o600, 0o600),
        (Some(0o644), 0o600, 0o600),
        (Some(0o600), 0o644, 0o600),
        (Some(0o640), 0o644, 0o640),
    ] {
        if let Some(before) = before {
            set_mode(&file, before);
        }
        replace(&file, "text", wanted).unwrap();
        assert_eq!(mode(&file), after, "{before:?} {wanted:o}");
    }
    set_mode(&file, 0o644);
    make_private(&open(&file).unwrap()).unwrap();
    assert_eq!(mode(&file), 0o600);
}
