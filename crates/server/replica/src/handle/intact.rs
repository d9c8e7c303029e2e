//! Reads of this node's state, which wait for the repair of any damage that they meet.
//!
//! [`Handle::read`] is the ordinary way to read. It takes the views itself, because only a view from
//! after a repair has the repaired rows. Its closure cannot await, so it never repeats a proposal.

use core::{future::ready, pin::Pin};

use tokio::time::{Instant, sleep_until};

use crate::{
    Handle,
    read_error::{awaits_repair, covers, take_range, to_refusal},
};
use quorate_proto::{
    auth::v1::Mode,
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::{Error, View, describe_rows, describe_without_names};
use quorate_types::{Duration, KeyRange};

/// How long a read without a deadline waits for a repair. Its client may have another node.
pub(crate) const REPAIR_WAIT_MAX: Duration = Duration::from_secs(30);
/// How often a waiting read checks its range.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

impl Handle {
    /// Reads this node's state. If `read` meets damage, it runs again on a new view after the repair.
    ///
    /// # Errors
    /// The refusal of `read`, or as [`Handle::await_repair`].
    pub async fn read<T, E: Into<Error>>(
        &self,
        deadline: Option<Instant>,
        read: impl Fn(&View) -> Result<T, E>,
    ) -> Result<T, Refusal> {
        let attempt = move || ready(read(&self.view()).map_err(to_refusal));
        self.retry_after_repair(deadline, attempt).await
    }

    /// The loop of [`Handle::read`], for work that awaits or chooses its own views. Each attempt must
    /// take a new view, and one that meets damage must have had no effect.
    ///
    /// # Errors
    /// The refusal of `attempt`, or as [`Handle::await_repair`].
    pub async fn retry_after_repair<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        deadline: Option<Instant>,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Refusal> {
        loop {
            let refusal = match attempt().await {
                Ok(found) => return Ok(found),
                Err(refusal) => refusal,
            };
            self.await_repair(refusal, deadline).await?;
        }
    }

    /// Starts the repair of any damage that a read has met, for a caller that cannot read again.
    /// Returns the refusal for the client, which is `DATA_LOST` if no member has the rows.
    #[must_use]
    pub fn start_repair(&self, mut refusal: Refusal) -> Refusal {
        if !awaits_repair(&refusal) {
            return refusal;
        }
        let range = take_range(&mut refusal);
        self.report_damaged_read();
        match range {
            Some(range) if covers(&self.lost_ranges(), &range) => self.data_lost(&range),
            _ => refusal,
        }
    }

    /// Starts the repair of the damage that a read has met, and waits until it may read again. The
    /// future is boxed, so that those of all calls stay small.
    ///
    /// # Errors
    /// The refusal itself if it has another cause. `DATA_LOST` if no member has the rows.
    /// `STATE_DAMAGED` at the deadline, or after 30 seconds without one.
    pub fn await_repair(
        &self,
        mut refusal: Refusal,
        deadline: Option<Instant>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send + '_>> {
        if !awaits_repair(&refusal) {
            return Box::pin(ready(Err(refusal)));
        }
        let range = take_range(&mut refusal);
        let deadline = deadline.unwrap_or_else(|| Instant::now() + REPAIR_WAIT_MAX);
        Box::pin(async move {
            self.report_damaged_read();
            loop {
                if let Some(range) = &range
                    && covers(&self.lost_ranges(), range)
                {
                    return Err(self.data_lost(range));
                }
                let next = Instant::now() + CHECK_INTERVAL;
                if next >= deadline {
                    return Err(refusal);
                }
                sleep_until(next).await;
                // The read may need only a part of the range.
                if range.as_ref().is_none_or(|range| !covers(&self.damaged_ranges(), range)) {
                    return Ok(());
                }
            }
        })
    }

    fn report_damaged_read(&self) {
        // The duration of the call is no sign of overload.
        quorate_metrics::note(|trace| trace.waited = true);
        self.shared.notice_damage();
    }

    /// The ranges of this node's state that are known to be damaged, ascending.
    pub(crate) fn damaged_ranges(&self) -> Vec<KeyRange> {
        self.shared.store.load().damage().into_iter().map(|damage| damage.range).collect()
    }

    /// The damaged ranges that no member has, ascending.
    pub(crate) fn lost_ranges(&self) -> Vec<KeyRange> {
        let mut lost = self.shared.repair.borrow().lost.clone();
        lost.sort_by(|one, other| one.start.cmp(&other.start));
        lost
    }

    fn data_lost(&self, range: &KeyRange) -> Refusal {
        let is_open = self.view().auth_head().is_ok_and(|head| head.mode != Mode::Enforce);
        let rows = if is_open { describe_rows(range) } else { describe_without_names(range) };
        let message = format!(
            "no member has an intact copy of {rows:.600}: see `quorate status`, and restore a backup \
             or salvage the other rows"
        );
        refusal(Reason::DataLost, message).with("rows", rows)
    }
}
