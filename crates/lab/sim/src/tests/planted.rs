//! Plants bugs one at a time; the normal sweep must find each of them within a number of seeds,
//! starting at seed 0 or at the first one with small limits. Without a bug, the same seeds violate
//! no rule.
//!
//! `cargo test -p quorate-sim planted -- --nocapture` prints the table of
//! docs/internals/testing.md.

use crate::{
    Broken,
    plan::{
        CONTENDERS_FROM, DELETION_LIMITS_FROM, DELTAS_FROM, DOCUMENTS_FROM, Fault, GROUPS_FROM,
        HOVERING_FROM, MEMBERS_FROM, PROBES_FROM, Plan, QUERIES_FROM, SMALL_LIMITS_FROM,
        STORED_LOG_FROM, Timed, UPGRADES_FROM, draw,
    },
    run,
};
use quorate_types::{Planted, Planting};

/// The maximum number of seeds for any bug.
const SWEEP: u64 = 80;
/// The number of seeds without a bug in every test run.
const SHORT_SWEEP: u64 = 30;

/// The first of these seeds that violates a rule, in the order of the sweep.
fn sweep(mut seeds: impl Iterator<Item = u64>) -> Option<(u64, Broken)> {
    seeds.find_map(|seed| run(&draw(seed), false).broken.map(|broken| (seed, broken)))
}

fn has_queries(seed: u64) -> bool {
    draw(seed).settings.queries
}

/// Checks that a planted bug is found within this many seeds after the first, by one of these
/// rules, as documented in the table.
fn finds(bug: Planted, first: u64, seeds: u64, rules: &[&str]) {
    // Bugs of queries cannot show in other plans, so these are left out to save time.
    finds_among(bug, first, seeds, rules, |seed| first != QUERIES_FROM || has_queries(seed));
}

pub(super) fn finds_among(
    bug: Planted,
    first: u64,
    seeds: u64,
    rules: &[&str],
    runs: impl Fn(u64) -> bool,
) {
    let table = include_str!("../../../../../docs/internals/testing.md");
    let row = table.lines().find(|line| line.starts_with(&format!("| `{bug:?}` |")));
    let all = first..first + seeds;
    // The table's seed saves the runs before it. If it is outdated, the whole sweep decides.
    let known = row.and_then(|row| row.rsplit('|').nth(2)?.trim().parse::<u64>().ok());
    let known = known.filter(|&seed| all.contains(&seed) && runs(seed));
    let planting = Planting::of(bug);
    let found = sweep(known.into_iter())
        .filter(|(_, broken)| rules.contains(&broken.rule.as_str()))
        .or_else(|| sweep(all.filter(|&seed| runs(seed))));
    drop(planting);
    let Some((seed, broken)) = found else {
        panic!("{bug:?} was not found within {seeds} seeds");
    };
    println!("| `{bug:?}` | `{}` | {seed} | {seeds} |", broken.rule);
    assert!(rules.contains(&broken.rule.as_str()), "{bug:?} broke {broken} at seed {seed}");
    let row = row.unwrap_or_else(|| panic!("docs/internals/testing.md has no row for {bug:?}"));
    assert!(row.ends_with(&format!("| {seeds} |")), "docs/internals/testing.md: {row}");
}

macro_rules! planted {
    ($($name:ident: $bug:ident within $seeds:literal by $rules:expr;)*) => {
        $(
            #[test]
            fn $name() {
                const { assert!($seeds <= SWEEP) };
                finds(Planted::$bug, 0, $seeds, &$rules);
            }
        )*
    };
}

