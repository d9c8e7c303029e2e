//! The routes of the HTTP API. Those that a site does not offer do not exist.

use std::{convert::Infallible, ops::Deref, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{FromRequest as _, Request, State},
    http::{Method, StatusCode, Uri, header::CONTENT_TYPE},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
    routing::{delete, get, post},
};
use futures_util::{Stream, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    answer::{Answer, Failure, JSON, Json, Slots, holding, reply},
    assets,
    browse::{self, FolderRequest},
    changes::{self, Permit},
    gateway,
    jobs::Jobs,
    live::{self, FaultRequest, Lab, Live},
    viewer::{Checks, Use, Viewer},
};
use quorate_client::Client;
use quorate_experiments::{
    Variant,
    job::{Job, PlanText},
};

/// The maximum numbers of streams of events, of reads, and of requests about faults.
const STREAMS_MAX: usize = 32;
const READS_MAX: usize = 16;
const CHANGES_MAX: usize = 16;

/// The maximum numbers of followed queries, and of changes of data.
const QUERIES_MAX: usize = 8;
const WRITES_MAX: usize = 8;

/// The maximum size of a request with a plan, and of one with a document.
const PLAN_BYTES_MAX: usize = 2 << 20;
const WRITE_BYTES_MAX: usize = 2 << 20;

/// How often an idle stream of events shows that it is alive.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// What a page offers.
#[derive(Debug)]
pub struct Site {
    /// The cluster to show. Its credential gives viewers no rights; a laboratory needs that of an
    /// administrator.
    pub client: Client,
    /// Allows faults and the workload.
    pub lab: Option<Lab>,
    /// Lets viewers make changes even if the cluster does not enforce permissions.
    pub allow_changes: bool,
    /// Offers the simulator and the experiments, which run in this program; see [`crate::job`].
    pub simulator: Option<PathBuf>,
}

struct Cluster {
    client: Client,
    /// Samples with the server's credential in a laboratory, and otherwise without any.
    live: Live,
    is_lab: bool,
    allow_changes: bool,
    checks: Checks,
    streams: Slots,
    reads: Slots,
    changes: Slots,
    queries: Slots,
    writes: Slots,
}

impl Site {
    pub(crate) fn start(self) -> (Router, Live) {
        let Self { client, lab, allow_changes, simulator } = self;
        let info = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "faults": lab.is_some(),
            "simulator": simulator.is_some(),
        });
        let mut routes = Router::new()
            .route("/api/info", get(move || async move { reply(&info) }))
            .route("/api/events", get(events))
            .route("/api/rpc/{*method}", post(rpc))
            .route("/api/folder", post(folder))
            .route("/api/search", post(search))
            .route("/api/sql", post(sql))
            .route("/api/changes", get(permit))
            .route("/api/changes/{*method}", post(write));
        if lab.is_some() {
            routes = routes
                .route("/api/faults", post(inject).delete(end_all))
                .route("/api/faults/{id}", delete(end))
                .route("/api/load", get(load).post(set_load));
        }
        let is_lab = lab.is_some();
        let sampler = if is_lab { client.clone() } else { Viewer::default().client(&client) };
        let live = Live::start(sampler, lab);
        let cluster = Arc::new(Cluster {
            checks: Checks::new(client.clone()),
            client,
            live: live.clone(),
            is_lab,
            allow_changes,
            streams: Slots::new(STREAMS_MAX, "streams of events"),
            reads: Slots::new(READS_MAX, "reads"),
            changes: Slots::new(CHANGES_MAX, "changes of faults"),
            queries: Slots::new(QUERIES_MAX, "queries"),
            writes: Slots::new(WRITES_MAX, "changes"),
        });
        if is_lab || simulator.is_some() {
            // Without permissions, both must work even if the nodes are dead before the first request.
            let cluster = Arc::clone(&cluster);
            let wanted = if is_lab { Use::Lab } else { Use::Simulator };
            tokio::spawn(async move { cluster.checks.admit(&Viewer::default(), wanted).await });
        }
        if let Some(program) = simulator {
            let jobs = Router::new()
                .route("/api/sim/bugs", get(async || reply(&quorate_sim::BUGS)))
                .route("/api/sim/plan", post(draw))
                .route("/api/sim/run", post(run))
                .route("/api/sim/shrink", post(shrink))
                .route("/api/experiments", get(async || reply(&quorate_experiments::catalogue())))
                .route("/api/experiments/{name}", post(experiment))
                .route_layer(from_fn_with_state(Arc::clone(&cluster), admit_to_simulator));
            routes = routes.merge(jobs.with_state(Arc::new(Jobs::new(program))));
        }
        (routes.method_not_allowed_fallback(wrong_method).fallback(asset).with_state(cluster), live)
    }
}

