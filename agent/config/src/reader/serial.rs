//! Parses `[[link]]` of type `serial`: each node's devices, and the heartbeat rate that the lines can carry.
//! A slow line gets its own, longer interval.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use agent_common::maps::KeyState;
use agent_common::wire::{FRAME_MAX, Names, encode};
use agent_common::{
    Ack, Beat, Claim, ClaimNodes, ConfigDigest, Echo, GroupId, KeyId, LinkId, NodeId, NodeSet,
};
use agent_core::config::Timing;

use crate::reader::cluster::{NOT_ON_LINK, Nodes};
use crate::reader::report::Findings;
use crate::reader::section::{At, Section};
use crate::settings::{BITS_PER_BYTE, LINES_MAX, LinkSettings, Medium, SerialLink, line_length};
use crate::value::show_duration as show;

const BAUDS: [u32; 7] = [9_600, 19_200, 38_400, 57_600, 115_200, 230_400, 460_800];
const BAUD: u32 = 19_200;
const HOPFUDGE: u8 = 1;

pub(super) fn serial(
    id: LinkId,
    section: &Section<'_>,
    nodes: &Nodes,
    keepalive: Duration,
) -> Option<LinkSettings> {
    let baud = baud(section);
    let rtscts = section.boolean("rtscts").is_some_and(|at| at.value);
    let hopfudge = section.integer("hopfudge", 0..=255);
    let hopfudge = hopfudge.and_then(|at| u8::try_from(at.value).ok()).unwrap_or(HOPFUDGE);
    let devices = devices(section, nodes)?;
    check_cabling(&devices, section);
    Some(LinkSettings {
        id,
        keepalive,
        medium: Medium::Serial(SerialLink { devices, baud, rtscts, hopfudge }),
    })
}

fn baud(section: &Section<'_>) -> u32 {
    let Some(written) = section.integer("baud", 1..=u64::from(u32::MAX)) else { return BAUD };
    let known = BAUDS.iter().copied().find(|baud| u64::from(*baud) == written.value);
    known.unwrap_or_else(|| {
        let rates: Vec<String> = BAUDS.iter().map(u32::to_string).collect();
        let message = format!("`baud` in [[link]] is {}", written.value);
        section.error(written.span, message, format!("write one of {}", rates.join(", ")));
        BAUD
    })
}

/// Parses the devices, indexed by node id.
fn devices(section: &Section<'_>, nodes: &Nodes) -> Option<Vec<Vec<PathBuf>>> {
    if section.has("device") && section.has("devices") {
        section.error(
            section.key_span("devices"),
            "a link has `device` or `devices`, not both",
            "write `device` where all nodes have the same, `devices` where they differ",
        );
        return None;
    }
    if !section.has("device") {
        let help =
            "add device = \"/dev/ttyS0\", or devices = { alpha = \"/dev/ttyS0\", beta = \"/dev/ttyUSB0\" }";
        section.require("devices", "a link of type \"serial\" lacks `device`", help);
        return devices_per_node(section, nodes);
    }
    let same = list(section, "device")?;
    Some(nodes.by_id(|_| same.clone()))
}

fn devices_per_node(section: &Section<'_>, nodes: &Nodes) -> Option<Vec<Vec<PathBuf>>> {
    let map =
        section.map("devices", "{ alpha = \"/dev/ttyS0\", beta = [\"/dev/ttyS0\", \"/dev/ttyS1\"] }")?;
    let mut devices: Vec<Vec<PathBuf>> = nodes.by_id(|_| Vec::new());
    for (node, name) in nodes.in_table(section, "devices", &map, "/dev/ttyS0") {
        if let (Some(list), Some(slot)) = (list(&map, name), devices.get_mut(node.index())) {
            *slot = list;
        }
    }
    Some(devices)
}

