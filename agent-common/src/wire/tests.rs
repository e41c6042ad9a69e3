//! Tests the heartbeat wire format with golden frames, round trips and arbitrary bytes.

use std::string::String;
use std::vec::Vec;

use proptest::prelude::*;

use super::*;
use crate::Maintenance;
use crate::beat::{
    Ack, Beat, CONFIG_ITEMS_MAX, Claim, ClaimNodes, ConfigDigest, ConfigItem, Echo, Name, NodeState,
    Progress, Release, VersionedSyncSet, VoterChange, VoterConfig,
};
use crate::cause::Cause;
use crate::frame::SliceFrame;
use crate::ids::{GroupId, KeyId, LinkId, MAX_GROUPS, MAX_LINKS, MAX_NODES, NodeId, NodeSet};
use crate::maps::KeyState;
use crate::receive::sections::inspect;
use crate::reject::Reject;

/// The largest epoch that fits into a vote row.
const EPOCH_MAX: u64 = (1 << 54) - 1;
const SECRET: &[u8] = b"a secret of thirty-two bytes....";

fn node(raw: u8) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// Returns groups whose hashes are not sorted.
fn names() -> Names {
    let groups = core::array::from_fn(|id| 0x80_0000 ^ (0x01_0203 * (id as u32 + 1)));
    Names { cluster: cluster_id("web"), groups }
}

fn read(body: &[u8]) -> Result<Beat, Reject> {
    decode(body, &names())
}

fn frame(beat: &Beat, link: u8) -> Vec<u8> {
    let mut out = [0xee; FRAME_MAX];
    let key = KeyState::from_secret(SECRET);
    let len =
        encode(beat, LinkId::new(link).unwrap(), 10_000, &names(), KeyId::new(1).unwrap(), &key, &mut out);
    out[..len].to_vec()
}

/// Returns the steady-state heartbeat of node 0 of three.
fn steady() -> Beat {
    let mut beat = Beat::empty(node(0));
    beat.state = NodeState::Up;
    beat.incarnation = 0x0102_0304_0506_0708;
    beat.seq = 0x1112_1314_1516_1718;
    beat.sent_ns = 0x2122_2324_2526_2728;
    beat.keepalive_us = 10_000;
    beat.deadtime_us = 50_000;
    beat.votes_version = 3;
    beat.membership_version = 1;
    for peer in [1, 2] {
        beat.acked.insert(node(peer));
        beat.acks[usize::from(peer)] = Ack { incarnation: 5, seq: 0x100 + u64::from(peer), votes_version: 2 };
    }
    beat.dead_nodes = Some(NodeSet::EMPTY);
    beat.config = Some(ConfigDigest::from_hash(0x3132_3334));
    beat
}

/// Returns a heartbeat with the mandatory sections at their maximum size.
fn largest() -> Beat {
    let mut beat = steady();
    beat.flags = 1;
    beat.state = NodeState::Leaving;
    beat.has_claims = true;
    for peer in NodeId::all().skip(1) {
        beat.acked.insert(peer);
        beat.acks[peer.index()] = Ack { incarnation: u64::MAX, seq: u64::MAX - 1, votes_version: u32::MAX };
    }
    beat.dead_nodes = Some(NodeSet(u32::MAX));
    beat.claims = [Claim { epoch: EPOCH_MAX, candidate: 31, flags: 31, ..Claim::NONE }; MAX_GROUPS];
    beat
}

/// Returns the steady-state heartbeat with the occasional sections added.
fn with_optional_sections() -> Beat {
    let mut beat = steady();
    beat.score = 0xa;
    let mut echo = Echo { link: LinkId::new(2).unwrap(), nodes: NodeSet(0b110), delay_ns: [0; MAX_NODES] };
    echo.delay_ns[1] = -0x0102_0304_0506_0708;
    echo.delay_ns[2] = 300_000;
    beat.echo = Some(echo);
    beat.name = Name::new("alpha").unwrap();
    let mut config = ConfigDigest { total: 9, first: 7, count: 2, ..ConfigDigest::from_hash(0x3132_3334) };
    config.items[0] = ConfigItem { part: 0x41_4243, hash: 0x4445_4647 };
    config.items[1] = ConfigItem { part: 0x51_5253, hash: 0x5455_5657 };
    beat.config = Some(config);
    beat
}

fn body(beat: &Beat) -> Vec<u8> {
    let mut bytes = frame(beat, 0);
    bytes.truncate(bytes.len() - TAG_LEN);
    bytes
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| std::format!("{byte:02x}")).collect()
}

/// Guards against accidental format changes. An intended change needs a new [`VERSION`].
#[test]
fn golden_frames_are_unchanged() {
    assert_eq!(hex(&frame(&steady(), 2)), include_str!("golden/steady.hex").replace(['\n', ' '], ""));
    assert_eq!(hex(&frame(&largest(), 0)), include_str!("golden/largest.hex").replace(['\n', ' '], ""));
    assert_eq!(
        hex(&frame(&with_optional_sections(), 1)),
        include_str!("golden/talkative.hex").replace(['\n', ' '], "")
    );
}

