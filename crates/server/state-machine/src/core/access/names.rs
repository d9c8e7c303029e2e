//! Names as grants see them: what a request touches, and the sets that grants cover.

use std::borrow::Cow;

use bytes::Bytes;

use quorate_proto::{
    ELECTION_PREFIX, SHARD_PREFIX,
    auth::v1::{Grant, Kind},
};
use quorate_types::KeyRange;

/// The longest name of a namespace, in bytes.
pub(crate) const NAMESPACE_BYTES_MAX: usize = 63;

/// The names of one kind that a request touches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Names<'a> {
    /// One name.
    Exact(Cow<'a, [u8]>),
    /// All names with this prefix.
    Prefix(Cow<'a, [u8]>),
    /// A range of keys.
    Range(KeyRange),
}

impl<'a> Names<'a> {
    /// One name.
    pub fn exact(name: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self::Exact(Cow::Borrowed(name.as_ref()))
    }

    /// All names with a prefix.
    pub fn prefix(prefix: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self::Prefix(Cow::Borrowed(prefix.as_ref()))
    }

    /// The keys of a request, in the wire form of a range.
    #[must_use]
    pub fn keys(key: &'a Bytes, range_end: &Bytes) -> Self {
        if range_end.is_empty() {
            return Self::exact(key);
        }
        let range = KeyRange::from_wire(key, range_end);
        if range == KeyRange::prefix(key) { Self::prefix(key) } else { Self::Range(range) }
    }

    /// The names of a grant.
    #[must_use]
    pub fn of(grant: &'a Grant) -> Self {
        if grant.prefix { Self::prefix(&grant.name) } else { Self::exact(&grant.name) }
    }

    /// The smallest of the names.
    #[must_use]
    pub fn first(&self) -> &[u8] {
        match self {
            Self::Exact(name) | Self::Prefix(name) => name,
            Self::Range(range) => &range.start,
        }
    }

    /// Whether this is a single name.
    #[must_use]
    pub const fn is_exact(&self) -> bool {
        matches!(self, Self::Exact(_))
    }

    /// Whether a name is included.
    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => **exact == *name,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Range(range) => range.contains(name),
        }
    }

    /// A copy that borrows nothing.
    #[must_use]
    pub fn into_owned(self) -> Names<'static> {
        match self {
            Self::Exact(name) => Names::Exact(name.into_owned().into()),
            Self::Prefix(prefix) => Names::Prefix(prefix.into_owned().into()),
            Self::Range(range) => Names::Range(range),
        }
    }
}

/// The kind and name by which a name or prefix is authorized: the lock of an election has the name
/// of the election, and that of a shard counts as its set.
pub(crate) fn normalize(kind: Kind, name: &[u8]) -> (Kind, &[u8]) {
    if kind != Kind::Lock {
        return (kind, name);
    }
    let Some(rest) = name.strip_prefix(SHARD_PREFIX.as_bytes()) else {
        return (kind, name.strip_prefix(ELECTION_PREFIX.as_bytes()).unwrap_or(name));
    };
    match rest.iter().rposition(|byte| !byte.is_ascii_digit()) {
        Some(at) if rest[at] == b'/' => (Kind::Shards, &rest[..at]),
        _ => (Kind::Shards, rest),
    }
}

/// The namespace that a name is in if it exists: what precedes the first slash.
#[must_use]
pub fn namespace_of(kind: Kind, name: &[u8]) -> Option<&[u8]> {
    let (_, name) = normalize(kind, name);
    let slash = name.iter().take(NAMESPACE_BYTES_MAX + 1).position(|&byte| byte == b'/')?;
    Some(&name[..slash])
}

/// A set of names: ascending ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NameSet(Vec<KeyRange>);

impl NameSet {
    /// The names of a kind that these grants cover.
    pub(crate) fn of<'a>(kind: Kind, grants: impl Iterator<Item = &'a Grant>) -> Self {
        let all = grants.flat_map(|grant| ranges(kind, grant));
        let mut all: Vec<KeyRange> = all.filter(|range| !range.is_empty()).collect();
        all.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        all.dedup_by(|next, last| {
            let touches = last.end.as_ref().is_none_or(|end| next.start <= *end);
            if touches && ends_before(&last.end, &next.end) {
                last.end = next.end.take();
            }
            touches
        });
        Self(all)
    }

    pub(crate) fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    /// Whether all these names are in the set. An empty or reversed range needs its first key.
    pub(crate) fn covers(&self, names: &Names<'_>) -> bool {
        let first = names.first();
        let Some(range) = self.from(first).first().filter(|range| range.contains(first)) else {
            return false;
        };
        match names {
            Names::Exact(_) => true,
            Names::Prefix(prefix) => !ends_before(&range.end, &KeyRange::prefix(prefix).end),
            Names::Range(wanted) => !ends_before(&range.end, &wanted.end),
        }
    }

    /// The ranges that have a name at or after `name`.
    pub(crate) fn from(&self, name: &[u8]) -> &[KeyRange] {
        let is_past = |range: &KeyRange| range.end.as_deref().is_some_and(|end| end <= name);
        &self.0[self.0.partition_point(is_past)..]
    }
}

