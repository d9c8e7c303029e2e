//! The scrub: has all members verify their files, and compares their states block by block (decision 27).
//!
//! The members take views after the same log entry, so that any difference is damage. New views are
//! taken every few seconds. A member without such a view is skipped, never blamed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::scrub::compare::{Blocks, first_difference};
use crate::{
    Handle, repair::RepairEvent, replica::Event, supported_level, threads::scrub_state::Pin,
};
use quorate_proto::{
    cluster::v1::{FoundDamage, ScrubResponse, SkippedNode, StateDifference},
    command::v1::{Reason, Refusal},
    raft::v1::{ScrubStepResponse, scrub_step_request::Step},
    refusal,
};
use quorate_state_machine::{Head, View, skip_newer_rows};
use quorate_types::{Duration, LogIndex, NodeId};

/// The maximum read rate of a scrub on each member, in bytes per second.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// How long the same views are used.
pub(super) const VIEW_LIFETIME: Duration = Duration::from_secs(2);
/// How long a member may take to apply the marker.
pub(super) const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a marker is proposed, so that a scrub survives a change of the leader.
const MARKER_ATTEMPTS: usize = 3;
/// How often a member verifies its files in one scrub, if its views keep meeting damage.
const VERIFICATIONS_MAX: u32 = 3;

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
    /// Has all members verify and repair their files, and compares their states, after any scrub that
    /// this node already runs. The members must run [`Handle::scrub_periodically`].
    ///
    /// # Errors
    /// If there is no quorum, or this node lags.
    pub async fn scrub(&self, peers: &Arc<impl ScrubPeers>) -> Result<ScrubResponse, Refusal> {
        let _running = self.shared.scrub.running.lock().await;
        let mut scrub = Scrub::begin(self, peers).await?;
        let result = scrub.run().await;
        scrub.release().await;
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
        let state = &self.shared.scrub;
        let now = self.shared.clock.now();
        let has_values = matches!(step, Some(Step::Read(_)));
        let list = !matches!(step, Some(Step::Hash(_)));
        match step {
            // A request without a step releases the view.
            None => state.pins.send_modify(|pins| drop(pins.remove(&from))),
            Some(Step::Expect(marker)) => {
                state.pins.send_modify(|pins| {
                    drop(pins.insert(from, Pin { marker, since: now, view: None }))
                });
                return Ok(ScrubStepResponse { version: version(), ..Default::default() });
            }
            Some(Step::Hash(start) | Step::List(start) | Step::Read(start)) => {
                let (index, view) = self.pinned(from).await?;
                state.read_at.store(Some(Arc::new(now)));
                let block = quorate_runtime::blocking(move || view.scrub_block(&start, list)).await;
                let mut block = match block.map_err(|error| error.to_string())? {
                    Ok(block) => block,
                    Err(error) if error.damaged_range().is_some() => {
                        self.shared.notice_damage();
                        return Ok(ScrubStepResponse { unfinished: true, ..Default::default() });
                    }
                    Err(error) => return Err(error.to_string()),
                };
                if !has_values {
                    block.rows.iter_mut().for_each(|row| row.value.clear());
                }
                return Ok(ScrubStepResponse { index: index.value(), ..block });
            }
            Some(Step::Verify(begins)) => return Ok(self.verify_step(begins).await),
            Some(Step::Verdict(difference)) => self.record_comparison(difference),
        }
        Ok(ScrubStepResponse::default())
    }

    /// How this node's state differs from the others, if a scrub has found that.
    #[must_use]
    pub fn state_difference(&self) -> Option<Arc<String>> {
        self.shared.scrub.difference.load_full()
    }

    /// Raises the alarm, or clears it if `difference` is empty.
    pub(super) fn record_comparison(&self, difference: String) {
        let differs = !difference.is_empty();
        self.shared.metrics.record_scrub();
        self.shared.set_damage_alarm(differs.then_some(difference));
        if differs {
            self.shared.scrub.blamed.notify_one();
        } else {
            let cleared = RepairEvent::Verdict { is_outvoted: false, sources: BTreeSet::new() };
            self.shared.send(Event::Repair(cleared));
        }
        self.shared.scrub.verified_at.store(Some(Arc::new(self.shared.clock.now())));
    }

    async fn pinned(&self, from: NodeId) -> Result<(LogIndex, View), &'static str> {
        let mut pins = self.shared.scrub.pins.subscribe();
        let taken = pins.wait_for(|pins| pins.get(&from).is_none_or(|pin| pin.view.is_some()));
        let taken = timeout(MARKER_TIMEOUT, taken).await.ok();
        taken.and_then(|pins| pins.ok()?.get(&from)?.view.clone()).ok_or("it lags behind the log")
    }
}

