//! `POST /events/STREAM`: CloudEvents in the binary, structured and batch mode of their HTTP binding.
//!
//! The new events of a request are appended together or not at all. The response has no body, because
//! brokers take a body for an event in reply.

use std::sync::Arc;

use bytes::Bytes;
use http::{
    HeaderMap, Request, Response, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_TYPE},
};
use percent_encoding::percent_decode;

use crate::messages::{decoded, invalid, media_type, refused};
use quorate_api::{Api, Call, Memory, Refusal};
use quorate_client::cloudevents::{Attributes, Malformed, from_attributes, from_batch, from_json};
use quorate_proto::{
    command::v1::Reason,
    event::v1::{Event, ExpectedState},
    refusal,
};

const STRUCTURED: &str = "application/cloudevents+json";
const BATCH: &str = "application/cloudevents-batch+json";

/// How many bytes the events of a body are counted as, for each of its bytes.
const PARSED_BYTES_PER_BYTE: usize = 2;

/// Appends the events of a request, except those that the stream has already.
pub(crate) async fn post(
    api: Arc<Api>,
    call: Call,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Refusal> {
    let stream = decoded(request.uri().path().strip_prefix("/events/").unwrap_or_default())?;
    if let Some(reason) = unsupported(request.headers()) {
        let mut response = refused(&invalid(reason));
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Ok(response);
    }
    let bytes = request.body().len();
    let mut held = None;
    let events = if bytes <= Memory::UNCOUNTED_MAX {
        parse(&request)?
    } else {
        Memory::of(&call).hold_request(&mut held, bytes * PARSED_BYTES_PER_BYTE)?;
        let parsed = quorate_runtime::blocking(move || parse(&request)).await;
        parsed.map_err(|error| refusal(Reason::Internal, error.to_string()))??
    };
    let count = events.len();
    let plain = plain_name(&stream);
    // A name that looks mistyped may append to an existing stream, but creates none.
    let expected = if plain == stream { ExpectedState::Unspecified } else { ExpectedState::Exists };
    let appended = api.append_missing(&stream, expected, events, &call).await.map_err(|why| {
        if why.reason() != Reason::WrongExpectedVersion {
            return why;
        }
        let meant = if plain.is_empty() { "STREAM" } else { plain.as_str() };
        let message = format!(
            "stream {stream:?} does not exist, and a POST creates none with a stray slash, dot or \
             space in its name; post to /events/{meant}"
        );
        invalid(message).with("stream", &stream)
    })?;
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert("quorate-appended", appended.into());
    response.headers_mut().insert("quorate-duplicates", (count - appended).into());
    Ok(response)
}

/// A stream's name without what a mistake in a URL adds: empty parts, spaces around a part, and
/// dots at its end. Such a name is valid, but its events would miss the readers of the intended stream.
fn plain_name(stream: &str) -> String {
    let mut parts = Vec::new();
    for part in stream.split('/').map(str::trim) {
        if part == ".." {
            parts.pop();
        }
        parts.extend(Some(part.trim_end_matches('.')).filter(|part| !part.is_empty()));
    }
    parts.join("/")
}

fn unsupported(headers: &HeaderMap) -> Option<String> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Some("the body has a Content-Encoding; send it uncompressed".to_owned());
    }
    let media = media_type(headers);
    (media.starts_with("application/cloudevents") && media != STRUCTURED && media != BATCH)
        .then(|| format!("{media:.100} is not supported; use {STRUCTURED} or {BATCH}"))
}

fn parse(request: &Request<Bytes>) -> Result<Vec<Event>, Refusal> {
    let body = request.body();
    let text = || std::str::from_utf8(body).map_err(|_| invalid("the body is not UTF-8"));
    let events = match &*media_type(request.headers()) {
        STRUCTURED => from_json(text()?).map(|event| vec![event]),
        BATCH => from_batch(text()?),
        _ if !request.headers().keys().any(|name| name.as_str().starts_with("ce-")) => {
            let message = format!(
                "the request has no CloudEvent; send the headers ce-*, or the Content-Type \
                 {STRUCTURED} or {BATCH}"
            );
            return Err(invalid(message).with("attribute", "specversion"));
        }
        _ => attributes(request.headers())
            .and_then(|all| from_attributes(all, (!body.is_empty()).then(|| body.clone())))
            .map(|event| vec![event]),
    };
    events.map_err(|fault| {
        let refusal = invalid(fault.to_string()).with("attribute", &fault.attribute);
        match fault.index {
            Some(index) => refusal.with("index", index),
            None => refusal,
        }
    })
}

/// The attributes of the binary mode (section 3.1 of the binding).
fn attributes(headers: &HeaderMap) -> Result<Attributes, Malformed> {
    let mut all = Attributes::new();
    for (name, value) in headers {
        let Some(name) = name.as_str().strip_prefix("ce-") else { continue };
        let value = unquoted(value.as_bytes());
        let mut bytes: Vec<u8> = percent_decode(&value).collect();
        // Several SDKs do not encode headers. The escapes in their URIs belong to the URIs.
        if matches!(name, "source" | "dataschema") && !bytes.iter().all(u8::is_ascii_graphic) {
            bytes = value;
        }
        let text = String::from_utf8(bytes).map_err(|_| {
            Malformed::new(name, "is not UTF-8 after percent-decoding; write % as %25")
        })?;
        if all.insert(name.to_owned(), text).is_some() {
            return Err(Malformed::new(name, "is given twice"));
        }
    }
    if let Some(value) = headers.get(CONTENT_TYPE).filter(|value| !value.is_empty()) {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        all.insert("datacontenttype".to_owned(), value);
    }
    Ok(all)
}

/// The content of a quoted string (RFC 9110, section 5.6.4); any other value as it is.
fn unquoted(value: &[u8]) -> Vec<u8> {
    let [b'"', inner @ .., b'"'] = value else { return value.to_vec() };
    let mut is_escape = false;
    let is_content = |byte: &u8| {
        is_escape = *byte == b'\\' && !is_escape;
        !is_escape
    };
    inner.iter().copied().filter(is_content).collect()
}
