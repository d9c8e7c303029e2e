//! The queue from a client's guards to the task that renews them (`lease/stream.rs`).

use std::sync::Mutex;

use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    time::Instant,
};

use crate::Error;
use quorate_proto::session::v1::KeepAliveRequest;
use quorate_types::{Duration, lock};

/// One renewal. A guard has one at a time, which bounds the queue.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) request: KeepAliveRequest,
    pub(crate) queued_at: Instant,
    /// After this time, its guard learns of a failure of the stream.
    pub(crate) within: Duration,
    /// Gets the confirmed TTL; `None` is unlimited.
    pub(crate) reply: oneshot::Sender<Result<Option<Duration>, Error>>,
}

/// The queue exists from the first renewal on. Its task ends when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Renewals(Mutex<Option<UnboundedSender<Renewal>>>);

impl Renewals {
    /// Queues a renewal. Returns the queue if no task reads it; the caller then starts one.
    pub(crate) fn push(&self, renewal: Renewal) -> Option<UnboundedReceiver<Renewal>> {
        let mut sender = lock(&self.0);
        let renewal = match &*sender {
            // This fails if the task's runtime has ended.
            Some(sender) => sender.send(renewal).err()?.0,
            None => renewal,
        };
        let (new, queue) = unbounded_channel();
        new.send(renewal).expect("the receiver is here");
        *sender = Some(new);
        Some(queue)
    }
}
