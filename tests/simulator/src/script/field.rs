//! Reads and writes the values of a script's `key=value` pairs.

use std::time::Duration;

/// True nanoseconds.
pub(crate) type Span = u64;
/// A probability in permille, written as a percentage.
pub(crate) type Share = u64;
/// A bitmask of nodes, links or groups.
pub(crate) type Set = u32;
pub(crate) type Number = u64;
pub(crate) type Signed = i64;
pub(crate) type Count = u8;
pub(crate) type Flag = bool;

/// A span that outlasts every run, and can still be added to a time.
pub(crate) const FOREVER: Span = u64::MAX / 4;
pub(crate) const ALL: Set = 0xff;
/// Stands for the node that serves the first group at the time of the step.
pub(crate) const HOLDER: Set = 1 << 8;
/// Stands for the gateway's switch port.
pub(crate) const GATEWAY: Set = 1 << 9;

const UNITS: [(&str, u64); 4] = [("ns", 1), ("us", 1000), ("ms", 1_000_000), ("s", 1_000_000_000)];
/// The longest span that may be written as a number.
const SPAN_MAX: Span = 3600 * 1_000_000_000;
const NAMED_MEMBERS: [(&str, Set); 2] = [("holder", HOLDER), ("gateway", GATEWAY)];

/// A type whose values are written as words.
pub(crate) trait Words: Copy + PartialEq + 'static {
    const WORDS: &[(&str, Self)];
}

/// The object-safe side of [`Words`].
pub(crate) trait Word {
    fn word(&self) -> &'static str;
    fn choices(&self) -> Vec<&'static str>;
    fn choose(&mut self, word: &str) -> Option<()>;
}

impl<T: Words> Word for T {
    fn word(&self) -> &'static str {
        T::WORDS.iter().find(|(_, value)| value == self).map_or("?", |(word, _)| word)
    }

    fn choices(&self) -> Vec<&'static str> {
        T::WORDS.iter().map(|(word, _)| *word).collect()
    }

    fn choose(&mut self, word: &str) -> Option<()> {
        T::WORDS.iter().find(|(known, _)| *known == word).map(|(_, value)| *self = *value)
    }
}

/// A place for the value of one key.
pub(crate) enum Field<'a> {
    Span(&'a mut Span),
    Share(&'a mut Share),
    Set(&'a mut Set),
    Number(&'a mut Number),
    Signed(&'a mut Signed),
    Count(&'a mut Count),
    Flag(&'a mut Flag),
    Duration(&'a mut Duration),
    Word(&'a mut dyn Word),
}

/// The keys of one line.
pub(crate) type Fields<'a> = Vec<(&'static str, Field<'a>)>;

impl Field<'_> {
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Span(span) => format_span(**span),
            Self::Duration(span) => format_span(u64::try_from(span.as_nanos()).unwrap_or(FOREVER)),
            Self::Share(permille) => format!("{}%", **permille as f64 / 10.0),
            Self::Set(set) => format_set(**set),
            Self::Number(number) => number.to_string(),
            Self::Signed(number) => number.to_string(),
            Self::Count(count) => count.to_string(),
            Self::Flag(is_on) => if **is_on { "yes" } else { "no" }.to_owned(),
            Self::Word(word) => word.word().to_owned(),
        }
    }

    /// Sets the value. Returns `None` if `text` is not of the [expected](Self::expected) kind.
    pub(crate) fn set(&mut self, text: &str) -> Option<()> {
        match self {
            Self::Span(span) => **span = parse_span(text)?,
            Self::Duration(span) => **span = Duration::from_nanos(parse_span(text)?),
            Self::Share(permille) => {
                **permille = parse_decimal(text.strip_suffix('%')?, 10).filter(|share| *share <= 1000)?
            }
            Self::Set(set) => **set = parse_set(text)?,
            Self::Number(number) => **number = text.parse().ok()?,
            Self::Signed(number) => **number = text.parse().ok()?,
            Self::Count(count) => **count = text.parse().ok()?,
            Self::Flag(is_on) => **is_on = ["no", "yes"].iter().position(|word| *word == text)? == 1,
            Self::Word(word) => word.choose(text)?,
        }
        Some(())
    }

    pub(crate) fn expected(&self) -> String {
        match self {
            Self::Span(_) | Self::Duration(_) => {
                "a duration of up to an hour, in s, ms, us or ns, or `forever`"
            }
            Self::Share(_) => "a percentage with at most one decimal, such as 0.5%",
            Self::Set(_) => "a list of numbers, such as 0,2, or `all`, `none` or `holder`",
            Self::Number(_) | Self::Signed(_) => "a whole number",
            Self::Count(_) => "a number below 256",
            Self::Flag(_) => "`yes` or `no`",
            Self::Word(word) => return format!("one of {}", word.choices().join(", ")),
        }
        .to_owned()
    }
}

pub(crate) fn format_span(span: Span) -> String {
    if span >= FOREVER {
        return "forever".to_owned();
    }
    format!("{:?}", Duration::from_nanos(span))
        .replace('µ', "u")
        .replace("0ns", if span == 0 { "0s" } else { "0ns" })
}

pub(crate) fn parse_span(text: &str) -> Option<Span> {
    if text == "forever" {
        return Some(FOREVER);
    }
    let (number, unit) = UNITS.iter().find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, *unit)))?;
    parse_decimal(number, unit).filter(|span| *span <= SPAN_MAX)
}

/// Returns the product of a decimal number and `unit`, if that is a whole number.
fn parse_decimal(text: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let product = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(unit.into())?;
    u64::try_from(product / scale).ok().filter(|_| product.is_multiple_of(scale))
}

fn format_set(set: Set) -> String {
    let numbers = members(set).map(|member| member.to_string());
    let names = NAMED_MEMBERS.iter().filter(|(_, bit)| set & bit != 0).map(|(name, _)| (*name).to_owned());
    match set {
        0 => "none".to_owned(),
        ALL => "all".to_owned(),
        _ => numbers.chain(names).collect::<Vec<_>>().join(","),
    }
}

fn parse_set(text: &str) -> Option<Set> {
    text.split(',').try_fold(0, |set, member| {
        let names = NAMED_MEMBERS.iter().chain(&[("all", ALL), ("none", 0)]);
        let named = names.copied().find(|(name, _)| *name == member).map(|(_, bits)| bits);
        let numbered = member.parse::<u8>().ok().filter(|number| *number < 8).map(|number| 1 << number);
        Some(set | named.or(numbered)?)
    })
}

/// Returns the numbers in a set.
pub(crate) fn members(set: Set) -> impl Iterator<Item = u8> {
    (0..8).filter(move |member| set >> member & 1 == 1)
}

/// Rounds `number` down to so many significant digits.
pub(crate) fn round(number: u64, digits: u32) -> u64 {
    let step = 10_u64.pow((number.max(1).ilog10() + 1).saturating_sub(digits));
    if number >= FOREVER { number } else { number / step * step }
}
