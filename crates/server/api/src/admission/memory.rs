//! Counts the memory of requests that are not answered yet and of responses that clients are still
//! reading, against the quotas of the node and of the connection.
//!
//! Only a front end knows its buffers, so it keeps each permit as long as the bytes.

use std::sync::Arc;

use super::quotas::Quotas;
use crate::{
    call::Call,
    operation::{Class, Kind, Operation},
};
use quorate_net::{Caller, Permit, Share};
use quorate_proto::command::v1::Refusal;

/// The memory quotas that apply to a call.
#[derive(Clone, Debug)]
pub struct Memory {
    quotas: Arc<Quotas>,
    connection: Option<Caller>,
    operation: &'static Operation,
}

impl Memory {
    /// Messages up to this many bytes need no permit: the number of calls limits them.
    pub const UNCOUNTED_MAX: usize = 4 << 10;

    /// The quotas of a call. They hold none of its permits.
    #[must_use]
    pub fn of(call: &Call) -> Self {
        let quotas = Arc::clone(&call.quotas);
        Self { quotas, connection: call.connection.clone(), operation: call.operation }
    }

    /// The size of the largest message that may be decoded, in bytes.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.quotas.message_bytes_max
    }

    /// Makes `held` cover a request of this many bytes. Call it before they are allocated.
    ///
    /// # Errors
    /// `OVERLOADED` if a quota is used up.
    pub fn hold_request(&self, held: &mut Option<Permit>, bytes: usize) -> Result<(), Refusal> {
        let refused = |full| self.quotas.refuse_bytes(full, self.operation, bytes, false);
        match held {
            None => *held = Some(self.share().take(bytes).map_err(refused)?),
            Some(held) if held.amount() < bytes => {
                held.grow(bytes - held.amount()).map_err(refused)?
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// The permit for a response of this many bytes. A stream always gets it, and is delayed by
    /// [`Memory::back_pressure`] instead.
    ///
    /// # Errors
    /// If a quota is used up: `OUTCOME_UNKNOWN` for a change, otherwise `OVERLOADED`.
    pub fn hold_response(&self, bytes: usize) -> Result<Permit, Refusal> {
        self.share().take(bytes).or_else(|full| match self.operation.kind {
            Kind::Stream => Ok(self.share().count(bytes)),
            _ => Err(self.quotas.refuse_bytes(full, self.operation, bytes, true)),
        })
    }

    /// What a stream must wait for before it takes its next response; `None` if there is memory.
    #[must_use]
    pub fn back_pressure(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        // Renewals are small, and delaying them would let sessions expire.
        if self.operation.kind != Kind::Stream || self.operation.class == Class::Sessions {
            return None;
        }
        let share = self.share();
        share.is_full().then_some(async move { drop(share.wait(1).await) })
    }

    fn share(&self) -> Share {
        self.quotas.bytes(self.connection.as_ref())
    }
}
