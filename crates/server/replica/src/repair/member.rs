//! A member's part in repairs: it repairs its own state, serves the others, and keeps bases for them.
//!
//! Every message carries its sender's condition. No leader and no log entry is needed, so members can
//! repair each other while all their appliers are stopped.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    entries,
    episode::Episode,
    fetch::{Fetch, RETRY_DELAY},
    interface::{RepairEvent, RepairJobs, RepairLimits, RepairStatus, WorkerJob},
    ranges,
    rebuild::CURRENT,
    reports::{Context, Inputs, Reports},
    retention::Retention,
};
use quorate_proto::raft::v1::{
    RepairRequest,
    repair_request::{self as wire, Condition, Content, Page, Signal, page::Outcome},
};
use quorate_raft::SendSnapshot;
use quorate_state_machine::describe_rows;
use quorate_store::Damage;
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId, plant};

/// The interval of steps without an event, if nothing is being repaired.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The most requests of one member that wait for the worker: one for its state, one for its base.
const SERVING_MAX: u32 = 2;
/// The results of replays are dropped after this long without a request.
const REPLAY_TTL: Duration = Duration::from_secs(10);
/// A snapshot whose end was not reported is started again after this time.
const SENDING_TTL: Duration = Duration::from_secs(30);
/// The most unrepaired ranges in a message.
const REPORTED_MAX: usize = 64;
/// The most ranges that the status and the log name.
const NAMED_MAX: usize = 3;

/// The fetch of rows or entries that a replay for another member cannot read here.
#[derive(Debug)]
struct Patch {
    fetch: Fetch,
    /// The range without which the replay cannot continue. The fetch may include later ones.
    needed: KeyRange,
}

impl Patch {
    fn has_needed(&self) -> bool {
        ranges::intersect(&self.fetch.missing, core::slice::from_ref(&self.needed)).is_empty()
    }
}

/// All decisions of repairs on one member.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    limits: RepairLimits,
    reports: Reports,
    retention: Retention,
    damage: Vec<KeyRange>,
    episode: Option<Episode>,
    is_outvoted: bool,
    /// The members from which an outvoted state is replaced.
    majority: BTreeSet<NodeId>,
    patch: Option<Patch>,
    /// The number of each member's requests that wait for the worker.
    serving: BTreeMap<NodeId, u32>,
    /// When a member last asked for rows, until the replays are dropped.
    asked_at: Option<Instant>,
    /// When each snapshot in flight was started.
    sending: BTreeMap<NodeId, Instant>,
    /// The entry after which the state is to be made durable, so that its anchor can be retained.
    persist_after: Option<LogIndex>,
    is_disk_short: bool,
    /// Whether there are other members.
    has_peers: bool,
    /// The durable index that the other members know.
    reported_durable: LogIndex,
    /// The retained bases that the other members know.
    reported_bases: Vec<LogIndex>,
    replacements: u64,
    status: RepairStatus,
    poll_at: Instant,
    due: Instant,
}

impl Repair {
    pub(crate) fn new(limits: RepairLimits, durable: LogIndex) -> Self {
        let mut repair = Self { limits, has_peers: true, ..Self::default() };
        repair.on_persisted(durable);
        repair
    }

    pub(crate) const fn status(&self) -> &RepairStatus {
        &self.status
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        if self.is_working() { self.due } else { Instant::FAR }
    }

    const fn is_working(&self) -> bool {
        self.episode.is_some() || self.patch.is_some()
    }

    /// Whether the applier has met damage that is not repaired yet.
    pub(crate) fn is_stuck(&self) -> bool {
        self.episode.as_ref().is_some_and(|episode| episode.is_stuck)
    }

    /// Since when the applier has been stopped by the repair.
    pub(crate) fn held_since(&self) -> Option<Instant> {
        Some(self.episode.as_ref()?.held?.since)
    }

    /// When the repair began, while the state has known damage.
    pub(crate) fn damaged_since(&self) -> Option<Instant> {
        if self.is_damaged() { self.episode.as_ref().map(|episode| episode.since) } else { None }
    }

