//! `flagd.sync.v1.FlagSyncService` as a watch of one document.
//!
//! A watch starts at a state that a quorum has confirmed, so a provider that changes nodes never gets
//! an older version. A missing or deleted document ends the call with NOT_FOUND, never with empty
//! definitions: providers then keep their flags and call again.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::{Request, Response, Status};

use crate::{
    pb::{self, flag_sync_service_server::FlagSyncService},
    texts::Texts,
};
use quorate_api::{Api, Call, Refusal, Updates};
use quorate_listener::{Responses, parts, streamed};
use quorate_proto::{
    command::v1::Reason,
    config::v1::{WatchRequest, WatchResponse},
    refusal,
};

/// Implements the service.
#[derive(Debug)]
pub(crate) struct Translator {
    api: Arc<Api>,
    texts: Arc<Texts>,
}

impl Translator {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        Self { api, texts: Arc::default() }
    }

    async fn open(&self, name: String, call: Call) -> Result<Versions, Refusal> {
        let request = WatchRequest { name: name.clone(), prefix: false };
        let updates = self.api.watch(request, call).await?;
        Ok(Versions { name, updates, texts: Arc::clone(&self.texts), exists: false })
    }
}

#[tonic::async_trait]
impl FlagSyncService for Translator {
    type SyncFlagsStream = Responses<pb::SyncFlagsResponse>;

    async fn sync_flags(
        &self,
        request: Request<pb::SyncFlagsRequest>,
    ) -> Result<Response<Self::SyncFlagsStream>, Status> {
        let name = document(request.metadata().as_ref(), &request.get_ref().selector);
        let versions = self.open(name, parts(request).0).await?;
        let responses = stream::try_unfold(versions, |mut versions| async move {
            let response = pb::SyncFlagsResponse { flag_configuration: versions.next().await? };
            Ok::<_, Refusal>(Some((response, versions)))
        });
        Ok(streamed(responses.map_err(Status::from)))
    }

    async fn fetch_all_flags(
        &self,
        request: Request<pb::FetchAllFlagsRequest>,
    ) -> Result<Response<pb::FetchAllFlagsResponse>, Status> {
        let name = document(request.metadata().as_ref(), &request.get_ref().selector);
        let mut versions = self.open(name, parts(request).0).await?;
        Ok(Response::new(pb::FetchAllFlagsResponse { flag_configuration: versions.next().await? }))
    }

    async fn get_metadata(
        &self,
        _: Request<pb::GetMetadataRequest>,
    ) -> Result<Response<pb::GetMetadataResponse>, Status> {
        Ok(Response::new(pb::GetMetadataResponse { metadata: Some(pb::Attributes {}) }))
    }
}

/// The name of the document that a call selects. As in flagd, the header wins over the field.
fn document(headers: &http::HeaderMap, field: &str) -> String {
    let header = headers.get("flagd-selector").filter(|header| !header.is_empty());
    let selector = header.map_or(field.into(), |value| String::from_utf8_lossy(value.as_bytes()));
    // Providers that were set up for flagd name a flag set in this form.
    let selector = selector.strip_prefix("flagSetId=").unwrap_or(&selector);
    match selector.rsplit_once('/') {
        Some((prefix, name)) => format!("{prefix}/flags/{name}"),
        None if selector.is_empty() => "flags/default".to_owned(),
        None => format!("flags/{selector}"),
    }
}

/// The versions of a document, from the current one on.
struct Versions {
    name: String,
    updates: Updates<WatchResponse>,
    texts: Arc<Texts>,
    exists: bool,
}

impl Versions {
    /// Waits for the next version, and returns its JSON. A slow reader skips some versions.
    async fn next(&mut self) -> Result<String, Refusal> {
        // Providers call again only after an error, so the stream never ends with OK.
        let ended = || refusal(Reason::Internal, "the watch of the flags has ended");
        loop {
            let mut response = self.updates.next().await.ok_or_else(ended)??;
            match response.events.pop() {
                Some(event) if !event.deleted => {
                    self.exists = true;
                    return self.texts.json(event.document.unwrap_or_default()).await;
                }
                None if self.exists || !response.caught_up => {}
                _ => {
                    let name = &self.name;
                    let message = format!("the document {name:?} does not exist; publish it");
                    return Err(refusal(Reason::ConfigNotFound, message).with("name", name));
                }
            }
        }
    }
}
