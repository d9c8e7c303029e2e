//! Takes bases, applies the retention, and looks for missing objects.
//!
//! A base is old only if the archiver's clock and the cluster's agree on that, each by its own
//! stamp on it. So one wrong clock deletes nothing early. The newest old base stays, because the
//! retained moments up to the next one are replayed from it.

use std::{mem, sync::Arc};

use quorate_types::backoff;
use tokio::{
    sync::mpsc,
    time::{Duration, Instant},
};
use tracing::{info, warn};
use uuid::Uuid;

use super::shared::{Progress, Shared};
use crate::{
    archive::{Base, Contents, Error, Hole, Survey},
    failure::Failure,
    signals::pause,
    snapshot::Snapshot,
    units::{millis, now_ms},
    warnings::Warnings,
};

/// How often it decides. That needs no request.
const TICK: Duration = Duration::from_millis(200);

/// How often it looks for the work of other archivers without a sign of it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The pause between two surveys of the chain.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3_600);

/// The first and the longest pause after a failure. A base that fails has cost much.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The longest random delay of a base, so that one of several archivers begins first.
const JITTER_MAX: Duration = Duration::from_secs(10);

/// After this time without a new part, another archiver's base counts as abandoned.
const UPLOAD_SILENCE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Schedule {
    pub(super) retention: Option<Duration>,
    pub(super) base_every: Duration,
    /// In bytes of log.
    pub(super) base_after: u64,
}

impl Schedule {
    fn needs_base(&self, contents: &Contents, progress: &Progress, local_ms: u64) -> bool {
        let Progress { tip, changed_index, .. } = progress;
        // While the chain is empty, the follower takes the first base.
        let Some(base) = contents.bases.last() else { return tip.last.index > 0 };
        let last = &base.description;
        let is_old = local_ms.abs_diff(last.begun_ms) >= millis(self.base_every);
        let is_far =
            tip.log_bytes.saturating_sub(last.log_bytes) >= self.base_after.max(base.bytes);
        // The base's own index would be wrong here: a cut leaves the object that has it.
        let has_changed = *changed_index > last.archived_index;
        !contents.restores_tip() || (has_changed && (is_old || is_far))
    }

    /// The oldest base that a retained moment needs, if there is anything to delete before it.
    fn oldest_needed<'a>(
        &self,
        bases: &'a [Base],
        local_ms: u64,
        cluster_ms: u64,
    ) -> Option<&'a Base> {
        let retention_ms = millis(self.retention?);
        let is_old = |then_ms: u64, now_ms: u64| now_ms.saturating_sub(then_ms) >= retention_ms;
        bases.iter().rfind(|base| {
            is_old(base.description.begun_ms, local_ms) && is_old(base.at.time_ms, cluster_ms)
        })
    }
}

pub(super) struct Keeper {
    shared: Arc<Shared>,
    schedule: Schedule,
    /// When the keeper started, by the monotonic and by the wall clock.
    started: Instant,
    started_ms: u64,
    refreshed: Option<Instant>,
    /// Set by each refresh: a base that was in flight during a cut leaves objects behind it.
    needs_sweep: bool,
    /// The newest parts of unfinished bases, and since when they are known.
    upload_parts: Vec<String>,
    upload_parts_since: Instant,
    /// The survey in progress, and what the last one has found.
    survey: Survey,
    holes: Vec<Hole>,
    /// The bases that lacked a part in it, or at which a cut was refused since then.
    unfit: Vec<String>,
    /// Whether the keys may have changed, and it has taken no base with them yet.
    has_new_keys: bool,
    /// Bases, cuts and surveys fail independently.
    bases: Backoff,
    cuts: Backoff,
    surveys: Backoff,
}

#[derive(Default)]
struct Backoff {
    failures: u32,
    until: Option<Instant>,
    warnings: Warnings,
}

impl Backoff {
    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }

    /// Returns the error if it should be logged.
    fn note<E>(&mut self, result: Result<(), E>) -> Option<E> {
        if result.is_ok() {
            *self = Self::default();
        }
        let error = result.err()?;
        self.until = Some(Instant::now() + backoff::doubled(PAUSE_MIN, self.failures, PAUSE_MAX));
        self.failures += 1;
        self.warnings.is_due().then_some(error)
    }
}

