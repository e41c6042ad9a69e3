//! Tests of the key file: which files are accepted, the errors for the others, and that no message reveals a
//! secret.

use std::assert_matches;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use super::*;
use crate::keys::generate::{KeygenError, add, create};

struct KeyFile {
    _dir: tempfile::TempDir,
    path: PathBuf,
}

fn key_file() -> KeyFile {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    KeyFile { _dir: dir, path }
}

fn key_file_with(text: &str) -> KeyFile {
    let file = key_file();
    fs::write(&file.path, text).unwrap();
    fs::set_permissions(&file.path, Permissions::from_mode(0o600)).unwrap();
    file
}

fn id(raw: u8) -> KeyId {
    KeyId::new(raw).unwrap()
}

fn base64(length: usize) -> String {
    STANDARD.encode(vec![0x5a; length])
}

fn findings(text: &str) -> Vec<Finding> {
    match load(&key_file_with(text).path) {
        Err(KeyError::Invalid { findings, .. }) => findings,
        other => panic!("not refused for its content: {other:?}"),
    }
}

#[test]
fn a_generated_file_is_read() {
    let KeyFile { path, .. } = &key_file();
    create(path, id(7)).unwrap();
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o7777, 0o600);
    let ring = load(path).unwrap();
    assert_eq!(ring.sign_with, id(7));
    assert_eq!(ring.states.len(), 256);
    let valid: Vec<usize> = (0..256).filter(|index| ring.states[*index].valid == 1).collect();
    assert_eq!(valid, [7]);
}

#[test]
fn two_keys_differ() {
    let one = key_file();
    let two = key_file();
    create(&one.path, id(1)).unwrap();
    create(&two.path, id(1)).unwrap();
    assert_ne!(fs::read_to_string(&one.path).unwrap(), fs::read_to_string(&two.path).unwrap());
}

#[test]
fn keygen_overwrites_nothing() {
    let KeyFile { path, .. } = &key_file_with("precious");
    assert_matches!(create(path, id(1)), Err(KeygenError::Exists { .. }));
    assert_eq!(fs::read_to_string(path).unwrap(), "precious");
    assert_matches!(add(path, None), Err(KeygenError::Present(_)));
    assert_eq!(fs::read_to_string(path).unwrap(), "precious");
}

#[test]
fn keygen_makes_the_directory() {
    let KeyFile { path, .. } = &key_file();
    let path = path.parent().unwrap().join("etc/xbeat/keys.toml");
    create(&path, id(1)).unwrap();
    load(&path).unwrap();
}

#[test]
fn adding_a_key_keeps_the_signing_key() {
    let KeyFile { path, .. } = &key_file();
    create(path, id(2)).unwrap();
    let before = load(path).unwrap();
    assert_eq!(add(path, None).unwrap(), id(1));
    assert_eq!(add(path, None).unwrap(), id(3));
    assert_eq!(add(path, Some(id(9))).unwrap(), id(9));
    assert_matches!(add(path, Some(id(9))), Err(KeygenError::IdTaken { id: 9 }));
    let after = load(path).unwrap();
    assert_eq!(after.sign_with, id(2));
    assert_eq!(after.states[2].inner, before.states[2].inner);
    assert_eq!(after.states.iter().filter(|state| state.valid == 1).count(), 4);
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o7777, 0o600);

    let link = path.parent().unwrap().join("link.toml");
    symlink(path, &link).unwrap();
    assert_eq!(add(&link, None).unwrap(), id(4));
    assert!(link.is_symlink(), "it still leads to the file");
    assert_eq!(load(path).unwrap().states.iter().filter(|state| state.valid == 1).count(), 5);
}

#[test]
fn a_file_that_others_can_read_is_refused() {
    let KeyFile { path, .. } = &key_file();
    create(path, id(1)).unwrap();
    for mode in [0o640, 0o604, 0o660, 0o602, 0o601] {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let error = load(path).unwrap_err();
        assert_matches!(error, KeyError::Exposed { .. }, "{mode:o}: {error}");
        assert!(error.to_string().contains("chmod 600"), "{error}");
    }
    fs::set_permissions(path, Permissions::from_mode(0o400)).unwrap();
    assert!(load(path).is_ok());
}