/// Parses the devices of one node.
fn list(section: &Section<'_>, key: &str) -> Option<Vec<PathBuf>> {
    let written = section.string_or_list(key, "\"/dev/ttyS0\"")?;
    if let [At { value: NOT_ON_LINK, .. }] = written.value.as_slice() {
        return Some(Vec::new());
    }
    let mut devices: Vec<PathBuf> = Vec::new();
    for device in written.value {
        let path = PathBuf::from(device.value);
        if !path.is_absolute() {
            let message = format!("`{}` is not the absolute path of a device", device.value);
            section.error(device.span, message, "write it as \"/dev/ttyS0\"; by-id links are fine");
        } else if devices.contains(&path) {
            let message = format!("{} is listed twice", device.value);
            section.error(device.span, message, "a line has a device of its own");
        } else {
            devices.push(path);
        }
    }
    if devices.len() > LINES_MAX {
        let message = format!("there are {} devices, and at most {LINES_MAX} are possible", devices.len());
        section.error(written.span, message, format!("leave at most {LINES_MAX}"));
        devices.truncate(LINES_MAX);
    }
    Some(devices)
}

/// Checks that the lines can connect the nodes: a cable connects two, and the minimum is a chain.
fn check_cabling(devices: &[Vec<PathBuf>], section: &Section<'_>) {
    if !section.findings.has_no_errors() {
        return;
    }
    let span = section.key_span(if section.has("device") { "device" } else { "devices" });
    let on_link = devices.iter().filter(|lines| !lines.is_empty()).count();
    let lines: usize = devices.iter().map(Vec::len).sum();
    if on_link < 2 {
        section.error(span, "this link connects no nodes", "give two nodes a device, or remove the link");
    } else if lines < 2 * (on_link - 1) {
        let message = format!(
            "{on_link} nodes with {lines} lines cannot be joined: a cable joins two, and a chain of {on_link} takes {}",
            2 * (on_link - 1)
        );
        let help = "give each node two devices, as in device = [\"/dev/ttyS0\", \"/dev/ttyS1\"], for a ring; or one link for each cable";
        section.error(span, message, help);
    }
}

/// Checks that no device is in two links, and that no node has too many lines.
pub(super) fn check_distinct(
    earlier: &[At<LinkSettings>],
    link: &SerialLink,
    span: &Range<usize>,
    findings: &Findings<'_>,
) {
    let others = || earlier.iter().filter_map(|link| Some((link.value.id, link.value.serial()?)));
    for (id, other) in others() {
        let both = link.devices.iter().zip(&other.devices);
        let mut shared = both.flat_map(|(here, there)| here.iter().filter(|device| there.contains(device)));
        if let Some(device) = shared.next() {
            let message = format!("this link and link {} both use {}", id.raw() + 1, device.display());
            findings.error(span.clone(), message, "give it another device");
        }
    }
    for (index, here) in link.devices.iter().enumerate() {
        let before = others().filter_map(|(_, other)| other.devices.get(index));
        let lines = here.len() + before.map(Vec::len).sum::<usize>();
        if lines > LINES_MAX && here.len() <= LINES_MAX {
            let message =
                format!("node {} has {lines} serial lines, and at most {LINES_MAX} are possible", index + 1);
            findings.error(span.clone(), message, "remove one");
        }
    }
}

/// The parameters that determine the size of heartbeats.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) nodes: usize,
    pub(super) groups: usize,
    /// Number of groups with exclusive services.
    pub(super) exclusive: usize,
    /// Whether heartbeats carry the set of voters.
    pub(super) has_voters: bool,
    pub(super) timing: Timing,
}

