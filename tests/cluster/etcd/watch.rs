//! Cases of the Watch service.

use quorate_etcd_proto::{
    etcdserverpb::{
        CompactionRequest, PutRequest, WatchCreateRequest,
        watch_create_request::FilterType::{Nodelete, Noput},
    },
    mvccpb::Event,
};

use super::client::{Etcd, key, kv_of, prefix, put, revision, watch};
use crate::eventually;

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// The watch and the revision of each event, and whether it has the previous value.
fn outline(events: &[(i64, Event)]) -> Vec<(i64, i64, bool)> {
    events
        .iter()
        .map(|(id, event)| (*id, kv_of(event).mod_revision, event.prev_kv.is_some()))
        .collect()
}

fn from(start_revision: i64, text: &str) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..watch(text) }
}

pub(super) async fn creations_and_cancellations_are_answered_in_order(etcd: &Etcd) {
    etcd.put(put("ids/before", "")).await;
    let mut watches = etcd.watches().await;
    let chosen = WatchCreateRequest { watch_id: 1, ..watch("ids/") };
    let empty = WatchCreateRequest { range_end: "a".into(), ..watch("ids/") };
    for (request, answer) in [
        (watch("ids/"), Ok(0)),
        (chosen.clone(), Ok(1)),
        (chosen, Err("mvcc: duplicate watch ID provided on the WatchStream")),
        (empty, Err("mvcc: watcher range is empty")),
        (from(-1, "ids/"), Err(COMPACTED)),
        (watch("ids/"), Ok(2)),
    ] {
        assert_eq!(watches.create(request).await, answer.map_err(str::to_owned));
    }
    watches.cancel(404);
    watches.cancel(1);
    let canceled = watches.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled, &*canceled.cancel_reason), (1, true, ""));
    let written = etcd.put(put("ids/a", "")).await;
    let (events, _) = watches.until_progress().await;
    assert_eq!(outline(&events), [(0, written, false), (2, written, false)]);
}

pub(super) async fn filters_and_previous_values_apply_to_one_watch(etcd: &Etcd) {
    let mut watches = etcd.watches().await;
    for (filter, prev_kv) in [(Noput, false), (Nodelete, true)] {
        let request =
            WatchCreateRequest { filters: vec![filter.into()], prev_kv, ..watch("filter") };
        watches.create(request).await.expect("it is created");
    }
    let (created, changed) =
        (etcd.put(put("filter", "1")).await, etcd.put(put("filter", "2")).await);
    let deleted = etcd.delete(key("filter")).await;
    let (events, _) = watches.until_progress().await;
    assert_eq!(outline(&events), [(0, deleted, false), (1, created, false), (1, changed, true)]);
}

pub(super) async fn a_compacted_watch_ends_and_its_stream_stays(etcd: &Etcd) {
    let (first, kept) = (etcd.put(put("old", "1")).await, etcd.put(put("old", "2")).await);
    let last = etcd.put(put("old", "3")).await;
    let compaction = CompactionRequest { revision: kept, physical: false };
    etcd.kv().compact(compaction).await.expect("it is compacted");
    let mut watches = etcd.watches().await;
    assert_eq!(watches.create(from(first, "old")).await, Ok(0));
    let ended = watches.next().await;
    assert_eq!((ended.watch_id, ended.canceled, ended.compact_revision), (0, true, kept));
    assert_eq!(
        watches.create(WatchCreateRequest { prev_kv: true, ..from(kept, "old") }).await,
        Ok(1)
    );
    assert_eq!(outline(&watches.until_progress().await.0), [(1, kept, false), (1, last, true)]);
}

pub(super) async fn a_watch_in_the_future_gets_no_notice_and_no_earlier_change(etcd: &Etcd) {
    let now = etcd.put(put("future", "")).await;
    let mut watches = etcd.watches().await;
    assert_eq!(watches.create(from(now + 2, "future")).await, Ok(0));
    watches.ask_for_progress();
    // A notice would come before this answer.
    assert!(watches.create(from(-1, "future")).await.is_err());
    etcd.put(put("future", "")).await;
    etcd.put(put("future", "")).await;
    let (events, progress) = watches.until_progress().await;
    assert_eq!((outline(&events), progress), (vec![(0, now + 2, false)], now + 2));
}

