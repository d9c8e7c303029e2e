//! Wrong input, and the callers of another tenant.

use std::fmt::Debug;

use quorate::{
    client::{Client, Error, Reason, Token},
    pb::{
        auth::v1::{CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest},
        lock::v1::{AcquireRequest, BreakRequest, ReleaseRequest},
        shard::v1::{
            DefineRequest, DeleteRequest, Grant, ListRequest, ReportRequest, ShardSet, shard::State,
        },
    },
    testing::Cluster,
};

use super::set::{Set, definition, settings};
use crate::{PROGRAM, raw_grpc::span};

/// Checks the reason, and that the message contains this text.
#[track_caller]
fn refused(answer: Result<impl Debug, Error>, reason: Reason, text: &str) {
    let error = answer.expect_err(text);
    assert!(error.reason() == Some(reason) && error.message().contains(text), "{error:?}");
}

fn deletion(name: &str) -> DeleteRequest {
    DeleteRequest { name: name.to_owned(), ..Default::default() }
}

#[tokio::test]
async fn wrong_requests_and_other_tenants_are_refused() {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().start().await;
    wrong_settings_are_named(&cluster.client()).await;
    wrong_requests_change_no_shard(&cluster.client()).await;
    a_tenant_reaches_only_its_own_sets(&cluster).await;
}

async fn wrong_settings_are_named(client: &Client) {
    let (shards, good) = (client.shards(), || settings("wrong", 4));
    for (field, set) in [
        ("name", ShardSet { name: String::new(), ..good() }),
        ("service", ShardSet { service: "s".repeat(257), ..good() }),
        ("shard_count", settings("wrong", 0)),
        ("shard_count", settings("wrong", 4097)),
        ("moves_max", ShardSet { moves_max: 257, ..good() }),
        ("hand_over_timeout", ShardSet { hand_over_timeout: span(0, 1_000_000), ..good() }),
        ("restart_grace", ShardSet { restart_grace: span(-1, 0), ..good() }),
        ("critical_grace", ShardSet { critical_grace: span(3601, 0), ..good() }),
        ("lock_delay", ShardSet { lock_delay: span(61, 0), ..good() }),
    ] {
        refused(shards.define(definition(set)).await, Reason::InvalidArgument, field);
    }
    let zones = (0..17).map(|n| n.to_string()).collect();
    let too_many = definition(ShardSet { zones, ..good() });
    refused(shards.define(too_many).await, Reason::TooLarge, "zones");
    refused(shards.define(DefineRequest::default()).await, Reason::InvalidArgument, "set");

    let missing = Set { client: client.clone(), name: "wrong".to_owned() };
    let session = missing.register("a", "", 1).await;
    refused(missing.describe().await, Reason::ShardSetNotFound, "wrong");
    refused(missing.try_join("a", session).await, Reason::ShardSetNotFound, "wrong");
    refused(missing.pin(0, "a").await, Reason::ShardSetNotFound, "wrong");
    refused(shards.delete(deletion("wrong")).await, Reason::ShardSetNotFound, "wrong");
    let mut watch = shards.watch("wrong");
    refused(watch.next().await, Reason::ShardSetNotFound, "wrong");
}