    fn is_damaged(&self) -> bool {
        !self.damage.is_empty() || self.is_stuck()
    }

    /// The voter that has applied most, if it is ahead of this member and still applies entries.
    pub(crate) fn better_voter(&self, context: &Context<'_>) -> Option<NodeId> {
        let better = self.reports.recent(context.now).filter(|(id, peer)| {
            let is_ahead = peer.applied_index > context.applied.value();
            context.membership.is_voter(*id) && is_ahead && !peer.stuck && !peer.outvoted
        });
        better.max_by_key(|(_, peer)| peer.applied_index).map(|(id, _)| id)
    }

    /// Asks the others for their conditions, at most once in each idle interval.
    pub(crate) fn poll(&mut self, context: &Context<'_>, jobs: &mut RepairJobs) {
        if self.poll_at <= context.now {
            self.poll_at = context.now.after(IDLE_INTERVAL);
            jobs.signal(context.others(), Signal::Poll);
        }
    }

    /// The index after which replays need the log.
    pub(crate) fn log_needed_after(&self, origin: LogIndex) -> Option<LogIndex> {
        if self.has_peers { self.retention.oldest(origin) } else { None }
    }

    pub(crate) fn on_persisted(&mut self, index: LogIndex) {
        self.retention.durable = self.retention.durable.max(index);
        self.due = Instant::ZERO;
    }

    pub(crate) const fn set_disk_short(&mut self, is_short: bool) {
        self.is_disk_short = is_short;
    }

    pub(crate) fn on_snapshot_sent(&mut self, peer: NodeId, is_done: bool, jobs: &mut RepairJobs) {
        if self.sending.remove(&peer).is_some() && !is_done {
            jobs.signal([peer], Signal::NoSnapshot);
        }
    }

    /// Whether the member drops its bases, because no other needs them or the disk is short.
    const fn releases_bases(&self) -> bool {
        !self.has_peers || (self.is_disk_short && self.asked_at.is_none())
    }

    /// Whether the member still needs a base, or the log, from up to this index.
    pub(crate) fn needs_base_through(&self, index: LogIndex) -> bool {
        plant!(PurgeKeepsRetained => return false);
        !self.releases_bases() && !self.retention.is_after(index)
    }

    /// Whether the base will soon move past this index, because a member has asked for an anchor.
    pub(crate) fn has_anchor_after(&self, index: LogIndex) -> bool {
        self.retention.has_request_after(index)
    }

    /// Whether the state is to be made durable now, because a purge waits for the next base.
    pub(crate) fn take_persist(&mut self, applied: LogIndex) -> bool {
        self.persist_after.take_if(|index| *index <= applied).is_some()
    }

