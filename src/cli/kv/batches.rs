//! Deletes a range of any size, in several requests.

use bytes::Bytes;

use crate::cli::Error;
use quorate_client::{Kv, Reason};
use quorate_proto::kv::v1::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest};

/// How many keys a request deletes.
const BATCH_KEYS: u64 = 5_000;

/// Deletes a range from its start to its end, and returns the number of keys and the last revision.
/// Keys that are written behind it meanwhile stay.
pub(super) async fn delete_in_batches(
    kv: &Kv,
    mut rest: DeleteRangeRequest,
    on_batch: impl Fn(&DeleteRangeResponse) -> Result<(), Error>,
) -> Result<DeleteRangeResponse, Error> {
    let mut total = DeleteRangeResponse::default();
    let mut limit = BATCH_KEYS;
    loop {
        let (answer, next_key) = match delete_batch(kv, &rest, limit).await {
            Ok(done) => done,
            // The values of --prev are too large, or keys were added since the page was read.
            Err(error) if error.reason() == Some(Reason::TooLarge) && limit > 1 => {
                limit /= 2;
                continue;
            }
            Err(error) => {
                let hint = format!("{} keys were deleted; repeat the command", total.deleted);
                return Err(Error::Call(error).hinting(hint));
            }
        };
        total.deleted += answer.deleted;
        total.revision = answer.revision;
        on_batch(&answer)?;
        match next_key {
            Some(key) => rest.key = key,
            None => return Ok(total),
        }
    }
}

/// Deletes the first `limit` keys of a range. Also returns the next key, if there is one.
async fn delete_batch(
    kv: &Kv,
    range: &DeleteRangeRequest,
    limit: u64,
) -> Result<(DeleteRangeResponse, Option<Bytes>), quorate_client::Error> {
    let key = range.key.clone();
    let range_end = range.range_end.clone();
    let request = RangeRequest { key, range_end, limit, keys_only: true, ..Default::default() };
    let page = kv.range(request).await?;
    let next_key = page.more.then_some(page.next_key);
    let range_end = next_key.clone().unwrap_or_else(|| range.range_end.clone());
    let batch = DeleteRangeRequest { range_end, ..range.clone() };
    Ok((kv.delete_range(batch).await?, next_key))
}