/// What must be equal on members whose states may replace each other.
fn version() -> String {
    format!("{}, feature level {}", env!("CARGO_PKG_VERSION"), supported_level())
}

/// Limits the rate of a scrub.
pub(super) async fn pause_after(block: &ScrubStepResponse) {
    sleep(Duration::from_secs_f64(block.size_bytes as f64 / BYTES_PER_SECOND)).await;
}

fn interrupted(reason: &str) -> Refusal {
    refusal(Reason::NoQuorum, format!("this node cannot run the scrub: {reason}; use another node"))
}

/// A scrub that this node runs.
pub(super) struct Scrub<'a, P> {
    pub(super) node: &'a Handle,
    peers: &'a Arc<P>,
    pub(super) began: Head,
    /// The members that have been equal so far.
    pub(super) members: BTreeSet<NodeId>,
    /// The version of each member that has answered.
    pub(super) versions: BTreeMap<NodeId, String>,
    /// The members that must verify their files before the next views are taken.
    unverified: BTreeSet<NodeId>,
    /// How often each member may still do that.
    verifications_left: BTreeMap<NodeId, u32>,
    /// The scrub ends if fewer members are left. The only member of a cluster is read for its
    /// checksums.
    members_min: usize,
    /// The members that differed in an earlier row.
    witnesses: BTreeSet<NodeId>,
    report: ScrubResponse,
}

impl<'a, P: ScrubPeers> Scrub<'a, P> {
    pub(super) async fn begin(node: &'a Handle, peers: &'a Arc<P>) -> Result<Self, Refusal> {
        node.read_barrier(Some(Instant::now() + MARKER_TIMEOUT)).await?;
        let began = node.read(None, |view| view.head()).await?;
        let mut members = began.membership.members();
        members.retain(|&member| !node.directory().is_removed(member));
        Ok(Self {
            node,
            peers,
            versions: [(node.directory().node_id, version())].into(),
            unverified: members.clone(),
            verifications_left: members.iter().map(|id| (*id, VERIFICATIONS_MAX)).collect(),
            members_min: members.len().clamp(1, 2),
            members,
            witnesses: BTreeSet::new(),
            report: ScrubResponse { revision: began.kv_revision().value(), ..Default::default() },
            began,
        })
    }

    /// Releases the views of all members.
    pub(super) async fn release(&self) {
        self.send(self.began.membership.members(), None).await;
    }

    async fn run(&mut self) -> Result<(), Refusal> {
        let mut start = Bytes::new();
        loop {
            self.verify_files().await;
            if self.members.len() < self.members_min {
                return Ok(());
            }
            let (head, _) = self.pin().await?;
            let since = Instant::now();
            while since.elapsed() < VIEW_LIFETIME
                && let Some(block) = self.compare(&start, head.index).await
            {
                self.report.rows += block.count;
                if block.next.is_empty() {
                    self.report.equal_node_ids = self.members.iter().map(|id| id.value()).collect();
                    // An empty verdict means "equal", and clears the alarm.
                    self.send(self.members.clone(), Some(Step::Verdict(String::new()))).await;
                    tracing::info!(rows = self.report.rows, equal = ?self.report.equal_node_ids, "scrub ended");
                    return Ok(());
                }
                pause_after(&block).await;
                start = skip_newer_rows(block.next, &self.began, &head);
            }
        }
    }

    /// Has members verify their files, waits for their repairs, and reports what they have found.
    async fn verify_files(&mut self) {
        let mut begins = true;
        while !self.unverified.is_empty() {
            let step = Step::Verify(core::mem::take(&mut begins));
            for (id, response) in self.send(self.unverified.clone(), Some(step)).await {
                match response {
                    Ok(response) if response.unfinished => continue,
                    Ok(response) => self.report_damage(id, response),
                    Err(reason) => self.skip(id, reason),
                }
                self.unverified.remove(&id);
            }
        }
    }

