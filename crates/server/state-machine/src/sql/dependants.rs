//! Decides whether a definition that reads another one keeps that from being dropped or replaced.
//!
//! It does so only while its user may read the other one. So a revoked grant leaves no veto behind.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

use super::{
    pause::{Pause, pause},
    query_row::{QueryRow, query_key},
    roster,
    versions::definition_key,
};
use crate::core::{Key, Table, WriteBuffer, rows::write_buffer, tenant::subject::rights_of_caller};
use quorate_proto::{
    auth::v1::{Kind, Mode},
    command::v1::{Actor, JwtIdentity},
    sql::v1::{Definition, ObjectKind},
};
use quorate_store::StoreError;

/// The user of a plain view. These fields follow the definition in its row; no client gets them.
#[derive(Clone, PartialEq, prost::Message)]
struct Author {
    #[prost(uint64, tag = "1000")]
    user: u64,
    #[prost(message, optional, tag = "1001")]
    jwt: Option<JwtIdentity>,
}

/// The users of all plain views, by the key of their definition. A command may list the catalog, but may
/// not get a definition on which it has no grant.
pub(super) struct Authors(BTreeMap<Bytes, Author>);

impl Authors {
    pub(super) fn load(buffer: &WriteBuffer<'_>) -> Result<Self, StoreError> {
        let mut authors = BTreeMap::new();
        for row in buffer.scan_prefix(Key::of(Table::Definition)) {
            let (key, value) = row?;
            authors.insert(key, write_buffer::decode(value)?);
        }
        Ok(Self(authors))
    }
}

/// Stores a definition. A view that `is_replanned` for a new input keeps its user.
pub(super) fn save(
    buffer: &mut WriteBuffer<'_>,
    new: &Definition,
    is_replanned: bool,
) -> Result<(), StoreError> {
    let key = definition_key(&new.name);
    let mut row = new.encode_to_vec();
    if is_replanned {
        row.extend(buffer.load::<Author>(&key)?.unwrap_or_default().encode_to_vec());
    } else if new.kind() == ObjectKind::View {
        let author = Author { user: buffer.requester().user, jwt: roster::lasting_jwt(buffer) };
        row.extend(author.encode_to_vec());
    }
    buffer.put(key, row);
    Ok(())
}

/// Whether the user of `dependant` may still read `name`. One from before the permissions has no user,
/// and always may.
pub(super) fn has_grant(
    buffer: &WriteBuffer<'_>,
    authors: &Authors,
    dependant: &Definition,
    name: &str,
) -> Result<bool, StoreError> {
    if buffer.head.auth.mode != Mode::Enforce {
        return Ok(true);
    }
    let author = match roster::find(buffer, |query| query.id == dependant.id)? {
        Some(query) => Author { user: query.user, jwt: query.jwt },
        None => authors.0.get(&definition_key(&dependant.name)[..]).cloned().unwrap_or_default(),
    };
    if author.user == 0 {
        return Ok(true);
    }
    let actor = Actor { user_id: author.user, credential_id: 0 };
    let rights = rights_of_caller(buffer, &buffer.head, actor, author.jwt.as_ref())?;
    Ok(rights.is_known() && rights.may_read(Kind::Sql, name))
}

/// Pauses a stored query permanently, because a definition that it reads is dropped or replaced.
pub(super) fn orphan(
    buffer: &mut WriteBuffer<'_>,
    dependant: &Definition,
    name: &str,
) -> Result<(), StoreError> {
    let key = query_key(dependant.id);
    let Some(mut row) = buffer.load::<QueryRow>(&key)? else { return Ok(()) };
    row.is_orphaned = true;
    row.awaits.clear();
    buffer.save(key, &row);
    let reason = format!(
        "\"{name}\" was dropped or replaced after this query's user had lost the grant to read it: \
         drop or replace the query"
    );
    pause(buffer, dependant.id, &reason, Pause::AtOnce)
}
