//! Who makes way in a pool, and when.

use std::{net::SocketAddr, sync::Arc};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, advance, timeout},
};
use tokio_stream::StreamExt as _;

use crate::{
    Caller, Connection, ConnectionLimits, ConnectionMemory, Incoming, ListenOptions, Meter, Pool,
    accept::Source, incoming,
};
use quorate_runtime::tcp::TcpListener;
use quorate_types::Duration;

const LIMIT: Duration = Duration::from_secs(30);

fn clients(connections_max: usize, is_enforced: bool) -> (Arc<Pool>, Arc<ConnectionMemory>) {
    let limits = ConnectionLimits {
        connections_max,
        peer_connections_max: 0,
        unauthenticated_bytes_max: 4 << 20,
        streams_per_connection_max: 0,
        header_bytes_max: 0,
        handshake_timeout: Duration::from_secs(5),
        keepalive_interval: LIMIT,
        keepalive_timeout: LIMIT,
    };
    let memory = ConnectionMemory::new(64 << 20);
    memory.set_enforced(is_enforced);
    (Pool::for_clients(&limits, &memory), memory)
}

/// A connection from loopback, after `classify`.
fn add(pool: &Pool, classify: fn(&Caller)) -> Caller {
    let from = SocketAddr::from(([127, 0, 0, 1], 1));
    let (caller, meter): (_, Arc<dyn Meter>) = (Caller::in_plaintext(from.ip()), Arc::new(()));
    let id = pool.insert(&caller, "client", from, &meter);
    classify(&caller);
    pool.update(id);
    caller
}

fn source(host: u8) -> Source {
    Source::new("client", [127, 0, 0, host].into())
}

/// An unknown caller, a probe, a guest and a user.
fn one_of_each(pool: &Pool) -> [Caller; 4] {
    let classes: [fn(&Caller); 4] =
        [|_| {}, Caller::admit_as_probe, Caller::admit_as_guest, Caller::authenticate];
    classes.map(|classify| add(pool, classify))
}

