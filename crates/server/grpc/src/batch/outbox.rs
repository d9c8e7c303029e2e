//! The answers of a stream that wait for its client.
//!
//! They count against the memory of the connection. A call's last answer never waits, so the call
//! ends in time. The parts of large responses take turns, so they delay small answers by little.

use std::{
    collections::VecDeque,
    sync::Mutex,
    task::{Context, Waker},
};

use bytes::Bytes;
use http::{HeaderMap, header::CONTENT_TYPE};
use tokio::sync::Semaphore;

use quorate_api::Memory;
use quorate_listener::Annotations;
use quorate_net::{Permit, Share};
use quorate_proto::batch::v1::{Answer, Metadata};
use quorate_types::lock;

/// The memory of an answer apart from its data, with the rest of the buffer that it was encoded in.
const ANSWER_BYTES: usize = 768;

/// The additional memory of an answer's metadata, in bytes.
const METADATA_BYTES: usize = 1 << 10;

/// The most parts of large responses that wait. Each has up to 16 KiB.
const PARTS_MAX: usize = 8;

/// Answers share a response until they take this much memory.
const RESPONSE_BYTES: usize = 128 << 10;

/// No further call is read while the answers take this much memory.
const BYTES_MAX: usize = 512 << 10;

/// The permit grows in steps of this many bytes, because all calls share the quota's lock.
const STEP_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    parts: Semaphore,
    pub(super) memory: Share,
}

#[derive(Debug, Default)]
struct Queue {
    answers: VecDeque<Answer>,
    bytes: usize,
    held: Option<Permit>,
    /// The metadata that was sent last: the node's, and that of a failure.
    annotations: Annotations,
    failure: Option<HeaderMap>,
    reader: Option<Waker>,
}

impl Outbox {
    pub(super) fn new(memory: Share) -> Self {
        Self { queue: Mutex::default(), parts: Semaphore::new(PARTS_MAX), memory }
    }

    /// Adds the last answer of a call, with the node's metadata and that of its failure.
    pub(super) fn add(
        &self,
        mut answer: Answer,
        annotations: Annotations,
        failure: Option<HeaderMap>,
    ) {
        let mut queue = lock(&self.queue);
        // Metadata is sent only if it differs from the last that was sent.
        if queue.annotations != annotations || queue.failure != failure {
            let mut headers = annotations.headers();
            headers.extend(failure.clone().unwrap_or_default());
            answer.metadata = Some(metadata(&headers));
            queue.annotations = annotations;
            queue.failure = failure;
        }
        queue.push(answer, &self.memory);
    }

    /// Adds a part of a response, once it is its turn.
    pub(super) async fn add_part(&self, id: u64, response: Bytes) {
        // `take` returns the permit when the part leaves the queue.
        self.parts.acquire().await.expect("it is never closed").forget();
        let part = Answer { id, response, more: true, ..Answer::default() };
        lock(&self.queue).push(part, &self.memory);
    }

    pub(super) fn is_full(&self) -> bool {
        lock(&self.queue).bytes >= BYTES_MAX
    }

    /// The answers of the next response. If there are none, the next one wakes the task.
    pub(super) fn take(&self, context: &Context<'_>) -> Vec<Answer> {
        let queue = &mut *lock(&self.queue);
        if queue.answers.is_empty() {
            queue.reader = Some(context.waker().clone());
            queue.answers.shrink_to(Memory::UNCOUNTED_MAX / size_of::<Answer>());
            return Vec::new();
        }
        let mut bytes = 0;
        let fitting = queue.answers.iter().take_while(|answer| {
            let fits = bytes < RESPONSE_BYTES;
            bytes += if fits { memory_of(answer) } else { 0 };
            fits
        });
        let count = fitting.count();
        let answers = Vec::from_iter(queue.answers.drain(..count));
        queue.bytes -= bytes;
        queue.count(&self.memory);
        self.parts.add_permits(answers.iter().filter(|answer| answer.more).count());
        answers
    }
}

impl Queue {
    fn push(&mut self, answer: Answer, memory: &Share) {
        self.bytes += memory_of(&answer);
        self.answers.push_back(answer);
        self.count(memory);
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn count(&mut self, memory: &Share) {
        if self.bytes <= Memory::UNCOUNTED_MAX {
            self.held = None;
            return;
        }
        let bytes = self.bytes.next_multiple_of(STEP_BYTES);
        if self.held.as_ref().map(Permit::amount) != Some(bytes) {
            memory.hold(&mut self.held, bytes);
        }
    }
}

fn memory_of(answer: &Answer) -> usize {
    let metadata = if answer.metadata.is_some() { METADATA_BYTES } else { 0 };
    ANSWER_BYTES + metadata + answer.response.len() + answer.message.len() + answer.details.len()
}

/// The headers that the fields of an answer do not replace.
fn metadata(headers: &HeaderMap) -> Metadata {
    const STATUS: [&str; 3] = ["grpc-status", "grpc-message", "grpc-status-details-bin"];
    let entries = headers
        .iter()
        .filter(|(key, _)| **key != CONTENT_TYPE && !STATUS.contains(&key.as_str()))
        .filter_map(|(key, value)| Some((key.to_string(), value.to_str().ok()?.to_owned())));
    Metadata { entries: entries.collect() }
}
