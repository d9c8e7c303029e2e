//! The server layer in an axum router: no failure looks like a success.

use std::{future::pending, io, time::Duration};

use axum::{Router, body::Body, routing::get};
use futures_util::stream;
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

use super::{backend::call, layer, permits};
use crate::{
    Channel, Routes, Server, ServerLayer, ServerLayerBuilder, balance::Static, health::Health,
};

fn routes(builder: ServerLayerBuilder) -> (Router, ServerLayer) {
    let layer = builder.build("shop", &Health::new()).unwrap();
    let routes = Router::new()
        .route("/pay", get(async || "paid"))
        .route("/hang", get(pending::<()>))
        .route("/panic", get(async || -> () { panic!("on purpose") }))
        .route("/feed", get(async || Body::from_stream(stream::pending::<io::Result<String>>())))
        .merge(Health::new().router());
    (routes.layer(layer.clone()), layer)
}

async fn page(routes: &Router, path: &str) -> Response<Body> {
    routes.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn a_refusal_is_429_and_health_pages_are_exempt() {
    let (routes, layer) = routes(layer().concurrency_limit(permits(1, Duration::ZERO)));
    let paid = page(&routes, "/pay").await;
    assert_eq!((paid.status().as_u16(), paid.body().size_hint().exact()), (200, Some(4)));

    let _busy = layer.concurrency_limit().acquire().await.unwrap();
    let refused = page(&routes, "/pay").await;
    assert!(refused.status() == 429 && refused.headers().contains_key("retry-after"));
    assert!(refused.collect().await.unwrap().to_bytes().starts_with(b"shop is at its limit of 1"));
    assert_eq!(page(&routes, "/livez").await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_500_and_a_deadline_is_504_or_aborts_the_body() {
    let (routes, _) = routes(layer().deadline(Duration::from_secs(1)));
    assert_eq!(page(&routes, "/panic").await.status(), 500);
    assert_eq!(page(&routes, "/hang").await.status(), 504);
    page(&routes, "/feed").await.collect().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_call_that_a_drain_ends_is_503() {
    let (routes, layer) = routes(layer());
    let (ended, drained) = tokio::join!(page(&routes, "/hang"), layer.drain());
    assert_eq!((ended.status().as_u16(), drained.unwrap().ended), (503, 1));
}

#[tokio::test]
async fn a_page_that_a_grpc_server_lacks_is_404() {
    let grpc = Routes::default().into_axum_router().layer(ServerLayer::new("shop", &Health::new()));
    assert_eq!(page(&grpc, "/readyz").await.status(), 404);
}

#[tokio::test]
async fn the_error_of_a_proxy_names_the_service() {
    let proxy = Routes::from(Router::new().fallback(async || StatusCode::SERVICE_UNAVAILABLE));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start(listener, ServerLayer::new("proxy", &Health::new()), proxy).unwrap();
    let channel = Channel::over("prices", Static::parse([server.address().to_string()]).unwrap());
    let error = call(&channel, "Join").await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable);
    assert_eq!(error.message(), "prices answered with HTTP 503 Service Unavailable");
}
