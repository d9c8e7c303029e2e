//! Request ids, and the conversion of durations for requests.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use uuid::Builder;

use crate::Error;
use quorate_proto::command::v1::Reason;
use quorate_runtime::Clock;
use quorate_types::Duration;

/// Generates the ids of a client's requests.
///
/// They are `UUIDv7`s, so that the cluster can detect a request that it may have forgotten. Their
/// time is that of this machine, corrected if the cluster reports that it is behind.
#[derive(Debug)]
pub(crate) struct RequestIds {
    clock: Clock,
    /// The cluster's time at the start of `clock`, in milliseconds, if the cluster had to correct
    /// this machine's. From there on, monotonic time is used, even if the wall clock is corrected
    /// later.
    cluster_began_ms: AtomicU64,
}

impl RequestIds {
    pub(crate) fn new() -> Self {
        Self { clock: Clock::start(), cluster_began_ms: AtomicU64::new(0) }
    }

    pub(crate) fn generate(&self) -> String {
        let of_cluster = self.cluster_began_ms.load(Relaxed).saturating_add(self.running_ms());
        let time = self.clock.wall().as_millis().max(of_cluster);
        let random = quorate_runtime::random().into_bytes();
        let mut random_part = [0; 10];
        // The bytes in between contain the version and the variant, which are not random.
        random_part[..6].copy_from_slice(&random[..6]);
        random_part[6..].copy_from_slice(&random[12..]);
        Builder::from_unix_timestamp_millis(time, &random_part).into_uuid().to_string()
    }

    /// How long `clock` has been running, in milliseconds.
    fn running_ms(&self) -> u64 {
        self.clock.now().as_nanos() / 1_000_000
    }

    /// Advances the time of later ids to the cluster's, if the error reports that.
    pub(crate) fn correct_clock(&self, error: &Error) {
        if let Some(time) = error.fact("cluster_time_ms").and_then(|time| time.parse::<u64>().ok())
        {
            self.cluster_began_ms.fetch_max(time.saturating_sub(self.running_ms()), Relaxed);
        }
    }
}

/// Whether a refused change can be repeated with a new id: the grant of an earlier attempt has
/// ended completely, or there was no earlier attempt and only the id's time was too old.
pub(crate) fn may_retry_with_new_id(error: &Error) -> bool {
    matches!(error.reason(), Some(Reason::GrantEnded | Reason::RequestForgotten))
}

/// Converts a duration for a request.
pub(crate) fn to_proto(span: Duration, what: &str) -> Result<prost_types::Duration, Error> {
    prost_types::Duration::try_from(span)
        .map_err(|_| Error::invalid(format!("{what}: {span:?} is too long")))
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};
    use tonic_types::{ErrorDetails, StatusExt as _};
    use uuid::Uuid;

    use super::*;

    fn time(id: &str) -> u64 {
        let id = Uuid::parse_str(id).expect("a UUID");
        assert_eq!(id.get_version_num(), 7);
        u64::try_from(id.as_u128() >> 80).expect("48 bits")
    }

    #[test]
    fn ids_carry_the_time_and_follow_the_clusters_where_this_clock_is_behind() {
        let ids = RequestIds::new();
        let now = ids.clock.wall().as_millis();
        assert!(time(&ids.generate()) >= now);
        assert_ne!(ids.generate(), ids.generate());

        let hour = 3_600_000;
        let reported = |reason: &str, cluster_time_ms: u64| {
            let facts = [("cluster_time_ms".to_owned(), cluster_time_ms.to_string())];
            let details = ErrorDetails::with_error_info(reason, "quorate", facts);
            Error::from(Status::with_error_details(Code::FailedPrecondition, "no", details))
        };
        let forgotten = reported("REQUEST_FORGOTTEN", now + hour);
        assert!(may_retry_with_new_id(&forgotten));
        ids.correct_clock(&forgotten);
        assert!(time(&ids.generate()) >= now + hour);
        // A clock that is ahead is not corrected: its ids are new to the cluster.
        let unknown = reported("OUTCOME_UNKNOWN", now - hour);
        assert!(!may_retry_with_new_id(&unknown));
        ids.correct_clock(&unknown);
        assert!(time(&ids.generate()) >= now + hour);
    }
}
