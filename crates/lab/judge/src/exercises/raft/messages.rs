//! The parts of `programs/raft/raft.proto` that the laboratory reads or sends.

use prost::Message;

pub(super) const REQUEST_VOTE: &str = "/raft.v1.Raft/RequestVote";
pub(super) const APPEND_ENTRIES: &str = "/raft.v1.Raft/AppendEntries";
pub(super) const GET: &str = "/raft.v1.Register/Get";
pub(super) const PUT: &str = "/raft.v1.Register/Put";
pub(super) const COMPARE_AND_SET: &str = "/raft.v1.Register/CompareAndSet";

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct RequestVote {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "2")]
    pub(super) candidate_id: u64,
    #[prost(uint64, tag = "3")]
    pub(super) last_log_index: u64,
    #[prost(uint64, tag = "4")]
    pub(super) last_log_term: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AppendEntries {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// Encoded.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub(super) entries: Vec<Vec<u8>>,
}

/// The response to either RPC.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Reply {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// `vote_granted` or `success`.
    #[prost(bool, tag = "2")]
    pub(super) agrees: bool,
}

/// A request or response of the register. `PutRequest` and `GetResponse` have only `value`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Operation {
    /// In `CompareAndSetResponse`, this is `swapped`.
    #[prost(uint64, tag = "1")]
    pub(super) value: u64,
    #[prost(uint64, tag = "2")]
    pub(super) expected: u64,
}
