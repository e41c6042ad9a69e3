//! Encodes the watermarks. Their lags follow the item, where release 0.5.0 ignores them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::{GroupWatermarks, Item};
use crate::replication::{Position, Watermark, WatermarkKind};

/// The fields of a [`Watermark`], without its lags.
pub(super) type Fields = (
    u32,
    u64,
    WatermarkKind,
    String,
    Position,
    BTreeSet<String>,
    BTreeSet<String>,
);
/// The lags by group and node.
type Lags = BTreeMap<String, BTreeMap<String, u64>>;

pub(super) fn encode(sender: u8, watermarks: &GroupWatermarks) -> Option<Vec<u8>> {
    let mut newest = BTreeMap::new();
    let mut all_lags = Lags::new();
    for (group, watermark) in watermarks.clone() {
        let Watermark {
            era,
            number,
            kind,
            node,
            position,
            unrelated,
            abandoned,
            lags,
        } = watermark;
        if !lags.is_empty() {
            all_lags.insert(group.clone(), lags);
        }
        newest.insert(group, (era, number, kind, node, position, unrelated, abandoned));
    }
    let item = Item::Watermarks { sender, newest };
    if all_lags.is_empty() {
        super::encode(&item)
    } else {
        super::encode(&(item, all_lags))
    }
}

/// `rest` is what follows the item.
pub(super) fn decode(newest: BTreeMap<String, Fields>, rest: &[u8]) -> GroupWatermarks {
    let mut all_lags: Lags = postcard::from_bytes(rest).unwrap_or_default();
    let mut watermarks = GroupWatermarks::new();
    for (group, (era, number, kind, node, position, unrelated, abandoned)) in newest {
        let lags = all_lags.remove(&group).unwrap_or_default();
        watermarks.insert(
            group,
            Watermark {
                era,
                number,
                kind,
                node,
                position,
                unrelated,
                abandoned,
                lags,
            },
        );
    }
    watermarks
}
