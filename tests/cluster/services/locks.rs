//! Tests of who holds a lock and who waits for it when clients and leaders crash.

use std::{
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::{
    client::{Client, Error},
    pb::{
        kv::v1::{HeldLock, PutRequest},
        lock::v1::{
            AcquireRequest, AcquireResponse, DescribeRequest, Lock, ReleaseRequest,
            lock_service_client::LockServiceClient,
        },
    },
    testing::Cluster,
};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{Instant, timeout},
};

use crate::{LIMIT, PROGRAM, eventually, proto};

/// The TTL of locks: longer than a slow machine takes to elect another leader.
const TTL: Duration = Duration::from_secs(6);

/// A TTL that does not expire during a test: if a lock is lost, there is another reason.
const LONG_TTL: Duration = Duration::from_secs(600);

/// The time limit for removing a cancelled waiter from the queue; ten times what it takes.
const PROMPT: Duration = Duration::from_secs(5);

/// How long a waiter that keeps its place outlasts its last call.
const WAITING_TTL: Duration = Duration::from_secs(10);

#[tokio::test]
async fn the_lock_of_a_killed_holder_is_handed_over_with_a_larger_token() {
    let cluster = Cluster::processes(PROGRAM, 3).await;
    let (holder, token) = hold(&cluster, &cluster.endpoints()).await;
    let waiter = wait_in_queue(&cluster.client(), LONG_TTL);
    line(&cluster.client(), 1).await;

    let killed = Instant::now();
    holder.kill();
    let grant = granted(waiter).await;
    assert!(grant.fencing_token > token, "{} came after {token}", grant.fencing_token);
    // The last renewal may be a third of the TTL old when the holder is killed, but not much older.
    assert!(killed.elapsed() >= TTL / 3, "granted after {:?}, too early", killed.elapsed());
    let lock = describe(&cluster.client()).await;
    let holder = lock.holder.expect("the waiter");
    assert_eq!((holder.fencing_token, holder.session_id), (grant.fencing_token, grant.session_id));
    assert_eq!(lock.waiter_count, 0);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_lock_of_a_killed_holder_is_handed_over_when_the_leader_dies_as_well() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let (holder, token) = hold(&cluster, &cluster.endpoints()).await;
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    // The first waits at the node that is killed, and must get its place in the queue again; the
    // second waits behind it at another node. The first has only its TTL, so the second gets the
    // lock next.
    let first = wait_in_queue(&starting_at(&cluster, leader), TTL);
    line(&cluster.client(), 1).await;
    let second = wait_in_queue(&starting_at(&cluster, follower), LONG_TTL);
    line(&cluster.client(), 2).await;

    holder.kill();
    cluster.kill(leader).await;
    let grant = granted(first).await;
    assert!(grant.fencing_token > token, "{} came after {token}", grant.fencing_token);
    let next = granted(second).await;
    assert!(next.fencing_token > grant.fencing_token);
    let lock = describe(&cluster.client()).await;
    assert_eq!(lock.holder.expect("the second").fencing_token, next.fencing_token);
    assert_eq!(lock.waiter_count, 0);
}

#[tokio::test]
async fn a_holder_that_renews_keeps_the_lock_when_the_leader_dies() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let (mut holder, token) = hold(&cluster, &cluster.endpoints()).await;
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader).await;
    assert_ne!(cluster.wait_for_leader().await, leader);
    // Another lock, which is not renewed, shows when a TTL has passed.
    let client = cluster.client();
    let other =
        AcquireRequest { name: "other".into(), ttl: Some(proto(TTL)), ..Default::default() };
    client.locks().acquire(other.clone()).await.expect("it is free");
    client.locks().acquire(other).await.expect("it runs out");
    let lock = describe(&client).await;
    assert_eq!(lock.holder.expect("still held").fencing_token, token);
    assert!(holder.child.try_wait().expect("it is a child").is_none(), "the holder gave up");
    holder.kill();
}

#[tokio::test]
async fn on_one_cluster() {
    let cluster = Cluster::processes(PROGRAM, 3).await;
    cases! {
        a_holder_paused_past_its_ttl_stops_its_command_when_it_continues(&cluster);
        a_waiter_that_disconnects_leaves_the_line_at_once(&cluster);
    }
}

