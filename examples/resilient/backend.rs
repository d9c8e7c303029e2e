//! A backend in its own process with the server layers: deadlines, limits on concurrent calls in
//! total and per method, and load shedding.
//!
//! Its only method is `grpc.health.v1.Health/Check`, which takes 5 ms.

use std::{
    env,
    error::Error,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use quorate::{
    layers::{
        GrpcBulkheadLayer, GrpcConcurrencyLimitLayer, GrpcLoadShedLayer, GrpcServerDeadlineLayer,
    },
    resilience::{concurrency_limit, deadline, load_shed},
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpListener,
    time::{Instant, sleep_until},
};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_server::{Health, HealthServer},
};

/// How long a call takes.
const WORK: Duration = Duration::from_millis(5);

/// A running backend. Dropping it ends the process.
pub(crate) struct Process {
    child: Child,
    pub(crate) address: String,
}

impl Process {
    /// Starts this program as a backend, which prints its address.
    pub(crate) fn start() -> Result<Self, Box<dyn Error>> {
        let mut child = Command::new(env::current_exe()?)
            .arg("serve")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = child.stdout.take().ok_or("it has a pipe")?;
        let mut address = String::new();
        BufReader::new(stdout).read_line(&mut address)?;
        Ok(Self { child, address: address.trim().to_owned() })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A stopped process reacts to no other signal.
        let _ = kill_process(self.pid(), Signal::KILL);
        let _ = self.child.wait();
    }
}

struct Answers;

#[tonic::async_trait]
impl Health for Answers {
    type WatchStream = tokio_stream::Empty<Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        sleep_until(Instant::now() + WORK).await;
        Ok(Response::new(HealthCheckResponse { status: 1 }))
    }

    async fn watch(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("ask again instead"))
    }
}

/// Serves until standard input ends, which happens when the client exits.
pub(crate) async fn serve() -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    println!("{}", listener.local_addr()?);
    // All calls have the same priority.
    let alike = load_shed::Config { classes: 1, ..load_shed::Config::default() };
    let shed = GrpcLoadShedLayer::new(alike.validate()?);
    let handle = shed.handle();
    let limit = GrpcConcurrencyLimitLayer::with_delay_observer(
        concurrency_limit::ValidConfig::default(),
        move |class, delay| handle.observe(class, delay),
    );
    // One hanging method must not take all permits.
    let each = concurrency_limit::Config::fixed(100).validate()?;
    let each = GrpcBulkheadLayer::new(each, |request| request.uri().path().into());
    let server = Server::builder()
        .layer(GrpcServerDeadlineLayer::new(deadline::ValidConfig::default()))
        .layer(shed)
        .layer(limit)
        .layer(each)
        .add_service(HealthServer::new(Answers));
    let served = server.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
    let mut input = tokio::io::stdin();
    let mut byte = [0];
    tokio::select! {
        served = served => Ok(served?),
        _ = input.read(&mut byte) => Ok(()),
    }
}
