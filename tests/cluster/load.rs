//! Writers that record the outcome of each write, and the final check of all writes.
//!
//! A write is acknowledged, certainly refused, or has an unknown outcome. At the end, the first
//! must exist once, the second must not exist, and the third may exist once. The writers do not
//! know which faults the cluster has.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    client::{Client, Error},
    pb::{
        event::v1::{AppendRequest, Event, ReadRequest, RecordedEvent},
        kv::v1::{KeyValue, PutRequest},
    },
    testing::Cluster,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::LIMIT;

/// The default number of writers.
pub(crate) const WRITERS: usize = 16;

/// The number of streams, each with several writers.
const STREAMS: usize = 4;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteOutcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// A key that one writer wrote once.
#[derive(Debug)]
struct Put {
    key: String,
    value: Bytes,
    outcome: WriteOutcome,
    revision: u64,
}

/// Events that were appended in one request.
#[derive(Debug)]
struct Append {
    stream: String,
    ids: Vec<String>,
    outcome: WriteOutcome,
    first_version: u64,
    first_position: u64,
}

/// The writes of all writers.
#[derive(Debug, Default)]
pub(crate) struct Written {
    puts: Vec<Put>,
    appends: Vec<Append>,
}

/// Writers that write until they are stopped.
pub(crate) struct Load {
    stop: CancellationToken,
    acknowledged: watch::Receiver<u64>,
    writers: JoinSet<Written>,
}

impl Load {
    /// Starts writers, each with its own connections; they start at different nodes.
    pub(crate) fn start(cluster: &Cluster, writers: usize) -> Self {
        let stop = CancellationToken::new();
        let (count, acknowledged) = watch::channel(0);
        let count = Arc::new(count);
        let mut set = JoinSet::new();
        for number in 0..writers {
            let mut endpoints = cluster.endpoints();
            let first = number % endpoints.len();
            endpoints.rotate_left(first);
            let client = Client::builder().endpoints(endpoints).build().expect("well formed");
            set.spawn(write(number, client, Arc::clone(&count), stop.clone()));
        }
        Self { stop, acknowledged, writers: set }
    }

    /// Waits until this many further writes are acknowledged; returns how long that took.
    pub(crate) async fn progress(&mut self, writes: u64) -> Duration {
        let (before, began) = (*self.acknowledged.borrow(), Instant::now());
        let enough = self.acknowledged.wait_for(|count| *count >= before + writes);
        let done = timeout(LIMIT, enough).await;
        let done = done.unwrap_or_else(|_| panic!("waited {LIMIT:?} for {writes} writes"));
        drop(done.expect("the writers run"));
        began.elapsed()
    }

    /// Lets each writer complete its write, and returns all writes.
    pub(crate) async fn stop(mut self) -> Written {
        self.stop.cancel();
        let mut all = Written::default();
        while let Some(written) = self.writers.join_next().await {
            let written = written.expect("a writer does not panic");
            all.puts.extend(written.puts);
            all.appends.extend(written.appends);
        }
        all
    }
}

/// A writer: writes a key, appends events, and repeats.
async fn write(
    number: usize,
    client: Client,
    count: Arc<watch::Sender<u64>>,
    stop: CancellationToken,
) -> Written {
    let mut written = Written::default();
    for round in 0.. {
        if stop.is_cancelled() {
            break;
        }
        let put = put(&client, format!("load/{number:02}/{round:06}")).await;
        let append = append(&client, format!("load-{}", number % STREAMS)).await;
        let acknowledged = [put.outcome, append.outcome]
            .map(|outcome| u64::from(outcome == WriteOutcome::Acknowledged));
        count.send_modify(|count| *count += acknowledged.iter().sum::<u64>());
        written.puts.push(put);
        written.appends.push(append);
    }
    written
}

async fn put(client: &Client, key: String) -> Put {
    let value = Bytes::from(Uuid::new_v4().to_string());
    let request =
        PutRequest { key: key.clone().into(), value: value.clone(), ..Default::default() };
    let answer = client.kv().put(request).await;
    Put {
        key,
        value,
        outcome: outcome(&answer),
        revision: answer.map_or(0, |answer| answer.revision),
    }
}

/// Appends two events. If the outcome is unknown, the event ids make it safe to append them again
/// in a new request.
async fn append(client: &Client, stream: String) -> Append {
    let ids: Vec<_> = (0..2).map(|_| Uuid::new_v4().to_string()).collect();
    let mut append =
        Append { stream, ids, outcome: WriteOutcome::Refused, first_version: 0, first_position: 0 };
    for _ in 0..2 {
        let answer = client.events().append(request(&append.stream, &append.ids)).await;
        append.outcome = match (append.outcome, outcome(&answer)) {
            (WriteOutcome::Unknown, WriteOutcome::Refused) => WriteOutcome::Unknown,
            (_, outcome) => outcome,
        };
        if let Ok(answer) = answer {
            (append.first_version, append.first_position) =
                (answer.first_version, answer.first_position);
        }
        if append.outcome != WriteOutcome::Unknown {
            break;
        }
    }
    append
}

