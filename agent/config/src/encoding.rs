//! Decodes text files, and detects look-alike characters. Windows editors add a byte order mark or write
//! UTF-16, and text pasted from a web page or a word processor has typographic or invisible characters.

use encoding_rs::UTF_8;
use zeroize::Zeroizing;

/// Marks where a file stops being valid. TOML cannot contain this character.
pub const INVALID_CHAR: char = '\0';

/// Decodes UTF-8, or the UTF-16 that a byte order mark announces, and turns CRLF into `\n`. If any bytes are invalid,
/// the text has an [`INVALID_CHAR`], so that no parser accepts it.
pub fn decode(bytes: &[u8]) -> String {
    let (mut text, is_malformed) = decode_lossy(bytes);
    if is_malformed && let Some(at) = text.find(char::REPLACEMENT_CHARACTER) {
        text.remove(at);
        text.insert(at, INVALID_CHAR);
    }
    text
}

/// Like [`decode`], but invalid bytes become U+FFFD. Also returns whether there were any.
pub fn decode_lossy(bytes: &[u8]) -> (String, bool) {
    let mut decoder = UTF_8.new_decoder();
    // Neither string ever grows, since that would leave copies of secrets behind.
    let capacity = decoder.max_utf8_buffer_length(bytes.len()).unwrap_or_default();
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    let (_, _, is_malformed) = decoder.decode_to_string(bytes, &mut text, true);
    (Vec::from_iter(text.split("\r\n")).join("\n"), is_malformed)
}

/// Returns whether the line is a git merge conflict marker.
pub fn is_conflict_marker(line: &str) -> bool {
    matches!(line.split_whitespace().next(), Some("<<<<<<<" | "=======" | ">>>>>>>"))
}

/// A character that looks like another one, or is invisible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookalike {
    pub name: &'static str,
    /// The intended character, or `None` if it should be removed.
    pub meant: Option<char>,
}

impl Lookalike {
    /// Returns the suggested fix.
    pub fn remedy(self) -> String {
        match self.meant {
            Some(' ') => "write a plain space instead".to_owned(),
            Some(meant) => format!("write {meant} instead"),
            None => "remove it".to_owned(),
        }
    }
}

/// Makes foreign text safe for one line of a log or a terminal: replaces control characters and bidirectional overrides.
pub fn sanitize(text: &str) -> String {
    let replace = |character: char| match character {
        '\n' | '\r' | '\t' => ' ',
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '?',
        _ if character.is_control() => '?',
        _ => character,
    };
    text.chars().map(replace).collect()
}

/// Applies [`sanitize`] to each line.
pub fn sanitize_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(sanitize)).join("\n")
}

pub fn lookalike(c: char) -> Option<Lookalike> {
    let (name, meant) = match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", Some(' ')),
        '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => ("a typographic space", Some(' ')),
        '\u{200b}'..='\u{200d}' | '\u{2060}' => ("a zero-width space", None),
        '\u{ad}' => ("a soft hyphen", None),
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            ("an invisible mark for the direction of writing", None)
        }
        '\u{feff}' => ("a byte order mark", None),
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => ("a typographic quote", Some('"')),
        '\u{2018}'..='\u{201b}' => ("a typographic quote", Some('\'')),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", Some('-')),
        _ => return None,
    };
    Some(Lookalike { name, meant })
}

/// Replaces look-alike characters by the intended ones. Dashes are left alone, because one may stand for two
/// hyphens.
pub fn replace_lookalikes(text: &str) -> String {
    let chars = text.chars().filter_map(|c| match lookalike(c) {
        Some(Lookalike { meant: Some('-'), .. }) | None => Some(c),
        Some(Lookalike { meant, .. }) => meant,
    });
    chars.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_encodings_are_decoded() {
        let text = "node alpha # größer\nnode beta\n";
        let windows = text.replace('\n', "\r\n");
        let utf16 = |to_bytes: fn(u16) -> [u8; 2], text: &str| {
            text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>()
        };
        let marked = format!("\u{feff}{windows}");
        for (how, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("Windows", windows.as_bytes().to_vec()),
            ("byte order mark", marked.as_bytes().to_vec()),
            ("PowerShell", utf16(u16::to_le_bytes, &marked)),
            ("UTF-16, big-endian", utf16(u16::to_be_bytes, &marked)),
        ] {
            assert_eq!(decode(&bytes), text, "{how}");
        }
        assert_eq!(decode(b"gr\xf6\xdfer"), "gr\0\u{fffd}er", "another code page");
        assert_eq!(decode("\u{fffd}".as_bytes()), "\u{fffd}", "`xbeat import` may write one into a comment");
        assert!(decode(&utf16(u16::to_le_bytes, text)).contains(INVALID_CHAR), "UTF-16 without a mark");
        assert_eq!(decode(b""), "");
    }

    #[test]
    fn lookalikes_are_replaced() {
        let pasted = "node\u{a0}alpha\u{200b} \u{201c}x\u{201d} \u{2018}y\u{2019} z\u{2013}z \u{fc}\n";
        assert_eq!(replace_lookalikes(pasted), "node alpha \"x\" 'y' z\u{2013}z \u{fc}\n");
    }
}
