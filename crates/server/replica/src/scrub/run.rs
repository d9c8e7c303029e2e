//! The scrub: compares the states of all members, block by block (decision 27).
//!
//! The members take views after the same log entry, so that any difference is damage. New views are
//! taken every few seconds. A member without such a view is skipped, never blamed.

#![expect(clippy::disallowed_methods, reason = "the pauses limit the rate of scrubs")]

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::scrub::compare::{Blocks, first_difference};
use crate::{Handle, threads::scrub_state::Pin};
use quorate_proto::{
    cluster::v1::{ScrubResponse, SkippedNode, StateDifference},
    command::v1::{Reason, Refusal},
    raft::v1::{ScrubStepResponse, scrub_step_request::Step},
    refusal,
};
use quorate_state_machine::{Head, View, skip_newer_rows};
use quorate_types::{Duration, LogIndex, NodeId};

/// The maximum read rate of a scrub on each member, in bytes per second.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// How long the same views are used.
const VIEW_LIFETIME: Duration = Duration::from_secs(2);
/// How long a member may take to apply the marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a marker is proposed, so that a scrub survives a change of the leader.
const MARKER_ATTEMPTS: usize = 3;
/// How often a node checks whether a scrub is due; the first one is due at the first check.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How many checks are skipped at most while a member lags.
const POSTPONEMENTS_MAX: usize = 6;

/// Sends the steps of a scrub to other members.
pub trait ScrubPeers: Send + Sync + 'static {
    /// Calls [`Handle::scrub_step`] on a member.
    ///
    /// # Errors
    /// Why there is no result.
    fn scrub_step(
        &self,
        node: NodeId,
        step: Option<Step>,
    ) -> impl Future<Output = Result<ScrubStepResponse, String>> + Send;
}

impl Handle {
    /// Runs a scrub whenever none has verified this node's state for `interval`, unless that is
    /// zero.
    pub async fn scrub_periodically(self, peers: Arc<impl ScrubPeers>, interval: Duration) {
        if interval.is_zero() {
            return;
        }
        // Members that were started together must not all begin at once.
        let offset = (self.shared.boot % 1_000) as f64 / 2_000.0;
        loop {
            // A member that lags would be skipped, and needs the disks to catch up.
            for _ in 0..=POSTPONEMENTS_MAX {
                sleep(interval.min(CHECK_INTERVAL).mul_f64(1.0 + offset)).await;
                if !self.shared.holds_log.load(Relaxed) {
                    break;
                }
            }
            let (state, now) = (&self.shared.scrub, self.shared.clock.now());
            let idle = state
                .read_at
                .load()
                .as_deref()
                .is_none_or(|at| now.since(*at) >= interval.min(4 * MARKER_TIMEOUT));
            if idle
                && state.verified_at.load_full().is_none_or(|at| now.since(*at) >= interval)
                && let Err(refusal) = self.scrub(&peers).await
            {
                tracing::warn!(reason = refusal.message, "scrub failed");
            }
        }
    }

    /// Compares the states of all members, after any scrub that this node already runs.
    ///
    /// # Errors
    /// If there is no quorum, or this node lags.
    pub async fn scrub(&self, peers: &Arc<impl ScrubPeers>) -> Result<ScrubResponse, Refusal> {
        let _running = self.shared.scrub.running.lock().await;
        self.read_barrier(Some(Instant::now() + MARKER_TIMEOUT)).await?;
        let began = self.view().head().map_err(|error| interrupted(error.message()))?;
        let report = ScrubResponse { revision: began.kv_revision().value(), ..Default::default() };
        let mut members = began.membership.members();
        members.retain(|&member| !self.directory().is_removed(member));
        let (members_min, witnesses) = (members.len().clamp(1, 2), BTreeSet::new());
        let mut scrub = Scrub { node: self, peers, members, members_min, witnesses, report };
        let result = scrub.run(&began).await;
        scrub.send(began.membership.members(), None).await;
        result.map(|()| scrub.report)
    }

