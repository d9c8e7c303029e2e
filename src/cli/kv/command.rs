//! `quorate kv`: keys and values.
//!
//! `get` prints the raw value and nothing else; the others print tables or JSON.

use bytes::Bytes;
use clap::{Args, Subcommand};

use crate::cli::{
    Error, OutputFormat,
    common::{Fence, Input, NameOrPrefix, Prefix, parse_duration},
    context::Context,
    kv::{
        batches::delete_in_batches,
        history::{HistoryArgs, RollbackArgs, history, rollback},
        import::{ImportArgs, import},
        inspect::{CountArgs, DescribeArgs, count, describe, keys_with_prefix},
        limits::{LimitsArgs, limits},
        load::{LoadArgs, load},
        rename::{RenameArgs, rename},
        retention::{RetentionArgs, retention},
    },
    output::{Markers, Shown, Table, counted, id, json, plain, say, text},
};
use quorate_client::Reason;
use quorate_proto::kv::v1::{
    CompactRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, KvEvent, PutRequest,
    RangeRequest, RangeResponse, ResponseOp, TxnRequest, WatchRequest, WatchResponse,
    kv_event::Kind, response_op::Response,
};
use quorate_types::{Duration, KeyRange};

/// How many keys `list` requests per page.
const PAGE_KEYS: u64 = 5_000;

/// The most bytes that are read of a value or transaction; more than any request has, even as JSON.
const INPUT_BYTES_MAX: u64 = 16 << 20;

/// `quorate kv`.
#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Print the raw value of a key; exits with 69 if the key does not exist
    #[command(after_help = "Example:\n  quorate kv get greeting")]
    Get {
        /// The key
        key: String,
        /// Read the state at this revision
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        revision: u64,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Write a key
    #[command(
        after_help = "Examples:\n  quorate kv put greeting hello\n  quorate kv put config - < config.json\n  quorate kv put cache/rates 1.08 --ttl 10m"
    )]
    Put(PutArgs),
    /// Delete a key, or all keys under a prefix
    #[command(
        after_help = "Examples:\n  quorate kv delete greeting\n  quorate kv delete --prefix jobs/\n  quorate kv delete --prefix cache/ --in-batches\n  quorate kv delete --prefix \"\" --all"
    )]
    Delete(DeleteArgs),
    /// List keys and values
    #[command(after_help = "Example:\n  quorate kv list --prefix jobs/")]
    List(ListArgs),
    /// Count keys
    #[command(after_help = "Example:\n  quorate kv count --prefix jobs/")]
    Count(CountArgs),
    /// Show the size, the revisions and the remaining time of a key
    #[command(after_help = "Example:\n  quorate kv describe greeting")]
    Describe(DescribeArgs),
    /// Move a value with its TTL or session to another key, in one step
    #[command(after_help = "Example:\n  quorate kv rename jobs/new/7 jobs/done/7")]
    Rename(RenameArgs),
    /// Write the keys of a file with one JSON object per line
    #[command(
        after_help = "Example:\n  echo '{\"key\":\"a\",\"value\":\"1\"}' | quorate kv load\n  quorate kv list -o jsonl > keys.jsonl; quorate kv load keys.jsonl\n\nA value that is no string is stored as its JSON text. For binary data, use \"keyBase64\" and\n\"valueBase64\". The keys are written in order, but not in one step; an error says how many\nwere written. Existing keys are overwritten, so the command can be repeated."
    )]
    Load(LoadArgs),
    /// List the writes and deletions of a key that the cluster still keeps, newest first
    #[command(after_help = "Example:\n  quorate kv history greeting")]
    History(HistoryArgs),
    /// Write the value that a key had at an earlier revision; its TTL or session stays as it is now
    #[command(after_help = "Example:\n  quorate kv rollback greeting 7")]
    Rollback(RollbackArgs),
    /// Stream changes of a key, or of all keys with a prefix
    #[command(after_help = "Example:\n  quorate kv watch --prefix jobs/")]
    Watch(WatchArgs),
    /// Execute a transaction, given as the JSON of a kv.v1.TxnRequest
    #[command(
        after_help = "Example: write key a only if it does not exist\n  echo '{\"compare\":[{\"key\":\"a\",\"operator\":\"OPERATOR_EQUAL\",\"version\":0}],\n         \"success\":[{\"put\":{\"key\":\"a\",\"value\":\"1\"}}]}' | quorate kv txn\n\nKeys and values are text. A value may also be any JSON, which is stored as it is written. For other\nbytes, use keyBase64, valueBase64 and rangeEndBase64."
    )]
    Txn(TxnArgs),
    /// Discard the history of keys up to a revision
    #[command(after_help = "Example:\n  quorate kv compact 1000")]
    Compact {
        /// Discard key versions that were replaced at or before this revision
        revision: u64,
    },
    /// Show or set how much history of keys the cluster keeps
    #[command(
        after_help = "Examples:\n  quorate kv retention\n  quorate kv retention --age 1h\n  quorate kv retention --manual"
    )]
    Retention(RetentionArgs),
    /// Show or set how much one deletion, transaction or lease may cover
    #[command(
        after_help = "Examples:\n  quorate kv limits\n  quorate kv limits --keys 2000000 --bytes 512MiB"
    )]
    Limits(LimitsArgs),
    /// Copy the keys and leases of a running etcd, and verify the copy
    #[command(
        after_help = "Examples:\n  quorate kv import --from-etcd 127.0.0.1:2379\n  quorate kv import --from-etcd https://a:2379,https://b:2379 --etcd-cacert ca.pem --prefix /registry/\n\nStop the programs that write to etcd first. The import discards the history of all keys in this\ncluster, and ends their watches. See docs/guides/etcd.md."
    )]
    Import(Box<ImportArgs>),
}