#[test]
fn steady_heartbeat_of_three_nodes_fits_three_sha256_blocks() {
    assert_eq!(frame(&steady(), 0).len(), 119 + TAG_LEN);
    let mut scored = steady();
    scored.score = 15;
    assert_eq!(frame(&scored, 0).len(), 119 + TAG_LEN, "a score takes no room");
    assert!(frame(&largest(), 0).len() <= FRAME_MAX);
}

#[test]
fn ping_score_is_in_the_upper_four_flag_bits() {
    let mut beat = steady();
    beat.flags = 1;
    beat.score = 15;
    assert_eq!(body(&beat)[at::FLAGS], 0xf1);
    assert_eq!(read(&body(&beat)), Ok(beat));
}

/// A readable golden test of the section offsets.
#[test]
fn echo_and_name_follow_the_votes() {
    let mut beat = with_optional_sections();
    beat.has_claims = true;
    beat.claims[7] = Claim { epoch: 9, candidate: 1, flags: Claim::HELD, ..Claim::NONE };
    beat.voter_config = VoterConfig { voters: NodeSet(0b1011), change: VoterChange::Agreed(node(3)) };
    let bytes = body(&beat);
    let echo_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + CLAIM_LEN;
    assert_eq!(bytes[at::SECTIONS], SECTIONS & !SECTION_MORE);
    assert_eq!(bytes[echo_at..echo_at + 5], [2, 0, 0, 0, 6]);
    let delay = |row: usize| bytes[echo_at + 5 + 8 * row..][..8].to_vec();
    assert_eq!(delay(0), (-0x0102_0304_0506_0708i64).to_be_bytes());
    assert_eq!(delay(1), 300_000i64.to_be_bytes());
    assert_eq!(bytes[echo_at + 21..][..6], *b"\x05alpha");
    assert_eq!(bytes[echo_at + 27..][..5], [0, 0, 0, 0b1011, 64 + 3]);
    assert_eq!(bytes[echo_at + 32..][..16], *b"1234\x02\0\x09\0\x07ABCDEFG");
    assert_eq!(bytes[echo_at + 48..][..7], *b"QRSTUVW");
    assert!(bytes[echo_at + 55..].iter().all(|byte| *byte == 0));
}

/// Round-trips the largest heartbeat with these claims, echo and name length. Returns whether the echo and the name fit.
fn echo_and_name_fit(claims: usize, echo: Option<&Echo>, name: usize) -> (bool, bool) {
    let mut beat = largest();
    beat.claims[claims..].fill(Claim::default());
    beat.echo = echo.copied();
    beat.name = Name::new(&"n".repeat(name)).unwrap_or(Name::NONE);
    let read = read(&body(&beat)).unwrap();
    assert_eq!((read.acks, read.claims, read.dead_nodes), (beat.acks, beat.claims, beat.dead_nodes));
    assert!(read.echo.is_none() || read.echo == beat.echo);
    assert!(read.name == Name::NONE || read.name == beat.name);
    (read.echo.is_some(), read.name != Name::NONE)
}

/// The name is omitted first, then the echo. The mandatory sections never are.
#[test]
fn optional_sections_are_omitted_from_a_full_frame() {
    let full = Echo { link: LinkId::FIRST, nodes: NodeSet(u32::MAX), delay_ns: [-1; MAX_NODES] };
    // Header, 31 acks, view, the count of rows and the configuration take 694 bytes; 705 are left, of which an echo of all
    // takes 261.
    assert_eq!(echo_and_name_fit(34, Some(&full), 63), (true, true), "444 less 374 is 70");
    assert_eq!(echo_and_name_fit(35, Some(&full), 58), (true, true), "and 59 exactly");
    assert_eq!(echo_and_name_fit(35, Some(&full), 59), (true, false));
    assert_eq!(echo_and_name_fit(36, Some(&full), 47), (true, true), "48 bytes are left");
    assert_eq!(echo_and_name_fit(36, Some(&full), 48), (true, false));
    assert_eq!(echo_and_name_fit(40, Some(&full), 63), (true, false));
    assert_eq!(echo_and_name_fit(41, Some(&full), 1), (false, false), "no name where the echo did not fit");
    assert_eq!(echo_and_name_fit(58, None, 63), (false, true));
    assert_eq!(echo_and_name_fit(59, None, 63), (false, false));
    assert_eq!(echo_and_name_fit(64, None, 1), (false, false), "1 byte is left");
}

#[test]
fn the_cluster_id_is_the_names_hash() {
    assert_eq!(cluster_id("abc"), 0xba78_16bf);
    assert_ne!(cluster_id("web"), cluster_id("Web"));
}

