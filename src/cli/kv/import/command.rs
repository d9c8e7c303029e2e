//! The steps of an import in their order, and its report.

use clap::Args;
use serde_json::json;
use tonic::Code;
use uuid::Uuid;

use crate::cli::{
    Error,
    context::Context,
    kv::{
        batches::delete_in_batches,
        import::{
            copy,
            leases::Leases,
            limits::Limits,
            plan::{Plan, key_name},
            source::{Head, Source, SourceArgs},
        },
    },
    output::{counted, lease_id, say},
};
use quorate_client::{Delete, KeyRange, Kv, Range, Revision};
use quorate_proto::{auth::v1 as auth, cluster::v1 as cluster};

/// The exit code after Ctrl-C, as if SIGINT had ended the process.
const INTERRUPTED: u8 = 130;

/// How far the revision is raised above etcd's. An etcd that is still in use must not catch up,
/// or a client that moves later would miss changes without an error.
const REVISION_GAP: u64 = 100_000_000;

/// The highest revision of etcd. A higher one could use up this cluster's, which never go back.
const REVISION_MAX: u64 = 1 << 56;

/// Flags of `kv import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Copy only the keys with this prefix, and their leases
    #[arg(long)]
    prefix: Option<String>,
    /// First delete this cluster's keys with the prefix, or all its keys without one; needed to
    /// repeat an import
    #[arg(long)]
    replace: bool,
}

/// The state after an import.
#[derive(Debug)]
struct Outcome {
    revision: Revision,
    etcd_revision: u64,
    /// The leases that were copied, and have ended in etcd since.
    ended_later: Vec<i64>,
}

pub(crate) async fn import(context: &Context, args: ImportArgs) -> Result<(), Error> {
    let kv = context.client.kv();
    let range = KeyRange::prefix(args.prefix.unwrap_or_default().as_bytes());
    let source = Source::new(&args.source, range.clone(), &context.client)?;
    let head = source.head().await?;
    check_clusters(context, head).await?;
    let existing = kv.range(Range::keys(range).limit(1).keys_only()).await?;
    if let Some(first) = existing.kvs.first()
        && !args.replace
    {
        let what = format!("this cluster already has {}", key_name(&first.key));
        let hint = "--replace first deletes all its keys, or those with --prefix";
        return Err(Error::with_hint(what, hint).with_status(Code::FailedPrecondition));
    }
    let mut plan = Plan::read(&source, head, Limits { writes: kv.write_limits().await? }).await?;
    let refused = |flaw| format!("a node would refuse a client with --etcd-cert: {flaw}");
    plan.warnings.extend(source.certificate_flaw.as_ref().map(refused));
    plan.warnings.iter().for_each(|warning| say(&format!("warning: {warning}")));
    let leases = Leases::find(&context.client, &plan).await?;

    let auth = context.client.auth().status(auth::StatusRequest::default()).await?;
    if auth.initialized && !plan.leases.is_empty() {
        say(
            "warning: the leases will belong to you; with enforced permissions, only administrators can use them",
        );
    }
    raise_revision(&kv, &source, plan.revision).await?;
    let outcome = tokio::select! {
        outcome = transfer(&kv, &source, &plan, leases, args.replace) => outcome,
        Ok(()) = tokio::signal::ctrl_c() => Err(Error::failed("interrupted").exiting_with(Some(INTERRUPTED))),
    };
    let hint = "the import is incomplete: repeat it with --replace";
    report(context, &plan, &outcome.map_err(|error| error.hinting(hint))?)
}