/// Flags of `kv put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// The key
    key: String,
    /// The value, at most 1.5 MiB; - reads standard input
    #[arg(allow_hyphen_values = true)]
    value: String,
    /// Delete the key when this session ends
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    session_id: u64,
    /// Delete the key after this time, at least 1s; a later put replaces or removes the TTL
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with = "session_id")]
    ttl: Option<Duration>,
    /// Also print the replaced value
    #[arg(long)]
    prev: bool,
    #[command(flatten)]
    fence: Fence,
}

/// Flags of `kv delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    keys: NameOrPrefix,
    /// Delete every key; required if the prefix is empty
    #[arg(long, requires = "prefix")]
    all: bool,
    /// Delete any number of keys, in several requests. Not atomic: readers see a part of the keys,
    /// and keys that are written meanwhile may stay
    #[arg(long, requires = "prefix")]
    in_batches: bool,
    /// Also print the deleted keys and values
    #[arg(long)]
    prev: bool,
    #[command(flatten)]
    fence: Fence,
}

/// Flags of `kv list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    prefix: Prefix,
    /// Maximum number of keys to list; 0 for all
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Read the state at this revision
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// Flags of `kv watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    #[command(flatten)]
    keys: NameOrPrefix,
    /// First revision to deliver [default: the next one]
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    from: u64,
    /// Also print the replaced values
    #[arg(long)]
    prev: bool,
}

/// Flags of `kv txn`.
#[derive(Debug, Args)]
pub struct TxnArgs {
    /// File with the request; - reads standard input
    #[arg(default_value = "-")]
    file: Input,
    /// The form of the request; in proto-json, all keys and values are base64
    #[arg(long, default_value = "json", value_parser = ["json", "proto-json"])]
    format: String,
}

