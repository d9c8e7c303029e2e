//! Each planted bug keeps a shrunk plan in `tests/plans/planted/`. That plan breaks a rule with the bug,
//! and none without it.
//!
//! A change of timing can hide a bug from its plan. [`RENEW`] then searches for another one. If that
//! finds none, give the bug a better family of plans; never widen the bug.

use std::{env, fs::File};

use crate::{clocks, damage, panics, plans, repair};
use quorate_sim::{Broken, plan::Plan, run, shrink::shrink};
use quorate_types::{Planted, Planting};

/// The command that replaces the plans that are missing or no longer show their bugs.
const RENEW: &str = "UPDATE_EXPECT=1 bash .ci/slow --test simulation planted::";
/// The number of plans that a search tries.
const SEARCHED_PLANS: u64 = 400;
/// The number of runs that shrink a plan.
const SHRINKING_RUNS: u64 = 20;

struct Case {
    bug: Planted,
    /// The rules that may report the bug.
    rules: &'static [&'static str],
    /// The plans in which the bug can show, by their number.
    family: fn(u64) -> Plan,
}

impl Case {
    fn check(&self, name: &str) {
        let name = format!("planted/{name}");
        let path = plans::path(&name);
        if path.exists() {
            let plan = plans::kept(&name);
            assert_eq!(run(&plan, false).broken, None, "{} fails without a bug", path.display());
            if self.violation(&plan).is_some() {
                return;
            }
        }
        let may_renew = env::var_os("UPDATE_EXPECT").is_some();
        assert!(may_renew, "{} does not show {:?}; run: {RENEW}", path.display(), self.bug);
        let plan = self.search();
        File::create(path).and_then(|file| plan.write(file)).expect("the plan can be saved");
    }

    /// The expected rule that a plan breaks with the bug.
    fn violation(&self, plan: &Plan) -> Option<Broken> {
        let _planting = Planting::of(self.bug);
        run(plan, false).broken.filter(|broken| self.rules.contains(&broken.rule.as_str()))
    }

    fn search(&self) -> Plan {
        for plan in (0..SEARCHED_PLANS).map(self.family) {
            let Some(broken) = self.violation(&plan) else { continue };
            let planting = Planting::of(self.bug);
            let shrunk = shrink(&plan, &broken.rule, SHRINKING_RUNS, &mut |_| true);
            drop(planting);
            assert_eq!(run(&shrunk, false).broken, None, "this fails without a bug: {shrunk:?}");
            return shrunk;
        }
        panic!("{:?} breaks none of {:?} in {SEARCHED_PLANS} plans", self.bug, self.rules);
    }
}

macro_rules! planted {
    (in $family:path; $($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            #[ignore = "slow: .ci/slow runs it"]
            fn $name() {
                let case = Case { bug: Planted::$bug, rules: &[$($rule),+], family: $family };
                case.check(stringify!($name));
            }
        )*
    };
}

