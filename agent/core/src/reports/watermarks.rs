//! Converts the watermarks to their wire format, and back. Their lags follow the item.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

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

pub(super) fn split(watermarks: &BTreeMap<String, Watermark>) -> (BTreeMap<String, Fields>, Lags) {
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
    (newest, all_lags)
}

/// `rest` is what follows the item.
pub(super) fn join(newest: BTreeMap<String, Fields>, rest: &[u8]) -> BTreeMap<String, Watermark> {
    let mut all_lags: Lags = postcard::from_bytes(rest).unwrap_or_default();
    let mut watermarks = BTreeMap::new();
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