    pub(crate) fn handle(
        &mut self,
        context: &Context<'_>,
        event: RepairEvent,
        jobs: &mut RepairJobs,
    ) {
        let now = context.now;
        self.due = now;
        match event {
            RepairEvent::Damage(damage) => self.on_damage(context, damage),
            // Nothing has to be fetched, but an episode verifies the file for further damage.
            RepairEvent::Rewritten => _ = self.begin(context),
            RepairEvent::Stuck => {
                let episode = self.begin(context);
                if !core::mem::replace(&mut episode.is_stuck, true) {
                    episode.hurry(now);
                }
            }
            RepairEvent::Verdict { is_outvoted, sources } => {
                if !sources.is_empty() {
                    self.begin(context);
                }
                self.is_outvoted = is_outvoted;
                self.majority = sources;
            }
            RepairEvent::Message { from, message } => self.on_message(context, from, message, jobs),
            RepairEvent::Held(index) => {
                _ = self.with_episode(context, |episode, inputs| episode.on_held(index, inputs));
            }
            RepairEvent::Resumed { is_stuck } => {
                self.replacements += 1;
                let is_lost = !self.damage.is_empty() && self.damage == self.status.lost;
                if let Some(episode) = &mut self.episode {
                    episode.on_resumed(context, is_stuck, is_lost);
                }
            }
            RepairEvent::Installed => self.on_installed(jobs),
            RepairEvent::Bases { retained, candidates, ends_job } => {
                self.retention.is_busy &= !ends_job;
                self.retention.on_bases(retained, candidates);
            }
            RepairEvent::AnchorRequested(index) => {
                self.retention.requested = index;
                self.persist_after = Some(index);
            }
            RepairEvent::Verified(next) => {
                if let Some(episode) = &mut self.episode {
                    episode.on_verified(now, next);
                }
            }
            RepairEvent::Rebuilt { has_repaired } => {
                self.replacements += u64::from(has_repaired);
                if let Some(episode) = &mut self.episode {
                    episode.on_rebuilt(now, has_repaired);
                }
            }
            RepairEvent::Served { to, page, lacks } => {
                self.serving.entry(to).and_modify(|count| *count = count.saturating_sub(1));
                self.asked_at = Some(now);
                jobs.send(to, Content::Page(page));
                plant!(BaseNotPatched => return);
                if let Some((index, range)) = lacks
                    && self.patch.is_none()
                {
                    self.begin_patch(now, index, range);
                }
            }
        }
    }

    fn on_installed(&mut self, jobs: &mut RepairJobs) {
        self.replacements += 1;
        self.patch = None;
        self.is_outvoted = false;
        self.majority = BTreeSet::new();
        jobs.work.push(WorkerJob::DropReplays);
        if let Some(episode) = &mut self.episode {
            episode.on_installed(jobs);
        }
    }

    /// Starts to fetch what a replay lacks: a range of the base at `index`, or entries up to `index`.
    fn begin_patch(&mut self, now: Instant, index: LogIndex, range: KeyRange) {
        let missing = if let Some(first) = entries::index(&range.start) {
            vec![entries::range(first, index)]
        } else {
            // The base shares most blocks with the state, and each patch restarts the replay. So the
            // state's damage comes along, but only after the range, which must not wait for it.
            let later = range.end.clone().map(|start| KeyRange { start, end: None });
            [vec![range.clone()], ranges::intersect(&self.damage, later.as_slice())].concat()
        };
        self.patch = Some(Patch { fetch: Fetch::new(now, index, missing), needed: range });
    }

    /// The running episode, which begins now if there is none.
    fn begin(&mut self, context: &Context<'_>) -> &mut Episode {
        self.episode.get_or_insert_with(|| Episode::new(context))
    }

