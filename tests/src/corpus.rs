//! Test vectors for the XDP program: one packet of each kind that it must distinguish, with the expected
//! verdict.
//!
//! The order matters, because each case relies on the state that the earlier ones left.

use agent_common::{
    Beat, Claim, Echo, LinkId, Name, NodeSet, Reject,
    ids::MAX_NODES,
    wire::{
        ACK_LEN, DELAY_LEN, ECHO_HEAD_LEN, HEADER_LEN, SECTION_ECHO, SECTION_NAME, SECTION_VOTES, TAG_LEN, at,
    },
};

use crate::{
    frames::{ME, OWN_INCARNATION, PEER, Packet, beat, frame, resigned, screened},
    kernel::Outcome,
};

/// A packet and its expected outcome.
#[derive(Clone, Debug)]
pub struct Case {
    pub name: String,
    pub packet: Vec<u8>,
    pub expected: Outcome,
}

/// The newest heartbeat, with no change that wakes userspace.
const NEWEST: Outcome = Outcome::Newest { wakes: false };
/// The newest heartbeat, with a change that wakes userspace.
const WAKES: Outcome = Outcome::Newest { wakes: true };

/// Collects the cases, and tracks the sequence number.
struct Corpus {
    cases: Vec<Case>,
    seq: u64,
}

/// Returns all cases in order.
pub fn corpus() -> Vec<Case> {
    let mut corpus = Corpus { cases: Vec::new(), seq: 1000 };
    corpus.order();
    corpus.headers();
    corpus.own_id();
    corpus.fields();
    corpus.authenticity();
    corpus.sections();
    corpus.echoes_and_names();
    corpus.packets();
    corpus.lengths();
    corpus.sizes();
    corpus.cases
}

impl Corpus {
    fn add(&mut self, name: impl Into<String>, packet: &Packet, expected: Outcome) {
        self.cases.push(Case { name: name.into(), packet: packet.bytes(), expected });
    }

    fn on(&mut self, name: &str, link: u8, payload: Vec<u8>, expected: Outcome) {
        self.add(name, &Packet::on(link, payload), expected);
    }

    fn rejected(&mut self, name: &str, payload: Vec<u8>, reason: Reject) {
        self.on(name, 0, payload, Outcome::Rejected(reason));
    }

    /// Returns the peer's next regular frame on link 0.
    fn next(&mut self) -> Vec<u8> {
        self.seq += 1;
        frame(&beat(PEER, 6, self.seq), 0)
    }

    /// Adds cases for incarnations and sequence numbers.
    fn order(&mut self) {
        let at = |incarnation: u64, seq: u64, link: u8| frame(&beat(PEER, incarnation, seq), link);
        self.on("the first heartbeat", 0, at(5, 100, 0), WAKES);
        self.rejected("a duplicate", at(5, 100, 0), Reject::Duplicate);
        self.on("a duplicate on another link", 1, at(5, 100, 1), Outcome::Copy);
        self.on("a second duplicate on that link", 1, at(5, 100, 1), Outcome::Rejected(Reject::Duplicate));
        self.on("the next on the other link", 1, at(5, 101, 1), NEWEST);
        self.on("its duplicate on the first link", 0, at(5, 101, 0), Outcome::Copy);
        self.on("a reordered heartbeat", 0, at(5, 99, 0), Outcome::Copy);
        self.rejected("a duplicate of the reordered heartbeat", at(5, 99, 0), Reject::Duplicate);
        self.on("the last of the window", 0, at(5, 101 - 63, 0), Outcome::Copy);
        self.rejected("below the window", at(5, 101 - 64, 0), Reject::TooOld);
        self.on("on a link that was unused so far", 3, at(5, 3, 3), Outcome::Copy);
        self.rejected("sequence number zero", at(5, 0, 0), Reject::TooOld);
        self.rejected("an earlier incarnation", at(4, 200, 0), Reject::Incarnation);
        self.rejected("no incarnation", at(0, 200, 0), Reject::Incarnation);
        self.on("a jump of 63", 0, at(5, 164, 0), NEWEST);
        self.rejected("seen before the jump", at(5, 101, 0), Reject::Duplicate);
        self.on("a jump of 64", 0, at(5, 228, 0), NEWEST);
        self.on("not seen before the jump", 0, at(5, 165, 0), Outcome::Copy);
        self.on("a far jump", 0, at(5, 5000, 0), NEWEST);
        self.on("a higher incarnation", 0, at(6, 1, 0), WAKES);
        self.rejected("the next heartbeat of the lower incarnation", at(5, 5001, 0), Reject::Incarnation);
        self.on("the next heartbeat of the higher incarnation", 1, at(6, 2, 1), NEWEST);
        self.on("another node", 0, frame(&beat(2, 9, 1), 0), WAKES);
    }