    /// Executes a step of the scrub that the member `from` runs.
    ///
    /// # Errors
    /// If this node has no view for that scrub, or cannot read it.
    pub async fn scrub_step(
        &self,
        from: NodeId,
        step: Option<Step>,
    ) -> Result<ScrubStepResponse, String> {
        let (state, now) = (&self.shared.scrub, self.shared.clock.now());
        let list = matches!(step, Some(Step::List(_)));
        match step {
            None => state.pins.send_modify(|pins| drop(pins.remove(&from))),
            Some(Step::Expect(marker)) => {
                state.pins.send_modify(|pins| {
                    drop(pins.insert(from, Pin { marker, since: now, view: None }))
                });
            }
            Some(Step::Hash(start) | Step::List(start)) => {
                let (index, view) = self.pinned(from).await?;
                state.read_at.store(Some(Arc::new(now)));
                let block = quorate_runtime::blocking(move || view.scrub_block(&start, list)).await;
                let block = block.map_err(|error| error.to_string())?.map_err(|error| {
                    if !error.is_corruption() {
                        return error.to_string();
                    }
                    // A failed checksum needs no majority.
                    state.verified_at.store(Some(Arc::new(now)));
                    self.shared.report_damage("state", error.message())
                })?;
                return Ok(ScrubStepResponse { index: index.value(), ..block });
            }
            Some(Step::Verdict(difference)) => self.record_comparison(difference),
        }
        Ok(ScrubStepResponse::default())
    }

    /// Raises the alarm, or clears it if `difference` is empty.
    fn record_comparison(&self, difference: String) {
        let differs = !difference.is_empty();
        self.shared.metrics.record_scrub();
        self.shared.set_damage_alarm(differs.then_some(difference));
        self.shared.scrub.verified_at.store(Some(Arc::new(self.shared.clock.now())));
    }

    async fn pinned(&self, from: NodeId) -> Result<(LogIndex, View), &'static str> {
        let mut pins = self.shared.scrub.pins.subscribe();
        let taken = pins.wait_for(|pins| pins.get(&from).is_none_or(|pin| pin.view.is_some()));
        let taken = timeout(MARKER_TIMEOUT, taken).await.ok();
        taken.and_then(|pins| pins.ok()?.get(&from)?.view.clone()).ok_or("it lags behind the log")
    }
}

fn interrupted(reason: &str) -> Refusal {
    refusal(Reason::NoQuorum, format!("this node cannot run the scrub: {reason}; use another node"))
}

/// A scrub that this node runs.
struct Scrub<'a, P> {
    node: &'a Handle,
    peers: &'a Arc<P>,
    /// The members that have been equal so far.
    members: BTreeSet<NodeId>,
    /// The scrub ends if fewer members are left. The only member of a cluster is read for its
    /// checksums.
    members_min: usize,
    /// The members that differed in an earlier row.
    witnesses: BTreeSet<NodeId>,
    report: ScrubResponse,
}

