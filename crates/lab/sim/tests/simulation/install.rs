//! An installation that is killed at each of its steps, in a process of its own: what it leaves is
//! the old state or the new one, whole, and the node catches up from there.

use std::{
    env, fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command, sync::Arc,
};

use bytes::Bytes;
use prost::Message as _;

use quorate_metrics::Metrics;
use quorate_proto::{
    command::v1::{Command as LogCommand, command::Op},
    kv::v1::PutRequest,
    raft::v1::{ForwardRequest, ForwardResponse},
};
use quorate_raft::{
    Append, Entry, HardMark, HardState, LogMark, LogStart, Membership, Message, Payload,
};
use quorate_replica::{
    self as node, Directory, InstallError, NodeOptions, Running, SnapshotOffer, SnapshotSource,
    Transport, Tuning,
};
use quorate_state_machine::{COMMAND_VERSION, Machine, MachineConfig, SnapshotWriter, View};
use quorate_storage::{Bootstrap, DataDir, Step, WalOptions};
use quorate_store::MemoryStore;
use quorate_store::Store;
use quorate_types::{Duration, LogIndex, LogTime, NodeId, Term};

const ME: NodeId = NodeId::new(1);
const TERM: Term = Term::new(3);
/// The state before, and the log beyond it.
const OLD: u64 = 10;
const OLD_LOG: u64 = 14;
/// The state in the snapshot.
const NEW: u64 = 60;

/// The variables that tell the child what to do.
const STEP: &str = "QUORATE_TEST_STEP";
const DIR: &str = "QUORATE_TEST_DIR";

const STEPS: [Step; 9] = [
    Step::Begun,
    Step::Loading,
    Step::Loaded,
    Step::Durable,
    Step::Renamed,
    Step::Switched,
    Step::Opened,
    Step::LogWritten,
    Step::LogSynced,
];

#[derive(Debug)]
struct Mute;

impl Transport for Mute {
    fn send(&self, _: NodeId, _: Message) {}
    fn send_repair(&self, _: NodeId, _: quorate_proto::raft::v1::RepairRequest) {}
    fn send_snapshot(&self, _: NodeId, _: SnapshotSource) {}
    fn forward(&self, _: NodeId, _: ForwardRequest) -> bool {
        false
    }
    fn answer(&self, _: NodeId, _: ForwardResponse) {}
}

fn entries(last: u64) -> Vec<Entry> {
    let entry = |index| {
        let request = PutRequest {
            key: format!("key/{:02}", index % 40).into(),
            // More than a chunk in all, so that there is a half of it.
            value: Bytes::from(vec![u8::try_from(index).expect("small"); 20_000]),
            ..PutRequest::default()
        };
        let command = LogCommand {
            version: COMMAND_VERSION,
            op: Some(Op::Put(request)),
            ..LogCommand::default()
        };
        Entry {
            index: LogIndex::new(index),
            term: TERM,
            time: LogTime::from_millis(1_000 + index),
            payload: Payload::Command(command.encode_to_vec().into()),
        }
    };
    let founders = Membership::of((1..=3).map(NodeId::new));
    let first = Entry {
        index: LogIndex::new(1),
        term: Term::new(1),
        time: LogStart::default().time,
        payload: Payload::Membership(founders),
    };
    core::iter::once(first).chain((2..=last).map(entry)).collect()
}

fn rows(store: &dyn Store) -> Vec<(Bytes, Bytes)> {
    store.scan(b"", None).map(|row| row.expect("reads")).collect()
}

/// The state after so many entries.
fn state(last: u64) -> Arc<dyn Store> {
    state_of(&entries(last))
}

fn state_of(entries: &[Entry]) -> Arc<dyn Store> {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let mut machine = Machine::open(Arc::clone(&store), MachineConfig::default()).expect("opens");
    machine.apply(entries).expect("applies");
    store
}