/// Refuses an import from this cluster itself, of no keys, or onto a full disk.
async fn check_clusters(context: &Context, head: Head) -> Result<(), Error> {
    let list = context.client.cluster().problems(cluster::ListProblemsRequest {}).await?;
    let own = list.status.unwrap_or_default();
    // Through etcd's API, this cluster reports the lower half of its UUID as its id.
    if Uuid::try_parse(&own.cluster_id).is_ok_and(|id| id.as_u64_pair().1 == head.cluster_id) {
        return Err(Error::Usage("--from-etcd names this cluster; nothing was changed".to_owned()));
    }
    if head.keys == 0 {
        let error = Error::with_hint(
            "etcd has no such keys",
            "nothing was changed; check --from-etcd and --prefix",
        );
        return Err(error.with_status(Code::NotFound));
    }
    // On a full disk, `--replace` would delete the keys, and then fail to write the new ones.
    let stops_writes = |problem: &&cluster::Problem| {
        problem.code() == cluster::ProblemCode::DiskFull
            && problem.severity() == cluster::Severity::Critical
    };
    if let Some(problem) = list.problems.iter().find(stops_writes) {
        let error =
            Error::with_hint(problem.summary.clone(), "nothing was changed; free disk space first");
        return Err(error.with_status(Code::ResourceExhausted));
    }
    Ok(())
}

async fn transfer(
    kv: &Kv,
    source: &Source,
    plan: &Plan,
    mut leases: Leases,
    replace: bool,
) -> Result<Outcome, Error> {
    if replace {
        let all = Delete::keys(source.range.clone()).into();
        let deleted = delete_in_batches(kv, all, |_| Ok(())).await?.deleted;
        if deleted > 0 {
            say(&format!("deleted {} of this cluster", counted(deleted, "key")));
        }
    }
    copy::create_in_order(kv, plan).await?;
    leases.grant(plan).await?;
    copy::write(kv, source, plan).await?;
    copy::verify(kv, source, plan).await?;

    let ttls = source.ttls(plan.leases.keys().copied()).await?;
    let ended_later = ttls.into_iter().filter(|(_, ttl)| ttl.is_none()).map(|(id, _)| id).collect();
    let etcd_revision = source.head().await?.revision;
    // This also discards the history of the copy, which no watcher should see.
    let revision = raise_revision(kv, source, etcd_revision).await?;
    leases.finish().await?;
    Ok(Outcome { revision, etcd_revision, ended_later })
}

/// Skips to a revision far above etcd's and this cluster's. A watch at either gets `compacted`.
async fn raise_revision(kv: &Kv, source: &Source, etcd_revision: u64) -> Result<Revision, Error> {
    if etcd_revision > REVISION_MAX {
        return Err(Error::failed(format!(
            "etcd reports the implausible revision {etcd_revision}"
        )));
    }
    let own = kv.range(Range::keys(source.range.clone()).limit(1).keys_only()).await?.revision;
    Ok(kv.skip_revisions(Revision::new(own.max(etcd_revision) + REVISION_GAP)).await?)
}

fn report(context: &Context, plan: &Plan, outcome: &Outcome) -> Result<(), Error> {
    let Outcome { revision, etcd_revision, ended_later } = outcome;
    if *etcd_revision > plan.revision {
        say(&format!(
            "warning: etcd was written to during the import; its revisions {} to {etcd_revision} \
             were not copied",
            plan.revision + 1
        ));
    }
    if let Some(first) = plan.ended.first() {
        say(&format!(
            "warning: {} ended in etcd before the copy; left out: {}",
            leases_named(*first, plan.ended.len()),
            counted(plan.skipped_keys, "key")
        ));
    }
    if let Some(first) = ended_later.first() {
        say(&format!(
            "warning: {} ended in etcd during the copy; the copied keys stay for one TTL",
            leases_named(*first, ended_later.len())
        ));
    }
    let ended = Vec::from_iter(plan.ended.iter().chain(ended_later).map(i64::to_string));
    let json = json!({
        "keys": plan.keys,
        "leases": plan.leases.len(),
        "skippedKeys": plan.skipped_keys,
        "endedLeaseIds": ended,
        "etcdRevision": plan.revision,
        "etcdChanged": *etcd_revision > plan.revision,
        "revision": revision.value(),
        "wouldBeRefused": plan.warnings,
    });
    if context.show.is_json() {
        return context.show.json(&json);
    }
    context.show.line(&format!(
        "imported and verified {} and {} of etcd's revision {}; the revision is now {}",
        counted(plan.keys, "key"),
        counted(plan.leases.len() as u64, "lease"),
        plan.revision,
        revision.value()
    ))
}

fn leases_named(first: i64, count: usize) -> String {
    let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
    format!("lease {}{others}", lease_id(first))
}