async fn wrong_requests_change_no_shard(client: &Client) {
    let (shards, set) = (client.shards(), Set::define(client, settings("set", 4)).await);
    let session = set.join("a", "", 1).await;
    let before = set.settle(&[("a", 4)]).await;
    refused(shards.define(definition(settings("set", 5))).await, Reason::ShardSetExists, "4");
    let other = definition(ShardSet { moves_max: 1, ..settings("set", 4) });
    let kept = shards.define(DefineRequest { if_not_exists: true, ..other }).await.expect("kept");
    assert_eq!((kept.created, kept.set.expect("the set").moves_max), (false, 8));

    set.register("b", "", 1).await;
    refused(set.try_join("b", 0).await, Reason::InvalidArgument, "session_id");
    refused(set.try_join("b", session).await, Reason::InstanceReplaced, "\"b\"");
    refused(set.try_join("c", session).await, Reason::InstanceNotFound, "\"c\"");
    refused(set.pin(0, "b").await, Reason::InstanceNotFound, "\"b\"");
    refused(set.pin(4, "a").await, Reason::InvalidArgument, "4");
    refused(shards.delete(deletion("set")).await, Reason::ShardSetInUse, "set");
    let grant = Grant { shard: 0, fencing_token: before[0].fencing_token + 1 };
    let report = |count| ReportRequest {
        name: "set".to_owned(),
        session_id: session,
        released: vec![grant; count],
        ..Default::default()
    };
    assert_eq!(shards.report(report(1)).await.expect("answered").ignored, [0]);
    let too_many = shards.report(report(257)).await.expect_err("at most 256");
    assert_eq!(too_many.code(), tonic::Code::InvalidArgument, "{too_many}");
    let name = "shard/set/0".to_owned();
    let acquire = AcquireRequest { name, wait: span(0, 0), ..Default::default() };
    refused(client.locks().acquire(acquire).await, Reason::InvalidArgument, "shard/");
    assert_eq!(set.shards().await, before);
}

/// The client of a new user with one role.
async fn user(cluster: &Cluster, role: &str) -> Client {
    let (auth, token, name) = (cluster.client().auth(), Token::generate(), role.replace('/', "-"));
    let roles = vec![role.to_owned()];
    let request = CreateUserRequest { name: name.clone(), roles, ..Default::default() };
    auth.create_user(request).await.expect("a user");
    let secret = Some(token.secret());
    let request = CreateTokenRequest { user: name, secret, ..Default::default() };
    auth.create_token(request).await.expect("a token");
    cluster.client_as(Some(token))
}

async fn a_tenant_reaches_only_its_own_sets(cluster: &Cluster) {
    for name in ["shop", "bank"] {
        let request = CreateNamespaceRequest { name: name.to_owned(), ..Default::default() };
        cluster.client().auth().create_namespace(request).await.expect("a namespace");
    }
    let name = "shop/carts";
    let admin = Set::define(&user(cluster, "shop/admin").await, settings(name, 2)).await;
    let writer = Set { client: user(cluster, "shop/writer").await, name: name.to_owned() };
    let session = writer.join("a", "", 1).await;
    let shard = writer.one(State::Owned).await;
    writer.write("shop/k", &shard).await.expect("a member writes under its lock");
    let denied = Reason::PermissionDenied;
    refused(writer.pin(0, "a").await, denied, name);
    admin.pin(1, "a").await.expect("an administrator pins");

    let stranger = Set { client: user(cluster, "bank/admin").await, name: name.to_owned() };
    let (shards, locks) = (stranger.client.shards(), stranger.client.locks());
    refused(stranger.describe().await, denied, name);
    refused(shards.watch(name).next().await, denied, name);
    refused(stranger.try_join("a", session).await, denied, name);
    refused(stranger.step(&shard).await, denied, name);
    refused(stranger.pin(0, "a").await, denied, name);
    refused(stranger.write("bank/k", &shard).await, denied, name);
    refused(shards.delete(deletion(name)).await, denied, name);
    // A set over the other tenant's service would show its instances.
    let spy = ShardSet { service: name.to_owned(), ..settings("bank/spy", 1) };
    refused(shards.define(definition(spy)).await, denied, name);
    let (lock, fencing_token) = (writer.lock(&shard).name, shard.fencing_token);
    let release = ReleaseRequest { name: lock.clone(), fencing_token, ..Default::default() };
    refused(locks.release(release).await, denied, name);
    let breaking = BreakRequest { name: lock, reason: "a test".to_owned(), ..Default::default() };
    refused(locks.break_lock(breaking).await, denied, name);
    let list = |prefix: &str| ListRequest { prefix: prefix.to_owned(), ..Default::default() };
    assert_eq!(shards.list(list("shop/")).await.expect("listed").sets, []);
    assert_eq!(writer.client.shards().list(list("shop/")).await.expect("listed").sets.len(), 1);
    assert_eq!(writer.shards().await[0], shard);
}