impl Keeper {
    pub(super) fn new(shared: Arc<Shared>, schedule: Schedule) -> Self {
        Self {
            has_new_keys: shared.archive.recipients.may_differ,
            shared,
            schedule,
            started: Instant::now(),
            started_ms: now_ms(),
            refreshed: None,
            needs_sweep: false,
            upload_parts: Vec::new(),
            upload_parts_since: Instant::now(),
            survey: Survey::default(),
            holes: Vec::new(),
            unfit: Vec::new(),
            bases: Backoff::default(),
            cuts: Backoff::default(),
            surveys: Backoff::default(),
        }
    }

    /// Never returns. A snapshot in `opened` ends a gap, and goes before all other work.
    pub(super) async fn run(mut self, mut opened: mpsc::Receiver<Snapshot>) -> Result<(), Failure> {
        let mut next = None;
        loop {
            let current = next.take();
            next = tokio::select! {
                biased;
                Some(snapshot) = opened.recv() => Some(snapshot),
                () = self.work(current) => None,
            };
        }
    }

    async fn work(&mut self, opened: Option<Snapshot>) {
        if opened.is_some() || self.bases.is_over() {
            let result = self.take_base(opened).await;
            if let Some(error) = self.bases.note(result) {
                warn!(%error, "cannot take a base; retrying");
            }
        }
        if self.cuts.is_over() {
            let result = self.expire().await;
            if let Some(error) = self.cuts.note(result) {
                warn!(%error, "cannot apply the retention; retrying");
            }
        }
        if self.surveys.is_over() {
            match self.shared.archive.survey_page(&mut self.survey).await {
                Ok(true) => self.end_survey(),
                result => {
                    if let Some(error) = self.surveys.note(result.map(drop)) {
                        warn!(%error, "cannot look for missing objects; retrying");
                    }
                }
            }
        }
        pause(TICK).await;
    }

    fn end_survey(&mut self) {
        self.holes = mem::take(&mut self.survey).holes;
        self.surveys.until = Some(Instant::now() + SURVEY_INTERVAL);
        self.refreshed = None;
        // The objects of unfit bases may have been put back.
        self.unfit.clear();
        for hole in &self.holes {
            if let Hole::Parts { base, .. } = hole {
                self.unfit.push(base.clone());
            }
        }
    }

    /// The archive's contents; read again if they may have changed.
    async fn contents(&mut self) -> Result<Arc<Contents>, Error> {
        let is_recent = self.refreshed.is_some_and(|then| then.elapsed() < REFRESH_INTERVAL);
        let (before, is_current) = {
            let Progress { contents, tip, start, .. } = &*self.shared.progress();
            let is_current =
                |known: &Arc<Contents>| known.start >= *start && known.knows_gaps_of(tip);
            (contents.clone(), contents.as_ref().is_some_and(is_current))
        };
        if let Some(contents) = before.clone()
            && is_recent
            && is_current
        {
            return Ok(contents);
        }
        let contents = Arc::new(self.shared.archive.contents().await?.without(&self.holes));
        if before.is_none_or(|before| before.faults.len() != contents.faults.len()) {
            for error in &contents.faults {
                warn!(%error, "the archive has a bad object");
            }
        }
        self.refreshed = Some(Instant::now());
        self.needs_sweep = true;
        self.shared.progress().contents = Some(contents.clone());
        Ok(contents)
    }

    async fn needs_base(&mut self) -> Result<bool, Error> {
        let contents = self.contents().await?;
        let is_due = self.schedule.needs_base(&contents, &self.shared.progress(), now_ms());
        Ok(is_due || self.must_replace_newest(&contents))
    }

    fn must_replace_newest(&self, contents: &Contents) -> bool {
        let keys = &self.shared.archive.recipients.fingerprint;
        contents.bases.last().is_some_and(|base| {
            self.unfit.contains(&base.name) || (self.has_new_keys && base.description.keys != *keys)
        })
    }

