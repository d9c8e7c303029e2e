//! Checks the queues of locks against their rows and their holders. Only tests run it.

use super::{
    holds,
    mode::Sharing,
    queue::{Queue, queue_key, waiters_key},
};
use crate::core::{
    Key, Table,
    rows::{head, recount::Recount, write_buffer},
};
use quorate_store::StoreError;

/// Compares the length of each queue with its rows, and checks that no free lock has a queue.
pub(crate) fn recount(recount: &Recount<'_>) -> Result<(), StoreError> {
    // After a restore, waiters queue for free locks until the wait has ended.
    let (_, counters) = head::load(recount.reader)?;
    let may_be_free = counters.holds.has_queues;
    let mut waiters = 0;
    for (key, row) in recount.rows(queue_key(""))? {
        let name = write_buffer::text(&key[1..])?;
        let queue = write_buffer::decode::<Queue>(row)?;
        recount.equal_rows(
            &format!("the waiters for {name:?}"),
            queue.count,
            waiters_key(&name),
        )?;
        waiters += queue.count;

        let is_free = holds::exclusive(recount.reader, &name)?.is_none()
            && Sharing::load(recount.reader, &name)?.grants == 0;
        recount.equal("the free locks with a queue", 0, (is_free && !may_be_free).into())?;
    }
    recount.equal_rows("all waiters", waiters, Key::of(Table::Waiter))?;
    recount.equal_rows("the waits of sessions", waiters, Key::of(Table::SessionDetail))
}
