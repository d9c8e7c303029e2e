//! Counts the memory of requests that have no response yet and of responses that clients are still
//! reading, against the budgets of the node and of the connection.
//!
//! Only a front end knows its buffers, so it keeps each permit as long as the bytes.

use std::sync::Arc;

use tokio::time::Instant;

use super::release::release_slot;
use crate::{
    call::{AdmittedCall, Call},
    limits::budgets::{Budgets, in_time},
    operation::{Class, Kind, Operation},
};
use quorate_net::{Caller, Full, Permit, Share};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::streaming::starved;

/// By how much the permit of a growing response is raised at once.
const READ_STEP_BYTES: usize = 64 << 10;

/// The size of the largest message on a connection that has not authenticated, in bytes.
const UNAUTHENTICATED_MESSAGE_BYTES_MAX: usize = 128 << 10;

/// The memory budgets that apply to a call.
#[derive(Clone, Debug)]
pub struct Memory {
    budgets: Arc<Budgets>,
    connection: Option<Caller>,
    operation: &'static Operation,
    deadline: Option<Instant>,
    /// Whether responses wait for memory instead of being refused.
    is_streamed: bool,
    /// Whether responses are only counted, and never wait.
    is_unpaced: bool,
}

impl Memory {
    /// Messages up to this many bytes need no permit, because the limit on calls bounds their
    /// total.
    pub const UNCOUNTED_MAX: usize = 4 << 10;

    /// The budgets of a call. They hold none of its permits.
    #[must_use]
    pub fn of(call: &Call) -> Self {
        let memory = Self::new(Arc::clone(&call.budgets), call.connection.clone(), call.operation);
        Self { deadline: call.deadline, ..memory }
    }

    /// The budgets of a call whose caller is not authenticated yet.
    #[must_use]
    pub fn of_admitted(call: &AdmittedCall) -> Self {
        Self::of(&call.0)
    }

    pub(super) const fn new(
        budgets: Arc<Budgets>,
        connection: Option<Caller>,
        operation: &'static Operation,
    ) -> Self {
        let is_streamed = matches!(operation.kind, Kind::Stream);
        // Renewals are small, and delaying them would let sessions expire.
        let is_unpaced = matches!(operation.class, Class::Sessions);
        Self { budgets, connection, operation, deadline: None, is_streamed, is_unpaced }
    }

    /// The same budgets for a response that is sent in parts. These wait like the responses of a stream.
    #[must_use]
    pub fn in_parts(self) -> Self {
        Self { is_streamed: true, ..self }
    }

    /// The same budgets for a stream whose responses are counted before it yields them. Delaying those
    /// would free no memory.
    #[must_use]
    pub fn unpaced(self) -> Self {
        Self { is_unpaced: true, ..self }
    }

