//! Waits until materialized views are ready and include a position (decision 78), and finds the lag and
//! the log time that their readers get.
//!
//! A waiting call holds no view of the state and no slot of overload control, but a permit for calls that
//! wait. It checks the state again when the feed has moved.

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{admission::release_slot, call::Call, node::Api};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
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
    let (mut names, mut bytes) = (vec![name.to_owned()], 0);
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
        (names, min_position): (&[String], u64),
        request: &(impl Requires + Sync),
        call: &Call,
    ) -> Result<View, Refusal> {
        let _permit = call.quotas.wait_to_read(call.connection.as_ref(), call.tenant)?;
        release_slot();
        let began = Instant::now();
        let margin = |end: Instant| (end.saturating_duration_since(began) / 10).min(MARGIN_MAX);
        let longest = call.view_wait.map_or(WAIT_MAX, |wait| wait.min(WAIT_MAX));
        let end = call.deadline.map_or(began + longest, |end| end - margin(end));
        let mut feed = self.node.feed().subscribe();
        let wait = async {
            loop {
                let check = || {
                    let view = self.authorized_view(self.node.view(), call, request)?;
                    match first_behind(&view, names, min_position)? {
                        None => Ok(Some(view)),
                        Some(_) if Instant::now() < end => Ok(None),
                        Some((name, id, state)) => {
                            Err(behind(self, &view, (name, id), &state, min_position)?)
                        }
                    }
                };
                if let Some(view) = self.node.read_intact(call.deadline, check).await? {
                    return Ok(view);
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

/// The name, id and state of the first materialized view that is not readable.
pub(crate) fn first_behind<'a>(
    view: &View,
    names: &'a [String],
    min_position: u64,
) -> Result<Option<(&'a str, u64, ViewState)>, Refusal> {
    for name in names {
        if let Some(definition) = view.definition(name).map_err(to_refusal)?
            && let Some(state) = view.view_state(definition.id).map_err(to_refusal)?
            && !is_readable(&state, min_position)
        {
            return Ok(Some((name, definition.id, state)));
        }
    }
    Ok(None)
}

/// The refusal at the end of a wait.
fn behind(
    api: &Api,
    view: &View,
    (name, id): (&str, u64),
    state: &ViewState,
    min_position: u64,
) -> Result<Refusal, Refusal> {
    let position = state.position;
    let lag = view.view_lag(id).map_err(to_refusal)? + api.unlogged_lag(view, position)?;
    let lag = lag.as_millis();
    let last = view.head().map_err(to_refusal)?.position.value();
    let what = match state.is_ready {
        true => format!("does not include position {min_position} yet"),
        false => "is still reading the events from before its creation".to_owned(),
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
