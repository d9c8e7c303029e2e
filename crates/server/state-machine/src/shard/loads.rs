//! What follows from the results of loads (rules S9 and S10).
//!
//! A failure never ends a grant: the owner keeps trying, and after a pause the shard takes the last
//! step of an ordinary move. A member is excluded only once another one has loaded its shard.

use std::collections::BTreeMap;

use super::{
    rows::{MemberRow, ShardRow, find},
    schedule::request_pass,
    settings::{load_backoff, load_timeout},
};
use crate::core::WriteBuffer;
use quorate_proto::shard::v1::{
    LoadFailure, ReportRequest, SetStatus, ShardSet, member,
    shard::{Load, State},
};
use quorate_store::StoreError;
use quorate_types::{Duration, backoff, plant};

/// The longest error of a load, in bytes.
pub(super) const ERROR_BYTES_MAX: usize = 256;
/// How many sessions a shard remembers that could not load it.
const FAILED_SESSIONS_MAX: usize = 8;
/// The most shards of a set that move at once after failed loads.
const FAILED_MOVES_MAX: usize = 256;
/// How long a shard stays with its owner after its first failure, in milliseconds, and how often
/// further failures double that: up to 64 s.
const STAY_MS: u64 = 1_000;
const STAY_DOUBLINGS_MAX: u32 = 6;
/// How often repetitions double an exclusion, or the pause of a member that serves nothing.
const EXCLUSION_DOUBLINGS_MAX: u32 = 5;
/// A member's exclusions are forgotten this many times `load_backoff` after the last one.
const EXCLUSIONS_KEPT_BACKOFFS: u64 = 64;

/// The back-off for the `count`th time, from 1.
fn doubled(first_ms: u64, count: u32, doublings_max: u32) -> u64 {
    let doublings = count.saturating_sub(1).min(doublings_max);
    backoff::doubled(Duration::from_millis(first_ms), doublings, Duration::MAX).as_millis() as u64
}

/// The results of one owner's loads in a report.
#[derive(Default)]
struct OwnerResults {
    has_loaded: bool,
    /// The last shard that the owner could not load.
    failed: Option<ShardRow>,
}

/// Records the results in a report. Returns the shards whose results no longer apply.
pub(super) fn record(
    buffer: &mut WriteBuffer<'_>,
    set: &ShardSet,
    report: &ReportRequest,
) -> Result<Vec<u32>, StoreError> {
    let loaded = report.loaded.iter().map(|grant| (grant.shard, grant.fencing_token, None));
    let failed =
        report.failed.iter().map(|load| (load.shard, load.fencing_token, Some(&load.error)));
    let mut owners: BTreeMap<String, OwnerResults> = BTreeMap::new();
    let mut ignored = Vec::new();
    for (number, token, error) in loaded.chain(failed) {
        let mut row = ShardRow::load(buffer, &set.name, number)?;
        let shard = &row.shard;
        let is_known =
            shard.load() == Load::Loaded || shard.load() == Load::Failed && error.is_some();
        if (shard.session_id, shard.fencing_token) != (report.session_id, token)
            || shard.state() == State::Releasing
            || is_known
        {
            ignored.push(number);
            continue;
        }
        let results = owners.entry(shard.owner.clone()).or_default();
        if let Some(error) = error {
            row.fail(buffer, error.clone());
            results.failed = Some(row.clone());
        } else {
            results.has_loaded = true;
            row.set_load(buffer, Load::Loaded);
        }
        row.save(buffer, &set.name)?;
        plant!(ShardFailureEndsGrant if error.is_some() => row.end_grant(buffer, set, crate::core::End::Closed)?);
    }
    for (id, OwnerResults { has_loaded, failed }) in owners {
        request_pass(buffer, &set.name)?;
        let stored = MemberRow::load(buffer, &set.name, &id)?;
        let Some(stored) = stored.filter(|row| row.member.session_id == report.session_id) else {
            continue;
        };
        let mut row = stored.clone();
        row.member.reports_loads = true;
        if has_loaded && row.member.excluded_until.is_none() {
            row.member.failure = None;
        }
        plant!(ShardFailureExcludesAtOnce if failed.is_some() => row.exclude(buffer, set));
        if let Some(failed) = &failed {
            row.record_failure(failed);
        }
        if row != stored {
            row.save(buffer, &set.name)?;
        }
    }
    Ok(ignored)
}