/// Covers configurations with the same groups in another order, and one that lacks a group.
#[test]
fn votes_map_to_groups_in_any_configuration_order() {
    let mut beat = steady();
    beat.has_claims = true;
    for (claim, epoch) in beat.claims.iter_mut().zip([7, 8, 9]) {
        *claim = Claim { epoch, candidate: 1, flags: Claim::HELD, ..Claim::NONE };
    }
    let mut out = [0; FRAME_MAX];
    let (link, key) = (LinkId::FIRST, KeyId::new(1).unwrap());
    let sender = Names::new("web", ["db", "mail", "web"]);
    let len = encode(&beat, link, 1, &sender, key, &KeyState::default(), &mut out);
    let read = |groups: &[&str]| {
        let names = Names::new("web", groups.iter().copied());
        let claims = decode(&out[..len - TAG_LEN], &names).unwrap().claims;
        claims.map(|claim| claim.epoch)[..3].to_vec()
    };
    assert_eq!(read(&["db", "mail", "web"]), [7, 8, 9]);
    assert_eq!(read(&["web", "db", "mail"]), [9, 7, 8]);
    assert_eq!(read(&["files", "web"]), [0, 9, 0], "groups that are not configured are skipped");
}

#[test]
fn a_node_never_acks_itself() {
    let mut beat = steady();
    beat.acked.insert(beat.node);
    let bytes = frame(&beat, 0);
    assert_eq!(read(&bytes[..bytes.len() - TAG_LEN]).unwrap().acked, NodeSet(0b110));
}

#[test]
fn another_link_gets_the_same_frame_signed_again() {
    let key = KeyState::from_secret(SECRET);
    let mut out = [0; FRAME_MAX];
    let first = frame(&steady(), 0);
    out[..first.len()].copy_from_slice(&first);
    resign(&mut out, first.len(), LinkId::new(3).unwrap(), 10_000, &key);
    assert_eq!(out[..first.len()], frame(&steady(), 3)[..]);
    assert_ne!(out[..first.len()], first[..]);
}

/// Decodes `body` with the bytes at `at` replaced.
fn changed(body: &[u8], at: usize, with: &[u8]) -> Result<(), Reject> {
    let mut body = body.to_vec();
    body[at..at + with.len()].copy_from_slice(with);
    read(&body).map(|_| ())
}

#[test]
fn malformed_bodies_are_rejected() {
    let encoded = body(&with_optional_sections());
    let echo_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4;
    let name_at = echo_at + ECHO_HEAD_LEN + 2 * DELAY_LEN;
    let full = body(&largest());
    let votes_at = HEADER_LEN + 4 + 31 * ACK_LEN + 4;
    let group = full[votes_at + 1..votes_at + 1 + CLAIM_GROUP_LEN].to_vec();
    for (body, at, with, expected, case) in [
        (&encoded, echo_at, &[MAX_LINKS as u8][..], Err(Reject::Sections), "a link beyond all"),
        (&encoded, echo_at, &[MAX_LINKS as u8 - 1], Ok(()), "the last link"),
        (&encoded, echo_at + 1, &[255; 4], Err(Reject::Sections), "more rows than there is room"),
        (&encoded, name_at, &[0], Err(Reject::Sections), "an empty name"),
        (&encoded, name_at, &[64], Err(Reject::Sections), "longer than a name"),
        (&encoded, name_at, &[63], Err(Reject::Sections), "longer than the body"),
        (&encoded, name_at + 1, &[0xff], Err(Reject::Sections), "not in UTF-8"),
        (&encoded, name_at + 1, "\u{e4}".as_bytes(), Ok(()), "in UTF-8"),
        (&full, 0, b"Y", Err(Reject::Magic), "another magic"),
        (&full, 3, &[2], Err(Reject::Version), "another version"),
        (&full, at::NODE, &[32], Err(Reject::Node), "a node beyond all"),
        (&full, votes_at, &[65], Err(Reject::Sections), "more votes than groups"),
        (&full, votes_at + 1 + CLAIM_LEN, &group, Err(Reject::Sections), "a group twice"),
        (&full, at::FLAGS, &[0], Ok(()), "other flags"),
    ] {
        assert_eq!(changed(body, at, with), expected, "{case}");
    }
    assert_eq!(read(&full[..118]), Err(Reject::Length));
    assert_eq!(read(&frame(&largest(), 0)), Err(Reject::Length));
}