async fn a_holder_paused_past_its_ttl_stops_its_command_when_it_continues(cluster: &Cluster) {
    let (mut holder, token) = hold(cluster, &cluster.endpoints()).await;
    let holder_id = Pid::from_raw(holder.child.id().expect("it runs").cast_signed());
    let holder_id = holder_id.expect("a process has an id");
    // The process that renews is paused; the command that it runs is not.
    kill_process(holder_id, Signal::STOP).expect("it runs");
    let client = cluster.client();
    let next = client.locks().lock("lock").ttl(LONG_TTL).await.expect("the TTL runs out");
    assert!(next.fencing_token().value() > token);
    kill_process(holder_id, Signal::CONT).expect("it is paused");
    let ended = timeout(LIMIT, holder.child.wait()).await.expect("it gives up");
    assert_eq!(ended.expect("it is a child").code(), Some(74), "a lost lock");
    assert!(next.is_held(), "{next:?}");
}

async fn a_waiter_that_disconnects_leaves_the_line_at_once(cluster: &Cluster) {
    let client = cluster.client();
    let request =
        AcquireRequest { name: "lock".into(), ttl: Some(proto(LONG_TTL)), ..Default::default() };
    let grant = client.locks().acquire(request.clone()).await.expect("it is free");
    for id in cluster.ids() {
        let connected = LockServiceClient::connect(format!("http://{}", cluster.endpoint(id)));
        let mut locks = connected.await.expect("it listens");
        let request = request.clone();
        let waiter = tokio::spawn(async move { locks.acquire(request).await });
        line(&client, 1).await;
        waiter.abort();
        timeout(PROMPT, line(&client, 0)).await.expect("the waiter is still queued");
    }
    // The command line asks to keep its place, so a killed one leaves with its session.
    let waiter = acquire_process(&cluster.endpoints(), LONG_TTL);
    line(&client, 1).await;
    waiter.kill();
    timeout(WAITING_TTL + PROMPT, line(&client, 0)).await.expect("the waiter is still queued");

    let holder = describe(&client).await.holder.expect("nothing else changed");
    assert_eq!(holder.fencing_token, grant.fencing_token);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn waiters_of_a_killed_node_do_not_stay_in_the_queue() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    let client = cluster.client_at(leader);
    let hold =
        AcquireRequest { name: "lock".into(), ttl: Some(proto(LONG_TTL)), ..Default::default() };
    client.locks().acquire(hold).await.expect("it is free");
    let gone = wait_in_queue(&cluster.client_at(follower), TTL);
    line(&client, 1).await;
    // Node and waiter are killed together, so neither can cancel the acquire.
    cluster.kill(follower).await;
    gone.abort();
    line(&client, 0).await;
}

#[tokio::test]
async fn contenders_never_hold_the_lock_together_while_leaders_die() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let (grants, mut granted) = watch::channel(Vec::new());
    let (grants, holding) = (Arc::new(grants), Arc::new(AtomicBool::new(false)));
    let mut contenders = JoinSet::new();
    for number in 0..6 {
        let client = starting_at(&cluster, 1 + number % 3);
        contenders.spawn(contend(client, Arc::clone(&grants), Arc::clone(&holding)));
    }
    let mut grants_so_far = async |more: usize| {
        let before = granted.borrow().len();
        let enough = granted.wait_for(|tokens| tokens.len() >= before + more);
        let done = timeout(LIMIT, enough).await.expect("the lock goes round");
        drop(done.expect("the contenders run"));
    };
    for _ in 0..2 {
        grants_so_far(20).await;
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader).await;
        grants_so_far(20).await;
        cluster.restart(leader).await;
        cluster.wait_until_ready().await;
    }
    while let Some(ended) = contenders.try_join_next() {
        ended.expect("no contender fails");
    }
    contenders.shutdown().await;
    let tokens = grants.borrow().clone();
    assert!(tokens.is_sorted_by(|one, next| one < next), "tokens only grow: {tokens:?}");
}

