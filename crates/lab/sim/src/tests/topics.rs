//! The sweep finds each planted bug in topics, Kafka's groups, compaction and erasure. Without a bug, the
//! same seeds hold, and reach each case of the models.

use super::planted::finds_among;
use crate::{
    Counts,
    plan::{TOPICS_FROM, draw},
    run,
};
use quorate_types::Planted;

/// The number of seeds; one in nine has topics.
const SWEEP: u64 = 45;

fn has_topics(seed: u64) -> bool {
    draw(seed).settings.topics
}

macro_rules! planted {
    ($($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            fn $name() {
                finds_among(Planted::$bug, TOPICS_FROM, SWEEP, &[$($rule),+], has_topics);
            }
        )*
    };
}

planted! {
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

const REACHED: [&str; 21] = [
    "Kafka groups deleted",
    "Kafka groups saved",
    "batches appended",
    "batches fenced off",
    "batches out of sequence",
    "batches repeated",
    "commits fenced off",
    "coordinators fenced off",
    "events compacted",
    "events redacted",
    "names erased",
    "offsets committed",
    "offsets deleted",
    "payloads erased",
    "records deleted",
    "snapshots installed",
    "tombstones removed",
    "topics changed",
    "topics deleted",
    "topics grown",
    "topics recreated",
];

#[test]
fn topics_hold_if_nothing_is_planted_and_reach_each_case() {
    let mut counts = Counts::default();
    // Few seeds reach a producer that is fenced off.
    for seed in (TOPICS_FROM..=TOPICS_FROM + 2 * SWEEP).filter(|&seed| has_topics(seed)) {
        let report = run(&draw(seed), false);
        assert_eq!(report.broken, None, "seed {seed}");
        counts.add(&report.counts);
    }
    let missing: Vec<_> =
        REACHED.iter().filter(|event| !counts.events.contains_key(*event)).collect();
    assert!(missing.is_empty(), "{missing:?} are not in {:?}", counts.events);
}

#[test]
fn the_model_follows_no_setting_of_a_topic_before_the_level_rises() {
    assert_eq!(run(&draw(1_009_317), false).broken, None);
}

#[test]
fn the_model_follows_an_erasure_that_is_repeated_by_the_entry_that_ends_it() {
    assert_eq!(run(&draw(1_001_568), false).broken, None);
}

#[test]
fn sweeps_have_topics_except_for_the_seeds_of_older_tests() {
    assert!((20_000_000..20_000_027).any(has_topics));
    assert!(!(TOPICS_FROM - 27..TOPICS_FROM).any(has_topics));
}