#[test]
fn unknown_extensions_are_skipped() {
    let mut beat = steady();
    beat.has_claims = true;
    beat.claims[7] = Claim {
        epoch: 9,
        candidate: 1,
        flags: Claim::MIGHT_RUN,
        nodes: ClaimNodes::Writers(NodeSet(0b11)),
        ..Claim::NONE
    };
    beat.claims[3] = Claim { nodes: ClaimNodes::Writers(NodeSet(0b101)), ..Claim::NONE };
    beat.claims[9] = Claim { epoch: 1, ..Claim::NONE };
    let known = body(&beat);
    assert_eq!(read(&known), Ok(beat.clone()));
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + 3 * CLAIM_LEN + CONFIG_LEN;
    assert_eq!(known[more_at..more_at + MORE_HEAD_LEN], [MORE_NODE_SETS, 0, 16]);
    let unknown = [200, 0, 5, 1, 2, 3, 4, 5];
    let mut later = known.clone();
    let room = later.len() - unknown.len();
    later.copy_within(more_at..room, more_at + unknown.len());
    later[more_at..more_at + unknown.len()].copy_from_slice(&unknown);
    assert_eq!(read(&later), Ok(beat));
    for (len, case) in [(17, "longer than its content"), (15, "shorter"), (255, "longer than the body")] {
        let expected = if len == 17 { Ok(()) } else { Err(Reject::Sections) };
        assert_eq!(changed(&known, more_at + 2, &[len]), expected, "{case}");
    }
}

/// Clusters are upgraded node by node. If a new value made an old node reject heartbeats, it would consider
/// its peers dead.
#[test]
fn unknown_values_of_a_later_release_are_tolerated() {
    let mut beat = steady();
    beat.voter_config = VoterConfig { voters: NodeSet(0b111), change: VoterChange::Agreed(node(2)) };
    let known = body(&beat);
    let change_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + VOTERS_LEN - 1;
    assert_eq!(known[change_at], VOTERS_AGREED + 2, "positive control: the change is at this offset");
    for state in [0, 5, 255] {
        let mut later = known.clone();
        later[at::STATE] = state;
        assert_eq!(read(&later), Ok(Beat { state: NodeState::Up, ..beat.clone() }), "state {state}");
    }
    beat.voter_config.change = VoterChange::None;
    for change in [2, VOTERS_WANTED + VOTERS_AGREED + 2, 128 + 2, 255] {
        let mut later = known.clone();
        later[change_at] = change;
        assert_eq!(read(&later), Ok(beat.clone()), "change {change}");
    }
}

#[test]
fn addresses_are_included_if_they_fit() {
    let mut beat = steady();
    beat.addresses[0] = Some([10, 0, 0, 2].into());
    beat.addresses[3] = Some([0xfd00, 0, 0, 0, 0, 0, 0, 2].into());
    let encoded = body(&beat);
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + CONFIG_LEN;
    assert_eq!(encoded[more_at..more_at + 8], [MORE_ADDRESSES, 0, 5 + 17, 0, 10, 0, 0, 2]);
    assert_eq!(encoded[more_at + 8..more_at + 11], [3 | ADDRESS_IPV6, 0xfd, 0]);
    assert_eq!(read(&encoded), Ok(beat.clone()));
    assert_eq!(changed(&encoded, more_at + 3, &[99]), Ok(()), "a link of a later release");
    assert_eq!(changed(&encoded, more_at + 8, &[3]), Err(Reject::Sections), "an address that is cut off");
    let full = Beat { addresses: beat.addresses, ..largest() };
    assert_eq!(read(&body(&full)).map(|read| read.addresses), Ok([None; MAX_LINKS]));
}

#[test]
fn reserved_extensions_are_skipped() {
    let with_datagram = |bytes: &[u8]| Beat { datagram: crate::Datagram::new(bytes), ..steady() };
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + CONFIG_LEN;
    for kind in MORE_RESERVED {
        let extensions = [kind, 0, 2, 0xff, 0xff, MORE_DATAGRAM, 0, 3, 7, 7, 7];
        let mut bytes = body(&with_datagram(&[0; 8]));
        bytes[more_at..][..extensions.len()].copy_from_slice(&extensions);
        assert_eq!(read(&bytes), Ok(with_datagram(&[7; 3])), "kind {kind}");
    }
}

#[test]
fn datagram_is_sent_if_it_fits() {
    let datagram = crate::Datagram::new(&[7; crate::datagram::DATAGRAM_MAX]);
    let beat = Beat { datagram, ..steady() };
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + CONFIG_LEN;
    assert_eq!(body(&beat)[more_at..=more_at + MORE_HEAD_LEN], [MORE_DATAGRAM, 0, 80, 7]);
    assert_eq!(read(&body(&beat)), Ok(beat));
    assert_eq!(read(&body(&Beat { datagram, ..largest() })), Ok(largest()));
}

#[test]
fn causes_round_trip() {
    assert!(Cause::ALL.iter().all(|cause| Cause::from_raw(*cause as u8) == *cause));
}

/// A node that sends its name without a release is reported as unsupported.
#[test]
fn name_and_release_are_sent_or_omitted_together() {
    let release = Some(Release { major: 0, minor: 2, patch: 0x0103 });
    let mut beat = Beat { release, ..steady() };
    assert_eq!(read(&body(&beat)), Ok(steady()), "not without the name");
    beat.name = Name::new("alpha").unwrap();
    let encoded = body(&beat);
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 6 + CONFIG_LEN;
    assert_eq!(encoded[more_at..more_at + RELEASE_LEN], [MORE_RELEASE, 0, 6, 0, 0, 0, 2, 1, 3]);
    assert_eq!(read(&encoded), Ok(beat));
    // 56 bytes are left: one for the length of the name, and nine for the release.
    assert_eq!(decoded_name_and_release(46, release), (true, release));
    assert_eq!(decoded_name_and_release(47, release), (false, None));
    assert_eq!(decoded_name_and_release(55, None), (true, None));
}

