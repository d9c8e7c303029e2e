//! The configurations: small ones for `.ci/slow`, and large ones for `.ci/conformance explore`.
//!
//! Each spends its states on one danger. `docs/internals/exploration.md` lists them.

use crate::bounds::{
    Configuration,
    Event::{
        Change, Crash, Heartbeat, LoseEnd, PowerLoss, Propose, Purge, Read, Timeout, Transfer,
    },
    Line::{At, Elect, Settle},
};

const ALL: &[u64] = &[1, 2, 3];
const FOUR: &[u64] = &[1, 2, 3, 4];

/// Three voters; n1 leads, and all have applied its first entry.
const BASE: Configuration = Configuration {
    name: "",
    voters: 3,
    members: 3,
    append_entries: 8,
    script: &[Elect(ALL), Settle(ALL)],
    events: &[],
    in_flight: 2,
    losses: None,
    duplicates: 0,
    has_heartbeats: false,
    slow_disks: &[],
    slow_appliers: &[],
    goals: &[],
};

const ELECTION: Configuration = Configuration {
    name: "election",
    script: &[],
    events: &[(1, Timeout, &[1]), (1, Timeout, &[3]), (1, Crash, &[2])],
    slow_disks: &[2],
    goals: &["leader of t2", "commit of i2", "unsynced write lost", "truncation"],
    ..BASE
};

const THREE_TERMS: Configuration = Configuration {
    name: "three-terms",
    script: &[],
    events: &[(3, Timeout, ALL)],
    goals: &["leader of t3", "commit of i3", "truncation"],
    ..BASE
};

const FOUR_VOTERS: Configuration = Configuration {
    name: "four-voters",
    voters: 4,
    members: 4,
    script: &[],
    events: &[(1, Timeout, &[1]), (1, Timeout, &[4])],
    goals: &["leader of t2", "commit of i2", "truncation"],
    ..BASE
};

const REPLICATION: Configuration = Configuration {
    name: "replication",
    events: &[(2, Propose, &[1]), (1, Crash, ALL)],
    slow_disks: ALL,
    goals: &["commit of i3", "unsynced write lost"],
    ..BASE
};

const REORDERING: Configuration = Configuration {
    name: "reordering",
    events: &[(2, Propose, &[1])],
    in_flight: 4,
    losses: Some(1),
    duplicates: 1,
    goals: &["commit of i3"],
    ..BASE
};

/// n1 and n3 each have a first entry that no other member has, and have stepped down.
const FIGURE_8: Configuration = Configuration {
    name: "figure-8",
    append_entries: 1,
    script: &[
        Elect(&[1, 2]),
        Settle(&[1]),
        At(1, Timeout),
        Elect(&[3, 2]),
        Settle(&[3]),
        At(3, Timeout),
        At(1, Timeout),
        Settle(&[1, 2]),
    ],
    events: &[(1, Timeout, &[1]), (2, Timeout, &[3])],
    goals: &["leader of t4", "commit of i2", "truncation"],
    ..BASE
};

const READS: Configuration = Configuration {
    name: "reads",
    events: &[(2, Read, &[1]), (1, Timeout, &[3])],
    has_heartbeats: true,
    goals: &["read", "leader of t2", "commit of i2"],
    ..BASE
};

/// n1 is elected, and has yet to commit its first entry.
const FORWARDED_READ: Configuration = Configuration {
    name: "forwarded-read",
    script: &[Elect(&[1, 2])],
    events: &[(1, Read, ALL), (1, Timeout, &[2])],
    has_heartbeats: true,
    goals: &["read", "read without a round", "leader of t2", "commit of i2"],
    ..BASE
};

const CHANGE: Configuration = Configuration {
    name: "change",
    members: 4,
    script: &[Elect(FOUR), Settle(FOUR)],
    events: &[(1, Change(&[1, 4]), &[1]), (1, Propose, &[1]), (1, Timeout, &[2])],
    in_flight: 1,
    goals: &["change finished", "leader of t2", "commit of i3"],
    ..BASE
};

const LEARNER: Configuration = Configuration {
    name: "learner",
    voters: 2,
    events: &[(1, Change(ALL), &[1]), (1, Timeout, &[1]), (1, Timeout, &[2])],
    slow_appliers: &[2],
    goals: &["change finished", "joint election"],
    ..BASE
};

/// Only n1 and n2 have the committed second entry, and n2 loses it.
const LOST_END: Configuration = Configuration {
    name: "lost-end",
    script: &[Elect(ALL), Settle(ALL), At(1, Propose), Settle(&[1, 2]), At(2, LoseEnd)],
    events: &[(1, Timeout, &[2, 3]), (1, Heartbeat, &[1]), (1, Propose, &[1])],
    has_heartbeats: true,
    goals: &["matched index lowered", "restart distrusted", "commit of i3"],
    ..BASE
};

