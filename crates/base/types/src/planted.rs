//! Bugs that tests inject on purpose, to prove that the simulator finds them. Each is a line of
//! [`plant!`](crate::plant) where the rule is implemented.
//!
//! This module needs the feature `lab`. Without `simulated`, only the few bugs that the laboratory teaches
//! can be injected. A bug affects one thread, which runs a simulation: no setting, variable or RPC plants
//! one in a node (decision 29).

use std::{cell::Cell, marker::PhantomData};

/// A bug that a developer could introduce. Most name the rule that they break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The log's record of term and vote is written without the vote (rule 13).
    VoteNotPersisted,
    /// A vote is sent before it is durable (rule 13).
    VoteSentBeforeDurable,
    /// A candidate's deadline passes while its own vote is being written to the disk.
    CandidateDeadlineKept,
    /// Log time is the leader's own wall clock.
    LogTimeOfOneClock,
    /// Log time follows any jump of the clocks of a quorum.
    FollowsClockJump,
    /// The vote resets whenever a member becomes a follower, even in the same term (rule 17).
    VoteForgottenInTerm,
    /// The log reports entries as durable without a sync (rule 13).
    AcknowledgedBeforeSync,
    /// A follower acknowledges entries that are not durable yet (rule 13).
    AppendAcknowledgedEarly,
    /// The leader counts its own entry before `Persisted` (rule 14).
    OwnAppendCountedEarly,
    /// An entry of an old term is committed by counting (Raft §5.4.2).
    OldTermCommittedByCount,
    /// A follower commits up to a heartbeat's commit index although its log may differ from the
    /// leader's.
    HeartbeatCommitsBlindly,
    /// A read is confirmed by the leader alone (rule 12).
    ReadWithoutQuorum,
    /// A read joins the round that is already in flight (rule 12).
    ReadJoinsEarlierRound,
    /// A read is served before the first commit of the term (rule 11).
    ReadBeforeFirstCommit,
    /// A proposal is dropped without an outcome during a leadership transfer.
    ProposalDroppedInTransfer,
    /// Every append truncates later entries, without a conflict and even if they are committed
    /// (rule 17).
    AppendTruncatesAlways,
    /// A snapshot that conflicts with the log does not remove the later entries (rule 3).
    SnapshotKeepsSuffix,
    /// A segment that is shorter than its header states passes for a shorter log (rule 23).
    ShortSegmentAccepted,
    /// A log whose newest segment is gone passes for a shorter log (rule 23).
    LostSegmentAccepted,
    /// A leader never sends entries again that a member has acknowledged and lost (rule 33).
    MatchedNeverLowered,
    /// The pre-vote of a restarted member counts before its log is verified (rule 34).
    UnverifiedVoteTrusted,
    /// A leader keeps leading although its data is damaged (rule 35).
    DamagedLeaderStays,
    /// A read from the log on disk returns an entry that a later leader replaced.
    ReplacedEntryRead,
    /// Revisions, and with them fencing tokens, start again with a snapshot (rule L2).
    TokenRestartsAtSnapshot,
    /// A snapshot is loaded without the remembered requests.
    RequestsLostAtSnapshot,
    /// A request that was executed is executed again when it is retried (rule 19).
    RetryAppliedTwice,
    /// A request that was forgotten is executed again, although its UUIDv7 shows its age.
    ForgottenRequestRunsAgain,
    /// A transaction commits although its session has ended (rule T1).
    CommitWithoutSession,
    /// A tenant aborts the transaction of any user that could write a name of its namespace.
    ForeignTransactionAborted,
    /// The finished decisions of all namespaces share one order of dropping.
    DecisionsWithoutShare,
    /// The erasures of all namespaces count against one limit.
    ErasuresWithoutShare,
    /// A namespace keeps no notice beyond the cluster's latest.
    NoticesWithoutShare,
    /// The put streams of all namespaces share one order of forgetting.
    PutStreamsWithoutShare,
    /// A few namespaces can take all users of the cluster.
    UsersWithoutShare,
    /// A refused commit pauses the first persistent query, instead of its own.
    ForeignQueryPaused,
    /// A tenant's erasure changes the audit events of other users.
    ForeignAuditEventEdited,
    /// A resolver finishes a branch for which the database answers "unknown XID" (rule T4).
    UnknownXidFinishes,
    /// A commit whose comparison fails is refused, and no abort is stored; the client rolls back (rule T2).
    FailedConditionRefused,
    /// A resolver's decisions come from the state of a node that is behind (rule T2).
    StaleResolve,
    /// A resolver finishes branches by a scan that began before it read their decisions (rule T4).
    ScanBeforeRead,
    /// A branch of a committed transaction is committed although the decision does not list it (rule T2).
    UnlistedBranchCommitted,
    /// The cluster in a transaction's id is ignored, so an id from before a restore counts as aborted (rule T6).
    ClusterIdIgnored,
    /// A committed transaction counts as aborted once its decision is dropped (rule T1).
    ForgottenCommitRolledBack,
    /// A barrier stores no row for a compensation that precedes its action (rule G2).
    EmptyCompensationForgotten,
    /// A saga's runner does not compensate the step whose outcome is unknown (rule G1).
    UnknownStepNotCompensated,
    /// A cancellation does not compensate the step in flight (rule G3).
    CancelSkipsStepInFlight,
    /// A saga is cancelled although its confirmations have begun (rule G3).
    CancelAfterLastAction,
    /// A cancellation overwrites progress that it has not read (rule G3).
    CancelWithoutComparison,
    /// The condition of an append considers only the last event.
    ConditionSeesLastEvent,
    /// Of an append to several streams, only the events of the first one are recorded.
    SecondStreamLost,
    /// The report of a probe is applied although the instance has changed since the probe began.
    StaleProbeReportApplied,
    /// The report of a probe puts an instance back into service.
    ProbeEndsMaintenance,
    /// An instance with a probe can report its own health.
    OwnReportOverridesProbe,
    /// A new registration ignores the operator's maintenance of its id.
    RegistrationEndsMaintenance,
    /// An instance that drains or resumes itself ends an operator's maintenance.
    OwnStateEndsMaintenance,
    /// A critical instance is removed before its time.
    CriticalRemovedEarly,
    /// Neither recovery nor maintenance clears the time of an instance's removal.
    RemovalTimeOutlastsRecovery,
    /// A document is published although it was validated against an earlier schema.
    OutdatedSchemaCheckCounts,
    /// A rollback builds on the newest content instead of the old one.
    RollbackKeepsContent,
    /// The versions of a deleted document stay in its history.
    DeletionKeepsHistory,
    /// An event of a consumer group is lost if its consumer does not settle it in time.
    TimedOutDeliveryLost,
    /// Events that timed out together are delivered together again.
    TimedOutBatchRepeated,
    /// A group does not count a new consumer, so its list of consumers has no bound.
    ConsumerNotCounted,
    /// A timeout parks all events of a batch.
    TimeoutParksBatch,
    /// A settlement after the timeout is refused, although no other consumer has the event.
    LateSettlementRefused,
    /// An extension is confirmed, but the delivery keeps its deadline.
    ExtensionIgnored,
    /// A group does not count the events that were removed before it took them in.
    MissedEventNotCounted,
    /// The lag of a group includes events that it does not select.
    LagCountsOtherEvents,
    /// A parked event stays in its group after it was removed from its stream.
    RemovedEventStaysParked,
    /// A group that is moved still counts the events that were ahead of it before.
    SeekKeepsBacklog,
    /// New settings of a group are answered, but not stored.
    GroupUpdateLost,
    /// A group does not keep the reason of a settlement.
    FailureReasonLost,
    /// The limits for a prefix reach a stream only with its next append.
    PrefixSparesIdleStreams,
    /// A call of a former registration changes the instance that replaced it.
    FormerRegistrationActs,
    /// A retry is answered with a lock, session or registration that has ended since.
    EndedGrantRepeated,
    /// An expiry has no epoch: a renewal that arrives while it is in flight is acknowledged and
    /// does not void it (rule 24).
    ExpiryWithoutEpoch,
    /// A renewal is acknowledged without a quorum (rule 29).
    RenewalWithoutQuorum,
    /// The call that gets a lock receives two outcomes (rule L7).
    WaiterWokenTwice,
    /// A lock is released with any token (rule L5).
    WrongTokenReleases,
    /// An exclusive waiter is granted a lock that still has shared holders (rule L1).
    WriterJoinsReaders,
    /// A semaphore grants one permit more than it has (rule L1).
    OnePermitTooMany,
    /// A shared request joins the holders although others wait (rule L7).
    ReaderOvertakesWriter,
    /// Shared waiters stay in the queue after the exclusive waiter before them has left (rule L7).
    ReadersLeftWaiting,
    /// An expired grant is passed on without its lock delay (rule L10).
    LockDelaySkipped,
    /// Breaking one grant breaks all grants of the lock (rule L5).
    BreakIgnoresToken,
    /// A former leader changes the value of the current one (rule L5).
    FormerLeaderProclaims,
    /// A watch that resumes after a revision starts one revision too late.
    WatchSkipsRevision,
    /// An ended session releases only as much as one entry may.
    SessionHalfEnded,
    /// A change of a lock also takes a revision of keys.
    LockTakesKvRevision,
    /// A compaction of keys also compacts the history of locks.
    KvCompactionTakesLocks,
    /// No waypoint leads to the versions of a deleted key.
    WaypointNotWritten,
    /// The work of a command is not counted.
    BudgetNotCounted,
    /// The voters are those of the current command line, whatever the log contains.
    VotersFromCommandLine,
    /// The voters change in one step, without a joint membership (Raft §6).
    OneStepChange,
    /// Learners count in quorums.
    LearnerVotes,
    /// A member keeps its membership when it installs a snapshot (rule 3).
    SnapshotKeepsMembers,
    /// A member is retired while it still votes (rule 32).
    VoterRetired,
    /// An empty disk joins under the id of the disk that it replaces (rule 20).
    NewDiskKeepsId,
    /// Members know each other's disks only from the log, and vote before that (rule 20).
    DiskUnknownUntilRegistered,
    /// A client resumes a watch after a revision of which it received only a part.
    WatchResumesInsideRevision,
    /// A node without a leader keeps its streams open.
    StreamsOutliveLeader,
    /// A node without a leader keeps its parked calls.
    WaitersOutliveLeader,
    /// A grant is reported without a confirmation, however late its node applies it.
    LateGrantUnconfirmed,
    /// A founder that the log has registered still waits for removed founders before it votes.
    LateFounderNeverVotes,
    /// A stream reports that it caught up although no quorum confirmed it.
    CaughtUpWithoutQuorum,
    /// A recycled segment returns its old records (rule 25).
    RecycledSegmentReadAsNew,
    /// A batch of forwarded calls loses a follower's report that its disk is full.
    BatchDropsSpace,
    /// A projection saves the position of a batch although it has applied only a part of it.
    PositionAheadOfView,
    /// A node skips a committed command that it does not know.
    UnknownCommandSkipped,
    /// A key that is read without its value keeps the whole stored row in memory.
    KeyKeepsItsRow,
    /// Keys are deleted beyond the limit for a disk that is nearly full.
    DeletionLimitIgnored,
    /// Events may use the part of a quota that is reserved for coordination.
    EventsTakeWholeQuota,
    /// Only the quota of all bytes limits what is not an event.
    NonEventQuotaIgnored,
    /// The leader raises the feature level without the members that do not respond.
    LevelRaisedTooEarly,
    /// A command is proposed although the cluster's feature level is too low for it.
    CommandAboveLevelProposed,
    /// A session expires although a timely renewal is waiting for the state machine.
    ExpiryOvertakesRenewal,
    /// A commit of a persistent query is applied whatever its epoch is.
    FormerOwnerCommits,
    /// A commit that is sent again after an unknown outcome is applied again.
    CommitAppliedTwice,
    /// The parts of a former owner's unfinished commit become part of the next commit.
    AbandonedPartsKept,
    /// The output in a part of a commit is appended before the last part has arrived.
    OutputBeforeCommit,
    /// Readers of a materialized view see the parts of a large commit before the last one has arrived.
    ViewOverlayVisibleEarly,
    /// A resumed query misses the events that were appended during its pause.
    ResumeSkipsBacklog,
    /// A view is created although its source was dropped after the statement was checked.
    OutdatedStatementCounts,
    /// A source is dropped although a view reads it.
    UsedDefinitionDropped,
    /// A source is replaced although a query reads it.
    UsedDefinitionReplaced,
    /// A statement set skips a query whose name exists, and creates the others.
    StatementSetInPart,
    /// A member campaigns without a pre-vote (thesis §9.6).
    NoPreVote,
    /// A leader stays although no quorum responds (thesis §6.2).
    NoCheckQuorum,
    /// Election timeouts are not random (Raft §5.2).
    EqualTimeouts,
    /// Recovery accepts a record of the log whose checksum is wrong.
    RecordChecksumIgnored,
    /// A leader whose disk is slow does not hand over.
    SlowLeaderStays,
    /// A leader whose disk hangs does not hand over.
    StalledLeaderStays,
    /// A leader whose disk has stalled steps down, although no other member is better off.
    StalledLeaderStepsDown,
    /// A leader refuses writes because one member lacks disk space.
    ShortMemberVetoes,
    /// The superblocks of a checkpoint are written before its segments are synced.
    CheckpointBeforeSync,
    /// The superblocks of a checkpoint are not synced.
    CheckpointNotSynced,
    /// A watch that a change wakes continues after the batch of that change.
    WokenWatchSkipsBatch,
    /// A deletion is not written to the disk, although an older run has the row.
    DeletionNotWritten,
    /// Blocks of the state are read without a check of their checksums.
    BlockChecksumIgnored,
    /// A range is replaced only in the oldest run.
    ReplaceKeepsNewerRuns,
    /// The replacement of a range turns other damage of its segments into absent rows.
    ReplaceDropsOtherDamage,
    /// A scan continues without a damaged run.
    ScanSkipsDamage,
    /// A purge leaves the retained checkpoint, and does not wait for it.
    PurgeKeepsRetained,
    /// A member serves its current rows, whatever index was asked for.
    RowsOfAnotherIndex,
    /// The retained checkpoint moves forward although no other member has passed it.
    BaseRetainedEarly,
    /// A member whose replay meets damage in its base does not fetch those rows, and none rebuilds a block.
    BaseNotPatched,
    /// A block that is rebuilt from the rows of another index is taken whatever its checksum.
    RebuiltBlockNotVerified,
    /// The repair of a log accepts one that may lack its end.
    SalvageAcceptsShortLog,
    /// The comparisons of a transaction need no grant.
    CompareNeedsNoGrant,
    /// An event that names its own stream is authorized by the stream of its request.
    EventStreamNotAuthorized,
    /// The state machine keeps the rights of a user after its permissions have changed.
    RevokedRightsKept,
    /// A session can be used by any user.
    ForeignSessionUsable,
    /// The value that a put replaces stays in the usage of its namespace.
    ReplacedValueCounted,
    /// A deleted row stays in the overhead of its namespace.
    DeletedRowStaysCounted,
    /// A deletion of a range inside a transaction has no audit event.
    DeletionNotAudited,
    /// The last administrator can be removed.
    LastAdministratorRemoved,
    /// The deletion of a user leaves its bindings, which a later user of that name inherits.
    BindingOutlivesUser,
    /// The keys of a lease are deleted a few at a time, like those of other sessions.
    LeaseEndsInSteps,
    /// The keys of a large deletion are visible until their rows are removed.
    DeletedKeysStayVisible,
    /// A watch passes a large deletion whose changes are not written yet.
    WatchPassesDeletion,
    /// The id of an ended lease still leads to its session.
    LeaseIdSurvives,
    /// A nested transaction compares after the writes before it.
    NestedCompareSeesWrites,
    /// A read of a large result does not see the earlier writes of its transaction.
    OutlineMissesWrites,
    /// A put that keeps the value writes an empty one.
    KeptValueLost,
    /// A whole range applies its limit before it sorts.
    SortBeforeLimitSkipped,
    /// The sweep removes the deletions of the compact revision, at which a watch may start.
    DeletionSweptAtCompactRevision,
    /// Retention by age compacts up to the newest revision.
    RetentionTooShort,
    /// Skipping revisions leaves the history, so that a watch of the replaced store continues.
    SkipKeepsHistory,
    /// The report that the next owner is ready takes the shard from its owner at once.
    ShardGrantedWhenReady,
    /// A hand-over that times out names the next owner, but leaves the lock with the old one.
    ShardTimeoutWithoutBreak,
    /// A release of a shard is accepted with the token of an earlier grant.
    ShardReleaseIgnoresToken,
    /// The assigner starts all moves at once.
    ShardMovesNotLimited,
    /// The assigner gives all members equal shares.
    ShardWeightsIgnored,
    /// The assigner chooses who gets the remainder by id, whatever the members own.
    ShardOwnersForgotten,
    /// The shards of an absent member move at once.
    ShardGraceIgnored,
    /// Critical members lose their shards even if most members are critical.
    ShardsFollowFailingFleet,
    /// A member serves its shards after its own deadline for the session.
    ShardServedPastDeadline,
    /// The report of a failed load ends the grant, while its member still tries to load the shard.
    ShardFailureEndsGrant,
    /// A shard stays with a member that cannot load it.
    ShardFailedLoadStays,
    /// A member is excluded for a shard that no other member has loaded.
    ShardFailureExcludesAtOnce,
    /// An excluded member still gets shards.
    ShardExclusionIgnored,
    /// A repeated batch of an idempotent producer is appended again.
    ProducerRetryAppended,
    /// A batch is appended although the one before it is missing.
    ProducerGapAccepted,
    /// An offset of an earlier generation is committed.
    OffsetCommitNotFenced,
    /// A former coordinator overwrites a Kafka group.
    GroupSaveNotFenced,
    /// Offsets are deleted although the group has changed since its subscriptions were checked.
    OffsetDeletionNotFenced,
    /// The committed offsets of a deleted topic apply to its successor.
    RecreatedTopicKeepsOffsets,
    /// A topic that gets a second partition loses the stream of its first.
    GrownTopicLosesFirstStream,
    /// A topic that is created again has the id of its predecessor.
    RecreatedTopicKeepsId,
    /// A batch above its topic's `max.message.bytes` is appended.
    BatchSizeNotChecked,
    /// Compaction removes the later event of a key instead of the earlier one.
    CompactionRemovesLatest,
    /// Compaction removes a tombstone at once.
    TombstoneRemovedEarly,
    /// A redacted event keeps its headers.
    RedactionKeepsHeaders,
    /// An erasure leaves the stream's name in remembered outcomes.
    ErasureKeepsOutcomes,
    /// An erasure is done when a majority has purged its files.
    ErasureSkipsMember,
    /// A lock that is released during the wait after a restore goes to its first waiter.
    RestoreWaitSkipped,
    /// The timers of age fire after a restore, although retention is not released.
    RestoreDeletesByAge,
    /// The members of Kafka's groups stay after a restore.
    RestoreKeepsMembers,
    /// Any report of an archive releases the log that its base still needs.
    ArchiveBaseReleasedEarly,
}

