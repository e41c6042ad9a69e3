//! Defines the id types for nodes, links, groups and keys, and bit sets of them. An id is always in range, so
//! it can index an array of the matching `MAX_*` size.

use core::ops::{BitAnd, BitOr, Sub};

pub const MAX_NODES: usize = 32;
pub const MAX_LINKS: usize = 8;
pub const MAX_GROUPS: usize = 64;

macro_rules! small_id {
    ($(#[$doc:meta])* $name:ident, $max:expr, $set:ident($bits:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        #[cfg_attr(feature = "serde", serde(try_from = "u8", into = "u8"))]
        #[repr(transparent)]
        pub struct $name(u8);

        impl $name {
            /// The first entry in the configuration.
            pub const FIRST: Self = Self(0);

            /// Returns `None` if `raw` is out of range.
            #[inline(always)]
            pub const fn new(raw: u8) -> Option<Self> {
                if (raw as usize) < $max { Some(Self(raw)) } else { None }
            }

            #[inline(always)]
            pub const fn raw(self) -> u8 {
                self.0
            }

            #[inline(always)]
            pub const fn index(self) -> usize {
                self.0 as usize
            }

            pub fn all() -> impl Iterator<Item = Self> {
                (0..$max as u8).map(Self)
            }
        }

        #[cfg(feature = "serde")]
        impl From<$name> for u8 {
            fn from(id: $name) -> Self {
                id.0
            }
        }

        #[cfg(feature = "serde")]
        impl TryFrom<u8> for $name {
            type Error = &'static str;

            fn try_from(raw: u8) -> Result<Self, Self::Error> {
                Self::new(raw).ok_or(concat!(stringify!($name), " out of range"))
            }
        }

        /// One bit for each id.
        #[derive(Clone, Copy, PartialEq, Eq, Default, Hash, Debug)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        #[repr(transparent)]
        pub struct $set(pub $bits);

        impl $set {
            pub const EMPTY: Self = Self(0);

            #[inline(always)]
            pub const fn contains(self, id: $name) -> bool {
                self.0 & (1 << id.raw()) != 0
            }

            #[inline(always)]
            pub const fn insert(&mut self, id: $name) {
                self.0 |= 1 << id.raw();
            }

            #[inline(always)]
            pub const fn remove(&mut self, id: $name) {
                self.0 &= !(1 << id.raw());
            }

            #[inline(always)]
            pub const fn len(self) -> usize {
                self.0.count_ones() as usize
            }

            #[inline(always)]
            pub const fn is_empty(self) -> bool {
                self.0 == 0
            }

            pub fn iter(self) -> impl Iterator<Item = $name> {
                let mut rest = self;
                core::iter::from_fn(move || {
                    // The empty set has more trailing zeros than any id.
                    let id = $name::new(rest.0.trailing_zeros() as u8)?;
                    rest.remove(id);
                    Some(id)
                })
            }
        }

        impl FromIterator<$name> for $set {
            fn from_iter<I: IntoIterator<Item = $name>>(ids: I) -> Self {
                let mut set = Self::EMPTY;
                ids.into_iter().for_each(|id| set.insert(id));
                set
            }
        }

        impl BitOr for $set {
            type Output = Self;

            fn bitor(self, other: Self) -> Self {
                Self(self.0 | other.0)
            }
        }

        impl BitAnd for $set {
            type Output = Self;

            fn bitand(self, other: Self) -> Self {
                Self(self.0 & other.0)
            }
        }

        /// Set difference.
        impl Sub for $set {
            type Output = Self;

            fn sub(self, other: Self) -> Self {
                Self(self.0 & !other.0)
            }
        }
    };
}

small_id!(
    /// A node's zero-based index in the configuration's `[[node]]` list.
    NodeId,
    MAX_NODES,
    NodeSet(u32)
);
small_id!(
    /// A link's zero-based index in the configuration's `[[link]]` list.
    LinkId,
    MAX_LINKS,
    LinkSet(u8)
);
small_id!(
    /// A group's zero-based index in this node's `[[group]]` list. Another node may list it elsewhere, so
    /// heartbeats identify it by a hash of its name.
    GroupId,
    MAX_GROUPS,
    GroupSet(u64)
);

/// A key's id, 1 to 255.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub struct KeyId(core::num::NonZeroU8);

impl KeyId {
    /// Returns `None` if `raw` is zero.
    #[inline(always)]
    pub const fn new(raw: u8) -> Option<Self> {
        match core::num::NonZeroU8::new(raw) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    #[inline(always)]
    pub const fn raw(self) -> u8 {
        self.0.get()
    }
}

impl NodeSet {
    /// Returns the `count` nodes with the lowest ids.
    pub const fn first(count: u8) -> Self {
        Self(if count as usize >= MAX_NODES { u32::MAX } else { (1 << count) - 1 })
    }
}
