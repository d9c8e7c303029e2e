//! The list of persistent queries, with the streams and the owner of each.
//!
//! A node offers itself with a session, whose renewals need no log entries. Each assignment has a
//! new epoch, so a former owner cannot commit. The list is one row that changes rarely, because
//! every node polls it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    core::{
        Command, Error, Key, Names, Policy, Record, Require, Requirement, Requires, Table, View,
        WriteBuffer, done, invalid, limits::check_size, rows::write_buffer,
    },
    session::{self, Kind},
};
use quorate_proto::{
    NODE_SERVICE,
    auth::v1::{Access, Kind as GrantKind},
    command::v1::{
        Actor, AssignQueries, JwtIdentity, Origin, Outcome, QueryStreams, Refusal,
        outcome::Result as Answer,
    },
    session::v1::OpenSessionResponse,
    split_partition,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, NodeId, SessionId};

/// How long a crashed node keeps its queries.
pub const OFFER_TTL: Duration = Duration::from_secs(3);

/// A persistent query and its owner.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Assignment {
    /// The id of the query's definition.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The query's name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// What the query reads and writes.
    #[prost(message, required, tag = "3")]
    pub streams: QueryStreams,
    /// The number of the entry that chose the owner; 0 without an owner.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The owner; 0 if there is none.
    #[prost(uint64, tag = "5")]
    pub(super) node: u64,
    #[prost(bool, tag = "6")]
    pub(super) paused: bool,
    /// Whether the query is paused, but still needs an owner to append its committed output.
    #[prost(bool, tag = "7")]
    pub(super) draining: bool,
    /// The user as which the query runs; 0 without one.
    #[prost(uint64, tag = "8")]
    pub user: u64,
    /// The subject and groups of that user, if it had a JWT.
    #[prost(message, optional, tag = "20")]
    pub(crate) jwt: Option<JwtIdentity>,
    /// The bytes of memory for which the query waits; otherwise 0. It keeps an owner meanwhile.
    #[prost(uint64, tag = "9")]
    pub awaited_bytes: u64,
}

impl Assignment {
    /// The caller as which the query runs.
    #[must_use]
    pub const fn caller(&self) -> (Actor, Option<&JwtIdentity>) {
        (Actor { user_id: self.user, credential_id: 0 }, self.jwt.as_ref())
    }

    /// Whether the query is a materialized view.
    #[must_use]
    pub const fn is_view(&self) -> bool {
        self.streams.output.is_empty()
    }

    /// Lets the query run as the caller of the current command.
    pub(super) fn adopt(&mut self, buffer: &WriteBuffer<'_>) {
        self.jwt = lasting_jwt(buffer);
        self.user = buffer.requester().user;
    }

    const fn needs_owner(&self) -> bool {
        !self.paused || self.draining
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.paused || self.awaited_bytes > 0
    }

    pub(super) const fn disown(&mut self) {
        self.node = 0;
        self.epoch = 0;
    }

    /// Whether it reads a stream, or would if that became a partition.
    pub(crate) fn reads(&self, stream: &str) -> bool {
        let (topic, _) = split_partition(stream);
        self.streams.inputs.iter().any(|input| input == stream || input == topic)
            || self.streams.input_prefixes.iter().any(|prefix| stream.starts_with(prefix))
    }