planted! {
    a_vote_that_is_not_written: VoteNotPersisted within 12 by ["durable-is-kept"];
    a_vote_that_leaves_before_it_is_durable: VoteSentBeforeDurable within 12 by ["votes-are-durable"];
    a_candidate_that_does_not_wait_for_slow_disks: CandidateDeadlineKept within 80 by ["leader-elected"];
    log_time_by_one_clock: LogTimeOfOneClock within 12 by ["log-time-of-a-quorum"];
    a_vote_that_is_forgotten_in_its_term: VoteForgottenInTerm within 12 by ["panic, what is durable was written", "hard-state-grows"];
    a_log_that_says_durable_without_a_sync: AcknowledgedBeforeSync within 12 by ["disk-opens", "durable-is-kept"];
    an_append_that_is_acknowledged_early: AppendAcknowledgedEarly within 12 by ["committed-is-durable"];
    a_leader_that_counts_its_own_append_early: OwnAppendCountedEarly within 12 by ["committed-is-durable"];
    an_old_term_that_is_committed_by_count: OldTermCommittedByCount within 12 by ["commit-own-term"];
    a_heartbeat_that_commits_blindly: HeartbeatCommitsBlindly within 12 by ["committed-never-changes", "committed-is-durable"];
    a_read_index_that_commits_blindly: ReadIndexCommitsBlindly within 80 by ["committed-never-changes", "committed-is-durable", "committed-agrees"];
    a_waiting_follower_that_does_not_ask_for_the_commit: DeferredCommitNotRequested within 30 by ["waiter-is-notified"];
    a_read_without_a_quorum: ReadWithoutQuorum within 12 by ["renewal-by-leader", "read-index-is-current"];
    a_read_that_joins_an_earlier_round: ReadJoinsEarlierRound within 12 by ["read-index-is-current"];
    a_read_before_the_first_commit: ReadBeforeFirstCommit within 30 by ["read-index-is-current"];
    an_append_that_always_truncates: AppendTruncatesAlways within 30 by ["panic, what is accepted is in the log", "panic, only what is in the log is committed"];
    a_token_that_restarts_at_a_snapshot: TokenRestartsAtSnapshot within 12 by ["state-machine-safety"];
    requests_that_are_lost_at_a_snapshot: RequestsLostAtSnapshot within 12 by ["state-machine-safety"];
    a_retry_that_is_applied_twice: RetryAppliedTwice within 30 by ["event-acknowledged", "event-once", "refused-seen", "linearizable"];
    a_forgotten_request_that_runs_again: ForgottenRequestRunsAgain within 80 by ["compare-value", "event-acknowledged", "event-once", "refused-seen", "linearizable", "event-phantom", "write-once"];
    a_grant_that_has_ended_and_is_answered_again: EndedGrantRepeated within 80 by ["grant-is-current", "session-lives", "session-ended", "session-lost"];
    an_expiry_without_epoch: ExpiryWithoutEpoch within 80 by ["grant-is-current", "session-lives", "session-lost", "session-ended"];
    a_waiter_that_is_woken_twice: WaiterWokenTwice within 12 by ["one-outcome"];
    a_wrong_token_that_releases: WrongTokenReleases within 12 by ["lock-token-phantom", "lock-release", "lock-exclusive", "lock-holder", "linearizable"];
    a_lock_that_takes_a_revision_of_keys: LockTakesKvRevision within 12 by ["revisions-dense"];
    a_compaction_of_keys_that_takes_locks: KvCompactionTakesLocks within 30 by ["compaction-separate"];
    a_waypoint_that_is_not_written: WaypointNotWritten within 12 by ["past-is-readable"];
    a_key_that_keeps_its_row: KeyKeepsItsRow within 12 by ["answer-keeps-no-row"];
    a_watch_that_skips_a_revision: WatchSkipsRevision within 30 by ["watch-gap", "watch-replaced"];
    a_watch_that_resumes_inside_a_revision: WatchResumesInsideRevision within 30 by ["watch-replaced", "watch-atomic", "watch-gap"];
    a_stream_that_catches_up_without_a_quorum: CaughtUpWithoutQuorum within 12 by ["caught-up-is-current"];
    a_stream_that_outlives_the_leader: StreamsOutliveLeader within 30 by ["outage-ends-streams"];
    a_waiter_that_outlives_the_leader: WaitersOutliveLeader within 30 by ["outage-ends-calls"];
    a_recycled_segment_that_is_read_as_new: RecycledSegmentReadAsNew within 12 by ["disk-opens", "durable-is-kept"];
    a_checkpoint_that_is_not_synced: CheckpointNotSynced within 30 by ["disk-opens", "state-is-kept"];
    a_woken_watch_that_skips_its_batch: WokenWatchSkipsBatch within 12 by ["watch-gap", "watch-replaced", "subscription-gap", "projection-replay"];
    a_deletion_that_is_not_written: DeletionNotWritten within 12 by ["state-is-kept", "state-machine-safety"];
    a_block_whose_checksum_is_ignored: BlockChecksumIgnored within 80 by ["state-is-kept"];
    a_renewal_without_a_quorum: RenewalWithoutQuorum within 12 by ["renewal-by-leader", "session-lives", "session-lost", "session-ended"];
    a_position_ahead_of_its_view: PositionAheadOfView within 12 by ["projection-replay"];
    an_expiry_that_overtakes_a_renewal: ExpiryOvertakesRenewal within 30 by ["renewed-in-time", "session-lives", "session-lost", "session-ended"];
    voters_that_the_command_line_names: VotersFromCommandLine within 12 by ["members-from-the-log", "votes-are-durable", "committed-is-durable"];
}