    /// Adds frames with one changed header field, signed again.
    fn headers(&mut self) {
        let mut change = |name: &str, offset: usize, bytes: &[u8], reason: Reject| {
            let frame =
                resigned(self.next(), |body| body[offset..offset + bytes.len()].copy_from_slice(bytes));
            self.rejected(name, frame, reason);
        };
        change("no magic", 0, b"ABC", Reject::Magic);
        change("half a magic", 2, b"X", Reject::Magic);
        change("version 0", 3, &[0], Reject::Version);
        change("version 2", 3, &[2], Reject::Version);
        change("another cluster", at::CLUSTER, &[1, 2, 3, 4], Reject::Cluster);
        change("a node that is not configured", at::NODE, &[3], Reject::Node);
        change("a node id out of range", at::NODE, &[32], Reject::Node);
        change("a node id far out of range", at::NODE, &[255], Reject::Node);
        change("our own id", at::NODE, &[0], Reject::OwnNode);
        change("the link of another address", at::LINK, &[1], Reject::Link);
        change("the link of another interface", at::LINK, &[2], Reject::Link);
        change("a link that is not configured", at::LINK, &[5], Reject::Link);
        change("a link id out of range", at::LINK, &[8], Reject::Link);
        change("a link id far out of range", at::LINK, &[255], Reject::Link);
        change("key zero", at::KEY, &[0], Reject::Key);
        change("a key that we do not have", at::KEY, &[3], Reject::Key);
        change("no keepalive", at::KEEPALIVE, &[0; 4], Reject::Timing);
        change("no deadtime", at::DEADTIME, &[0; 4], Reject::Timing);
        change("a deadtime above the bound", at::DEADTIME, &2_000_001u32.to_be_bytes(), Reject::Timing);
        change("the largest deadtime", at::DEADTIME, &[255; 4], Reject::Timing);
        let bound = resigned(self.next(), |body| {
            body[at::DEADTIME..at::DEADTIME + 4].copy_from_slice(&2_000_000u32.to_be_bytes());
        });
        self.on("a deadtime at the bound", 0, bound, WAKES);
        let back = self.next();
        self.on("the original deadtime", 0, back, WAKES);
        let other = frame(&beat(PEER, 6, self.seq + 1), 2);
        self.on("right address, other interface", 2, other, Outcome::Rejected(Reject::Link));
        let swapped = frame(&beat(PEER, 6, self.seq + 1), 1);
        self.rejected("sent for link 1, arrived on link 0", swapped, Reject::Link);
    }