planted! {
    in plans::clients;
    a_vote_that_is_not_written: VoteNotPersisted by "durable-is-kept";
    a_vote_that_leaves_before_it_is_durable: VoteSentBeforeDurable by "votes-are-durable";
    log_time_by_one_clock: LogTimeOfOneClock by "log-time-of-a-quorum";
    a_vote_that_is_forgotten_in_its_term: VoteForgottenInTerm by "panic, what is durable was written" | "hard-state-grows";
    a_log_that_says_durable_without_a_sync: AcknowledgedBeforeSync by "disk-opens" | "durable-is-kept";
    an_append_that_is_acknowledged_early: AppendAcknowledgedEarly by "committed-is-durable";
    a_leader_that_counts_its_own_append_early: OwnAppendCountedEarly by "committed-is-durable";
    an_old_term_that_is_committed_by_count: OldTermCommittedByCount by "commit-own-term";
    a_heartbeat_that_commits_blindly: HeartbeatCommitsBlindly by "committed-never-changes" | "committed-is-durable";
    a_read_without_a_quorum: ReadWithoutQuorum by "renewal-by-leader" | "read-index-is-current";
    a_read_that_joins_an_earlier_round: ReadJoinsEarlierRound by "read-index-is-current";
    a_read_before_the_first_commit: ReadBeforeFirstCommit by "read-index-is-current";
    an_append_that_always_truncates: AppendTruncatesAlways by "panic, what is accepted is in the log" | "panic, only what is in the log is committed";
    a_token_that_restarts_at_a_snapshot: TokenRestartsAtSnapshot by "state-machine-safety";
    requests_that_are_lost_at_a_snapshot: RequestsLostAtSnapshot by "state-machine-safety";
    a_retry_that_is_applied_twice: RetryAppliedTwice by "event-acknowledged" | "event-once" | "refused-seen" | "linearizable";
    a_grant_that_has_ended_and_is_answered_again: EndedGrantRepeated by "grant-is-current" | "session-lives" | "session-ended" | "session-lost";
    an_expiry_without_epoch: ExpiryWithoutEpoch by "grant-is-current" | "session-lives" | "session-lost" | "session-ended";
    a_waiter_that_is_woken_twice: WaiterWokenTwice by "one-outcome";
    a_wrong_token_that_releases: WrongTokenReleases by "lock-token-phantom" | "lock-release" | "lock-exclusive" | "lock-holder" | "linearizable";
    a_lock_that_takes_a_revision_of_keys: LockTakesKvRevision by "revisions-dense";
    a_compaction_of_keys_that_takes_locks: KvCompactionTakesLocks by "compaction-separate";
    a_waypoint_that_is_not_written: WaypointNotWritten by "past-is-readable";
    a_key_that_keeps_its_row: KeyKeepsItsRow by "answer-keeps-no-row";
    a_watch_that_skips_a_revision: WatchSkipsRevision by "watch-gap" | "watch-replaced";
    a_watch_that_resumes_inside_a_revision: WatchResumesInsideRevision by "watch-replaced" | "watch-atomic" | "watch-gap";
    a_stream_that_catches_up_without_a_quorum: CaughtUpWithoutQuorum by "caught-up-is-current";
    a_stream_that_outlives_the_leader: StreamsOutliveLeader by "outage-ends-streams";
    a_waiter_that_outlives_the_leader: WaitersOutliveLeader by "outage-ends-calls";
    a_recycled_segment_that_is_read_as_new: RecycledSegmentReadAsNew by "disk-opens" | "durable-is-kept";
    a_checkpoint_that_is_not_synced: CheckpointNotSynced by "disk-opens" | "state-is-kept";
    a_woken_watch_that_skips_its_batch: WokenWatchSkipsBatch by "watch-gap" | "watch-replaced" | "subscription-gap" | "projection-replay";
    a_deletion_that_is_not_written: DeletionNotWritten by "state-is-kept" | "state-machine-safety";
    a_renewal_without_a_quorum: RenewalWithoutQuorum by "renewal-by-leader" | "session-lives" | "session-lost" | "session-ended";
    a_position_ahead_of_its_view: PositionAheadOfView by "projection-replay";
    an_expiry_that_overtakes_a_renewal: ExpiryOvertakesRenewal by "renewed-in-time" | "session-lives" | "session-lost" | "session-ended";
    voters_that_the_command_line_names: VotersFromCommandLine by "members-from-the-log" | "votes-are-durable" | "committed-is-durable";
    a_proposal_that_is_dropped_in_a_transfer: ProposalDroppedInTransfer by "every-call-ends";
}

planted! {
    in plans::slow_disks;
    a_candidate_that_does_not_wait_for_slow_disks: CandidateDeadlineKept by "leader-elected";
}

planted! {
    in plans::forgotten_requests;
    a_forgotten_request_that_runs_again: ForgottenRequestRunsAgain by "compare-value" | "event-acknowledged" | "event-once" | "refused-seen" | "linearizable" | "event-phantom" | "write-once";
}

planted! {
    in plans::bit_flips;
    a_block_whose_checksum_is_ignored: BlockChecksumIgnored by "state-is-kept";
}