/// Each leader is cut off with entries that never commit, and returns just after the next election.
#[test]
fn a_snapshot_that_keeps_the_old_suffix() {
    let rules =
        ["panic, terms never go back along the log", "log-matching", "committed-never-changes"];
    super::damage::finds_in(Planted::SnapshotKeepsSuffix, &rules, |seed| {
        let mut plan = draw(41);
        let cut = |round: u64| {
            let fault = Fault::Partition { side: vec![0], for_ms: 900 + 60 * round, silent: true };
            Timed { at_ms: 3_000 * round, fault }
        };
        (plan.settings.seed, plan.faults) = (seed, (1..=10).map(cut).collect());
        plan
    });
}

fn has_upgrades(seed: u64) -> bool {
    draw(seed).settings.upgrades
}

#[test]
fn a_proposal_that_is_dropped_in_a_transfer() {
    finds(Planted::ProposalDroppedInTransfer, 30, 30, &["every-call-ends"]);
}

#[test]
fn an_unknown_command_that_is_skipped() {
    let rules = ["state-machine-safety"];
    finds_among(Planted::UnknownCommandSkipped, UPGRADES_FROM, 80, &rules, has_upgrades);
}

#[test]
fn a_level_that_is_raised_too_early() {
    let rules = ["level-allowed-by-all"];
    finds_among(Planted::LevelRaisedTooEarly, UPGRADES_FROM, 80, &rules, has_upgrades);
}

