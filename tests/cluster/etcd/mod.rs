//! Tests of the etcd front end with real processes, through generated clients that retry nothing.
//!
//! The cases are functions that share the cluster of one test. Each has keys of its own.

mod accounts;
mod auth;
mod client;
mod failures;
mod gateway;
mod kv;
mod lease;
mod limits;
mod lock;
mod operations;
mod ranges;
mod watch;

use quorate::testing::Cluster;

use self::{
    auth::*, client::Etcd, failures::*, gateway::*, kv::*, lease::*, lock::*, ranges::*, watch::*,
};
use crate::PROGRAM;

#[tokio::test]
async fn three_nodes_serve_etcds_clients() {
    let builder = Cluster::builder(3).program(PROGRAM).etcd().lab();
    let settings = "etcd_progress_interval = '50ms'\netcd_leaderless_timeout = '1s'";
    let mut cluster = builder.settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let (etcd, other) = (Etcd::at(&cluster, leader % 3 + 1), Etcd::at(&cluster, leader));
    cases! {
        both_apis_see_the_same_keys(&etcd, &cluster);
        errors_have_etcds_texts(&etcd);
        a_page_counts_the_whole_range(&etcd);
        nested_comparisons_see_the_state_before_the_transaction(&etcd);
        a_compaction_ends_the_range_stream_of_a_slow_reader(&etcd);
        a_follower_knows_the_time_to_live(&etcd, &other);
        the_keys_of_a_large_lease_are_read_at_once_and_end_in_one_revision(&etcd);
        creations_and_cancellations_are_answered_in_order(&etcd);
        filters_and_previous_values_apply_to_one_watch(&etcd);
        a_compacted_watch_ends_and_its_stream_stays(&etcd);
        a_watch_in_the_future_gets_no_notice_and_no_earlier_change(&etcd);
        an_idle_watch_gets_notices_after_the_last_request(&etcd);
        a_notice_divides_the_changes_of_all_watches(&etcd, &other);
        waiters_get_a_lock_in_order_or_leave_its_queue(&etcd, &other);
        a_cancelled_call_that_arrives_after_its_retry_leaves_the_lock_to_it(&mut cluster);
        a_lock_without_a_lease_gets_one_of_a_minute(&etcd);
        observers_follow_the_leaders_of_an_election(&etcd, &other);
        patroni_takes_and_watches_its_leader_key(&cluster);
        writes_across_the_death_of_the_leader_are_applied_once(&mut cluster);
        streams_end_without_a_leader_and_only_hasleader_gets_that_text(&mut cluster);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn watches_with_default_settings() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).etcd().lab().start().await;
    let leader = cluster.wait_for_leader().await;
    let etcd = Etcd::at(&cluster, leader);
    cases! {
        a_watch_without_hasleader_outlasts_a_cut_and_has_no_gap(&mut cluster);
        one_connection_has_ten_thousand_watches(&etcd);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn permissions_and_limits_apply_to_etcds_clients() {
    let secured = Secured::start().await;
    // Quotas apply to each connection.
    let (first, second) = (secured.admin().await, secured.admin().await);
    cases! {
        a_token_is_the_password_of_its_user(&secured);
        a_password_works_although_it_is_the_token_of_another_user(&secured);
        peer_urls_have_https_if_the_members_use_tls(&secured);
        a_common_name_without_a_user_is_denied_as_in_etcd(&secured);
        a_client_certificate_identifies_its_user(&secured);
        a_refused_certificate_is_logged_with_its_flaw_and_the_remedy(&secured);
        a_snapshot_needs_an_administrator_and_is_audited(&secured);
        a_revocation_ends_only_the_watches_that_it_concerns(&secured);
        reads_above_the_memory_quota_are_answered_together(&first);
        each_watch_counts_as_a_stream(&first);
        a_revision_above_the_memory_quota_is_one_response_or_fragments(&second);
    }
}
