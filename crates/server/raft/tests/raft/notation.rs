//! Messages in short, and in words: what tests inject, and what scenarios show.

pub(crate) use quorate_explore::notation::*;
use quorate_raft::{
    AppendRequest, AppendResponse, AppendResult, Entry, Heartbeat, HeartbeatResponse, Message,
    TimeoutNow, VoteRequest, VoteResponse,
};
use quorate_types::{LogIndex, LogTime};

use crate::network::{i, t};

pub(crate) fn vote(term: u64, last_index: u64, last_term: u64) -> VoteRequest {
    VoteRequest {
        committed: Default::default(),
        term: t(term),
        last_index: i(last_index),
        last_term: t(last_term),
        pre_vote: false,
        leader_lost: false,
        transfer: false,
        call: 0,
    }
}

pub(crate) fn pre_vote(term: u64, last_index: u64, last_term: u64) -> VoteRequest {
    VoteRequest { pre_vote: true, ..vote(term, last_index, last_term) }
}

pub(crate) fn granted(term: u64) -> Message {
    answer(term, true, false)
}

pub(crate) fn pre_granted(term: u64) -> Message {
    answer(term, true, true)
}

pub(crate) fn refused(term: u64) -> Message {
    answer(term, false, false)
}

pub(crate) fn pre_refused(term: u64) -> Message {
    answer(term, false, true)
}

fn answer(term: u64, granted: bool, pre_vote: bool) -> Message {
    let reason = if granted { "" } else { "a test says so" };
    Message::VoteResponse(VoteResponse {
        unverified: false,
        outranks: false,
        time: Default::default(),
        committed: Default::default(),
        term: t(term),
        granted,
        pre_vote,
        reason,
        call: 0,
        clock: LogTime::ZERO,
    })
}

pub(crate) fn append(
    term: u64,
    prev: (u64, u64),
    entries: Vec<Entry>,
    commit: u64,
) -> AppendRequest {
    AppendRequest {
        term: t(term),
        prev_index: i(prev.0),
        prev_term: t(prev.1),
        entries,
        commit: i(commit),
        round: 0,
    }
}

pub(crate) fn matched(term: u64, index: u64) -> Message {
    let result = AppendResult::Matched { match_index: i(index) };
    Message::AppendResponse(AppendResponse { term: t(term), round: 0, result })
}

pub(crate) fn heartbeat(term: u64, commit: u64) -> Message {
    Message::Heartbeat(Heartbeat {
        term: t(term),
        commit: i(commit),
        round: 0,
        ..Default::default()
    })
}

pub(crate) fn heartbeat_response(term: u64, round: u64) -> Message {
    Message::HeartbeatResponse(HeartbeatResponse {
        term: t(term),
        round,
        clock: LogTime::ZERO,
        unfit: false,
        disk_stalled: false,
        damaged: false,
        reach: Default::default(),
    })
}

pub(crate) fn timeout_now(term: u64) -> Message {
    Message::TimeoutNow(TimeoutNow { term: t(term) })
}

/// Whether a message beats all the time.
pub(crate) const fn beats(message: &Message) -> bool {
    matches!(message, Message::Heartbeat(_) | Message::HeartbeatResponse(_))
}

/// A run of indexes.
pub(crate) fn through(from: LogIndex, to: LogIndex) -> String {
    if from == to { format!("{to:?}") } else { format!("{from:?}..{to:?}") }
}
