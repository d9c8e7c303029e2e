//! Writes many keys over one stream: puts are buffered, sent in messages, and acknowledged in
//! order.
//!
//! A background task sends the stream and keeps each put until it is acknowledged. If the
//! connection breaks, it continues at another node with the same stream id, so that each put takes
//! effect once and in order. The amount of unacknowledged data is limited; a faster writer waits.

use std::{
    collections::VecDeque,
    mem, pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use uuid::Uuid;

use crate::{
    Client, Error,
    call::{Attempts, ESTABLISHED_AFTER, Limit},
};
use quorate_balance::Picked;
use quorate_proto::{
    MESSAGE_PUTS_MAX,
    kv::v1::{
        PutStreamRequest, PutStreamResponse, StreamedPut, kv_service_client::KvServiceClient,
    },
};
use quorate_types::Revision;

/// The background task, as errors name it.
const TASK: &str = "the put stream";

/// The default maximum number of puts per message.
const MESSAGE_PUTS: usize = 512;

/// The maximum size of a message in bytes, unless a single put is larger.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of full messages in the buffer.
const BUFFERED_MESSAGES_MAX: usize = 4;

/// The maximum number of unacknowledged bytes, unless a single message is larger.
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// The maximum number of unacknowledged puts, unless a single message has more.
const WINDOW_PUTS_MAX: u64 = 8_192;

/// A message that is not full waits for more puts while this many messages are unacknowledged.
const PARTIAL_MESSAGES_MAX: usize = 2;

/// The maximum number of messages that wait for the connection.
const QUEUED_MESSAGES_MAX: usize = 4;

/// The approximate overhead of a put besides its key and value, in bytes.
const PUT_OVERHEAD_BYTES: usize = 16;

/// All puts up to `sequence` are durable and applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutAck {
    /// The number of the last acknowledged put, counted from 1; 0 is none.
    pub sequence: u64,
    /// Its revision.
    pub revision: Revision,
}

/// A stream of puts.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// let puts = client.kv().put_stream();
/// for number in 0..1_000 {
///     puts.send(format!("import/{number:04}"), "a value").await?;
/// }
/// let last = puts.finish().await?;
/// assert_eq!(last.sequence, 1_000);
/// # Ok(())
/// # }
/// ```
///
/// If a call fails, the stream has ended permanently. The puts up to [`PutStream::acknowledged`]
/// took effect. Later ones did not, unless [`Error::outcome_unknown`] returns `true`. Dropping the
/// stream drops unsent puts.
#[derive(Debug)]
#[must_use = "what is not sent is dropped with the stream"]
pub struct PutStream {
    shared: Arc<StreamShared>,
    progress: watch::Receiver<Progress>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct StreamShared {
    message_puts: usize,
    buffer: Mutex<Buffer>,
    /// Notified when the buffer has puts, or no more will come.
    filled: Notify,
    /// Notified when the buffer has space, or the stream has ended.
    capacity: Notify,
}

#[derive(Debug, Default)]
struct Buffer {
    puts: Vec<StreamedPut>,
    bytes: usize,
    /// The number of the last accepted put.
    last: u64,
    closed: bool,
    failed: Option<Error>,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    ack: PutAck,
    ended: Option<Result<(), Error>>,
}

impl PutStream {
    pub(crate) fn new(client: Client, message_puts: Option<usize>) -> Self {
        let shared = Arc::new(StreamShared {
            message_puts: message_puts.unwrap_or(MESSAGE_PUTS).clamp(1, MESSAGE_PUTS_MAX),
            buffer: Mutex::default(),
            filled: Notify::new(),
            capacity: Notify::new(),
        });
        let (sender, progress) = watch::channel(Progress::default());
        let stream_sender = StreamSender {
            client,
            shared: Arc::clone(&shared),
            progress: sender,
            id: quorate_runtime::random(),
            messages: VecDeque::new(),
            bytes: 0,
            unsent: 0,
            next: 1,
        };
        Self { shared, progress, task: tokio::spawn(stream_sender.run()) }
    }

