//! The sweep finds each planted bug in permissions, quotas and the audit log. Without a bug, the same
//! seeds hold, and reach every command and every kind of denial.

use std::collections::BTreeSet;

use super::planted::finds_among;
use crate::{
    plan::{LEASES_FROM, TENANTS_FROM, TRANSACTIONS_FROM, draw},
    run,
};
use quorate_types::Planted;

/// The number of seeds; one in eleven has tenants.
const SWEEP: u64 = 44;

fn has_tenants(seed: u64) -> bool {
    draw(seed).settings.tenants
}

macro_rules! planted {
    ($($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            fn $name() {
                finds_among(Planted::$bug, TENANTS_FROM, SWEEP, &[$($rule),+], has_tenants);
            }
        )*
    };
}

planted! {
    a_comparison_that_needs_no_grant: CompareNeedsNoGrant by "needs-cover-rows";
    an_event_whose_stream_is_not_authorized: EventStreamNotAuthorized by "needs-cover-rows";
    rights_that_outlive_their_revocation: RevokedRightsKept by "verdict-of-the-model" | "session-of-its-user" | "audit-once" | "usage-equals-recount";
    a_session_that_any_user_can_use: ForeignSessionUsable by "session-of-its-user";
    a_replaced_value_that_is_still_counted: ReplacedValueCounted by "usage-equals-recount";
    events_that_take_the_whole_quota: EventsTakeWholeQuota by "events-leave-reserve";
    keys_that_take_the_quota_of_events: NonEventQuotaIgnored by "quota-holds" | "events-leave-reserve";
    a_deletion_without_an_audit_event: DeletionNotAudited by "audit-once";
    a_last_administrator_that_is_removed: LastAdministratorRemoved by "administrator-remains";
    a_snapshot_that_keeps_old_credentials: DeltaKeepsCredentials by "rights-on-every-node" | "state-machine-safety";
}

/// Each must succeed and be denied.
const COMMANDS: &str = "SetAuthMode CreateUser UpdateUser DeleteUser CreateToken RevokeToken \
    CreateRole UpdateRole DeleteRole CreateNamespace UpdateNamespace DeleteNamespace RecoverAdmin \
    RecordCall Put PutBatch DeleteRange Txn Acquire Release BreakLock Proclaim Register Deregister \
    SetInstanceState SetInstanceHealth Append SetStreamLimits TrimStream DeleteStream CreateGroup \
    DeleteGroup Fetch Settle PublishConfig RollbackConfig DeleteConfig CreateDefinition \
    DropDefinition PauseQuery ResumeQuery SeekGroup SetPrefixLimits";

const OTHERS: [&str; 10] = [
    "UpdateGroup PermissionDenied",
    "InitAuth ok",
    "OpenSession ok",
    "CloseSession ok",
    "Put Unauthenticated",
    "Put SessionNotFound",
    "Put SessionExpired",
    " QuotaExceeded",
    " AuthNotInitialized",
    " LastAdministrator",
];

/// Checks that these seeds hold, and that their commands have each of the results.
fn hold_and_reach(seeds: impl Iterator<Item = u64>, commands: &str, others: &[&str]) {
    let (mut seen, mut broken, mut snapshots) = (BTreeSet::new(), Vec::new(), 0);
    for seed in seeds.filter(|&seed| has_tenants(seed)) {
        let report = run(&draw(seed), true);
        broken.extend(report.broken.map(|broken| (seed, broken)));
        snapshots += report.counts.events.get("snapshots installed").unwrap_or(&0);
        let lines = report.trace.iter().filter(|line| line.contains("  user "));
        seen.extend(lines.filter_map(|line| Some(line.rsplit_once(':')?.1.to_owned())));
    }
    assert_eq!(broken, []);
    let results = |name| [format!(" {name} ok"), format!(" {name} PermissionDenied")];
    let wanted =
        commands.split(' ').flat_map(results).chain(others.iter().map(ToString::to_string));
    let missing: Vec<_> =
        wanted.filter(|ending| !seen.iter().any(|line| line.ends_with(ending))).collect();
    assert!(missing.is_empty() && snapshots > 0, "{missing:?}, {snapshots} snapshots");
}

#[test]
fn tenants_hold_if_nothing_is_planted_and_reach_every_command_and_denial() {
    hold_and_reach((0..SWEEP).chain([55]).map(|seed| TENANTS_FROM + seed), COMMANDS, &OTHERS);
}

#[test]
fn tenants_with_leases_hold_and_reach_their_commands_and_denials() {
    let others = [" LeaseExists", "CloseSession SessionNotFound", "Put KeyNotFound"];
    hold_and_reach(LEASES_FROM + 22..LEASES_FROM + SWEEP, "SetRetention SkipRevisions", &others);
}

#[test]
fn tenants_with_resources_hold_and_reach_their_commands_and_denials() {
    let commands = "Write CommitTransaction AbortTransaction FinishBranches ReportScan \
        RegisterResource DeleteResource";
    let others = ["CommitTransaction TransactionNotFound", " ResourceNotFound"];
    hold_and_reach(TRANSACTIONS_FROM..TRANSACTIONS_FROM + 33, commands, &others);
}

#[test]
fn sweeps_have_tenants_except_for_the_seeds_of_older_tests() {
    assert!((0..2_000).any(has_tenants) && (20_000_000..20_000_011).any(has_tenants));
    assert!(!(0..TENANTS_FROM).chain(2_000..2_100).any(has_tenants));
}
