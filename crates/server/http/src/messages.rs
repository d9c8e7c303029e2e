//! What the handlers share: parts of paths, and responses with JSON.

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use quorate_api::Refusal;
use quorate_listener::http_code;
use quorate_proto::{
    command::v1::Reason,
    refusal,
    status::{code, reason_name, retry_delay},
};

/// The refusal of an invalid request; its status is 400.
pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}

/// A part of a path without its percent-encoding.
pub(crate) fn decoded(part: &str) -> Result<String, Refusal> {
    let text = percent_decode_str(part).decode_utf8();
    text.map(String::from).map_err(|_| invalid(format!("{part:.200} in the path is not UTF-8")))
}

/// The body's media type, in lower case and without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let value =
        headers.get(CONTENT_TYPE).and_then(|header| header.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// A response with a JSON value.
pub(crate) fn json(status: StatusCode, value: &Value) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(value.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The response to a call that has failed: `{"reason", "message", "metadata"}`.
pub(crate) fn refused(refusal: &Refusal) -> Response<Bytes> {
    let reason = refusal.reason();
    let status = match reason {
        Reason::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        _ => http_code(code(reason)),
    };
    let hint = match reason {
        Reason::Unauthenticated => "; over HTTP, a token is the password of Basic, or a Bearer",
        _ => "",
    };
    let body = json!({
        "reason": reason_name(reason),
        "message": format!("{:.1024}{hint}", refusal.message),
        "metadata": refusal.metadata,
    });
    let mut response = json(status, &body);
    if let Some(delay) = retry_delay(reason) {
        response.headers_mut().insert(RETRY_AFTER, delay.as_secs().max(1).into());
    }
    if reason == Reason::Unauthenticated {
        let challenge = HeaderValue::from_static("Basic realm=\"Quorate\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}