/// Acquires the lock, does what only a holder may do, releases it, and repeats.
async fn contend(client: Client, grants: Arc<watch::Sender<Vec<u64>>>, holding: Arc<AtomicBool>) {
    let client = client.with_timeout(LIMIT);
    loop {
        let name = "lock".to_owned();
        let ttl = Some(proto(LONG_TTL));
        let request = AcquireRequest { name: name.clone(), ttl, ..Default::default() };
        let token = client.locks().acquire(request).await.expect("its turn comes").fencing_token;
        assert!(!holding.swap(true, Ordering::SeqCst), "two hold the lock, one with {token}");
        grants.send_modify(|tokens| tokens.push(token));
        let held = HeldLock { name: name.clone(), fencing_token: token };
        let guarded = PutRequest {
            key: "guarded".into(),
            value: token.to_string().into(),
            require_lock: Some(held),
            ..Default::default()
        };
        client.kv().put(guarded).await.expect("the lock is held");
        assert!(holding.swap(false, Ordering::SeqCst));
        let release = ReleaseRequest { name, fencing_token: token, ..Default::default() };
        client.locks().release(release).await.expect("the lock is held");
    }
}

/// A process of the command line that holds the lock or waits for it.
struct Process {
    child: Child,
    group: Pid,
}

impl Process {
    /// Kills it and its command.
    fn kill(&self) {
        kill_process_group(self.group, Signal::KILL).expect("it runs");
    }
}

/// Starts a process that holds the lock until it ends. Returns it with its token.
#[tokio::test]
async fn the_order_of_the_queue_survives_a_node_that_is_stopped() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let [stopped, other] =
        cluster.ids().into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..]
    else {
        panic!("three nodes");
    };
    let client = starting_at(&cluster, leader);
    let held = granted(wait_in_queue(&client, LONG_TTL)).await;
    let first = wait_in_queue(&starting_at(&cluster, stopped), LONG_TTL);
    line(&client, 1).await;
    let second = wait_in_queue(&starting_at(&cluster, other), LONG_TTL);
    line(&client, 2).await;

    cluster.stop(stopped).await;
    assert_eq!(describe(&client).await.waiter_count, 2, "a position was lost");
    release(&client, &held).await;
    let first = granted(first).await;
    assert!(!second.is_finished());
    release(&client, &first).await;
    assert!(granted(second).await.fencing_token > first.fencing_token);
}

async fn release(client: &Client, grant: &AcquireResponse) {
    let (name, fencing_token) = (grant.name.clone(), grant.fencing_token);
    let request = ReleaseRequest { name, fencing_token, ..Default::default() };
    client.locks().release(request).await.expect("it is held");
}

async fn hold(cluster: &Cluster, endpoints: &[String]) -> (Process, u64) {
    let mut process = acquire_process(endpoints, TTL);
    // The command writes as soon as it runs; until then the process may not know of its grant.
    let output = process.child.stdout.as_mut().expect("it is piped");
    let written = timeout(LIMIT, output.read_u8()).await.expect("the lock is free");
    written.expect("the command runs");
    let holder = describe(&cluster.client()).await.holder.expect("the lock is held");
    (process, holder.fencing_token)
}

fn acquire_process(endpoints: &[String], ttl: Duration) -> Process {
    let child = Command::new(PROGRAM)
        .args(["--endpoints", &endpoints.join(",")])
        .args(["lock", "acquire", "lock", "--ttl", &format!("{}s", ttl.as_secs())])
        .args(["--", "sh", "-c", "echo; exec sleep 3600"])
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("it starts");
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
    Process { child, group }
}

/// A client that uses this node first.
fn starting_at(cluster: &Cluster, id: u64) -> Client {
    let others = cluster.ids().into_iter().filter(|other| *other != id);
    let endpoints = std::iter::once(id).chain(others).map(|id| cluster.endpoint(id));
    Client::builder().endpoints(endpoints).build().expect("well formed")
}

fn wait_in_queue(client: &Client, ttl: Duration) -> JoinHandle<Result<AcquireResponse, Error>> {
    let client = client.clone();
    tokio::spawn(async move {
        let ttl = Some(proto(ttl));
        let request = AcquireRequest { name: "lock".into(), ttl, ..Default::default() };
        client.locks().acquire(request).await
    })
}

async fn granted(waiter: JoinHandle<Result<AcquireResponse, Error>>) -> AcquireResponse {
    let grant = timeout(LIMIT, waiter).await.expect("the lock passes on");
    grant.expect("no panic").expect("a grant")
}

/// Waits until this many owners wait.
async fn line(client: &Client, waiters: u64) {
    eventually("the line", async || (describe(client).await.waiter_count == waiters).then_some(()))
        .await;
}

async fn describe(client: &Client) -> Lock {
    let request = DescribeRequest { name: "lock".into(), ..Default::default() };
    client.locks().describe(request).await.expect("read").lock.expect("the lock is described")
}
