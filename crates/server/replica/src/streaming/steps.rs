//! Decides what a reader does next: read history, take live changes, or wait.
//!
//! This module uses no time, threads or tasks. The caller provides the feed's position, reads
//! history on request, asks a quorum for the end of the log, and waits. The streams of a node do
//! this in `cursor.rs`; the simulator runs the same code. It holds no items between two calls.

use core::{fmt, mem};

use crate::{Feed, FeedHead, Handle, Sleeper};
use quorate_metrics::ReaderKind;
use quorate_state_machine::{Error, View};
use quorate_types::plant;

/// After how many positions without items a source reports its progress.
const PROGRESS_INTERVAL: u64 = 1_000;

/// The state and feed that sources read: those of a node or of a simulated one.
pub trait Local: Clone {
    /// The current state.
    fn view(&self) -> View;

    /// The recently applied changes.
    fn feed(&self) -> &Feed;
}

impl Local for Handle {
    fn view(&self) -> View {
        Self::view(self)
    }

    fn feed(&self) -> &Feed {
        Self::feed(self)
    }
}

/// The data that a cursor reads.
pub trait Source: Clone {
    /// The delivered items.
    type Item: Send + 'static;
    /// The position of a reader: everything up to it was delivered.
    type Position: Copy + PartialEq + fmt::Debug + Send + Sync + 'static;

    /// The unit of positions, for metrics of how far readers are behind.
    const KIND: ReaderKind;

    /// The unit for this source, if sources of one type differ.
    fn kind(&self) -> ReaderKind {
        Self::KIND
    }

    /// A position as a number in that unit.
    fn number(read_position: Self::Position) -> u64;

    /// Whether a position is within a revision, so that more of the revision follows.
    fn splits_step(_read_position: Self::Position) -> bool {
        false
    }

    /// Whether the feed's head is after a position.
    fn is_behind(&self, read_position: Self::Position, head: &FeedHead) -> bool;

    /// The next piece of history after a position, read from the state. This may take long. The
    /// position of the piece is never before `after`.
    ///
    /// # Errors
    /// If the state cannot be read, or the refusal for history that is no longer
    /// kept.
    fn history(&self, after: Self::Position) -> Result<Piece<Self>, Error>;

    /// Whether to report the position periodically while nothing is delivered, so that a reader
    /// that reconnects does not scan the same history again.
    fn reports_progress(&self) -> bool {
        false
    }

    /// Whether pieces from the feed include values that are read from the state.
    fn live_reads_state(&self) -> bool {
        false
    }

    /// The next piece from the feed; `None` if the feed has moved on past `after`.
    fn live(&self, after: Self::Position) -> Option<Piece<Self>>;

    /// Asks the feed to wake the reader at the first item after a position. With `None`, the reader
    /// reads every batch.
    fn sleep(&self, _after: Self::Position) -> Option<Sleeper> {
        None
    }

    /// The position at a later number, if no item lies in between. Only for sources that sleep.
    fn skip(read_position: Self::Position, _number: u64) -> Self::Position {
        read_position
    }
}

/// Items, and the position after them.
pub struct Piece<S: Source> {
    /// The items in order.
    pub items: Vec<S::Item>,
    /// The position after them.
    pub read_position: S::Position,
    /// Whether there were more items than fit.
    pub more: bool,
}

/// An update for a reader.
pub struct Update<S: Source> {
    /// The items in order; empty if the update is only a notice.
    pub items: Vec<S::Item>,
    /// Everything up to this position was delivered.
    pub read_position: S::Position,
    /// Whether this update reaches the live end: everything was delivered that was committed when
    /// the reader began to catch up, as a quorum confirmed.
    pub caught_up: bool,
    /// Whether the reader had to return to history before this update.
    pub fell_behind: bool,
    /// Whether this is a part of a revision that was too large for one update, and not the last
    /// part.
    pub fragment: bool,
}

