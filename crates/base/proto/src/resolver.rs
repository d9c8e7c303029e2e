//! The one definition of "has no resolver", for nodes, the command line and clients.

use core::time::Duration;

use prost_types::Timestamp;

use crate::transaction::v1::{ListResourcesResponse, ResolverState};

impl ResolverState {
    /// A resolver reports every 30 seconds. It counts as absent once it has missed two reports.
    pub const OVERDUE_AFTER: Duration = Duration::from_secs(60);

    /// What to do about a resource without a resolver.
    pub const REMEDY: &'static str =
        "start one with `quorate transactions resolve --config databases.toml`";

    /// The state of a resource whose last report is this old; `None` if it has had none.
    #[must_use]
    pub fn after(since_scan: Option<Duration>) -> Self {
        match since_scan {
            None => Self::Never,
            Some(age) if age > Self::OVERDUE_AFTER => Self::Overdue,
            Some(_) => Self::Active,
        }
    }

    /// The same from the time of the last report and the cluster's time.
    #[must_use]
    pub fn at(scan_time: Option<Timestamp>, now: Timestamp) -> Self {
        let age = |scan: Timestamp| u64::try_from(now.seconds.saturating_sub(scan.seconds));
        Self::after(scan_time.map(|scan| Duration::from_secs(age(scan).unwrap_or(0))))
    }

    /// Whether no resolver looks at the resource.
    #[must_use]
    pub const fn is_missing(self) -> bool {
        matches!(self, Self::Never | Self::Overdue)
    }
}

impl ListResourcesResponse {
    /// Sets `resolver` of each resource from its `scan_time`.
    pub fn judge_resolvers(&mut self) {
        let now = self.read_time.unwrap_or_default();
        for status in &mut self.resources {
            status.set_resolver(ResolverState::at(status.scan_time, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::v1::ResourceStatus;

    #[test]
    fn a_resource_has_a_resolver_only_while_its_last_report_is_recent() {
        let time = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let scans = [None, time(939), time(940), time(1_001)];
        let resources = scans.map(|scan_time| ResourceStatus { scan_time, ..Default::default() });
        let mut list = ListResourcesResponse {
            resources: resources.into(),
            read_time: time(1_000),
            ..Default::default()
        };
        list.judge_resolvers();
        let states: Vec<_> = list.resources.iter().map(ResourceStatus::resolver).collect();
        let active = ResolverState::Active;
        assert_eq!(states, [ResolverState::Never, ResolverState::Overdue, active, active]);
    }
}
