//! Names the physical slots of the nodes.

/// Maximum length of a slot name (`NAMEDATALEN - 1`).
const NAME_MAX: usize = 63;

/// Returns the name of the physical slot for `node`.
pub(super) fn slot_name(node: &str) -> String {
    let name = "xbeat_".to_owned() + &node.bytes().map(escape).collect::<String>();
    name.chars().take(NAME_MAX).collect()
}

/// Slot names may contain only lowercase letters, digits and underscores.
fn escape(byte: u8) -> String {
    match byte {
        b'a'..=b'z' | b'0'..=b'9' => char::from(byte).to_string(),
        _ => format!("_{byte:02x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_are_valid() {
        assert_eq!(slot_name("beta"), "xbeat_beta");
        assert_eq!(slot_name("DB-1"), "xbeat__44_42_2d1");
        assert_eq!(slot_name(&"n".repeat(63)).len(), NAME_MAX);
    }
}