/// The next step of a reader.
pub enum CursorStep<S: Source> {
    /// Read the source's history after the position, and pass it to [`CursorCore::take_history`].
    ReadHistory(S::Position),
    /// Deliver this update.
    Deliver(Update<S>),
    /// Wait until the core's sleeper is woken, or without one until the feed's head changes.
    Wait,
}

/// The position of a reader in a source, and the state that determines its next step.
pub struct CursorCore<S: Source> {
    source: S,
    installs: u64,
    read_position: S::Position,
    /// Whether the reader reads the feed instead of history.
    live: bool,
    /// Whether the reader was notified that it is at the live end.
    notified: bool,
    /// The position that the reader must reach for this notice, confirmed by a quorum since it
    /// began to catch up.
    confirmed: Option<FeedHead>,
    fell_behind: bool,
    /// The position of the last update, as a number.
    reported: u64,
    sleeper: Option<Sleeper>,
}

impl<S: Source> CursorCore<S> {
    /// Starts after a position, in history. The first update that reaches the live end reports it.
    #[must_use]
    pub fn catching_up(source: S, head: &FeedHead, after: S::Position) -> Self {
        Self {
            source,
            installs: head.installs,
            read_position: after,
            live: false,
            notified: false,
            confirmed: None,
            fell_behind: false,
            reported: S::number(after),
            sleeper: None,
        }
    }

    /// Starts after a position that the reader already knows to be the live end.
    #[must_use]
    pub fn caught_up(source: S, head: &FeedHead, after: S::Position) -> Self {
        Self { live: true, notified: true, ..Self::catching_up(source, head, after) }
    }

    /// Whether to ask a quorum for the end of the log. Until [`CursorCore::confirm`] has the
    /// response, updates continue but none of them reaches the live end, because this node may be
    /// cut off.
    #[must_use]
    pub const fn wants_confirmation(&self) -> bool {
        !self.notified && self.confirmed.is_none()
    }

    /// Sets the confirmed live end: at `head`, this node has everything that was committed when the
    /// quorum was asked.
    pub const fn confirm(&mut self, head: FeedHead) {
        self.confirmed = Some(head);
    }

    /// The source.
    #[must_use]
    pub const fn source(&self) -> &S {
        &self.source
    }

    /// Everything up to this position was delivered or is not selected by the reader.
    #[must_use]
    pub const fn read_position(&self) -> S::Position {
        self.read_position
    }