planted! {
    in plans::groups;
    a_group_that_repeats_a_batch_after_its_timeout: TimedOutBatchRepeated by "group-blame";
    a_group_that_parks_a_whole_batch: TimeoutParksBatch by "group-blame" | "group-order" | "group-counts";
    a_group_that_refuses_a_late_settlement: LateSettlementRefused by "group-settles";
    a_group_that_ignores_an_extension: ExtensionIgnored by "group-once" | "group-settles" | "group-blame" | "group-counts" | "group-order";
    a_group_that_misses_events_without_a_trace: MissedEventNotCounted by "group-none-lost";
    a_group_whose_lag_counts_other_events: LagCountsOtherEvents by "group-counts";
    a_group_that_keeps_removed_events_parked: RemovedEventStaysParked by "group-counts";
    a_seek_that_keeps_the_former_lag: SeekKeepsBacklog by "group-counts";
    an_update_of_a_group_that_is_lost: GroupUpdateLost by "group-settings" | "group-once" | "group-blame" | "group-settles";
    a_parked_event_without_its_reason: FailureReasonLost by "group-reason";
    limits_of_a_prefix_that_spare_idle_streams: PrefixSparesIdleStreams by "prefix-limits" | "group-once" | "group-order";
}

planted! {
    in plans::upgrades;
    an_unknown_command_that_is_skipped: UnknownCommandSkipped by "state-machine-safety";
    a_level_that_is_raised_too_early: LevelRaisedTooEarly by "level-allowed-by-all";
    a_command_above_the_level: CommandAboveLevelProposed by "command-within-level";
}

planted! {
    in plans::member_changes;
    a_change_of_voters_in_one_step: OneStepChange by "quorums-overlap";
    a_learner_that_votes: LearnerVotes by "committed-is-durable";
    a_snapshot_that_keeps_the_old_members: SnapshotKeepsMembers by "members-from-the-log";
    a_voter_that_is_asked_to_stop: VoterRetired by "voters-stay";
    a_new_disk_under_an_old_id: NewDiskKeepsId by "one-disk-an-id";
}

planted! {
    in plans::stored_log;
    a_replaced_entry_that_is_read_from_disk: ReplacedEntryRead by "log-is-readable";
}

planted! {
    in plans::contenders;
    a_writer_that_joins_readers: WriterJoinsReaders by "lock-exclusive";
    a_permit_too_many: OnePermitTooMany by "lock-permits";
    a_reader_that_overtakes_a_writer: ReaderOvertakesWriter by "lock-fifo";
    readers_that_are_left_waiting: ReadersLeftWaiting by "lock-line-moves";
    a_lock_delay_that_is_skipped: LockDelaySkipped by "lock-delay";
    a_break_that_ignores_its_token: BreakIgnoresToken by "lock-exclusive";
    a_former_leader_that_proclaims: FormerLeaderProclaims by "leader-proclaims";
}

planted! {
    in plans::small_limits;
    a_large_deletion_that_takes_effect_in_steps: DeletedKeysStayVisible by "deletion-is-whole";
    a_watch_that_passes_a_large_deletion: WatchPassesDeletion by "deletion-is-whole";
    a_command_whose_work_is_not_counted: BudgetNotCounted by "entry-within-limits";
    a_session_that_ends_by_half: SessionHalfEnded by "ended-session-keeps-nothing";
}

planted! {
    in plans::append_conditions;
    a_condition_that_sees_only_the_last_event: ConditionSeesLastEvent by "append-condition";
    an_append_that_forgets_its_second_stream: SecondStreamLost by "append-atomic";
}

planted! {
    in plans::probes;
    a_stale_report_of_a_probe_that_is_applied: StaleProbeReportApplied by "instance-health";
    a_probe_that_ends_maintenance: ProbeEndsMaintenance by "instance-health";
    a_registration_that_ends_maintenance: RegistrationEndsMaintenance by "instance-health";
    an_instance_that_ends_its_operators_maintenance: OwnStateEndsMaintenance by "instance-health";
    a_critical_instance_that_is_removed_early: CriticalRemovedEarly by "instance-health";
    a_time_of_removal_that_outlasts_recovery: RemovalTimeOutlastsRecovery by "instance-health";
    an_instance_that_overrides_its_probe: OwnReportOverridesProbe by "instance-health";
    a_former_registration_that_changes_its_successor: FormerRegistrationActs by "instance-health";
}

