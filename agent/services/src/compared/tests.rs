#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::*;

fn content(path: &Path, excluded: &[&Path]) -> Content {
    let excluded = excluded.iter().map(|path| path.to_path_buf()).collect();
    scan::update(&ComparedPath { path: path.to_owned(), excluded }, &mut Files::new())
}

#[test]
fn names_and_contents_count_and_links_are_followed() {
    let directory = tempfile::tempdir().unwrap();
    let [live, archive] = ["live", "archive"].map(|name| directory.path().join(name));
    fs::create_dir_all(live.join("sub")).unwrap();
    fs::write(&archive, "one").unwrap();
    symlink(&archive, live.join("sub/cert.pem")).unwrap();
    let mut seen = vec![content(&live, &[])];
    fs::write(&archive, "two").unwrap();
    seen.push(content(&live, &[]));
    fs::rename(live.join("sub/cert.pem"), live.join("cert.pem")).unwrap();
    seen.push(content(&live, &[]));
    assert!(seen.iter().all(|found| matches!(found, Content::Hash(_))), "{seen:?}");
    assert!(seen[0] != seen[1] && seen[1] != seen[2]);

    // A copy equals a link, and nothing else counts.
    fs::remove_file(live.join("cert.pem")).unwrap();
    fs::write(live.join("cert.pem"), "two").unwrap();
    mkfifo(&live.join("fifo"), Mode::S_IRWXU).unwrap();
    for (target, name) in
        [("/dev/zero", "device"), ("/nowhere", "dangling"), (".", "circle"), ("itself", "itself")]
    {
        symlink(target, live.join(name)).unwrap();
    }
    fs::write(live.join("sub/node.cfg"), "alpha").unwrap();
    assert_eq!(content(&live, &[&live.join("sub")]), seen[2]);
    assert_ne!(content(&live, &[]), seen[2]);
    assert_eq!(content(&live.join("dangling"), &[]), Content::Absent);
}

#[test]
fn what_cannot_be_read_has_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let [fifo, large, many] = ["fifo", "large", "many"].map(|name| directory.path().join(name));
    mkfifo(&fifo, Mode::S_IRWXU).unwrap();
    fs::File::create(&large).unwrap().set_len((64 << 20) + 1).unwrap();
    fs::create_dir(&many).unwrap();
    (0..10_000).for_each(|number| fs::write(many.join(number.to_string()), "").unwrap());
    assert_matches!(content(&many, &[]), Content::Hash(_));
    fs::write(many.join("more"), "").unwrap();
    for (path, reason) in [
        (fifo, "it is neither a regular file nor a directory"),
        (large, "it has more than 64 MiB"),
        (many, "it has more than 10000 entries"),
    ] {
        assert_eq!(content(&path, &[]), Content::Unreadable(reason.to_owned()));
    }
}

#[test]
fn an_unchanged_file_is_not_read_again_but_one_with_a_restored_time_is() {
    let old = ComparedPath { path: "/etc/passwd".into(), excluded: Vec::new() };
    let mut known = Files::new();
    let first = scan::update(&old, &mut known);
    known.values_mut().for_each(|file| file.hash = [0; 32]);
    assert_ne!(scan::update(&old, &mut known), first, "the planted hash is reused");

    let file = tempfile::NamedTempFile::new().unwrap();
    let young = ComparedPath { path: file.path().to_owned(), excluded: Vec::new() };
    let mut write = |text| {
        fs::write(file.path(), text).unwrap();
        file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        scan::update(&young, &mut known)
    };
    assert_ne!(write("one"), write("two"));
}