#[test]
fn special_files_are_refused_without_blocking() {
    let dir = tempfile::tempdir().unwrap();
    assert_matches!(load(dir.path()), Err(KeyError::NotAFile { .. }));
    let pipe = dir.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRUSR | nix::sys::stat::Mode::S_IWUSR).unwrap();
    assert_matches!(load(&pipe), Err(KeyError::NotAFile { .. }));
    let error = load(&dir.path().join("none")).unwrap_err();
    assert!(error.to_string().contains("xbeat keygen"), "{error}");
}

#[test]
fn all_errors_in_a_file_are_reported() {
    let text = format!(
        "sign_with = 300\n[[key]]\nid = 1\nsecret = \"{}\"\n[[key]]\nid = 0\nsecret = \"{}\"\n\
         [[key]]\nid = 2\nsecret = \"no base64!\"\nsercet = 1\n",
        base64(31),
        base64(65)
    );
    let lines: Vec<usize> = findings(&text).iter().map(|finding| finding.line).collect();
    assert_eq!(lines, [1, 4, 6, 7, 10, 11]);
}

#[test]
fn contradictions_are_refused() {
    let key = |id: u8| format!("[[key]]\nid = {id}\nsecret = \"{}\"\n", base64(32));
    assert!(load(&key_file_with(&format!("sign_with = 1\n{}", key(1))).path).is_ok());
    for (text, expected) in [
        (format!("sign_with = 2\n{}", key(1)), "names key 2"),
        (format!("sign_with = 1\n{}{}", key(1), key(1)), "twice"),
        (key(1), "lacks `sign_with`"),
        ("sign_with = 1\n".to_owned(), "no [[key]]"),
        ("sign_with = 1\nkey = 3\n".to_owned(), "list of tables"),
    ] {
        let found = findings(&text);
        assert!(found.iter().any(|finding| finding.message.contains(expected)), "{text}: {found:?}");
    }
}

#[test]
fn no_message_shows_a_secret() {
    let secret = "Sup3rSecretSup3rSecretSup3rSecret";
    for text in [
        format!("sign_with = 1\n[[key]]\nid = 1\nsecret = \"{secret}\"\n"),
        format!("sign_with = 1\n[[key]]\nid = 1\nsecret = {secret}\n"),
        format!("sign_with = 1\n[[key]]\nid = 1\nsecret = \"{secret}\n"),
        format!("sign_with = 1\n[[key]]\nid = \"{secret}\"\nsecret = [\"{secret}\"]\n"),
        format!("sign_with = \"{secret}\"\n"),
        format!("{secret} = 1\n"),
        format!("sign_with = 1\n[[key]]\nid = 1\n{secret} = 1\n"),
        format!("sign_with = 1\n[[key]]\nid = 1\n\"{secret}\" = 1\n"),
    ] {
        let error = load(&key_file_with(&text).path).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("Sup3r"), "{error:?}");
    }
    let KeyFile { path, .. } = &key_file();
    create(path, id(1)).unwrap();
    let ring = load(path).unwrap();
    assert!(!format!("{ring:?}").contains(&format!("{}", ring.states[1].inner[0])));
}

#[test]
fn hmac_states_are_zeroized() {
    let mut states = [KeyState::from_secret(&[7; SECRET_MIN]), KeyState::default()];
    wipe(&mut states);
    for state in states {
        assert_eq!((state.inner, state.outer, state.screen, state.valid), ([0; 8], [0; 8], [0; 2], 0));
    }
}

#[test]
fn a_rotation_takes_the_next_free_id() {
    let all: Vec<u8> = (1..=255).collect();
    for (ids, expected) in [(&[7][..], Some(8)), (&[7, 8], Some(9)), (&[255, 1], Some(2)), (&all, None)] {
        let entries = ids.iter().map(|id| format!("[[key]]\nid = {id}\nsecret = \"{}\"\n", base64(32)));
        let text = format!("sign_with = {}\n{}", ids[0], entries.collect::<String>());
        let keys = super::parse("keys.toml".as_ref(), &text).unwrap();
        let rotation = super::generate::Rotation::new(Some(&keys));
        assert_eq!(rotation.ok().map(|rotation| rotation.id.raw()), expected);
    }
}
