//! Tests of snapshots that the quorum waits for: no rate limit, and no rows sent twice.

use bytes::Bytes;

use super::{
    snapshots::{counter, is_empty, snapshot_end},
    *,
};
use quorate_raft::{Entry, Payload};
use quorate_replica::SnapshotSource;
use quorate_state_machine::{Machine, MachineConfig, SnapshotWriter};
use quorate_store::{Batch, MemoryStore, Reader, Store};

const ROWS: u8 = 40;
const ROW_BYTES: usize = 50_000;

/// A state with a head and large rows.
fn state() -> Arc<dyn Store> {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let entry = Entry { index: LogIndex::new(1), term: TERM, time: CLOCK, payload: Payload::Noop };
    let mut machine = Machine::open(Arc::clone(&store), MachineConfig::default()).unwrap();
    machine.apply(&[entry]).unwrap();
    let row = |number| (Bytes::from(vec![0xf0, number]), Some(vec![number; ROW_BYTES].into()));
    store.commit(Batch { rows: (0..ROWS).map(row).collect() }).unwrap();
    store
}

fn source(term: Term, rows: Arc<dyn Reader>) -> SnapshotSource {
    let state = Some(Arc::clone(&rows));
    let chunks = Box::new(move || Box::new(SnapshotWriter::new(Arc::clone(&rows))) as _);
    SnapshotSource {
        is_repair: false,
        term,
        index: LogIndex::new(50),
        last_term: TERM,
        state,
        chunks,
    }
}

/// Three nodes that would need days for a snapshot at their rate. The first has sent the third one
/// chunk.
async fn throttled(state: &dyn Store) -> [Node; 3] {
    let listeners = [listener(), listener(), listener()];
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let mut ids = (1..).map(NodeId::new);
    let nodes = listeners.map(|listener| {
        Node::start_with(directory(ids.next().unwrap(), 1, &addresses), listener, 1, None)
    });
    nodes[0].transport.send_snapshot(nodes[2].id, source(TERM, state.snapshot()));
    until("a chunk", || counter(&nodes[2], "received_chunks") > 0).await;
    nodes
}

#[tokio::test]
async fn a_running_transfer_is_no_longer_throttled_once_the_quorum_waits_for_it() {
    let [mut one, _two, three] = throttled(&*state()).await;
    assert_eq!(counter(&three, "received_chunks"), 1);
    one.transport.set_awaited([three.id].into());
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(50)));
}

#[tokio::test]
async fn a_new_leader_continues_the_snapshot_of_its_predecessor() {
    for is_killed in [true, false] {
        let state = state();
        let [mut one, mut two, three] = throttled(&*state).await;
        if is_killed {
            one.kill();
        }
        // A row that has arrived is erased meanwhile.
        state.commit(Batch { rows: vec![(vec![0xf0, 1].into(), None)] }).unwrap();
        two.transport.set_awaited([three.id].into());
        two.transport.send_snapshot(three.id, source(TERM.next(), state.snapshot()));
        assert_eq!(snapshot_end(&mut two).await, Some(LogIndex::new(50)));
        let chunks = Vec::from_iter(SnapshotWriter::new(state.snapshot()).map(Result::unwrap));
        let file = three.recorder.snapshots.lock().unwrap().last().unwrap().1.clone();
        assert!(file == snapshots::file_of(&chunks), "it is the new leader's state");
        let sent = counter(&two, "sent_bytes");
        assert!(sent < (usize::from(ROWS - 4) * ROW_BYTES) as u64, "{sent} bytes");
        until("removal", || is_empty(three.incoming_dir.path())).await;
    }
}
