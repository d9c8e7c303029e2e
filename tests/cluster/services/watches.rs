//! Tests of watches while nodes crash, and of large revisions: each change arrives once, in order.

use std::collections::BTreeMap;

use quorate::{
    client::{Client, Delete, Revision, Watch},
    pb::kv::v1::{
        KeyValue, KvEvent, PutRequest, RequestOp, TxnRequest, WatchRequest, WatchResponse,
        kv_event::Kind, kv_service_client::KvServiceClient, request_op::Request,
    },
    testing::Cluster,
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tonic::Streaming;

use crate::{
    LIMIT, PROGRAM,
    load::{Load, range},
};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_watcher_sees_every_change_once_and_in_order_across_two_failovers() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let watchers =
        cluster.ids().into_iter().map(|id| Watcher::start(cluster.client_at(id), b"load/"));
    let watchers: Vec<_> = watchers.chain([Watcher::start(cluster.client(), b"load/")]).collect();
    let mut load = Load::start(&cluster, 4);
    for _ in 0..2 {
        load.progress(60).await;
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader).await;
        cluster.wait_for_leader().await;
        load.progress(60).await;
        cluster.restart(leader).await;
        cluster.wait_until_ready().await;
    }
    load.stop().await.check(&cluster.client()).await;
    let expected: Vec<_> = range(&cluster.client(), b"load/").await.into_values().collect();
    for watcher in watchers {
        watcher.check(expected.clone()).await;
    }
}

/// Four values of 1 MiB, the maximum size of a request.
const LARGE: usize = 4;

/// Writes `LARGE` keys in one revision; returns it.
async fn write_together(client: &Client, byte: u8) -> u64 {
    let put = |n: usize| PutRequest {
        key: format!("large/{n}").into(),
        value: vec![byte; 1 << 20].into(),
        ..Default::default()
    };
    let write = |n| RequestOp { request: Some(Request::Put(put(n))) };
    let success = (0..LARGE).map(write).collect();
    client.kv().txn(TxnRequest { success, ..Default::default() }).await.expect("it fits").revision
}

/// Reads a stream with gRPC's default limits until this many changes have arrived.
async fn read_all(mut stream: Streaming<WatchResponse>, count: usize) -> Vec<KvEvent> {
    let (mut seen, mut parts) = (Vec::new(), BTreeMap::new());
    while seen.len() < count {
        let next = timeout(LIMIT, stream.message()).await.expect("it continues");
        let response = next.expect("it fits the 4 MiB that clients take").expect("it has no end");
        let revision = |event: &KvEvent| event.kv.as_ref().expect("of a key").mod_revision;
        if let Some(last) = response.events.last().map(revision) {
            let whole = if response.fragment { last - 1 } else { last };
            assert!(response.revision == whole || !response.fragment && response.revision > whole);
            parts.entry(last).or_insert_with(Vec::new).push(response.fragment);
        }
        seen.extend(response.events);
    }
    for fragments in parts.values() {
        let (last, others) = fragments.split_last().expect("one at least");
        assert!(!last && others.iter().all(|fragment| *fragment), "{parts:?}");
    }
    seen
}

#[tokio::test]
async fn a_revision_that_is_larger_than_a_message_reaches_clients_with_default_limits() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let endpoint = format!("http://{}", cluster.endpoints()[0]);
    let mut stub = KvServiceClient::connect(endpoint).await.expect("it listens");
    let request = |start_revision, prev_kv| WatchRequest {
        start_revision,
        prev_kv,
        ..Watch::prefix("large/").into()
    };
    let mut open = async |start_revision, prev_kv| {
        stub.watch(request(start_revision, prev_kv)).await.expect("it opens").into_inner()
    };
    let count = 3 * LARGE;
    let live = [open(0, false).await, open(0, true).await];
    let live = live.map(|stream| tokio::spawn(read_all(stream, count)));
    let first = write_together(&client, 1).await;
    write_together(&client, 2).await;
    let deleted =
        client.kv().delete_range(Delete::prefix("large/")).await.expect("they are there").revision;
    let history = [open(first, false).await, open(first, true).await];
    let history = history.map(|stream| tokio::spawn(read_all(stream, count)));
    for (at, reader) in live.into_iter().chain(history).enumerate() {
        let seen = reader.await.expect("no panic");
        let keys = seen.iter().map(|event| event.kv.as_ref().expect("of a key"));
        let keys: Vec<_> = keys.map(|kv| (kv.mod_revision, kv.key.clone())).collect();
        let revisions = [first, first + 1, deleted].into_iter();
        let expected = revisions
            .flat_map(|revision| (0..LARGE).map(move |n| (revision, format!("large/{n}").into())));
        assert_eq!(keys, expected.collect::<Vec<_>>());
        let before = seen.iter().map(|event| event.prev_kv.as_ref().map_or(0, |kv| kv.value[0]));
        let replaced = if at % 2 == 1 { [0, 1, 2] } else { [0; 3] };
        let replaced = replaced.into_iter().flat_map(|byte| [byte; LARGE]);
        assert_eq!(before.collect::<Vec<_>>(), replaced.collect::<Vec<_>>());
    }
}

/// Collects the changes of keys with a prefix until the test checks them.
pub(crate) struct Watcher {
    seen: watch::Receiver<Vec<KeyValue>>,
    task: JoinHandle<()>,
}

impl Watcher {
    /// With the client's own watch, which resumes by itself.
    pub(crate) fn start(client: Client, prefix: &'static [u8]) -> Self {
        let request = Watch::prefix(prefix).from(Revision::new(1));
        let (sender, seen) = watch::channel(Vec::new());
        let task = tokio::spawn(async move {
            let mut changes = client.kv().watch(request).await.expect("from a revision");
            loop {
                let batch = changes.next().await.expect("it resumes").expect("it has no end");
                assert!(batch.events.iter().all(|event| event.kind() == Kind::Put));
                let kvs = batch.events.into_iter().filter_map(|event| event.kv);
                sender.send_modify(|seen| seen.extend(kvs));
            }
        });
        Self { seen, task }
    }

    /// Compares the changes with the existing keys, each of which was written once.
    pub(crate) async fn check(mut self, mut expected: Vec<KeyValue>) {
        expected.sort_by_key(|kv| kv.mod_revision);
        let enough = self.seen.wait_for(|seen| seen.len() >= expected.len());
        let seen = timeout(LIMIT, enough).await.map(|seen| seen.expect("it runs").clone());
        self.task.abort();
        let seen = seen.unwrap_or_else(|_| {
            let seen = self.seen.borrow().len();
            panic!("waited {LIMIT:?} for {} changes, saw {seen}", expected.len())
        });
        assert_eq!(seen, expected);
    }
}
