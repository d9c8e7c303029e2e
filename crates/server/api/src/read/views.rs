//! Waits until materialized views are ready and include a position (decision 78), and finds the lag and
//! the log time that their readers get. A statement that replaces a view waits in the same way.
//!
//! A waiting call holds no view of the state and no slot of overload control, but a permit for calls that
//! wait. It checks the state again when the feed has moved.

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{admission::release_slot, call::Call, node::Api};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1::Definition,
};
use quorate_replica::{Needs, to_refusal};
use quorate_sql::may_follow_time;
use quorate_state_machine::{Requires, View, ViewState};
use quorate_types::Duration;

/// The longest wait of a call without a deadline. The clients repeat the call until their own timeout.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The most by which a wait ends before the deadline, so that its refusal still reaches the client.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// After this time, a call pauses between its checks for a tenth of the time that it has waited, up to
/// [`PAUSE_MAX`]. So the readers of a paused view do not add work to each write.
const EAGER_FOR: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The most definitions, and bytes of their statements, that a read searches for uses of the time.
const SEARCHED_MAX: usize = 16;
const SEARCHED_BYTES_MAX: usize = 16 << 10;

/// Whether a read with this `min_position` may see the rows.
pub(crate) const fn is_readable(state: &ViewState, min_position: u64) -> bool {
    state.is_ready && state.position >= min_position
}

/// The latest log time at which the rows of a view are known to be its result, in milliseconds since 1970.
///
/// An idle view commits nothing, so one that lacks no event has the time of the state. But if time alone
/// can change its rows, only its owner knows whether a change is due, and the last commit counts.
pub(crate) fn result_time_ms(view: &View, name: &str, state: &ViewState) -> Result<u64, Refusal> {
    let head = view.head().map_err(to_refusal)?;
    let now_ms = head.time_of_day().as_millis();
    if state.position < head.position.value() || state.log_time_ms >= now_ms {
        return Ok(state.log_time_ms);
    }
    let mut names = vec![name.to_owned()];
    let mut bytes = 0;
    for _ in 0..SEARCHED_MAX {
        let Some(name) = names.pop() else { return Ok(now_ms) };
        let Some(found) = view.definition(&name).map_err(to_refusal)? else { break };
        let mut statements = found.temporaries.iter().chain([&found.sql]);
        bytes += statements.clone().map(String::len).sum::<usize>();
        if bytes > SEARCHED_BYTES_MAX || statements.any(|sql| may_follow_time(sql)) {
            break;
        }
        names.extend(found.uses);
    }
    Ok(state.log_time_ms)
}

impl Api {
    /// The time since the last entry of a state, by which a view that lacks an event has fallen further
    /// behind. An idle log does not record it.
    pub(crate) fn unlogged_lag(&self, view: &View, position: u64) -> Result<Duration, Refusal> {
        let head = view.head().map_err(to_refusal)?;
        let idle_ms =
            self.node.time_of_day().as_millis().saturating_sub(head.time_of_day().as_millis());
        Ok(Duration::from_millis(if position < head.position.value() { idle_ms } else { 0 }))
    }

    /// Returns a view of the state that allows the request, and in which each of the named materialized
    /// views [`is_readable`] or does not exist.
    pub(crate) async fn await_views(
        &self,
        names: &[String],
        min_position: u64,
        request: &(dyn Requires + Sync),
        call: &Call,
    ) -> Result<View, Refusal> {
        let began = Instant::now();
        let margin = |end: Instant| (end.saturating_duration_since(began) / 10).min(MARGIN_MAX);
        let end = call.deadline.map_or(began + longest_wait(call), |end| end - margin(end));
        let check = |view: View| -> Result<Option<View>, Refusal> {
            match first_behind(&view, names, min_position)? {
                None => Ok(Some(view)),
                Some(_) if Instant::now() < end => Ok(None),
                Some(first) => Err(behind(self, &view, &first, min_position)?),
            }
        };
        self.await_state(request, call, end, check).await
    }

    /// Waits briefly until the committed replacement `new` has taken over or is paused, and returns that
    /// as a message. Otherwise it returns `pending`, also if the wait fails: the change has taken effect.
    ///
    /// The time counts from the beginning of the call, `began`.
    pub(crate) async fn await_replacement(
        &self,
        new: &Definition,
        pending: String,
        request: &(dyn Requires + Sync),
        call: &Call,
        began: Instant,
    ) -> String {
        let allowed = call.deadline.map_or(WAIT_MAX, |end| end.saturating_duration_since(began));
        // Either limit may be all the time that the client has, so a quarter is left for the response.
        let end = began + longest_wait(call).min(allowed) * 3 / 4;
        let check = |view: View| -> Result<Option<String>, Refusal> {
            let message = replacement_result(&view, new)?;
            Ok(message.or_else(|| (Instant::now() >= end).then(|| pending.clone())))
        };
        // The check may itself wait, for the repair of a damaged file.
        let waited = timeout_at(end, self.await_state(request, call, end, check)).await;
        waited.ok().and_then(Result::ok).unwrap_or(pending)
    }

