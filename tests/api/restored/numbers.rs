//! When the Rust client's versions and positions are refused, and when they are accepted again.

use quorate::{
    client::{Append, Client, Error, EventsOf, Filter, Txn},
    pb::{
        config::v1::{Format, PublishRequest},
        event::v1::{DeleteStreamRequest, EraseStreamRequest},
        kv::v1::{
            Compare,
            compare::{Operator, Target},
        },
    },
};

use super::{Site, append, append_after, assert_lost, read};
use crate::eventually;

async fn publish(client: &Client, text: &str, expected_version: Option<u64>) -> Result<u64, Error> {
    let request = PublishRequest::new("doc", Format::Json, text);
    Ok(client.configs().publish(PublishRequest { expected_version, ..request }).await?.version)
}

async fn has_version(client: &Client, version: u64) -> Result<bool, Error> {
    let (operator, target) = (Operator::Equal.into(), Some(Target::Version(version)));
    let condition = Compare { key: "key".into(), operator, target, ..Compare::default() };
    Ok(client.kv().txn(Txn::new().when(condition)).await?.succeeded)
}

#[tokio::test]
async fn a_lost_number_is_refused_until_the_client_has_read_it_again() {
    let mut site = Site::start().await;
    let client = site.cluster.client();
    let write = async |client: &Client, text: &str| {
        append(client, "s", 1).await;
        client.kv().set("key", text.to_owned()).await.unwrap();
        publish(client, text, None).await.unwrap();
    };
    append(&client, "kept", 1).await;
    write(&client, "1").await;
    site.save("backup").await;
    write(&client, "2").await;
    site.restore("backup").await;
    write(&site.cluster.client(), "3").await;

    // Neither other calls nor a repetition make the client forget.
    let unless = || Append::to("x").event("T", "{}").unless(Filter::default().kind("None"), 3);
    for _ in 0..2 {
        assert_lost(append_after(&client, "s", 2).await);
        assert_lost(read(&client, EventsOf::stream("s").from(3)).await);
        assert_lost(read(&client, EventsOf::all().from(4)).await);
        assert_lost(client.events().append(unless()).await);
        assert_lost(publish(&client, "4", Some(2)).await);
        assert_lost(has_version(&client, 2).await);
        client.kv().set("plain", "put").await.unwrap();
        client.locks().lock("lock").await.unwrap().release().await.unwrap();
    }
    // The program stores its version only now, after responses of the new cluster.
    let old_id = client.cluster_id().unwrap();
    // What the backup has continues.
    assert_eq!(append_after(&client, "kept", 1).await.unwrap(), 2);
    assert_eq!(append_after(&client, "kept", 2).await.unwrap(), 3);

    assert_eq!(read(&client, EventsOf::stream("s").from(2)).await.unwrap(), 2);
    assert_lost(append_after(&client.with_cluster_id(&old_id), "s", 2).await);
    assert_eq!(append_after(&client, "s", 2).await.unwrap(), 3);
    client.configs().get("doc").await.unwrap();
    assert_eq!(publish(&client, "4", Some(2)).await.unwrap(), 3);
    client.kv().get("key").await.unwrap();
    assert!(has_version(&client, 2).await.unwrap());

    // Its own appends have passed the position, but it has not read the events before it.
    assert_lost(read(&client, EventsOf::all().from(4)).await);
    read(&client.without_restore_check(), EventsOf::all().from(6)).await.unwrap();
    assert_lost(read(&client, EventsOf::all().from(4)).await);
    client.accept_restore();
    read(&client, EventsOf::all().from(4)).await.unwrap();
    let new_id = client.cluster_id().unwrap();
    assert_eq!(append_after(&client.with_cluster_id(&new_id), "s", 3).await.unwrap(), 4);
}

#[tokio::test]
async fn a_version_is_refused_if_its_stream_was_erased_and_filled_again_after_the_restore() {
    let mut site = Site::start().await;
    let old = site.cluster.client();
    append(&old, "s", 1).await;
    site.save("backup").await;
    append(&old, "s", 1).await;
    site.restore("backup").await;
    let new = site.cluster.client();
    let delete = DeleteStreamRequest { stream: "s".into(), ..Default::default() };
    new.events().delete_stream(delete).await.unwrap();
    let erase = EraseStreamRequest { stream: "s".into(), ..Default::default() };
    new.events().erase_stream(erase).await.unwrap();
    let refill = async || new.events().append(Append::to("s").event("T", "{}")).await.ok();
    assert_eq!(eventually("the erasure to release the name", refill).await.last_version, 1);
    assert_lost(append_after(&old, "s", 1).await);
    append(&new, "s", 1).await;
    assert_lost(append_after(&old, "s", 2).await);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn numbers_are_checked_across_several_restores_and_between_two_of_one_backup() {
    let mut site = Site::start().await;
    let first = site.cluster.client();
    append(&first, "s", 1).await;
    site.save("first").await;
    append(&first, "s", 1).await;
    let first_id = first.cluster_id().unwrap();
    site.restore("first").await;
    let second = site.cluster.client();
    append(&second, "s", 2).await;
    site.save("second").await;
    append(&second, "s", 1).await;
    let ids = [first_id, second.cluster_id().unwrap()];
    assert_ne!(ids[0], ids[1]);

    let shared = async |site: &Site, id: &str| {
        let mut accepted = 0;
        for version in 1..=4 {
            let client = site.cluster.client().with_cluster_id(id);
            match read(&client, EventsOf::stream("s").from(version + 1)).await {
                Ok(_) => accepted = version,
                refused => assert_lost(refused),
            }
        }
        accepted
    };
    site.restore("second").await;
    append(&site.cluster.client(), "s", 5).await;
    assert_eq!([shared(&site, &ids[0]).await, shared(&site, &ids[1]).await], [1, 3]);
    site.restore("first").await;
    append(&site.cluster.client(), "s", 5).await;
    assert_eq!([shared(&site, &ids[0]).await, shared(&site, &ids[1]).await], [1, 0]);
}
