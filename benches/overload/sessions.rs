//! What is kept alive while the load runs, as a client would: sessions, each on a stream of its
//! own that is opened again where it breaks, and locks, each by a call from time to time.

use std::time::{Duration, Instant};

use quorate::pb::{
    lock::v1::{AcquireRequest, RenewRequest, lock_service_client::LockServiceClient},
    session::v1::{
        KeepAliveRequest, OpenSessionRequest, session_service_client::SessionServiceClient,
    },
};
use tokio::{task::JoinSet, time::sleep};
use tokio_stream::{StreamExt as _, wrappers::IntervalStream};
use tokio_util::sync::CancellationToken;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

/// How long it outlives its last renewal, and how often it is renewed.
const TTL: Duration = Duration::from_secs(2);
const RENEWAL: Duration = Duration::from_millis(600);

/// How long to wait until a stream that broke is opened again.
const PAUSE: Duration = Duration::from_millis(100);

/// What came of them.
#[derive(Debug, Default)]
pub(crate) struct Reported {
    pub(crate) expired: usize,
    pub(crate) renewals: u64,
    pub(crate) refused: u64,
    /// From one renewal to the next, less the time between askings.
    pub(crate) slowest: Duration,
    /// When it was renewed last.
    last: Option<Instant>,
}

impl Reported {
    fn renewed(&mut self) {
        self.renewals += 1;
        self.waited();
        self.last = Some(Instant::now());
    }

    /// Counts the time even if nothing was received: silence is not a sign of life.
    fn waited(&mut self) {
        let since = self.last.map(|last| last.elapsed().saturating_sub(RENEWAL));
        self.slowest = self.slowest.max(since.unwrap_or_default());
    }

    /// Takes note of a failed renewal. Whether what it was for is lost.
    fn failed(&mut self, code: Code) -> bool {
        let is_lost = matches!(code, Code::NotFound | Code::FailedPrecondition);
        self.expired += usize::from(is_lost);
        self.refused += u64::from(code == Code::ResourceExhausted);
        is_lost
    }
}

pub(crate) struct Kept {
    stop: CancellationToken,
    tasks: JoinSet<Reported>,
}

impl Kept {
    /// Opens sessions at all nodes in turn, over a connection each node has for them.
    pub(crate) async fn sessions(endpoints: &[String], count: usize) -> Self {
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let channels = channels(endpoints).await;
        for number in 0..count {
            let mut client = SessionServiceClient::new(channels[number % channels.len()].clone());
            let request = OpenSessionRequest { ttl: span(TTL), ..Default::default() };
            let session = client.open_session(request).await.expect("before the load");
            let session_id = session.into_inner().session_id;
            tasks.spawn(keep_session(client, session_id, stop.clone()));
        }
        Self { stop, tasks }
    }

    /// The same with locks.
    pub(crate) async fn locks(endpoints: &[String], count: usize) -> Self {
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let channels = channels(endpoints).await;
        for number in 0..count {
            let mut client = LockServiceClient::new(channels[number % channels.len()].clone());
            let name = format!("held/{number}");
            let request = AcquireRequest { name, ttl: span(TTL), ..Default::default() };
            let held = client.acquire(request).await.expect("before the load").into_inner();
            let renewal = RenewRequest { name: held.name, fencing_token: held.fencing_token };
            tasks.spawn(keep_lock(client, renewal, stop.clone()));
        }
        Self { stop, tasks }
    }

    /// Ends the renewals and tells how they went.
    pub(crate) async fn close(self) -> Reported {
        self.stop.cancel();
        let mut reported = Reported::default();
        for one in self.tasks.join_all().await {
            reported.expired += one.expired;
            reported.renewals += one.renewals;
            reported.refused += one.refused;
            reported.slowest = reported.slowest.max(one.slowest);
        }
        reported
    }
}

async fn channels(endpoints: &[String]) -> Vec<Channel> {
    let mut channels = Vec::new();
    for endpoint in endpoints {
        let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).expect("an address");
        channels.push(endpoint.connect().await.expect("it listens"));
    }
    channels
}

fn span(span: Duration) -> Option<prost_types::Duration> {
    prost_types::Duration::try_from(span).ok()
}

/// Renews a session until told to stop, and then once more: whether it lived through the load is
/// known by that.
async fn keep_session(
    mut client: SessionServiceClient<Channel>,
    session_id: u64,
    stop: CancellationToken,
) -> Reported {
    let mut reported = Reported { last: Some(Instant::now()), ..Reported::default() };
    loop {
        let is_last = stop.is_cancelled();
        let asking = IntervalStream::new(tokio::time::interval(RENEWAL));
        let asking = asking.take(if is_last { 1 } else { usize::MAX });
        let requests = asking.map(move |_| KeepAliveRequest { session_id, ..Default::default() });
        let renewing = async {
            let mut answers = client.keep_alive(requests).await?.into_inner();
            while answers.message().await?.is_some() {
                reported.renewed();
            }
            Ok::<_, tonic::Status>(())
        };
        let ended = tokio::select! {
            ended = renewing => ended,
            () = stop.cancelled(), if !is_last => continue,
        };
        match ended {
            Ok(()) if is_last => return reported,
            Err(status) if reported.failed(status.code()) => return reported,
            _ => sleep(PAUSE).await,
        }
    }
}

/// The same for a lock.
async fn keep_lock(
    mut client: LockServiceClient<Channel>,
    renewal: RenewRequest,
    stop: CancellationToken,
) -> Reported {
    let mut reported = Reported { last: Some(Instant::now()), ..Reported::default() };
    loop {
        let is_last = stop.is_cancelled();
        let mut request = tonic::Request::new(renewal.clone());
        request.set_timeout(TTL);
        let pause = match client.renew(request).await {
            Ok(_) => {
                reported.renewed();
                if is_last {
                    return reported;
                }
                RENEWAL
            }
            Err(status) if reported.failed(status.code()) => return reported,
            Err(_) => PAUSE,
        };
        tokio::select! {
            () = sleep(pause) => {}
            () = stop.cancelled(), if !is_last => {}
        }
    }
}
