//! Selects the heartbeats in which a node sends its reports, facts and watermarks.

use std::collections::BTreeSet;

use agent_common::wire::{Names, TAG_LEN, decode};
use anyhow::{Result, anyhow, ensure};

use super::text::{hex, lines};
use crate::lab::capture::Captured;
use crate::lab::frame::payload;

/// Returns one heartbeat for each different datagram of a node, in hex, and in the order in which they were sent.
pub(super) fn datagrams(heartbeats: &[Captured]) -> Result<String> {
    // A datagram does not depend on the names.
    let names = Names::new("", []);
    let mut seen = BTreeSet::new();
    let mut frames = Vec::new();
    for bytes in heartbeats.iter().filter_map(|frame| payload(&frame.bytes)) {
        let beat = decode(&bytes[..bytes.len() - TAG_LEN], &names).map_err(|error| anyhow!("{error:?}"))?;
        if beat.datagram.is_some_and(|datagram| seen.insert(datagram.as_bytes().to_vec())) {
            frames.push(hex(bytes));
        }
    }
    ensure!(!frames.is_empty(), "no datagram was sent");
    Ok(lines(frames))
}