/// Round-trips a nearly full heartbeat. Returns whether a name of this length fit, and the decoded release.
fn decoded_name_and_release(name: usize, release: Option<Release>) -> (bool, Option<Release>) {
    let mut beat = Beat { release, name: Name::new(&"n".repeat(name)).unwrap(), ..largest() };
    beat.claims[59..].fill(Claim::default());
    let read = read(&body(&beat)).unwrap();
    (read.name != Name::NONE, read.release)
}

#[test]
fn maintenance_command_is_sent_with_the_votes_if_it_fits() {
    let maintenance = Maintenance { number: 0x0102_0304_0506_0708, abandoned_nodes: NodeSet(0b110) };
    let mut beat = steady();
    beat.maintenance = maintenance;
    assert_eq!(read(&body(&beat)).unwrap().maintenance, Maintenance::default());
    beat.has_claims = true;
    beat.claims[7] = Claim { epoch: 9, nodes: ClaimNodes::Writers(NodeSet(0b11)), ..Claim::NONE };
    assert_eq!(read(&body(&beat)), Ok(beat));
    let full = Beat { maintenance, reboot_lock: Some(NodeId::FIRST), ..largest() };
    assert_eq!(read(&body(&full)), Ok(largest()));
}

#[test]
fn duplicated_and_polled_nodes_are_extensions() {
    let beat = Beat { duplicates: NodeSet(0x8000_0002), polled: NodeSet(0x4000_0001), ..steady() };
    let encoded = body(&beat);
    assert!(encoded.windows(7).any(|part| part == [13, 0, 4, 0x80, 0, 0, 2]));
    assert!(encoded.windows(7).any(|part| part == [12, 0, 4, 0x40, 0, 0, 1]));
    assert_eq!(read(&encoded), Ok(beat));
}

#[test]
fn health_is_an_extension_of_the_votes() {
    let mut beat = Beat { has_claims: true, ..steady() };
    let health = crate::Health::from_failed_weight(5).with(crate::Fault::Down, true);
    beat.claims[3] = Claim { epoch: 9, ..Claim::NONE };
    beat.claims[7] = Claim { flags: Claim::MANUAL, health, ..Claim::NONE };
    let encoded = body(&beat);
    let expected = [&[15, 0, 13][..], &0b10_u64.to_be_bytes(), &[0x20, 0, 0x14, 0], &[0]].concat();
    assert!(encoded.windows(expected.len()).any(|part| part == expected));
    assert_eq!(read(&encoded), Ok(beat.clone()));
    assert_eq!(read(&body(&Beat { has_claims: false, ..beat })), Ok(steady()));
    let mut full = largest();
    full.claims[0].health = health;
    assert_eq!(read(&body(&full)), Ok(largest()), "there is no room for it");
}

#[test]
fn the_gateways_are_sent_with_the_health_and_are_no_fault() {
    for (gateway, first_byte) in [(crate::GatewayReach::Steady, 0x40), (crate::GatewayReach::Lossless, 0x80)]
    {
        let mut beat = Beat { has_claims: true, ..steady() };
        beat.claims[3] = Claim { epoch: 9, gateway, ..Claim::NONE };
        let encoded = body(&beat);
        let expected = [&[15, 0, 13][..], &1_u64.to_be_bytes(), &[first_byte, 0, 0, 0], &[0]].concat();
        assert!(encoded.windows(expected.len()).any(|part| part == expected));
        assert_eq!(read(&encoded), Ok(beat));
    }
}

#[test]
fn an_invitation_is_sent_even_without_a_vote() {
    use crate::beat::Invitation;
    for (pins, byte) in [(true, 0x82), (false, 2)] {
        let mut beat = Beat { has_claims: true, ..steady() };
        beat.claims[1] = Claim { epoch: 9, ..Claim::NONE };
        beat.claims[3] = Claim { invitation: Some(Invitation { node: node(2), pins }), ..Claim::NONE };
        let encoded = body(&beat);
        let expected = [&[17, 0, 9][..], &2_u64.to_be_bytes(), &[byte]].concat();
        assert!(encoded.windows(expected.len()).any(|part| part == expected));
        assert_eq!(read(&encoded), Ok(beat));
    }
}