    fn with_episode<T>(
        &mut self,
        context: &Context<'_>,
        work: impl FnOnce(&mut Episode, &Inputs<'_>) -> T,
    ) -> Option<T> {
        let Self { limits, reports, damage, majority, episode, .. } = self;
        Some(work(episode.as_mut()?, &Inputs { context, limits, reports, damage, majority }))
    }

    fn on_damage(&mut self, context: &Context<'_>, damage: Vec<Damage>) {
        let mut new = damage.iter().filter(|found| !ranges::covers(&self.damage, &found.range));
        if let Some(Damage { reason, .. }) = new.next() {
            tracing::warn!(ranges = 1 + new.count(), reason, "the state is damaged: repairing it");
            self.begin(context).on_new_damage(context.now);
        }
        self.damage = damage.into_iter().map(|found| found.range).collect();
    }

    fn on_message(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        message: RepairRequest,
        jobs: &mut RepairJobs,
    ) {
        let now = context.now;
        let others = context.others();
        if !others.contains(&from) {
            return;
        }
        let Some(condition) = message.condition else { return };
        let is_trusted = !condition.outvoted;
        let their_index = condition.applied_index;
        self.reports.0.retain(|id, _| others.contains(id));
        self.reports.0.insert(from, (now, condition));
        match message.content {
            Some(Content::Fetch(fetch)) => self.serve(context, from, fetch, jobs),
            Some(Content::Page(page)) if is_trusted => {
                if let Some(episode) = &mut self.episode {
                    episode.on_page(now, from, &page);
                }
                if let Some(Patch { fetch, .. }) = &mut self.patch {
                    fetch.on_page(now, from, &page);
                }
            }
            Some(Content::Signal(signal)) => match Signal::try_from(signal).unwrap_or_default() {
                Signal::Poll => jobs.signal([from], Signal::Report),
                Signal::SendSnapshot if self.is_damaged() || self.is_outvoted => {
                    jobs.signal([from], Signal::NoSnapshot);
                }
                Signal::SendSnapshot if context.applied.value() >= their_index => {
                    if self.sending.get(&from).is_none_or(|at| now.since(*at) >= SENDING_TTL) {
                        self.sending.insert(from, now);
                        jobs.snapshots.push(SendSnapshot { to: from, term: context.term });
                    }
                }
                Signal::NoSnapshot => {
                    if let Some(episode) = &mut self.episode {
                        episode.on_snapshot_failed(now, from, jobs);
                    }
                }
                Signal::SendSnapshot | Signal::Report | Signal::Unspecified => {}
            },
            Some(Content::Page(_)) | None => {}
        }
    }

    fn serve(
        &mut self,
        context: &Context<'_>,
        to: NodeId,
        fetch: wire::Fetch,
        jobs: &mut RepairJobs,
    ) {
        let is_behind = context.applied.value() < fetch.index && fetch.index != CURRENT.value();
        let outcome = if self.is_outvoted || (is_behind && self.is_stuck()) {
            Outcome::Unable
        } else if is_behind || self.serving.get(&to).is_some_and(|count| *count >= SERVING_MAX) {
            Outcome::Later
        } else {
            *self.serving.entry(to).or_default() += 1;
            self.asked_at = Some(context.now);
            return jobs.work.push(WorkerJob::Serve { to, fetch, origin: context.origin });
        };
        let page = Page { index: fetch.index, outcome: outcome.into(), ..Page::default() };
        jobs.send(to, Content::Page(page));
    }

    /// Does what is due. It must run after all events of a turn.
    pub(crate) fn step(&mut self, context: &Context<'_>, jobs: &mut RepairJobs) {
        let now = context.now;
        if now < self.due && jobs.messages.is_empty() {
            return;
        }
        if self.with_episode(context, |episode, inputs| episode.step(inputs, jobs)) == Some(true)
            && let Some(Episode { kind, fetched, since, .. }) = self.episode.take()
        {
            let took_ms = now.since(since).as_millis();
            tracing::info!(kind, bytes = fetched, took_ms, "repaired the state");
            jobs.completed = Some(kind);
        }
        self.patch_base(context, jobs);
        if self.asked_at.take_if(|at| now.since(*at) >= REPLAY_TTL).is_some() {
            jobs.work.push(WorkerJob::DropReplays);
        }
        let others = context.others();
        self.has_peers = !others.is_empty();
        if self.releases_bases() {
            self.retention.release(jobs);
        } else {
            self.retention.step(context, &self.reports, self.limits.anchor_pause, jobs);
        }
        let Retention { durable, retained, .. } = &self.retention;
        if *durable != self.reported_durable || *retained != self.reported_bases {
            self.reported_durable = *durable;
            self.reported_bases.clone_from(retained);
            jobs.signal(others.iter().copied(), Signal::Report);
        }
        for (_, message) in &mut jobs.messages {
            message.condition = Some(self.condition(context));
        }
        self.update_status(now, &others, jobs);
        self.due = now.after(if self.is_working() { RETRY_DELAY } else { IDLE_INTERVAL });
    }

    fn patch_base(&mut self, context: &Context<'_>, jobs: &mut RepairJobs) {
        let now = context.now;
        let reports = &self.reports;
        let has_ended = |patch: &mut Patch| {
            let is_full = patch.has_needed() && patch.fetch.bytes >= self.limits.round_bytes;
            is_full || patch.fetch.step(now, &reports.servers(now, patch.fetch.index), jobs)
        };
        if let Some(Patch { fetch, .. }) = self.patch.take_if(has_ended).filter(Patch::has_needed) {
            jobs.work.push(WorkerJob::Patch(fetch.index, fetch.parts));
        }
    }

    fn unrepaired(&self) -> &[KeyRange] {
        self.episode.as_ref().map_or(&[], |episode| &episode.unrepaired)
    }

    fn condition(&self, context: &Context<'_>) -> Condition {
        Condition {
            applied_index: context.applied.value(),
            durable_index: self.retention.durable.value(),
            damaged: self.is_damaged(),
            stuck: self.is_stuck(),
            outvoted: self.is_outvoted,
            unrepaired: ranges::first_to_wire(self.unrepaired(), REPORTED_MAX),
            retained: self.retention.retained.iter().map(|index| index.value()).collect(),
            candidates: self.retention.candidates().map(LogIndex::value).collect(),
        }
    }

    /// The ranges that every member has failed to repair.
    fn lost_ranges(&self, now: Instant, others: &BTreeSet<NodeId>) -> Vec<KeyRange> {
        // A member that does not answer may have a copy.
        others.iter().fold(self.unrepaired().to_vec(), |lost, other| {
            let report = self.reports.recent(now).filter(|(id, _)| id == other);
            let theirs = report.flat_map(|(_, peer)| peer.unrepaired.iter().map(ranges::from_wire));
            ranges::intersect(&lost, &Vec::from_iter(theirs))
        })
    }

    /// Describes the repair. `source` is the member whose snapshot is awaited.
    fn status_text(&self, source: Option<NodeId>, lost: &[KeyRange]) -> String {
        match (source, self.unrepaired()) {
            _ if self.episode.is_none() => String::new(),
            (Some(source), _) => format!("replaces its state with that of node {source}"),
            _ if !lost.is_empty() && !self.has_peers => {
                format!("has damaged rows, and no peer to repair them from: {}", name(lost))
            }
            _ if !lost.is_empty() => {
                format!("has damaged rows of which no member has a copy: {}", name(lost))
            }
            (_, []) if self.is_damaged() => "repairs damaged rows".to_owned(),
            (_, []) if self.majority.is_empty() => "verifies its state after damage".to_owned(),
            (_, []) => "waits for a member that can replace its state".to_owned(),
            (_, rows) => format!("waits for a member that can repair its rows: {}", name(rows)),
        }
    }

    fn update_status(&mut self, now: Instant, others: &BTreeSet<NodeId>, jobs: &mut RepairJobs) {
        let lost = self.lost_ranges(now, others);
        let source = self.episode.as_ref().and_then(Episode::snapshot_source);
        let text = self.status_text(source, &lost);
        // A member may now have rows that were lost, so the long pause ends.
        if lost.len() < self.status.lost.len()
            && let Some(episode) = &mut self.episode
        {
            episode.hurry(now);
        }
        if !lost.is_empty() && lost != self.status.lost {
            let next = "follow QuorateDataLost in docs/operations/runbook.md";
            tracing::error!(problem = text, next, "the state cannot be repaired");
        } else if !self.unrepaired().is_empty() && text != self.status.text {
            tracing::warn!(problem = text, "the repair of the state is delayed");
        }
        let status = RepairStatus {
            replacements: self.replacements,
            is_active: self.episode.is_some(),
            is_damaged: self.is_damaged() || self.is_outvoted,
            wants_snapshot: source.is_some(),
            lost,
            text,
        };
        if status != self.status {
            self.status = status.clone();
            jobs.status = Some(status);
        }
    }
}

fn name(ranges: &[KeyRange]) -> String {
    let more = ranges.len().saturating_sub(NAMED_MAX);
    let more = (more > 0).then(|| format!("and {more} more ranges"));
    Vec::from_iter(ranges.iter().take(NAMED_MAX).map(describe_rows).chain(more)).join("; ")
}
