//! The reads of the Data tab that take several calls or responses: a folder of keys, and a search
//! for events.
//!
//! Each returns one page and where the next one begins. Its work does not depend on how many keys
//! or events the cluster has. Both use the viewer's client, so the nodes authorize every call.

use std::time::Duration;

use axum::http::StatusCode;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::{Stream, StreamExt as _};
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use crate::{
    answer::Failure,
    gateway::{parse, print},
};
use quorate_client::{Client, Error};
use quorate_proto::{
    auth::v1::StatusRequest,
    event::v1::{ReadRequest, ReadResponse, RecordedEvent},
    kv::v1::{KeyValue, RangeRequest, RangeResponse},
};
use quorate_types::KeyRange;

/// The most entries of a folder's page, and the most events of a search's.
const PAGE_MAX: usize = 100;

/// A page ends once this many bytes of keys were read, or of events were found.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// How many bytes of each value a folder shows.
const PREVIEW_BYTES: usize = 256;

/// A search that makes progress ends after the first limit; one without any after the second.
const SEARCH_LIMIT: Duration = Duration::from_secs(2);
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// The smallest key.
const FIRST_KEY: &[u8] = &[0];

/// The end of a range that has none.
const NO_END: &[u8] = &[0];

/// Requests the keys with a prefix. Bytes are in base64.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct FolderRequest {
    prefix: String,
    /// The `next` of the page before.
    from: String,
    /// Lists each key, also those with a further `/`.
    flat: bool,
    limit: usize,
    stale: bool,
}

enum Entry {
    Folder(Vec<u8>),
    Key {
        kv: KeyValue,
        /// `None` until the value is read.
        value_size: Option<usize>,
    },
}

/// A page of a folder that is being filled.
struct Page {
    prefix_length: usize,
    flat: bool,
    limit: usize,
    entries: Vec<Entry>,
    read_bytes: usize,
}

/// Where a listing continues after one response.
enum Next {
    Call(Vec<u8>),
    Page(Vec<u8>),
    End,
}

impl Page {
    /// Adds the entries of a response, as far as they fit.
    fn add(&mut self, response: RangeResponse) -> Next {
        // Earlier responses count, so that the first one is used however large it is.
        let is_budget_spent = self.read_bytes >= PAGE_BYTES_MAX;
        self.read_bytes += response.encoded_len();
        let mut folder = None::<KeyRange>;
        for kv in response.kvs {
            if folder.as_ref().is_some_and(|folder| folder.contains(&kv.key)) {
                continue;
            }
            if self.entries.len() == self.limit || is_budget_spent {
                return Next::Page(kv.key.to_vec());
            }
            let slash = kv.key.iter().skip(self.prefix_length).position(|byte| *byte == b'/');
            if let Some(slash) = slash
                && !self.flat
            {
                let name = kv.key[..=self.prefix_length + slash].to_vec();
                folder = Some(KeyRange::prefix(&name));
                self.entries.push(Entry::Folder(name));
            } else {
                self.entries.push(Entry::Key { kv, value_size: None });
            }
        }
        if !response.more {
            return Next::End;
        }
        match folder {
            Some(folder) if folder.contains(&response.next_key) => {
                folder.end.map_or(Next::End, |end| Next::Call(end.to_vec()))
            }
            _ => Next::Call(response.next_key.to_vec()),
        }
    }
}

