//! Tests of the DNS interface with the real dig.

use std::net::SocketAddr;

use quorate::{
    pb::discovery::v1::{Health, InstanceState, RegisterRequest},
    server::Addresses,
    testing::Cluster,
};
use tokio::process::Command;

use crate::{PROGRAM, settle};

/// A node that answers DNS queries about these instances; `None` without dig.
async fn node(instances: impl IntoIterator<Item = RegisterRequest>) -> Option<Cluster> {
    if !crate::skip::installed("dig") {
        return None;
    }
    let settings = "dns_listen = '127.0.0.1:0'\ndns_domain = 'q.test'";
    let cluster = Cluster::builder(1).program(PROGRAM).settings(settings).start().await;
    let cluster = settle(cluster).await;
    let discovery = cluster.client().discovery();
    for instance in instances {
        discovery.register_instance(instance).await.expect("it is valid");
    }
    Some(cluster)
}

fn web(address: &str) -> RegisterRequest {
    RegisterRequest { service: "web".into(), address: address.into(), ..Default::default() }
}

/// The lines that dig prints, sorted.
async fn dig(cluster: &Cluster, args: &str) -> String {
    let dns = Addresses::read(cluster.data_dir(1)).expect("it runs").dns.expect("DNS is on");
    let args = format!("@{} -p {} {args}", dns.ip(), dns.port());
    let output = Command::new("dig").args(args.split(' ')).output().await.expect("dig starts");
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success(), "{args}: {text}");
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines.join("\n")
}

#[tokio::test]
async fn dig_finds_the_healthy_instances_over_udp_and_tcp() {
    let instances = [
        RegisterRequest { zone: "eu".into(), weight: 7, ..web("10.0.0.1:80") },
        web("10.0.0.1:81"),
        web("[fd00::1]:82"),
        web("host.example:83"),
        RegisterRequest { health: Health::Warning.into(), ..web("10.0.0.2:84") },
        RegisterRequest { health: Health::Critical.into(), zone: "us".into(), ..web("10.0.0.3:1") },
        RegisterRequest { state: InstanceState::Draining.into(), ..web("10.0.0.4:1") },
        RegisterRequest { state: InstanceState::Maintenance.into(), ..web("10.0.0.5:1") },
        RegisterRequest { service: "WEB".into(), ..web("10.0.0.6:1") },
        RegisterRequest { service: "Shop".into(), zone: "EU".into(), ..web("10.0.0.7:1") },
        RegisterRequest { service: "SHOP".into(), ..web("10.0.0.8:1") },
        RegisterRequest { service: "Shopping".into(), ..web("10.0.0.9:1") },
        RegisterRequest { service: "db".into(), ..web("one.example:1") },
        RegisterRequest { service: "db".into(), ..web("two.example:1") },
    ];
    let Some(cluster) = node(instances).await else { return };
    let SocketAddr::V4(own) = cluster.peer_address(1) else { panic!("tests use IPv4") };
    let name_server = format!("{:08x}.addr.q.test.", own.ip().to_bits());
    let srv = "1 1 81 0a000001.addr.q.test.\n\
               1 1 82 fd000000000000000000000000000001.addr.q.test.\n\
               1 1 83 host.example.\n\
               1 1 84 0a000002.addr.q.test.\n\
               1 7 80 0a000001.addr.q.test.";
    for (query, expected) in [
        ("wEb.Service.Q.test A", "10.0.0.1\n10.0.0.2"),
        ("web.service.q.test AAAA", "fd00::1"),
        ("eu.web.service.q.test A", "10.0.0.1"),
        ("shop.service.q.test A", "10.0.0.7"),
        ("eu.SHOP.service.q.test A", "10.0.0.7"),
        ("_db._tcp.service.q.test A", ""),
        ("q.test NS", &name_server),
        ("web.service.q.test SRV", srv),
        ("_web._tcp.service.q.test SRV", srv),
        ("0a000002.addr.q.test A", "10.0.0.2"),
        ("fd000000000000000000000000000001.addr.q.test AAAA", "fd00::1"),
    ] {
        for transport in ["+notcp", "+tcp"] {
            assert_eq!(
                dig(&cluster, &format!("+short {transport} {query}")).await,
                expected,
                "{query}"
            );
        }
    }
    for (query, status, part) in [
        ("eu.web.service.q.test SRV", "NOERROR", "10.0.0.1"),
        ("us.web.service.q.test A", "NOERROR", "ANSWER: 0"),
        ("+noquestion +nocmd sHoP.sErViCe.q.TeSt A", "NOERROR", "sHoP.sErViCe.q.TeSt."),
        ("db.service.q.test A", "ANSWER: 1,", "CNAME"),
        ("db.service.q.test SRV", "ANSWER: 2,", "two.example."),
        ("q.test NS", "ADDITIONAL: 2", &name_server),
        ("q.test SOA", "ANSWER: 1,", "hostmaster.q.test."),
        ("+dnssec q.test ANY", "ANSWER: 2,", "flags: do;"),
        ("sho.service.q.test A", "NXDOMAIN", "SOA"),
        ("service.q.test A", "NOERROR", "SOA"),
        ("other.service.q.test A", "NXDOMAIN", "SOA"),
        ("web.service.example A", "REFUSED", "ANSWER: 0"),
        ("+opcode=update q.test", "NOTIMP", "opcode: UPDATE"),
        ("+edns=1 +noednsneg q.test", "BADVERS", "version: 0"),
    ] {
        let text = dig(&cluster, query).await;
        assert!(text.contains(status) && text.contains(part), "{text}");
    }
}

#[tokio::test]
async fn a_large_answer_is_truncated_over_udp_and_complete_over_tcp() {
    let Some(cluster) = node((0..50).map(|n| web(&format!("10.0.0.{n}:80")))).await else { return };
    for (query, bytes_max, truncated) in
        [("A +noedns", 512, true), ("A", 1_232, false), ("SRV +bufsize=4096", 1_232, true)]
    {
        let text = dig(&cluster, &format!("+ignore web.service.q.test {query}")).await;
        let bytes = text.lines().find_map(|line| line.split_once("rcvd: ")?.1.parse::<u16>().ok());
        assert!(
            bytes.expect("dig prints it") <= bytes_max && !text.contains("ANSWER: 0"),
            "{text}"
        );
        assert_eq!(text.contains(" tc "), truncated, "{text}");
        let retried = dig(&cluster, &format!("web.service.q.test {query}")).await;
        assert!(retried.contains("ANSWER: 50,"), "{retried}");
    }
}

#[tokio::test]
async fn dns_is_off_by_default() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    assert_eq!(Addresses::read(cluster.data_dir(1)).expect("it runs").dns, None);
}