#[test]
fn an_inquiry_is_sent_even_without_a_vote() {
    use crate::inquiry::{Inquiry, ProbeResult, ProbeResults, Target};
    let results = ProbeResults::NONE
        .with(Target::Gateway, ProbeResult::Answers)
        .with(Target::Ping(0), ProbeResult::Undecided)
        .with(Target::Ping(14), ProbeResult::Silent);
    let inquiry = Inquiry { is_in_doubt: true, results };
    let mut beat = Beat { has_claims: true, ..steady() };
    beat.claims[1] = Claim { epoch: 9, ..Claim::NONE };
    beat.claims[3] = Claim { inquiry, ..Claim::NONE };
    let encoded = body(&beat);
    let expected = [&[16, 0, 13][..], &2_u64.to_be_bytes(), &[1, 0, 3, 0x80, 2]].concat();
    assert!(encoded.windows(expected.len()).any(|part| part == expected));
    assert_eq!(read(&encoded), Ok(beat.clone()));
    assert_eq!(read(&body(&Beat { has_claims: false, ..beat })), Ok(steady()));
    let mut full = largest();
    full.claims[0].inquiry = inquiry;
    assert_eq!(read(&body(&full)), Ok(largest()), "there is no room for it");
}

#[test]
fn the_link_report_follows_the_health() {
    use crate::Reception::{Gaps, Silent, Unmeasured};
    let mut beat = steady();
    let [second, third] = [1, 2].map(|raw| LinkId::new(raw).unwrap());
    beat.link_report.insert(second, [(node(0), Silent), (node(2), Gaps(7)), (node(3), Unmeasured)]);
    beat.link_report.insert(third, []);
    let encoded = body(&beat);
    let expected = [&[15, 0, 20][..], &[0; 8], &[0b110], &[0, 0, 0, 0b1101, 255, 7, 254], &[0; 4]].concat();
    assert!(encoded.windows(expected.len()).any(|part| part == expected));
    assert_eq!(read(&encoded), Ok(beat));
}

/// An older release reads the maintenance command, and skips the rest of the extension.
#[test]
fn reboot_lock_follows_the_maintenance_command() {
    let mut beat = Beat { has_claims: true, reboot_lock: NodeId::new(2), ..steady() };
    let encoded = body(&beat);
    assert_eq!(read(&encoded), Ok(beat.clone()));
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + CONFIG_LEN;
    let expected = [&[MORE_MAINTENANCE, 0, 13][..], &[0; 12], &[2]].concat();
    assert_eq!(encoded[more_at..more_at + expected.len()], expected);
    beat.reboot_lock = None;
    assert_eq!(
        changed(&encoded, more_at + expected.len() - 1, &[32]),
        Ok(()),
        "a node that no release knows"
    );
    assert_eq!(read(&body(&beat)), Ok(beat));
}

#[test]
fn extra_flags_and_progress_go_into_an_extension() {
    let mut beat = steady();
    beat.has_claims = true;
    let held = |flags, progress| Claim { epoch: 9, flags: Claim::HELD | flags, progress, ..Claim::NONE };
    beat.claims[3] = held(Claim::SWITCHOVER_FAILED, Progress::Serving);
    beat.claims[5] = held(Claim::MIGHT_RUN, Progress::Serving);
    beat.claims[7] = held(Claim::SPLIT_BRAIN, Progress::Failed);
    let encoded = body(&beat);
    assert_eq!(read(&encoded), Ok(beat.clone()));
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + 3 * CLAIM_LEN + CONFIG_LEN;
    let expected = [&[MORE_PROGRESS, 0, 10][..], &0b101_u64.to_be_bytes(), &[64, 128 + 3], &[0]].concat();
    assert_eq!(encoded[more_at..more_at + expected.len()], expected);
    let mut later = encoded.clone();
    later[more_at + PROGRESS_HEAD_LEN + 1] = 31;
    assert_eq!(read(&later).unwrap().claims[7].progress, Progress::Starting, "unknown: it does not serve");
    let mut full = largest();
    full.claims[0].progress = Progress::Failed;
    assert_eq!(read(&body(&full)), Ok(largest()), "there is no room for it");
}

#[test]
fn sync_set_is_sent_with_the_votes_if_it_fits() {
    let mut beat = steady();
    let list = VersionedSyncSet { nodes: NodeSet(0b101), version: 0x1112_1314_1516_1718, is_committed: true };
    beat.claims[3].epoch = 9;
    beat.claims[5].nodes = ClaimNodes::InSync(list);
    assert_eq!(
        read(&body(&beat)).unwrap().claims[5].sync_set(),
        VersionedSyncSet::default(),
        "not without the votes"
    );
    beat.has_claims = true;
    let encoded = body(&beat);
    assert_eq!(read(&encoded), Ok(beat.clone()));
    let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + 2 * CLAIM_LEN + CONFIG_LEN;
    let nodes = [&[MORE_NODE_SETS, 0, 12][..], &0b10_u64.to_be_bytes(), &0b101_u32.to_be_bytes()].concat();
    let numbers =
        [&[MORE_SYNC_VERSIONS, 0, 20][..], &0b10_u64.to_be_bytes(), &[0, 0, 0, 2, 0x11, 0x12]].concat();
    let expected = [&nodes[..], &numbers].concat();
    let numbers_at = more_at + nodes.len();
    assert_eq!(encoded[more_at..more_at + expected.len()], expected);
    assert_eq!(changed(&encoded, numbers_at + 2, &[19]), Err(Reject::Sections), "cut off");

    // Only the value 2 means committed.
    let progress_at = numbers_at + SYNC_VERSIONS_HEAD_LEN + 3;
    for progress in [1, 3] {
        let mut other = encoded.clone();
        other[progress_at] = progress;
        let expected = VersionedSyncSet { is_committed: false, ..list };
        assert_eq!(read(&other).unwrap().claims[5].sync_set(), expected, "{progress}");
    }
    let mut full = largest();
    full.claims[0].nodes = ClaimNodes::InSync(VersionedSyncSet { nodes: NodeSet::EMPTY, ..list });
    assert_eq!(read(&body(&full)), Ok(largest()), "there is no room for it");
}