    /// Adds frames with our own node id. That check comes last, so any other rejection takes precedence. The
    /// order of incarnations is not tracked for them.
    fn own_id(&mut self) {
        let own = |incarnation: u64, seq: u64, link: u8| frame(&beat(ME, incarnation, seq), link);
        self.rejected("our own id and incarnation", own(OWN_INCARNATION, 9, 0), Reject::OwnNode);
        self.rejected("a duplicate", own(OWN_INCARNATION, 9, 0), Reject::Duplicate);
        self.rejected("a later incarnation of ours", own(OWN_INCARNATION + 1, 1, 0), Reject::OwnNode);
        self.rejected("an earlier one", own(OWN_INCARNATION - 1, 500, 0), Reject::OwnNode);
        self.rejected("incarnation zero", own(0, 0, 0), Reject::OwnNode);
        self.on("by IPv6", 1, own(OWN_INCARNATION + 1, 2, 1), Outcome::Rejected(Reject::OwnNode));
        self.rejected("our id on another link", own(OWN_INCARNATION + 1, 3, 1), Reject::Link);
        for (name, offset, reason) in [
            ("our id, SipHash pre-check (screen) damaged", at::SCREEN, Reject::Screen),
            ("our id, seq damaged", at::SEQ, Reject::Screen),
            ("our id, tag damaged", 119 + 3, Reject::Screen),
        ] {
            let mut bad = own(OWN_INCARNATION + 1, 4, 0);
            bad[offset] ^= 1;
            self.rejected(name, bad, reason);
        }
        let bad = resigned(own(OWN_INCARNATION + 1, 4, 0), |body| body[at::SECTIONS] = SECTION_NAME);
        self.rejected("our id, an empty name", bad, Reject::Sections);
    }

    /// Adds cases for which changed fields wake userspace.
    fn fields(&mut self) {
        let mut add_case = |name: &str, expected: Outcome, change: &dyn Fn(&mut Beat)| {
            self.seq += 1;
            let mut beat = beat(PEER, 6, self.seq);
            change(&mut beat);
            self.on(name, 0, frame(&beat, 0), expected);
        };
        add_case("nothing new", NEWEST, &|_| {});
        add_case("another state", WAKES, &|beat| beat.state = agent_common::NodeState::Leaving);
        add_case("the former state", WAKES, &|_| {});
        add_case("another flag", WAKES, &|beat| beat.flags = Beat::PAUSE);
        add_case("another score", WAKES, &|beat| beat.score = 3);
        add_case("the former score", WAKES, &|_| {});
        add_case("a poll", WAKES, &|beat| beat.flags = Beat::POLL);
        add_case("another poll", WAKES, &|beat| beat.flags = Beat::POLL);
        add_case("the end of the polls", NEWEST, &|_| {});
        add_case("an echo", NEWEST, &|beat| beat.echo = Some(echo(NodeSet(5))));
        add_case("a name", NEWEST, &|beat| beat.name = name("beta"));
        add_case("another view", WAKES, &|beat| beat.dead_nodes = Some(NodeSet(4)));
        add_case("no view", WAKES, &|beat| beat.dead_nodes = None);
        add_case("another version of the votes", WAKES, &|beat| beat.votes_version = 1);
        add_case("another number of the votes", WAKES, &|beat| beat.membership_version = 1);
        add_case("another deadtime", WAKES, &|beat| beat.deadtime_us = 60_000);
        add_case("the original values", WAKES, &|_| {});
        add_case("another send time", NEWEST, &|beat| beat.sent_ns = 1);
        add_case("another keepalive", NEWEST, &|beat| beat.keepalive_us = 20_000);
        add_case("no ack any more: once acked stays acked", NEWEST, &|beat| beat.acked = NodeSet::EMPTY);
        add_case("an ack of an earlier incarnation of ours", NEWEST, &|beat| beat.acks[0].incarnation = 1);
        self.seq += 10;
        let mut unacked = beat(2, 10, 1);
        unacked.acked = NodeSet::EMPTY;
        self.on("an incarnation that has not acked ours", 0, frame(&unacked, 0), WAKES);
        self.on("which then acks it", 0, frame(&beat(2, 10, 2), 0), WAKES);
    }

    fn authenticity(&mut self) {
        let good = self.next();
        for offset in [at::STATE, at::FLAGS, at::SENT, at::VOTES_VERSION, at::SCREEN, at::SCREEN + 7] {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            self.rejected(&format!("byte {offset} damaged"), bad, Reject::Screen);
        }
        for offset in (HEADER_LEN..good.len()).step_by(7).chain(good.len() - TAG_LEN..good.len()) {
            let mut bad = good.clone();
            bad[offset] ^= 0x80;
            self.rejected(&format!("byte {offset} damaged"), bad.clone(), Reject::Screen);
            self.rejected(
                &format!("byte {offset} damaged, valid pre-check"),
                screened(bad, |_| ()),
                Reject::Digest,
            );
        }
        let mut other_key = good.clone();
        other_key[at::KEY] = 2;
        self.rejected("the id of another key", other_key, Reject::Screen);
        self.on("the same undamaged", 0, good, NEWEST);
    }

