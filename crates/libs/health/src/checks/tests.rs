//! The ready-made checks against real sockets and files. `tests/databases` has the databases.

use std::{path::Path, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket},
    time::{advance, timeout},
};
use tonic::transport::{Server, server::TcpIncoming};

use super::*;
use crate::{Check, Outcome, Verdict};

const LIMIT: Duration = Duration::from_secs(30);

async fn listen() -> (TcpListener, Target) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::new("app.invalid:80").unwrap().resolved(listener.local_addr().unwrap());
    (listener, target)
}

/// Checks a server that sends `response` and keeps the connection open.
async fn http(response: &str) -> Outcome {
    let (listener, target) = listen().await;
    let check = Http::new(target, "/up?deep=1").unwrap();
    let server = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(socket.read_u8().await.unwrap());
        }
        assert!(request.starts_with(b"GET /up?deep=1 HTTP/1.1\r\nhost: app.invalid:80\r\n"));
        let _may_be_closed = socket.write_all(response.as_bytes()).await;
        socket
    };
    timeout(LIMIT, async { tokio::join!(check.run(), server).0 }).await.unwrap()
}

#[tokio::test]
async fn http_checks_the_status_alone_and_follows_no_redirect() {
    for (code, outcome) in [
        (200, Outcome::passing()),
        (429, Outcome::degraded("HTTP 429 Too Many Requests")),
        (302, Outcome::failing("HTTP 302 Found")),
        (503, Outcome::failing("HTTP 503 Service Unavailable")),
    ] {
        let head = format!("HTTP/1.1 {code} secret\r\nlocation: /\r\ncontent-length: 9\r\n\r\n");
        assert_eq!(http(&head).await, outcome);
    }
}

#[tokio::test]
async fn http_accepts_the_responses_of_careless_servers() {
    let headers = |lines: &str| format!("HTTP/1.1 200 OK\r\n{lines}\r\n");
    for response in [
        headers(&(0..4_096).map(|n| format!("x{n}: 1\r\n")).collect::<String>()),
        headers(&format!("set-cookie: {}\r\n", "x".repeat(60_000))),
        headers("x: folded\r\n over\r\n\ttwo lines\r\n"),
        headers("x : a space before the colon\r\n"),
        headers(" x: a space before the first name\r\n"),
        headers("no colon\r\n"),
        headers("a name with spaces: 1\r\nä: ö\r\n: no name\r\n"),
        headers("x: \x01\r\n"),
        "HTTP/1.0 200\nx: no reason and no carriage return\n\n".to_owned(),
    ] {
        assert_eq!(http(&response).await, Outcome::passing(), "{response:.60}");
        let failure = response.replacen("200", "500", 1);
        assert_eq!(http(&failure).await, Outcome::failing("HTTP 500 Internal Server Error"));
    }
}

#[tokio::test]
async fn a_run_reads_a_bounded_number_of_bytes() {
    let after = |hints| "HTTP/1.1 103 Hints\r\n\r\n".repeat(hints) + "HTTP/1.1 200 OK\r\n\r\n";
    assert_eq!(http(&after(2)).await.verdict, Verdict::Passing);
    assert_eq!(http(&after(4_000)).await.verdict, Verdict::Failing);
}

#[tokio::test]
async fn a_dropped_run_closes_its_connection() {
    async fn abandon(check: impl Check, listener: &TcpListener) {
        let run = tokio::spawn(async move { check.run().await });
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        run.abort();
        socket.read_to_end(&mut Vec::new()).await.unwrap();
    }
    let (listener, target) = listen().await;
    timeout(LIMIT, abandon(Grpc::new(target.clone(), ""), &listener)).await.unwrap();
    timeout(LIMIT, abandon(Http::new(target, "/").unwrap(), &listener)).await.unwrap();
}