async fn admit_to_simulator(
    cluster: State<Arc<Cluster>>,
    viewer: Viewer,
    request: Request,
    next: Next,
) -> Answer {
    cluster.checks.admit(&viewer, Use::Simulator).await?;
    Ok(next.run(request).await)
}

pub(crate) async fn wrong_method(method: Method, uri: Uri) -> Failure {
    Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("{} does not accept {method}", uri.path()))
}

fn not_found(uri: &Uri) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("{} does not exist", uri.path()))
}

/// The part of the path after `/api/AREA/`.
fn tail(uri: &Uri) -> &str {
    uri.path().splitn(4, '/').last().unwrap_or_default()
}

pub(crate) async fn asset(method: Method, uri: Uri) -> Answer {
    if !matches!(method, Method::GET | Method::HEAD) {
        return Err(not_found(&uri));
    }
    let (media_type, content) = assets::find(uri.path()).ok_or_else(|| not_found(&uri))?;
    Ok(([(CONTENT_TYPE, media_type)], content).into_response())
}

async fn events(State(cluster): State<Arc<Cluster>>, viewer: Viewer) -> Answer {
    let slot = cluster.streams.take()?;
    let (live, wanted) = cluster.picture(&viewer).await?;
    let denied = tokio::spawn(async move { cluster.checks.until_denied(&viewer, wanted).await });
    let reader = (live.subscribe(), live, slot);
    let batches = stream::unfold(reader, async |mut reader| Some((reader.0.next().await?, reader)));
    let batches = futures_util::StreamExt::take_until(batches, AbortOnDropHandle::new(denied));
    Ok(server_sent(batches))
}

/// Server-sent events, with `[]` as the heartbeat.
fn server_sent<T: Deref<Target = str> + Send + 'static>(
    batches: impl Stream<Item = T> + Send + 'static,
) -> Response {
    let beats = tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT, HEARTBEAT);
    let messages = batches.timeout_repeating(beats).map(|batch| {
        Ok::<_, Infallible>(format!("data: {}\n\n", batch.as_deref().unwrap_or("[]")))
    });
    ([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(messages)).into_response()
}

async fn sql(cluster: State<Arc<Cluster>>, viewer: Viewer, Json(body): Json<Value>) -> Answer {
    let slot = cluster.queries.take()?;
    let parts = gateway::follow(&viewer.client(&cluster.client), body).await?;
    Ok(server_sent(parts.map(move |part| {
        let _held = &slot;
        part
    })))
}

async fn permit(cluster: State<Arc<Cluster>>, viewer: Viewer) -> Answer {
    let _slot = cluster.reads.take()?;
    reply(&Permit::of(&viewer.client(&cluster.client), cluster.allow_changes, true).await?)
}

async fn write(cluster: State<Arc<Cluster>>, viewer: Viewer, uri: Uri, request: Request) -> Answer {
    // The slot comes first, so that it bounds the large bodies too.
    let slot = cluster.writes.take()?;
    let Json(body) = Json::<Value, WRITE_BYTES_MAX>::from_request(request, &()).await?;
    let client = viewer.client(&cluster.client);
    let permit = Permit::of(&client, cluster.allow_changes, false).await?;
    Ok(holding(slot, JSON, changes::call(&client, permit, tail(&uri), body).await?))
}

async fn rpc(
    cluster: State<Arc<Cluster>>,
    viewer: Viewer,
    uri: Uri,
    Json(body): Json<Value>,
) -> Answer {
    let slot = cluster.reads.take()?;
    let client = viewer.client(&cluster.client);
    Ok(holding(slot, JSON, gateway::call(&client, tail(&uri), body).await?))
}

async fn folder(
    cluster: State<Arc<Cluster>>,
    viewer: Viewer,
    Json(body): Json<FolderRequest>,
) -> Answer {
    let slot = cluster.reads.take()?;
    let page = body.read(&viewer.client(&cluster.client)).await?;
    Ok(holding(slot, JSON, page.to_string().into_bytes()))
}

