//! Puts through one put stream of Quorate, with as many in flight as its flow control permits. Each
//! is durable before it is acknowledged. etcd has no equivalent, so there is nothing to compare.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, mpsc},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    cells::{key, scattered},
    connection::channel,
    error::Error,
    pb::kv::{PutStreamRequest, StreamedPut, kv_service_client::KvServiceClient},
};
use quorate_harness::load::Times;

/// How many puts one message holds.
const BATCH: u64 = 64;

/// How many messages may be unacknowledged.
const WINDOW: usize = 128;

/// Puts a second through one stream to a member, at random ones of so many keys.
pub(crate) async fn measure(
    member: SocketAddr,
    times: Times,
    value_size: usize,
    keys: u64,
) -> Result<f64, Error> {
    let from = Instant::now() + times.warm_up;
    let until = from + times.measured;
    let numbers = (0..).take_while(move |number| number % BATCH != 0 || Instant::now() < until);
    let mut counted = 0;
    // Each call overwrites other keys.
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    let count = |puts| counted += if (from..until).contains(&Instant::now()) { puts } else { 0 };
    send(member, value_size, numbers.map(move |number| scattered(call, number) % keys), count)
        .await?;
    Ok(counted as f64 / times.measured.as_secs_f64())
}

/// Puts the keys with these numbers, and reports how many more are acknowledged.
pub(crate) async fn send(
    member: SocketAddr,
    value_size: usize,
    mut numbers: impl Iterator<Item = u64> + Send + 'static,
    mut count: impl FnMut(u64),
) -> Result<(), Error> {
    let value = Bytes::from(vec![b'x'; value_size]);
    let (sender, receiver) = mpsc::channel(WINDOW);
    let capacity = Arc::new(Semaphore::new(WINDOW));
    let sent = Arc::new(AtomicU64::new(0));
    let (gate, total) = (capacity.clone(), sent.clone());
    tokio::spawn(async move {
        while let Ok(place) = gate.acquire().await {
            // The acknowledgement gives it back.
            place.forget();
            let put = |number| StreamedPut {
                key: key(number),
                value: value.clone(),
                ..StreamedPut::default()
            };
            let puts: Vec<_> = numbers.by_ref().take(BATCH as usize).map(put).collect();
            total.fetch_add(puts.len() as u64, Ordering::Relaxed);
            let request = PutStreamRequest { puts, ..PutStreamRequest::default() };
            if request.puts.is_empty() || sender.send(request).await.is_err() {
                return;
            }
        }
    });
    let mut client = KvServiceClient::new(channel(member).await?);
    let mut answers = client.put_stream(ReceiverStream::new(receiver)).await?.into_inner();
    let (mut acknowledged, mut freed) = (0, 0);
    while let Some(answer) = answers.message().await? {
        count(answer.last_sequence - acknowledged);
        acknowledged = answer.last_sequence;
        let done = usize::try_from(acknowledged / BATCH)?;
        capacity.add_permits(done - freed);
        freed = done;
    }
    if acknowledged != sent.load(Ordering::Relaxed) {
        return Err("the stream ended before everything was acknowledged".into());
    }
    Ok(())
}