impl ShardRow {
    pub(super) fn set_load(&mut self, buffer: &WriteBuffer<'_>, load: Load) {
        self.shard.set_load(load);
        self.load_ms = if load == Load::Unspecified { 0 } else { buffer.now.as_millis() };
        self.loading_since = matches!(load, Load::Loading | Load::Failed)
            .then(|| self.loading_since.unwrap_or_else(|| buffer.time_of_day().to_timestamp()));
    }

    /// Records that the owner's load has failed.
    fn fail(&mut self, buffer: &WriteBuffer<'_>, error: String) {
        let earlier = self.shard.failure.take().unwrap_or_else(|| {
            self.failed_ms = buffer.now.as_millis();
            self.failed_sessions = Vec::new();
            let first_time = Some(buffer.time_of_day().to_timestamp());
            LoadFailure { shard: self.shard.number, first_time, ..LoadFailure::default() }
        });
        let session_id = self.shard.session_id;
        self.failed_sessions.retain(|other| *other != session_id);
        if self.failed_sessions.len() == FAILED_SESSIONS_MAX {
            self.failed_sessions.remove(0);
        }
        self.failed_sessions.push(session_id);
        self.set_load(buffer, Load::Failed);
        let instance_id = self.shard.owner.clone();
        let count = earlier.count.saturating_add(1);
        self.shard.failure = Some(LoadFailure { instance_id, error, count, ..earlier });
    }

    /// Whether the shard has an owner whose load counts as successful.
    pub(super) fn is_loaded(&self) -> bool {
        self.shard.state() != State::Unowned
            && matches!(self.shard.load(), Load::Loaded | Load::Unspecified)
    }
}

impl MemberRow {
    /// Takes the session of a join. The first restart ends an exclusion; further ones wait longer
    /// each time, so that a member that keeps restarting does not keep taking shards.
    pub(super) fn join(
        &mut self,
        buffer: &WriteBuffer<'_>,
        set: &ShardSet,
        session_id: u64,
        reports_loads: bool,
    ) {
        if self.member.session_id == session_id {
            self.member.reports_loads |= reports_loads;
            return;
        }
        self.member.session_id = session_id;
        self.member.reports_loads = reports_loads;
        if !reports_loads {
            self.member.failure = None;
            self.member.excluded_until = None;
        } else if self.member.excluded_until.is_some() {
            let wait = match self.excluded_sessions {
                0 | 1 => 0,
                count => doubled(load_backoff(set) / 4, count - 1, EXCLUSION_DOUBLINGS_MAX + 2),
            };
            let until_ms = self.excluded_ms.saturating_add(wait).min(self.excluded_until_ms);
            self.exclude_until(buffer, until_ms);
        }
    }

    /// Records that the member could not load a shard.
    fn record_failure(&mut self, row: &ShardRow) {
        self.last_failure.clone_from(&row.shard.failure);
        self.last_failure_ms = row.failed_ms;
    }

    /// Whether its last failure began after a shard's, or at most the set's back-off before it. This
    /// compares log time, because a repair sets the time of day back.
    fn has_failed_with(&self, row: &ShardRow, set: &ShardSet) -> bool {
        self.last_failure.is_some()
            && self.last_failure_ms.saturating_add(load_backoff(set)) >= row.failed_ms
    }

    fn exclude(&mut self, buffer: &WriteBuffer<'_>, set: &ShardSet) {
        let now_ms = buffer.now.as_millis();
        let backoff = load_backoff(set);
        if self.excluded_until_ms.saturating_add(backoff * EXCLUSIONS_KEPT_BACKOFFS) <= now_ms {
            self.exclusions = 0;
            self.excluded_sessions = 0;
            self.excluded_session_id = 0;
        }
        self.exclusions = self.exclusions.saturating_add(1);
        let is_new = self.excluded_session_id != self.member.session_id;
        self.excluded_sessions = self.excluded_sessions.saturating_add(is_new.into());
        self.excluded_session_id = self.member.session_id;
        self.excluded_ms = now_ms;
        let last = self.last_failure.clone().unwrap_or_default();
        let first_time = self.member.failure.as_ref().map_or(last.first_time, |old| old.first_time);
        self.member.failure = Some(LoadFailure { count: self.exclusions, first_time, ..last });
        let wait = doubled(backoff, self.exclusions, EXCLUSION_DOUBLINGS_MAX);
        self.exclude_until(buffer, now_ms.saturating_add(wait));
    }