async fn run(pool: &Pool, seconds: u64) {
    for _ in 0..seconds {
        advance(Duration::from_secs(1)).await;
        pool.sweep();
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_begins_when_permissions_are_enforced_and_spares_users_and_guests() {
    let (pool, memory) = clients(4_096, false);
    let (callers, late) = (one_of_each(&pool), add(&pool, |_| {}));
    let closed = || callers.each_ref().map(Caller::is_closed);
    run(&pool, 60).await;
    assert!(!callers[0].is_budgeted());
    memory.set_enforced(true);
    run(&pool, 11).await;
    let start = Instant::now();
    timeout(LIMIT, callers[0].expired()).await.expect("its server is asked to end it");
    assert_eq!((start.elapsed(), closed()), (Duration::ZERO, [false; 4]));
    late.authenticate();
    run(&pool, 2).await;
    assert_eq!(closed(), [true, true, false, false]);
    assert!(!late.is_closed(), "its last call was in time");
    run(&pool, 60).await;
    assert_eq!(closed(), [true, true, false, false]);
}

#[tokio::test]
async fn a_flood_displaces_no_probe_guest_or_user_even_if_it_asks_for_the_health() {
    for (is_enforced, expected) in [(true, [true, false, false, false]), (false, [false; 4])] {
        let (pool, _) = clients(1_024, is_enforced);
        let callers = one_of_each(&pool);
        let flood: Vec<_> = (0..600).map(|_| add(&pool, Caller::admit_as_probe)).collect();
        assert_eq!(callers.each_ref().map(Caller::is_closed), expected);
        let open = flood.iter().filter(|caller| !caller.is_closed()).count();
        assert_eq!(open, if is_enforced { 256 + 7 } else { 600 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_beyond_the_limit_stays_only_if_another_leaves_in_time() {
    let (pool, memory) = clients(2, false);
    let callers = [(); 4].map(|()| add(&pool, |_| {}));
    assert_eq!(callers.each_ref().map(Caller::is_budgeted), [false, false, true, true]);
    assert!(memory.admit(&callers[2]).is_err());
    pool.remove(0);
    callers[0].keep(None);
    run(&pool, 13).await;
    assert_eq!(callers.each_ref().map(Caller::is_closed), [false, false, false, true]);
    assert!(!callers[2].is_budgeted());
}

#[tokio::test]
async fn the_bytes_of_a_stranger_take_nothing_from_users_and_close_it_before_small_ones() {
    let (pool, memory) = clients(4_096, true);
    let (small, large) = (add(&pool, |_| {}), add(&pool, |_| {}));
    let _small = memory.bytes(Some(&small)).take(1 << 10).unwrap();
    let _large = memory.bytes(Some(&large)).take(64 << 20).unwrap();
    let user = add(&pool, Caller::authenticate);
    assert!(!memory.bytes(Some(&user)).is_full());
    assert_eq!(memory.buffered_bytes(), (64 << 20) + (1 << 10));
    [0, 1].into_iter().for_each(|id| pool.update(id));
    assert_eq!([small.is_closed(), large.is_closed()], [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_users_is_queued_and_displaces_none_and_strangers_delay_it_only_briefly() {
    let (pool, _) = clients(256, true);
    let mut users = Vec::new();
    for id in 0..2_000 {
        while pool.wait_for_logins(source(1)).await {}
        let (pool, user) = (Arc::clone(&pool), add(&pool, |_| {}));
        users.push(tokio::spawn(async move {
            tokio::time::sleep_until(Instant::now() + Duration::from_millis(100)).await;
            user.authenticate();
            pool.update(id);
            user.is_closed()
        }));
    }
    for user in users {
        assert!(!user.await.unwrap());
    }
    let start = Instant::now();
    for _ in 0..2_000 {
        while pool.wait_for_logins(source(1)).await {}
        add(&pool, |_| {});
    }
    assert!(start.elapsed() < Duration::from_secs(2) && pool.evictions() > 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_address_that_crowds_the_budget_waits_for_logins() {
    let (pool, _) = clients(256, true);
    let _crowd = [(); 64].map(|()| add(&pool, |_| {}));
    assert!(pool.wait_for_logins(source(1)).await);
    assert!(!pool.wait_for_logins(source(2)).await);
    assert_eq!([1, 2].map(|host| pool.has_priority(source(host))), [false, true]);
}

#[tokio::test]
async fn a_name_without_an_identity_is_good_for_one_call_on_the_peer_port() {
    let pool = Pool::for_peers(256, &ConnectionMemory::unlimited());
    let lanes = Arc::new(tokio::sync::Semaphore::new(3));
    let call = |caller: &Caller| caller.count_call(crate::call_bytes("/"));
    let [peer, stranger, late] = [1, 1, 2].map(|calls| {
        let caller = add(&pool, |_| {});
        (0..calls).for_each(|_| call(&caller));
        caller.admit_for_one_call(Arc::clone(&lanes).try_acquire_owned().unwrap());
        caller
    });
    assert_eq!([&peer, &stranger, &late].map(Caller::is_budgeted), [false, false, true]);
    peer.authenticate();
    assert_eq!(lanes.available_permits(), 2);
    [&peer, &stranger].into_iter().for_each(call);
    assert_eq!([&peer, &stranger].map(Caller::is_closed), [false, true]);
}

async fn connect(address: SocketAddr, accepted: &mut Incoming) -> (TcpStream, Connection) {
    let client = TcpStream::connect(address).await.unwrap();
    let next = timeout(LIMIT, accepted.next()).await.expect("it is accepted");
    (client, next.unwrap().unwrap())
}

#[tokio::test]
async fn a_stranger_gives_its_socket_to_a_new_connection_whatever_its_protocol_is() {
    let (pool, memory) = clients(2, true);
    let listener =
        TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap();
    let meter = Arc::new(());
    let options =
        ListenOptions { listener: "any", pool, handshake_timeout: LIMIT * 2, tls: None, meter };
    let mut accepted = incoming(listener, options);
    let mut clients = Vec::new();
    for number in 0..6 {
        let (client, mut connection) = connect(address, &mut accepted).await;
        if number == 0 {
            connection.caller().authenticate();
        }
        tokio::spawn(async move {
            while let Ok(byte) = connection.read_u8().await {
                let _gone = connection.write_u8(byte).await;
            }
        });
        clients.push(client);
    }
    let mut served = Vec::new();
    for client in &mut clients {
        let _closed = client.write_u8(7).await;
        served.push(timeout(LIMIT, client.read_u8()).await.expect("an answer or the end").is_ok());
    }
    assert_eq!(served, [true, false, false, false, true, true]);
    assert_eq!(memory.state_bytes(), 3 * (32 << 10));
}