async fn search(cluster: State<Arc<Cluster>>, viewer: Viewer, Json(body): Json<Value>) -> Answer {
    let slot = cluster.reads.take()?;
    Ok(holding(slot, JSON, browse::search(&viewer.client(&cluster.client), body).await?))
}

impl Cluster {
    /// The events that a viewer may see, and the right that it needs for them.
    async fn picture(&self, viewer: &Viewer) -> Result<(Live, Use), Failure> {
        if self.is_lab {
            match self.checks.admit(viewer, Use::Lab).await {
                Err(_) if viewer.has_token() => {}
                admitted => return admitted.map(|()| (self.live.clone(), Use::Lab)),
            }
        }
        self.checks.admit(viewer, Use::Picture).await?;
        // The nodes leave out of their samples what this viewer may not see.
        let own = viewer.has_token().then(|| Live::start(viewer.client(&self.client), None));
        Ok((own.unwrap_or_else(|| self.live.clone()), Use::Picture))
    }

    /// Changes faults in a task, so that a closed connection cannot leave one half applied.
    async fn change<T: Send + 'static, F>(
        &self,
        viewer: &Viewer,
        work: impl FnOnce(Live) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, live::Error>> + Send + 'static,
    {
        let slot = self.changes.take()?;
        self.checks.admit(viewer, Use::Lab).await?;
        let work = work(self.live.clone());
        let task = tokio::spawn(async move { (work.await, slot) });
        Ok(task.await.map_err(Failure::internal)?.0?)
    }
}

async fn inject(
    cluster: State<Arc<Cluster>>,
    viewer: Viewer,
    Json(fault): Json<FaultRequest>,
) -> Answer {
    let id = cluster.change(&viewer, |live| async move { live.inject(fault).await }).await?;
    reply(&json!({ "id": id }))
}

async fn end(cluster: State<Arc<Cluster>>, viewer: Viewer, uri: Uri) -> Answer {
    let id = tail(&uri).parse().map_err(|_| not_found(&uri))?;
    cluster.change(&viewer, |live| async move { live.end(id).await }).await?;
    reply(&json!({}))
}

async fn end_all(cluster: State<Arc<Cluster>>, viewer: Viewer) -> Answer {
    cluster.change(&viewer, |live| async move { live.end_all().await }).await?;
    reply(&json!({}))
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Load {
    rate: u32,
}

async fn load(cluster: State<Arc<Cluster>>, viewer: Viewer) -> Answer {
    cluster.checks.admit(&viewer, Use::Lab).await?;
    reply(&Load { rate: cluster.live.rate() })
}

async fn set_load(cluster: State<Arc<Cluster>>, viewer: Viewer, Json(load): Json<Load>) -> Answer {
    cluster.change(&viewer, |live| std::future::ready(live.set_rate(load.rate))).await?;
    reply(&load)
}

impl From<live::Error> for Failure {
    fn from(error: live::Error) -> Self {
        let status = match error {
            live::Error::Invalid(_) => StatusCode::BAD_REQUEST,
            live::Error::NotFound(_) => StatusCode::NOT_FOUND,
            live::Error::Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

async fn draw(jobs: State<Arc<Jobs>>, Json(body): Json<Value>) -> Answer {
    // JavaScript's numbers cannot hold all seeds.
    let seed = body["seed"].as_u64().or_else(|| body["seed"].as_str()?.parse().ok());
    let invalid = || Failure::invalid(format!("seed must be an integer from 0 to {}", u64::MAX));
    jobs.run(Job::Draw(seed.ok_or_else(invalid)?)).await
}

async fn run(jobs: State<Arc<Jobs>>, Json(plan): Json<PlanText, PLAN_BYTES_MAX>) -> Answer {
    jobs.run(Job::Run(plan)).await
}

async fn shrink(jobs: State<Arc<Jobs>>, Json(plan): Json<PlanText, PLAN_BYTES_MAX>) -> Answer {
    jobs.run(Job::Shrink(plan)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Choice {
    variant: Variant,
}

async fn experiment(jobs: State<Arc<Jobs>>, uri: Uri, Json(choice): Json<Choice>) -> Answer {
    quorate_experiments::find(tail(&uri)).ok_or_else(|| not_found(&uri))?;
    jobs.run(Job::Experiment(tail(&uri).to_owned(), choice.variant)).await
}
