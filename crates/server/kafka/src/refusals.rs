//! Logs the errors that a client cannot overcome by itself, such as a limit.
//!
//! Most clients show only the code of an error, and some responses have no field for its message. So
//! the node's log has the cause. Each code has its own rate, so that a frequent one hides no other.

use std::{collections::BTreeMap, sync::Mutex};

use crate::errors::Refused;
use quorate_net::Caller;
use quorate_runtime::Clock;
use quorate_types::LogLimit;

/// How many errors with one code are logged each second, and at once.
const LOGGED_PER_SECOND: u32 = 1;
const LOG_BURST: u32 = 10;

/// The longest text of a client in the log, in bytes.
const TEXT_BYTES_MAX: usize = 500;

/// The rates of one listener.
#[derive(Debug)]
pub(crate) struct RefusalLog {
    clock: Clock,
    limits: Mutex<BTreeMap<i16, LogLimit>>,
}

impl RefusalLog {
    pub(crate) fn new() -> Self {
        Self { clock: Clock::start(), limits: Mutex::default() }
    }

    /// Logs why a request of this API has failed, unless too many have failed with that code.
    pub(crate) fn log(
        &self,
        api: &str,
        client_id: &str,
        user: &str,
        caller: &Caller,
        Refused { topic, failure }: &Refused,
    ) {
        let Some(omitted) = self.pass(failure.code.0) else { return };
        let [user, topic] =
            [user, topic.as_str()].map(|name| (!name.is_empty()).then(|| cut(name)));
        let client_id = cut(client_id);
        let cause = cut(&failure.message);
        let from = caller.address().map(tracing::field::display);
        let code = failure.code.0;
        tracing::warn!(
            api,
            topic,
            client_id,
            user,
            from,
            code,
            cause,
            omitted,
            "Kafka request refused"
        );
    }

    fn pass(&self, code: i16) -> Option<u64> {
        let now = self.clock.now();
        let mut limits = self.limits.lock().expect("no holder panics");
        limits.entry(code).or_insert_with(|| LogLimit::new(LOGGED_PER_SECOND, LOG_BURST)).pass(now)
    }
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_error_is_cut_and_hides_no_other() {
        let log = RefusalLog::new();
        assert!((0..100_000).filter_map(|_| log.pass(10)).count() < 1_000);
        assert_eq!(log.pass(44), Some(0));
    }
}
