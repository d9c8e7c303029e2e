//! The table of problems: the stable name, the usual severity and the kind of object of each code.
//!
//! A code's entry in the runbook is named after it: `node_down` is at `QuorateNodeDown`.

use crate::cluster::v1::{Problem, ProblemCode, ProblemScope, Severity, Unchecked};

/// The first code of a problem of applications.
const FIRST_OF_APPLICATIONS: i32 = 100;

const TABLE: &[(ProblemCode, &str, Severity, &str)] = &[
    (ProblemCode::NoLeader, "no_leader", Severity::Critical, "cluster"),
    (ProblemCode::NoCommits, "no_commits", Severity::Critical, "cluster"),
    (ProblemCode::ApplyFailed, "apply_failed", Severity::Critical, "node"),
    (ProblemCode::NodeDown, "node_down", Severity::Warning, "node"),
    (ProblemCode::NodeNotReady, "node_not_ready", Severity::Warning, "node"),
    (ProblemCode::NodeDamaged, "node_damaged", Severity::Critical, "node"),
    (ProblemCode::RowsSaved, "rows_saved", Severity::Warning, "node"),
    (ProblemCode::DataLost, "data_lost", Severity::Critical, "node"),
    (ProblemCode::LinkFailing, "link_failing", Severity::Warning, "link"),
    (ProblemCode::QuorumAtRisk, "quorum_at_risk", Severity::Notice, "cluster"),
    (ProblemCode::DiskFull, "disk_full", Severity::Warning, "node"),
    (ProblemCode::DiskRejectsEvents, "disk_rejects_events", Severity::Warning, "node"),
    (ProblemCode::DiskFillingUp, "disk_filling_up", Severity::Notice, "node"),
    (ProblemCode::IndexFull, "index_full", Severity::Critical, "node"),
    (ProblemCode::CannotStore, "cannot_store", Severity::Critical, "node"),
    (ProblemCode::SettingsInvalid, "settings_invalid", Severity::Warning, "node"),
    (ProblemCode::ClockWrong, "clock_wrong", Severity::Warning, "node"),
    (ProblemCode::ClockJump, "clock_jump", Severity::Critical, "cluster"),
    (ProblemCode::CertificateExpiring, "certificate_expiring", Severity::Warning, "node"),
    (ProblemCode::ArchiveLagging, "archive_lagging", Severity::Warning, "archive"),
    (ProblemCode::ArchiveGap, "archive_gap", Severity::Warning, "archive"),
    (ProblemCode::RestoreHold, "restore_hold", Severity::Warning, "cluster"),
    (ProblemCode::SlowDisk, "slow_disk", Severity::Warning, "node"),
    (ProblemCode::FrequentElections, "frequent_elections", Severity::Warning, "cluster"),
    (ProblemCode::NodeRestarting, "node_restarting", Severity::Warning, "node"),
    (ProblemCode::Overloaded, "overloaded", Severity::Notice, "node"),
    (ProblemCode::InternalErrors, "internal_errors", Severity::Notice, "node"),
    (ProblemCode::IndexNearlyFull, "index_nearly_full", Severity::Notice, "node"),
    (ProblemCode::RepeatedRepairs, "repeated_repairs", Severity::Warning, "node"),
    (ProblemCode::ScrubOverdue, "scrub_overdue", Severity::Notice, "node"),
    (ProblemCode::BackupOverdue, "backup_overdue", Severity::Warning, "cluster"),
    (ProblemCode::IssuerFailing, "issuer_failing", Severity::Notice, "cluster"),
    (ProblemCode::MixedVersions, "mixed_versions", Severity::Notice, "cluster"),
    (ProblemCode::ReplacementUnfinished, "replacement_unfinished", Severity::Warning, "node"),
    (
        ProblemCode::ServiceWithoutInstances,
        "service_without_instances",
        Severity::Critical,
        "service",
    ),
    (ProblemCode::GroupLagging, "group_lagging", Severity::Warning, "group"),
    (ProblemCode::KafkaGroupLagging, "kafka_group_lagging", Severity::Warning, "kafka_group"),
    (ProblemCode::GroupParkedEvents, "group_parked_events", Severity::Warning, "group"),
    (ProblemCode::QueryPaused, "query_paused", Severity::Warning, "query"),
    (ProblemCode::ErasureStuck, "erasure_stuck", Severity::Warning, "erasure"),
    (ProblemCode::NamespaceNearQuota, "namespace_near_quota", Severity::Warning, "namespace"),
    (ProblemCode::SagaStuck, "saga_stuck", Severity::Warning, "saga"),
    (ProblemCode::SagaDeleted, "saga_deleted", Severity::Warning, "saga"),
    (ProblemCode::SagaRunnerMissing, "saga_runner_missing", Severity::Warning, "saga_queue"),
    (ProblemCode::ResolverMissing, "resolver_missing", Severity::Warning, "resource"),
    (ProblemCode::BranchInDoubt, "branch_in_doubt", Severity::Critical, "resource"),
    (ProblemCode::ShardUnserved, "shard_unserved", Severity::Critical, "shard_set"),
    (ProblemCode::ShardLoadFailing, "shard_load_failing", Severity::Warning, "shard_member"),
    (ProblemCode::GroupMissedEvents, "group_missed_events", Severity::Warning, "group"),
    (ProblemCode::ViewExpressionFailing, "view_expression_failing", Severity::Notice, "query"),
];