    /// Whether another archiver has taken the base that is due, or is uploading it.
    async fn is_left_to_another(&mut self) -> Result<bool, Error> {
        // While new entries cannot be restored, a second upload is better than a wait for a dead one.
        let contents = self.contents().await?;
        let can_wait = contents.restores_tip() && !self.must_replace_newest(&contents);
        if can_wait {
            // The first byte of a UUID serves as a random fraction.
            let share = f64::from(Uuid::new_v4().as_bytes()[0]) / 256.0;
            pause(JITTER_MAX.min(self.schedule.base_every / 4).mul_f64(share)).await;
        }
        self.refreshed = None;
        if !self.needs_base().await? {
            return Ok(true);
        }
        let newest = self.contents().await?.bases.last().map_or(0, |base| base.at.index);
        let parts = self.shared.archive.parts_after(newest).await?;
        if parts != self.upload_parts {
            self.upload_parts = parts;
            self.upload_parts_since = Instant::now();
        }
        Ok(can_wait
            && !self.upload_parts.is_empty()
            && self.upload_parts_since.elapsed() < UPLOAD_SILENCE_MAX)
    }

    async fn take_base(&mut self, opened: Option<Snapshot>) -> Result<(), Failure> {
        let snapshot = match opened {
            Some(snapshot) => snapshot,
            None => {
                if !self.needs_base().await? || self.is_left_to_another().await? {
                    return Ok(());
                }
                let tip = self.shared.progress().tip.clone();
                self.shared.open_snapshot(&tip).await?
            }
        };
        info!(at = %snapshot.at(), "began a base");
        let base = snapshot.upload().await?;
        info!(at = %base.at, bytes = base.bytes, "completed a base");
        self.has_new_keys = false;
        self.refreshed = None;
        // Reading the contents again publishes the new base to the other tasks.
        self.contents().await?;
        Ok(())
    }

    async fn expire(&mut self) -> Result<(), Error> {
        let contents = self.contents().await?;
        let archive = self.shared.archive.clone();
        // A clock that jumps ahead while the archiver runs is not followed.
        let local_ms = now_ms().min(self.started_ms + millis(self.started.elapsed()));
        // The sweep of an earlier cut comes first, because it must not wait for a sound base.
        if self.needs_sweep {
            let (swept, objects) = archive.sweep().await?;
            self.shared.progress().swept = swept;
            self.needs_sweep = false;
            if objects > 0 {
                info!(objects, before_index = swept, "deleted old objects");
            }
        }
        // A full store may have stopped the chain before a base. An older one must serve then.
        let reached = self.shared.progress().tip.last.index;
        let mut candidates = contents.bases.clone();
        candidates.retain(|base| base.at.index > contents.start && base.at.index <= reached);
        candidates.retain(|base| !self.unfit.contains(&base.name));
        // The cluster's clock matters only if a base is old by the archiver's.
        if self.schedule.oldest_needed(&candidates, local_ms, u64::MAX).is_none() {
            return Ok(());
        }
        let cluster_ms = self.shared.cluster_ms().await;
        let Some(base) = self.schedule.oldest_needed(&candidates, local_ms, cluster_ms) else {
            return Ok(());
        };
        self.cut(base).await.inspect_err(|error| {
            if error.is_fault() || matches!(error, Error::Key(_)) {
                self.unfit.push(base.name.clone());
            }
        })
    }

    async fn cut(&mut self, base: &Base) -> Result<(), Error> {
        let archive = &self.shared.archive;
        let Some(cut) = archive.plan_cut(base).await? else { return Ok(()) };
        self.refreshed = None;
        archive.cut(&cut, archive.recipients.may_differ).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Moment;

    const DAY_MS: u64 = 86_400_000;

    /// The index of the base at which a retention of a week cuts bases of the days 100 to 110.
    fn cut_at(local_day: u64, cluster_day: u64) -> Option<u64> {
        let bases = Vec::from_iter((100..=110).map(|day| {
            let at = Moment { index: day, time_ms: day * DAY_MS };
            let mut base = Base { at, ..Base::new(String::new(), Default::default()) };
            base.description.begun_ms = at.time_ms;
            base
        }));
        let retention = Some(Duration::from_millis(7 * DAY_MS));
        let schedule = Schedule { retention, base_every: Duration::MAX, base_after: 0 };
        let base = schedule.oldest_needed(&bases, local_day * DAY_MS + 1, cluster_day * DAY_MS + 1);
        base.map(|base| base.at.index)
    }

    #[test]
    fn one_wrong_clock_deletes_no_base_that_a_retained_moment_needs() {
        assert_eq!(cut_at(110, 110), Some(103));
        assert_eq!(cut_at(9_000, 110), Some(103));
        assert_eq!(cut_at(110, 9_000), Some(103));
        assert_eq!(cut_at(0, 110), None);
        assert_eq!(cut_at(9_000, 9_000), Some(110), "the newest base always stays");
    }
}
