//! Reads of leases.

use bytes::Bytes;

use crate::{
    core::{
        Error, Fields, Key, Keyspace, Table, View,
        limits::{too_large, too_many},
        rows::view::SessionInfo,
    },
    session::{lease, lifecycle::bound},
};
use quorate_proto::{auth::v1::Kind, session::v1::DescribeResponse};
use quorate_store::StoreError;
use quorate_types::SessionId;

/// The maximum number of ids in a list, which then takes less than 6 MiB in a response.
const LISTED_MAX: usize = 400_000;

/// The most memory for the list of a lease's keys, in bytes.
const LISTED_BYTES_MAX: usize = 16 << 20;

impl View {
    /// The session of the viewer's lease; `None` if it has no such lease.
    pub fn lease(&self, lease_id: i64) -> Result<Option<SessionInfo>, StoreError> {
        let session = lease::find(self.reader().as_ref(), self.viewer(), lease_id)?;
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

    /// The ids of the viewer's leases, oldest first.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal for more than 400,000.
    pub fn lease_ids(&self) -> Result<Vec<i64>, Error> {
        let user = self
            .viewer()
            .filter(|rights| rights.is_restricted())
            .map(|rights| rights.actor().user_id);
        let (range, mut ids) = (Key::of(Table::Lease).prefix(), Vec::new());
        for row in self.reader().scan(&range.start, range.end.as_deref()) {
            let (key, session) = row?;
            let mut fields = Fields::of_key(&key);
            let (id, owner) = (fields.u64()?.cast_signed(), fields.u64()?);
            if user.is_none_or(|user| user == owner)
                && ids.last().is_none_or(|(_, last)| *last != id)
            {
                ids.push((Fields::of_value(&session).u64()?, id));
            }
            if ids.len() > LISTED_MAX {
                return Err(too_many("the list of leases", ids.len(), LISTED_MAX).into());
            }
        }
        ids.sort_unstable();
        Ok(ids.into_iter().map(|(_, id)| id).collect())
    }

    /// The keys of a lease that the viewer may read, ascending.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if the list would take more than 16 MiB.
    pub fn lease_keys(&self, session: SessionId) -> Result<Vec<Bytes>, Error> {
        let (table, mut keys, mut bytes) = (bound(session, Keyspace::User), Vec::new(), 0);
        let rows = self.scan_visible(Kind::Key, table.clone(), table.clone().prefix());
        for key in self.existing_below(&table, rows)? {
            let key = key?;
            bytes += size_of::<Bytes>() + key.len();
            if bytes > LISTED_BYTES_MAX {
                return Err(
                    too_large("the list of the lease's keys", bytes, LISTED_BYTES_MAX).into()
                );
            }
            keys.push(key);
        }
        Ok(keys)
    }
}
