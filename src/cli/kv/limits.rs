//! `quorate kv limits`: how much one deletion, transaction or lease may cover.

use clap::Args;

use crate::cli::{
    Error,
    context::Context,
    output::{Table, size},
};
use quorate_proto::kv::v1::WriteLimits;
use quorate_types::parse_bytes;

/// Flags of `kv limits`.
#[derive(Debug, Args)]
pub struct LimitsArgs {
    /// Allow this many keys, from 1024 to 16777216; a new cluster allows 1048576
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1 << 10..=1 << 24))]
    keys: Option<u64>,
    /// Allow this size of keys and of values that are read, from 4MiB to 4GiB; a new cluster allows 256MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    bytes: Option<u64>,
    /// Allow this many operations in each list of a transaction, from 128 to 2048; a new cluster allows 128
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(128..=2_048))]
    operations: Option<u64>,
}

fn parse_size(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text).map_err(|error| error.to_string())?;
    if !(4 << 20..=4 << 30).contains(&bytes) {
        return Err("it must be from 4MiB to 4GiB".to_owned());
    }
    Ok(bytes)
}

pub(super) async fn limits(context: &Context, args: LimitsArgs) -> Result<(), Error> {
    let kv = context.client.kv();
    // In a request, 0 leaves a limit unchanged.
    let [keys, bytes, operations] =
        [args.keys, args.bytes, args.operations].map(Option::unwrap_or_default);
    let limits = match (keys, bytes, operations) {
        (0, 0, 0) => kv.write_limits().await?,
        _ => kv.set_write_limits(WriteLimits { keys, bytes, operations }).await?,
    };
    context.show.answer(&limits, |limits| {
        let mut table = Table::new(&["KEYS", "BYTES", "OPERATIONS"]);
        table.row([limits.keys.into(), size(limits.bytes).into(), limits.operations.into()]);
        table.into()
    })
}
