//! Parses and validates the values that TOML has no type for: durations, sizes, names, interface names,
//! and addresses with a prefix length.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

pub(crate) const DURATION_MAX: Duration = Duration::from_secs(86_400);
pub(crate) const NAME_MAX: usize = 63;
/// PATH_MAX. No single-line value needs to be longer.
const LINE_MAX: usize = 4096;
/// IFNAMSIZ - 1.
pub(crate) const INTERFACE_MAX: usize = 15;

/// A validation error, phrased to follow the key's name: "`name` is empty".
type Reason = &'static str;

/// Parses `10ms`, `1.5s`, `500us`, `2min` or `1h`. A bare number is seconds, as in ha.cf.
pub fn duration(text: &str) -> Result<Duration, Reason> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digits).ok_or("does not begin with a number")?;
    let number: f64 = number.parse().map_err(|_| "does not begin with a number")?;
    let seconds = match unit.trim() {
        "us" | "\u{b5}s" => number / 1e6,
        "ms" => number / 1e3,
        "" | "s" => number,
        "min" => number * 60.0,
        "h" => number * 3600.0,
        _ => return Err("has a unit that is not us, ms, s, min or h"),
    };
    if seconds > DURATION_MAX.as_secs_f64() {
        return Err("is longer than a day");
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| "does not begin with a number")
}

/// Formats a duration so that [`duration`] can parse it.
pub fn show_duration(span: Duration) -> String {
    let us = span.as_micros();
    let seconds = span.as_secs();
    if span.subsec_nanos() == 0 && seconds > 60 && seconds.is_multiple_of(3600) {
        format!("{}h", seconds / 3600)
    } else if span.subsec_nanos() == 0 && seconds > 60 && seconds.is_multiple_of(60) {
        format!("{}min", seconds / 60)
    } else if us >= 1_000_000 {
        decimal(span.as_secs_f64(), "s")
    } else if us >= 1_000 {
        decimal(span.as_secs_f64() * 1e3, "ms")
    } else {
        decimal(span.as_secs_f64() * 1e6, "us")
    }
}

/// Parses `64kB`, `16MB` or `1GB`. As in the databases' own settings, a unit is 1024 of the next smaller one, and a
/// bare number is bytes.
pub(crate) fn size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match unit.trim().to_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

fn decimal(value: f64, unit: &str) -> String {
    let text = format!("{value:.3}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    format!("{text}{unit}")
}

/// Checks the name of a cluster, node or group.
pub(crate) fn name(text: &str) -> Result<(), Reason> {
    if text.is_empty() {
        Err("is empty")
    } else if text.chars().count() > NAME_MAX {
        Err("has more than 63 characters")
    } else if text.chars().all(|c| c == '.') {
        Err("has only dots")
    } else if text.chars().all(is_name_char) {
        Ok(())
    } else {
        Err("has a character that is not a letter, a digit, '.', '_' or '-'")
    }
}

pub(crate) fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// Returns whether the text is a valid name for a node, a group or a cluster.
pub fn is_name(text: &str) -> bool {
    name(text).is_ok()
}

/// Checks a single-line text, such as a program argument or a path.
pub(crate) fn line(text: &str) -> Result<(), Reason> {
    if text.trim().is_empty() {
        Err("is empty")
    } else if text.contains(char::is_control) {
        Err("has a control character")
    } else if text.len() > LINE_MAX {
        Err("has more than 4096 bytes")
    } else {
        Ok(())
    }
}

pub(crate) fn absolute(text: &str) -> Result<(), Reason> {
    line(text)?;
    if text.starts_with('/') { Ok(()) } else { Err("is not an absolute path") }
}

/// Checks an interface's name by the kernel's rules.
pub(crate) fn interface(text: &str) -> Result<(), Reason> {
    if text.is_empty() {
        Err("is empty")
    } else if text.len() > INTERFACE_MAX {
        Err("has more than 15 characters, which no interface has")
    } else if text == "."
        || text == ".."
        || text.contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | ':' | '"' | '\\'))
    {
        Err("has a character that no interface name has")
    } else {
        Ok(())
    }
}

/// Parses `10.0.0.1/24`, or `10.0.0.1`, which means `/32` (`/128` for IPv6).
pub fn prefixed(text: &str) -> Result<(IpAddr, u8), Reason> {
    let (address, length) = match text.split_once('/') {
        Some((address, length)) => (address, Some(length)),
        None => (text, None),
    };
    let address: IpAddr = address.parse().map_err(|_| "is not an IP address")?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let length = match length.map(str::parse) {
        None => bits,
        Some(Ok(length)) => length,
        Some(Err(_)) if netmask_to_cidr(text).is_some() => {
            return Err("has a netmask instead of a prefix length");
        }
        Some(Err(_)) => return Err("has no number after the '/'"),
    };
    match (1..=bits).contains(&length) {
        true => Ok((address, length)),
        false if address.is_ipv4() => Err("has a prefix length that is not between 1 and 32"),
        false => Err("has a prefix length that is not between 1 and 128"),
    }
}