/// A request that appends events with these ids.
pub(crate) fn request(stream: &str, ids: &[String]) -> AppendRequest {
    let events = ids.iter().map(|id| Event {
        id: id.clone(),
        r#type: "Written".to_owned(),
        data: Some(Bytes::from(format!("data of {id}"))),
        ..Default::default()
    });
    AppendRequest { stream: stream.to_owned(), events: events.collect(), ..Default::default() }
}

fn outcome<T>(answer: &Result<T, Error>) -> WriteOutcome {
    match answer {
        Ok(_) => WriteOutcome::Acknowledged,
        Err(error) if error.outcome_unknown() => WriteOutcome::Unknown,
        Err(error) if error.code() == tonic::Code::Unavailable => WriteOutcome::Refused,
        Err(error) => panic!("nothing is wrong with this request: {:?} {error}", error.code()),
    }
}

impl Written {
    /// Compares the stored data with the recorded outcomes.
    pub(crate) async fn check(&self, client: &Client) {
        // Hashing and reading take long in a debug build.
        let client = client.with_timeout(LIMIT);
        self.check_puts(range(&client, b"load/").await);
        let all = events(&client, "").await;
        for (event, position) in all.iter().zip(1..) {
            assert_eq!(event.position, position, "the global order has no gaps");
        }
        self.check_appends(&all);
    }

    /// The same, if other clients have appended and deleted events.
    pub(crate) async fn check_own(&self, client: &Client) {
        let client = client.with_timeout(LIMIT);
        self.check_puts(range(&client, b"load/").await);
        let mut own = Vec::new();
        for stream in BTreeSet::from_iter(self.appends.iter().map(|append| &append.stream)) {
            own.extend(events(&client, stream).await);
        }
        self.check_appends(&own);
    }

    fn check_puts(&self, mut found: BTreeMap<Bytes, KeyValue>) {
        let mut acknowledged = 0;
        for put in &self.puts {
            let there = found.remove(put.key.as_bytes());
            match (put.outcome, there) {
                (WriteOutcome::Acknowledged, None) => panic!("lost: {put:?}"),
                (WriteOutcome::Refused, Some(there)) => {
                    panic!("refused, and done: {put:?}, {there:?}")
                }
                (outcome, Some(there)) => {
                    assert_eq!(there.value, put.value, "{put:?}");
                    assert_eq!(there.version, 1, "written twice: {put:?}, {there:?}");
                    if outcome == WriteOutcome::Acknowledged {
                        acknowledged += 1;
                        assert_eq!(there.mod_revision, put.revision, "{put:?}, {there:?}");
                    }
                }
                (WriteOutcome::Refused | WriteOutcome::Unknown, None) => {}
            }
        }
        assert!(found.is_empty(), "no client wrote these: {:?}", found.keys());
        assert!(acknowledged > 0, "the test wrote nothing");
    }

    fn check_appends(&self, found: &[RecordedEvent]) {
        let mut by_id: HashMap<&str, &RecordedEvent> = HashMap::new();
        let mut versions: HashMap<&str, u64> = HashMap::new();
        for event in found {
            let version = versions.entry(&event.stream).or_default();
            *version += 1;
            assert_eq!(event.version, *version, "a stream has no gaps: {event:?}");
            let twice = by_id.insert(&event.id, event);
            assert!(twice.is_none(), "appended twice: {twice:?}, {event:?}");
        }
        for append in &self.appends {
            let there: Vec<_> = append.ids.iter().filter_map(|id| by_id.remove(&**id)).collect();
            match append.outcome {
                WriteOutcome::Refused => assert!(there.is_empty(), "refused, and done: {append:?}"),
                WriteOutcome::Unknown => {
                    assert!(there.is_empty() || there.len() == append.ids.len())
                }
                WriteOutcome::Acknowledged => {
                    assert_eq!(there.len(), append.ids.len(), "lost: {append:?}");
                    for (event, offset) in there.iter().zip(0..) {
                        assert_eq!(event.stream, append.stream);
                        assert_eq!(event.version, append.first_version + offset, "{append:?}");
                        assert_eq!(event.position, append.first_position + offset, "{append:?}");
                        assert_eq!(event.data(), format!("data of {}", event.id).as_bytes());
                    }
                }
            }
        }
        assert!(by_id.is_empty(), "no client appended these: {by_id:?}");
    }
}

/// All keys with a prefix.
pub(crate) async fn range(client: &Client, prefix: &'static [u8]) -> BTreeMap<Bytes, KeyValue> {
    let all = client.kv().list(prefix).await.expect("read");
    all.into_iter().map(|kv| (kv.key.clone(), kv)).collect()
}

/// All events of a stream, or of all streams if the name is empty.
pub(crate) async fn events(client: &Client, stream: &str) -> Vec<RecordedEvent> {
    let request = ReadRequest { stream: stream.to_owned(), ..Default::default() };
    let mut read = client.events().read(request);
    let mut all = Vec::new();
    while let Some(batch) = timeout(LIMIT, read.next()).await.expect("in time").expect("read") {
        all.extend(batch.events);
    }
    all
}
