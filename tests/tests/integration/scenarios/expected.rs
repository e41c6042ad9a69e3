//! Reads the lists of the violations that do not fail a cell.

const KNOWN_FAILURES: &str = include_str!("known-failures.txt");
const EXCEPTIONS: &str = include_str!("exceptions.txt");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Exception,
    KnownFailure,
}

pub(super) struct Entry {
    pub(super) kind: Kind,
    pub(super) cell: &'static str,
    /// A rule and a phase, such as `1/fault`.
    pub(super) key: &'static str,
    /// The symptom, or the section of the manual.
    pub(super) text: &'static str,
}

pub(super) fn entries() -> Vec<Entry> {
    let mut entries = Vec::new();
    for (kind, list) in [(Kind::KnownFailure, KNOWN_FAILURES), (Kind::Exception, EXCEPTIONS)] {
        for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let fields =
                line.split_once(' ').and_then(|(cell, rest)| Some((cell, rest.trim().split_once(' ')?)));
            let (cell, (keys, text)) =
                fields.unwrap_or_else(|| panic!("expected CELL RULE/PHASE TEXT: {line}"));
            entries.extend(keys.split(',').map(|key| Entry { kind, cell, key, text: text.trim() }));
        }
    }
    entries
}

mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::cells::CELLS;
    use super::*;

    #[test]
    fn each_entry_names_a_cell() {
        for Entry { cell, .. } in entries() {
            assert!(CELLS.iter().any(|known| known.name == cell), "there is no cell {cell}");
        }
    }

    #[test]
    fn each_exception_names_a_section_of_the_manual() {
        for Entry { text, .. } in entries().into_iter().filter(|entry| entry.kind == Kind::Exception) {
            let (page, section) = text.split_once(": ").expect(text);
            let page =
                fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).expect(text);
            assert!(page.contains(&format!("## {section}\n")), "no such section: {text}");
        }
    }
}
