//! Sagas for the page. They have no service in the nodes, so these methods call the library.
//!
//! Each uses the viewer's client. A list examines a bounded number of keys, and no payload is
//! returned.

use axum::http::StatusCode;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::answer::Failure;
use quorate_client::Client;
use quorate_saga::{Cancelled, Description, Error, Listed, Queue, Saga, Sagas};

/// The most sagas on a page.
const PAGE_SAGAS: u64 = 25;

/// The most reads of 1,000 keys for one page of stuck sagas.
const SEARCH_READS_MAX: usize = 10;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Request {
    queue: String,
    id: String,
    state: Selection,
    page_token: Option<String>,
    reason: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Selection {
    #[default]
    Open,
    Stuck,
    Ended,
}

fn parse(client: &Client, body: Value) -> Result<(Sagas, Request), Failure> {
    let request: Request = serde_json::from_value(body).map_err(Failure::invalid)?;
    let queue = Queue::new(&request.queue).map_err(Failure::invalid)?;
    Ok((Sagas::new(client, queue), request))
}

pub(crate) async fn queues(client: &Client) -> Result<Vec<u8>, Failure> {
    let queues = Sagas::queues(client).await?;
    Ok(print(&json!({ "queues": Vec::from_iter(queues.iter().map(Queue::name)) })))
}

pub(crate) async fn list(client: &Client, body: Value) -> Result<Vec<u8>, Failure> {
    let (sagas, request) = parse(client, body)?;
    let token = request.page_token;
    let invalid = || Failure::invalid("`pageToken` is not that of an earlier page");
    let key =
        || token.as_ref().map(|text| STANDARD.decode(text).map_err(|_| invalid())).transpose();
    let (open, next) = match request.state {
        Selection::Open => {
            let page = sagas.list_at_most(key()?.map(Into::into), PAGE_SAGAS).await?;
            (page.sagas, page.next.map(Vec::from))
        }
        Selection::Stuck => stuck(&sagas, &request.queue, key()?).await?,
        Selection::Ended => {
            let position = token.as_ref().map(|text| text.parse().map_err(|_| invalid()));
            return ended(&sagas, position.transpose()?).await;
        }
    };
    let rows = open.into_iter().map(|Listed { id, saga }| match saga {
        Ok(saga) => json!({ "id": id, "state": saga.state.as_str(), "due": due(&saga) }),
        Err(why) => json!({ "id": id, "state": "malformed", "error": why.to_string() }),
    });
    let next = next.map(|key| STANDARD.encode(key));
    Ok(print(&json!({ "sagas": Vec::from_iter(rows), "nextPageToken": next })))
}

/// A page of the stuck sagas, and the key at which the search continues.
async fn stuck(
    sagas: &Sagas,
    queue: &str,
    mut from: Option<Vec<u8>>,
) -> Result<(Vec<Listed>, Option<Vec<u8>>), Error> {
    let mut found = Vec::new();
    for _ in 0..SEARCH_READS_MAX {
        let page = sagas.list(from.map(Into::into)).await?;
        for listed in page.sagas.into_iter().filter(Listed::is_stuck) {
            if found.len() as u64 == PAGE_SAGAS {
                return Ok((found, Some(Queue::new(queue)?.key(&listed.id).into_bytes())));
            }
            found.push(listed);
        }
        from = page.next.map(Vec::from);
        if from.is_none() {
            break;
        }
    }
    Ok((found, from))
}

async fn ended(sagas: &Sagas, from: Option<u64>) -> Result<Vec<u8>, Failure> {
    let page = sagas.list_ended(None, from, PAGE_SAGAS).await?;
    let rows = page.sagas.iter().map(|saga| {
        let state = saga.state.as_str();
        let time = saga.time.as_millis();
        json!({ "id": saga.id, "state": state, "error": saga.error, "timeMs": time })
    });
    let next = page.next.map(|position| position.to_string());
    Ok(print(&json!({ "sagas": Vec::from_iter(rows), "nextPageToken": next })))
}

pub(crate) async fn describe(client: &Client, body: Value) -> Result<Vec<u8>, Failure> {
    let (sagas, request) = parse(client, body)?;
    let Description { state, error, open, history, .. } = sagas.describe(&request.id).await?;
    let history = history.iter().map(|entry| {
        let kind = entry.kind.as_str();
        let time = entry.time.as_millis();
        json!({ "type": kind, "step": entry.step, "error": entry.error, "timeMs": time })
    });
    let steps = open.iter().flat_map(|saga| &saga.definition.steps).map(|step| &step.name);
    Ok(print(&json!({
        "state": state.as_str(),
        "error": error,
        "due": open.as_ref().map(due),
        "steps": Vec::from_iter(steps),
        "history": Vec::from_iter(history),
    })))
}

/// The call that an open saga waits for.
fn due(saga: &Saga) -> Value {
    let step = saga.due_step();
    json!({
        "operation": saga.operation.as_str(),
        "step": step.name,
        "number": saga.step + 1,
        "stepCount": saga.definition.steps.len(),
        "url": step.url(saga.operation),
        "failures": saga.failures,
        "error": saga.error,
        "cause": saga.cause,
        "retryMs": saga.retry_ms,
    })
}

pub(crate) async fn retry(client: &Client, body: Value) -> Result<Vec<u8>, Failure> {
    let (sagas, request) = parse(client, body)?;
    sagas.retry(&request.id).await?;
    Ok(print(&json!({})))
}

pub(crate) async fn cancel(client: &Client, author: &str, body: Value) -> Result<Vec<u8>, Failure> {
    let (sagas, request) = parse(client, body)?;
    let cancelled = sagas.cancel(&request.id, &signed(author, &request.reason)).await?;
    Ok(print(&json!({ "already": matches!(cancelled, Cancelled::Already) })))
}

pub(crate) async fn abandon(
    client: &Client,
    author: &str,
    body: Value,
) -> Result<Vec<u8>, Failure> {
    let (sagas, request) = parse(client, body)?;
    sagas.abandon(&request.id, &signed(author, &request.reason)).await?;
    Ok(print(&json!({})))
}

/// The audit log has no writes of keys and events, so the saga's history names the author.
fn signed(author: &str, reason: &str) -> String {
    if reason.is_empty() { format!("by {author}") } else { format!("by {author}: {reason}") }
}

fn print(value: &Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Cluster(error) => error.into(),
            Error::NotFound(_) => Self::new(StatusCode::NOT_FOUND, error),
            _ => Self::invalid(error),
        }
    }
}