    /// Repeats `check` on states that allow the request, until it returns a value or a refusal. It must
    /// do so from `end` on.
    async fn await_state<T: Send>(
        &self,
        request: &(dyn Requires + Sync),
        call: &Call,
        end: Instant,
        check: impl Fn(View) -> Result<Option<T>, Refusal> + Send + Sync,
    ) -> Result<T, Refusal> {
        let _permit = call.waiting_permit()?;
        release_slot();
        let began = Instant::now();
        let mut feed = self.node.feed().subscribe();
        let wait = async {
            loop {
                let read =
                    |view: &View| check(self.authorized_view(view.clone(), call, request)?);
                if let Some(found) = self.node.read(call.deadline, read).await? {
                    return Ok(found);
                }
                let waited = began.elapsed();
                if waited >= EAGER_FOR {
                    sleep_until(end.min(Instant::now() + PAUSE_MAX.min(waited / 10))).await;
                }
                // The node keeps the feed, so the channel stays open.
                let _moved = timeout_at(end, feed.changed()).await;
            }
        };
        let wait = self.node.outages().guard(Needs::CurrentState, wait);
        let stopping = || refusal(Reason::Draining, "this node is stopping; use another node");
        self.drain().run_until_cancelled(wait).await.ok_or_else(stopping)?.flatten()
    }
}

fn longest_wait(call: &Call) -> Duration {
    call.view_wait.map_or(WAIT_MAX, |wait| wait.min(WAIT_MAX))
}

/// The result of a committed replacement as a message; `None` while it is catching up.
fn replacement_result(view: &View, new: &Definition) -> Result<Option<String>, Refusal> {
    let name = &new.name;
    let is_new = |stored: &Definition| stored.sql == new.sql;
    if let Some(next) = view.replacement(name).map_err(to_refusal)?.filter(is_new) {
        let paused = view.view_state(next.id).map_err(to_refusal)?.and_then(|state| state.paused);
        return Ok(paused.map(|reason| {
            format!(
                "the new version of materialized view {name} is paused, and readers keep the old \
                 one: {reason}"
            )
        }));
    }
    Ok(Some(match view.definition(name).map_err(to_refusal)?.filter(is_new) {
        Some(_) => format!("replaced materialized view {name}"),
        None => format!("another statement has replaced or dropped materialized view {name}"),
    }))
}

/// A materialized view that is not ready, or lacks a position.
pub(crate) struct ViewBehind<'a> {
    name: &'a str,
    id: u64,
    state: ViewState,
}

/// The first materialized view that is not readable.
pub(crate) fn first_behind<'a>(
    view: &View,
    names: &'a [String],
    min_position: u64,
) -> Result<Option<ViewBehind<'a>>, Refusal> {
    for name in names {
        if let Some(definition) = view.definition(name).map_err(to_refusal)?
            && let Some(state) = view.view_state(definition.id).map_err(to_refusal)?
            && !is_readable(&state, min_position)
        {
            return Ok(Some(ViewBehind { name, id: definition.id, state }));
        }
    }
    Ok(None)
}

/// The refusal at the end of a wait.
fn behind(
    api: &Api,
    view: &View,
    view_behind: &ViewBehind<'_>,
    min_position: u64,
) -> Result<Refusal, Refusal> {
    let ViewBehind { name, id, ref state } = *view_behind;
    let position = state.position;
    let lag = view.view_lag(id).map_err(to_refusal)? + api.unlogged_lag(view, position)?;
    let lag = lag.as_millis();
    let last = view.head().map_err(to_refusal)?.position.value();
    let what = if state.is_ready {
        format!("does not include position {min_position} yet")
    } else if state.paused.is_some() {
        "lacks events from before its creation".to_owned()
    } else {
        format!(
            "is still reading the events from before its creation, and has read {} %",
            state.filled_percent
        )
    };
    let next = match &state.paused {
        _ if min_position > last => {
            format!("the last event has position {last}: use the position that an append returned")
        }
        Some(reason) => format!("it is paused: {reason}"),
        None => "retry, or allow more time".to_owned(),
    };
    let message = format!(
        "materialized view {name:?} {what} (it is at position {position}, with a lag of {lag} ms); {next}"
    );
    Ok(refusal(Reason::ViewBehind, message)
        .with("view", name)
        .with("position", position)
        .with("min_position", min_position)
        .with("lag_ms", lag)
        .with("ready", state.is_ready))
}