    /// Adds a put to the stream and returns its number; waits while too much is unacknowledged.
    /// The put is sent soon, together with others.
    ///
    /// Cancel-safe: if dropped, the put is not added.
    ///
    /// # Errors
    /// If the stream has ended: its first error.
    pub async fn send(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64, Error> {
        self.put(StreamedPut { key: key.into(), value: value.into(), session_id: 0 }).await
    }

    /// As [`PutStream::send`], for a put that can be bound to a session.
    ///
    /// # Errors
    /// As [`PutStream::send`].
    pub async fn put(&self, mut put: StreamedPut) -> Result<u64, Error> {
        loop {
            put = match self.shared.offer(put)? {
                Ok(sequence) => return Ok(sequence),
                Err(put) => put,
            };
            let mut capacity = pin::pin!(self.shared.capacity.notified());
            capacity.as_mut().enable();
            put = match self.shared.offer(put)? {
                Ok(sequence) => return Ok(sequence),
                Err(put) => put,
            };
            capacity.await;
        }
    }

    /// Waits until all added puts are acknowledged. Cancel-safe.
    ///
    /// # Errors
    /// If the stream ended before that.
    pub async fn flush(&self) -> Result<PutAck, Error> {
        let last = self.shared.lock().last;
        let mut progress = self.progress.clone();
        let there = |progress: &Progress| progress.ack.sequence >= last || progress.ended.is_some();
        let Ok(progress) = progress.wait_for(there).await.map(|progress| progress.clone()) else {
            return Err(stopped());
        };
        match progress.ended {
            Some(Err(error)) if progress.ack.sequence < last => Err(error),
            _ => Ok(progress.ack),
        }
    }

    /// Waits until all puts are acknowledged and ends the stream. Further puts are rejected.
    ///
    /// Cancel-safe: the stream continues to its end, and this method can be called again.
    ///
    /// # Errors
    /// If the stream ended before that.
    pub async fn finish(&self) -> Result<PutAck, Error> {
        self.shared.lock().closed = true;
        self.shared.filled.notify_one();
        let mut progress = self.progress.clone();
        let ended = progress.wait_for(|progress| progress.ended.is_some()).await;
        let Ok(ended) = ended.map(|progress| progress.clone()) else { return Err(stopped()) };
        ended.ended.unwrap_or(Ok(())).map(|()| ended.ack)
    }

    /// The last acknowledgement.
    #[must_use]
    pub fn acknowledged(&self) -> PutAck {
        self.progress.borrow().ack
    }

    /// The number of the last added put; 0 is none.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.shared.lock().last
    }

    /// The acknowledgements as they arrive.
    pub fn acks(&self) -> PutAcks {
        PutAcks { progress: self.progress.clone(), seen: 0 }
    }
}

impl Drop for PutStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The acknowledgements of a [`PutStream`].
#[derive(Clone, Debug)]
#[must_use = "does nothing unless `next` is called"]
pub struct PutAcks {
    progress: watch::Receiver<Progress>,
    seen: u64,
}

impl PutAcks {
    /// Waits for the next acknowledgement; `None` once all puts are acknowledged and the stream is
    /// finished. Acknowledgements in quick succession are combined. Cancel-safe.
    ///
    /// # Errors
    /// If the stream failed.
    pub async fn next(&mut self) -> Result<Option<PutAck>, Error> {
        loop {
            let now = self.progress.borrow_and_update().clone();
            if now.ack.sequence > self.seen {
                self.seen = now.ack.sequence;
                return Ok(Some(now.ack));
            }
            if let Some(ended) = now.ended {
                return ended.map(|()| None);
            }
            if self.progress.changed().await.is_err() {
                return Err(stopped());
            }
        }
    }
}

impl StreamShared {
    /// Adds a put and returns its number; returns the put if the buffer is full.
    fn offer(&self, put: StreamedPut) -> Result<Result<u64, StreamedPut>, Error> {
        let mut buffer = self.lock();
        if let Some(error) = &buffer.failed {
            return Err(error.clone());
        }
        if buffer.closed {
            return Err(Error::invalid("the put stream is finished; open a new one"));
        }
        if buffer.puts.len() >= self.message_puts * BUFFERED_MESSAGES_MAX
            || buffer.bytes >= MESSAGE_BYTES_MAX * BUFFERED_MESSAGES_MAX
        {
            return Ok(Err(put));
        }
        let was_full = self.is_full(&buffer);
        let first = buffer.puts.is_empty();
        buffer.bytes += size(&put);
        buffer.puts.push(put);
        buffer.last += 1;
        let sequence = buffer.last;
        let fills = self.is_full(&buffer) != was_full;
        drop(buffer);
        if first || fills {
            self.filled.notify_one();
        }
        Ok(Ok(sequence))
    }