planted! {
    in plans::documents;
    a_document_that_was_checked_against_an_earlier_schema: OutdatedSchemaCheckCounts by "config-valid";
    a_rollback_that_keeps_the_content: RollbackKeepsContent by "config-history" | "config-valid";
    a_deletion_that_keeps_the_history: DeletionKeepsHistory by "config-history";
}

planted! {
    in plans::queries;
    a_former_owner_of_a_query_that_commits: FormerOwnerCommits by "query-exactly-once" | "query-runs";
    a_commit_of_a_query_that_is_applied_twice: CommitAppliedTwice by "query-exactly-once" | "query-runs";
    abandoned_parts_that_a_query_keeps: AbandonedPartsKept by "query-exactly-once" | "query-runs";
    output_of_a_query_before_its_commit: OutputBeforeCommit by "query-exactly-once" | "query-runs";
    rows_of_a_view_that_are_visible_before_their_commit: ViewOverlayVisibleEarly by "query-exactly-once";
    a_resumed_query_that_skips_its_backlog: ResumeSkipsBacklog by "query-exactly-once" | "query-runs";
    a_source_that_is_replaced_while_a_query_reads_it: UsedDefinitionReplaced by "catalog-complete" | "query-runs" | "query-exactly-once";
    a_statement_set_that_takes_effect_in_part: StatementSetInPart by "statement-set-atomic";
    a_source_that_is_dropped_while_a_query_reads_it: UsedDefinitionDropped by "catalog-complete" | "query-runs";
}

planted! {
    in plans::consumers;
    a_delivery_that_is_lost_when_it_times_out: TimedOutDeliveryLost by "group-none-lost" | "group-order" | "group-settles";
}

planted! {
    in plans::deletion_limits;
    a_deletion_beyond_its_limit: DeletionLimitIgnored by "deletions-within-limit";
}

planted! {
    in plans::disk_troubles;
    a_short_member_that_stops_all_writes: ShortMemberVetoes by "fit-quorum-serves";
    a_leader_that_stays_on_a_hanging_disk: StalledLeaderStays by "fit-quorum-serves";
    a_leader_that_steps_down_among_slow_disks: StalledLeaderStepsDown by "fit-quorum-serves";
}

planted! {
    in plans::short_disks;
    a_batch_that_drops_a_report: BatchDropsSpace by "forwards-are-whole";
}

planted! {
    in plans::tenants;
    a_comparison_that_needs_no_grant: CompareNeedsNoGrant by "needs-cover-rows";
    an_event_whose_stream_is_not_authorized: EventStreamNotAuthorized by "needs-cover-rows";
    rights_that_outlive_their_revocation: RevokedRightsKept by "verdict-of-the-model" | "session-of-its-user" | "audit-once" | "usage-equals-recount";
    a_session_that_any_user_can_use: ForeignSessionUsable by "session-of-its-user";
    a_replaced_value_that_is_still_counted: ReplacedValueCounted by "usage-equals-recount";
    events_that_take_the_whole_quota: EventsTakeWholeQuota by "events-leave-reserve";
    keys_that_take_the_quota_of_events: NonEventQuotaIgnored by "quota-holds" | "events-leave-reserve";
    a_deletion_without_an_audit_event: DeletionNotAudited by "audit-once";
    a_last_administrator_that_is_removed: LastAdministratorRemoved by "administrator-remains";
}

planted! {
    in plans::leases;
    a_lease_that_ends_in_steps: LeaseEndsInSteps by "lease-ends-at-once";
    a_lease_id_that_survives_its_lease: LeaseIdSurvives by "lease-ids";
    a_nested_comparison_that_sees_writes: NestedCompareSeesWrites by "keys-of-the-model";
    a_large_result_without_its_own_writes: OutlineMissesWrites by "keys-of-the-model";
    a_kept_value_that_is_lost: KeptValueLost by "keys-of-the-model";
    a_limit_that_applies_before_the_sort: SortBeforeLimitSkipped by "keys-of-the-model";
    a_deletion_that_is_swept_at_the_compact_revision: DeletionSweptAtCompactRevision by "oldest-history-is-whole";
    a_retention_that_keeps_too_little: RetentionTooShort by "retention-holds";
    a_skip_that_keeps_the_history: SkipKeepsHistory by "skip-discards-history";
}