    pub(crate) fn outputs(&self) -> impl Iterator<Item = &String> {
        [&self.streams.output, &self.streams.late].into_iter().filter(|name| !name.is_empty())
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Roster {
    /// The queries, in the order of their names. The replacement of a view follows that view.
    #[prost(message, repeated, tag = "1")]
    pub(super) queries: Vec<Assignment>,
    /// The session of each node that has offered itself.
    #[prost(btree_map = "uint64, uint64", tag = "2")]
    offers: BTreeMap<u64, u64>,
    /// The secret that signs resume tokens.
    #[prost(bytes = "bytes", tag = "3")]
    token_key: Bytes,
}

/// The identity of the current command's caller, if it has a JWT, beyond the expiry of that.
pub(super) fn lasting_jwt(buffer: &WriteBuffer<'_>) -> Option<JwtIdentity> {
    let jwt = buffer.rights.as_ref()?.carried_jwt()?.clone();
    Some(JwtIdentity { outlives_token: true, expires_ms: 0, ..jwt })
}

/// The first persistent query that satisfies `fits`.
pub(crate) fn find(
    reader: &dyn Reader,
    fits: impl Fn(&Assignment) -> bool,
) -> Result<Option<Assignment>, StoreError> {
    Ok(Roster::load(reader)?.queries.into_iter().find(fits))
}

/// All persistent queries.
pub(crate) fn all(reader: &dyn Reader) -> Result<Vec<Assignment>, StoreError> {
    Ok(Roster::load(reader)?.queries)
}

impl Roster {
    pub(super) fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        Ok(write_buffer::load(reader, &Key::of(Table::QueryRoster))?.unwrap_or_default())
    }

    /// Gives an owner to each query that needs one, and stores the row.
    pub(super) fn save(mut self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        self.remove_expired(buffer)?;
        while let Some((at, node)) = self.next_assignment() {
            self.queries[at].node = node;
            self.queries[at].epoch = buffer.entry_number();
        }
        if self.queries.is_empty() && self.offers.is_empty() {
            buffer.delete(Key::of(Table::QueryRoster));
        } else {
            buffer.save(Key::of(Table::QueryRoster), &self);
        }
        Ok(())
    }

    /// Removes the nodes whose sessions have ended. Returns whether there were any.
    pub(super) fn remove_expired(&mut self, reader: &dyn Reader) -> Result<bool, StoreError> {
        let before = self.offers.len();
        for (node, session) in self.offers.clone() {
            if reader.get(&session::key(SessionId::new(session)))?.is_none() {
                self.remove(node);
            }
        }
        Ok(self.offers.len() < before)
    }

    fn remove(&mut self, node: u64) {
        self.offers.remove(&node);
        self.queries.iter_mut().filter(|query| query.node == node).for_each(Assignment::disown);
    }

    /// The index of the next query to assign, and the least loaded node, which gets it. The query
    /// has no owner, or one with at least two queries more.
    fn next_assignment(&self) -> Option<(usize, u64)> {
        let count = |node| self.queries.iter().filter(|query| query.node == node).count();
        let counts = self.offers.keys().map(|&node| (count(node), node));
        let (min_count, least_loaded) = counts.clone().min()?;
        let (max_count, most_loaded) = counts.max()?;
        let first_of =
            |node| self.queries.iter().position(|query| query.node == node && query.needs_owner());
        let at = match first_of(0) {
            Some(unowned) => unowned,
            None if max_count > min_count + 1 => first_of(most_loaded)?,
            None => return None,
        };
        Some((at, least_loaded))
    }
}

impl Command for AssignQueries {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_size("`token_key`", self.token_key.len(), 32)?;
        if self.node_id == 0 { Err(invalid("`node_id` is 0")) } else { Ok(()) }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut roster = Roster::load(buffer)?;
        roster.remove_expired(buffer)?;
        if roster.token_key.is_empty() {
            roster.token_key = self.token_key.clone();
        }
        let mut session_id = self.session_id;
        let offered = roster.offers.get(&self.node_id) == Some(&session_id);
        if offered && self.leaves {
            roster.remove(self.node_id);
        } else if !offered && !self.leaves {
            // A restarted node needs new epochs: commits of its last process may still arrive.
            roster.remove(self.node_id);
            // Like the session of the node's registration, this session is hidden from clients.
            session_id = session::start(buffer, Kind::Instance, OFFER_TTL, NODE_SERVICE).value();
            roster.offers.insert(self.node_id, session_id);
        }
        roster.save(buffer)?;
        done(OpenSessionResponse { session_id, ..OpenSessionResponse::default() })
    }
}

/// Unassigns the queries of the nodes of the cluster that a backup was made of.
pub(crate) fn disown(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let mut roster = Roster::load(buffer)?;
    roster.offers.clear();
    roster.queries.iter_mut().for_each(Assignment::disown);
    roster.save(buffer)
}

/// What one node has to do for persistent queries.
#[derive(Clone, Debug, Default)]
pub struct QueryShare {
    /// Whether any query needs an owner, so that the node has to renew its session.
    pub is_needed: bool,
    /// How many queries of the cluster are paused.
    pub paused: usize,
    /// The command to propose if this node has not offered itself, or another node's offer has
    /// expired.
    pub assign: Option<AssignQueries>,
    /// The queries that the node owns.
    pub queries: Vec<Assignment>,
}

impl View {
    /// The secret that signs resume tokens; empty until a node has offered itself for queries.
    pub fn token_key(&self) -> Result<Bytes, StoreError> {
        Ok(Roster::load(self.reader().as_ref())?.token_key)
    }

    /// The share of a node. `session` is from the outcome of the last `AssignQueries` of the node's
    /// current process; 0 before the first.
    pub fn query_share(&self, node: NodeId, session: SessionId) -> Result<QueryShare, StoreError> {
        let node_id = node.value();
        let session_id = session.value();
        let mut roster = Roster::load(self.reader().as_ref())?;
        let paused = roster.queries.iter().filter(|query| query.is_stopped()).count();
        if !roster.queries.iter().any(Assignment::needs_owner) {
            return Ok(QueryShare { paused, ..QueryShare::default() });
        }
        let expired = roster.remove_expired(self.reader().as_ref())?;
        let offered = roster.offers.get(&node_id) == Some(&session_id);
        roster.queries.retain(|query| offered && query.node == node_id);
        let assign = (expired || !offered).then_some(AssignQueries {
            node_id,
            session_id,
            ..Default::default()
        });
        Ok(QueryShare { is_needed: true, paused, assign, queries: roster.queries })
    }
}

/// The grants that a query's user needs. The second field lists all queries, because a query refers
/// to its input views by id, and a grant by name.
pub(crate) struct Needs<'a>(pub(crate) &'a Assignment, pub(crate) &'a [Assignment]);

impl Requires for Needs<'_> {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let Self(query, all) = self;
        query.streams.requires(require);
        let views = all.iter().filter(|view| query.streams.input_views.contains(&view.id));
        views.for_each(|view| require(Requirement::read(GrantKind::Sql, &view.name)));
    }
}

impl Requires for QueryStreams {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        // Grants name views, so `Needs` and `Definition::uses` cover those.
        let Self { inputs, input_prefixes, output, late, input_views: _ } = self;
        inputs.iter().for_each(|name| require(Requirement::Source(name)));
        input_prefixes.iter().for_each(|prefix| {
            require(Requirement::over(Access::Read, GrantKind::Stream, Names::prefix(prefix)))
        });
        let outputs = [output, late].into_iter().filter(|stream| !stream.is_empty());
        outputs.for_each(|stream| require(Requirement::write(GrantKind::Stream, stream)));
    }
}