#[tokio::test]
async fn tcp_passes_only_if_the_port_listens() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let check = Tcp::new(Target::new(&socket.local_addr().unwrap().to_string()).unwrap());
    assert!(check.run_within(LIMIT).await.detail.starts_with("cannot connect to 127.0.0.1:"));
    let _listener = socket.listen(1).unwrap();
    assert_eq!(check.run_within(LIMIT).await, Outcome::passing());
}

#[tokio::test]
async fn grpc_understands_the_server_of_tonic_health() {
    let (listener, target) = listen().await;
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("down", tonic_health::ServingStatus::NotServing).await;
    tokio::spawn(Server::builder().serve_with_incoming(service, TcpIncoming::from(listener)));
    for (service, outcome) in [
        ("", Outcome::passing()),
        ("down", Outcome::failing("NOT_SERVING")),
        ("other", Outcome::failing("gRPC status NotFound")),
    ] {
        assert_eq!(Grpc::new(target.clone(), service).run_within(LIMIT).await, outcome);
    }
}

#[test]
fn a_bad_address_or_path_is_refused() {
    for address in ["", "host", ":80", "host:99999", "user@host:80", "http://host:80"] {
        assert_eq!(Target::new(address).unwrap_err().field, "address");
    }
    for path in ["", "*", "up", "/ HTTP/1.1\r\nx: y"] {
        assert_eq!(Http::new(Target::new("[::1]:80").unwrap(), path).unwrap_err().field, "path");
    }
}

#[tokio::test]
async fn disk_space_is_compared_with_both_limits() {
    for (path, degraded, failing, verdict) in [
        (".", 1, 1, Verdict::Passing),
        (".", u64::MAX, 1, Verdict::Degraded),
        (".", u64::MAX, u64::MAX, Verdict::Failing),
        ("missing", 0, 0, Verdict::Failing),
    ] {
        assert_eq!(DiskSpace::new(path, Limits { degraded, failing }).run().await.verdict, verdict);
    }
}

#[test]
fn memory_uses_the_tightest_limit_of_the_machine_and_the_cgroups() {
    let measure = |cgroup: &str| {
        let files = [
            ("/proc/meminfo", "MemTotal: 1024000 kB\nMemFree: 1 kB\nMemAvailable: 512000 kB\n"),
            ("/proc/self/cgroup", cgroup),
            ("/sys/fs/cgroup/pod/app/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/app/memory.current", "1\n"),
            ("/sys/fs/cgroup/pod/memory.max", "104857600\n"),
            ("/sys/fs/cgroup/pod/memory.current", "104857600\n"),
            ("/sys/fs/cgroup/pod/memory.stat", "active_file 7\ninactive_file 10485760\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2097152\n"),
            ("/sys/fs/cgroup/memory/memory.usage_in_bytes", "2097152\n"),
        ];
        Memory::new(Limits { degraded: 80, failing: 95 }).measure(|path| {
            files.iter().filter(|file| Path::new(file.0) == path).map(|file| file.1).collect()
        })
    };
    assert_eq!(measure("0::/\n"), Outcome::new(Verdict::Passing, "50% of 1000 MiB in use"));
    assert_eq!(measure("0::/pod/app\n"), Outcome::degraded("90% of 100 MiB in use"));
    assert_eq!(measure("5:cpu:/\n4:memory:/docker/1\n"), Outcome::failing("100% of 2 MiB in use"));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn memory_is_read_from_the_kernel() {
    let memory = Memory::new(Limits { degraded: 0, failing: 100 });
    assert_eq!(memory.run().await.verdict, Verdict::Degraded);
    let resident = ResidentMemory::new(Limits { degraded: 1 << 20, failing: 1 << 34 });
    assert_eq!(resident.run().await.verdict, Verdict::Degraded);
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_the_event_loop_between_two_runs_is_reported_once() {
    let second = Duration::from_secs(1);
    let check = EventLoopLag::new(Limits { degraded: second, failing: 5 * second });
    for (stall, verdict) in [(2, Verdict::Degraded), (6, Verdict::Failing), (0, Verdict::Passing)] {
        advance(stall * second).await;
        timeout(second, std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(check.run().await.verdict, verdict);
    }
}