    fn sections(&mut self) {
        let mut change = |name: &str, change: &dyn Fn(&mut [u8])| {
            let frame = resigned(self.next(), change);
            self.rejected(name, frame, Reject::Sections);
        };
        change("more acks than there is room", &|body| body[HEADER_LEN..HEADER_LEN + 4].fill(255));
        change("acks that leave no room for the view", &|body| {
            body[HEADER_LEN..HEADER_LEN + 4].copy_from_slice(&[0, 0, 0, 7]);
        });
        change("more rows than there are groups", &|body| {
            body[at::SECTIONS] |= 4;
            body[HEADER_LEN + 4 + ACK_LEN + 4] = 65;
        });
        change("rows beyond the end", &|body| {
            body[at::SECTIONS] |= 4;
            body[HEADER_LEN + 4 + ACK_LEN + 4] = 3;
        });
        change("the most that a byte can claim", &|body| {
            body[at::SECTIONS] |= 4;
            body[HEADER_LEN + 4 + ACK_LEN + 4] = 255;
        });
        let fitting = resigned(self.next(), |body| {
            body[at::SECTIONS] |= 4;
            body[HEADER_LEN + 4 + ACK_LEN + 4] = 2;
        });
        self.on("as many rows as fit", 0, fitting, NEWEST);
        for later in [64, 128] {
            let frame = resigned(self.next(), |body| body[at::SECTIONS] |= later);
            self.on("a section that the kernel does not know", 0, frame, NEWEST);
        }
    }

    /// Adds cases for the optional echo and name sections, at and beyond their size limits.
    fn echoes_and_names(&mut self) {
        // The offset after one ack and a view.
        const FREE: usize = HEADER_LEN + 4 + ACK_LEN + 4;
        let mut change = |name: &str, expected: Outcome, section: u8, offset: usize, bytes: &[u8]| {
            let frame = resigned(self.next(), |body| {
                body[at::SECTIONS] |= section;
                body[offset..offset + bytes.len()].copy_from_slice(bytes);
            });
            self.on(name, 0, frame, expected);
        };
        let bad = Outcome::Rejected(Reject::Sections);
        change("an empty echo", NEWEST, SECTION_ECHO, FREE, &[0; 5]);
        change("an echo of the last link", NEWEST, SECTION_ECHO, FREE, &[7]);
        change("an echo with a link id out of range", bad, SECTION_ECHO, FREE, &[8]);
        change("an echo with a link id far out of range", bad, SECTION_ECHO, FREE, &[255]);
        change("as many rows as fit", NEWEST, SECTION_ECHO, FREE, &[0, 0, 0, 0, 0b111]);
        change("a row more than fits", bad, SECTION_ECHO, FREE, &[0, 0, 0, 0, 0b1111]);
        change("all rows, of which few fit", bad, SECTION_ECHO, FREE, &[0, 255, 255, 255, 255]);
        change("an empty name", bad, SECTION_NAME, FREE, &[0]);
        change("a one-byte name", NEWEST, SECTION_NAME, FREE, b"\x01b");
        change("the longest that fits", NEWEST, SECTION_NAME, FREE, &[30]);
        change("one byte more", bad, SECTION_NAME, FREE, &[31]);
        change("a name above the length limit", bad, SECTION_NAME, FREE, &[64]);
        change("the longest that a byte can claim", bad, SECTION_NAME, FREE, &[255]);
        let both = SECTION_ECHO | SECTION_NAME;
        let name_at = FREE + ECHO_HEAD_LEN;
        change("a name after an echo", NEWEST, both, name_at, b"\x01b");
        change("a name that just fits after an echo", NEWEST, both, name_at, &[25]);
        change("a name that does not fit after an echo", bad, both, name_at, &[26]);
        let all = both | SECTION_VOTES;
        change("an echo after an empty vote table", NEWEST, all, FREE + 1 + ECHO_HEAD_LEN, b"\x01b");
        change("an invalid link after an empty vote table", bad, all, FREE, &[0, 8]);
        self.longest_sections();
    }