impl FolderRequest {
    /// Returns `{entries, next, revision}`. All keys that are equal up to a `/` after the prefix are one
    /// entry, and the next call begins behind them. So a page takes at most two calls for each entry.
    pub(crate) async fn read(self, client: &Client) -> Result<Value, Failure> {
        let bytes = |text: &str| BASE64_STANDARD.decode(text).map_err(Failure::invalid);
        let prefix = bytes(&self.prefix)?;
        let range = KeyRange::prefix(&prefix);
        let mut page = Page {
            prefix_length: prefix.len(),
            flat: self.flat,
            limit: page_size(self.limit),
            entries: Vec::new(),
            read_bytes: 0,
        };
        let mut next = Next::Call(prefix.clone().max(bytes(&self.from)?).max(FIRST_KEY.to_vec()));
        let mut revision = 0;
        while let Next::Call(from) = &next
            && range.contains(from)
        {
            let request = RangeRequest {
                key: from.clone().into(),
                range_end: range.end.clone().unwrap_or_else(|| NO_END.into()),
                limit: (page.limit + 1 - page.entries.len()) as u64,
                stale: self.stale,
                keys_only: true,
                ..Default::default()
            };
            let response = match client.kv().range(request).await {
                Err(denial) if denial.code() == Code::PermissionDenied && prefix.is_empty() => {
                    return own_folder(client, denial).await;
                }
                response => response?,
            };
            revision = response.revision;
            next = page.add(response);
        }
        self.read_values(client, &mut page.entries).await?;
        let entries = Vec::from_iter(page.entries.iter().map(Entry::to_json));
        let next = match next {
            Next::Page(key) => Some(BASE64_STANDARD.encode(key)),
            Next::Call(_) | Next::End => None,
        };
        Ok(json!({ "entries": entries, "next": next, "revision": revision.to_string() }))
    }

