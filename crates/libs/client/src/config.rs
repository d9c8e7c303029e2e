//! Configuration documents: publishing, history and watching.

use bytes::Bytes;

use crate::{
    Client, Error,
    call::{
        reconcile::{Entry, Reconciling, Watched, is_compacted},
        resume::{Disposition, Opened, Resume, Resuming},
    },
};
use quorate_balance::Picked;
use quorate_proto::config::v1::{
    DeleteRequest, DeleteResponse, Document, DocumentEvent, EffectiveRequest, EffectiveResponse,
    GetRequest, GetResponse, HistoryRequest, HistoryResponse, ListRequest, ListResponse,
    PublishRequest, PublishResponse, RollbackRequest, RollbackResponse, WatchRequest,
    WatchResponse, config_service_client::ConfigServiceClient,
};

/// The changes of documents.
pub type ConfigWatch = Resuming<Reconciling<WatchRequest>>;

/// The configuration documents of a cluster. The crate `quorate-config` turns them into typed values;
/// `docs/guides/config.md` has examples.
#[derive(Clone, Debug)]
pub struct Configs {
    client: Client,
}

impl Client {
    /// Configuration documents.
    #[must_use]
    pub fn configs(&self) -> Configs {
        Configs { client: self.clone() }
    }
}

impl Configs {
    /// Stores the next version of a document, unless it equals the current one.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT with the facts `field` and `path` for a bad content or schema; ABORTED if the
    /// document is not at the expected version; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE
    /// if nothing was proposed.
    pub async fn publish(&self, request: PublishRequest) -> Result<PublishResponse, Error> {
        self.client.call(request).await
    }

    /// Publishes the content of an earlier version again.
    ///
    /// Not cancel-safe, like [`Configs::publish`].
    ///
    /// # Errors
    /// NOT_FOUND if that version is not kept; otherwise as [`Configs::publish`].
    pub async fn rollback(&self, request: RollbackRequest) -> Result<RollbackResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a document with its history and schema.
    ///
    /// Not cancel-safe, like [`Configs::publish`].
    ///
    /// # Errors
    /// NOT_FOUND if there is no such document; otherwise as [`Configs::publish`].
    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteResponse, Error> {
        self.client.call(request).await
    }

    /// Reads one version of a document; a name alone means the newest.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such document or version; otherwise as [`Configs::list`].
    pub async fn get(&self, request: impl Into<GetRequest>) -> Result<GetResponse, Error> {
        self.client.call::<GetRequest>(request.into()).await
    }

    /// Describes the last 100 versions of a document, newest first.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Configs::get`].
    pub async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the documents.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Returns the settings of the node that responds. To choose the node, build a client with one
    /// endpoint.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Configs::list`].
    pub async fn effective(&self) -> Result<EffectiveResponse, Error> {
        self.client.call(EffectiveRequest {}).await
    }

    /// Streams the current documents, then each change. After an interruption, it continues with the
    /// newest version of each document that has changed.
    pub fn watch(&self, request: WatchRequest) -> ConfigWatch {
        Resuming::new(self.client.clone(), Reconciling::new(request))
    }
}

impl Watched for WatchRequest {
    type Event = DocumentEvent;
}

impl Resume for Reconciling<WatchRequest> {
    type Response = WatchResponse;

    async fn open(self, node: Picked) -> Opened<WatchResponse> {
        ConfigServiceClient::new(node).watch(self.request).await
    }

    fn reopened(&mut self) {
        self.begin();
    }

    fn begins_anew(&self, error: &Error) -> bool {
        is_compacted(error)
    }

    fn advance(&mut self, response: &mut WatchResponse) -> Disposition {
        self.reconcile(&mut response.events, response.caught_up, response.revision)
    }
}

impl Entry for DocumentEvent {
    fn name(&self) -> Bytes {
        self.document.as_ref().map(|document| document.name.clone().into()).unwrap_or_default()
    }

    fn identity(&self) -> u64 {
        self.document.as_ref().map_or(0, |document| document.revision)
    }

    fn is_gone(&self) -> bool {
        self.deleted
    }

    fn gone(self, revision: u64) -> Self {
        let name = self.document.unwrap_or_default().name;
        Self { document: Some(Document { name, revision, ..Document::default() }), deleted: true }
    }
}
