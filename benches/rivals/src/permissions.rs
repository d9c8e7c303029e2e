//! Measures what enforced permissions cost, in the short turns of `versus`.
//!
//! One program runs three clusters: without permissions, with one user, and with many users and
//! roles. The last one is measured twice: with a few users that call, and with another user for each
//! call. All keys are in a namespace without limits, whose usage is still counted.

use std::{path::Path, sync::Arc};

use tokio::task::JoinSet;
use tonic::{Request, metadata::AsciiMetadataValue, transport::Channel};

use crate::{
    cells::Bench,
    cluster::{Cluster, Recipe},
    connection::channel,
    error::Error,
    options::{Options, Workload},
    pb::auth::{
        Access, CreateNamespaceRequest, CreateRoleRequest, CreateTokenRequest, CreateUserRequest,
        Grant, InitRequest, Kind, Mode, Quotas, Secret, auth_service_client::AuthServiceClient,
    },
    report::Cell,
    versus::{in_turns, ratio},
};
use quorate_harness::rounds::median;

/// The namespace of the benchmark's keys.
pub(crate) const NAMESPACE: &str = "rivals";

/// The number of concurrent calls that create users and roles.
const SETUP_CLIENTS: u64 = 64;

/// How many users call in the first of these measurements.
const FEW_CALLERS: u64 = 100;

/// The number of the administrator's token.
const ADMINISTRATOR: u64 = u64::MAX;

/// Prints the rates without permissions, and the ratios of the other measurements to them.
pub(crate) async fn run(
    recipe: &Recipe,
    users: u64,
    roles: u64,
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    let (mut clusters, mut benches) = (Vec::new(), Vec::new());
    for (users, roles) in [(0, 0), (1, 0), (users, roles)] {
        let mut cluster = Cluster::start(recipe, &dir.join(clusters.len().to_string())).await?;
        let leader = cluster.wait_until_ready().await?;
        let mut bench = Bench::open(&cluster, leader, options).await?;
        if users > 0 {
            enforce(channel(cluster.endpoint(leader)).await?, users, roles).await?;
            if bench.write(1).await.is_ok() {
                return Err("a put without a token succeeded: permissions are not enforced".into());
            }
            bench.set_callers("authorization", &(0..users).map(bearer).collect::<Arc<[_]>>());
        }
        bench.write(options.memory_puts.max(options.keys)).await?;
        if clusters.len() == 2 {
            let mut few = Bench::open(&cluster, leader, options).await?;
            few.set_callers(
                "authorization",
                &(0..users.min(FEW_CALLERS)).map(bearer).collect::<Arc<[_]>>(),
            );
            benches.push(few);
        }
        clusters.push(cluster);
        benches.push(bench);
    }
    println!("\nRatios are medians of the turns, with their quartiles.\n");
    let many = format!("{users} users, {roles} roles; {FEW_CALLERS} call | all call in turn");
    println!("| | off | enforced | {many} |\n|---|--:|--:|--:|--:|");
    let workloads = [Workload::Put, Workload::Get];
    for workload in workloads.into_iter().filter(|workload| options.workloads().contains(workload))
    {
        for clients in options.clients_of(workload) {
            let samples = in_turns(&mut benches, workload, clients, options).await?;
            let rates = Vec::from_iter(samples.into_iter().map(|samples| samples.rate));
            let [one, few, all] = [1, 2, 3].map(|at| ratio(&rates[at], &rates[0]));
            let name = Cell::Rate(workload, clients).name();
            println!("| {name} | {:.0} | {one} | {few} | {all} |", median(&rates[0]));
        }
    }
    Ok(())
}

/// Each user has the namespace's role for writers, and up to two roles with grants elsewhere.
pub(crate) async fn enforce(channel: Channel, users: u64, roles: u64) -> Result<(), Error> {
    let mut auth = AuthServiceClient::new(channel);
    let mode = Mode::Enforce.into();
    auth.init(InitRequest { secret: Some(secret(ADMINISTRATOR)), ttl: None, mode }).await?;
    let none = Some(0);
    let quotas = Quotas {
        bytes: none,
        keys: none,
        sessions: none,
        writes_per_second: none,
        ..Quotas::default()
    };
    let (name, quotas) = (NAMESPACE.to_owned(), Some(quotas));
    let namespace = CreateNamespaceRequest { name, quotas, ..Default::default() };
    auth.create_namespace(of_administrator(namespace)).await?;
    each(&auth, roles, |mut auth, number| async move {
        let grant = |at| Grant::on_prefix(Access::Write, Kind::Key, format!("team-{number}/{at}/"));
        let (name, grants) = (format!("role-{number}"), (0..4).map(grant).collect());
        let role = CreateRoleRequest { name, grants, ..Default::default() };
        auth.create_role(of_administrator(role)).await.map(drop)
    })
    .await?;
    each(&auth, users, move |mut auth, number| async move {
        let others = (number..number + roles.min(2)).map(|at| format!("role-{}", at % roles));
        let roles = others.chain([format!("{NAMESPACE}/writer")]).collect();
        let user = format!("user-{number}");
        let new = CreateUserRequest { name: user.clone(), roles, ..Default::default() };
        auth.create_user(of_administrator(new)).await?;
        let token = CreateTokenRequest { user, secret: Some(secret(number)), ..Default::default() };
        auth.create_token(of_administrator(token)).await.map(drop)
    })
    .await
}

/// Creates the objects with the numbers below `count`.
async fn each<F: Future<Output = Result<(), tonic::Status>> + Send + 'static>(
    auth: &AuthServiceClient<Channel>,
    count: u64,
    create: impl Fn(AuthServiceClient<Channel>, u64) -> F,
) -> Result<(), Error> {
    let mut tasks = JoinSet::new();
    for number in 0..count {
        if number >= SETUP_CLIENTS
            && let Some(ended) = tasks.join_next().await
        {
            ended??;
        }
        tasks.spawn(create(auth.clone(), number));
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

/// As long as a real token. The cluster is on loopback, and ends with the run.
fn token(number: u64) -> String {
    format!("qt_{number:064x}")
}

fn secret(number: u64) -> Secret {
    let hash = ring::digest::digest(&ring::digest::SHA256, token(number).as_bytes());
    Secret { sha256: hash.as_ref().to_vec().into(), scram: None }
}

pub(crate) fn bearer(number: u64) -> AsciiMetadataValue {
    format!("Bearer {}", token(number)).parse().expect("it is ASCII")
}

pub(crate) fn of_administrator<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", bearer(ADMINISTRATOR));
    request
}
