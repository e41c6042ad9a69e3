//! Encodes a watermark as one line, which usually fits into one heartbeat.
//!
//! ```text
//! era number kind node unrelated abandoned system branch:end...
//! ```
//!
//! All numbers are hexadecimal. `kind` is an index into [`KINDS`], and the next three are bitmaps of node ids. A
//! reader skips further words without a colon.

use std::collections::BTreeSet;

use agent_common::NodeSet;
use agent_config::settings::Settings;
use agent_core::replication::{Position, Watermark, WatermarkKind};

const KINDS: [WatermarkKind; 5] = [
    WatermarkKind::Cleared,
    WatermarkKind::Flushed,
    WatermarkKind::Acknowledged,
    WatermarkKind::Chosen,
    WatermarkKind::Restored,
];

pub(in crate::control) fn encode(watermark: &Watermark, settings: &Settings) -> String {
    let Watermark { era, number, kind, node, position, unrelated, abandoned } = watermark;
    let kind = KINDS.iter().position(|known| known == kind).unwrap_or_default();
    let [node, unrelated, abandoned] =
        [&BTreeSet::from([node.clone()]), unrelated, abandoned].map(|names| ids(names, settings).0);
    let head =
        format!("{era:x} {number:x} {kind:x} {node:x} {unrelated:x} {abandoned:x} {:x}", position.system);
    position.branches.iter().fold(head, |line, (branch, end)| format!("{line} {branch:x}:{end:x}"))
}

pub(in crate::control) fn decode(line: &str, settings: &Settings) -> Option<Watermark> {
    let mut words = line.split(' ');
    let [era, number, kind, node, unrelated, abandoned, system] =
        std::array::from_fn(|_| u64::from_str_radix(words.next()?, 16).ok());
    let [era, node, unrelated, abandoned, system] =
        [era, node, unrelated, abandoned, system].map(|number| u32::try_from(number?).ok());
    let branches = words.filter_map(|word| word.split_once(':')).map(|(branch, end)| {
        Some((u32::from_str_radix(branch, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
    });
    Some(Watermark {
        era: era?,
        number: number?,
        kind: *KINDS.get(usize::try_from(kind?).ok()?)?,
        node: names(NodeSet(node?), settings).pop_first().unwrap_or_default(),
        position: Position { system: system?, branches: branches.collect::<Option<_>>()? },
        unrelated: names(NodeSet(unrelated?), settings),
        abandoned: names(NodeSet(abandoned?), settings),
    })
}

fn ids(names: &BTreeSet<String>, settings: &Settings) -> NodeSet {
    settings.known_nodes().filter(|(_, node)| names.contains(&node.name)).map(|(id, _)| id).collect()
}

pub(in crate::control) fn names(ids: NodeSet, settings: &Settings) -> BTreeSet<String> {
    settings.known_nodes().filter(|(id, _)| ids.contains(*id)).map(|(_, node)| node.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use agent_common::{GroupId, Topic};

    use super::*;
    use crate::control::fragments::capacity;

    fn settings() -> Settings {
        agent_config::parse("m.toml", include_str!("../../../../../configs/two-node.toml"), "alpha")
            .unwrap()
            .0
    }

    #[test]
    fn a_watermark_round_trips_and_later_words_are_skipped() {
        let line = "3 1f 2 2 1 0 abc 2:3000148";
        let watermark = decode(&format!("{line} later"), &settings()).unwrap();
        assert_eq!((watermark.kind, &*watermark.node), (WatermarkKind::Acknowledged, "beta"));
        assert_eq!(watermark.unrelated, ["alpha".to_owned()].into());
        assert_eq!(encode(&watermark, &settings()), line);
        for invalid in
            ["", "3 1f 2 2 1 0", "3 1f 9 2 1 0 abc", "3 1f 2 2 1 0 abc 2:x", "100000000 1 2 2 1 0 0"]
        {
            assert_eq!(decode(invalid, &settings()), None, "{invalid}");
        }
    }

    #[test]
    fn the_longest_watermark_is_sent_whole() {
        let branches = [(u32::MAX, u64::MAX), (u32::MAX - 1, u64::MAX)].into();
        let position = Position { system: u32::MAX, branches };
        let longest = Watermark { era: u32::MAX, number: u64::MAX, position, ..Watermark::default() };
        let longest_node_sets = 3 * "fffffff".len();
        let length = encode(&longest, &settings()).len() + longest_node_sets;
        assert!(length <= capacity(Topic::Watermark(GroupId::FIRST)), "{length}");
    }
}
