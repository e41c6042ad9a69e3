//! Generates keys: for a new key file, an existing one, or a rotation. It never overwrites existing keys.

use std::io;
use std::path::{Path, PathBuf};

use agent_common::KeyId;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::files;
use crate::keys::{KEY_MODE, Key, KeyError, Keys, SECRET_MIN, parse, read};
use crate::shell::shell_word;

/// The reason why no key was generated. The file is unchanged.
#[derive(Debug, Error)]
pub enum KeygenError {
    #[error("{0} already exists: `xbeat keygen --add --out {1}` adds a key to it; nothing was changed", path.display(), shell_word(path.display()))]
    Exists { path: PathBuf },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("the kernel gave no random bytes: {0}")]
    Random(#[source] getrandom::Error),
    #[error(transparent)]
    Present(#[from] KeyError),
    #[error("key {id} is in the file already: give another with --id, or leave it out")]
    IdTaken { id: u8 },
    #[error("the file has a key for every id: remove those that no node signs with")]
    Full,
}

/// Generates the text of a key file with one key.
pub fn text(id: KeyId) -> Result<Zeroizing<String>, KeygenError> {
    Ok(file_text(id, [&random_key(id)?]))
}

/// Creates a key file with one key, and its directory if needed.
pub fn create(path: &Path, id: KeyId) -> Result<(), KeygenError> {
    let text = text(id)?;
    match files::create(path, &text, KEY_MODE) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(KeygenError::Exists { path: path.to_owned() })
        }
        Err(source) => Err(KeygenError::Write { path: path.to_owned(), source }),
    }
}

/// Adds a key to a file, and returns its id. The signing key stays the same.
pub fn add(path: &Path, id: Option<KeyId>) -> Result<KeyId, KeygenError> {
    let text = read(path)?;
    let keys = parse(path, &text)?;
    let taken = |id: KeyId| keys.list.iter().any(|key| key.id == id);
    let id = match id {
        Some(id) if taken(id) => return Err(KeygenError::IdTaken { id: id.raw() }),
        Some(id) => id,
        None => (1..=255).filter_map(KeyId::new).find(|id| !taken(*id)).ok_or(KeygenError::Full)?,
    };
    let separator = if text.ends_with('\n') { "" } else { "\n" };
    let text = Zeroizing::new(format!("{}{separator}{}", *text, *entry(&random_key(id)?)));
    // The path may be a symlink, which must be preserved.
    let written = files::resolve_symlinks(path).and_then(|file| files::replace(&file, &text, KEY_MODE));
    written.map_err(|source| KeygenError::Write { path: path.to_owned(), source })?;
    Ok(id)
}

/// The three key files that lead to a new key. A node with one of them stays connected to a node with the next.
pub struct Rotation {
    pub id: KeyId,
    pub add: Zeroizing<String>,
    pub sign: Zeroizing<String>,
    pub revoke: Zeroizing<String>,
}

impl Rotation {
    /// Generates a key to replace `in_use`. Without keys in use, all three files have only the new key.
    pub fn new(in_use: Option<&Keys>) -> Result<Self, KeygenError> {
        let old = in_use.map_or(&[][..], |keys| &keys.list);
        // IDs count up and wrap, so that a recently revoked one is not reused.
        let last = in_use.map_or(0, |keys| keys.sign_with.raw());
        let mut ids = (last..=u8::MAX).chain(1..last).filter_map(KeyId::new);
        let id = ids.find(|id| old.iter().all(|key| key.id != *id)).ok_or(KeygenError::Full)?;
        let new = random_key(id)?;
        Ok(Self {
            id,
            add: file_text(in_use.map_or(id, |keys| keys.sign_with), old.iter().chain([&new])),
            sign: file_text(id, old.iter().chain([&new])),
            revoke: file_text(id, [&new]),
        })
    }
}

fn random_key(id: KeyId) -> Result<Key, KeygenError> {
    let mut secret = Zeroizing::new(vec![0; SECRET_MIN]);
    getrandom::fill(&mut secret).map_err(KeygenError::Random)?;
    Ok(Key { id, secret })
}

fn file_text<'a>(sign_with: KeyId, keys: impl IntoIterator<Item = &'a Key>) -> Zeroizing<String> {
    let comment = "# The keys of an xbeat cluster: the same file on every node, readable by its owner only.";
    let head = Zeroizing::new(format!("{comment}\nsign_with = {}\n", sign_with.raw()));
    // Growing a string in place would leave copies of secrets behind.
    keys.into_iter().fold(head, |text, key| Zeroizing::new([text.as_str(), &entry(key)].concat()))
}

fn entry(Key { id, secret }: &Key) -> Zeroizing<String> {
    let encoded = Zeroizing::new(STANDARD.encode(secret.as_slice()));
    Zeroizing::new(format!("\n[[key]]\nid = {}\nsecret = \"{}\"\n", id.raw(), *encoded))
}