fn snapshot(state: &dyn Store) -> Vec<u8> {
    SnapshotWriter::new(state.snapshot()).flat_map(|chunk| chunk.expect("reads")).collect()
}

/// A node's directory with the old state and a longer log.
fn prepare_dir(dir: &Path) {
    let data = DataDir::open(&dir.join("node"), ME, Bootstrap::Yes).expect("it is free");
    let store = data.open_state().expect("an empty state");
    let mut machine = Machine::open(Arc::clone(&store), MachineConfig::default()).expect("opens");
    machine.apply(&entries(OLD)).expect("applies");
    store.persist().expect("the disk is well");
    let (mut wal, _) = data.open_wal(WalOptions::default()).expect("the log begins");
    let append = Append {
        hard: HardState { term: TERM, vote: None, commit: LogIndex::new(OLD) },
        reset_to: None,
        truncate_from: None,
        entries: entries(OLD_LOG),
        hard_mark: HardMark { term: TERM, vote: None },
        log_mark: LogMark { leader_term: TERM, index: LogIndex::new(OLD_LOG) },
    };
    wal.append(&append).expect("the disk is well");
    wal.sync().expect("the disk is well");
}

fn start(dir: &Path) -> Running {
    start_on(dir, tokio::runtime::Handle::current())
}

fn start_on(dir: &Path, consensus: tokio::runtime::Handle) -> Running {
    let data = DataDir::open(&dir.join("node"), ME, Bootstrap::No).expect("it opens");
    let disk = data.identity().incarnation;
    let (client, peer) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
    let directory = Directory::new(ME, disk, client, peer, None, Default::default());
    node::start(NodeOptions {
        consensus,
        joined: false,
        directory: Arc::new(directory),
        data,
        listed: (1..=3).map(NodeId::new).collect(),
        restore: None,
        transport: Arc::new(Mute),
        tuning: Tuning::default(),
        metrics: Metrics::new(),
    })
    .expect("it starts")
}

const OFFER: SnapshotOffer = SnapshotOffer {
    from: NodeId::new(2),
    term: TERM,
    index: LogIndex::new(NEW),
    last_term: TERM,
    stored_bytes: 0,
    is_awaited: false,
};

async fn install(node: &Running, offer: SnapshotOffer, bytes: &[u8]) -> Result<(), InstallError> {
    let begun = node.handle().mailbox().begin_snapshot(offer).await?;
    let Some(mut installation) = begun else { return Ok(()) };
    for chunk in bytes.chunks(500) {
        installation.load(Bytes::copy_from_slice(chunk), false).await?;
    }
    installation.finish().await
}

/// Not a test of its own: the process that dies.
#[cfg(feature = "simulated")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by the test of every step, which tells it where to die"]
async fn dies_at_a_step() {
    let step = env::var(STEP).expect("the parent says where");
    let step = STEPS.into_iter().find(|known| format!("{known:?}") == step).expect("it is one");
    let dir = env::var(DIR).expect("the parent says in which directory");
    quorate_storage::KILL_AT.set(step).expect("it is set once");
    let node = start(Path::new(&dir));
    install(&node, OFFER, &snapshot(&*state(NEW))).await.expect("it is installed");
    // The log is written by a thread of its own.
    tokio::time::timeout(Duration::from_secs(20), core::future::pending::<()>())
        .await
        .expect("the step is reached");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_has_released_its_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    prepare_dir(dir.path());
    // The runtime of the clients is busy, so the node's task there ends last.
    let clients = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build();
    let clients = clients.expect("a runtime");
    let (_busy, idle) = std::sync::mpsc::channel::<()>();
    clients.spawn(async move { idle.recv_timeout(Duration::from_secs(1)) });
    let consensus = tokio::runtime::Handle::current();
    let entered = clients.enter();
    let node = start_on(dir.path(), consensus);
    drop(entered);
    node.stop().await;
    let is_in_use = DataDir::is_in_use(&dir.path().join("node"));
    clients.shutdown_background();
    assert!(!is_in_use);
}

