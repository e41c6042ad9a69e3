//! Reads the key file, which has the keys that verify and sign heartbeats. Secrets are wiped after reading
//! and never shown; a [`Keyring`] holds only the HMAC states derived from them.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent_common::KeyId;
use agent_common::maps::KeyState;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use thiserror::Error;
use zeroize::{Zeroize as _, Zeroizing};

use crate::reader::report::{Finding, Findings};
use crate::reader::section::Section;
use crate::reader::syntax;
use crate::shell::shell_word;
use crate::{encoding, files};

pub mod generate;

/// The output length of SHA-256 (RFC 2104, section 3).
pub const SECRET_MIN: usize = 32;
/// The block length of SHA-256.
pub const SECRET_MAX: usize = 64;
/// Mode of the key file: only its owner may read it.
pub const KEY_MODE: u32 = 0o600;
const FILE_MAX: u64 = 64 * 1024;
const KEYS_MAX: usize = 255;

/// The reason why the key file was rejected. A running agent keeps its current keys.
#[derive(Debug, Error)]
pub enum KeyError {
    #[error("cannot read the key file {}: {source}{}", path.display(), remedy(source))]
    Unreadable { path: PathBuf, source: io::Error },
    /// A directory, a device, or far too large.
    #[error("{} is not a key file", path.display())]
    NotAFile { path: PathBuf },
    #[error("{0} can be read by others (mode {1:04o}): run `chmod 600 {2}`, and replace the secrets in it if others have access to this host", path.display(), mode, shell_word(path.display()))]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{0} belongs to user {uid}: run `chown root {1}`", path.display(), shell_word(path.display()))]
    Owner { path: PathBuf, uid: u32 },
    #[error("{}", lines(path, findings))]
    Invalid {
        path: PathBuf,
        /// The findings quote no part of a secret.
        findings: Vec<Finding>,
    },
}

fn remedy(source: &io::Error) -> &'static str {
    if source.kind() == io::ErrorKind::NotFound {
        "; create one with `xbeat keygen`, and copy it to every node"
    } else {
        ""
    }
}

fn lines(path: &Path, findings: &[Finding]) -> String {
    let file = path.display().to_string();
    let lines: Vec<String> = findings.iter().map(|finding| finding.one_line(&file, "error")).collect();
    lines.join("\n")
}

pub fn load(path: &Path) -> Result<Keyring, KeyError> {
    let text = read(path)?;
    let keys = parse(path, &text)?;
    let mut states = vec![KeyState::default(); KEYS_MAX + 1];
    for key in &keys.list {
        if let Some(state) = states.get_mut(usize::from(key.id.raw())) {
            *state = KeyState::from_secret(&key.secret);
        }
    }
    Ok(Keyring { sign_with: keys.sign_with, states })
}

/// Derives a secret for `purpose` from each key, the signing key first. This is HKDF-Extract (RFC 5869) with
/// `purpose` as the salt, so the result cannot be used to sign heartbeats.
pub fn derive(path: &Path, purpose: &str) -> Result<Vec<Zeroizing<[u8; 32]>>, KeyError> {
    let Keys { sign_with, mut list } = parse(path, &read(path)?)?;
    list.sort_by_key(|key| key.id != sign_with);
    // HMAC takes a key of any length.
    let salted = Hmac::<Sha256>::new_from_slice(purpose.as_bytes()).into_iter().cycle();
    let derived = list.iter().zip(salted).map(|(key, salted)| salted.chain_update(&*key.secret).finalize());
    Ok(derived.map(|secret| Zeroizing::new(secret.into_bytes().into())).collect())
}

/// The key of the digests that nodes compare. Without it, nobody can test a guess of the compared content.
pub struct DigestKey(Hmac<Sha256>);

impl DigestKey {
    /// Derives it from the signing key in the file.
    pub fn load(path: &Path) -> Option<Self> {
        let secrets = derive(path, "xbeat digests").ok()?;
        Hmac::new_from_slice(&**secrets.first()?).ok().map(Self)
    }

    pub fn digest(&self, content: &[u8]) -> u32 {
        let [a, b, c, d, ..]: [u8; 32] = self.0.clone().chain_update(content).finalize().into_bytes().into();
        u32::from_be_bytes([a, b, c, d])
    }
}

/// Overwrites HMAC states, which are sufficient to forge heartbeats.
pub fn wipe(states: &mut [KeyState]) {
    for state in states {
        state.inner.zeroize();
        state.outer.zeroize();
        state.screen.zeroize();
        state.valid.zeroize();
    }
}

/// Validates `text` as the content of the key file at `path`.
pub fn check(path: &Path, text: &str) -> Result<(), KeyError> {
    parse(path, text).map(drop)
}