impl<P: ScrubPeers> Scrub<'_, P> {
    async fn run(&mut self, began: &Head) -> Result<(), Refusal> {
        let mut start = Bytes::new();
        while self.members.len() >= self.members_min {
            let mut pinned = self.pin().await;
            for _ in 1..MARKER_ATTEMPTS {
                if pinned.is_err() {
                    sleep(VIEW_LIFETIME).await;
                    pinned = self.pin().await;
                }
            }
            let (head, since) = (pinned?, Instant::now());
            while since.elapsed() < VIEW_LIFETIME
                && let Some(block) = self.compare(&start, head.index).await
            {
                self.report.rows += block.count;
                if block.next.is_empty() {
                    self.report.equal_node_ids = self.members.iter().map(|id| id.value()).collect();
                    self.send(self.members.clone(), Some(Step::Verdict(String::new()))).await;
                    tracing::info!(rows = self.report.rows, equal = ?self.report.equal_node_ids, "scrub ended");
                    return Ok(());
                }
                start = skip_newer_rows(block.next, began, &head);
                sleep(Duration::from_secs_f64(block.size_bytes as f64 / BYTES_PER_SECOND)).await;
            }
        }
        Ok(())
    }

    /// Makes all members take a view after the same entry.
    async fn pin(&mut self) -> Result<Head, Refusal> {
        let own_id = self.node.directory().node_id;
        let (marker, propose) = self.node.marker(MARKER_TIMEOUT)?;
        // This node needs the index even if it is no longer compared.
        self.send(&self.witnesses | &[own_id].into(), Some(Step::Expect(marker.clone()))).await;
        self.query_members(Step::Expect(marker), LogIndex::ZERO).await;
        propose.await?;
        let (_, view) = self.node.pinned(own_id).await.map_err(interrupted)?;
        view.head().map_err(|error| interrupted(error.message()))
    }

    /// Reports and drops the members that differ in a block. Returns it if enough are left.
    async fn compare(&mut self, start: &Bytes, index: LogIndex) -> Option<ScrubStepResponse> {
        let mut blocks = self.query_members(Step::Hash(start.clone()), index).await;
        if blocks.values().any(|block| Some(block) != blocks.values().next()) {
            blocks = self.query_members(Step::List(start.clone()), index).await;
        }
        while let found = first_difference(&blocks)
            && !found.is_empty()
        {
            for difference in self.break_tie(found, index).await {
                let odd = NodeId::new(difference.node_id);
                tracing::error!(difference = %difference.message, "scrub found a difference");
                self.send([odd].into(), Some(Step::Verdict(difference.message.clone()))).await;
                self.report.differences.push(difference);
                self.members.remove(&odd);
                blocks.remove(&odd);
                self.witnesses.insert(odd);
            }
        }
        blocks.into_values().nth(self.members_min - 1)
    }

    /// Without a majority for a row, members that differ in other rows vote on it too.
    async fn break_tie(
        &self,
        found: Vec<StateDifference>,
        index: LogIndex,
    ) -> Vec<StateDifference> {
        if found[0].outvoted || self.witnesses.is_empty() {
            return found;
        }
        let (row, mut blocks) = (&found[0].row, Blocks::new());
        for (id, response) in
            self.send(&self.members | &self.witnesses, Some(Step::List(row.clone()))).await
        {
            if let Ok(mut block) = response
                && block.index == index.value()
            {
                block.rows.retain(|listed| listed.row == row);
                blocks.insert(id, block);
            }
        }
        let mut decided = first_difference(&blocks);
        decided.retain(|verdict| {
            verdict.outvoted && self.members.contains(&NodeId::new(verdict.node_id))
        });
        if decided.is_empty() { found } else { decided }
    }

    /// The responses of the members at an index; the other members are skipped from now on.
    async fn query_members(&mut self, step: Step, index: LogIndex) -> Blocks {
        let mut blocks = Blocks::new();
        for (id, response) in self.send(self.members.clone(), Some(step)).await {
            let reason = match response {
                Ok(block) if block.index == index.value() => {
                    blocks.insert(id, block);
                    continue;
                }
                Ok(_) => "it took its view at another entry".to_owned(),
                Err(reason) => reason,
            };
            tracing::warn!(peer = id.value(), reason, "scrub skips a member");
            self.members.remove(&id);
            self.report.skipped.push(SkippedNode { node_id: id.value(), reason });
        }
        blocks
    }

    async fn send(
        &self,
        to: BTreeSet<NodeId>,
        step: Option<Step>,
    ) -> Vec<(NodeId, Result<ScrubStepResponse, String>)> {
        let mut calls = JoinSet::new();
        for id in to {
            let (node, peers, step) = (self.node.clone(), Arc::clone(self.peers), step.clone());
            calls.spawn(async move {
                if id == node.directory().node_id {
                    return (id, node.scrub_step(id, step).await);
                }
                let response = timeout(2 * MARKER_TIMEOUT, peers.scrub_step(id, step)).await;
                (id, response.unwrap_or_else(|_| Err("no response in time".to_owned())))
            });
        }
        calls.join_all().await
    }
}