planted! {
    in plans::transactions;
    a_commit_without_its_session: CommitWithoutSession by "decision-never-changes";
    a_dropped_commit_that_counts_as_aborted: ForgottenCommitRolledBack by "decision-never-changes";
    a_failed_comparison_that_is_only_refused: FailedConditionRefused by "decision-of-the-model" | "branch-follows-decision" | "outcome-is-true";
    verdicts_of_a_node_that_is_behind: StaleResolve by "verdict-is-current" | "decision-never-changes";
    an_unlisted_branch_that_commits: UnlistedBranchCommitted by "branch-follows-decision";
    an_unknown_xid_that_finishes_a_branch: UnknownXidFinishes by "decision-is-kept";
    a_scan_that_precedes_the_read_of_decisions: ScanBeforeRead by "decision-is-kept";
    an_id_whose_cluster_is_ignored: ClusterIdIgnored by "no-presumption";
    an_unknown_step_that_is_not_compensated: UnknownStepNotCompensated by "saga-is-atomic";
    a_cancellation_that_skips_the_step_in_flight: CancelSkipsStepInFlight by "saga-is-atomic";
    a_cancellation_after_the_last_action: CancelAfterLastAction by "cancel-is-in-time";
    a_cancellation_without_a_comparison: CancelWithoutComparison by "cancel-is-in-time" | "saga-is-atomic";
    an_empty_compensation_that_is_forgotten: EmptyCompensationForgotten by "no-action-after-compensation";
}

planted! {
    in plans::shards;
    a_shard_that_is_granted_before_its_release: ShardGrantedWhenReady by "shard-hand-over";
    a_time_out_that_leaves_the_lock_of_a_shard: ShardTimeoutWithoutBreak by "shard-one-owner" | "shard-hand-over";
    a_release_of_a_shard_with_an_old_token: ShardReleaseIgnoresToken by "shard-hand-over";
    shards_that_all_move_at_once: ShardMovesNotLimited by "shard-moves-max";
    shares_that_ignore_the_weights: ShardWeightsIgnored by "shard-balance" | "shard-moves-needed";
    shares_that_ignore_the_owners: ShardOwnersForgotten by "shard-moves-needed";
    shards_that_do_not_wait_for_a_restart: ShardGraceIgnored by "shard-grace" | "shard-moves-needed";
    shards_that_follow_a_failing_fleet: ShardsFollowFailingFleet by "shard-critical";
    a_shard_that_is_served_past_the_deadline: ShardServedPastDeadline by "shard-served-once";
}

planted! {
    in plans::failing_loads;
    a_failed_load_that_ends_its_grant: ShardFailureEndsGrant by "shard-hand-over";
    a_shard_that_stays_after_a_failed_load: ShardFailedLoadStays by "shard-loads-served";
    a_member_that_is_excluded_without_proof: ShardFailureExcludesAtOnce by "shard-exclusion";
    an_excluded_member_that_gets_shards: ShardExclusionIgnored by "shard-exclusion";
}

planted! {
    in plans::topics;
    a_repeated_batch_that_is_appended_again: ProducerRetryAppended by "producer-once";
    a_batch_that_overtakes_another: ProducerGapAccepted by "producer-order";
    a_batch_above_the_limit_of_its_topic: BatchSizeNotChecked by "batch-size-limit";
    a_commit_of_an_earlier_generation: OffsetCommitNotFenced by "commit-fenced";
    a_former_coordinator_that_saves_its_group: GroupSaveNotFenced by "coordinator-fenced";
    a_deletion_of_offsets_after_a_rebalance: OffsetDeletionNotFenced by "offset-deletion-fenced";
    a_new_topic_with_the_offsets_of_the_old: RecreatedTopicKeepsOffsets by "offsets-of-the-model";
    a_new_topic_with_the_id_of_the_old: RecreatedTopicKeepsId by "topic-id";
    a_grown_topic_that_loses_its_first_stream: GrownTopicLosesFirstStream by "partitions-stay";
    a_compaction_that_removes_the_latest_event: CompactionRemovesLatest by "compaction-keeps-latest";
    a_tombstone_that_is_removed_early: TombstoneRemovedEarly by "tombstone-stays";
    a_redaction_that_keeps_the_headers: RedactionKeepsHeaders by "redaction-of-the-model";
    an_erasure_that_keeps_remembered_outcomes: ErasureKeepsOutcomes by "erased-from-state";
    an_erasure_that_skips_a_member: ErasureSkipsMember by "erased-from-disks";
}

