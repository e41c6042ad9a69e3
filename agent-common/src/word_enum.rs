//! Declares enums whose values appear as fixed words in JSON, text and metrics.

/// Declares each enum together with its words, so that no value can lack one.
#[macro_export]
macro_rules! word_enums {
    ($($(#[$meta:meta])* pub enum $name:ident { $($(#[$doc:meta])* $value:ident $(= $raw:literal)? => $word:literal),+ $(,)? })+) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $(#[$meta])*
        pub enum $name {
            $($(#[$doc])* $value $(= $raw)?),+
        }

        impl $name {
            pub const ALL: &'static [Self] = &[$(Self::$value),+];

            pub const fn word(self) -> &'static str {
                match self { $(Self::$value => $word),+ }
            }

            pub fn from_word(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.word() == word)
            }
        }
    )+};
}
