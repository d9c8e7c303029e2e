//! `quorate kv history` and `rollback`: the earlier values of a key.

use std::collections::VecDeque;

use clap::Args;
use tonic::Status;

use crate::cli::{
    Error,
    common::Fence,
    context::Context,
    output::{Shown, Table, id, say, text},
};
use quorate_client::{Kv, Range, Reason, Revision, Watch};
use quorate_proto::kv::v1::{KvEvent, PutRequest, WatchResponse, kv_event::Kind};

/// How often the history is read if compactions overtake the reading.
const ATTEMPTS_MAX: u32 = 3;

/// Flags of `kv history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The key
    key: String,
    /// Maximum number of changes to list; 0 for all
    #[arg(long, default_value_t = 100)]
    limit: usize,
}

/// Flags of `kv rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The key
    key: String,
    /// A revision from `kv history`
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    revision: u64,
    #[command(flatten)]
    fence: Fence,
}

pub(super) async fn history(context: &Context, args: HistoryArgs) -> Result<(), Error> {
    let mut attempts = 1;
    let (answer, omitted) = loop {
        match changes(&context.client.kv(), &args).await {
            Err(error) if error.reason() == Some(Reason::Compacted) && attempts < ATTEMPTS_MAX => {
                attempts += 1;
            }
            read => break read?,
        }
    };
    if answer.events.is_empty() {
        return Err(Error::KeyNotFound(args.key));
    }
    context.show.answer(&answer, table)?;
    if omitted > 0 {
        say(&format!("older changes that are not listed: {omitted}; --limit 0 lists all"));
    }
    Ok(())
}

/// The newest changes of a key, newest first, and the number of older ones.
async fn changes(
    kv: &Kv,
    HistoryArgs { key, limit }: &HistoryArgs,
) -> Result<(WatchResponse, u64), quorate_client::Error> {
    let mut events = VecDeque::new();
    let mut omitted = 0;
    let compacted = kv.retention().await?.compact_revision;
    if compacted > 0 {
        // A compaction keeps the value that was current, however old it is.
        let kept = kv.range(Range::key(key.clone()).at(Revision::new(compacted))).await?.kvs;
        let put = |kv| KvEvent { kind: Kind::Put.into(), kv: Some(kv), prev_kv: None };
        events.extend(kept.into_iter().map(put));
    }
    let mut watch = kv.watch(Watch::key(key.clone()).from(Revision::new(compacted + 1))).await?;
    let mut revision = compacted;
    while let Some(response) = watch.next().await? {
        revision = response.revision;
        for event in response.events {
            events.push_front(event);
            if *limit > 0 && events.len() > *limit {
                events.pop_back();
                omitted += 1;
            }
        }
        if response.caught_up {
            break;
        }
    }
    Ok((WatchResponse { events: events.into(), revision, ..Default::default() }, omitted))
}

fn table(answer: &WatchResponse) -> Shown {
    let mut table = Table::new(&["REVISION", "CHANGE", "VERSION", "VALUE"]);
    for event in &answer.events {
        let kv = event.kv.clone().unwrap_or_default();
        let (change, version, value) = match event.kind() {
            Kind::Delete => ("delete", 0, "-".to_owned()),
            _ => ("put", kv.version, text(&kv.value)),
        };
        table.row([kv.mod_revision.into(), change.into(), id(version).into(), value.into()]);
    }
    table.into()
}

pub(super) async fn rollback(context: &Context, args: RollbackArgs) -> Result<(), Error> {
    let RollbackArgs { key, revision, fence } = args;
    let kv = context.client.kv();
    let require_lock = fence.lock()?;
    let found = kv.range(Range::key(key.clone()).at(Revision::new(revision))).await?.kvs.pop();
    let Some(old) = found else {
        let what = format!("key {key:?} did not exist at revision {revision}");
        let hint = "`quorate kv history KEY` lists the revisions of its values";
        return Err(Error::Call(Status::not_found(what).into()).hinting(hint));
    };
    let put = PutRequest { key: old.key, value: old.value, require_lock, ..Default::default() };
    // An existing key keeps its session. `keep_session` fails for a deleted key, which is created
    // anew.
    let written = match kv.put(PutRequest { keep_session: true, ..put.clone() }).await {
        Err(error) if error.reason() == Some(Reason::KeyNotFound) => kv.put(put).await,
        written => written,
    };
    context.show.answer(&written?, |answer| format!("revision {}", answer.revision).into())
}
