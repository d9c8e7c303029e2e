//! The modes of a lock, and which of them can hold it together (rule L1).
//!
//! A shared lock is a semaphore without a chosen limit. A lock has a row of counts only while a
//! holder or waiter is not exclusive, so its number of permits can change once it is unused.

use core::fmt;

use crate::core::{Key, Table, WriteBuffer, invalid, rows::write_buffer};
use quorate_proto::{ELECTION_PREFIX, command::v1::Refusal, lock::v1::AcquireRequest};
use quorate_store::{Reader, StoreError};
use quorate_types::plant;

/// The maximum number of holders of one lock.
pub(super) const HOLDERS_MAX: u32 = 1_000;

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Exclusive,
    Shared,
    /// One of this many permits.
    Semaphore(u32),
}

impl Mode {
    pub(super) fn read(request: &AcquireRequest) -> Result<Self, Refusal> {
        match (request.shared, request.permits) {
            (false, 0) => Ok(Self::Exclusive),
            _ if request.name.starts_with(ELECTION_PREFIX) => Err(invalid(format!(
                "`name` starts with {ELECTION_PREFIX:?}; the lock of an election must be exclusive"
            ))),
            (true, 0) => Ok(Self::Shared),
            (true, _) => Err(invalid("`shared` and `permits` are both set; choose one")),
            (false, permits @ ..=HOLDERS_MAX) => Ok(Self::Semaphore(permits)),
            (false, permits) => {
                Err(invalid(format!("`permits` is {permits}; it must be from 1 to {HOLDERS_MAX}")))
            }
        }
    }

    /// The number that rows store.
    pub(super) const fn encode(self) -> u32 {
        match self {
            Self::Exclusive => 0,
            Self::Shared => u32::MAX,
            Self::Semaphore(permits) => {
                assert!(permits != 0 && permits != u32::MAX, "each mode has its own numbers");
                permits
            }
        }
    }

    pub(super) const fn decode(number: u32) -> Self {
        match number {
            0 => Self::Exclusive,
            u32::MAX => Self::Shared,
            permits => Self::Semaphore(permits),
        }
    }

    /// The field `permits` of the public messages.
    pub(super) const fn permits(self) -> u32 {
        if let Self::Semaphore(permits) = self { permits } else { 0 }
    }

    /// Whether this mode can be granted beside this many grants, none of which is exclusive.
    pub(super) fn fits_beside(self, grants: u32) -> bool {
        plant!(WriterJoinsReaders if self == Self::Exclusive => return grants <= 1);
        plant!(OnePermitTooMany if self == Self::Semaphore(grants) => return true);
        match self {
            Self::Exclusive => grants == 0,
            Self::Shared => grants < HOLDERS_MAX,
            Self::Semaphore(permits) => grants < permits,
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("an exclusive lock"),
            Self::Shared => f.write_str("a shared lock"),
            Self::Semaphore(permits) => write!(f, "a semaphore with `permits` {permits}"),
        }
    }
}

/// The grants and waiters of a lock that are not exclusive.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Sharing {
    /// The [`Mode`] of all these grants and waiters; exclusive if there are none.
    #[prost(uint32, tag = "1")]
    pub(super) mode: u32,
    /// The grants, including those in their lock delay.
    #[prost(uint32, tag = "2")]
    pub(super) grants: u32,
    #[prost(uint32, tag = "3")]
    pub(super) waiters: u32,
    /// The token of the oldest grant, so that deleted rows before it are not scanned.
    #[prost(uint64, tag = "4")]
    pub(super) oldest: u64,
}

impl Sharing {
    fn key(name: &str) -> Key {
        Key::of(Table::LockSharing).raw(name.as_bytes())
    }

    pub(super) fn load(reader: &dyn Reader, name: &str) -> Result<Self, StoreError> {
        Ok(write_buffer::load(reader, &Self::key(name))?.unwrap_or_default())
    }

    /// Counts a grant or waiter of this mode that comes or goes.
    pub(super) fn count(
        buffer: &mut WriteBuffer<'_>,
        name: &str,
        mode: Mode,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), StoreError> {
        if mode == Mode::Exclusive {
            return Ok(());
        }
        let mut row = Self { mode: mode.encode(), ..Self::load(buffer, name)? };
        change(&mut row);
        if row.grants == 0 && row.waiters == 0 {
            buffer.delete(Self::key(name));
        } else {
            buffer.save(Self::key(name), &row);
        }
        Ok(())
    }
}
