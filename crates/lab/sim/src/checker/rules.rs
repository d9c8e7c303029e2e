//! The rules for histories, each with a stable name.

/// The name and the meaning of each rule, as in `docs/laboratory/linearizability-checks.md`.
pub const RULES: &[(&str, &str)] = &[
    (
        "linearizable",
        "some order of the operations explains every response and respects which calls returned before others began",
    ),
    (
        "real-time-order",
        "if a call returned before another began, its revision is not above that of the other's response, and below it if the other is a write",
    ),
    ("revision-unique", "each revision belongs to one change"),
    ("read-value", "a read returns the value that the key had at the revision that it names"),
    ("compare-value", "a comparison uses the value that the key had"),
    ("phantom-value", "no client sees a value before a client wrote it"),
    ("write-once", "a write takes effect at most once"),
    ("refused-seen", "a refused change is never visible"),
    ("stale-read-goes-back", "a client's stale reads never go back to a lower revision"),
    ("watch-order", "a watch reports revisions in ascending order, and each change once"),
    ("watch-atomic", "a watch reports all changes of a revision before it reports anything later"),
    ("watch-gap", "a watch misses no change in its range"),
    ("watch-value", "a watch reports the value that was written at that revision"),
    ("watch-range", "a watch reports only keys in its range and revisions after its start"),
    (
        "watch-progress",
        "after a progress notification, a watch reports nothing at or below its revision",
    ),
    ("watch-compacted", "a watch is refused only because of a compaction that a client requested"),
    ("session-unique", "each session has its own id"),
    ("session-ended", "a closed session is not renewed or used"),
    ("session-lost", "a session lives for its TTL after its last renewal"),
    ("lock-token-grows", "a later grant of a lock has a larger token"),
    ("lock-token-unique", "each token of a lock is granted once"),
    ("lock-token-phantom", "no client receives a token that was not granted"),
    ("lock-exclusive", "a lock is granted again only after a release, a closed session or its TTL"),
    ("lock-holder", "a description of a lock is true at the revision that it names"),
    ("lock-release", "a lock is released once, by the token that holds it"),
    ("lock-renewal", "a lock is renewed only while the token holds it"),
    ("lock-lost", "a holder keeps its lock until its TTL may have expired"),
    ("lock-required", "a write that requires a lock takes effect only while the token holds it"),
    (
        "guard-stale-token",
        "the guarded resource accepts no token below the largest that it has seen",
    ),
    (
        "guard-wrong-refusal",
        "the guarded resource accepts a token that is at least as large as any that it can have seen",
    ),
    (
        "event-agree",
        "all clients receive the same event at a position, and at a version of a stream",
    ),
    ("event-order", "a later append gets later positions"),
    ("event-dense", "the versions of a stream and the positions have no gaps"),
    ("event-acknowledged", "an acknowledged event stays at its version and position"),
    ("event-once", "an event is recorded once"),
    ("event-phantom", "no client receives an event before a client appended it"),
    ("event-refused", "the events of a refused append are never delivered"),
    ("event-lost", "a read of a stream returns every event that was acknowledged before"),
    (
        "event-expected-version",
        "an append takes effect only at the version that it expects, and is refused only at another",
    ),
    ("subscription-gap", "a subscription starts where requested, and misses and repeats nothing"),
    (
        "discovery-visible",
        "a registered instance is listed until it is deregistered or its TTL may have expired",
    ),
    (
        "discovery-gone",
        "an instance is not listed before it is registered or after it is deregistered",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = RULES.iter().map(|(name, _)| *name).collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
    }
}
