//! Identifiers and counters.

use core::fmt;

use uuid::Uuid;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident, $letter:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// The value before the first one.
            pub const ZERO: Self = Self(0);

            /// Wraps a plain number from the wire or the disk.
            #[must_use]
            pub const fn new(value: u64) -> Self {
                Self(value)
            }

            /// The plain number, for the wire, the disk and arithmetic.
            #[must_use]
            pub const fn value(self) -> u64 {
                self.0
            }

            /// The next value; the largest stays the largest, which no real count reaches.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// The previous value; zero stays zero.
            #[must_use]
            pub const fn previous(self) -> Self {
                Self(self.0.saturating_sub(1))
            }

            /// Whether this is the value before the first one.
            #[must_use]
            pub const fn is_zero(self) -> bool {
                self.0 == 0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($letter, "{}"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

counter! {
    /// A leader's term (Raft §5.1).
    Term, "t"
}
counter! {
    /// An index in the log; the first entry is at 1.
    LogIndex, "i"
}
counter! {
    /// A node's id, chosen by the operator; 0 means no node.
    NodeId, "n"
}
counter! {
    /// The number of a change. Keys have one counter; locks, instances, documents and members share
    /// another, the coordination revision. Revisions of different counters are not comparable.
    Revision, "r"
}
counter! {
    /// An event's position in the global order; without gaps, from 1.
    Position, "p"
}
counter! {
    /// A session's id: the number of the entry that opened it; 0 means no session.
    SessionId, "s"
}
counter! {
    /// A lock's fencing token: the revision of its grant.
    FencingToken, "f"
}

impl LogIndex {
    /// The index `count` entries later, or the largest.
    #[must_use]
    pub const fn forward(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// How many entries this is after `earlier`; zero if it is not.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

macro_rules! identity {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Uuid);

        impl $name {
            /// Wraps a UUID.
            #[must_use]
            pub const fn new(uuid: Uuid) -> Self {
                Self(uuid)
            }

            /// Parses the text form; `None` if it is not a UUID.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Uuid::try_parse(text).ok().map(Self)
            }

            /// The UUID.
            #[must_use]
            pub const fn uuid(self) -> Uuid {
                self.0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

identity! {
    /// A cluster's id, generated when it is founded.
    ClusterId
}
identity! {
    /// A disk's incarnation, generated when a data directory is created, so that a wiped disk is
    /// distinguished from the one before it (rule 20).
    Incarnation
}

impl Incarnation {
    /// The owner of files that belong to no member, such as the state of a standby.
    pub const NONE: Self = Self(Uuid::nil());

    /// The bytes with which a file names its owner.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }

    /// The inverse of [`Incarnation::to_bytes`].
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }
}
