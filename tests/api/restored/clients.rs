//! One client of each kind keeps running across a restore.

use std::{pin::pin, process::Stdio};

use quorate::{
    client::{Client, EventsOf, Filter, Reason, Watch},
    eventsourcing::{
        Aggregate, BoxError, MemoryView, Projection, ProjectionError, Projector, Recorded,
        Repository, Selection,
    },
    pb::group::v1::{Action, Group},
};
use quorate_etcd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    kv_client::KvClient,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};
use tonic::Code;

use super::{Site, append, append_after, assert_lost};
use crate::{
    LIMIT,
    cli::Cli,
    eventually, skip,
    standards::xds::{Xds, register},
};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[derive(PartialEq, serde::Serialize, serde::Deserialize)]
enum Counted {
    To(u64),
}

impl Aggregate for Counter {
    const NAME: &'static str = "counter";
    type Command = ();
    type Event = Counted;
    type Rejection = String;

    fn decide(&self, (): ()) -> Result<Vec<Counted>, String> {
        Ok(vec![Counted::To(self.0 + 1)])
    }

    fn evolve(self, Counted::To(count): &Counted) -> Self {
        Self(*count)
    }
}

struct Count;

impl Projection<u64> for Count {
    const NAME: &'static str = "count";

    fn events(&self) -> Selection {
        Selection::of::<Counter>()
    }

    async fn apply(&self, view: &mut u64, _: &Recorded) -> Result<(), BoxError> {
        *view += 1;
        Ok(())
    }
}

/// Produces these lines as records of the topic `t`.
async fn produce(broker: &str, lines: &str) {
    let script = format!("printf '{lines}' | kcat -P -b {broker} -t t");
    let status =
        timeout(LIMIT, Command::new("sh").args(["-c", &script]).kill_on_drop(true).status());
    assert!(status.await.expect("it ends in time").expect("it starts").success());
}

/// The first error of a stream.
macro_rules! end_of {
    ($stream:expr) => {
        timeout(LIMIT, async {
            loop {
                match $stream.next().await {
                    Ok(response) => assert!(response.is_some(), "it ends without an error"),
                    Err(error) => break error,
                }
            }
        })
        .await
        .unwrap()
    };
}

async fn count(repository: &Repository, times: u64) -> u64 {
    let mut position = 0;
    for _ in 0..times {
        position = repository.execute::<Counter>("a", ()).await.expect("it is accepted").position;
    }
    position
}

