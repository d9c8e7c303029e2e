//! The forms of requests and responses: JSON bodies, errors, and the slots that bound concurrent
//! work.

use std::{fmt::Display, sync::Arc, time::Duration};

use axum::{
    body::{Bytes, to_bytes},
    extract::{FromRequest, Request},
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

pub(crate) const JSON: &str = "application/json";

/// The maximum size of a request's body, unless its route sets another.
const BODY_BYTES_MAX: usize = 128 << 10;

/// The time limit for receiving a body.
const BODY_LIMIT: Duration = Duration::from_secs(10);

pub(crate) type Answer = Result<Response, Failure>;

/// An error response: its status, and one sentence.
#[derive(Debug, Default)]
pub(crate) struct Failure {
    status: StatusCode,
    why: String,
    /// The reason of the cluster's refusal, such as `COMPACTED`; empty if there is none.
    reason: String,
    needs_token: bool,
    outcome_unknown: bool,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, why: impl Display) -> Self {
        Self { status, why: why.to_string(), ..Self::default() }
    }

    /// The viewer has no valid token. The status is not 401, after which browsers forget the login.
    pub(crate) fn needs_token(why: impl Display) -> Self {
        Self { needs_token: true, ..Self::new(StatusCode::FORBIDDEN, why) }
    }

    pub(crate) fn invalid(why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    pub(crate) fn internal(why: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    }

    /// Sets whether a change may have taken effect nevertheless.
    pub(crate) fn with_unknown_outcome(self, outcome_unknown: bool) -> Self {
        Self { outcome_unknown, ..self }
    }

    pub(crate) fn with_reason(self, reason: &str) -> Self {
        Self { reason: reason.to_owned(), ..self }
    }

    pub(crate) fn to_json(&self) -> String {
        let mut body = serde_json::json!({ "error": self.why });
        if !self.reason.is_empty() {
            body["reason"] = self.reason.as_str().into();
        }
        if self.needs_token {
            body["needs_token"] = true.into();
        }
        if self.outcome_unknown {
            body["outcome_unknown"] = true.into();
        }
        body.to_string()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, [(CONTENT_TYPE, JSON)], self.to_json()).into_response()
    }
}

pub(crate) fn reply(value: &impl Serialize) -> Answer {
    let body = serde_json::to_vec(value).map_err(Failure::internal)?;
    Ok(([(CONTENT_TYPE, JSON)], body).into_response())
}

/// The body of a request, of at most `MAX` bytes.
pub(crate) struct Json<T, const MAX: usize = BODY_BYTES_MAX>(pub(crate) T);

impl<S: Sync, T: DeserializeOwned, const MAX: usize> FromRequest<S> for Json<T, MAX> {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Self, Failure> {
        let Ok(read) = timeout(BODY_LIMIT, to_bytes(request.into_body(), MAX)).await else {
            let why = format!("the body did not arrive within {BODY_LIMIT:?}");
            return Err(Failure::new(StatusCode::REQUEST_TIMEOUT, why));
        };
        let bytes = read.map_err(|_| {
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the body exceeds {MAX} bytes"))
        })?;
        let parsed = serde_json::from_slice(&bytes);
        parsed.map(Self).map_err(|why| Failure::invalid(format!("invalid body: {why}")))
    }
}

/// Limits the concurrent requests of one kind.
#[derive(Debug)]
pub(crate) struct Slots {
    free: Arc<Semaphore>,
    full: String,
}

impl Slots {
    pub(crate) fn new(count: usize, what: &str) -> Self {
        let full = format!("{count} {what} are already in progress; try again later");
        Self { free: Arc::new(Semaphore::new(count)), full }
    }

    pub(crate) fn take(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let slot = Arc::clone(&self.free).try_acquire_owned();
        slot.map_err(|_| Failure::new(StatusCode::TOO_MANY_REQUESTS, &self.full))
    }
}

/// A response that keeps its slot until it is sent, so that unread responses are bounded too.
pub(crate) fn holding(slot: OwnedSemaphorePermit, media_type: &str, body: Vec<u8>) -> Response {
    struct Held {
        body: Vec<u8>,
        _slot: OwnedSemaphorePermit,
    }
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.body
        }
    }
    ([(CONTENT_TYPE, media_type)], Bytes::from_owner(Held { body, _slot: slot })).into_response()
}
