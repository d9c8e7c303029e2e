//! Reads of leases.

use bytes::Bytes;

use crate::{
    core::{Error, Fields, Key, Keyspace, Table, View, rows::view::SessionInfo},
    session::{lease, lifecycle::bound},
};
use quorate_proto::{auth::v1::Kind, command::v1::Refusal, session::v1::DescribeResponse};
use quorate_store::StoreError;
use quorate_types::{KeyRange, SessionId};

/// A list of more ids reserves its memory. This many take less than 6 MiB in a response.
const LISTED_MAX: usize = 400_000;

/// The memory of an id while it is sorted and encoded, in bytes.
const LISTED_ID_BYTES: usize = 40;

impl View {
    /// The session of the viewer's lease; `None` if it has no such lease.
    pub fn lease(&self, lease_id: i64) -> Result<Option<SessionInfo>, StoreError> {
        let session = lease::find_usable(self.reader().as_ref(), self.viewer(), lease_id)?;
        session.map_or(Ok(None), |session| self.session(session))
    }

    /// `session.v1.SessionService/Describe` for a lease id.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if the viewer has no such lease.
    pub fn lease_description(&self, lease_id: i64) -> Result<DescribeResponse, Error> {
        match lease::find(self.reader().as_ref(), self.viewer(), lease_id)? {
            Some(session) => self.session_description(session),
            None => Err(lease::not_found(lease_id).into()),
        }
    }

    /// The ids of the viewer's leases, oldest first. `reserve` gets the memory of a long list.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of `reserve`.
    pub fn lease_ids(
        &self,
        mut reserve: impl FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<Vec<i64>, Error> {
        let user = self
            .viewer()
            .filter(|rights| rights.is_restricted())
            .map(|rights| rights.actor().user_id);
        let range = Key::of(Table::Lease).prefix();
        let mut ids = Vec::new();
        for row in self.reader().scan(&range.start, range.end.as_deref()) {
            let (key, session) = row?;
            let mut fields = Fields::of_key(&key);
            let id = fields.u64()?.cast_signed();
            let owner = fields.u64()?;
            // Several users may have the same id. Their rows are adjacent, and it is listed once.
            if user.is_none_or(|user| user == owner)
                && ids.last().is_none_or(|(_, last)| *last != id)
            {
                ids.push((Fields::of_value(&session).u64()?, id));
            }
            if ids.len() > LISTED_MAX {
                reserve(ids.len() * LISTED_ID_BYTES)?;
            }
        }
        // A session's id is the number of the entry that opened it, so this sorts by age.
        ids.sort_unstable();
        Ok(ids.into_iter().map(|(_, id)| id).collect())
    }

    /// The keys of a lease that the viewer may read, ascending from `first`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn lease_keys<'a>(
        &'a self,
        session: SessionId,
        first: &[u8],
    ) -> Result<impl Iterator<Item = Result<Bytes, StoreError>> + use<'a>, StoreError> {
        let table = bound(session, Keyspace::User);
        let range = KeyRange { start: table.clone().raw(first).bytes(), ..table.clone().prefix() };
        self.existing_below(&table, self.scan_visible(Kind::Key, table.clone(), range))
    }
}
