//! Runs the sources of problems in rounds, one page at a time.
//!
//! Each source has its own round, so that one with many objects delays no other. A round starts only if
//! the state has changed, or a finding depends on a time that has come: an idle cluster reads nothing.
//! This file has no clock and no task.

use std::{collections::BTreeSet, sync::Mutex};

use super::{
    board::{Board, Found},
    groups, sagas, shards,
    source::{Audience, Gap, Next, Page, Source},
    sources::{self, MarkFull},
};
use quorate_state_machine::{Error, Rights, View, namespace_of};
use quorate_types::{Duration, LogIndex, LogTime, lock};

/// The shortest time between the starts of two rounds of a source.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest such time after a round that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A round that takes longer is reported.
const ROUND_TIME_MAX: Duration = Duration::from_secs(60);

/// What a source examines.
enum Subject {
    /// Only the state.
    Rows(Source),
    /// Also the batches that quotas have lately refused, which change no row.
    Namespaces,
    /// Also its own memory of earlier rounds.
    Sagas,
}

const SOURCES: [(&str, Subject); 9] = [
    ("services", Subject::Rows(sources::services)),
    ("consumer groups", Subject::Rows(groups::native)),
    ("Kafka's groups", Subject::Rows(groups::kafka)),
    ("queries", Subject::Rows(sources::queries)),
    ("erasures", Subject::Rows(sources::erasures)),
    ("namespaces", Subject::Namespaces),
    ("resources", Subject::Rows(sources::resources)),
    ("sagas", Subject::Sagas),
    ("shards", Subject::Rows(shards::scan)),
];

/// The progress and the findings of a source.
#[derive(Debug, Default)]
struct Round {
    board: Board,
    /// Where the round continues; `None` between rounds.
    next: Next,
    /// The applied index at the start of the round.
    began_index: LogIndex,
    began_at: LogTime,
    /// When another round is needed although the state is the same.
    expires: Option<LogTime>,
    /// The index at the start of the last round that has ended.
    ended: Option<LogIndex>,
    has_failed: bool,
    /// Why the last round has not examined everything.
    gaps: BTreeSet<Gap>,
}

impl Round {
    fn is_due(&self, index: LogIndex, now: LogTime) -> bool {
        let began = self.began_at;
        let interval = if self.has_failed { RETRY_INTERVAL } else { ROUND_INTERVAL };
        let is_stale =
            index != self.began_index || self.expires.is_some_and(|expires| expires <= now);
        // The clock may have been set back.
        let has_rested = !(began..began.after(interval)).contains(&now);
        self.next.is_some() || self.ended.is_none() || (is_stale && has_rested)
    }

    /// Records the findings of a page, each in its namespace, and ends the round after the last page.
    fn add_page(&mut self, mut page: Page, namespaces: Vec<String>, next: Next) {
        let findings = core::mem::take(&mut page.findings);
        for (namespace, finding) in namespaces.into_iter().zip(findings) {
            self.board.add(namespace, finding, &mut page);
        }
        self.next = next;
        self.expires = self.expires.into_iter().chain(page.expires).min();
        if self.next.is_some() {
            return;
        }
        if self.board.end_round(self.began_index) {
            self.expires = Some(page.now());
        }
        self.gaps = page.gaps;
        self.has_failed = false;
        self.ended = Some(self.began_index);
    }
}

/// The scan of a node.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    rounds: [Mutex<Round>; SOURCES.len()],
    sagas: Mutex<sagas::Memory>,
}

impl Scanner {
    /// Whether a step would do anything.
    pub(super) fn is_due(&self, index: LogIndex, now: LogTime) -> bool {
        self.rounds.iter().any(|round| lock(round).is_due(index, now))
    }

    /// The index that all sources have examined, or have failed to.
    pub(super) fn scanned(&self) -> Option<LogIndex> {
        self.rounds.iter().map(|round| lock(round).ended).min().flatten()
    }

    /// Examines one page of each source that is due, in a view that includes `index`.
    pub(super) fn step(&self, view: &View, index: LogIndex, now: LogTime, mark_full: MarkFull<'_>) {
        for ((what, source), state) in SOURCES.iter().zip(&self.rounds) {
            let mut round = lock(state);
            if !round.is_due(index, now) {
                continue;
            }
            if round.next.is_none() {
                round.began_index = index;
                round.began_at = now;
                round.expires = None;
                round.board.begin_round();
            }
            let from = round.next.get_or_insert_default().clone();
            // Lists do not wait for the store.
            drop(round);
            let mut page = Page::new(now);
            let result = match source {
                Subject::Rows(source) => source(view, &from, &mut page),
                Subject::Namespaces => sources::quotas(view, &from, &mut page, mark_full),
                Subject::Sagas => sagas::scan(view, &from, &mut page, &mut lock(&self.sagas)),
            };
            let result = result.and_then(|next| {
                let owners = page.findings.iter().map(|found| namespace(view, &found.audience));
                Ok((next, owners.collect::<Result<Vec<_>, _>>()?))
            });
            let mut round = lock(state);
            match result {
                Ok((next, namespaces)) => round.add_page(page, namespaces, next),
                Err(error) => {
                    if !round.has_failed {
                        tracing::warn!(what, ?error, "cannot scan for problems");
                    }
                    round.next = None;
                    round.expires = Some(now);
                    round.has_failed = true;
                    round.ended = Some(round.began_index);
                }
            }
        }
    }

    /// What a caller sees; `None` sees all.
    pub(super) fn list(&self, rights: Option<&Rights>, now: LogTime) -> Found {
        let rights = rights.filter(|rights| rights.is_restricted());
        let mut found = Found::default();
        let mut unfinished = Vec::new();
        for ((what, _), round) in SOURCES.iter().zip(&self.rounds) {
            let round = lock(round);
            round.board.list(rights, &mut found);
            let is_late = round.next.is_some() && now.since(round.began_at) > ROUND_TIME_MAX;
            if round.has_failed {
                found.add_unchecked(format!("this node cannot read its {what}"));
            } else if round.ended.is_none() || is_late {
                unfinished.push(*what);
            } else {
                let seen =
                    round.gaps.iter().filter(|gap| rights.is_none_or(|own| gap.concerns(own)));
                seen.for_each(|gap| found.add_unchecked(gap.reason.clone()));
            }
        }
        if !unfinished.is_empty() {
            let what = unfinished.join(", ");
            found.add_unchecked(format!("this node has not finished its scan of {what}"));
        }
        found
    }
}

/// The namespace in whose share a finding counts; empty if there is none.
fn namespace(view: &View, audience: &Audience) -> Result<String, Error> {
    Ok(match audience {
        Audience::Namespace(name) | Audience::User(_, name) => name.clone(),
        Audience::Readers(kind, name) => match namespace_of(*kind, name.as_bytes()) {
            Some(prefix) if view.namespace_number(name)?.is_some() => {
                String::from_utf8_lossy(prefix).into_owned()
            }
            _ => String::new(),
        },
    })
}
