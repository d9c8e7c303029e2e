//! A handle renews and removes only what it created. `crates/server/state-machine/src/machine/handle_tests.rs` has the table of
//! the other calls.

use std::time::Duration;

use quorate::{
    client::{Client, Reason, Registration, RegistrationState},
    pb::{
        discovery::v1::{RegisterRequest, RenewRequest, ResolveRequest},
        lock::v1 as lock,
    },
    testing::Cluster,
};

use crate::{PROGRAM, cli::Cli, eventually, raw_grpc::span};

async fn addresses(client: &Client) -> Vec<String> {
    let request = ResolveRequest { service: "web".to_owned(), ..Default::default() };
    let found = client.discovery().resolve(request).await.expect("resolved");
    found.instances.into_iter().map(|instance| instance.address).collect()
}

async fn register(client: &Client, address: &str) -> Registration {
    let request = client.discovery().register("web", address).instance_id("web-1");
    request.ttl(Duration::from_secs(2)).await.expect("registered")
}

#[tokio::test]
async fn a_replaced_registration_leaves_its_successor_alone_and_returns_when_that_expires() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    let (first, second) = (register(&client, "host:1").await, register(&client, "host:2").await);
    let replaced = Some(Reason::InstanceReplaced);
    assert_eq!(first.drain().await.expect_err("not its own").reason(), replaced);
    let id = first.response().registration_id.to_string();
    let deregister = ["service", "deregister", "web", "web-1", "--registration-id", &id];
    Cli::of(&cluster).fails(&deregister, 64 + 9).await;
    assert_eq!(first.deregister().await.expect_err("not its own").reason(), replaced);
    assert_eq!(addresses(&client).await, ["host:2"]);

    // A process that registers and dies.
    let (service, instance_id) = ("web".to_owned(), "web-1".to_owned());
    let dead = RegisterRequest {
        service: service.clone(),
        instance_id: instance_id.clone(),
        address: "host:3".to_owned(),
        ttl: span(60, 0),
        ..Default::default()
    };
    let discovery = client.discovery();
    discovery.register_instance(dead.clone()).await.expect("registered");
    let registration_id = second.response().registration_id;
    let renewal = discovery.renew(RenewRequest { service, instance_id, registration_id }).await;
    assert_eq!(renewal.expect_err("not its own").reason(), replaced);
    eventually("the handle to notice", async || {
        matches!(second.state(), RegistrationState::Missing(_)).then_some(())
    })
    .await;
    assert!(!second.is_confirmed());
    discovery.register_instance(RegisterRequest { ttl: span(1, 0), ..dead }).await.expect("again");
    eventually("the living process to return", async || {
        (addresses(&client).await == ["host:2"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_former_holder_does_not_renew_the_lock_of_its_successor() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    let token = async || {
        let line = cli.ok(&["lock", "acquire", "l"]).await;
        line.split_whitespace().find_map(|word| word.parse::<u64>().ok()).expect("a token")
    };
    let old = token().await;
    cli.ok(&["lock", "break", "l", "--reason", "test"]).await;
    let new = token().await;
    let locks = cluster.client().locks();
    let renew = |fencing_token| locks.renew(lock::RenewRequest { name: "l".into(), fencing_token });
    assert_eq!(renew(old).await.expect_err("broken").reason(), Some(Reason::WrongFencingToken));
    renew(new).await.expect("held");
}