    /// The size of the largest message that may be decoded, in bytes.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        if self.connection.as_ref().is_some_and(Caller::is_budgeted) {
            self.budgets.message_bytes_max.min(UNAUTHENTICATED_MESSAGE_BYTES_MAX)
        } else {
            self.budgets.message_bytes_max
        }
    }

    /// Makes `held` cover a request of this many bytes. Call it before they are allocated.
    ///
    /// # Errors
    /// `OVERLOADED` if a budget is used up.
    pub fn hold_request(&self, held: &mut Option<Permit>, bytes: usize) -> Result<(), Refusal> {
        let refused = |full| self.budgets.refuse_bytes(full, self.operation, bytes, false);
        self.share().cover(held, bytes).map_err(refused)
    }

    /// Waits until there is memory for a request of `size` bytes, of which `arrived` are read. All of it is
    /// reserved at once, or incomplete requests could wait for each other forever. `None` for a caller
    /// that is not known, whose bytes count only as they arrive.
    ///
    /// # Errors
    /// `OVERLOADED` if too many bytes wait, or the wait takes too long.
    pub async fn reserve_request(
        &self,
        arrived: usize,
        size: usize,
    ) -> Result<Option<Permit>, Refusal> {
        let connection = self.connection.as_ref();
        let Some(share) = self.budgets.memory.requests(connection) else { return Ok(None) };
        let mut held = if let Some(held) = share.try_acquire(size) {
            held
        } else {
            let refused = |full| self.budgets.refuse_bytes(full, self.operation, arrived, false);
            let _unread = self.budgets.memory.unread(connection).take(arrived).map_err(refused)?;
            self.acquire(&share, size).await?
        };
        held.resize(size);
        Ok(Some(held))
    }

    async fn acquire(&self, share: &Share, bytes: usize) -> Result<Permit, Refusal> {
        in_time(self.deadline, share.acquire(bytes)).await.ok_or_else(|| {
            let full = share.take(bytes).err().unwrap_or(Full::Node { limit: share.max() });
            self.budgets.refuse_bytes(full, self.operation, bytes, false)
        })
    }

    /// Makes `held` cover a request that takes this many bytes once it is decoded.
    ///
    /// # Errors
    /// `TOO_LARGE` if that alone exceeds the share of a connection, otherwise as [`Memory::hold_request`].
    pub fn hold_decoded(&self, held: &mut Option<Permit>, bytes: usize) -> Result<(), Refusal> {
        let limit = self.budgets.response_bytes_max;
        if bytes <= limit {
            return self.hold_request(held, bytes);
        }
        let message = format!(
            "the decoded request needs more than the {limit} bytes that this connection may use: \
             split it, or raise --buffer-memory"
        );
        Err(refusal(Reason::TooLarge, message).with("limit", limit))
    }

    /// Makes `held` cover a response that is being read and has grown to this many bytes.
    ///
    /// # Errors
    /// `TOO_LARGE` if the response alone exceeds the share of a connection, otherwise as
    /// [`Memory::hold_request`].
    pub fn hold_read(&self, held: &mut Option<Permit>, bytes: usize) -> Result<(), Refusal> {
        // The permit grows in steps, because all calls share the budget's lock.
        let bytes = match bytes {
            0..=Self::UNCOUNTED_MAX => return Ok(()),
            _ => bytes.next_multiple_of(READ_STEP_BYTES),
        };
        if bytes > self.budgets.response_bytes_max {
            return Err(too_large(self.budgets.response_bytes_max));
        }
        self.hold_request(held, bytes)
    }

    /// Like [`Memory::hold_read`], for a stream that keeps the bytes between two responses. The
    /// stream must not fill a budget, because [`Memory::back_pressure`] would then keep it from
    /// releasing them.
    ///
    /// # Errors
    /// As [`Memory::hold_read`]; nothing is held then.
    pub fn hold_gathered(&self, held: &mut Option<Permit>, bytes: usize) -> Result<(), Refusal> {
        if bytes <= held.as_ref().map_or(Self::UNCOUNTED_MAX, Permit::amount) {
            return Ok(());
        }
        let mut grown = held.take();
        self.hold_read(&mut grown, bytes)?;
        // One more step is taken and released at once, to check that the budget is not full.
        self.hold_read(&mut grown, bytes + READ_STEP_BYTES)?;
        drop(grown.as_mut().map(|grown| grown.split(READ_STEP_BYTES)));
        *held = grown;
        Ok(())
    }

    /// The permit for a response of this many bytes. A stream always gets it, and is delayed by
    /// [`Memory::back_pressure`] instead.
    ///
    /// # Errors
    /// If a budget is used up: `OUTCOME_UNKNOWN` for a change, otherwise `OVERLOADED`.
    pub fn hold_response(&self, bytes: usize) -> Result<Permit, Refusal> {
        self.share().take(bytes).or_else(|full| {
            if self.is_streamed {
                return Ok(self.share().count(bytes));
            }
            // A read can be repeated. The response of a change cannot, so it may use the queue's bytes.
            let waiting = self.budgets.memory.unread(self.connection.as_ref());
            let held = (self.operation.kind == Kind::Change).then(|| waiting.take(bytes).ok());
            held.flatten()
                .ok_or_else(|| self.budgets.refuse_bytes(full, self.operation, bytes, true))
        })
    }

    /// What a stream must wait for before it takes its next response; `None` if there is memory. If
    /// the wait takes too long, it fails with the refusal that ends the stream.
    #[must_use]
    pub fn back_pressure(
        &self,
    ) -> Option<impl Future<Output = Result<(), Refusal>> + Send + use<>> {
        if !self.is_streamed || self.is_unpaced {
            return None;
        }
        let share = self.share();
        share.is_full().then(|| {
            let share = share.for_stream();
            let budgets = Arc::clone(&self.budgets);
            async move {
                tokio::select! {
                    biased;
                    () = share.starved() => Err(starved(&budgets.metrics)),
                    _permit = share.wait(1) => Ok(()),
                }
            }
        })
    }

    fn share(&self) -> Share {
        self.budgets.bytes(self.connection.as_ref())
    }
}

impl Call {
    /// Whether a read should drop its response of this many bytes, and [wait](Call::wait_for_memory).
    pub(crate) fn lacks_memory_for(&self, bytes: usize) -> bool {
        bytes > Memory::UNCOUNTED_MAX
            && self.is_patient
            && self.operation.kind == Kind::Read
            && !self.operation.is_reserved()
            && self.connection.is_some()
            && !self.is_unproven
            && self.budgets.bytes(self.connection.as_ref()).try_acquire(bytes).is_none()
    }

    /// Waits without a slot until there is memory for a response. Keep the permits while the response is
    /// read again; its front end then counts it.
    pub(crate) async fn wait_for_memory(
        &self,
        bytes: usize,
    ) -> Result<(Arc<Permit>, Permit), Refusal> {
        let open = self.waiting_permit()?;
        release_slot();
        let memory = Memory::of(self);
        Ok((open, memory.acquire(&memory.share(), bytes).await?))
    }
}

fn too_large(limit: usize) -> Refusal {
    let message = format!(
        "the response needs more than the {limit} bytes that this connection may use: read it in \
         pages, or raise --buffer-memory"
    );
    refusal(Reason::TooLarge, message).with("limit", limit)
}