/// Converts netmask notation to CIDR: `10.0.0.1/255.255.255.0` becomes `10.0.0.1/24`.
pub fn netmask_to_cidr(text: &str) -> Option<String> {
    let (address, mask) = text.split_once('/')?;
    let mask = mask.parse::<Ipv4Addr>().ok()?.to_bits();
    let is_mask = mask.leading_ones() + mask.trailing_zeros() == u32::BITS;
    is_mask.then(|| format!("{address}/{}", mask.leading_ones()))
}

/// Formats a TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Formats a TOML key, with quotes if it needs them.
pub(crate) fn key(name: &str) -> String {
    let bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if bare { name.to_owned() } else { quoted(name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations() {
        let us = Duration::from_micros;
        for (text, expected) in [
            ("10ms", Ok(us(10_000))),
            ("1.5s", Ok(us(1_500_000))),
            ("500us", Ok(us(500))),
            (" 2 s ", Ok(us(2_000_000))),
            (".5", Ok(us(500_000))),
            ("2min", Ok(us(120_000_000))),
            ("1h", Ok(us(3_600_000_000))),
            ("", Err("does not begin with a number")),
            ("fast", Err("does not begin with a number")),
            ("-1s", Err("does not begin with a number")),
            ("1.2.3s", Err("does not begin with a number")),
            ("1m", Err("has a unit that is not us, ms, s, min or h")),
            ("1 fortnight", Err("has a unit that is not us, ms, s, min or h")),
            ("86401", Err("is longer than a day")),
        ] {
            assert_eq!(duration(text), expected, "{text:?}");
        }
    }

    #[test]
    fn long_durations_are_shown_in_their_unit() {
        for (seconds, text) in [(60, "60s"), (90, "90s"), (300, "5min"), (7200, "2h")] {
            assert_eq!(show_duration(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn prefixes() {
        assert_eq!(prefixed("10.0.0.1/24"), Ok(("10.0.0.1".parse().unwrap(), 24)));
        assert_eq!(prefixed("10.0.0.1").map(|(_, length)| length), Ok(32));
        assert_eq!(prefixed("fd00::1").map(|(_, length)| length), Ok(128));
        assert_eq!(prefixed("10.0.0.1/33"), Err("has a prefix length that is not between 1 and 32"));
        assert_eq!(prefixed("10.0.0.1/0"), Err("has a prefix length that is not between 1 and 32"));
        assert_eq!(prefixed("10.0.0.1/"), Err("has no number after the '/'"));
        assert_eq!(prefixed("10.0.0/24"), Err("is not an IP address"));
        assert_eq!(prefixed("10.0.0.1/255.255.255.0"), Err("has a netmask instead of a prefix length"));
        for (mask, length) in
            [("255.255.255.0", Some("24")), ("255.255.255.255", Some("32")), ("255.0.255.0", None)]
        {
            let expected = length.map(|length| format!("10.0.0.1/{length}"));
            assert_eq!(netmask_to_cidr(&format!("10.0.0.1/{mask}")), expected);
        }
    }

    #[test]
    fn names() {
        assert_eq!(name("alpha-1.example"), Ok(()));
        assert_eq!(name(""), Err("is empty"));
        assert_eq!(name(".."), Err("has only dots"));
        assert_eq!(name("a b"), Err("has a character that is not a letter, a digit, '.', '_' or '-'"));
        assert_eq!(interface("eth0.100"), Ok(()));
        assert_eq!(
            interface("a-very-long-interface"),
            Err("has more than 15 characters, which no interface has")
        );
        assert_eq!(interface("eth0:1"), Err("has a character that no interface name has"));
    }

    proptest! {
        #[test]
        fn formatted_durations_round_trip(us in 1u64..3_600_000_000) {
            let span = Duration::from_micros(us);
            let back = duration(&show_duration(span)).unwrap();
            let error = back.abs_diff(span);
            prop_assert!(error <= span / 1_000, "{} gave {back:?}", show_duration(span));
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in "\\PC{0,20}") {
            let _ = (duration(&text), name(&text), interface(&text), prefixed(&text));
        }
    }
}