/// The bugs that the program contains, by their names in experiments and plans.
const SHIPPED: &[(&str, Planted)] = &[
    ("acknowledged-before-sync", Planted::AcknowledgedBeforeSync),
    ("equal-timeouts", Planted::EqualTimeouts),
    ("no-check-quorum", Planted::NoCheckQuorum),
    ("no-pre-vote", Planted::NoPreVote),
    ("old-term-committed-by-count", Planted::OldTermCommittedByCount),
    ("one-step-change", Planted::OneStepChange),
    ("read-joins-earlier-round", Planted::ReadJoinsEarlierRound),
    ("read-without-quorum", Planted::ReadWithoutQuorum),
    ("record-checksum-ignored", Planted::RecordChecksumIgnored),
    ("retry-applied-twice", Planted::RetryAppliedTwice),
    ("slow-leader-stays", Planted::SlowLeaderStays),
    ("vote-not-persisted", Planted::VoteNotPersisted),
];

impl Planted {
    /// Whether this build contains the bug. [`plant!`](crate::plant) evaluates this while it is
    /// compiled, so even a build without optimisation has no code of the other bugs.
    #[must_use]
    pub const fn is_compiled(self) -> bool {
        let mut at = 0;
        while at < SHIPPED.len() {
            if SHIPPED[at].1 as usize == self as usize {
                return true;
            }
            at += 1;
        }
        cfg!(feature = "simulated")
    }

