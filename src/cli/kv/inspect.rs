//! `quorate kv count` and `describe`: facts about keys, without their values.

use clap::Args;
use serde_json::json;

use crate::cli::{
    Error,
    common::Prefix,
    context::Context,
    output::{duration, fields, id, lease_id, text},
};
use quorate_client::{Kv, Range, Reason};
use quorate_proto::{
    kv::v1::{RangeRequest, RangeResponse},
    session::v1::{DescribeRequest, DescribeResponse},
};

/// Flags of `kv count`.
#[derive(Debug, Args)]
pub struct CountArgs {
    #[command(flatten)]
    prefix: Prefix,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// Flags of `kv describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The key
    key: String,
    /// Read the local state of the node that answers, which may be stale and has no remaining time
    #[arg(long)]
    stale: bool,
}

pub(super) async fn count(context: &Context, args: CountArgs) -> Result<(), Error> {
    let answer = keys_with_prefix(&context.client.kv(), &args.prefix.text(), args.stale).await?;
    context.show.answer(&answer, |answer| answer.count.to_string().into())
}

/// Counts any number of keys at one revision.
pub(super) async fn keys_with_prefix(
    kv: &Kv,
    prefix: &str,
    stale: bool,
) -> Result<RangeResponse, quorate_client::Error> {
    let request = RangeRequest { count_only: true, stale, ..Range::prefix(prefix).into() };
    let mut all = kv.range(request.clone()).await?;
    while all.more {
        let rest = RangeRequest { key: all.next_key, revision: all.revision, ..request.clone() };
        let page = kv.range(rest).await?;
        all = RangeResponse { count: all.count + page.count, revision: all.revision, ..page };
    }
    Ok(all)
}

pub(super) async fn describe(context: &Context, args: DescribeArgs) -> Result<(), Error> {
    let DescribeArgs { key, stale } = args;
    let request = RangeRequest { stale, ..Range::key(key.clone()).into() };
    let Some(kv) = context.client.kv().range(request).await?.kvs.pop() else {
        return Err(Error::KeyNotFound(key));
    };
    let DescribeResponse { session, time_left, .. } =
        binding(context, kv.session_id, stale).await?;
    let is_hidden = kv.session_id != 0 && session.is_none();
    let span = |span: Option<&prost_types::Duration>| {
        if is_hidden {
            "unknown (its session is another user's, or has just ended)".to_owned()
        } else {
            duration(span)
        }
    };
    let ttl = session.and_then(|session| session.ttl);
    let lease = (kv.lease_id != 0).then(|| lease_id(kv.lease_id));
    if context.show.is_json() {
        let facts = json!({
            "key": key,
            "bytes": kv.value.len(),
            "version": kv.version,
            "createRevision": kv.create_revision,
            "modRevision": kv.mod_revision,
            "sessionId": kv.session_id,
            "leaseId": lease,
            "expires": kv.session_id != 0,
            "ttl": ttl.map(|span| span.to_string()),
            "timeLeft": time_left.map(|span| span.to_string()),
        });
        return context.show.json(&facts);
    }
    context.show.built(|| {
        fields([
            ("key", text(&kv.key)),
            ("bytes", kv.value.len().to_string()),
            ("version", kv.version.to_string()),
            ("created", kv.create_revision.to_string()),
            ("modified", kv.mod_revision.to_string()),
            ("session", id(kv.session_id)),
            ("lease", lease.unwrap_or_default()),
            ("ttl", span(ttl.as_ref())),
            ("time left", span(time_left.as_ref())),
        ])
    })
}

/// The session of a key. It is empty if there is none, it has just ended, or is another user's.
async fn binding(
    context: &Context,
    session_id: u64,
    stale: bool,
) -> Result<DescribeResponse, Error> {
    if session_id == 0 {
        return Ok(DescribeResponse::default());
    }
    let request = DescribeRequest { session_id, stale, lease_id: 0, with_time_left: !stale };
    match context.client.sessions().describe(request).await {
        Err(error) if error.reason() == Some(Reason::SessionNotFound) => {
            Ok(DescribeResponse::default())
        }
        found => Ok(found?),
    }
}