planted! {
    in repair::all_damaged;
    rows_of_another_index: RowsOfAnotherIndex by "repaired-rows-are-true";
    a_range_that_is_replaced_in_one_run: ReplaceKeepsNewerRuns by "repaired-rows-are-true" | "damage-is-repaired";
    a_scan_that_skips_damage: ScanSkipsDamage by "state-is-kept";
    a_base_that_is_retained_early: BaseRetainedEarly by "retained-behind-a-quorum";
}

planted! {
    in repair::overlapping;
    a_repair_that_drops_other_damage: ReplaceDropsOtherDamage by "repaired-rows-are-true";
}

planted! {
    in repair::both_damaged;
    a_damaged_base_that_is_not_patched: BaseNotPatched by "damage-is-repaired";
}

planted! {
    in repair::without_a_common_base;
    a_rebuilt_block_with_another_checksum: RebuiltBlockNotVerified by "repaired-rows-are-true";
}

planted! {
    in repair::with_erasures;
    an_erasure_that_keeps_the_retained_checkpoint: PurgeKeepsRetained by "erased-from-disks";
}

planted! {
    in repair::log_cut_off;
    a_repaired_log_without_its_end: SalvageAcceptsShortLog by "durable-is-kept";
}

planted! {
    in plans::cut_off_leaders;
    a_snapshot_that_keeps_the_old_suffix: SnapshotKeepsSuffix by "panic, terms never go back along the log" | "log-matching" | "committed-never-changes";
}

planted! {
    in plans::late_founder;
    a_late_founder_that_never_votes: LateFounderNeverVotes by "members-may-vote";
}

planted! {
    in plans::late_appliers;
    a_late_grant_that_is_not_confirmed: LateGrantUnconfirmed by "grant-is-current";
}

planted! {
    in plans::truncated_logs;
    a_short_segment_that_is_accepted: ShortSegmentAccepted by "durable-is-kept";
}

planted! {
    in plans::lost_segments;
    a_lost_segment_that_is_accepted: LostSegmentAccepted by "durable-is-kept";
}

planted! {
    in plans::older_logs;
    a_vote_of_a_log_that_has_lost_its_end: UnverifiedVoteTrusted by "leader-completeness" | "election-safety" | "log-matching";
}

planted! {
    in plans::alarms;
    a_damaged_leader_that_stays: DamagedLeaderStays by "damaged-leader-hands-over";
}

planted! {
    in damage::older_log_under_one_leader;
    a_member_that_never_gets_its_lost_entries: MatchedNeverLowered by "heals" | "serves-again";
}

planted! {
    in damage::unknown_wiped_disk;
    a_disk_that_members_know_only_from_the_log: DiskUnknownUntilRegistered by "votes-are-durable" | "election-safety" | "leader-completeness" | "log-matching";
}

planted! {
    in clocks::all_jump;
    log_time_that_follows_a_jump: FollowsClockJump by "log-time-does-not-leap";
}

planted! {
    in panics::on_all;
    members_that_all_skip_an_entry: UnknownCommandSkipped by "no-entry-skipped";
    a_stopped_member_that_keeps_its_calls: WaitersOutliveLeader by "stopped-member-refuses";
}

planted! {
    in panics::on_one;
    a_member_that_skips_an_entry: UnknownCommandSkipped by "no-entry-skipped";
}

planted! {
    in panics::on_the_leader;
    a_stopped_member_that_keeps_leading: DamagedLeaderStays by "stopped-leader-hands-over";
}

planted! {
    in plans::stale_catalogs;
    a_query_that_was_checked_against_a_dropped_source: OutdatedStatementCounts by "catalog-complete" | "query-runs";
}
