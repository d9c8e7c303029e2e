//! The first seed with each feature. The plans of earlier seeds stay as they were.

/// From this seed on, some plans have small limits or appends with conditions. Earlier seeds do not change, because tests
/// expect certain bugs to be found with them.
pub(crate) const SMALL_LIMITS_FROM: u64 = 1_000;

/// From this seed on, some plans have probes.
pub(crate) const PROBES_FROM: u64 = 2_000;

/// From this seed on, some plans have mixed versions.
pub(crate) const UPGRADES_FROM: u64 = 4_000;

/// From this seed on, the leaders of most plans read old entries from their disks.
pub(crate) const STORED_LOG_FROM: u64 = 9_000;

/// From this seed on, some plans change configuration documents.
pub(crate) const DOCUMENTS_FROM: u64 = 2_000;

/// From this seed on, most plans have incremental snapshots.
pub(crate) const DELTAS_FROM: u64 = 4_000;

/// From this seed on, some plans have persistent queries.
pub(crate) const QUERIES_FROM: u64 = 3_000;

/// From this seed on, some plans change the members.
pub(crate) const MEMBERS_FROM: u64 = 4_000;

/// From this seed on, some plans trim and delete the streams of consumer groups.
pub(crate) const GROUPS_FROM: u64 = 4_200;

/// From this seed on, free disk space may hover around its limit.
pub(crate) const HOVERING_FROM: u64 = 15_000;

/// In each period of seeds, the first one in which a shortage of disk space also limits deletions of keys.
pub(crate) const DELETION_LIMITS_FROM: u64 = 4_500;

pub(crate) const DELETION_LIMITS_PERIOD: u64 = 5_000;

/// From this seed on, the shortages of disk space in every other plan stop only events.
pub(crate) const EVENT_LIMITS_FROM: u64 = 500_000;

/// From this seed on, every eleventh plan has tenants, except among the seeds that older tests use.
pub(crate) const TENANTS_FROM: u64 = 1_100;

/// The same for every thirteenth plan and leases, unless it has tenants or limits deletions.
pub(crate) const LEASES_FROM: u64 = 1_200;

/// From this seed on, every ninth plan has transactions and sagas, unless it has tenants or leases
/// or limits deletions.
pub(crate) const TRANSACTIONS_FROM: u64 = 100_000;

/// From this seed on, another ninth of the plans has shards, unless they have tenants or leases.
pub(crate) const SHARDS_FROM: u64 = 200_000;

/// From this seed on, a third ninth has topics, compaction and erasure, with the same exceptions.
pub(crate) const TOPICS_FROM: u64 = 300_000;

/// From this seed on, the members in two of three plans with shards report their loads, and some fail.
pub(crate) const FAILING_LOADS_FROM: u64 = 600_000;
