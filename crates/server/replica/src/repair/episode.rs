//! One repair, from the first damage until the whole file is verified and nothing is damaged.
//!
//! It works in rounds. A round holds the applier, fetches the damaged ranges at the applied index,
//! stores what has arrived, and lets the applier continue. So a round that fails costs only a delay,
//! and a member that can still apply entries passes the others and can then serve them.

use super::{
    fetch::Fetch,
    interface::{HoldJob, RepairJobs, Resume, WorkerJob},
    ranges,
    rebuild::Rebuild,
    reports::{Context, Inputs},
};
use quorate_proto::raft::v1::repair_request::{Page, Signal};
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId, backoff};

/// The interval at which the other members are asked for their condition.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two steps of the verification, in which the disk serves clients.
const VERIFY_PAUSE: Duration = Duration::from_millis(20);
/// The shortest pause between two rounds. It doubles after each round without progress.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause if the applier is stuck anyway.
const STUCK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest pause otherwise.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause if all members have reported that they lack the damaged rows too.
const LOST_PAUSE: Duration = Duration::from_secs(30);
/// After this long without progress, the store tries to correct its blocks.
const CORRECT_AFTER: Duration = Duration::from_secs(2);
/// After this long without progress, the store tries to rebuild its blocks from rows of other indexes.
const REBUILD_AFTER: Duration = Duration::from_secs(5);
/// After this long without progress, a snapshot is preferred.
const SNAPSHOT_AFTER: Duration = Duration::from_secs(15);
/// The interval at which the request for a snapshot is repeated.
const SNAPSHOT_ASK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a snapshot has failed.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(20);
/// The delay after a snapshot has failed, if the applier is stuck anyway.
const STUCK_SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum Stage {
    /// The next round may begin at this time.
    Waiting(Instant),
    /// The applier was asked to stop, and has not reported its index yet.
    Holding,
    Fetching(Fetch),
    /// The applier is held until a snapshot of this member is installed.
    Snapshot {
        source: NodeId,
        ask_at: Instant,
    },
    /// The applier stores the fetched rows, and lets the store try to correct these ranges.
    Resuming(Vec<KeyRange>),
}

/// The progress of the search for further damage in the state's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verification {
    /// The next step begins at position `from` of the file, at time `at`.
    Scheduled {
        from: u64,
        at: Instant,
    },
    /// The worker executes a step.
    Running,
    Done,
}

/// Where and since when the applier has been stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) since: Instant,
    index: LogIndex,
}

/// A repair in progress.
#[derive(Debug)]
pub(super) struct Episode {
    pub(super) since: Instant,
    /// Whether the applier has met damage, and cannot continue without a repair.
    pub(super) is_stuck: bool,
    pub(super) held: Option<Stall>,
    /// The ranges that neither a member nor a correction has repaired.
    pub(super) unrepaired: Vec<KeyRange>,
    /// The bytes of all fetched rows.
    pub(super) fetched: u64,
    /// The kind of the repair, for its metric.
    pub(super) kind: &'static str,
    /// The ranges of the last round that fetched any.
    last_fetched: Vec<KeyRange>,
    stage: Stage,
    rebuild: Rebuild,
    verification: Verification,
    poll_at: Instant,
    /// The rounds since the last progress. Each doubles the pause.
    rounds: u32,
    /// Since when damage has been known, and no round has made progress.
    failing_since: Option<Instant>,
    /// The applied index after the last round. The applier is not held for members behind it.
    floor: LogIndex,
    /// Whether the applier is stuck, and an intact member could not serve its index.
    is_too_old: bool,
    snapshot_at: Instant,
}