    /// The bug of this name, such as `no-pre-vote`, among those that the program contains.
    ///
    /// # Errors
    /// A message with the known names.
    pub fn named(name: &str) -> Result<Self, String> {
        let found = SHIPPED.iter().find(|(known, _)| *known == name);
        found.map(|&(_, bug)| bug).ok_or_else(|| {
            let known: Vec<&str> = SHIPPED.iter().map(|&(known, _)| known).collect();
            format!("unknown bug {name:?}; use one of {}", known.join(", "))
        })
    }
}

std::thread_local! {
    /// The bug of this thread; other simulations run in parallel.
    static BUG: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Whether a bug is injected into this thread.
#[inline]
pub fn planted(bug: Planted) -> bool {
    BUG.get() == Some(bug)
}

/// Injects a bug into this thread until it is dropped. It is not `Send`, so a spawned task cannot
/// keep it while other tasks use the thread.
#[derive(Debug)]
pub struct Planting(PhantomData<*const ()>);

impl Planting {
    /// Injects this bug.
    ///
    /// # Panics
    /// If the thread already has one, or this build does not contain the bug.
    #[must_use]
    pub fn of(bug: Planted) -> Self {
        assert!(bug.is_compiled(), "{bug:?} needs the feature `simulated`");
        assert_eq!(BUG.replace(Some(bug)), None, "one bug at a time");
        Self(PhantomData)
    }
}

impl Drop for Planting {
    fn drop(&mut self) {
        BUG.set(None);
    }
}
