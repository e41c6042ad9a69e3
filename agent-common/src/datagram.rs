//! Defines the payload in which heartbeats carry the nodes' reports. `agent_core::reports` defines its content.

/// Maximum length in bytes. A serial line has room for such a datagram in every second heartbeat.
pub const DATAGRAM_MAX: usize = 80;

/// Opaque bytes, stored inline so that the realtime thread does not allocate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Datagram {
    len: u8,
    bytes: [u8; DATAGRAM_MAX],
}

impl Datagram {
    /// Returns `None` if `content` is too long.
    pub fn new(content: &[u8]) -> Option<Self> {
        let mut bytes = [0; DATAGRAM_MAX];
        bytes.get_mut(..content.len())?.copy_from_slice(content);
        Some(Self { len: u8::try_from(content.len()).ok()?, bytes })
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..usize::from(self.len)).unwrap_or_default()
    }
}