    /// Whether the reader has read everything that this node has applied.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.live
    }

    pub(super) const fn sleeper(&self) -> Option<&Sleeper> {
        self.sleeper.as_ref()
    }

    /// Moves past the batches that did not wake the reader.
    pub(super) fn skip_unmatched(&mut self) {
        let Some((through, is_woken)) = self.sleeper.as_ref().map(Sleeper::unmatched_through)
        else {
            return;
        };
        if through > S::number(self.read_position) {
            self.read_position = S::skip(self.read_position, through);
        }
        if is_woken {
            self.sleeper = None;
        }
    }

    /// The next step if the feed is at `head`.
    pub fn step(&mut self, head: &FeedHead) -> CursorStep<S> {
        self.skip_unmatched();
        if head.installs != self.installs {
            self.installs = head.installs;
            self.fall_behind();
        }
        while self.live && self.source.is_behind(self.read_position, head) {
            let Some(piece) = self.source.live(self.read_position) else {
                self.fall_behind();
                break;
            };
            let moved = piece.read_position != self.read_position;
            self.read_position = piece.read_position;
            if !piece.items.is_empty() || self.progressed() {
                return CursorStep::Deliver(self.update(piece.items));
            }
            if !moved {
                // The head is published before the ring contains the batch; another notification
                // follows.
                return CursorStep::Wait;
            }
        }
        if !self.live {
            return CursorStep::ReadHistory(self.read_position);
        }
        if self.reaches_live_end() {
            return CursorStep::Deliver(self.update(Vec::new()));
        }
        if self.notified && self.sleeper.is_none() {
            self.sleeper = self.source.sleep(self.read_position);
        }
        CursorStep::Wait
    }

    /// Handles the piece of history that [`CursorStep::ReadHistory`] requested. `None` if it contains
    /// nothing to deliver: continue with the next step.
    pub fn take_history(&mut self, piece: Piece<S>) -> Option<Update<S>> {
        self.read_position = piece.read_position;
        self.live = !piece.more;
        let reports = self.reaches_live_end() || !piece.items.is_empty() || self.progressed();
        reports.then(|| self.update(piece.items))
    }

    /// The next update, for callers that may block while history is read; `None` if there is
    /// nothing new at `head`. After a refusal, nothing more follows.
    ///
    /// # Errors
    /// Like [`Source::history`].
    pub fn poll(&mut self, head: &FeedHead) -> Result<Option<Update<S>>, Error> {
        loop {
            match self.step(head) {
                CursorStep::Deliver(update) => return Ok(Some(update)),
                CursorStep::Wait => return Ok(None),
                CursorStep::ReadHistory(after) => {
                    let piece = self.source.history(after)?;
                    if let Some(update) = self.take_history(piece) {
                        return Ok(Some(update));
                    }
                }
            }
        }
    }

    /// Whether the reader has passed positions that no update has reported.
    #[must_use]
    pub fn has_unreported(&self) -> bool {
        self.live && self.source.reports_progress() && S::number(self.read_position) > self.reported
    }

    /// Whether no update has reported a position at or after this number.
    pub(super) const fn needs_report(&self, number: u64) -> bool {
        self.reported < number
    }

    /// An update without items that reports the position.
    pub fn report(&mut self) -> Update<S> {
        self.update(Vec::new())
    }

    fn update(&mut self, items: Vec<S::Item>) -> Update<S> {
        let caught_up = self.reaches_live_end();
        self.notified |= caught_up;
        let fell_behind = mem::take(&mut self.fell_behind);
        self.reported = S::number(self.read_position);
        let fragment = S::splits_step(self.read_position);
        Update { items, read_position: self.read_position, caught_up, fell_behind, fragment }
    }

    /// Whether the reader has skipped enough positions since the last update to report its
    /// progress.
    fn progressed(&self) -> bool {
        self.source.reports_progress()
            && S::number(self.read_position).saturating_sub(self.reported) >= PROGRESS_INTERVAL
    }

    /// Whether the reader is at the live end and was not notified of it.
    fn reaches_live_end(&self) -> bool {
        let passed = |head: &FeedHead| !self.source.is_behind(self.read_position, head);
        let confirmed = self.confirmed.as_ref().is_some_and(passed);
        plant!(CaughtUpWithoutQuorum => let confirmed = true);
        self.live && !self.notified && confirmed && !S::splits_step(self.read_position)
    }

    fn fall_behind(&mut self) {
        self.sleeper = None;
        self.fell_behind |= self.live;
        self.live = false;
        if self.notified {
            self.notified = false;
            self.confirmed = None;
        }
    }
}

impl<S: Source<Item: fmt::Debug>> fmt::Debug for Piece<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Piece")
            .field("items", &self.items)
            .field("place", &self.read_position)
            .field("more", &self.more)
            .finish()
    }
}

impl<S: Source<Item: fmt::Debug>> fmt::Debug for Update<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Update")
            .field("items", &self.items)
            .field("place", &self.read_position)
            .field("caught_up", &self.caught_up)
            .field("fell_behind", &self.fell_behind)
            .field("fragment", &self.fragment)
            .finish()
    }
}

impl<S: Source<Item: fmt::Debug>> fmt::Debug for CursorStep<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ReadHistory(after) => f.debug_tuple("ReadHistory").field(after).finish(),
            Self::Deliver(update) => f.debug_tuple("Deliver").field(update).finish(),
            Self::Wait => f.write_str("Wait"),
        }
    }
}

impl<S: Source> fmt::Debug for CursorCore<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CursorCore")
            .field("place", &self.read_position)
            .field("live", &self.live)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
