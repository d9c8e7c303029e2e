//! The second and third pass over etcd: writes the keys of a plan, and compares them with etcd's.

use std::vec;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::cli::{
    Error,
    kv::import::{
        plan::{Plan, key_name},
        source::{CALLS_MAX, Source},
    },
    output::Progress,
};
use quorate_client::{Kv, Put, Range};
use quorate_etcd_proto::mvccpb;
use quorate_proto::kv::v1::{KeyValue, RangeRequest, TxnRequest};

/// The most puts of a transaction.
const TXN_PUTS_MAX: usize = 128;

/// A transaction takes no further put once it has this many bytes.
const TXN_BYTES: usize = 512 << 10;

/// After how many keys the progress of a put stream is updated.
const PROGRESS_KEYS: u64 = 1_000;

/// Creates the keys that have a lease, each in a revision of its own and in etcd's order of creation.
/// That order decides who holds one of etcd's locks or elections, and who is next. The keys are
/// empty until `write` fills them, so no value need be sorted.
pub(super) async fn create_in_order(kv: &Kv, plan: &Plan) -> Result<(), Error> {
    if plan.leased.is_empty() {
        return Ok(());
    }
    let puts = kv.put_stream();
    let mut progress = Progress::every(PROGRESS_KEYS);
    for (_, key) in &plan.leased {
        let sent = puts.send(key.clone(), Bytes::new()).await?;
        progress.bar("ordering", sent, plan.leased.len() as u64);
    }
    puts.finish().await?;
    Ok(())
}

/// Writes all keys with their values and leases.
pub(super) async fn write(kv: &Kv, source: &Source, plan: &Plan) -> Result<(), Error> {
    let mut pages = source.pages(plan.revision);
    let mut progress = Progress::every(1);
    let mut done = 0;
    while let Some(mut page) = pages.next().await? {
        page.retain(|key| plan.includes(key));
        done += page.len() as u64;
        stream::iter(transactions(page))
            .map(|txn| kv.txn(txn))
            .buffer_unordered(CALLS_MAX)
            .try_for_each(|_| async { Ok(()) })
            .await?;
        progress.bar("copying", done, plan.keys);
    }
    Ok(())
}

fn transactions(page: Vec<mvccpb::KeyValue>) -> Vec<TxnRequest> {
    let mut all: Vec<TxnRequest> = Vec::new();
    let mut bytes = 0;
    for kv in page {
        if bytes >= TXN_BYTES || all.last().is_none_or(|txn| txn.success.len() == TXN_PUTS_MAX) {
            all.push(TxnRequest::default());
            bytes = 0;
        }
        bytes += kv.key.len() + kv.value.len();
        let txn = all.last_mut().expect("one was pushed");
        txn.success.push(Put::new(kv.key, kv.value).lease(kv.lease).into());
    }
    all
}

/// Fails unless the range has exactly the keys, values and lease ids that etcd had.
pub(super) async fn verify(kv: &Kv, source: &Source, plan: &Plan) -> Result<(), Error> {
    let request = Some(Range::keys(source.range.clone()).into());
    let mut copied = Copied { kv, request, page: Vec::new().into_iter() };
    let mut pages = source.pages(plan.revision);
    let mut progress = Progress::every(1);
    let mut done = 0;
    while let Some(page) = pages.next().await? {
        for expected in page.iter().filter(|key| plan.includes(key)) {
            compare(Some(expected), copied.next().await?.as_ref())?;
            done += 1;
        }
        progress.bar("verifying", done, plan.keys);
    }
    compare(None, copied.next().await?.as_ref())
}

/// Compares the next key of each side; `None` is the end.
fn compare(expected: Option<&mvccpb::KeyValue>, found: Option<&KeyValue>) -> Result<(), Error> {
    let (key, difference) = match (expected, found) {
        (None, None) => return Ok(()),
        (Some(expected), Some(found)) if found.key == expected.key => {
            match (found.value == expected.value, found.lease_id == expected.lease) {
                (true, true) => return Ok(()),
                (true, false) => (&found.key, "has another lease"),
                (false, _) => (&found.key, "has another value"),
            }
        }
        (Some(expected), Some(found)) if found.key < expected.key => (&found.key, "is not etcd's"),
        (None, Some(found)) => (&found.key, "is not etcd's"),
        (Some(expected), _) => (&expected.key, "is missing"),
    };
    let what = format!("the copy differs from etcd: {} {difference}", key_name(key));
    Err(Error::with_hint(what, "no other client may write these keys during the import"))
}

/// The newest keys of a range in this cluster, in ascending order.
struct Copied<'a> {
    kv: &'a Kv,
    /// The request for the next page; `None` after the last.
    request: Option<RangeRequest>,
    page: vec::IntoIter<KeyValue>,
}

impl Copied<'_> {
    async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            if let Some(kv) = self.page.next() {
                return Ok(Some(kv));
            }
            let Some(request) = self.request.take() else { return Ok(None) };
            let page = self.kv.range(request.clone()).await?;
            self.request = page.more.then_some(RangeRequest { key: page.next_key, ..request });
            self.page = page.kvs.into_iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_difference_from_etcd_is_found_and_named() {
        let etcd =
            mvccpb::KeyValue { key: "b".into(), value: "1".into(), lease: 7, ..Default::default() };
        let copy = |key: &'static str, value: &'static str, lease_id| {
            Some(KeyValue { key: key.into(), value: value.into(), lease_id, ..Default::default() })
        };
        compare(Some(&etcd), copy("b", "1", 7).as_ref()).expect("they are equal");
        for (expected, found, difference) in [
            (Some(&etcd), copy("b", "2", 7), "\"b\" has another value"),
            (Some(&etcd), copy("b", "1", 0), "\"b\" has another lease"),
            (Some(&etcd), copy("a", "1", 7), "\"a\" is not etcd's"),
            (Some(&etcd), copy("c", "1", 7), "\"b\" is missing"),
            (Some(&etcd), None, "\"b\" is missing"),
            (None, copy("c", "1", 7), "\"c\" is not etcd's"),
        ] {
            let error = compare(expected, found.as_ref()).expect_err(difference).to_string();
            assert!(error.ends_with(difference), "{error}");
        }
    }
}