/// The directory of a process that died at a step of the installation of a snapshot.
fn died_at(step: Step) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    prepare_dir(dir.path());
    let child = Command::new(env::current_exe().expect("this program"))
        .args(["install::dies_at_a_step", "--exact", "--ignored"])
        .env(STEP, format!("{step:?}"))
        .env(DIR, dir.path())
        .output()
        .expect("it runs");
    let words = String::from_utf8_lossy(&child.stderr);
    let aborted = child.status.signal() == Some(rustix::process::Signal::ABORT.as_raw());
    assert!(aborted, "{step:?}: {:?} {words}", child.status);
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/slow runs it"]
async fn a_crash_at_any_step_leaves_the_old_state_or_the_new_one_whole() {
    let (old, new) = (rows(&*state(OLD)), rows(&*state(NEW)));
    for step in STEPS {
        let dir = died_at(step);
        let data = DataDir::open(&dir.path().join("node"), ME, Bootstrap::No).expect("it opens");
        let found = rows(&*data.open_state().expect("the state opens"));
        let expected = if step < Step::Renamed { &old } else { &new };
        assert!(found == *expected, "{step:?}: {} rows", found.len());
        let files = fs::read_dir(dir.path().join("node/state")).expect("reads").count();
        assert_eq!(files, 1, "{step:?}: what was half done is gone");
        drop(data);

        catches_up(dir.path(), step).await;
        // And again, after an orderly stop.
        catches_up(dir.path(), step).await;
        let data = DataDir::open(&dir.path().join("node"), ME, Bootstrap::No).expect("it opens");
        assert!(rows(&*data.open_state().expect("the state opens")) == new, "{step:?}");
        let (_, log) = data.open_wal(WalOptions::default()).expect("the log opens");
        assert_eq!((log.purged_index, log.purged_term), (LogIndex::new(NEW), TERM), "{step:?}");
        assert!(log.entries.is_empty(), "{step:?}: the old log is gone");
    }
}

/// A node that starts there has the new state once the snapshot is offered.
async fn catches_up(dir: &Path, step: Step) {
    let node = start(dir);
    let taken = install(&node, OFFER, &snapshot(&*state(NEW))).await;
    assert_eq!(taken, Ok(()), "{step:?}");
    let head = node.handle().view().head().expect("reads");
    assert_eq!((head.index, head.term), (LogIndex::new(NEW), TERM), "{step:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    prepare_dir(dir.path());
    let whole = snapshot(&*state(NEW));
    let node = start(dir.path());
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let mut unnamed = entries(NEW);
    unnamed[0].payload = Payload::Noop;
    let cases = [
        (flipped, "corrupt snapshot"),
        (whole[..whole.len() / 2].to_vec(), ""),
        (Vec::new(), "it ends early"),
        (snapshot(&*state_of(&unnamed)), "names no members"),
    ];
    for (bytes, words) in cases {
        let refusal = install(&node, OFFER, &bytes).await.expect_err("refused");
        assert!(refusal.to_string().contains(words), "{refusal}");
        assert_eq!(node.handle().view().head().expect("reads").index, LogIndex::new(OLD));
        assert!(!dir.path().join("node/state/incoming").exists(), "its space is free again");
    }
    let other = SnapshotOffer { index: LogIndex::new(NEW + 1), ..OFFER };
    let refusal = install(&node, other, &whole).await.expect_err("it says another index");
    assert!(refusal.to_string().contains("but it contains"), "{refusal}");
    assert_eq!(install(&node, OFFER, &whole).await, Ok(()));
    node.stop().await;
    let data = DataDir::open(&dir.path().join("node"), ME, Bootstrap::No).expect("it opens");
    let store = data.open_state().expect("the state opens");
    assert_eq!(View::new(store.snapshot()).head().expect("reads").index, LogIndex::new(NEW));
}