fn ends_before(one: &Option<Bytes>, other: &Option<Bytes>) -> bool {
    one.as_ref().is_some_and(|one| other.as_ref().is_none_or(|other| one < other))
}

/// The ranges of stored names of a kind that a grant covers.
///
/// The ranges for the locks of shard sets serve scans and may be too wide, because `shard/a/1` of
/// the set `a` is among the locks of the sets `a/...`. A single lock must be checked by its
/// [normalized](normalize) name.
fn ranges(kind: Kind, grant: &Grant) -> Vec<KeyRange> {
    let range = |name: &[u8]| match grant.kind() {
        _ if grant.prefix => KeyRange::prefix(name),
        Kind::Key => KeyRange::single(name),
        // Other names have no zero byte. In rows, one separates a name from a token or an id.
        _ => KeyRange { end: Some([name, &[1]].concat().into()), ..KeyRange::single(name) },
    };
    match (kind, grant.kind()) {
        (Kind::Lock, Kind::Shards) => {
            let slash: &[u8] = if grant.prefix { b"" } else { b"/" };
            vec![KeyRange::prefix(&[SHARD_PREFIX.as_bytes(), &grant.name, slash].concat())]
        }
        (Kind::Lock, Kind::Lock) if !grant.name.is_empty() => {
            // The grant covers the elections of its names. Its own range is cut around the reserved
            // prefixes, so that a prefix such as `e` does not cover all elections.
            let mut rest = range(&grant.name);
            let mut all = vec![range(&[ELECTION_PREFIX.as_bytes(), &grant.name].concat())];
            for reserved in [ELECTION_PREFIX, SHARD_PREFIX] {
                let KeyRange { start, end: after } = KeyRange::prefix(reserved.as_bytes());
                let before = Some(start);
                let end = if ends_before(&rest.end, &before) { rest.end.clone() } else { before };
                all.push(KeyRange { start: rest.start.clone(), end });
                rest.start = rest.start.max(after.expect("a slash is not the last byte"));
            }
            all.push(rest);
            all
        }
        (_, granted) if granted == kind => vec![range(&grant.name)],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_proto::auth::v1::Access;

    fn set(kind: Kind, prefix: bool, name: &[u8]) -> NameSet {
        NameSet::of(kind, [Grant { prefix, ..Grant::exact(Access::Read, kind, name) }].iter())
    }

    fn covers(set: &NameSet, key: &'static [u8], end: &'static [u8]) -> bool {
        set.covers(&Names::keys(&Bytes::from_static(key), &Bytes::from_static(end)))
    }

    #[test]
    fn a_range_must_lie_wholly_within_the_grants() {
        let shop = set(Kind::Key, true, b"shop/");
        assert!(covers(&shop, b"shop/a", b"") && covers(&shop, b"shop/", b"shop0"));
        assert!(covers(&shop, b"shop/b", b"a"), "a reversed range is empty");
        for (key, end) in [
            (&b"shop/"[..], &b"\0"[..]),
            (b"shop2", b""),
            (b"shop", b"shop0"),
            (b"shop/", b"shop0\0"),
        ] {
            assert!(!covers(&shop, key, end), "{key:?} to {end:?}");
        }
        let high = set(Kind::Key, true, b"a\xff");
        assert!(covers(&high, b"a\xff", b"b") && !covers(&high, b"b", b""));
        assert!(covers(&set(Kind::Key, true, b"\xff"), b"\xff", b"\0"));
        assert!(!covers(&set(Kind::Key, false, b"a"), b"a\0", b""));
    }

    #[test]
    fn the_lock_of_an_election_is_authorized_by_the_name_of_the_election() {
        let shop = set(Kind::Lock, true, b"shop/");
        assert!(shop.covers(&Names::exact("election/shop/x")));
        assert!(shop.covers(&Names::prefix("election/shop/")));
        assert!(!shop.covers(&Names::prefix("election/")));
        let e = set(Kind::Lock, true, b"e");
        assert!(e.covers(&Names::exact("election/e1")) && e.covers(&Names::exact("exit")));
        assert!(!e.covers(&Names::exact("election/shop/x")) && !e.covers(&Names::prefix("e")));
        assert!(set(Kind::Lock, true, b"").covers(&Names::prefix("")));
    }

    fn name() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0, 1, b'a', b'b', 0xff]), 0..4)
    }

    proptest! {
        #[test]
        fn a_set_has_exactly_the_names_of_its_grants(
            grants in prop::collection::vec((name(), any::<bool>()), 0..6),
            wanted in name(),
            rest in name(),
        ) {
            let grant = |(name, prefix)| Grant { prefix, ..Grant::exact(Access::Read, Kind::Key, name) };
            let grants: Vec<_> = grants.into_iter().map(grant).collect();
            let set = NameSet::of(Kind::Key, grants.iter());
            let allows = |name: &[u8]| grants.iter().any(|grant| Names::of(grant).contains(name));
            prop_assert_eq!(set.covers(&Names::exact(&wanted)), allows(&wanted));
            if set.covers(&Names::prefix(&wanted)) {
                prop_assert!(allows(&[wanted, rest].concat()));
            }
        }
    }
}
