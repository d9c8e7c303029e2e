//! What the tasks of a live source share.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{desired::DesiredFaults, feed::Feed, picture::Picture};
use quorate_client::Client;

/// The interval between samples of a node, and between batches of events.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);

/// The key of the processes in [`Shared::followed`]; no node has this id.
pub(super) const PROCESSES: u64 = 0;

/// No task holds the locks of the picture and the desired faults together.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) is_lab: bool,
    pub(super) feed: Arc<Feed>,
    pub(super) picture: Mutex<Picture>,
    pub(super) desired: Mutex<DesiredFaults>,
    /// Counts the requests that changed the desired faults.
    pub(super) edition: watch::Sender<u64>,
    /// The last edition that each node has followed.
    pub(super) followed: watch::Sender<BTreeMap<u64, u64>>,
}

impl Shared {
    pub(super) fn set_followed(&self, node: u64, edition: u64) {
        self.followed.send_modify(|all| {
            all.insert(node, edition);
        });
    }

    /// Waits until `deadline`, or until the desired faults are newer than `edition`.
    pub(super) async fn rest(&self, edition: u64, deadline: Instant) {
        let _ = timeout_at(deadline, self.edition.subscribe().wait_for(|latest| *latest > edition))
            .await;
    }
}
