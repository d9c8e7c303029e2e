//! Watches that start with the current content: first the existing rows, then their changes.
//!
//! The rows are read in pieces as the reader receives them, each from the state at that moment, so
//! a slow reader holds neither many rows nor an old state. A row that changed since the start of
//! the watch is omitted, because the changes that follow include it. The reader has everything when
//! it gets the notice that it has caught up.

use bytes::Bytes;

use crate::{
    FeedHead,
    streaming::{
        changes::Changes,
        cursor::catch_up,
        queue::Queue,
        steps::Update,
        updates::{StreamScope, Updates, deliver, updates},
    },
};
use quorate_state_machine::ChangePosition;
use quorate_types::Revision;

/// Streams the rows that existed at a revision, then the changes after it. `since` is a revision
/// that a quorum confirmed after the call arrived.
pub fn follow_rows<R: Send + 'static>(
    scope: StreamScope,
    changes: Changes,
    since: Revision,
    respond: impl Fn(Update<Changes>) -> R + Send + 'static,
) -> Updates<R> {
    let metrics = scope.metrics.clone();
    updates(scope, async move |queue: Queue<R>| {
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let Ok(slot) = queue.reserve_read().await else { return Ok(()) };
            let rows = changes.clone();
            let list = catch_up(changes.node(), move || Ok(rows.rows(&from, since)?)).await?;
            next = list.next;
            if !list.rows.is_empty() {
                slot.send(respond(Update {
                    items: list.rows,
                    read_position: ChangePosition::default(),
                    caught_up: false,
                    fell_behind: false,
                    fragment: false,
                }));
            }
        }
        let live_end = FeedHead { revision: since, kv_revision: since, ..FeedHead::default() };
        let cursor = changes.catching_up(since).confirmed(live_end);
        deliver(&queue, cursor, respond, &metrics).await
    })
}