    fn report_damage(&mut self, id: NodeId, response: ScrubStepResponse) {
        let left = self.verifications_left.entry(id).or_default();
        *left = if response.unrepaired.is_empty() { left.saturating_sub(1) } else { 0 };
        for (repaired, messages) in [(true, response.repaired), (false, response.unrepaired)] {
            let found = |message| FoundDamage { node_id: id.value(), message, repaired };
            self.report.damage.extend(messages.into_iter().map(found));
        }
    }

    /// Makes all members take a view after the same entry, and returns this node's.
    pub(super) async fn pin(&mut self) -> Result<(Head, View), Refusal> {
        for _ in 1..MARKER_ATTEMPTS {
            if let Ok(pinned) = self.try_pin().await {
                return Ok(pinned);
            }
            sleep(VIEW_LIFETIME).await;
        }
        self.try_pin().await
    }

    async fn try_pin(&mut self) -> Result<(Head, View), Refusal> {
        let own_id = self.node.directory().node_id;
        // The marker is a command without an effect. Each member takes its view when it applies it.
        let marker = self.node.prepare_marker(MARKER_TIMEOUT)?;
        // This node needs the index even if it is no longer compared.
        self.send(&self.witnesses | &[own_id].into(), Some(Step::Expect(marker.command.clone())))
            .await;
        let expecting = self.query_members(Step::Expect(marker.command), LogIndex::ZERO).await;
        self.versions.extend(expecting.into_iter().map(|(id, response)| (id, response.version)));
        marker.propose.await?;
        let (_, view) = self.node.pinned(own_id).await.map_err(interrupted)?;
        Ok((view.head().map_err(|error| interrupted(error.message()))?, view))
    }

    /// Reports and drops the members that differ in a block. Returns it if enough are left, and
    /// none must be repaired first.
    async fn compare(&mut self, start: &Bytes, index: LogIndex) -> Option<ScrubStepResponse> {
        let mut blocks = self.query_members(Step::Hash(start.clone()), index).await;
        if blocks.values().any(|block| Some(block) != blocks.values().next()) {
            blocks = self.query_members(Step::List(start.clone()), index).await;
        }
        if !self.unverified.is_empty() {
            return None;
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
        // The remaining blocks are equal, and this one exists only if enough members are left.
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
        let row = &found[0].row;
        let mut blocks = Blocks::new();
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

    /// The responses of the members at an index. Of the other members, those with damage must verify
    /// their files, and the rest is skipped from now on.
    pub(super) async fn query_members(&mut self, step: Step, index: LogIndex) -> Blocks {
        let mut blocks = Blocks::new();
        for (id, response) in self.send(self.members.clone(), Some(step)).await {
            let reason = match response {
                Ok(block) if block.unfinished && self.verifications_left[&id] > 0 => {
                    self.unverified.insert(id);
                    continue;
                }
                Ok(block) if block.unfinished => "it has damage that is not repaired".to_owned(),
                Ok(block) if block.index == index.value() => {
                    blocks.insert(id, block);
                    continue;
                }
                Ok(_) => "it took its view at another entry".to_owned(),
                Err(reason) => reason,
            };
            self.skip(id, reason);
        }
        blocks
    }

    fn skip(&mut self, id: NodeId, reason: String) {
        tracing::warn!(peer = id.value(), reason, "scrub skips a member");
        self.members.remove(&id);
        self.report.skipped.push(SkippedNode { node_id: id.value(), reason });
    }

    /// The response of one member.
    pub(super) async fn ask(&self, id: NodeId, step: Step) -> Result<ScrubStepResponse, String> {
        self.send([id].into(), Some(step)).await.remove(0).1
    }

    async fn send(
        &self,
        to: BTreeSet<NodeId>,
        step: Option<Step>,
    ) -> Vec<(NodeId, Result<ScrubStepResponse, String>)> {
        let mut calls = JoinSet::new();
        for id in to {
            let node = self.node.clone();
            let peers = Arc::clone(self.peers);
            let step = step.clone();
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
