//! Compares a command's output with what a page shows.

/// A line that stands for any number of lines.
const ELLIPSIS: &str = "...";
/// A duration may be printed in another unit on the next run.
const TIME_UNITS: [&str; 6] = ["ns", "us", "ms", "s", "min", "h"];

/// Returns whether the lines are equal, apart from numbers, blanks and omissions.
pub(super) fn matches(shown: &[String], real: &[String]) -> bool {
    let [shown, real] =
        [shown, real].map(|lines| lines.iter().map(|line| normalize(line)).collect::<Vec<_>>());
    matches_from(&shown, &real)
}

/// Returns whether the page shows more than omissions.
pub(super) fn shows_text(shown: &[String]) -> bool {
    shown.iter().any(|line| line.trim() != ELLIPSIS)
}

fn matches_from(shown: &[String], real: &[String]) -> bool {
    match shown.split_first() {
        None => real.is_empty(),
        Some((line, rest)) if line == ELLIPSIS => {
            (0..=real.len()).any(|skipped| matches_from(rest, &real[skipped..]))
        }
        Some((line, rest)) => real.first() == Some(line) && matches_from(rest, &real[1..]),
    }
}

/// Replaces each number, with its unit of time, by `0`. IPv4 addresses stay.
fn normalize(line: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.split_whitespace() {
        let (stem, punctuation) = word.split_at(word.trim_end_matches([',', '.', ':', ';', ')']).len());
        match words.last_mut() {
            Some(number) if number.ends_with('0') && TIME_UNITS.contains(&stem) => {
                number.push_str(punctuation)
            }
            // The second part of a duration such as `1 min 5 s`.
            Some(number) if number.ends_with('0') && stem.parse::<u64>().is_ok() => {
                number.push_str(punctuation)
            }
            _ if stem.matches('.').count() == 3 => words.push(word.to_owned()),
            _ => words.push(mask_numbers(word)),
        }
    }
    words.join(" ")
}

fn mask_numbers(word: &str) -> String {
    let mut masked = String::new();
    for character in word.chars() {
        if !character.is_ascii_digit() {
            masked.push(character);
        } else if masked.ends_with("0.") || masked.ends_with("0,") {
            masked.pop();
        } else if !masked.ends_with('0') {
            masked.push('0');
        }
    }
    masked
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn numbers_and_omitted_lines_may_differ_but_no_word_or_address() {
        for (shown, real, expected) in [
            ("up  149 us, at 13:05:59", "up 1.2 ms, at 09:00:01", true),
            ("for 59 s.", "for 1 min 5 s.", true),
            ("a\n...\nd", "a\nb\nc\nd", true),
            ("a\n...\nd", "a\nd\ne", false),
            ("alpha serves", "beta serves", false),
            ("serves 10.0.0.100/24", "serves 10.0.0.101/24", false),
            ("", "error", false),
        ] {
            let [shown, real] = [shown, real].map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(matches(&shown, &real), expected, "{shown:?} and {real:?}");
        }
    }
}
