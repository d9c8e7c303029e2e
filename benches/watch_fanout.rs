//! One writer's changes to many watchers: from the feed through a cursor and its stream to the
//! encoded response, with every watcher served before the next batch. One thread, no network, no
//! disk. `cargo bench --bench watch_fanout`.

#![allow(missing_docs)]

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use prost::Message as _;
use quorate::pb::kv::v1::{KeyValue, KvEvent, WatchResponse, kv_event::Kind};
use quorate_metrics::{Metrics, ReaderKind};
use quorate_replica::{
    Feed, FeedHead, Needs, Outages, Published,
    streaming::{Cursor, Piece, Source, StreamScope, Update, follow, gather},
};
use quorate_state_machine::{Change, ChangeFilter, ChangeKind, ChangePosition, Error, Keyspace};
use quorate_store::StoreError;
use quorate_types::{KeyRange, LogIndex, Revision};
use tokio::sync::Notify;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;

/// How many changes the writer publishes at once; what a busy applier takes in one batch.
const CHANGES: u64 = 64;

/// As in `streaming/changes.rs`.
const BYTES_MAX: usize = 512 * 1024;
const BATCHES_MAX: usize = 64;

/// The user's changes in a feed that has no state behind it.
#[derive(Clone)]
struct Live {
    feed: Arc<Feed>,
    filter: ChangeFilter,
}

impl Source for Live {
    type Item = Change;
    type Position = ChangePosition;

    const KIND: ReaderKind = ReaderKind::Changes;

    fn number(read_position: ChangePosition) -> u64 {
        read_position.revision.value()
    }

    fn history(&self, _: ChangePosition) -> Result<Piece<Self>, Error> {
        Err(StoreError::Failed("a watcher fell behind, which this measures nothing of".to_owned())
            .into())
    }

    fn live(&self, after: ChangePosition) -> Option<Piece<Self>> {
        let batches = self.feed.after_revision(Keyspace::User, after.revision, BATCHES_MAX)?;
        gather(&batches, &self.filter, after, BYTES_MAX, |_| Some(None)).map(Piece::from)
    }

    fn is_behind(&self, read_position: ChangePosition, head: &FeedHead) -> bool {
        read_position.revision < head.kv_revision
    }
}

/// Who has seen what.
#[derive(Default)]
struct Seen {
    watchers: AtomicU64,
    bytes: AtomicU64,
    all: Notify,
}

fn respond(update: Update<Live>) -> WatchResponse {
    let event = |change: Change| KvEvent {
        kind: Kind::Put.into(),
        kv: Some(change.kv),
        prev_kv: change.prev,
    };
    WatchResponse {
        events: update.items.into_iter().map(event).collect(),
        revision: update.read_position.whole().value(),
        ..WatchResponse::default()
    }
}

fn batch(before: Revision) -> Published {
    let change = |number: u64| {
        let kv = KeyValue {
            key: format!("service/{:08}", number % 10_000).into(),
            value: vec![7; 256].into(),
            mod_revision: before.value() + number,
            ..KeyValue::default()
        };
        Change {
            keyspace: Keyspace::User,
            kind: ChangeKind::Put,
            kv,
            sub: 0,
            replaced: Revision::ZERO,
            prev: None,
        }
    };
    Published {
        kv_revision_before: before,
        kv_revision: Revision::new(before.value() + CHANGES),
        changes: (1..=CHANGES).map(change).collect(),
        ..Published::default()
    }
}

async fn watch(source: Live, seen: Arc<Seen>, watchers: u64) {
    let metrics = Metrics::new();
    let head = source.feed.subscribe();
    let cursor = Cursor::caught_up(source, head, ChangePosition::default()).measured(&metrics);
    let drain = CancellationToken::new();
    let (outages, needs) = (Outages::default(), Needs::Nothing);
    let terms = StreamScope {
        drain,
        outages,
        needs,
        deadline: None,
        permit: None,
        memory: None,
        metrics,
        guard: None,
        tenant: quorate_net::Tenant::UNLIMITED,
    };
    let mut updates = follow(terms, Vec::new(), cursor, respond);
    while let Some(Ok(response)) = updates.next().await {
        seen.bytes.fetch_add(response.encode_to_vec().len() as u64, Ordering::Relaxed);
        let rest = response.revision % CHANGES;
        if rest == 0 && seen.watchers.fetch_add(1, Ordering::Relaxed) + 1 == watchers {
            seen.all.notify_one();
        }
    }
}

fn fanout(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("watch_fanout");
    for watchers in [1, 100, 1_000] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let feed = Arc::new(Feed::new(FeedHead::default()));
        let seen = Arc::new(Seen::default());
        for _ in 0..watchers {
            let filter = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b"service/"));
            let source = Live { feed: feed.clone(), filter };
            runtime.spawn(watch(source, seen.clone(), watchers));
        }
        let mut revision = Revision::ZERO;
        group.throughput(Throughput::Elements(CHANGES * watchers));
        group.bench_function(BenchmarkId::new("watchers", watchers), |bencher| {
            bencher.iter(|| {
                seen.watchers.store(0, Ordering::Relaxed);
                let batch = batch(revision);
                revision = batch.kv_revision;
                feed.publish(LogIndex::new(revision.value()), batch);
                runtime.block_on(seen.all.notified());
            });
        });
        assert!(seen.bytes.load(Ordering::Relaxed) > 0, "no watch received anything");
    }
    group.finish();
}

criterion_group!(benches, fanout);
criterion_main!(benches);
