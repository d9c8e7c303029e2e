//! A distributed lock: contenders, renewal, expiry, and a stale holder that is fenced off.
//!
//! A holder can pause for longer than its lock lasts, and then write as if nothing had happened.
//! So each grant has a fencing token, and the cluster refuses writes with an old one.

use std::{error::Error, time::Duration};

use quorate_client::{
    Client, Put, Reason,
    pb::{kv::v1::HeldLock, lock::v1::AcquireRequest},
};
use quorate_harness::Cluster;
use tokio::time::sleep;

/// A lock expires this long after its last renewal.
const TTL: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();

    client.kv().set("counter", "0").await?;
    tokio::try_join!(increment(&client), increment(&client), increment(&client))?;
    let counter = read(&client, "counter").await?;
    println!("three contenders each added 1 under the lock: the counter is {counter}");
    assert_eq!(counter, "3");

    renewal(&client).await?;
    fencing(&client).await?;
    cluster.stop_all().await;
    Ok(())
}

/// Without the lock, all contenders would read 0 and write 1.
async fn increment(client: &Client) -> Result<(), Box<dyn Error>> {
    let guard = client.locks().lock("counter").await?;
    let old: u64 = read(client, "counter").await?.parse()?;
    let put = Put::new("counter", (old + 1).to_string());
    client.kv().put(put.require_lock(guard.proof())).await?;
    guard.release().await?;
    Ok(())
}

async fn renewal(client: &Client) -> Result<(), Box<dyn Error>> {
    let work = sleep(2 * TTL);
    // The guard renews the lock in the background. If the lock is lost, the work is dropped.
    let guard = client.locks().lock("report").ttl(TTL).await?;
    guard.while_held(work).await?;

    assert!(client.locks().lock("report").try_acquire().await?.is_none());
    println!("a guard has renewed its lock for twice the TTL, and a contender is still refused");
    guard.release().await?;
    Ok(())
}

async fn fencing(client: &Client) -> Result<(), Box<dyn Error>> {
    // Without a guard nothing renews the lock, as in a process that is paused.
    let request =
        AcquireRequest { name: "report".into(), ttl: Some(TTL.try_into()?), ..Default::default() };
    let ada = client.locks().acquire(request).await?;
    println!("ada gets the lock with token {}, and pauses", ada.fencing_token);

    let bob = client.locks().lock("report").await?;
    client.kv().put(Put::new("author", "bob").require_lock(bob.proof())).await?;
    println!("her lock expires; bob gets it with token {}, and writes", bob.fencing_token());

    let stale = HeldLock { name: ada.name, fencing_token: ada.fencing_token };
    let write = client.kv().put(Put::new("author", "ada").require_lock(stale)).await;
    assert_eq!(write.expect_err("her token is old").reason(), Some(Reason::WrongFencingToken));
    assert_eq!(read(client, "author").await?, "bob");
    println!("ada wakes up, and her write is refused: bob's value stays");
    bob.release().await?;
    Ok(())
}

async fn read(client: &Client, key: &'static str) -> Result<String, Box<dyn Error>> {
    let entry = client.kv().get(key).await?.ok_or("the key is missing")?;
    Ok(String::from_utf8(entry.value.into())?)
}