impl KvCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::Get { key, revision, stale } => get(context, key, revision, stale).await,
            Self::Put(args) => put(context, args).await,
            Self::Delete(args) => delete(context, args).await,
            Self::List(args) => list(context, args).await,
            Self::Count(args) => count(context, args).await,
            Self::Describe(args) => describe(context, args).await,
            Self::Rename(args) => rename(context, args).await,
            Self::Load(args) => load(context, args).await,
            Self::History(args) => history(context, args).await,
            Self::Rollback(args) => rollback(context, args).await,
            Self::Watch(args) => watch(context, args).await,
            Self::Txn(args) => txn(context, args).await,
            Self::Compact { revision } => compact(context, revision).await,
            Self::Retention(args) => retention(context, args).await,
            Self::Limits(args) => limits(context, args).await,
            Self::Import(args) => import(context, *args).await,
        }
    }
}

async fn get(context: &Context, key: String, revision: u64, stale: bool) -> Result<(), Error> {
    let request = RangeRequest { key: key.clone().into(), revision, stale, ..Default::default() };
    let answer = context.client.kv().range(request).await?;
    let show = &context.show;
    if show.format == OutputFormat::Table {
        let Some(found) = answer.kvs.first() else { return Err(Error::KeyNotFound(key)) };
        show.bytes(&found.value)?;
        // On a terminal, end the line after the value; a pipe gets the exact bytes.
        return if show.terminal && !found.value.ends_with(b"\n") {
            show.bytes(b"\n")
        } else {
            Ok(())
        };
    }
    show.answer(&answer, |_| Shown::Lines(Vec::new()))?;
    if answer.kvs.is_empty() { Err(Error::KeyNotFound(key)) } else { Ok(()) }
}

async fn put(context: &Context, args: PutArgs) -> Result<(), Error> {
    let value = if args.value == "-" {
        let read = Input::from("-").bytes(INPUT_BYTES_MAX);
        read.map_err(|error| Error::failed(format!("standard input: {error}")))?.into()
    } else {
        args.value.into()
    };
    let request = PutRequest {
        key: args.key.into(),
        value,
        session_id: args.session_id,
        prev_kv: args.prev,
        require_lock: args.fence.lock()?,
        ..Default::default()
    };
    let answer = match args.ttl {
        Some(ttl) => context.client.kv().put_with_ttl(request, ttl).await?,
        None => context.client.kv().put(request).await?,
    };
    context.show.answer(&answer, |answer| {
        let replaced = answer.prev_kv.iter().map(|kv| format!("replaced {}", text(&kv.value)));
        let lines = std::iter::once(format!("revision {}", answer.revision)).chain(replaced);
        Shown::Lines(lines.collect())
    })
}

async fn delete(context: &Context, args: DeleteArgs) -> Result<(), Error> {
    let (name, is_prefix) = args.keys.split()?;
    // An empty shell variable must not delete everything.
    if is_prefix && name.is_empty() && !args.all {
        let what = "an empty prefix deletes every key; add --all to confirm";
        return Err(Error::Usage(what.to_owned()));
    }
    if args.all && !name.is_empty() {
        let what = format!(
            "--all deletes every key and goes with --prefix \"\", but the prefix is {name:?}"
        );
        return Err(Error::Usage(what));
    }
    let (key, range_end) = bounds(name.clone(), is_prefix);
    let request = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: args.prev,
        require_lock: args.fence.lock()?,
        request_id: String::new(),
    };
    if args.in_batches {
        if request.prev_kv {
            let print = |batch: &DeleteRangeResponse| {
                context.show.message(batch, deleted).or_else(Error::unless_closed)
            };
            return delete_in_batches(&context.client.kv(), request, print).await.map(drop);
        }
        let total = delete_in_batches(&context.client.kv(), request, |_| Ok(())).await?;
        return context.show.answer(&total, deleted);
    }
    match context.client.kv().delete_range(request).await {
        Ok(answer) => {
            context.show.answer(&answer, deleted)?;
            if answer.deleted == 0
                && !is_prefix
                && let Ok(RangeResponse { count: found @ 1.., .. }) =
                    keys_with_prefix(&context.client.kv(), &name, true).await
            {
                say(&format!(
                    "hint: {name:?} is the prefix of {found} keys; --prefix deletes them"
                ));
            }
            Ok(())
        }
        Err(error) if is_prefix && error.reason() == Some(Reason::TooLarge) => {
            let hint = "nothing was deleted; --in-batches deletes any number, but not atomically";
            Err(Error::Call(error).hinting(hint))
        }
        Err(error) => Err(error.into()),
    }
}

