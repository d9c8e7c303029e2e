//! Tests that the transport's thread continues while the transport waits for the disk.

use std::sync::mpsc;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_new_disk_is_recorded() {
    let dir = TempDir::new().unwrap();
    let data = DataDir::open(dir.path(), ONE, Bootstrap::Yes).unwrap();
    let transport = transport_of(&data);
    let ((started, starts), (ran, runs)) = (mpsc::channel(), mpsc::channel());
    let mut meeting = None;
    // The transport waits for this call as it would for a slow disk.
    let slow = || {
        meeting = Some(tokio::spawn(async move {
            started.send(()).unwrap();
            transport.shared.meet(&Identity::default())
        }));
        starts.recv().unwrap();
        tokio::spawn(async move { ran.send(()) });
        runs.recv_timeout(std::time::Duration::from_secs(30)).expect("another task runs");
        Default::default()
    };
    data.record_disks(slow).unwrap();
    meeting.unwrap().await.unwrap().unwrap();
}

/// A transport that records the disks that it meets in `data`.
pub(super) fn transport_of(data: &DataDir) -> Arc<PeerTransport> {
    let peers = [ONE, TWO].map(|node| (node, Peer::default())).into();
    let directory = Directory::new(ONE, disk(1), String::new(), String::new(), None, peers);
    let options = PeerOptions {
        snapshot_rate: 0,
        metrics: Metrics::new(),
        tls: None,
        lab: None,
        data: data.downgrade(),
    };
    PeerTransport::new(Arc::new(directory), options)
}