    fn exclude_until(&mut self, buffer: &WriteBuffer<'_>, until_ms: u64) {
        let left = until_ms.saturating_sub(buffer.now.as_millis());
        self.excluded_until_ms = until_ms;
        self.member.excluded_until = (left > 0)
            .then(|| buffer.time_of_day().after(Duration::from_millis(left)).to_timestamp());
    }
}

/// The shards of one member.
#[derive(Clone, Copy, Default)]
struct Tally {
    /// The shards that the member has loaded, and when it loaded the last of them.
    loaded: usize,
    loaded_ms: u64,
    /// When it loaded the first of them.
    serves_since_ms: Option<u64>,
    /// The shards that the member loads or that move to it: without a failure, and with one.
    arriving: usize,
    retried: usize,
    /// The unloaded shards that have failed at this member first, and when the last one did.
    failed_first: u32,
    failed_first_ms: u64,
    /// Whether no other member has a result for one of those yet.
    is_suspect: bool,
}

impl Tally {
    /// Until when a member that has only failures takes no shard from another one. If no member
    /// can load anything, each such move would end the service of another shard.
    fn paused_until_ms(&self) -> u64 {
        if self.loaded > 0 || self.failed_first == 0 {
            return 0;
        }
        let pause = doubled(2 * STAY_MS, self.failed_first, EXCLUSION_DOUBLINGS_MAX);
        self.failed_first_ms.saturating_add(pause)
    }
}

/// Orders the members that could take a failed shard. The least wins; earlier fields decide first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    is_not_pin: bool,
    /// The member's index among the sessions that could not load this shard, oldest first.
    failure_rank: Option<usize>,
    has_failure: bool,
    is_standby: bool,
    serves_nothing: bool,
    /// A fixed-point number with 16 fractional bits.
    shards_per_weight: u64,
}

/// The rows of a set during a pass.
pub(super) struct Loads<'a> {
    pub(super) set: &'a ShardSet,
    pub(super) members: &'a mut [MemberRow],
    pub(super) shards: &'a mut [ShardRow],
    pub(super) now_ms: u64,
}

