//! Plans with tenants break no rule, and reach every command and every kind of denial.

use crate::plans;
use quorate_sim::run;

/// Each must succeed and be denied.
const COMMANDS: &str = "SetAuthMode CreateUser UpdateUser DeleteUser CreateToken RevokeToken \
    CreateRole UpdateRole DeleteRole CreateNamespace UpdateNamespace DeleteNamespace RecoverAdmin \
    RecordCall Put PutBatch DeleteRange Txn Acquire Release BreakLock Proclaim Register Deregister \
    SetInstanceState SetInstanceHealth Append SetStreamLimits TrimStream DeleteStream CreateGroup \
    DeleteGroup Fetch Settle PublishConfig RollbackConfig DeleteConfig CreateDefinition \
    DropDefinition PauseQuery ResumeQuery SeekGroup SetPrefixLimits SetRetention SkipRevisions \
    Write CommitTransaction AbortTransaction FinishBranches ReportScan RegisterResource \
    DeleteResource";

const OTHERS: [&str; 15] = [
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
    " LeaseExists",
    "CloseSession SessionNotFound",
    "Put KeyNotFound",
    "CommitTransaction TransactionNotFound",
    " ResourceNotFound",
];

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn tenants_hold_if_nothing_is_planted_and_reach_every_command_and_denial() {
    let results = |name| [format!(" {name} ok"), format!(" {name} PermissionDenied")];
    let mut missing: Vec<_> = COMMANDS.split(' ').flat_map(results).collect();
    missing.extend(OTHERS.map(str::to_owned));
    let mut snapshots = 0;
    for plan in (0..40).map(plans::tenants) {
        let report = run(&plan, true);
        assert_eq!(report.broken, None, "seed {}", plan.settings.seed);
        snapshots += report.counts.events.get("snapshots installed").unwrap_or(&0);
        for line in report.trace.iter().filter(|line| line.contains("  user ")) {
            missing.retain(|ending| !line.ends_with(ending));
        }
        if missing.is_empty() && snapshots > 0 {
            return;
        }
    }
    panic!("no plan reaches {missing:?}; {snapshots} snapshots");
}
