//! An axum service that calls an HTTP backend and a gRPC backend, with breakers, a limit, health
//! and metrics. It needs no cluster.

use std::{sync::Arc, time::Duration};

use axum::{Router, body::Body, extract::State, http::StatusCode, routing::get};
use hyper_util::{client::legacy as http, rt::TokioExecutor};
use quorate_examples::greeter::{GreetRequest, greeter_service_client::GreeterServiceClient};
use quorate_service::{
    Channel, ServerLayer,
    balance::Static,
    health::{Health, Options},
    prometheus_client::{encoding::text::encode, registry::Registry},
    resilience::{BoxError, Breaker, limiter, timeout},
};

/// Starts the backends, breaks them, and prints what the gateway answers.
#[path = "gateway/demo.rs"]
mod demo;

struct Gateway {
    greeter: GreeterServiceClient<Channel>,
    http: http::Client<http::connect::HttpConnector, Body>,
    weather_url: axum::http::Uri,
    weather_breaker: Breaker,
    registry: Registry,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let backends = demo::Backends::start().await?;
    let greeter = Channel::over("greeter", Static::parse([&backends.greeter_address])?);
    let weather_breaker = Breaker::new("weather", Default::default())?;

    let health = Health::new();
    health.add("greeter", greeter.clone(), Options::default())?;
    let limit = limiter::Config { queue_max: 0, ..limiter::Config::new(5) };
    let layer = ServerLayer::builder().concurrency_limit(limit).build("gateway", &health)?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(health.clone()));
    registry
        .register_collector(Box::new(layer.metrics().channel(&greeter).breaker(&weather_breaker)));

    let gateway = Gateway {
        greeter: GreeterServiceClient::new(greeter),
        http: http::Client::builder(TokioExecutor::new()).build_http(),
        weather_url: backends.weather_url.parse()?,
        weather_breaker,
        registry,
    };
    let routes = Router::new().route("/hello", get(hello)).layer(layer.clone());
    let routes = routes.route("/metrics", get(metrics)).merge(health.router());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let server = axum::serve(listener, routes.with_state(Arc::new(gateway)));
    tokio::spawn(server.with_graceful_shutdown(layer.closing()).into_future());

    demo::run(address, &backends).await?;
    layer.drain().await?;
    Ok(())
}

async fn hello(State(gateway): State<Arc<Gateway>>) -> Result<String, (StatusCode, String)> {
    // The channel has its own time limit and breaker.
    let greeted = gateway.greeter.clone().greet(GreetRequest::default()).await;
    let greeted = greeted.map_err(|status| (StatusCode::BAD_GATEWAY, status.message().into()))?;
    // The page works without the weather, so it has a fallback.
    let call = gateway.weather_breaker.call(Result::is_err, weather(&gateway));
    let weather = match timeout("weather", Duration::from_millis(500), call).await {
        Ok(Ok(Ok(weather))) => weather,
        _ => "unknown".to_owned(),
    };
    Ok(format!("{}, the weather is {weather}", greeted.get_ref().greeting))
}

async fn weather(gateway: &Gateway) -> Result<String, BoxError> {
    let response = gateway.http.get(gateway.weather_url.clone()).await?;
    if !response.status().is_success() {
        return Err(response.status().to_string().into());
    }
    let text = axum::body::to_bytes(Body::new(response.into_body()), 1_024).await?;
    Ok(String::from_utf8(text.into())?)
}

async fn metrics(State(gateway): State<Arc<Gateway>>) -> String {
    let mut page = String::new();
    encode(&mut page, &gateway.registry).expect("a string takes any text");
    page
}