    /// Reads each run of keys between two folders with one call. After large values, the other keys
    /// stay without theirs.
    async fn read_values(&self, client: &Client, entries: &mut [Entry]) -> Result<(), Failure> {
        let mut read_bytes = 0;
        for run in entries.split_mut(|entry| matches!(entry, Entry::Folder(_))) {
            let (Some(Entry::Key { kv: first, .. }), Some(Entry::Key { kv: last, .. })) =
                (run.first(), run.last())
            else {
                continue;
            };
            let request = RangeRequest {
                key: first.key.clone(),
                range_end: [&last.key[..], &[0]].concat().into(),
                limit: run.len() as u64,
                stale: self.stale,
                ..Default::default()
            };
            let response = client.kv().range(request).await?;
            for entry in run {
                if let Entry::Key { kv, value_size } = entry
                    && let Some(found) = response.kvs.iter().find(|found| found.key == kv.key)
                {
                    *kv = found.clone();
                    *value_size = Some(found.value.len());
                }
            }
            read_bytes += response.encoded_len();
            if read_bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }
}

/// A tenant may not read all keys. Its top folder has only its namespace.
async fn own_folder(client: &Client, denial: Error) -> Result<Value, Failure> {
    let namespace = client.auth().status(StatusRequest { stale: true }).await?.namespace;
    if namespace.is_empty() {
        return Err(denial.into());
    }
    Ok(json!({ "entries": [Entry::Folder(format!("{namespace}/").into_bytes()).to_json()] }))
}

impl Entry {
    fn to_json(&self) -> Value {
        let (kv, size) = match self {
            Self::Folder(name) => {
                return json!({ "key": BASE64_STANDARD.encode(name), "folder": true });
            }
            Self::Key { kv, value_size } => (kv, value_size),
        };
        let mut end = kv.value.len().min(PREVIEW_BYTES);
        // Half a character would make a text look binary.
        while end > PREVIEW_BYTES - 3 && kv.value.get(end).is_some_and(is_utf8_continuation) {
            end -= 1;
        }
        json!({
            "key": BASE64_STANDARD.encode(&kv.key),
            "value": BASE64_STANDARD.encode(&kv.value[..end]),
            "size": size,
            "version": kv.version.to_string(),
            "modRevision": kv.mod_revision.to_string(),
        })
    }
}

fn is_utf8_continuation(byte: &u8) -> bool {
    byte >> 6 == 0b10
}

fn page_size(limit: usize) -> usize {
    if limit == 0 { PAGE_MAX } else { limit.min(PAGE_MAX) }
}

/// A search for one page of events. A *place* is a version, or a position among all streams.
struct Search {
    request: ReadRequest,
    limit: usize,
    /// Backwards, the search ends before this place.
    after: u64,
}

/// Takes a `ReadRequest` with the further field `after`. Returns `{events, next}`, where `next` is
/// the `from` of the next page, and absent at the end.
pub(crate) async fn search(client: &Client, mut body: Value) -> Result<Vec<u8>, Failure> {
    let after = body.as_object_mut().and_then(|fields| fields.remove("after"));
    let after = after.map_or(Some(0), |after| after.as_str()?.parse().ok());
    let after = after.ok_or_else(|| Failure::invalid("`after` must be a number in a string"))?;
    let mut request = ReadRequest { report_progress: true, ..parse(body)? };
    let limit = page_size(usize::try_from(request.limit).unwrap_or(PAGE_MAX));
    // A node that ignores the key would count other events.
    request.limit = if request.key.is_some() { 0 } else { limit as u64 + 1 };
    let responses = client.without_restore_check().events().read(request.clone());
    let (events, next) = Search { request, limit, after }.run(responses).await?;
    let page = print(&ReadResponse { events, through: None })?;
    let mut page: Value = serde_json::from_slice(&page).map_err(Failure::internal)?;
    if let Some(next) = next {
        page["next"] = next.to_string().into();
    }
    Ok(page.to_string().into_bytes())
}

impl Search {
    async fn run(
        &self,
        mut responses: impl Stream<Item = Result<ReadResponse, Error>> + Unpin,
    ) -> Result<(Vec<RecordedEvent>, Option<u64>), Failure> {
        let ReadRequest { stream, key, backwards, .. } = &self.request;
        let place =
            |event: &RecordedEvent| if stream.is_empty() { event.position } else { event.version };
        let start = Instant::now();
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        loop {
            let deadline = start + if next.is_some() { SEARCH_LIMIT } else { SILENCE_LIMIT };
            let response = match timeout_at(deadline, responses.next()).await {
                Ok(Some(response)) => response?,
                Ok(None) => return Ok((found, None)),
                Err(_) if next.is_some() => return Ok((found, next)),
                Err(_) => {
                    let why = format!("no node answered within {SILENCE_LIMIT:?}");
                    return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, why));
                }
            };
            let through = response.through.or_else(|| response.events.last().map(place));
            for event in response.events {
                if *backwards && place(&event) <= self.after {
                    return Ok((found, None));
                } else if key.is_some() && event.key != *key {
                    continue;
                } else if found.len() == self.limit || bytes >= PAGE_BYTES_MAX {
                    return Ok((found, Some(place(&event))));
                }
                bytes += event.encoded_len();
                found.push(event);
            }
            next = match through {
                Some(through) if !backwards => Some(through.saturating_add(1)),
                Some(through) if through.saturating_sub(1) <= self.after => {
                    return Ok((found, None));
                }
                Some(through) => Some(through - 1),
                None => next,
            };
            // A stream that is always ready never times out.
            if next.is_some() && start.elapsed() >= SEARCH_LIMIT {
                return Ok((found, next));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    /// Searches backwards for the key `a`, which the even versions have.
    async fn find(after: u64, responses: Vec<ReadResponse>, ends: bool) -> (Vec<u64>, Option<u64>) {
        let request = ReadRequest {
            stream: "s".into(),
            key: Some("a".into()),
            backwards: true,
            ..Default::default()
        };
        let rest = stream::pending().take(usize::from(!ends));
        let responses = stream::iter(responses).chain(rest).map(Ok);
        let (events, next) = Search { request, limit: 2, after }.run(responses).await.unwrap();
        (events.iter().map(|event| event.version).collect(), next)
    }

    fn response(versions: &[u64], through: Option<u64>) -> ReadResponse {
        let event = |&version: &u64| RecordedEvent {
            version,
            key: Some(if version % 2 == 0 { "a" } else { "b" }.into()),
            ..Default::default()
        };
        ReadResponse { events: versions.iter().map(event).collect(), through }
    }

    #[tokio::test(start_paused = true)]
    async fn a_search_finds_only_its_key_even_if_the_node_ignores_that() {
        let all = || vec![response(&[9, 8, 7], None), response(&[6, 5, 4, 3], None)];
        assert_eq!(find(0, all(), true).await, (vec![8, 6], Some(4)));
        assert_eq!(find(6, all(), true).await, (vec![8], None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_search_ends_and_names_where_it_continues() {
        let some = || vec![response(&[900], Some(800)), response(&[], Some(500))];
        assert_eq!(find(0, some(), false).await, (vec![900], Some(499)));
        assert_eq!(find(0, some(), true).await, (vec![900], None));
        assert_eq!(find(499, some(), false).await, (vec![900], None));
        assert_eq!(find(0, vec![response(&[9, 7], None)], false).await, (vec![], Some(6)));
    }
}