#[test]
fn a_command_above_the_level() {
    let rules = ["command-within-level"];
    finds_among(Planted::CommandAboveLevelProposed, UPGRADES_FROM, 80, &rules, has_upgrades);
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn mixed_versions_hold_if_nothing_is_planted() {
    let found = sweep((UPGRADES_FROM..UPGRADES_FROM + SWEEP).filter(|&seed| has_upgrades(seed)));
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_change_of_voters_in_one_step() {
    finds(Planted::OneStepChange, MEMBERS_FROM, 30, &["quorums-overlap"]);
}

#[test]
fn a_learner_that_votes() {
    finds(Planted::LearnerVotes, MEMBERS_FROM, 30, &["committed-is-durable"]);
}

#[test]
fn a_snapshot_that_keeps_the_old_members() {
    finds(Planted::SnapshotKeepsMembers, MEMBERS_FROM, 30, &["members-from-the-log"]);
}

#[test]
fn a_voter_that_is_asked_to_stop() {
    finds(Planted::VoterRetired, MEMBERS_FROM, 30, &["voters-stay"]);
}

#[test]
fn a_new_disk_under_an_old_id() {
    finds(Planted::NewDiskKeepsId, MEMBERS_FROM, 30, &["one-disk-an-id"]);
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn a_replaced_entry_that_is_read_from_disk() {
    finds(Planted::ReplacedEntryRead, STORED_LOG_FROM, 30, &["log-is-readable"]);
}

#[test]
fn a_writer_that_joins_readers() {
    finds(Planted::WriterJoinsReaders, CONTENDERS_FROM, 30, &["lock-exclusive"]);
}

#[test]
fn an_incremental_snapshot_that_deletes_nothing() {
    finds(Planted::DeltaKeepsDeletedRows, DELTAS_FROM, 12, &["state-machine-safety"]);
}

#[test]
fn a_permit_too_many() {
    finds(Planted::OnePermitTooMany, CONTENDERS_FROM, 30, &["lock-permits"]);
}

#[test]
fn a_reader_that_overtakes_a_writer() {
    finds(Planted::ReaderOvertakesWriter, CONTENDERS_FROM, 30, &["lock-fifo"]);
}

#[test]
fn readers_that_are_left_waiting() {
    finds(Planted::ReadersLeftWaiting, CONTENDERS_FROM, 30, &["lock-line-moves"]);
}

#[test]
fn a_lock_delay_that_is_skipped() {
    finds(Planted::LockDelaySkipped, CONTENDERS_FROM, 30, &["lock-delay"]);
}

#[test]
fn a_break_that_ignores_its_token() {
    finds(Planted::BreakIgnoresToken, CONTENDERS_FROM, 30, &["lock-exclusive"]);
}

#[test]
fn a_former_leader_that_proclaims() {
    finds(Planted::FormerLeaderProclaims, CONTENDERS_FROM, 30, &["leader-proclaims"]);
}

#[test]
fn a_large_deletion_that_takes_effect_in_steps() {
    finds(Planted::DeletedKeysStayVisible, SMALL_LIMITS_FROM, 30, &["deletion-is-whole"]);
    finds(Planted::WatchPassesDeletion, SMALL_LIMITS_FROM, 30, &["deletion-is-whole"]);
}

#[test]
fn a_transaction_may_list_more_puts_than_an_entry_deletes() {
    let found = sweep(2729..2730);
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_command_whose_work_is_not_counted() {
    finds(Planted::BudgetNotCounted, SMALL_LIMITS_FROM, 30, &["entry-within-limits"]);
}

#[test]
fn a_condition_that_sees_only_the_last_event() {
    finds(Planted::ConditionSeesLastEvent, SMALL_LIMITS_FROM, 30, &["append-condition"]);
}

#[test]
fn an_append_that_forgets_its_second_stream() {
    finds(Planted::SecondStreamLost, SMALL_LIMITS_FROM, 30, &["append-atomic"]);
}

#[test]
fn a_stale_report_of_a_probe_that_is_applied() {
    finds(Planted::StaleProbeReportApplied, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn a_probe_that_ends_maintenance() {
    finds(Planted::ProbeEndsMaintenance, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn a_registration_that_ends_maintenance() {
    finds(Planted::RegistrationEndsMaintenance, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn an_instance_that_ends_its_operators_maintenance() {
    finds(Planted::OwnStateEndsMaintenance, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn a_critical_instance_that_is_removed_early() {
    finds(Planted::CriticalRemovedEarly, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn a_time_of_removal_that_outlasts_recovery() {
    finds(Planted::RemovalTimeOutlastsRecovery, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
fn an_instance_that_overrides_its_probe() {
    finds(Planted::OwnReportOverridesProbe, PROBES_FROM, 12, &["instance-health"]);
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn probes_hold_if_nothing_is_planted() {
    for plan in (PROBES_FROM..).map(draw).filter(|plan| plan.settings.probes).take(8) {
        assert_eq!(run(&plan, false).broken, None, "seed {}", plan.settings.seed);
    }
}

#[test]
fn a_document_that_was_checked_against_an_earlier_schema() {
    finds(Planted::OutdatedSchemaCheckCounts, DOCUMENTS_FROM, 12, &["config-valid"]);
}

#[test]
fn a_rollback_that_keeps_the_content() {
    finds(Planted::RollbackKeepsContent, DOCUMENTS_FROM, 12, &["config-history", "config-valid"]);
}

#[test]
fn a_deletion_that_keeps_the_history() {
    finds(Planted::DeletionKeepsHistory, DOCUMENTS_FROM, 12, &["config-history"]);
}

#[test]
fn a_former_owner_of_a_query_that_commits() {
    finds(Planted::FormerOwnerCommits, QUERIES_FROM, 80, &["query-exactly-once", "query-runs"]);
}

#[test]
fn a_commit_of_a_query_that_is_applied_twice() {
    finds(Planted::CommitAppliedTwice, QUERIES_FROM, 80, &["query-exactly-once", "query-runs"]);
}

#[test]
fn abandoned_parts_that_a_query_keeps() {
    finds(Planted::AbandonedPartsKept, QUERIES_FROM, 80, &["query-exactly-once", "query-runs"]);
}

#[test]
fn output_of_a_query_before_its_commit() {
    finds(Planted::OutputBeforeCommit, QUERIES_FROM, 80, &["query-exactly-once", "query-runs"]);
}

#[test]
fn rows_of_a_view_that_are_visible_before_their_commit() {
    finds(Planted::ViewOverlayVisibleEarly, QUERIES_FROM, 80, &["query-exactly-once"]);
}

#[test]
fn a_resumed_query_that_skips_its_backlog() {
    finds(Planted::ResumeSkipsBacklog, QUERIES_FROM, 80, &["query-exactly-once", "query-runs"]);
}

#[test]
fn a_query_that_was_checked_against_a_dropped_source() {
    let rules = ["catalog-complete", "query-runs"];
    finds_among(Planted::OutdatedStatementCounts, QUERIES_FROM + 80, 80, &rules, has_queries);
}

#[test]
fn a_source_that_is_replaced_while_a_query_reads_it() {
    let rules = ["catalog-complete", "query-runs", "query-exactly-once"];
    finds(Planted::UsedDefinitionReplaced, QUERIES_FROM, 80, &rules);
}

#[test]
fn a_statement_set_that_takes_effect_in_part() {
    finds(Planted::StatementSetInPart, QUERIES_FROM, 80, &["statement-set-atomic"]);
}

#[test]
fn a_source_that_is_dropped_while_a_query_reads_it() {
    finds(Planted::UsedDefinitionDropped, QUERIES_FROM, 80, &["catalog-complete", "query-runs"]);
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn every_query_holds_if_nothing_is_planted() {
    let found = sweep((QUERIES_FROM..QUERIES_FROM + 50).filter(|&seed| has_queries(seed)));
    assert!(found.is_none(), "{found:?}");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn a_query_survives_ten_kills_of_its_owner_with_each_result_once() {
    let plans = (QUERIES_FROM..).map(draw);
    for mut plan in plans.filter(|plan| plan.settings.queries && plan.settings.nodes >= 3).take(2) {
        plan.faults.clear();
        (plan.settings.owner_kills, plan.settings.faults_until_ms) = (10, 140_000);
        let report = run(&plan, false);
        assert_eq!(report.broken, None, "seed {}", plan.settings.seed);
        assert_eq!(report.counts.events["owners of queries killed"], 10);
    }
}

#[test]
fn a_delivery_that_is_lost_when_it_times_out() {
    let rules = ["group-none-lost", "group-order", "group-settles"];
    finds(Planted::TimedOutDeliveryLost, SMALL_LIMITS_FROM, 30, &rules);
}

fn has_groups(seed: u64) -> bool {
    draw(seed).settings.groups
}

macro_rules! planted_in_groups {
    ($($name:ident: $bug:ident by $rules:expr;)*) => {
        $(
            #[test]
            fn $name() {
                finds_among(Planted::$bug, GROUPS_FROM, SWEEP, &$rules, has_groups);
            }
        )*
    };
}

planted_in_groups! {
    a_group_that_repeats_a_batch_after_its_timeout: TimedOutBatchRepeated by ["group-blame"];
    a_group_that_parks_a_whole_batch: TimeoutParksBatch by ["group-blame", "group-order", "group-counts"];
    a_group_that_refuses_a_late_settlement: LateSettlementRefused by ["group-settles"];
    a_group_that_ignores_an_extension: ExtensionIgnored by ["group-once", "group-settles", "group-blame", "group-counts", "group-order"];
    a_group_that_misses_events_without_a_trace: MissedEventNotCounted by ["group-none-lost"];
    a_group_whose_lag_counts_other_events: LagCountsOtherEvents by ["group-counts"];
    a_group_that_keeps_removed_events_parked: RemovedEventStaysParked by ["group-counts"];
    a_seek_that_keeps_the_former_lag: SeekKeepsBacklog by ["group-counts"];
    an_update_of_a_group_that_is_lost: GroupUpdateLost by ["group-settings", "group-once", "group-blame", "group-settles"];
    a_parked_event_without_its_reason: FailureReasonLost by ["group-reason"];
    limits_of_a_prefix_that_spare_idle_streams: PrefixSparesIdleStreams by ["prefix-limits", "group-once", "group-order"];
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn groups_hold_if_nothing_is_planted() {
    let found = sweep((GROUPS_FROM..GROUPS_FROM + 40).filter(|&seed| has_groups(seed)));
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_former_registration_that_changes_its_successor() {
    finds(Planted::FormerRegistrationActs, PROBES_FROM, 12, &["instance-health"]);
}

/// Checks that a bug that needs rare faults is found in one of the plans that have them.
fn finds_in(bug: Planted, seeds: impl IntoIterator<Item = u64>, plan: fn(u64) -> Plan, rule: &str) {
    let broken = |seed| run(&plan(seed), false).broken.map(|broken| broken.rule);
    let planting = Planting::of(bug);
    let found = seeds.into_iter().find_map(|seed| Some((seed, broken(seed)?)));
    drop(planting);
    let (seed, found) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
    println!("| `{bug:?}` | `{found}` | {seed} |");
    assert_eq!((found.as_str(), broken(seed)), (rule, None));
}

#[test]
fn a_late_founder_that_never_votes() {
    // Drawn plans have no faults in their first second, so every founder meets the others there.
    let plan = |seed| {
        let mut plan = draw(MEMBERS_FROM);
        assert_eq!(plan.settings.founders, 5);
        let for_ms = plan.settings.faults_until_ms;
        let fault = Fault::Partition { side: vec![5], for_ms, silent: false };
        (plan.settings.seed, plan.faults) = (seed, vec![Timed { at_ms: 0, fault }]);
        plan.intents.truncate(30);
        plan
    };
    let seeds = MEMBERS_FROM..MEMBERS_FROM + 30;
    finds_in(Planted::LateFounderNeverVotes, seeds, plan, "members-may-vote");
}

#[test]
fn a_late_grant_that_is_not_confirmed() {
    // One node after another applies late: by more than a TTL, and by less than a client waits.
    let plan = |seed| {
        let mut plan = draw(seed);
        let slow = |turn| Timed {
            at_ms: 2_000 + turn * 2_500,
            fault: Fault::SlowApply { node: 1 + turn % plan.settings.nodes, for_ms: 2_400 },
        };
        plan.faults = (0..10).map(slow).collect();
        plan
    };
    let seeds = (CONTENDERS_FROM..CONTENDERS_FROM + 80).step_by(4);
    finds_in(Planted::LateGrantUnconfirmed, seeds, plan, "grant-is-current");
}

#[test]
fn a_session_that_ends_by_half() {
    finds(Planted::SessionHalfEnded, SMALL_LIMITS_FROM, 30, &["ended-session-keeps-nothing"]);
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn small_limits_hold_if_nothing_is_planted() {
    let found = sweep(SMALL_LIMITS_FROM..SMALL_LIMITS_FROM + 30);
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_pause_that_outlasts_the_faults_ends_for_the_disk_too() {
    let found = sweep(1639..1640);
    assert!(found.is_none(), "{found:?}");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn the_same_seeds_hold_if_nothing_is_planted() {
    let found = sweep(SHORT_SWEEP..SWEEP);
    assert!(found.is_none(), "{found:?}");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn all_workloads_hold_if_nothing_is_planted() {
    let found = sweep(CONTENDERS_FROM..CONTENDERS_FROM + 30);
    assert!(found.is_none(), "{found:?}");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn reads_from_disk_hold_if_nothing_is_planted() {
    let mut read = 0;
    for seed in STORED_LOG_FROM..STORED_LOG_FROM + 12 {
        let report = run(&draw(seed), false);
        assert_eq!(report.broken, None, "seed {seed}");
        read += report.counts.events.get("entries read from disk").unwrap_or(&0);
    }
    assert!(read > 0);
}

fn is_short(seed: u64) -> bool {
    draw(seed).faults.iter().any(|planned| matches!(planned.fault, Fault::Short { .. }))
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn a_deletion_beyond_its_limit() {
    let rules = ["deletions-within-limit"];
    finds_among(Planted::DeletionLimitIgnored, DELETION_LIMITS_FROM, 80, &rules, is_short);
    let released = sweep([4_549, 4_870, 19_772].into_iter());
    assert_eq!(released, None, "these plans release keys in an entry that deletes none");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn limited_deletions_hold_if_nothing_is_planted() {
    let found = sweep((DELETION_LIMITS_FROM..).filter(|&seed| is_short(seed)).take(8));
    assert!(found.is_none(), "{found:?}");
}

#[test]
#[ignore = "a long sweep: .ci/conformance sweeps runs it"]
fn shortages_that_stop_only_events_hold() {
    let seeds = (crate::plan::EVENT_LIMITS_FROM + 1..).step_by(2);
    let found = sweep(seeds.filter(|&seed| is_short(seed)).take(8));
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_batch_that_drops_a_report() {
    finds_among(Planted::BatchDropsSpace, HOVERING_FROM, 80, &["forwards-are-whole"], is_short);
}
