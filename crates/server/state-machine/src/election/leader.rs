//! Elections. The leader of an election is the exclusive holder of its lock, so campaigns and
//! resignations are the commands of `lock/`. This file adds the change of the leader's value.

use prost::Message as _;
use std::borrow::Cow;

use crate::{
    core::{
        Command, Error, Keyspace, NO_STREAMS, Names, Policy, Rate, Record, Require, Requirement,
        Retry, View, WriteBuffer, decode, done,
        limits::{HOLDER_VALUE_BYTES_MAX, LOCK_NAME_BYTES_MAX, check_size, check_text},
        rows::keyspace,
    },
    lock,
};
use quorate_proto::{
    ELECTION_PREFIX,
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    election::v1::{Leader, LeaderResponse, ProclaimRequest, ProclaimResponse},
    election_lock,
    lock::v1::Lock,
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{SessionId, plant};

impl Command for ProclaimRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            rate: Rate::CountedWithLocks,
            ..Policy::adding(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        let name = election_lock(&self.name);
        let fencing_token = self.fencing_token;
        require(Requirement::over(
            Access::Write,
            Kind::Lock,
            Names::Exact(name.clone().into_bytes().into()),
        ));
        require(Requirement::LockHolder { name: Cow::Owned(name), fencing_token });
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_election(&self.name)?;
        check_size("`value`", self.value.len(), HOLDER_VALUE_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = election_lock(&self.name);
        let token = self.fencing_token;
        let leads = lock::is_held(buffer, &name, token)?;
        plant!(FormerLeaderProclaims => let leads = true);
        let row = match buffer.row(Keyspace::Locks, name.as_bytes())? {
            Some(row) if leads => row,
            _ => return Err(not_leader(&self.name, token).into()),
        };
        let mut lock: Lock = decode(row.value)?;
        lock.holder.get_or_insert_default().value.clone_from(&self.value);
        let session = SessionId::new(row.session_id);
        let revision =
            buffer.write_row(Keyspace::Locks, &row.key, lock.encode_to_vec().into(), session)?;
        done(ProclaimResponse { revision: revision.value() })
    }
}

/// The refusal for a token that is not that of the election's leader.
fn not_leader(election: &str, token: u64) -> Refusal {
    let message = format!("election {election:?} has no leader with token {token}: campaign again");
    refusal(Reason::WrongFencingToken, message)
        .with("lock", election_lock(election))
        .with("fencing_token", token)
}

/// Checks the name of an election.
///
/// # Errors
/// If the name is empty, too long for the name of its lock, or has a zero byte.
pub fn check_election(name: &str) -> Result<(), Refusal> {
    check_text("name", name, 1, LOCK_NAME_BYTES_MAX - ELECTION_PREFIX.len())
}

/// The leader that holds an election's lock.
#[must_use]
pub fn leader_of(lock: Lock) -> Option<Leader> {
    lock.holder.map(|holder| Leader {
        value: holder.value,
        fencing_token: holder.fencing_token,
        owner: holder.owner,
        session_id: holder.session_id,
        elect_time: holder.acquire_time,
    })
}

impl View {
    /// `election.v1.ElectionService/Leader`.
    pub fn leader(&self, election: &str) -> Result<LeaderResponse, StoreError> {
        let name = election_lock(election);
        let row = keyspace::row(self.reader().as_ref(), Keyspace::Locks, name.as_bytes())?;
        let leader = row.map(|row| decode(row.value)).transpose()?.and_then(leader_of);
        Ok(LeaderResponse { leader, revision: self.head()?.revision.value() })
    }
}
