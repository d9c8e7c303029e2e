//! What the programs of the application ask of the cluster, the databases and the participants.

use crate::invariants::Xid;
use quorate_proto::{
    command::v1::{command::Op, outcome::Result as Done},
    kv::v1::KeyValue,
    transaction::v1::{
        BranchId, ListRequest, ListResponse, ResolveRequest, ResolveResponse, Transaction,
    },
};
use quorate_transaction::protocol::commit::Operation;
use quorate_types::{Duration, Instant, LogIndex};

#[derive(Clone, Debug)]
pub(in crate::world) enum Request {
    Command(Box<Op>),
    Read(Query),
    /// A statement for the database with this index.
    Statement(usize, Statement),
    /// A call of a saga's participant, and its time limit.
    Call(quorate_saga::Call, Duration),
}

/// A linearizable read.
#[derive(Clone, Debug)]
pub(in crate::world) enum Query {
    List(ListRequest),
    Resolve(ResolveRequest),
    Key(String),
}

#[derive(Clone, Debug)]
pub(in crate::world) enum Statement {
    /// On the connection that began the branch.
    Own(Xid, Operation),
    /// The server notices that this connection is closed.
    Close(Xid),
    /// These three come from a resolver's connection.
    Scan,
    Commit(Xid),
    Rollback(Xid),
}

#[derive(Debug)]
pub(in crate::world) enum Reply {
    /// Success, without anything to return.
    Done,
    Opened(u64),
    Decided(Transaction),
    /// The revision of a write whose comparisons have held.
    Written(u64),
    Listed(ListResponse),
    Resolved(ResolveResponse),
    Key(Option<KeyValue>),
    Scanned(Vec<BranchId>),
    UnknownXid,
    Refused(String),
    /// There was no response in time, so the outcome is unknown.
    Lost,
}

impl From<Done> for Reply {
    fn from(done: Done) -> Self {
        match done {
            Done::Refusal(refusal) => Self::Refused(format!("{:?}", refusal.reason())),
            Done::OpenSession(opened) => Self::Opened(opened.session_id),
            Done::CommitTransaction(done) => Self::Decided(done.transaction.unwrap_or_default()),
            Done::AbortTransaction(abort) => Self::Decided(abort.transaction.unwrap_or_default()),
            Done::Write(write) if write.succeeded => {
                Self::Written(write.keys.unwrap_or_default().revision)
            }
            _ => Self::Done,
        }
    }
}

/// One of the requests that a program has sent in one of its turns.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct Caller {
    pub(in crate::world) program: usize,
    pub(in crate::world) turn: u64,
    pub(in crate::world) request: usize,
}

/// A call that a node has not answered.
#[derive(Debug)]
pub(in crate::world) struct Pending {
    pub(in crate::world) caller: Caller,
    /// `None` for a command.
    pub(in crate::world) query: Option<Query>,
    /// The last committed entry when the call arrived, and that time.
    pub(in crate::world) committed: LogIndex,
    pub(in crate::world) since: Instant,
}

/// A scheduled event of the application.
#[derive(Debug)]
pub(in crate::world) enum Due {
    /// A program's pause, freeze or time limit ends, unless it has had another turn since.
    Wake { program: usize, turn: u64 },
    /// A request arrives. No program waits for a delayed copy.
    Arrives(Option<Caller>, Request),
    /// A response arrives.
    Returns(Caller, Reply),
    /// A node serves a read if it has applied the read index.
    Serves { node: usize, index: LogIndex, pending: Pending },
    /// Sessions are renewed, and the end is checked.
    Tick,
}