fn deleted(answer: &DeleteRangeResponse) -> Shown {
    let printed =
        format!("deleted {}, revision {}", counted(answer.deleted, "key"), answer.revision);
    let gone = answer.prev_kvs.iter().map(|kv| format!("{} = {}", text(&kv.key), text(&kv.value)));
    Shown::Lines(std::iter::once(printed).chain(gone).collect())
}

async fn list(context: &Context, args: ListArgs) -> Result<(), Error> {
    let (key, range_end) = bounds(args.prefix.text(), true);
    let mut request = RangeRequest {
        key,
        range_end,
        revision: args.revision,
        stale: args.stale,
        keys_only: args.keys_only,
        ..Default::default()
    };
    let mut all: Option<RangeResponse> = None;
    loop {
        let listed = all.as_ref().map_or(0, count_of);
        request.limit =
            if args.limit == 0 { PAGE_KEYS } else { PAGE_KEYS.min(args.limit - listed) };
        let page = context.client.kv().range(request.clone()).await?;
        let done = !page.more;
        request.key = page.next_key.clone();
        let merged = match all.take() {
            None => {
                // The response has the newest revision even if an earlier one was requested. All
                // pages must be read at the same revision to be consistent.
                if request.revision == 0 {
                    request.revision = page.revision;
                }
                page
            }
            Some(mut first) => {
                first.kvs.extend(page.kvs);
                let count = count_of(&first);
                RangeResponse { count, more: page.more, next_key: page.next_key, ..first }
            }
        };
        let full = args.limit > 0 && count_of(&merged) >= args.limit;
        all = Some(merged);
        if done || full {
            break;
        }
    }
    let all = all.expect("at least one page was read");
    let show = &context.show;
    match (show.format, args.keys_only) {
        (OutputFormat::Jsonl, false) => {
            all.kvs.iter().try_for_each(|kv| show.line(&plain::text(kv, false)?))
        }
        (OutputFormat::Jsonl, true) => {
            all.kvs.iter().try_for_each(|kv| show.json(&without_values(kv)?))
        }
        (OutputFormat::Json, true) => show.json(&without_values(&all)?),
        _ => show.answer(&all, |all| keys_table(&all.kvs, args.keys_only).into()),
    }
}