#[test]
fn decode_error_leaves_the_output_unchanged() {
    let bytes = frame(&largest(), 0);
    let mut body = bytes[..bytes.len() - TAG_LEN].to_vec();
    let mut beat = steady();
    body[HEADER_LEN + 4 + 31 * ACK_LEN + 4] = 99;
    assert_eq!(decode_into(&body, &names(), &mut beat), Err(Reject::Sections));
    assert_eq!(beat, steady());
}

fn beats() -> impl Strategy<Value = Beat> {
    let header = (0..MAX_NODES as u8, 1..=4u8, any::<(u8, u16, u64, u64, u64, u32, u32)>());
    let acks = proptest::collection::btree_map(0..MAX_NODES as u8, any::<(u64, u64, u32)>(), 0..MAX_NODES);
    let view = any::<Option<u32>>();
    let claims = proptest::option::of(proptest::collection::btree_map(
        0..MAX_GROUPS as u8,
        (1..=EPOCH_MAX, 0..MAX_NODES as u8, 0..32u8),
        0..=MAX_GROUPS,
    ));
    let echo = proptest::option::of((0..MAX_LINKS as u8, any::<u32>(), any::<[i64; MAX_NODES]>()));
    let change = (0..3u8, 0..MAX_NODES as u8).prop_map(|(kind, raw)| match kind {
        0 => VoterChange::None,
        1 => VoterChange::Wanted(node(raw)),
        _ => VoterChange::Agreed(node(raw)),
    });
    let items = proptest::collection::vec((0..1u32 << 24, any::<u32>()), 0..=CONFIG_ITEMS_MAX);
    let config = proptest::option::of((any::<u32>(), any::<(u16, u16)>(), items));
    let extras = (0..16u8, echo, proptest::option::of("\\PC{1,63}"), config, (any::<u32>(), change));
    (header, acks, view, claims, extras).prop_map(|((sender, state, rest), acks, view, claims, extras)| {
        let mut beat = Beat::empty(node(sender));
        let (score, echo, name, config, (voters, change)) = extras;
        beat.voter_config = VoterConfig { voters: NodeSet(voters), change };
        beat.score = score;
        beat.config = config.map(|(whole, (total, first), items)| {
            let mut config = ConfigDigest::from_hash(whole);
            for (item, (part, hash)) in config.items.iter_mut().zip(&items) {
                *item = ConfigItem { part: *part, hash: *hash };
            }
            if !items.is_empty() {
                config.total = total;
                config.first = first;
                config.count = items.len() as u8;
            }
            config
        });
        beat.echo = echo.map(|(link, nodes, mut delay_ns)| {
            let nodes = NodeSet(nodes);
            for silent in NodeId::all().filter(|node| !nodes.contains(*node)) {
                delay_ns[silent.index()] = 0;
            }
            Echo { link: LinkId::new(link).unwrap(), nodes, delay_ns }
        });
        beat.name = name.and_then(|name| Name::new(&name)).unwrap_or(Name::NONE);
        beat.state = NodeState::from_raw(state).unwrap();
        let (flags, membership_version, incarnation, seq, sent_ns, deadtime_us, votes_version) = rest;
        beat = Beat { membership_version, incarnation, seq, sent_ns, deadtime_us, votes_version, ..beat };
        beat.flags = flags & FLAGS_MASK;
        beat.keepalive_us = 10_000;
        let acked = acks.len();
        for (peer, (incarnation, seq, peer_votes_version)) in
            acks.into_iter().filter(|(peer, _)| *peer != sender)
        {
            beat.acked.insert(node(peer));
            beat.acks[usize::from(peer)] = Ack { incarnation, seq, votes_version: peer_votes_version };
        }
        beat.dead_nodes = view.map(NodeSet);
        beat.has_claims = claims.is_some();
        let rows: Vec<_> = claims.into_iter().flatten().collect();
        let has_room = votes_fit(acked + 1, rows.len(), rows.len(), 0);
        for (group, (epoch, candidate, flags)) in rows {
            let claim_nodes = ClaimNodes::Writers(NodeSet(if has_room { epoch as u32 % 3 } else { 0 }));
            beat.claims[usize::from(group)] =
                Claim { epoch, candidate, flags, nodes: claim_nodes, ..Claim::NONE };
        }
        beat
    })
}