impl ProblemCode {
    /// All codes, those of the cluster first.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|(code, ..)| *code)
    }

    fn row(self) -> (&'static str, Severity, &'static str) {
        let row = TABLE.iter().find(|(code, ..)| *code == self);
        row.map_or(("unknown", Severity::Warning, ""), |&(_, name, severity, kind)| {
            (name, severity, kind)
        })
    }

    /// The stable name, such as `node_down`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// The usual severity. A single problem may have another.
    #[must_use]
    pub fn severity(self) -> Severity {
        self.row().1
    }

    /// The kind of object that has such a problem, such as `node` or `saga`.
    #[must_use]
    pub fn object_kind(self) -> &'static str {
        self.row().2
    }

    /// Whether the cluster or an application has such a problem.
    #[must_use]
    pub fn scope(self) -> ProblemScope {
        if (self as i32) < FIRST_OF_APPLICATIONS {
            ProblemScope::Cluster
        } else {
            ProblemScope::Application
        }
    }

    /// The path of the entry in the runbook, with its anchor.
    #[must_use]
    pub fn runbook(self) -> String {
        format!("docs/operations/runbook.md#quorate{}", self.name().replace('_', ""))
    }
}

impl Severity {
    /// `notice`, `warning` or `critical`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl ProblemScope {
    /// `cluster` or `application`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Cluster => "cluster",
            Self::Application => "application",
        }
    }
}

impl Problem {
    /// A problem with the usual severity of its code, and without a time.
    #[must_use]
    pub fn new(code: ProblemCode, object: impl Into<String>, summary: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            severity: code.severity().into(),
            scope: code.scope().into(),
            object_kind: code.object_kind().to_owned(),
            object: object.into(),
            summary: summary.into(),
            runbook: code.runbook(),
            ..Self::default()
        }
    }

    /// Replaces the severity.
    #[must_use]
    pub fn with_severity(mut self, severity: Severity) -> Self {
        self.set_severity(severity);
        self
    }

    /// Adds a detail.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl core::fmt::Display) -> Self {
        self.details.insert(key.to_owned(), value.to_string());
        self
    }
}

impl Unchecked {
    /// A part of a scope that nobody has looked at.
    #[must_use]
    pub fn new(scope: ProblemScope, reason: impl Into<String>) -> Self {
        Self { scope: scope.into(), reason: reason.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_one_row_with_its_name() {
        let codes = (1..1000).filter_map(|number| ProblemCode::try_from(number).ok());
        assert_eq!(Vec::from_iter(codes), Vec::from_iter(ProblemCode::all()));
        for code in ProblemCode::all() {
            assert_eq!(format!("PROBLEM_CODE_{}", code.name().to_uppercase()), code.as_str_name());
        }
    }
}