async fn create_group(client: &Client) {
    let group = Group { name: "g".into(), stream: "s".into(), ..Group::default() };
    client.groups().create(group).await.expect("the group is new");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn no_running_client_continues_silently_after_a_restore() {
    let mut site = Site::start().await;
    let (client, cli) = (site.cluster.client(), Cli::of(&site.cluster));
    let etcd = KvClient::connect(format!("http://{}", site.cluster.etcd_address(1)));
    let (mut etcd, broker) = (etcd.await.unwrap(), site.cluster.kafka_address(1).to_string());
    let repository = Repository::new(client.clone()).snapshot_every(1);
    let has_kcat = skip::installed("kcat");

    append(&client, "s", 1).await;
    count(&repository, 1).await;
    create_group(&client).await;
    client.kv().set("key", "saved").await.unwrap();
    register(&client, "web", "10.0.0.1:1", "a", "").await;
    client.sql("CREATE SOURCE s (n BIGINT) FROM STREAM 's'").await.unwrap();
    let mut kcat = None;
    if has_kcat {
        produce(&broker, "saved\\n").await;
        let options = "-u -q -E -X auto.offset.reset=earliest -X heartbeat.interval.ms=200 -G k t";
        let mut command = Command::new("kcat");
        command.args(["-b", &broker]).args(options.split(' ')).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        kcat = Some((BufReader::new(child.stdout.take().unwrap()).lines(), child));
    }
    let mut kafka_prints = async |wanted: &str| {
        let Some((lines, _)) = &mut kcat else { return };
        while timeout(LIMIT, lines.next_line()).await.expect(wanted).unwrap().unwrap() != wanted {}
    };
    site.save("backup").await;

    // Each client sees something that the restore will lose.
    append(&client, "s", 2).await;
    let put = PutRequest { key: "key".into(), value: "lost".into(), ..Default::default() };
    let revision = etcd.put(put).await.unwrap().into_inner().header.unwrap().revision;
    let events = EventsOf::stream("s").matching(Filter::default().kind("T"));
    let mut subscription = client.events().subscribe(events).await.unwrap();
    while !subscription.next().await.unwrap().unwrap().caught_up {}
    let mut watch = client.kv().watch(Watch::key("key")).await.unwrap();
    let mut query = client.sql("SELECT n FROM s EMIT CHANGES").await.unwrap();
    for _ in 0..3 {
        query.next_row().await.unwrap().unwrap();
    }
    let consumer = client.groups().consumer("g", "c").batch_size(10);
    let delivered = consumer.fetch().await.unwrap();
    assert_eq!(delivered.len(), 3);
    let view = MemoryView::<u64>::default();
    let projector = Projector::new(client.clone(), view.clone(), Count);
    let (mut projecting, position) = (pin!(projector.run()), count(&repository, 2).await);
    tokio::select! {
        error = &mut projecting => panic!("{error}"),
        read = view.read_at(position) => drop(read.unwrap()),
    }
    let old_id = cli.json(&["status"]).await["clusterId"].as_str().unwrap().to_owned();
    let mut subscriber = cli.start(&["-o", "jsonl", "events", "subscribe", "s", "--from", "3"]);
    subscriber.line().await.unwrap();
    register(&client, "web", "10.0.0.2:1", "a", "").await;
    let mut xds = Xds::open(&site.cluster, "", &["web@*"]).await.unwrap();
    assert!(xds.endpoints().await.contains("10.0.0.2"));
    if has_kcat {
        produce(&broker, "lost\\nlost\\nlast lost\\n").await;
    }
    kafka_prints("last lost").await;

    // The new history passes all numbers of the old one.
    site.restore("backup").await;
    let other = site.cluster.client();
    append(&other, "s", 2).await;
    count(&Repository::new(other.clone()).snapshot_every(1), 9).await;
    if has_kcat {
        produce(&broker, "new 1\\nnew 2\\nnew 3\\nnew 4\\n").await;
    }

    assert_lost(append_after(&client, "s", 3).await);
    assert_eq!(end_of!(subscription).reason(), Some(Reason::WrongIdentity));
    assert_eq!(end_of!(watch).reason(), Some(Reason::Compacted));
    let error = timeout(LIMIT, query.next_row()).await.unwrap().unwrap_err();
    assert!(error.message().contains("restored"), "{error}");

    let stopped = timeout(LIMIT, projecting).await.unwrap();
    assert!(matches!(stopped, ProjectionError::Restored(_)), "{stopped}");
    count(&repository, 1).await;
    assert_eq!(repository.load::<Counter>("a").await.unwrap().state.0, 11);

    let again = consumer.fetch().await.unwrap();
    assert_eq!(again.len(), 3);
    assert_eq!(
        consumer.settle(&delivered, Action::Acknowledge).await.unwrap().len(),
        3,
        "all have expired"
    );
    assert!(consumer.settle(&again, Action::Acknowledge).await.unwrap().is_empty());

    let (code, error) = subscriber.end().await;
    assert!(code == 73 && error.contains("restore"), "{code}: {error}");
    let expect = |id| ["events", "append", "s", "--expect", "3", "--cluster-id", id];
    let error = cli.fails_with(&expect(&old_id), r#"{"type":"T"}"#, 73).await;
    assert!(error.contains("version 3 of stream \"s\" is from before a restore"), "{error}");
    let new_id = other.cluster_id().unwrap();
    assert_eq!(cli.run_with(&expect(&new_id), r#"{"type":"T"}"#).await.code, 0);

    let range = RangeRequest { key: "key".into(), revision, ..Default::default() };
    let status = eventually("etcd's client to reconnect", async || {
        Some(etcd.range(range.clone()).await.unwrap_err())
            .filter(|status| status.code() == Code::OutOfRange)
    });
    assert!(status.await.message().contains("compacted"));
    let unchanged = |result: CompareResult, revision| {
        let (result, target) = (result.into(), CompareTarget::Mod.into());
        let target_union = Some(TargetUnion::ModRevision(revision));
        let compare =
            Compare { key: "key".into(), result, target, target_union, ..Default::default() };
        TxnRequest { compare: vec![compare], ..Default::default() }
    };
    assert!(
        !etcd.txn(unchanged(CompareResult::Equal, revision)).await.unwrap().get_ref().succeeded
    );
    let status = etcd.txn(unchanged(CompareResult::Less, revision + 1)).await.unwrap_err();
    assert!(status.message().contains("compacted"), "{status}");

    // A client of xDS opens a new stream, which has the whole state.
    let mut xds = Xds::open(&site.cluster, "", &["web@*"]).await.unwrap();
    assert_eq!(xds.endpoints().await, "web@* 0/10.0.0.1:1");

    for record in ["new 1", "new 2", "new 3", "new 4"] {
        kafka_prints(record).await;
    }
}