proptest! {
    #[test]
    fn heartbeats_round_trip(beat in beats(), link in 0..8u8) {
        let bytes = frame(&beat, link);
        let read = read(&bytes[..bytes.len() - TAG_LEN]).unwrap();
        let mut expected = beat.clone();
        if read.name == Name::NONE {
            expected.name = Name::NONE;
        }
        if read.echo.is_none() {
            expected.echo = None;
        }
        if read.config.is_none() {
            expected.config = None;
        } else if read.config.is_some_and(|config| config.count == 0) {
            expected.config = beat.config.map(|config| ConfigDigest::from_hash(config.whole));
        }
        prop_assert_eq!(&read, &expected);
        // Nothing that would have fit was omitted.
        prop_assert!(bytes.len() + DELAY_LEN * MAX_NODES + 4 * 64 > FRAME_MAX || expected == beat);
    }

    #[test]
    fn kernel_accepts_whatever_userspace_decodes(
        beat in beats(),
        damage in proptest::collection::vec((HEADER_LEN..BODY_MAX, any::<u8>()), 0..8),
    ) {
        let mut bytes = frame(&beat, 0);
        let end = bytes.len() - TAG_LEN;
        for (offset, value) in damage {
            bytes[HEADER_LEN + (offset - HEADER_LEN) % (end - HEADER_LEN)] = value;
        }
        let inspected = inspect(SliceFrame(&bytes), NodeId::FIRST, 3);
        if read(&bytes[..end]).is_ok() {
            prop_assert!(inspected.is_ok());
        }
    }

    /// Every kind gets any content, also that of other kinds and of itself repeated.
    #[test]
    fn any_extension_is_decoded_or_leaves_the_heartbeat_unchanged(
        contents in proptest::collection::vec(proptest::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..90), 1..4),
        other in 1..32u8,
    ) {
        let mut beat = steady();
        beat.has_claims = true;
        beat.claims[3] = Claim { epoch: 9, nodes: ClaimNodes::Writers(NodeSet(0b101)), ..Claim::NONE };
        let known = body(&beat);
        let more_at = HEADER_LEN + 4 + 2 * ACK_LEN + 4 + 1 + CLAIM_LEN + CONFIG_LEN;
        prop_assert_eq!(known[more_at], MORE_NODE_SETS);
        for kind in 1..32u8 {
            let mut changed = known[..more_at].to_vec();
            for (content, kind) in contents.iter().zip([kind, other, kind]) {
                changed.extend([kind, 0, content.len() as u8].iter().chain(content));
            }
            changed.resize(changed.len().next_multiple_of(64) + 55, 0);
            let mut decoded = steady();
            if decode_into(&changed, &names(), &mut decoded).is_ok() {
                prop_assert_eq!((decoded.seq, decoded.claims[3].epoch), (beat.seq, 9));
                // What was accepted can be sent again.
                prop_assert!(read(&body(&decoded)).is_ok());
            } else {
                prop_assert_eq!(decoded, steady());
            }
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..1500)) {
        let _ = read(&bytes);
    }

    #[test]
    fn damaged_bodies_never_panic(
        beat in beats(),
        damage in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..8),
    ) {
        let bytes = frame(&beat, 0);
        let mut body = bytes[..bytes.len() - TAG_LEN].to_vec();
        for (position, value) in damage {
            let offset = position.index(body.len());
            body[offset] = value;
        }
        let _ = read(&body);
    }
}

#[test]
fn route_bids_are_sent_by_group_name_and_omitted_if_they_do_not_fit() {
    let [first, second, third] = [0, 1, 2].map(|id| GroupId::new(id).unwrap());
    let mut beat = steady();
    beat.route_bids.set(first, Some(3));
    beat.route_bids.set(second, None);
    beat.route_bids.lifetime_s = 0x0102;
    let bytes = frame(&beat, 0);
    let extension = [11, 0, 10, 1, 2, 0x81, 2, 3, 4, 0x82, 4, 6, 0];
    assert!(bytes.windows(extension.len()).any(|window| window == extension));
    let mut reordered = names();
    reordered.groups.swap(0, 2);
    let bids = decode(&bytes[..bytes.len() - TAG_LEN], &reordered).unwrap().route_bids;
    assert_eq!((bids.known(), bids.get(second), bids.get(third)), (crate::GroupSet(0b110), None, Some(3)));
    assert_eq!(bids.lifetime_s, 0x0102);

    let bytes = frame(&Beat { route_bids: beat.route_bids, ..largest() }, 0);
    assert!(read(&bytes[..bytes.len() - TAG_LEN]).unwrap().route_bids.known().is_empty());
}