    /// Adds cases in which an echo and a name fill the body exactly, and exceed it by one row or byte.
    fn longest_sections(&mut self) {
        self.seq += 1;
        let mut beat = beat(PEER, 6, self.seq);
        beat.echo = Some(echo(NodeSet(u32::MAX)));
        beat.name = name(&"n".repeat(63));
        self.on("an echo of all and the longest name", 0, frame(&beat, 0), NEWEST);
        self.seq += 1;
        beat.seq = self.seq;
        // Header 60, ack 24, view 4, then 5 + 8 * 17, and 1 + 17: 247, without a byte to spare.
        beat.echo = Some(echo(NodeSet(0x1_ffff)));
        beat.name = name(&"n".repeat(17));
        let full = frame(&beat, 0);
        let echo_at = HEADER_LEN + 4 + ACK_LEN + 4;
        let mut grown = resigned(full.clone(), |body| body[echo_at + 2] = 3);
        let name_at = echo_at + ECHO_HEAD_LEN + 18 * DELAY_LEN;
        self.rejected("a row too many before a name", grown.clone(), Reject::Sections);
        grown = resigned(grown, |body| body[name_at] = 9);
        self.on("an extra row with a shorter name", 0, grown, NEWEST);
        self.seq += 1;
        beat.seq = self.seq;
        self.on("to the last byte", 0, frame(&beat, 0), NEWEST);
        self.seq += 1;
        beat.seq = self.seq;
        let longer = resigned(frame(&beat, 0), |body| body[name_at - DELAY_LEN] = 18);
        self.rejected("a byte too many", longer, Reject::Sections);
    }

    /// Adds cases for the Ethernet, IP and UDP headers.
    fn packets(&mut self) {
        let mut add = |name: &str, link: u8, expected: Outcome, change: &dyn Fn(&mut Packet)| {
            self.seq += 1;
            let mut packet = Packet::on(link, frame(&beat(PEER, 6, self.seq), link));
            change(&mut packet);
            self.add(name, &packet, expected);
        };
        for (name, link) in [("IPv4", 0), ("IPv6", 1)] {
            let foreign = Outcome::Foreign;
            add(&format!("{name}, a VLAN tag"), link, NEWEST, &|p| p.tags = vec![0x8100]);
            add(&format!("{name}, two VLAN tags"), link, NEWEST, &|p| p.tags = vec![0x88a8, 0x8100]);
            add(&format!("{name}, three VLAN tags"), link, foreign, &|p| p.tags = vec![0x8100; 3]);
            add(&format!("{name}, Ethernet padding"), link, NEWEST, &|p| p.padding = 20);
            add(&format!("{name}, not UDP"), link, foreign, &|p| p.protocol = 6);
            add(&format!("{name}, no protocol"), link, foreign, &|p| p.protocol = 0);
            add(&format!("{name}, another port"), link, foreign, &|p| p.port = 695);
            add(&format!("{name}, UDP shorter than IP"), link, foreign, &|p| p.udp_len_error = -1);
            add(&format!("{name}, UDP longer than IP"), link, foreign, &|p| p.udp_len_error = 1);
            add(&format!("{name}, IP longer than the frame"), link, foreign, &|p| {
                p.udp_len_error = 1;
                p.ip_len_error = 1;
            });
            add(&format!("{name}, UDP length of none"), link, foreign, &|p| {
                p.udp_len_error = -8 - p.payload.len() as i32;
            });
        }
        for options in 1..=10 {
            add(&format!("{options} words of options"), 0, NEWEST, &|p| p.options = options);
        }
        add("options under two VLAN tags", 0, NEWEST, &|p| {
            p.options = 10;
            p.tags = vec![0x8100; 2];
        });
        add("don't fragment", 0, NEWEST, &|p| p.fragment = 0x4000);
        add("more fragments", 0, Outcome::Foreign, &|p| p.fragment = 0x2000);
        add("a fragment's offset", 0, Outcome::Foreign, &|p| p.fragment = 1);
        add("the last fragment", 0, Outcome::Foreign, &|p| p.fragment = 0x1fff);
        // The link's interface may be a VLAN on top of this one, and then receives the frame untagged.
        add("another interface's link, tagged", 2, Outcome::Foreign, &|p| p.tags = vec![0x8100]);
        add("another interface's link", 2, Outcome::Rejected(Reject::Link), &|_| {});
        add("another link of this one, tagged", 0, Outcome::Rejected(Reject::Link), &|p| {
            let other = Packet::on(3, Vec::new());
            p.tags = vec![0x8100];
            p.destination = other.destination;
            p.port = other.port;
        });
        add("another address", 0, Outcome::Foreign, &|p| p.destination = [10, 0, 0, 9].into());
        add("a group's address", 3, NEWEST, &|_| {});
        for (name, offset, value) in
            [("IP version 5", 14, 0x55), ("a header of 16 bytes", 14, 0x44), ("another ethertype", 12, 0x88)]
        {
            let mut packet = Packet::on(0, self.next()).bytes();
            packet[offset] = value;
            self.cases.push(Case { name: name.into(), packet, expected: Outcome::Foreign });
        }
    }