pub(super) async fn an_idle_watch_gets_notices_after_the_last_request(etcd: &Etcd) {
    let mut watches = etcd.watches().await;
    assert_eq!(watches.create(watch("idle")).await, Ok(0));
    let notified = WatchCreateRequest { progress_notify: true, ..watch("idle") };
    assert_eq!(watches.create(notified).await, Ok(1));
    watches.requests = None;
    let elsewhere = etcd.put(put("elsewhere", "")).await;
    eventually("a notice of the put", async || {
        let notice = watches.next().await;
        assert!(notice.watch_id == 1 && notice.events.is_empty(), "{notice:?}");
        (revision(notice.header) == elsewhere).then_some(())
    })
    .await;
}

/// There are more watches than a connection has memory for at once, and each write concerns them all.
pub(super) async fn a_notice_divides_the_changes_of_all_watches(etcd: &Etcd, writer: &Etcd) {
    const WATCHES: usize = 150;
    const WRITES: i64 = 40;
    let start = etcd.put(put("busy", "")).await;
    let mut watches = etcd.watches().await;
    for _ in 0..WATCHES {
        let request = WatchCreateRequest { prev_kv: true, ..watch("busy") };
        watches.create(request).await.expect("it is created");
    }
    let write = async {
        for _ in 0..WRITES {
            writer.put(put("busy", "")).await;
        }
    };
    let read = async {
        let mut before = start;
        while before < start + WRITES {
            let (events, progress) = watches.until_progress().await;
            let of_watch = |id| (before + 1..=progress).map(move |at| (id, at, true));
            assert_eq!(outline(&events), Vec::from_iter((0..WATCHES as i64).flat_map(of_watch)));
            before = progress;
        }
    };
    tokio::join!(write, read);
}

/// The node has 64 streams, of which a connection gets a quarter.
pub(super) async fn each_watch_counts_as_a_stream(etcd: &Etcd) {
    let mut watches = etcd.watches().await;
    for id in 0..128 {
        assert_eq!(watches.create(watch("many")).await, Ok(id));
    }
    let reason = "rpc error: code = ResourceExhausted desc = etcdserver: too many requests";
    assert_eq!(watches.create(watch("many")).await, Err(reason.to_owned()));
    watches.cancel(3);
    assert!(watches.next().await.canceled);
    let long = watch(&"k".repeat(1_000));
    assert_eq!(watches.create(long).await, Err(reason.to_owned()), "a long key counts as more");
    eventually("a free permit", async || watches.create(watch("many")).await.ok()).await;
}

pub(super) async fn one_connection_has_ten_thousand_watches(etcd: &Etcd) {
    const WATCHES: usize = 10_000;
    let mut watches = etcd.watches().await;
    (0..WATCHES).for_each(|_| watches.request(watch("crowd")));
    for _ in 0..WATCHES {
        assert_eq!(watches.next().await.cancel_reason, "");
    }
    etcd.put(put("crowd", "")).await;
    assert_eq!(watches.until_progress().await.0.len(), WATCHES);
}

/// A connection gets 16 MiB.
pub(super) async fn a_revision_above_the_memory_quota_is_one_response_or_fragments(etcd: &Etcd) {
    const KEYS: usize = 13;
    let large = put("", &"v".repeat(1_500_000));
    for number in 0..KEYS {
        etcd.put(PutRequest { key: format!("huge/{number}").into(), ..large.clone() }).await;
    }
    let deleted = etcd.delete(prefix("huge/")).await;
    let mut watches = etcd.watches().await;
    let joined = WatchCreateRequest { prev_kv: true, ..from(deleted, "huge/") };
    assert_eq!(watches.create(joined.clone()).await, Ok(0));
    let whole = watches.next().await;
    assert_eq!(
        (revision(whole.header), whole.fragment, whole.events.len()),
        (deleted, false, KEYS)
    );
    for event in whole.events {
        assert_eq!(event.prev_kv.map(|kv| kv.value.len()), Some(large.value.len()));
    }
    let (later, _) = watches.until_progress().await;
    assert_eq!(later.len(), 0, "the stream continues, and repeats nothing");
    assert_eq!(watches.create(WatchCreateRequest { fragment: true, ..joined }).await, Ok(1));
    for left in (0..KEYS).rev() {
        let part = watches.next().await;
        assert_eq!((part.events.len(), part.fragment), (1, left > 0));
    }
}
