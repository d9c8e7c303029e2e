//! Turns the time after SINCE into the place at which a query starts.

use crate::{convert::invalid_sql, definitions::at_start};
use quorate_sql::Query;
use quorate_state_machine::{Error, View, check_past};
use quorate_types::LogTime;

/// The last version of `stream` that the query skips, or the last position if that is empty. It is 0
/// without SINCE. The search is binary.
///
/// # Errors
/// If the time is in the future, the query reads a materialized view, or the store cannot be read.
pub fn start_after(view: &View, query: &Query, stream: &str) -> Result<u64, Error> {
    let Some(since) = query.since() else { return Ok(0) };
    if let Some(input) = query.views().first() {
        let message = format!(
            "SINCE cannot apply to the materialized view `{}`, whose rows have no record time; \
             filter by a column instead",
            input.name
        );
        return Err(invalid_sql(at_start(message)).into());
    }
    let time = |millis: i64| LogTime::from_millis(u64::try_from(millis).unwrap_or_default());
    let mut first = time(since).to_timestamp();
    if let Some(now) = query.began().filter(|now| since >= *now) {
        check_past(first, time(now))?;
        // Events that exist already are skipped, even if they are of this millisecond.
        first.seconds = i64::MAX;
    }
    Ok(view.first_since(stream, first)?.saturating_sub(1))
}
