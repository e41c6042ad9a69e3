//! Lists the reasons for rejecting a received frame. Counter indexes, metric labels and log texts all come
//! from this enum. Its order is that of the checks, cheapest first.

macro_rules! rejects {
    ($($(#[$doc:meta])* $name:ident = $index:literal, $label:literal, $text:literal;)*) => {
        /// The reason why a frame sent to this cluster's port was rejected.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(u8)]
        pub enum Reject {
            $($(#[$doc])* $name = $index,)*
        }

        impl Reject {
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];
            pub const COUNT: usize = Self::ALL.len();

            /// Returns the metric label, in snake case.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            /// Returns the cause and the remedy, for `status` and the log.
            pub const fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

rejects! {
    /// The payload is not 55 + 64k + 16 bytes, or more than the largest frame.
    Length = 0, "length", "another program sends to this port: give xbeat a `port` of its own";
    /// No magic: something else uses this port.
    Magic = 1, "magic", "another program sends to this port: give xbeat a `port` of its own";
    /// The magic of another version.
    Version = 2, "version", "the sender runs a release that cannot form a cluster with this one: stop all nodes, then start them with the same release";
    Cluster = 3, "cluster", "another cluster uses the same port: give each its own `port`. If the sender belongs to this cluster, give it the same `name` in [cluster]";
    /// A node that the configuration does not list.
    Node = 4, "node", "the sender is not in the configuration of this node: copy the same file to all nodes, then run `xbeat reload` on each";
    /// A link that does not exist, or not on this interface, port or address.
    Link = 5, "link", "it arrived on another link than the sender used: compare `interface` and the addresses of each [[link]] with the cables";
    /// A key id that the key file does not list.
    Key = 6, "key", "it is signed with a key that this node does not have: copy the same keys.toml to all nodes, then run `xbeat reload` on each";
    Timing = 7, "timing", "the sender's `deadtime` is longer than `initdead` here: copy the same file to all nodes, then run `xbeat reload` on each";
    /// An incarnation below the highest one received.
    Incarnation = 8, "incarnation", "it is from before the sender's last start. If this continues, two machines have the same node id, as after cloning one, or recorded heartbeats are being replayed";
    TooOld = 9, "too_old", "it arrived far too late. If this continues, two machines have the same node id, as after cloning one, or recorded heartbeats are being replayed";
    Duplicate = 10, "duplicate", "it arrived twice. If this continues, two machines have the same node id, as after cloning one, or recorded heartbeats are being replayed";
    Screen = 11, "screen", "the sender has another key, or the heartbeat was damaged on the way: compare keys.toml on both nodes";
    Digest = 12, "digest", "its signature is wrong, and neither another key nor damage explains that: the sender is faulty, or heartbeats are being forged. Inspect that machine";
    /// Authentic, but its sections do not parse.
    Sections = 13, "sections", "the sender runs a release that this one cannot read: stop all nodes, then start them with the same release";
    /// The frame is authentic, but has this node's own id. This is checked last.
    OwnNode = 14, "own_node", "another machine is the same node as this one, as after cloning it: give it a name of its own. Or the network sends this node's heartbeats back to it";
}

impl Reject {
    /// Returns the index of its counter.
    #[inline(always)]
    pub const fn index(self) -> usize {
        self as usize
    }

    /// Returns whether the replay window rejected the frame, before it was authenticated.
    #[inline(always)]
    pub const fn is_outdated(self) -> bool {
        matches!(self, Self::Incarnation | Self::TooOld | Self::Duplicate)
    }

    /// Returns whether the frame may be meant for another receiver, and so must pass to the network stack
    /// (invariant I7 in ARCHITECTURE.md).
    #[inline(always)]
    pub const fn passes(self) -> bool {
        match self {
            Self::Length | Self::Magic | Self::Version | Self::Cluster => true,
            // Some NICs strip the VLAN tag. A heartbeat for eth0.7 then looks like one on eth0, and must
            // continue to eth0.7.
            Self::Link => true,
            Self::Node
            | Self::Key
            | Self::Timing
            | Self::Incarnation
            | Self::TooOld
            | Self::Duplicate
            | Self::Screen
            | Self::Digest
            | Self::Sections
            | Self::OwnNode => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reject;

    #[test]
    fn indices_are_dense_and_labels_unique() {
        for (index, reason) in Reject::ALL.iter().enumerate() {
            assert_eq!(reason.index(), index);
            assert!(!reason.text().is_empty());
            let same = Reject::ALL.iter().filter(|other| other.label() == reason.label()).count();
            assert_eq!(same, 1, "{} is used twice", reason.label());
        }
    }
}
