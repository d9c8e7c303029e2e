//! The key-value store: reads, writes, transactions and watches.

use bytes::Bytes;

use crate::{
    Client, Delete, Error, Put, PutStream, Range, Resuming,
    call::{
        RESPONSE_BYTES_MAX,
        resume::{Disposition, Opened, Resume},
    },
};
use quorate_balance::Picked;
use quorate_proto::kv::v1::{
    CompactRequest, CompactResponse, DeleteRangeRequest, DeleteRangeResponse, GetRetentionRequest,
    GetRetentionResponse, GetWriteLimitsRequest, KeyValue, PutRequest, PutResponse, RangeRequest,
    RangeResponse, Retention, SetRetentionRequest, SetWriteLimitsRequest, SkipRevisionsRequest,
    TxnRequest, TxnResponse, WatchRequest, WatchResponse, WriteLimits,
    kv_service_client::KvServiceClient,
};
use quorate_types::Revision;

/// A watch that resumes at its position when its connection breaks. The changes of a large
/// revision arrive in several responses, of which all but the last have `fragment` set.
pub type KvWatch = Resuming<Watching>;

/// The key-value store of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::Watch;
///
/// let kv = client.kv();
/// let first = kv.set("jobs/1", "compress").await?;
/// kv.set("jobs/2", "send").await?;
/// assert_eq!(kv.list("jobs/").await?.len(), 2);
///
/// // A watch from an earlier revision first delivers all changes since, then new ones.
/// let mut watch = kv.watch(Watch::prefix("jobs/").from(first)).await?;
/// let mut changes = 0;
/// while changes < 2 {
///     changes += watch.next().await?.expect("a watch has no end").events.len();
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Kv {
    pub(super) client: Client,
}

impl Client {
    /// The key-value store.
    #[must_use]
    pub fn kv(&self) -> Kv {
        Kv { client: self.clone() }
    }
}

impl Kv {
    /// Reads one key; linearizable. An absent key is `None`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Kv::range`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        Ok(self.range(Range::key(key)).await?.kvs.into_iter().next())
    }

    /// Reads all keys that start with `prefix`, at one revision and in several requests if
    /// necessary; all keys if it is empty.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Kv::range`].
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        let mut request = RangeRequest::from(Range::prefix(prefix));
        let mut all = Vec::new();
        loop {
            let page = self.range(request.clone()).await?;
            all.extend(page.kvs);
            if !page.more {
                return Ok(all);
            }
            request.key = page.next_key;
            if request.revision == 0 {
                request.revision = page.revision;
            }
        }
    }

    /// Writes one key and returns the revision of the write.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub async fn set(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Revision, Error> {
        Ok(Revision::new(self.put(Put::new(key, value)).await?.revision))
    }

    /// Deletes one key and returns whether it existed.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// As [`Kv::delete_range`].
    pub async fn remove(&self, key: impl Into<Bytes>) -> Result<bool, Error> {
        Ok(self.delete_range(Delete::key(key)).await?.deleted > 0)
    }

    /// Reads a key or a range.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// OUT_OF_RANGE for a revision that was compacted or does not exist yet; DEADLINE_EXCEEDED;
    /// UNAVAILABLE if no node accepted the request in time.
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse, Error> {
        self.client.call::<RangeRequest>(request.into()).await
    }

    /// Writes one key.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if `require_lock` is not held; NOT_FOUND if the session, the lease or a
    /// key to keep does not exist; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if
    /// nothing was proposed.
    pub async fn put(&self, request: impl Into<PutRequest>) -> Result<PutResponse, Error> {
        self.client.call::<PutRequest>(request.into()).await
    }

    /// Opens a stream of puts, for bulk writes. Must be called within a tokio runtime; connects in
    /// the background.
    pub fn put_stream(&self) -> PutStream {
        PutStream::new(self.client.clone(), None)
    }

    /// Like [`Kv::put_stream`], with another maximum number of puts per message. Zero counts as 1,
    /// and more than 10,000 as 10,000.
    pub fn put_stream_of(&self, message_puts: usize) -> PutStream {
        PutStream::new(self.client.clone(), Some(message_puts))
    }

    /// Deletes a key or a range.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub async fn delete_range(
        &self,
        request: impl Into<DeleteRangeRequest>,
    ) -> Result<DeleteRangeResponse, Error> {
        self.client.call::<DeleteRangeRequest>(request.into()).await
    }

    /// Executes a transaction.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// As [`Kv::put`]; INVALID_ARGUMENT for an invalid transaction.
    pub async fn txn(&self, request: impl Into<TxnRequest>) -> Result<TxnResponse, Error> {
        self.client.call::<TxnRequest>(request.into()).await
    }

    /// Discards the history of keys up to a revision, or with `coordination` that of locks, instances
    /// and documents.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// OUT_OF_RANGE for a revision that is already compacted or does not exist yet.
    pub async fn compact(&self, request: CompactRequest) -> Result<CompactResponse, Error> {
        self.client.call(request).await
    }

    /// Returns how much history of keys the cluster keeps, and how much it has.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node could respond.
    pub async fn retention(&self) -> Result<GetRetentionResponse, Error> {
        self.client.call(GetRetentionRequest::default()).await
    }

    /// Sets how much history of keys the cluster keeps. Without a limit, it is kept until
    /// [`Kv::compact`] discards it.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for 0 revisions, or an age outside of 1 s to 10 years.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), Error> {
        let request = SetRetentionRequest { retention: Some(retention), ..Default::default() };
        self.client.call(request).await.map(drop)
    }

    /// How many keys and bytes one deletion, transaction or lease may cover.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node could respond.
    pub async fn write_limits(&self) -> Result<WriteLimits, Error> {
        Ok(self.client.call(GetWriteLimitsRequest::default()).await?.limits.unwrap_or_default())
    }

    /// Changes those limits, and returns them. A field that is 0 keeps its value.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT outside of 1,024 to 2^24 keys, 4 MiB to 4 GiB, or 128 to 2,048 operations. It
    /// needs an administrator.
    pub async fn set_write_limits(&self, limits: WriteLimits) -> Result<WriteLimits, Error> {
        let WriteLimits { keys, bytes, operations } = limits;
        let request = SetWriteLimitsRequest { keys, bytes, operations, ..Default::default() };
        Ok(self.client.call(request).await?.limits.unwrap_or_default())
    }

    /// Raises the revision to this one and discards the history of all keys, unless the store has
    /// reached it already. Returns the store's revision.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for a revision above 2^62.
    pub async fn skip_revisions(&self, to: Revision) -> Result<Revision, Error> {
        let request = SkipRevisionsRequest { revision: to.value(), ..Default::default() };
        Ok(Revision::new(self.client.call(request).await?.revision))
    }

    /// Streams the changes of keys. Without a start revision, it delivers every change that is made
    /// after this returned, however late it is polled for the first time.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Only without a start revision: as [`Kv::range`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), quorate_client::Error> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = cluster.client();
    /// use quorate_client::Watch;
    ///
    /// let mut watch = client.kv().watch(Watch::key("greeting")).await?;
    /// client.kv().set("greeting", "hello").await?;
    /// while watch.next().await?.expect("a watch has no end").events.is_empty() {}
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch(&self, request: impl Into<WatchRequest>) -> Result<KvWatch, Error> {
        let mut request = request.into();
        if request.start_revision == 0 {
            let newest = self.range(Range::key(request.key.clone()).keys_only()).await?;
            request.start_revision = newest.revision + 1;
        }
        Ok(Resuming::new(self.client.clone(), Watching::new(request)))
    }
}

