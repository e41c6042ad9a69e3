//! Encodes, signs and sends this node's heartbeat. It is encoded once, and signed again for each further link.

use agent_common::ids::MAX_LINKS;
use agent_common::maps::KeyState;
use agent_common::wire::{FRAME_MAX, Names, encode, resign};
use agent_common::{Beat, KeyId, LinkSet};
use agent_config::keys::Keyring;
use agent_config::settings::LinkSettings;

use crate::channels::stats::Stats;
use crate::heartbeat::net::sockets::LinkSockets;
use crate::heartbeat::serial::SerialLinks;

pub struct HeartbeatSender {
    names: Names,
    key_id: KeyId,
    key: KeyState,
    /// By link id.
    keepalives_us: [u32; MAX_LINKS],
    frame: Box<[u8; FRAME_MAX]>,
}

impl HeartbeatSender {
    pub fn new(names: Names, links: &[LinkSettings], keyring: &Keyring) -> Self {
        let key = signing_key(keyring);
        let mut keepalives_us = [u32::MAX; MAX_LINKS];
        for link in links {
            if let Some(keepalive) = keepalives_us.get_mut(link.id.index()) {
                *keepalive = u32::try_from(link.keepalive.as_micros()).unwrap_or(u32::MAX);
            }
        }
        Self { names, key_id: keyring.sign_with, key, keepalives_us, frame: Box::new([0; FRAME_MAX]) }
    }

    pub const fn names(&self) -> &Names {
        &self.names
    }

    pub fn set_keys(&mut self, keyring: &Keyring) {
        self.key_id = keyring.sign_with;
        self.key = signing_key(keyring);
    }

    /// Sends `beat` on `links`. Returns those on which nothing could be sent, for example because the
    /// interface is absent.
    pub fn send(
        &mut self,
        beat: &Beat,
        links: LinkSet,
        sockets: &mut LinkSockets,
        mut serial: Option<&mut SerialLinks>,
        stats: &Stats,
    ) -> LinkSet {
        let mut length = None;
        let mut failed = LinkSet::EMPTY;
        for link in links.iter() {
            let keepalive_us = self.keepalives_us.get(link.index()).copied().unwrap_or(u32::MAX);
            let length = match length {
                Some(length) => {
                    resign(&mut self.frame, length, link, keepalive_us, &self.key);
                    length
                }
                None => {
                    let (id, key) = (self.key_id, &self.key);
                    let encoded = encode(beat, link, keepalive_us, &self.names, id, key, &mut self.frame);
                    *length.insert(encoded)
                }
            };
            let frame = self.frame.get(..length).unwrap_or(&[]);
            let is_sent = match serial.as_deref_mut().filter(|serial| serial.has(link)) {
                Some(serial) => serial.send(link, frame, stats),
                None => sockets.send(link, frame, stats),
            };
            if !is_sent {
                failed.insert(link);
            }
        }
        failed
    }
}

impl Drop for HeartbeatSender {
    fn drop(&mut self) {
        agent_config::keys::wipe(std::slice::from_mut(&mut self.key));
    }
}

/// Returns the signing key. `agent_config::keys` guarantees that it exists.
fn signing_key(keyring: &Keyring) -> KeyState {
    keyring.states.get(usize::from(keyring.sign_with.raw())).copied().unwrap_or_default()
}
