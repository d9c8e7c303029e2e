//! Causes each problem with real processes, finds it in `quorate status`, on the page and in the
//! metrics, follows its entry in the runbook, and sees it go.
//!
//! Each row has a cluster of its own, so that exit codes and an empty list mean something. The rows
//! mostly wait, and run side by side. `PROBLEMS=node_down,disk_full` runs only those.

mod applications;
mod case;
mod entry;
mod machines;
mod members;
mod trends;

use std::{collections::BTreeSet, env, panic, sync::Mutex, thread};

use futures_util::future::LocalBoxFuture;
use quorate::{
    client::{Client, Delete},
    pb::cluster::v1::{
        ListProblemsRequest, ListProblemsResponse,
        ProblemCode::{self, *},
    },
    saga::{Definition, Queue, Sagas, Step},
    testing::Cluster,
};

use self::{applications as app, case::Mended};
use crate::{PROGRAM, eventually};

/// How many rows run at once, beside those with a browser.
const THREADS: usize = 7;

struct Row {
    /// The problems that it causes and mends.
    codes: &'static [ProblemCode],
    name: &'static str,
    run: fn() -> LocalBoxFuture<'static, Mended>,
}

macro_rules! rows {
    ($($($code:ident),+ => $run:path;)*) => {
        &[$(Row { codes: &[$($code),+], name: stringify!($run), run: || Box::pin($run()) }),*]
    };
}

/// These rows also use Chromium.
const WITH_BROWSER: &[Row] = rows! {
    NoLeader => members::two_of_three_die;
    GroupParkedEvents => app::a_consumer_parks_events;
};

/// The slowest rows come first.
const ROWS: &[Row] = rows! {
    SlowDisk => trends::all_disks_are_slow;
    FrequentElections => trends::leaders_keep_freezing;
    ErasureStuck => members::an_erasure_waits_for_a_node;
    NodeDamaged, RowsSaved => machines::a_row_changes_in_memory;
    NoCommits => members::no_follower_gets_entries;
    NodeNotReady => members::one_follower_gets_no_entries;
    GroupLagging => app::groups_have_no_consumers;
    BranchInDoubt => app::a_client_hangs_after_its_prepare;
    SagaRunnerMissing => app::a_queue_has_no_runner;
    KafkaGroupLagging => app::a_kafka_consumer_stops;
    IndexNearlyFull, IndexFull => machines::keys_fill_the_index;
    NodeDown => members::a_node_dies;
    QuorumAtRisk => members::two_voters_tolerate_nothing;
    LinkFailing => members::the_followers_are_separated;
    ApplyFailed => members::an_entry_panics;
    InternalErrors, DataLost, RestoreHold => machines::the_only_copy_rots;
    DiskFull => machines::the_disk_is_full;
    DiskRejectsEvents => machines::only_the_reserve_is_left;
    DiskFillingUp => machines::the_disk_is_nearly_full;
    CannotStore => machines::a_file_is_moved;
    SettingsInvalid => machines::a_setting_is_mistyped;
    ClockWrong => machines::one_clock_is_ahead;
    ClockWrong => machines::log_time_has_followed_a_wrong_clock;
    ClockJump => machines::the_clock_jumps_by_a_day;
    CertificateExpiring => machines::a_certificate_has_ten_days_left;
    ArchiveLagging, ArchiveGap => members::an_archiver_stops;
    ScrubOverdue => trends::scrubs_lack_a_quorum;
    BackupOverdue => trends::no_backup_is_saved;
    NodeRestarting => trends::a_node_keeps_crashing;
    RepeatedRepairs => trends::a_disk_has_needed_three_repairs;
    Overloaded => trends::watches_exceed_the_limit;
    IssuerFailing => trends::an_issuer_is_unreachable;
    MixedVersions => members::an_upgrade_is_not_completed;
    ReplacementUnfinished => members::a_successor_never_starts;
    GroupMissedEvents => app::events_are_deleted_before_their_delivery;
    ServiceWithoutInstances => app::services_lose_their_instances;
    QueryPaused => app::a_query_is_paused;
    ViewExpressionFailing => app::a_view_divides_by_zero;
    NamespaceNearQuota => app::a_namespace_has_many_keys;
    SagaStuck => app::compensations_fail;
    SagaDeleted => app::the_keys_of_sagas_are_deleted;
    ResolverMissing => app::databases_have_no_resolvers;
    ShardUnserved => app::sets_have_no_members;
    ShardLoadFailing => app::a_member_loads_nothing;
};

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn each_problem_appears_in_all_three_places_and_its_runbook_entry_mends_it() {
    let covered = BTreeSet::from_iter(WITH_BROWSER.iter().chain(ROWS).flat_map(|row| row.codes));
    let missing = Vec::from_iter(ProblemCode::all().filter(|code| !covered.contains(code)));
    assert_eq!(missing, [], "each problem needs a row");

    let rows = Mutex::new(ROWS.iter());
    let next = || rows.lock().expect("it is held only here").next();
    let failed = thread::scope(|scope| {
        let work = || Vec::from_iter(std::iter::from_fn(next).filter_map(failure));
        let threads = Vec::from_iter((0..THREADS).map(|_| scope.spawn(work)));
        // A missing browser is reported under the name of the thread, which must be the test's.
        let mut failed = Vec::from_iter(WITH_BROWSER.iter().filter_map(failure));
        failed.extend(threads.into_iter().flat_map(|thread| thread.join().unwrap()));
        failed
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Runs a row, and returns its name if it fails.
fn failure(row: &Row) -> Option<&'static str> {
    let has = |name: &str| row.codes.iter().any(|code| code.name() == name);
    if env::var("PROBLEMS").is_ok_and(|names| !names.split(',').any(has)) {
        return None;
    }
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Mended(codes) = runtime.expect("a runtime").block_on((row.run)());
        assert_eq!(codes, row.codes);
    };
    panic::catch_unwind(run).err().map(|_| row.name)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_leader_that_thaws_does_not_report_its_old_state_as_fine() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).start().await;
    let leader = cluster.wait_for_leader().await;
    let (frozen, other) = (cluster.client_at(leader), cluster.client_at(leader % 3 + 1));
    let list = async |client: &Client| client.cluster().problems(ListProblemsRequest {}).await.ok();
    let is_fine =
        |list: ListProblemsResponse| list.problems.is_empty() && list.unchecked.is_empty();
    eventually("an empty list", async || is_fine(list(&frozen).await?).then_some(())).await;
    cluster.pause(leader);
    let sagas = Sagas::new(&other, Queue::default());
    let definition = Definition::new([Step::new("a", "http://bank/a")]);
    eventually("the saga", async || sagas.start("1", &definition).await.ok()).await;
    eventually("its deletion", async || other.kv().delete_range(Delete::key("sagas/1")).await.ok())
        .await;
    let thaw = async {
        tokio::task::yield_now().await;
        cluster.resume(leader);
    };
    let (first, ()) = tokio::join!(eventually("a list", async || list(&frozen).await), thaw);
    let is_listed = first.problems.iter().any(|problem| problem.code() == SagaDeleted);
    assert!(is_listed || !first.unchecked.is_empty(), "{first:?}");
}