/// Reads a file with secrets. It is refused if other users can access it.
pub fn read(path: &Path) -> Result<Zeroizing<String>, KeyError> {
    let unreadable = |source| KeyError::Unreadable { path: path.to_owned(), source };
    let file = files::open_nonblocking(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > FILE_MAX {
        return Err(KeyError::NotAFile { path: path.to_owned() });
    }
    let mode = metadata.mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(KeyError::Exposed { path: path.to_owned(), mode });
    }
    let uid = metadata.uid();
    if uid != 0 && uid != nix::unistd::geteuid().as_raw() {
        return Err(KeyError::Owner { path: path.to_owned(), uid });
    }
    let bytes = read_bytes(file, metadata.len()).map_err(unreadable)?;
    Ok(Zeroizing::new(encoding::decode(&bytes)))
}

/// Reads into a preallocated buffer, because growing it would leave copies of secrets behind.
fn read_bytes(file: File, length: u64) -> io::Result<Zeroizing<Vec<u8>>> {
    let capacity = usize::try_from(length).unwrap_or(0) + 1;
    let mut bytes = Zeroizing::new(Vec::with_capacity(capacity));
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The content of a key file.
pub struct Keys {
    sign_with: KeyId,
    list: Vec<Key>,
}

impl Keys {
    /// Returns whether a node with these keys accepts what a node with those of `sender` signs.
    pub fn accepts(&self, sender: &Self) -> bool {
        sender.list.iter().any(|key| key.id == sender.sign_with && self.list.contains(key))
    }
}

#[derive(PartialEq, Eq)]
struct Key {
    id: KeyId,
    secret: Zeroizing<Vec<u8>>,
}

/// Parses the text of a key file. `path` is only used in errors.
pub fn parse(path: &Path, text: &str) -> Result<Keys, KeyError> {
    let findings = Findings::for_secret_file(text);
    let document = syntax::parse(text, &findings);
    let root = Section::new("the key file", document.get_ref(), 0..0, &["sign_with", "key"], &findings);
    let keys = keys(&root);
    match keys {
        Some(keys) if findings.has_no_errors() => Ok(keys),
        Some(_) | None => {
            Err(KeyError::Invalid { path: path.to_owned(), findings: findings.into_error_list().0 })
        }
    }
}

fn keys(root: &Section<'_>) -> Option<Keys> {
    let sections = root.tables("key", "[[key]]", &["id", "secret"], KEYS_MAX);
    if sections.is_empty() && !root.has("key") {
        root.findings.missing(0..0, "there is no [[key]]", "make a key with `xbeat keygen --add`");
    }
    let mut list: Vec<Key> = Vec::new();
    for section in &sections {
        let id = key_id(section, "id");
        let secret = secret(section);
        let (Some(id), Some(secret)) = (id, secret) else { continue };
        if list.iter().any(|key| key.id == id) {
            let message = format!("key {} is listed twice", id.raw());
            root.error(section.key_span("id"), message, "give each key its own `id`");
        }
        list.push(Key { id, secret });
    }
    let sign_with = key_id(root, "sign_with")?;
    if root.findings.has_no_errors() && !list.iter().any(|key| key.id == sign_with) {
        root.error(
            root.key_span("sign_with"),
            format!("`sign_with` names key {}, which is not in the file", sign_with.raw()),
            "write the `id` of a [[key]] below",
        );
    }
    Some(Keys { sign_with, list })
}

fn key_id(section: &Section<'_>, key: &str) -> Option<KeyId> {
    section.require(key, format!("{} lacks `{key}`", section.title()), format!("add {key} = 1"));
    let id = section.integer(key, 1..=255)?;
    u8::try_from(id.value).ok().and_then(KeyId::new)
}

fn secret(section: &Section<'_>) -> Option<Zeroizing<Vec<u8>>> {
    let help = "make a key with `xbeat keygen --add`";
    section.require("secret", "[[key]] lacks `secret`", help);
    let written = section.string("secret", "BASE64")?;
    let mut secret = Zeroizing::new(vec![0; base64::decoded_len_estimate(written.value.len())]);
    let Ok(length) = STANDARD.decode_slice(written.value, &mut secret) else {
        section.error(written.span, "`secret` in [[key]] is not base64", help);
        return None;
    };
    secret.truncate(length);
    if (SECRET_MIN..=SECRET_MAX).contains(&length) {
        return Some(secret);
    }
    let message =
        format!("`secret` in [[key]] has {length} bytes, and {SECRET_MIN} to {SECRET_MAX} are needed");
    section.error(written.span, message, help);
    None
}

/// The HMAC states derived from the secrets of a key file.
#[derive(Clone)]
pub struct Keyring {
    pub sign_with: KeyId,
    /// Indexed by key id, with 256 entries.
    pub states: Vec<KeyState>,
}

impl Drop for Keyring {
    fn drop(&mut self) {
        crate::keys::wipe(&mut self.states);
    }
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Keyring").field("sign_with", &self.sign_with).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