    /// Takes the puts of one message: only if they fill one, or fewer with `partly`.
    fn take(&self, partly: bool) -> Option<Vec<StreamedPut>> {
        let mut buffer = self.lock();
        let closed = buffer.closed;
        if buffer.puts.is_empty() || !(partly || closed || self.is_full(&buffer)) {
            return None;
        }
        let mut count = 0;
        let mut bytes = 0;
        for put in buffer.puts.iter().take(self.message_puts) {
            if count > 0 && bytes + size(put) > MESSAGE_BYTES_MAX {
                break;
            }
            bytes += size(put);
            count += 1;
        }
        let rest = buffer.puts.split_off(count);
        buffer.bytes -= bytes;
        let puts = mem::replace(&mut buffer.puts, rest);
        drop(buffer);
        self.capacity.notify_waiters();
        Some(puts)
    }

    fn is_full(&self, buffer: &Buffer) -> bool {
        buffer.puts.len() >= self.message_puts || buffer.bytes >= MESSAGE_BYTES_MAX
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A message with unacknowledged puts.
#[derive(Debug)]
struct Message {
    first: u64,
    puts: Vec<StreamedPut>,
    bytes: usize,
}

/// Sends a stream over one connection after another.
struct StreamSender {
    client: Client,
    shared: Arc<StreamShared>,
    progress: watch::Sender<Progress>,
    id: Uuid,
    messages: VecDeque<Message>,
    bytes: usize,
    /// The first of `messages` that was not sent on this connection.
    unsent: usize,
    /// The number of the next put in the buffer.
    next: u64,
}

impl StreamSender {
    async fn run(mut self) {
        let ended = quorate_runtime::catch_panic_async(self.send_all()).await;
        self.end(ended.unwrap_or_else(|panic| Err(Error::stopped(TASK, Some(&panic)))));
    }

    fn end(&self, ended: Result<(), Error>) {
        {
            let mut buffer = self.shared.lock();
            buffer.closed = true;
            buffer.failed = ended.as_ref().err().cloned();
        }
        self.progress.send_modify(|progress| progress.ended = Some(ended));
        self.shared.capacity.notify_waiters();
    }

    async fn send_all(&mut self) -> Result<(), Error> {
        let client = self.client.clone();
        let mut outage = None;
        let mut limit =
            Limit::Outage { first: client.timeout, established: client.reconnect_timeout };
        loop {
            let started = Instant::now();
            let before = self.acknowledged();
            let attempts = outage.get_or_insert_with(|| {
                Attempts::new(&client, PutStreamRequest::METHOD.effect, limit)
            });
            let node = match client.pick(attempts).await {
                Ok(node) => node,
                Err(error) => {
                    attempts.failed(None, started, error).await?;
                    continue;
                }
            };
            let Err(error) = self.connection(node.clone()).await else { return Ok(()) };
            let error = client.review_token(error, started);
            // An idle stream was established too, if it lasted until its token expired.
            let has_expired = error.is_denied() && started.elapsed() >= ESTABLISHED_AFTER;
            if self.acknowledged() > before || has_expired {
                limit = Limit::Outage {
                    first: client.reconnect_timeout,
                    established: client.reconnect_timeout,
                };
                outage = None;
            }
            let attempts = outage.get_or_insert_with(|| {
                Attempts::new(&client, PutStreamRequest::METHOD.effect, limit)
            });
            let since = if self.acknowledged() > before { started } else { Instant::now() };
            attempts.failed(Some(node.address()), since, error).await?;
        }
    }

    fn acknowledged(&self) -> u64 {
        self.progress.borrow().ack.sequence
    }

    /// Sends the stream over one connection until everything is acknowledged and the stream is
    /// finished.
    async fn connection(&mut self, node: Picked) -> Result<(), Error> {
        self.unsent = 0;
        let (sender, requests) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let mut stub = KvServiceClient::new(node);
        let opened = timeout(self.client.timeout, stub.put_stream(ReceiverStream::new(requests)));
        let mut acks = match opened.await {
            Ok(response) => response?.into_inner(),
            Err(_) => return Err(Error::broken("no response")),
        };
        let shared = Arc::clone(&self.shared);
        let mut opening = true;
        let mut open = true;
        loop {
            if self.gather() {
                drop(sender);
                // The server then ends its side of the stream; everything is acknowledged in any
                // case.
                let _ = timeout(self.client.timeout, acks.message()).await;
                return Ok(());
            }
            tokio::select! {
                ack = acks.message() => match ack? {
                    Some(ack) => self.acknowledge(&ack),
                    None => return Err(Error::broken("the stream ended")),
                },
                slot = sender.reserve(), if open && self.unsent < self.messages.len() => {
                    // The stream's status has the reason why no more puts are accepted.
                    match slot {
                        Ok(slot) => slot.send(self.request(mem::take(&mut opening))),
                        Err(_) => open = false,
                    }
                }
                () = shared.filled.notified() => {}
            }
        }
    }

    /// Takes puts from the buffer as far as the window allows. Returns whether everything is done.
    fn gather(&mut self) -> bool {
        loop {
            let first = self.messages.front().map_or(self.next, |message| message.first);
            if self.bytes >= WINDOW_BYTES_MAX || self.next - first >= WINDOW_PUTS_MAX {
                break;
            }
            let partly = self.messages.len() < PARTIAL_MESSAGES_MAX;
            let Some(puts) = self.shared.take(partly) else { break };
            let bytes = puts.iter().map(size).sum();
            let first = self.next;
            self.next += count(&puts);
            self.bytes += bytes;
            self.messages.push_back(Message { first, puts, bytes });
        }
        if !self.messages.is_empty() {
            return false;
        }
        let buffer = self.shared.lock();
        buffer.closed && buffer.puts.is_empty()
    }

    /// The next message to send; the first message of a connection has the stream's id.
    fn request(&mut self, opening: bool) -> PutStreamRequest {
        let message = &self.messages[self.unsent];
        self.unsent += 1;
        PutStreamRequest {
            stream_id: if opening { self.id.to_string() } else { String::new() },
            first_sequence: message.first,
            puts: message.puts.clone(),
        }
    }

    fn acknowledge(&mut self, response: &PutStreamResponse) {
        while let Some(message) = self.messages.front()
            && message.first + count(&message.puts) <= response.last_sequence + 1
        {
            self.bytes -= message.bytes;
            self.unsent = self.unsent.saturating_sub(1);
            self.messages.pop_front();
        }
        let ack = PutAck {
            sequence: response.last_sequence,
            revision: Revision::new(response.last_revision),
        };
        self.progress.send_if_modified(|progress| {
            let further = ack.sequence > progress.ack.sequence;
            if further {
                progress.ack = ack;
            }
            further
        });
    }
}

/// Writers would otherwise wait for space indefinitely after the runtime has ended.
impl Drop for StreamSender {
    fn drop(&mut self) {
        if self.progress.borrow().ended.is_none() {
            self.end(Err(stopped()));
        }
    }
}

fn size(put: &StreamedPut) -> usize {
    put.key.len() + put.value.len() + PUT_OVERHEAD_BYTES
}

fn count(puts: &[StreamedPut]) -> u64 {
    u64::try_from(puts.len()).unwrap_or(u64::MAX)
}

fn stopped() -> Error {
    Error::stopped(TASK, None)
}