/// A log loses its end at any moment of a campaign (rule 34).
const LOST_END_IN_CAMPAIGN: Configuration = Configuration {
    name: "lost-end-in-campaign",
    events: &[(1, Propose, &[1]), (1, Timeout, &[3]), (1, LoseEnd, &[2])],
    goals: &["restart distrusted", "leader of t2"],
    ..BASE
};

/// n1 has three entries of term 1. n2 leads term 2, and has removed the learner n4 with the second entry.
const SNAPSHOT: Configuration = Configuration {
    name: "snapshot",
    members: 4,
    script: &[
        Elect(&[1, 2]),
        At(1, Propose),
        At(1, Propose),
        Settle(&[1]),
        Elect(&[2, 3]),
        Settle(&[2, 3]),
        At(2, Change(ALL)),
        Settle(&[2, 3]),
    ],
    events: &[(1, Purge, &[2]), (1, Heartbeat, &[2]), (1, Crash, &[1])],
    has_heartbeats: true,
    slow_disks: &[1],
    slow_appliers: &[1],
    goals: &["snapshot", "truncation", "unsynced write lost"],
    ..BASE
};

const TRANSFER: Configuration = Configuration {
    name: "transfer",
    events: &[(1, Transfer(2), &[1]), (1, Propose, &[1, 2]), (1, Timeout, &[3])],
    goals: &["leader of t3", "commit of i3"],
    ..BASE
};

/// The configurations of `.ci/slow`.
pub const SMALL: &[Configuration] = &[
    ELECTION,
    THREE_TERMS,
    FOUR_VOTERS,
    REPLICATION,
    REORDERING,
    FIGURE_8,
    READS,
    FORWARDED_READ,
    CHANGE,
    LEARNER,
    LOST_END,
    LOST_END_IN_CAMPAIGN,
    SNAPSHOT,
    TRANSFER,
];

/// The configurations of `.ci/conformance explore`.
pub const LARGE: &[Configuration] = &[
    Configuration {
        name: "election-large",
        events: &[(2, Timeout, ALL), (1, Crash, ALL)],
        slow_disks: ALL,
        ..ELECTION
    },
    Configuration {
        name: "three-terms-large",
        events: &[(3, Timeout, ALL), (1, Crash, &[2])],
        slow_disks: &[2],
        goals: &["leader of t3", "commit of i3", "truncation", "unsynced write lost"],
        ..THREE_TERMS
    },
    Configuration { name: "four-voters-large", in_flight: 3, ..FOUR_VOTERS },
    Configuration {
        name: "replication-large",
        events: &[(2, Propose, &[1]), (1, PowerLoss, ALL)],
        in_flight: 3,
        losses: Some(2),
        ..REPLICATION
    },
    Configuration {
        name: "failover-large",
        events: &[(1, Propose, &[1]), (1, Crash, ALL), (1, Timeout, &[2, 3])],
        goals: &["leader of t2", "commit of i3", "truncation", "unsynced write lost"],
        ..REPLICATION
    },
    Configuration {
        name: "reads-large",
        events: &[(2, Read, ALL), (1, Timeout, &[2]), (1, Propose, &[1])],
        ..FORWARDED_READ
    },
    Configuration {
        name: "change-large",
        events: &[(1, Change(&[2, 3, 4]), &[1]), (1, Timeout, FOUR)],
        in_flight: 2,
        slow_appliers: &[1, 2],
        goals: &["change finished", "joint election"],
        ..CHANGE
    },
    Configuration {
        name: "learner-large",
        events: &[(1, Change(ALL), &[1]), (2, Timeout, ALL), (1, PowerLoss, &[2])],
        ..LEARNER
    },
    Configuration {
        name: "lost-end-large",
        events: &[(1, Timeout, &[2]), (1, Timeout, &[3]), (1, Heartbeat, &[1]), (1, Propose, &[1])],
        ..LOST_END
    },
];

/// This configuration fails: a second timeout ends the wait for the only member with the entry
/// (decision 33).
pub const LOST_END_UNREACHABLE: Configuration = Configuration {
    name: "lost-end-unreachable",
    events: &[(1, Propose, &[1]), (2, Timeout, ALL), (1, LoseEnd, &[2])],
    ..LOST_END_IN_CAMPAIGN
};

/// The configuration of this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Configuration> {
    SMALL.iter().chain(LARGE).chain([&LOST_END_UNREACHABLE]).find(|bounds| bounds.name == name)
}
