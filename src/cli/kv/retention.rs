//! `quorate kv retention`: how much history of keys is kept. The server validates the limits.

use clap::Args;

use crate::cli::{
    Error,
    common::parse_proto_duration,
    context::Context,
    output::{Shown, Table, duration, id, size},
};
use quorate_proto::kv::v1::{GetRetentionResponse, Retention, retention::Limit};
use quorate_types::parse_bytes;

/// Flags of `kv retention`.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct RetentionArgs {
    /// Discard the older half of the history at this size, from 1MiB; a new cluster has 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    bytes: Option<u64>,
    /// Keep this many revisions
    #[arg(long, value_name = "N")]
    revisions: Option<u64>,
    /// Keep the revisions of this long: 90s, 12h, 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_proto_duration)]
    age: Option<prost_types::Duration>,
    /// Keep all history until a client compacts it, as etcd does by default
    #[arg(long)]
    manual: bool,
}

pub(super) async fn retention(context: &Context, args: RetentionArgs) -> Result<(), Error> {
    let kv = context.client.kv();
    let limit = args
        .revisions
        .map(Limit::Revisions)
        .or(args.age.map(Limit::Age))
        .or(args.bytes.map(Limit::Bytes));
    if limit.is_some() || args.manual {
        kv.set_retention(Retention { limit }).await?;
    }
    context.show.answer(&kv.retention().await?, description)
}

fn description(answer: &GetRetentionResponse) -> Shown {
    let kept = match answer.retention.unwrap_or_default().limit {
        Some(Limit::Revisions(count)) => format!("{count} revisions"),
        Some(Limit::Bytes(bytes)) => size(bytes),
        Some(Limit::Age(age)) => duration(Some(&age)),
        None => "manual".to_owned(),
    };
    let mut table = Table::new(&["RETENTION", "REVISION", "COMPACTED"]);
    table.row([kept.into(), answer.revision.into(), id(answer.compact_revision).into()]);
    table.into()
}