impl Episode {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let now = context.now;
        Self {
            since: now,
            is_stuck: false,
            held: None,
            unrepaired: Vec::new(),
            fetched: 0,
            kind: "local",
            last_fetched: Vec::new(),
            stage: Stage::Waiting(now),
            rebuild: Rebuild::default(),
            verification: Verification::Scheduled { from: 0, at: now },
            poll_at: now,
            rounds: 0,
            failing_since: None,
            floor: context.applied,
            is_too_old: false,
            snapshot_at: now,
        }
    }

    /// The member from which a snapshot is awaited.
    pub(super) const fn snapshot_source(&self) -> Option<NodeId> {
        if let Stage::Snapshot { source, .. } = self.stage { Some(source) } else { None }
    }

    /// New damage is fetched at once, and may be a sign of more.
    pub(super) fn on_new_damage(&mut self, now: Instant) {
        if self.verification == Verification::Done {
            self.verification = Verification::Scheduled { from: 0, at: now };
        }
        self.hurry(now);
    }

    /// Ends the pause, because the next round has become urgent or promising.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.rounds = 0;
        if let Stage::Waiting(until) = &mut self.stage {
            *until = now.after(PAUSE_MIN).min(*until);
        }
    }

    pub(super) fn on_verified(&mut self, now: Instant, next: Option<u64>) {
        if self.verification == Verification::Running {
            self.verification = match next {
                Some(from) => Verification::Scheduled { from, at: now.after(VERIFY_PAUSE) },
                None => Verification::Done,
            };
        }
    }

    pub(super) fn on_held(&mut self, index: LogIndex, inputs: &Inputs<'_>) {
        let now = inputs.context.now;
        if matches!(self.stage, Stage::Holding) {
            self.stage = match self.choose_source(inputs) {
                Some(source) => {
                    tracing::warn!(peer = source.value(), "replacing the state with a snapshot");
                    Stage::Snapshot { source, ask_at: now }
                }
                None => Stage::Fetching(Fetch::new(now, index, inputs.damage.to_vec())),
            };
        }
    }

    pub(super) fn on_page(&mut self, now: Instant, from: NodeId, page: &Page) {
        if let Stage::Fetching(fetch) = &mut self.stage {
            fetch.on_page(now, from, page);
        }
        self.rebuild.on_page(now, from, page);
    }

    pub(super) fn on_rebuilt(&mut self, now: Instant, has_repaired: bool) {
        self.rebuild.on_rebuilt(now);
        if has_repaired {
            let peer = self.rebuild.source.map(NodeId::value);
            tracing::info!(peer, "rebuilt damaged blocks from the current rows of another member");
            self.kind = "rows";
            self.hurry(now);
        }
    }

    pub(super) fn on_resumed(&mut self, context: &Context<'_>, is_stuck: bool, is_lost: bool) {
        let pause = match (is_stuck, is_lost) {
            (true, _) => backoff::doubled(PAUSE_MIN, self.rounds, STUCK_PAUSE_MAX),
            (false, true) => LOST_PAUSE,
            (false, false) => backoff::doubled(PAUSE_MIN, self.rounds, PAUSE_MAX),
        };
        let waiting = Stage::Waiting(context.now.after(pause));
        if let Stage::Resuming(corrected) = core::mem::replace(&mut self.stage, waiting)
            && !corrected.is_empty()
        {
            self.unrepaired = corrected;
        }
        self.is_stuck = is_stuck;
        self.floor = context.applied;
        self.rounds = self.rounds.saturating_add(1);
    }

    /// Rows of an earlier index are useless after any snapshot.
    pub(super) fn on_installed(&mut self, jobs: &mut RepairJobs) {
        self.is_stuck = false;
        self.is_too_old = false;
        self.kind = "snapshot";
        self.verification = Verification::Done;
        if matches!(self.stage, Stage::Holding | Stage::Fetching(_) | Stage::Snapshot { .. }) {
            self.resume(Resume::default(), jobs);
        }
    }

    pub(super) fn on_snapshot_failed(&mut self, now: Instant, from: NodeId, jobs: &mut RepairJobs) {
        if self.snapshot_source() == Some(from) {
            tracing::warn!(peer = from.value(), "the snapshot for a repair has failed");
            let delay =
                if self.is_stuck { STUCK_SNAPSHOT_RETRY_DELAY } else { SNAPSHOT_RETRY_DELAY };
            self.snapshot_at = now.after(delay);
            self.resume(Resume::default(), jobs);
        }
    }

    /// Does what is due. Returns whether the repair is complete.
    pub(super) fn step(&mut self, inputs: &Inputs<'_>, jobs: &mut RepairJobs) -> bool {
        let Inputs { context, reports, damage, .. } = *inputs;
        let now = context.now;
        if let Verification::Scheduled { from, at } = self.verification
            && at <= now
        {
            self.verification = Verification::Running;
            jobs.work.push(WorkerJob::Verify(from));
        }
        if self.poll_at <= now {
            self.poll_at = now.after(POLL_INTERVAL);
            jobs.signal(context.others(), Signal::Poll);
        }
        let needs_rows = self.is_stuck || !damage.is_empty();
        self.failing_since = needs_rows.then(|| self.failing_since.unwrap_or(now));
        self.unrepaired = ranges::intersect(&self.unrepaired, damage);
        if self.has_failed_for(now, REBUILD_AFTER) {
            self.rebuild.step(inputs, jobs);
        }
        match &mut self.stage {
            Stage::Waiting(_) if !needs_rows && inputs.majority.is_empty() => {
                self.held = None;
                return self.verification == Verification::Done;
            }
            Stage::Waiting(until) if *until <= now => self.begin_round(needs_rows, inputs, jobs),
            Stage::Fetching(fetch) => {
                let is_full = fetch.bytes >= inputs.limits.round_bytes;
                if is_full || fetch.step(now, &reports.servers(now, self.floor), jobs) {
                    self.end_round(inputs, jobs);
                }
            }
            &mut Stage::Snapshot { source, .. } if !reports.is_intact(now, source) => {
                self.on_snapshot_failed(now, source, jobs);
            }
            Stage::Snapshot { source, ask_at } if *ask_at <= now => {
                *ask_at = now.after(SNAPSHOT_ASK_INTERVAL);
                jobs.signal([*source], Signal::SendSnapshot);
            }
            _ => {}
        }
        let is_held = self.is_stuck || !matches!(self.stage, Stage::Waiting(_));
        let unmoved = self.held.filter(|stall| stall.index == context.applied);
        self.held =
            is_held.then(|| unmoved.unwrap_or(Stall { since: now, index: context.applied }));
        false
    }

    fn has_failed_for(&self, now: Instant, span: Duration) -> bool {
        self.failing_since.is_some_and(|since| now.since(since) >= span)
    }

    /// Holds the applier only if a round can achieve something, because a hold delays clients.
    fn begin_round(&mut self, needs_rows: bool, inputs: &Inputs<'_>, jobs: &mut RepairJobs) {
        let context = inputs.context;
        let now = inputs.context.now;
        let may_progress = !inputs.reports.servers(now, self.floor).is_empty()
            || inputs.damage.is_empty()
            || context.others().is_empty()
            || self.has_failed_for(now, CORRECT_AFTER);
        if (needs_rows && may_progress) || self.choose_source(inputs).is_some() {
            self.stage = Stage::Holding;
            jobs.applier.push(HoldJob::Hold);
        }
    }

    /// The member from which to take a snapshot, if rows do not help.
    fn choose_source(&self, inputs: &Inputs<'_>) -> Option<NodeId> {
        let Inputs { context, limits, reports, majority, .. } = *inputs;
        let now = context.now;
        let is_wanted = !majority.is_empty()
            || self.is_too_old
            || self.fetched >= limits.snapshot_bytes
            || self.has_failed_for(now, SNAPSHOT_AFTER);
        if !is_wanted || now < self.snapshot_at {
            return None;
        }
        let mut servers = reports.servers(now, self.floor).into_iter();
        servers.find(|id| {
            reports.is_intact(now, *id) && (majority.is_empty() || majority.contains(id))
        })
    }

    fn end_round(&mut self, inputs: &Inputs<'_>, jobs: &mut RepairJobs) {
        let Stage::Fetching(fetch) = core::mem::replace(&mut self.stage, Stage::Holding) else {
            return;
        };
        let now = inputs.context.now;
        let others = inputs.context.others();
        // The same ranges again are no progress: the store could not take them.
        let fetched = Vec::from_iter(fetch.parts.iter().map(|part| part.range.clone()));
        if !fetched.is_empty() && fetched != self.last_fetched {
            self.last_fetched = fetched;
            let index = fetch.index.value();
            let ranges = fetch.parts.len();
            let bytes = fetch.bytes;
            tracing::info!(index, ranges, bytes, "fetched damaged rows from other members");
            self.kind = "rows";
            self.rounds = 0;
            self.failing_since = None;
            self.fetched += bytes;
        }
        let has_refused =
            |id: &NodeId| inputs.reports.is_intact(now, *id) && fetch.is_exhausted(*id);
        self.is_too_old =
            self.is_stuck && !fetch.missing.is_empty() && others.iter().any(has_refused);
        let corrects = others.iter().all(|id| fetch.is_damaged_at(*id))
            || self.has_failed_for(now, CORRECT_AFTER);
        let correct = if corrects { fetch.missing } else { Vec::new() };
        self.resume(Resume { index: fetch.index, parts: fetch.parts, correct }, jobs);
    }

    fn resume(&mut self, resume: Resume, jobs: &mut RepairJobs) {
        self.stage = Stage::Resuming(resume.correct.clone());
        jobs.applier.push(HoldJob::Resume(resume));
    }
}