impl Loads<'_> {
    fn by_session(&self) -> BTreeMap<u64, usize> {
        self.members.iter().enumerate().map(|(at, row)| (row.member.session_id, at)).collect()
    }

    fn tallies(&self) -> Vec<Tally> {
        let mut tallies = vec![Tally::default(); self.members.len()];
        let sessions = self.by_session();
        for row in self.shards.iter() {
            let shard = &row.shard;
            if row.is_loaded()
                && let Some(owner) = find(self.members, &shard.owner)
            {
                let Tally { loaded, loaded_ms, serves_since_ms: since, .. } = &mut tallies[owner];
                *loaded += 1;
                *loaded_ms = row.load_ms.max(*loaded_ms);
                *since = Some(row.load_ms.min(since.unwrap_or(u64::MAX)));
            }
            let receiver = if row.is_moving() { &shard.next } else { &shard.owner };
            if (row.is_moving() || !row.is_loaded())
                && let Some(at) = find(self.members, receiver)
            {
                if shard.failure.is_some() {
                    tallies[at].retried += 1;
                } else {
                    tallies[at].arriving += 1;
                }
            }
            if let Some(failure) = &shard.failure
                && let Some(&first) = row.failed_sessions.first().and_then(|id| sessions.get(id))
            {
                let tally = &mut tallies[first];
                tally.failed_first += 1;
                tally.failed_first_ms = tally.failed_first_ms.max(row.failed_ms);
                tally.is_suspect |= failure.count == 1;
            }
        }
        tallies
    }

    /// When a shard's load times out, and its owner. A member loads a limited number of shards at
    /// once, so each of its successes restarts the time of the others.
    fn timeout(&self, row: &ShardRow, tallies: &[Tally]) -> Option<(u64, usize)> {
        if (row.shard.state(), row.shard.load()) != (State::Owned, Load::Loading) {
            return None;
        }
        let owner = find(self.members, &row.shard.owner)?;
        let start_ms = row.load_ms.max(tallies[owner].loaded_ms);
        Some((start_ms.saturating_add(load_timeout(self.set)), owner))
    }

    /// Fails the loads that are overdue, ends exclusions, and excludes the members that could not
    /// load a shard that is loaded now. Returns whether it has excluded one.
    pub(super) fn review(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        changes_left: &mut usize,
    ) -> Result<bool, StoreError> {
        let tallies = self.tallies();
        let sessions = self.by_session();
        let stored = self.members.to_vec();
        for row in self.members.iter_mut().filter(|row| row.excluded_until_ms <= self.now_ms) {
            row.member.excluded_until = None;
        }
        let mut has_excluded = false;
        for at in 0..self.shards.len() {
            let timeout = self.timeout(&self.shards[at], &tallies);
            let row = &mut self.shards[at];
            if *changes_left == 0 {
                break;
            } else if let Some((_, owner)) = timeout.filter(|(end_ms, _)| *end_ms <= self.now_ms) {
                let limit = Duration::from_millis(load_timeout(self.set));
                let error = format!("no result within the set's load_timeout of {limit:?}");
                row.fail(buffer, error);
                self.members[owner].record_failure(row);
            } else if row.is_loaded() && row.shard.failure.take().is_some() {
                has_excluded |= self.exclude_failed_members(buffer, at, &tallies, &sessions);
            } else {
                continue;
            }
            *changes_left -= 1;
            self.shards[at].save(buffer, &self.set.name)?;
        }
        for (row, stored) in self.members.iter().zip(stored) {
            if *row != stored {
                row.save(buffer, &self.set.name)?;
            }
        }
        Ok(has_excluded)
    }

    /// Excludes the members that could not load a shard which its owner has loaded now. `sessions`
    /// has the index of each session's member. Returns whether a member was excluded.
    fn exclude_failed_members(
        &mut self,
        buffer: &WriteBuffer<'_>,
        shard: usize,
        tallies: &[Tally],
        sessions: &BTreeMap<u64, usize>,
    ) -> bool {
        let row = &self.shards[shard];
        let owner = find(self.members, &row.shard.owner);
        // If the owner has failed too, the cause was probably the shard or a dependency.
        let is_common = row.failed_sessions.contains(&row.shard.session_id)
            || owner.is_some_and(|at| self.members[at].has_failed_with(row, self.set));
        // Serving nothing is no fault while the owner served nothing either.
        let since_ms = owner.and_then(|at| tallies[at].serves_since_ms);
        let was_serving = since_ms.is_some_and(|since_ms| since_ms < row.failed_ms);
        let others = row.failed_sessions.iter().filter(|id| **id != row.shard.session_id);
        let mut has_excluded = false;
        for &other in others.filter_map(|id| sessions.get(id)) {
            let member = &mut self.members[other];
            // Without an exclusion, the shard would return to its pin at once.
            let is_pin = member.member.instance_id == row.shard.pin;
            if member.member.excluded_until.is_none()
                && (!is_common || is_pin || was_serving && tallies[other].loaded == 0)
            {
                member.exclude(buffer, self.set);
                has_excluded = true;
            }
        }
        has_excluded
    }

    /// Asks the owners to release the failed shards whose back-off has ended. Returns their number,
    /// and when the next back-off ends.
    pub(super) fn move_failed(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        changes_left: &mut usize,
    ) -> Result<(u64, u64), StoreError> {
        plant!(ShardFailedLoadStays => return Ok((0, u64::MAX)));
        let mut tallies = self.tallies();
        let members = &*self.members;
        let healthy: Vec<_> = (0..members.len()).filter(|at| members[*at].is_healthy()).collect();
        let open: Vec<_> =
            healthy.iter().copied().filter(|at| !members[*at].is_excluded()).collect();
        let newest_ms = open.iter().map(|at| members[*at].since_ms).max().unwrap_or(0);
        let is_moving = |row: &&ShardRow| row.is_moving() && row.shard.failure.is_some();
        let mut moving = self.shards.iter().filter(is_moving).count();
        let mut moves = 0;
        let mut next_ms = u64::MAX;
        for row in self.shards.iter_mut() {
            let shard = &row.shard;
            let failed = &row.failed_sessions;
            if (shard.state(), shard.load()) != (State::Owned, Load::Failed) {
                continue;
            }
            let rank =
                |at: usize| failed.iter().position(|id| *id == members[at].member.session_id);
            let owner = find(members, &shard.owner);
            let is_leaving = !owner.is_some_and(|at| members[at].accepts(shard.session_id));
            let pin = find(members, &shard.pin)
                .filter(|at| open.binary_search(at).is_ok() && rank(*at).is_none());
            // A new member or a new pin may be the remedy, which should not wait for a long back-off.
            let is_urgent = is_leaving || pin.is_some() || newest_ms > row.since_ms;
            let count = match &shard.failure {
                Some(failure) if !is_urgent => failure.count,
                _ => 1,
            };
            let due_ms = row.load_ms.saturating_add(doubled(STAY_MS, count, STAY_DOUBLINGS_MAX));
            if due_ms > self.now_ms {
                next_ms = next_ms.min(due_ms);
                continue;
            }
            if moving >= FAILED_MOVES_MAX || *changes_left == 0 {
                continue;
            }
            let preference = |at: &usize| {
                let member = &members[*at].member;
                let tally = &tallies[*at];
                let count = (tally.loaded + tally.arriving + tally.retried) as u64;
                Preference {
                    is_not_pin: pin != Some(*at),
                    failure_rank: rank(*at),
                    has_failure: member.failure.is_some(),
                    is_standby: member.state() != member::State::Active,
                    serves_nothing: tally.loaded == 0,
                    shards_per_weight: (count << 16) / u64::from(member.weight.max(1)),
                }
            };
            let takers = if is_leaving && open.is_empty() { &healthy } else { &open };
            let others = takers
                .iter()
                .copied()
                .filter(|at| members[*at].member.session_id != shard.session_id);
            let Some(next) = others.min_by_key(preference) else { continue };
            tallies[next].retried += 1;
            row.shard.next.clone_from(&members[next].member.instance_id);
            row.shard.next_session_id = members[next].member.session_id;
            row.enter(buffer, &self.set.name, State::Releasing)?;
            moving += 1;
            moves += 1;
            *changes_left -= 1;
        }
        Ok((moves, next_ms))
    }

    /// How many shards each member may take now from members that serve them. A member begins with
    /// one, so that a bad deployment interrupts only that.
    pub(super) fn intakes(&self) -> Vec<usize> {
        let members = self.members.iter().zip(self.tallies());
        members.map(|(row, tally)| self.intake(row, &tally)).collect()
    }

    fn intake(&self, row: &MemberRow, tally: &Tally) -> usize {
        if row.is_excluded() || tally.is_suspect || tally.paused_until_ms() > self.now_ms {
            return 0;
        }
        let is_unproven = row.member.reports_loads && tally.loaded == 0;
        let is_on_trial = is_unproven || row.member.failure.is_some();
        let limit = if is_on_trial { 1 } else { self.set.moves_max as usize };
        limit.saturating_sub(tally.arriving)
    }

    /// Forgets the failures of members that could take a shard, but get none although the set is at
    /// rest. Returns whether there was one.
    pub(super) fn end_idle_trials(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        intakes: &[usize],
    ) -> Result<bool, StoreError> {
        let rests =
            |row: &ShardRow| row.shard.state() == State::Owned && row.shard.load() != Load::Loading;
        let mut has_ended = false;
        if self.shards.iter().all(rests) {
            for (row, intake) in self.members.iter_mut().zip(intakes) {
                if *intake > 0 && row.is_healthy() && row.member.failure.take().is_some() {
                    row.save(buffer, &self.set.name)?;
                    has_ended = true;
                }
            }
        }
        Ok(has_ended)
    }

    /// When the next load times out, or an exclusion or a pause ends; `u64::MAX` if never.
    pub(super) fn deadline(&self) -> u64 {
        let tallies = self.tallies();
        let timeouts = self.shards.iter().filter_map(|row| Some(self.timeout(row, &tallies)?.0));
        let excluded = self.members.iter().filter(|row| row.member.excluded_until.is_some());
        let ends = timeouts
            .chain(excluded.map(|row| row.excluded_until_ms))
            .chain(tallies.iter().map(Tally::paused_until_ms));
        ends.filter(|end_ms| *end_ms > self.now_ms).min().unwrap_or(u64::MAX)
    }
}

/// The part of a set's status that concerns loads; `None` if all have succeeded.
pub(super) fn status(members: &[MemberRow], shards: &[ShardRow]) -> Option<SetStatus> {
    let failed = || shards.iter().filter_map(|row| row.shard.failure.as_ref());
    let failing = || members.iter().filter_map(MemberRow::open_failure);
    let is_loading =
        |row: &&ShardRow| row.shard.load() == Load::Loading && row.shard.failure.is_none();
    let status = SetStatus {
        loading_count: shards.iter().filter(is_loading).count() as u32,
        failed_count: failed().count() as u32,
        failing_member_count: failing().count() as u32,
        failure: failed().chain(failing()).next().cloned(),
        ..SetStatus::default()
    };
    (status != SetStatus::default()).then_some(status)
}