/// The plain JSON of a key or a list whose values were not read, and must not look empty.
fn without_values<M: prost::Name + Default>(message: &M) -> Result<serde_json::Value, Error> {
    // Within a string, these quotes would be escaped.
    let json = plain::text(message, false)?.replace(r#""value":"","#, "");
    Ok(serde_json::from_str(&json).expect("only a field was removed"))
}

fn count_of(page: &RangeResponse) -> u64 {
    u64::try_from(page.kvs.len()).unwrap_or(u64::MAX)
}

fn keys_table(kvs: &[KeyValue], keys_only: bool) -> Table {
    let mut table = Table::new(&["KEY", "VERSION", "CREATED", "MODIFIED", "SESSION", "VALUE"]);
    for kv in kvs {
        let value = if keys_only { "-".to_owned() } else { text(&kv.value) };
        table.row([
            text(&kv.key).into(),
            kv.version.into(),
            kv.create_revision.into(),
            kv.mod_revision.into(),
            id(kv.session_id).into(),
            value.into(),
        ]);
    }
    table
}

async fn watch(context: &Context, args: WatchArgs) -> Result<(), Error> {
    let (name, is_prefix) = args.keys.split()?;
    let (key, range_end) = bounds(name, is_prefix);
    let request = WatchRequest { key, range_end, start_revision: args.from, prev_kv: args.prev };
    let mut watch = context.client.kv().watch(request).await?;
    let mut markers = Markers::default();
    while let Some(response) = watch.next().await? {
        let place = format!("revision {}", response.revision);
        context.show.message(&response, changes)?;
        markers.annotate(watch.breaks(), response.caught_up, response.fell_behind, &place);
    }
    Ok(())
}

fn changes(response: &WatchResponse) -> Shown {
    Shown::Lines(response.events.iter().map(change).collect())
}

fn change(event: &KvEvent) -> String {
    let kv = event.kv.clone().unwrap_or_default();
    let revision = kv.mod_revision;
    let key = text(&kv.key);
    let before = event.prev_kv.as_ref().map(|kv| format!("  (was {})", text(&kv.value)));
    let before = before.unwrap_or_default();
    match event.kind() {
        Kind::Delete => format!("{revision}  DELETE  {key}{before}"),
        _ => format!("{revision}  PUT     {key} = {}{before}", text(&kv.value)),
    }
}

async fn txn(context: &Context, args: TxnArgs) -> Result<(), Error> {
    let text = args.file.text(INPUT_BYTES_MAX);
    let text = text.map_err(|error| Error::failed(format!("{}: {error}", args.file)))?;
    let request: TxnRequest =
        if args.format == "json" { plain::parse(&text)? } else { json::parse(&text)? };
    let answer = context.client.kv().txn(request).await?;
    context.show.answer(&answer, |answer| {
        let branch = if answer.succeeded { "success" } else { "failure" };
        let printed = format!("ran {branch}, revision {}", answer.revision);
        let rest = answer.responses.iter().flat_map(operation);
        Shown::Lines(std::iter::once(printed).chain(rest).collect())
    })
}

fn operation(answer: &ResponseOp) -> Vec<String> {
    match &answer.response {
        Some(Response::Range(range)) => {
            range.kvs.iter().map(|kv| format!("{} = {}", text(&kv.key), text(&kv.value))).collect()
        }
        Some(Response::Put(put)) => vec![format!("put, revision {}", put.revision)],
        Some(Response::DeleteRange(delete)) => vec![format!("deleted {}", delete.deleted)],
        Some(Response::Txn(nested)) => {
            let branch = if nested.succeeded { "success" } else { "failure" };
            let rest = nested.responses.iter().flat_map(operation).map(|line| format!("  {line}"));
            std::iter::once(format!("ran {branch}")).chain(rest).collect()
        }
        None => Vec::new(),
    }
}

async fn compact(context: &Context, revision: u64) -> Result<(), Error> {
    let request = CompactRequest { revision, ..Default::default() };
    let answer = context.client.kv().compact(request).await?;
    context.show.answer(&answer, |answer| {
        let current = answer.revision;
        format!("compacted up to revision {revision}; the current revision is {current}").into()
    })
}

/// The key range: one key, or all keys with a prefix.
fn bounds(key: String, prefix: bool) -> (Bytes, Bytes) {
    if prefix { KeyRange::prefix(key.as_bytes()).into_wire() } else { (key.into(), Bytes::new()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_spans_the_keys_that_start_with_it() {
        assert_eq!(bounds("a".to_owned(), false), ("a".into(), Bytes::new()));
        assert_eq!(bounds("a/".to_owned(), true), ("a/".into(), "a0".into()));
        let all = Bytes::from_static(&[0]);
        assert_eq!(bounds(String::new(), true), (all.clone(), all));
    }

    #[test]
    fn a_change_is_one_line() {
        let kv = KeyValue {
            key: "a".into(),
            value: "1\n".into(),
            mod_revision: 7,
            ..Default::default()
        };
        let put = KvEvent { kind: Kind::Put.into(), kv: Some(kv.clone()), prev_kv: None };
        assert_eq!(change(&put), "7  PUT     a = 1\\n");
        let delete = KvEvent { kind: Kind::Delete.into(), kv: Some(kv.clone()), prev_kv: Some(kv) };
        assert_eq!(change(&delete), "7  DELETE  a  (was 1\\n)");
    }
}
