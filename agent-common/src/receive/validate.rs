//! Validates a received frame. The checks run in the order of [`Reject`], cheapest first, and no state
//! changes until all have passed. The XDP program runs this code on packet pointers and maps, and the socket
//! path on a slice; neither adds a check of its own.

use super::sections::{Valid, inspect};
use super::window::{precheck, precheck_own};
use crate::auth::hmac::frame_tag;
use crate::auth::screen::Head;
use crate::auth::sha256::Hasher;
use crate::format::{BODY_MIN, EXTRA_BLOCKS_MAX, MAGIC, TAG_LEN, VERSION, at};
use crate::frame::Frame;
use crate::ids::{LinkId, NodeId, NodeSet};
use crate::maps::{ClusterConfig, KeyState, PeerWindow};
use crate::reject::Reject;

/// The state that validation needs: BPF maps in the kernel, ordinary memory in userspace.
pub trait Tables {
    /// The storage for computing the HMAC.
    type Hasher: Hasher;

    fn config(&self) -> &ClusterConfig;
    fn key(&self, id: u8) -> Option<&KeyState>;
    /// Returns the node's replay window, without taking its lock.
    fn window(&self, node: NodeId) -> Option<&PeerWindow>;
    /// Returns memory for computing the HMAC.
    fn hasher(&self) -> Option<Self::Hasher>;
}

/// Validates a frame. `arrival` is the link on which it arrived, or `None` if it matches no link.
#[inline(always)]
pub fn validate<F: Frame, T: Tables>(frame: F, arrival: Option<LinkId>, tables: &T) -> Result<Valid, Reject> {
    check_length(frame)?;
    check_header(frame, tables.config())?;
    let node = check_sender(frame, tables.config())?;
    check_link(frame, arrival)?;
    let key = tables.key(frame.byte(at::KEY)).filter(|key| key.valid != 0).ok_or(Reject::Key)?;
    check_timing(frame, tables.config())?;
    let is_own = u32::from(node.raw()) == tables.config().me;
    let window = tables.window(node).ok_or(Reject::Node)?;
    if is_own {
        precheck_own(window, frame)?
    } else {
        precheck(window, frame)?
    }
    check_screen(frame, key)?;
    check_tag(frame, key, tables.hasher().ok_or(Reject::Digest)?)?;
    let valid = inspect(frame, node, tables.config().me)?;
    if is_own { Err(Reject::OwnNode) } else { Ok(valid) }
}

/// Completes the validation of a frame that [`Reject::is_outdated`]. It may come from a second host with the
/// sender's ID.
#[cfg(not(target_arch = "bpf"))]
pub fn authenticate<F: Frame>(frame: F, keys: &[KeyState]) -> Result<(), Reject> {
    check_length(frame)?;
    let key = keys.get(usize::from(frame.byte(at::KEY))).filter(|key| key.valid != 0).ok_or(Reject::Key)?;
    check_screen(frame, key)?;
    check_tag(frame, key, crate::auth::sha256::Work::default())
}

/// Checks the length: 55 + 64k bytes plus the tag, for k from 1 to 21.
#[inline(always)]
fn check_length<F: Frame>(frame: F) -> Result<(), Reject> {
    let extra_len = frame.size().wrapping_sub(BODY_MIN + TAG_LEN);
    if extra_len & 63 != 0 || extra_len / 64 > EXTRA_BLOCKS_MAX - 1 {
        return Err(Reject::Length);
    }
    Ok(())
}

/// Checks the magic, the version and the cluster id.
#[inline(always)]
fn check_header<F: Frame>(frame: F, config: &ClusterConfig) -> Result<(), Reject> {
    let word = frame.be32(0);
    if word >> 8 != MAGIC_WORD {
        return Err(Reject::Magic);
    }
    if word & 0xff != u32::from(VERSION) {
        return Err(Reject::Version);
    }
    if frame.be32(at::CLUSTER) != config.cluster || config.cluster == 0 {
        return Err(Reject::Cluster);
    }
    Ok(())
}

/// The magic as the upper three bytes of a big-endian word.
pub const MAGIC_WORD: u32 = (MAGIC[0] as u32) << 16 | (MAGIC[1] as u32) << 8 | MAGIC[2] as u32;

#[inline(always)]
fn check_sender<F: Frame>(frame: F, config: &ClusterConfig) -> Result<NodeId, Reject> {
    let node = NodeId::new(frame.byte(at::NODE)).ok_or(Reject::Node)?;
    if !NodeSet(config.nodes).contains(node) {
        return Err(Reject::Node);
    }
    Ok(node)
}

/// Checks that the frame arrived on the link for which it was signed.
#[inline(always)]
fn check_link<F: Frame>(frame: F, arrival: Option<LinkId>) -> Result<(), Reject> {
    match arrival {
        Some(link) if link.raw() == frame.byte(at::LINK) => Ok(()),
        Some(_) | None => Err(Reject::Link),
    }
}

/// Checks that the intervals are non-zero, and that the deadtime is within the cluster's limit.
#[inline(always)]
fn check_timing<F: Frame>(frame: F, config: &ClusterConfig) -> Result<(), Reject> {
    let deadtime_us = frame.be32(at::DEADTIME);
    if frame.be32(at::KEEPALIVE) == 0 || deadtime_us == 0 || deadtime_us > config.deadtime_max_us {
        return Err(Reject::Timing);
    }
    Ok(())
}

/// Checks the screen, a cheap SipHash that precedes the HMAC: first the half that stops forged frames, then
/// the half that stops reuse of a captured header.
#[inline(always)]
fn check_screen<F: Frame>(frame: F, key: &KeyState) -> Result<(), Reject> {
    let head = Head::new(key.screen, frame);
    if head.screen() != frame.be32(at::SCREEN).swap_bytes() {
        return Err(Reject::Screen);
    }
    if head.whole(frame)? != frame.be32(at::SCREEN_WHOLE).swap_bytes() {
        return Err(Reject::Screen);
    }
    Ok(())
}

/// Checks the HMAC tag in constant time.
#[inline(always)]
fn check_tag<F: Frame, H: Hasher>(frame: F, key: &KeyState, hasher: H) -> Result<(), Reject> {
    let [a, b, c, d] = frame_tag(key, frame, hasher)?;
    let at = frame.size() - TAG_LEN;
    let (Some(high), Some(low)) = (frame.find_be64(at), frame.find_be64(at + 8)) else {
        return Err(Reject::Length);
    };
    let difference =
        (high ^ (u64::from(a) << 32 | u64::from(b))) | (low ^ (u64::from(c) << 32 | u64::from(d)));
    if difference != 0 { Err(Reject::Digest) } else { Ok(()) }
}