    /// Adds truncated packets and datagrams of every length.
    fn lengths(&mut self) {
        for link in [0, 1] {
            let payload = frame(&beat(PEER, 6, self.seq + 1), link);
            let whole = Packet::on(link, payload.clone()).bytes();
            for len in 14..whole.len() {
                let name = format!("link {link}, packet cut to {len}");
                self.cases.push(Case { name, packet: whole[..len].to_vec(), expected: Outcome::Foreign });
            }
            for len in 0..payload.len() {
                let expected = if len < 4 { Outcome::Foreign } else { Outcome::Rejected(Reject::Length) };
                self.on(&format!("link {link}, datagram of {len}"), link, payload[..len].to_vec(), expected);
            }
        }
        for len in (136..1460).filter(|len| len % 64 != 7 || *len > 1415) {
            let mut payload = self.next();
            payload.resize(len, 0);
            self.rejected(&format!("datagram of {len}"), payload, Reject::Length);
        }
        self.rejected("an unrelated datagram", vec![0x55; 300], Reject::Length);
        self.rejected("an unrelated datagram of a valid length", vec![0x55; 135], Reject::Magic);
    }

    /// Adds frames of every body size, up to all sections full.
    fn sizes(&mut self) {
        for groups in 0..=64u8 {
            self.seq += 1;
            let mut beat = beat(PEER, 6, self.seq);
            beat.has_claims = true;
            for claim in beat.claims.iter_mut().take(usize::from(groups)) {
                *claim = Claim { epoch: self.seq << 8, candidate: PEER, flags: Claim::HELD, ..Claim::NONE };
            }
            for node in agent_common::NodeId::all().take(usize::from(groups) / 2).skip(2) {
                beat.acked.insert(node);
            }
            let payload = frame(&beat, 0);
            let mut damaged = payload.clone();
            let last = damaged.len() - TAG_LEN - 1;
            damaged[last] ^= 1;
            let name = format!("{groups} groups, the body's last byte damaged");
            self.rejected(&name, damaged.clone(), Reject::Screen);
            self.rejected(&name, screened(damaged, |_| ()), Reject::Digest);
            let mut cut = payload.clone();
            *cut.last_mut().unwrap_or(&mut 0) ^= 1;
            self.rejected(&format!("{groups} groups, the tag's last byte damaged"), cut, Reject::Screen);
            self.on(&format!("{groups} groups, {} bytes", payload.len()), 0, payload, NEWEST);
        }
    }
}

fn echo(nodes: NodeSet) -> Echo {
    Echo { link: LinkId::FIRST, nodes, delay_ns: [-250_000; MAX_NODES] }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or(Name::NONE)
}
