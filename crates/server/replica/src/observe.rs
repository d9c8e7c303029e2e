//! What a node shows of itself on the web page: its status, the end of its log, and its disk.
//!
//! The driver only clones a few references to entries; the caller's task describes them.

use std::{
    io::Write as _,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use prost::Message as _;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    Handle, NodeFaults,
    threads::shared::{DRIVER_QUEUE_MAX, DriverInput},
};
use quorate_metrics::Subject;
use quorate_proto::{
    cluster::v1::{Member, ObserveResponse, ObservedEntry},
    command::v1::Command,
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::policy;
use quorate_types::Duration;

/// How long an observation waits for the driver.
const DRIVER_TIMEOUT: Duration = Duration::from_millis(200);

/// Larger commands are not decoded, so that the work of an observation is bounded.
const DECODED_BYTES_MAX: usize = 16 * 1024;

impl Handle {
    /// The injected faults of this node's disk and clock.
    #[must_use]
    pub fn faults(&self) -> &Arc<NodeFaults> {
        &self.shared.faults
    }

    /// Describes this node, except for its requests and links. Needs no quorum and no disk.
    pub async fn observe(&self) -> ObserveResponse {
        let shared = &self.shared;
        let mut status = self.status();
        let (reply, tail) = oneshot::channel();
        // A full queue drops the sender, which ends the wait.
        shared.driver.offer(DriverInput::Tail(reply), DRIVER_QUEUE_MAX);
        let tail = timeout(DRIVER_TIMEOUT, tail).await.ok().and_then(Result::ok);
        // The log is newer than the status, so it contains every entry that the status reports as
        // committed.
        if let Some(last) = tail.iter().flatten().next() {
            status.last_index = last.index.value();
        }
        let describe = |entry: &Entry| ObservedEntry {
            index: entry.index.value(),
            term: entry.term.value(),
            text: describe(&entry.payload),
        };
        let running_ns = match shared.sync_began_ns.load(Relaxed) {
            0 => 0,
            began => shared.clock.now().as_nanos().saturating_sub(began),
        };
        ObserveResponse {
            status: Some(status),
            boot: shared.boot,
            members: self.known_members(),
            log: tail.iter().flatten().rev().map(describe).collect(),
            log_omitted: tail.is_none(),
            sync_us: running_ns.max(shared.last_sync_ns.load(Relaxed)).div_ceil(1_000),
            node_faults: shared.faults.active(),
            ..ObserveResponse::default()
        }
    }

    /// The roster, or the configured peers before the cluster is founded.
    fn known_members(&self) -> Vec<Member> {
        let directory = self.directory();
        let mut members: Vec<Member> = directory.roster().members().cloned().collect();
        if members.is_empty() {
            members.extend(directory.peers().iter().map(|(id, peer)| Member {
                node_id: id.value(),
                client_address: peer.client_address.clone(),
                ..Member::default()
            }));
        }
        members
    }
}

/// The name of a command and the beginning of its subject, never a value.
fn describe(payload: &Payload) -> String {
    let bytes = match payload {
        Payload::Noop => return "the term begins".to_owned(),
        Payload::Membership(members) if members.is_joint() => return "joint membership".to_owned(),
        Payload::Membership(_) => return "membership".to_owned(),
        Payload::Command(bytes) => bytes,
    };
    let small = Some(bytes).filter(|bytes| bytes.len() <= DECODED_BYTES_MAX);
    let Some(op) = small.and_then(|bytes| Command::decode(bytes.clone()).ok()?.op) else {
        return format!("a command of {} bytes", bytes.len());
    };
    // The variant's name comes first. Formatting ends when the buffer is full.
    let mut start = [0; 32];
    let _ = write!(&mut start[..], "{op:?}");
    let name = start.split(|byte| *byte == b'(').next().unwrap_or_default().escape_ascii();
    format!("{name} {}", Subject::new(policy(&op).subject).to_text()).trim_end().to_owned()
}
