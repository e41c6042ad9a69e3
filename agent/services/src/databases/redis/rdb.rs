//! Reads the creation time from the header of an RDB snapshot file.

/// Length of the RDB file prefix that contains the auxiliary field `ctime`.
pub(super) const RDB_HEADER: u64 = 256;
/// `RDB_OPCODE_AUX` and the length-prefixed key.
const RDB_CTIME: &[u8] = b"\xfa\x05ctime";
/// `RDB_ENCVAL` with `RDB_ENC_INT32`. After 2038, the value is a decimal string instead.
const RDB_INT32: u8 = 0xc2;

/// Returns the snapshot's creation time in Unix seconds, given the first bytes of its file.
pub(super) fn snapshot_time(header: &[u8]) -> Option<u64> {
    let key = header.windows(RDB_CTIME.len()).position(|window| window == RDB_CTIME)?;
    match header.get(key + RDB_CTIME.len()..)? {
        [RDB_INT32, value @ ..] => Some(u32::from_le_bytes(*value.first_chunk()?).into()),
        [length, digits @ ..] => str::from_utf8(digits.get(..usize::from(*length))?).ok()?.parse().ok(),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_time_of_a_snapshot_is_read_in_both_encodings() {
        let time = |value: &[u8]| {
            snapshot_time(&[b"REDIS0010\xfa\x09redis-ver\x067.0.15", RDB_CTIME, value].concat())
        };
        assert_eq!(time(b"\xc2\x01\x00\x00\x60\xfa"), Some(0x6000_0001));
        assert_eq!(time(b"\x0a2200000000\xfa"), Some(2_200_000_000));
        assert_eq!([time(b"\xc2\x01"), time(b"\x0a22"), time(b""), snapshot_time(b"")], [None; 4]);
    }

    proptest! {
        #[test]
        fn a_truncated_header_gives_no_time(time in 0..4_000_000_000_u64, rest in vec(any::<u8>(), 0..20)) {
            let value = match i32::try_from(time) {
                Ok(time) => [&[RDB_INT32][..], &time.to_le_bytes()].concat(),
                Err(_) => format!("\x0a{time}").into_bytes(),
            };
            let header = [b"REDIS0011", RDB_CTIME, &value].concat();
            prop_assert!((0..header.len()).all(|end| snapshot_time(&header[..end]).is_none()));
            prop_assert_eq!(snapshot_time(&[header, rest].concat()), Some(time));
        }

        #[test]
        fn any_value_gives_a_time_only_in_a_known_encoding(value in vec(any::<u8>(), 0..300)) {
            if snapshot_time(&[RDB_CTIME, &value].concat()).is_some() {
                prop_assert!(matches!(value[..], [RDB_INT32, ..] | [_, b'+' | b'0'..=b'9', ..]));
            }
        }
    }
}