fn stub(node: Picked) -> KvServiceClient<Picked> {
    KvServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// A watch request, and the reader's progress within its start revision.
///
/// A stream resumes at whole revisions. If it broke between two parts of one, the parts that the
/// reader already has arrive again and are skipped; the order of changes in a revision is always
/// the same.
#[derive(Clone, Debug)]
pub struct Watching {
    request: WatchRequest,
    /// How many changes of `start_revision` the reader has.
    delivered: usize,
    /// How many of them this stream repeats.
    repeated: usize,
}

impl Watching {
    /// A watch that has delivered nothing yet.
    pub const fn new(request: WatchRequest) -> Self {
        Self { request, delivered: 0, repeated: 0 }
    }

    /// The request to send.
    pub const fn request(&self) -> &WatchRequest {
        &self.request
    }
}

impl Resume for Watching {
    type Response = WatchResponse;

    async fn open(self, node: Picked) -> Opened<WatchResponse> {
        stub(node).watch(self.request).await
    }

    fn reopened(&mut self) {
        self.repeated = self.delivered;
    }

    fn advance(&mut self, response: &mut WatchResponse) -> Disposition {
        let again = self.repeated.min(response.events.len());
        response.events.drain(..again);
        self.repeated -= again;
        if response.revision > 0 && self.request.start_revision != response.revision + 1 {
            self.request.start_revision = response.revision + 1;
            self.delivered = 0;
            self.repeated = 0;
        }
        if !response.fragment {
            return Disposition::Deliver;
        }
        self.delivered += response.events.len();
        if response.events.is_empty() { Disposition::Skip } else { Disposition::Deliver }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::kv::v1::KvEvent;

    /// A response with changes of revision 7, named by their keys.
    fn response(keys: &[&str], fragment: bool) -> WatchResponse {
        let event = |key: &&str| {
            let kv =
                KeyValue { key: (*key).to_owned().into(), mod_revision: 7, ..Default::default() };
            KvEvent { kv: Some(kv), ..Default::default() }
        };
        let revision = if fragment { 6 } else { 7 };
        WatchResponse {
            events: keys.iter().map(event).collect(),
            revision,
            fragment,
            ..Default::default()
        }
    }

    fn reported(watch: &mut Watching, keys: &[&str], fragment: bool) -> (Disposition, Vec<String>) {
        let mut response = response(keys, fragment);
        let disposition = watch.advance(&mut response);
        let key = |event: KvEvent| event.kv.expect("it has one").key;
        let text = |key: Bytes| String::from_utf8(key.to_vec()).expect("text");
        (disposition, response.events.into_iter().map(key).map(text).collect())
    }

    #[test]
    fn a_watch_that_breaks_within_a_revision_resumes_behind_the_last_change_that_was_delivered() {
        let mut watch = Watching::new(WatchRequest { start_revision: 2, ..Default::default() });
        assert_eq!(reported(&mut watch, &["a", "b"], true).1, ["a", "b"]);
        assert_eq!(reported(&mut watch, &["c"], true).1, ["c"]);
        assert_eq!(watch.request().start_revision, 7, "the revision is asked for again");

        watch.reopened();
        assert_eq!(
            reported(&mut watch, &["a"], true),
            (Disposition::Skip, vec![]),
            "cut in other places"
        );
        assert_eq!(reported(&mut watch, &["b", "c", "d"], true).1, ["d"]);
        watch.reopened();
        assert_eq!(reported(&mut watch, &["a", "b", "c", "d", "e"], false).1, ["e"]);
        assert_eq!(watch.request().start_revision, 8);

        watch.reopened();
        let mut marker = WatchResponse { revision: 9, ..Default::default() };
        assert_eq!(watch.advance(&mut marker), Disposition::Deliver);
        let mut next = response(&["f"], false);
        assert_eq!((watch.advance(&mut next), next.events.len()), (Disposition::Deliver, 1));
    }
}