/// Sets the interval of each serial link to what its lines can carry, and reports lines that are too slow.
pub(super) fn set_intervals(
    links: &mut [At<LinkSettings>],
    nodes: &Nodes,
    load: Load,
    findings: &Findings<'_>,
) {
    for link in links.iter_mut() {
        let Medium::Serial(serial) = &link.value.medium else { continue };
        link.value.keepalive = interval(load, serial, serial.baud);
        let Timing { deadtime, .. } = load.timing;
        if link.value.keepalive * 2 > deadtime {
            let message = format!(
                "at {} baud this link carries a heartbeat every {}: with a deadtime of {} it alone cannot keep a node alive",
                serial.baud,
                show(link.value.keepalive),
                show(deadtime)
            );
            let faster = BAUDS.iter().find(|baud| interval(load, serial, **baud) * 3 <= deadtime);
            let faster = faster.map_or_default(|baud| format!(", or baud = {baud} if the ports support it"));
            let help = format!("write deadtime = \"{}\" or more{faster}", show(link.value.keepalive * 3));
            findings.warn(link.span.clone(), message, help);
        }
    }
    if findings.has_no_errors() {
        check_pairs(links, nodes, load.timing.deadtime, findings);
    }
}

/// Reports two nodes that share only slow lines, and would declare each other dead.
fn check_pairs(links: &[At<LinkSettings>], nodes: &Nodes, deadtime: Duration, findings: &Findings<'_>) {
    for [(one, name), (two, other)] in nodes.pairs() {
        let shared = links.iter().filter(|link| link.value.reaches(one) && link.value.reaches(two));
        let Some(fastest) = shared.min_by_key(|link| link.value.keepalive) else { continue };
        let every = fastest.value.keepalive;
        if fastest.value.serial().is_some() && deadtime <= every * 2 {
            let message = format!(
                "`{name}` and `{other}` exchange heartbeats every {} at best, over this link: with a deadtime of {} one lost \
                 heartbeat would cause a failover",
                show(every),
                show(deadtime)
            );
            let help =
                format!("write deadtime = \"{}\" or more, or give them a faster link", show(every * 3));
            findings.error(fastest.span.clone(), message, help);
            return;
        }
    }
}

/// Returns the interval at which each node can send, in whole milliseconds and at least the keepalive. The
/// heartbeats of all nodes but one pass a line in each direction, and a fifth of the bandwidth stays free.
fn interval(load: Load, link: &SerialLink, baud: u32) -> Duration {
    let on_link = link.devices.iter().filter(|lines| !lines.is_empty()).count();
    let origins = on_link.saturating_sub(1).max(1) as u64;
    let bits = line_length(max_heartbeat_len(load)) as u64 * BITS_PER_BYTE;
    // bits x origins x 5 / 4 / baud, in milliseconds.
    let ms = (bits * origins * 5 * 1_000).div_ceil(4 * u64::from(baud));
    Duration::from_millis(ms).max(load.timing.keepalive)
}

/// Returns the size in bytes of the largest heartbeat that this cluster sends.
fn max_heartbeat_len(load: Load) -> usize {
    let (Some(me), Some(link), Some(key)) = (NodeId::new(0), LinkId::new(0), KeyId::new(1)) else {
        return FRAME_MAX;
    };
    let mut beat = Beat { has_claims: load.groups > 0, dead_nodes: Some(NodeSet::EMPTY), ..Beat::empty(me) };
    if load.has_voters {
        beat.voter_config.voters.insert(me);
    }
    let peers = || NodeId::all().take(load.nodes).filter(|node| *node != me);
    for peer in peers() {
        beat.acked.insert(peer);
        if let Some(ack) = beat.acks.get_mut(peer.index()) {
            *ack = Ack { incarnation: 1, seq: 1, votes_version: 1 };
        }
    }
    for (claim, _) in beat.claims.iter_mut().zip(GroupId::all()).take(load.groups) {
        *claim = Claim { epoch: 1, ..Claim::NONE };
    }
    let named = ClaimNodes::Writers(NodeSet::from_iter([me]));
    beat.claims.iter_mut().take(load.exclusive).for_each(|claim| claim.nodes = named);
    beat.config = Some(ConfigDigest::from_hash(0));
    beat.echo = Some(Echo { link, nodes: beat.acked, delay_ns: [0; agent_common::ids::MAX_NODES] });
    encode(&beat, link, 1, &Names::new("", []), key, &KeyState::default(), &mut [0; FRAME_MAX])
}

#[cfg(test)]
#[path = "serial_tests.rs"]
mod tests;
