//! `--admin-listen`: metrics and health checks over HTTP, from what the tasks of the databases have noted.
//!
//! A request never reaches a database or the cluster, and no response has the text of an error.

use std::{
    collections::VecDeque,
    convert::Infallible,
    future::ready,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use hyper::{Response, StatusCode, header::CONTENT_TYPE, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use crate::{failure::Failure, service::Tasks};

/// The maximum number of connections. A further one closes the oldest, so idle ones block no probe.
const CONNECTIONS_MAX: usize = 64;

/// The time limit of a connection, which has one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A series of each database: its name, its help, and its value if that is known. Counters end in `_total`.
pub(crate) type Metric<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

/// What is known of the work on one database.
pub(crate) trait Health: Default + Send + Sized + 'static {
    const METRICS: &'static [Metric<Self>];

    /// Whether it is ready, and its state as text.
    fn state(&self) -> (bool, &'static str);
}

/// The health of one database, shared by its task and the listener.
#[derive(Default)]
pub(crate) struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    pub(crate) fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The health of all databases, with their names.
#[derive(Default)]
pub(crate) struct Admin<T>(Vec<(String, Arc<Shared<T>>)>);

impl<T: Health> Admin<T> {
    pub(crate) fn add(&mut self, database: &str) -> Arc<Shared<T>> {
        let health = Arc::<Shared<T>>::default();
        self.0.push((database.to_owned(), Arc::clone(&health)));
        health
    }

    /// Adds the listener to the tasks, if there is an address.
    pub(crate) fn listen(
        self,
        address: Option<SocketAddr>,
        tasks: &mut Tasks,
    ) -> Result<(), Failure> {
        let Some(address) = address else { return Ok(()) };
        let listener = std::net::TcpListener::bind(address).and_then(|listener| {
            listener.set_nonblocking(true)?;
            tracing::info!(address = %listener.local_addr()?, "serving metrics");
            TcpListener::from_std(listener)
        });
        let listener = listener.map_err(|error| {
            Failure::failed(format!("cannot listen on {address}: {error}; change --admin-listen"))
        })?;
        tasks.spawn(Arc::new(self).serve(listener));
        Ok(())
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) -> Result<Infallible, Failure> {
        let mut connections = VecDeque::<tokio::task::JoinHandle<_>>::new();
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            connections.retain(|connection| !connection.is_finished());
            if connections.len() == CONNECTIONS_MAX {
                connections.pop_front().inspect(|oldest| oldest.abort());
            }
            let admin = Arc::clone(&self);
            let service = service_fn(move |request| ready(admin.respond(request.uri().path())));
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(socket), service);
            connections.push_back(tokio::spawn(timeout(CONNECTION_TIMEOUT, connection)));
        }
    }

    fn respond(&self, path: &str) -> hyper::http::Result<Response<String>> {
        let (status, body) = match path {
            "/metrics" => (StatusCode::OK, self.metrics()),
            "/livez" => (StatusCode::OK, "ok\n".to_owned()),
            "/readyz" => self.readiness(),
            _ => (StatusCode::NOT_FOUND, "use /metrics, /livez or /readyz\n".to_owned()),
        };
        let text = "text/plain; version=0.0.4; charset=utf-8";
        Response::builder().status(status).header(CONTENT_TYPE, text).body(body)
    }

    fn readiness(&self) -> (StatusCode, String) {
        let mut status = StatusCode::OK;
        let mut text = String::new();
        for (name, health) in &self.0 {
            let (is_ready, state) = health.with(|health| health.state());
            if !is_ready {
                status = StatusCode::SERVICE_UNAVAILABLE;
            }
            text += &format!("{name}: {state}\n");
        }
        (status, text)
    }

    fn metrics(&self) -> String {
        let mut text = String::new();
        for (metric, help, value) in T::METRICS {
            let kind = if metric.ends_with("_total") { "counter" } else { "gauge" };
            text += &format!("# HELP {metric} {help}\n# TYPE {metric} {kind}\n");
            for (name, health) in &self.0 {
                let Some(value) = health.with(|health| value(health)) else { continue };
                let name = name.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
                text += &format!("{metric}{{database=\"{name}\"}} {value}\n");
            }
        }
        text
    }
}
