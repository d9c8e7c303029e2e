//! The server of `quorate lab play`: the page's files and one recording. It has no cluster, and so no viewers' tokens.

use axum::{Router, body::Bytes, http::header::CONTENT_TYPE, routing::get};
use serde_json::json;

use crate::{
    answer::reply,
    routes::{asset, wrong_method},
};

pub(crate) fn routes(recording: String) -> Router {
    let info = json!({"version": env!("CARGO_PKG_VERSION"), "recording": true});
    let response = ([(CONTENT_TYPE, "application/jsonl")], Bytes::from(recording));
    Router::new()
        .route("/api/info", get(move || async move { reply(&info) }))
        .route("/api/recording", get(move || async move { response }))
        .method_not_allowed_fallback(wrong_method)
        .fallback(asset)
}
