//! Converts the messages of the consensus core to those of `raft.v1` and back.
//!
//! Decoding only checks the form: that all parts exist and are consistent. The directory decides
//! whether the sender is accepted, and the core interprets the message.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::error::DecodeError;
use quorate_proto::raft::v1 as pb;
use quorate_raft::{
    AppendRequest, AppendResponse, AppendResult, Entry, Heartbeat, HeartbeatResponse, Membership,
    Message, Needed, Payload, Reach, TimeReport, TimeoutNow, VoteRequest, VoteResponse,
};
use quorate_types::{Duration, LogIndex, LogTime, NodeId, Term};

/// Payloads smaller than this are copied out of the receive buffer. Otherwise they would keep the
/// whole buffer in memory for as long as the log holds them.
const COPIED_PAYLOAD_BYTES_MAX: usize = 4 * 1024;

/// The version of the encoding of [`encode_membership`].
const MEMBERSHIP_VERSION: u8 = 1;

/// Encodes a vote request.
#[must_use]
pub fn vote_request_to_pb(
    identity: pb::Identity,
    candidate: NodeId,
    request: &VoteRequest,
) -> pb::RequestVoteRequest {
    pb::RequestVoteRequest {
        identity: Some(identity),
        term: request.term.value(),
        candidate_id: candidate.value(),
        last_log_index: request.last_index.value(),
        last_log_term: request.last_term.value(),
        pre_vote: request.pre_vote,
        leader_lost: request.leader_lost,
        transfer: request.transfer,
        commit_index: request.committed.0.value(),
        commit_term: request.committed.1.value(),
    }
}

/// Decodes a vote request. `call` is the receiving transport's number for it.
///
/// # Errors
/// If the message is malformed.
pub fn vote_request_from_pb(
    request: &pb::RequestVoteRequest,
    call: u64,
) -> Result<VoteRequest, DecodeError> {
    check_sender(request.identity.as_ref(), request.candidate_id)?;
    let request = VoteRequest {
        term: Term::new(request.term),
        last_index: LogIndex::new(request.last_log_index),
        last_term: Term::new(request.last_log_term),
        pre_vote: request.pre_vote,
        leader_lost: request.leader_lost,
        transfer: request.transfer,
        committed: (LogIndex::new(request.commit_index), Term::new(request.commit_term)),
        call,
    };
    Ok(request)
}

/// Encodes a vote response.
#[must_use]
pub fn vote_response_to_pb(
    identity: pb::Identity,
    response: &VoteResponse,
) -> pb::RequestVoteResponse {
    pb::RequestVoteResponse {
        identity: Some(identity),
        term: response.term.value(),
        vote_granted: response.granted,
        pre_vote: response.pre_vote,
        reason: response.reason.to_owned(),
        unverified: response.unverified,
        outranks: response.outranks,
        time: Some(time_to_pb(response.time)),
        commit_index: response.committed.0.value(),
        commit_term: response.committed.1.value(),
        clock_ms: response.clock.as_millis(),
    }
}

/// Decodes a vote response. `call` is the number of the answered call. The voter's reason is not
/// included; log it before.
#[must_use]
pub fn vote_response_from_pb(response: &pb::RequestVoteResponse, call: u64) -> VoteResponse {
    VoteResponse {
        term: Term::new(response.term),
        granted: response.vote_granted,
        pre_vote: response.pre_vote,
        reason: if response.vote_granted { "" } else { "refused by the peer" },
        unverified: response.unverified,
        outranks: response.outranks,
        time: time_from_pb(response.time),
        committed: (LogIndex::new(response.commit_index), Term::new(response.commit_term)),
        call,
        clock: LogTime::from_millis(response.clock_ms),
    }
}

/// Encodes an append.
#[must_use]
pub fn append_request_to_pb(
    identity: pb::Identity,
    leader: NodeId,
    request: &AppendRequest,
) -> pb::AppendEntriesRequest {
    pb::AppendEntriesRequest {
        identity: Some(identity),
        term: request.term.value(),
        leader_id: leader.value(),
        prev_log_index: request.prev_index.value(),
        prev_log_term: request.prev_term.value(),
        entries: request.entries.iter().map(entry_to_pb).collect(),
        leader_commit: request.commit.value(),
        round: request.round,
        ..Default::default()
    }
}

fn time_to_pb(report: TimeReport) -> pb::TimeReport {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let TimeReport { time, jump, jump_age } = report;
    pb::TimeReport {
        time_ms: time.as_millis(),
        jump_ms: millis(jump),
        jump_age_ms: millis(jump_age),
    }
}

fn time_from_pb(report: Option<pb::TimeReport>) -> TimeReport {
    let pb::TimeReport { time_ms, jump_ms, jump_age_ms } = report.unwrap_or_default();
    let [jump, jump_age] = [jump_ms, jump_age_ms].map(Duration::from_millis);
    TimeReport { time: LogTime::from_millis(time_ms), jump, jump_age }
}

/// Encodes a heartbeat.
#[must_use]
pub fn heartbeat_to_pb(
    identity: pb::Identity,
    leader: NodeId,
    heartbeat: &Heartbeat,
) -> pb::AppendEntriesRequest {
    pb::AppendEntriesRequest {
        identity: Some(identity),
        term: heartbeat.term.value(),
        leader_id: leader.value(),
        leader_commit: heartbeat.commit.value(),
        round: heartbeat.round,
        heartbeat: true,
        known_commit: heartbeat.known_commit.value(),
        needed_by_absent: heartbeat.needed.by_absent.value(),
        needed_by_catching_up: heartbeat.needed.by_catching_up.value(),
        unheard: heartbeat.unheard,
        time: Some(time_to_pb(heartbeat.time)),
        needed_after_snapshot: heartbeat.needed.after_snapshot.value(),
        ..Default::default()
    }
}

/// Decodes an append or a heartbeat.
///
/// # Errors
/// If the message is malformed.
pub fn append_request_from_pb(request: &pb::AppendEntriesRequest) -> Result<Message, DecodeError> {
    check_sender(request.identity.as_ref(), request.leader_id)?;
    let term = Term::new(request.term);
    let commit = LogIndex::new(request.leader_commit);
    if request.heartbeat {
        if !request.entries.is_empty() {
            return Err(DecodeError::HeartbeatWithEntries);
        }
        let needed = Needed {
            by_absent: LogIndex::new(request.needed_by_absent),
            by_catching_up: LogIndex::new(request.needed_by_catching_up),
            after_snapshot: LogIndex::new(request.needed_after_snapshot),
        };
        let known_commit = LogIndex::new(request.known_commit);
        let heartbeat = Heartbeat {
            term,
            commit,
            round: request.round,
            known_commit,
            needed,
            unheard: request.unheard,
            time: time_from_pb(request.time),
        };
        return Ok(Message::Heartbeat(heartbeat));
    }
    let append = AppendRequest {
        term,
        prev_index: LogIndex::new(request.prev_log_index),
        prev_term: Term::new(request.prev_log_term),
        entries: entries_from_pb(request.prev_log_index, &request.entries)?,
        commit,
        round: request.round,
    };
    Ok(Message::AppendRequest(append))
}

/// Encodes the response to an append.
#[must_use]
pub fn append_response_to_pb(
    identity: pb::Identity,
    response: &AppendResponse,
) -> pb::AppendEntriesResponse {
    let mut answer = pb::AppendEntriesResponse {
        identity: Some(identity),
        term: response.term.value(),
        round: response.round,
        ..Default::default()
    };
    match response.result {
        AppendResult::Matched { match_index } => {
            answer.success = true;
            answer.match_index = match_index.value();
        }
        AppendResult::Conflict { rejected, index, term } => {
            answer.rejected_index = rejected.value();
            answer.conflict_index = index.value();
            answer.conflict_term = term.value();
        }
        AppendResult::Stale => {}
    }
    answer
}

/// Encodes the response to a heartbeat.
#[must_use]
pub fn heartbeat_response_to_pb(
    identity: pb::Identity,
    response: &HeartbeatResponse,
) -> pb::AppendEntriesResponse {
    pb::AppendEntriesResponse {
        identity: Some(identity),
        term: response.term.value(),
        round: response.round,
        heartbeat: true,
        clock_ms: response.clock.as_millis(),
        damaged: response.damaged,
        unfit: response.unfit,
        disk_stalled: response.disk_stalled,
        reaches_no_quorum: response.reach == Reach::NoQuorum,
        reaches_no_other_quorum: response.reach != Reach::WithoutLeader,
        ..Default::default()
    }
}

/// The response to a request that is rejected entirely, for example by a node of another cluster.
#[must_use]
pub fn append_refusal_to_pb(identity: pb::Identity, reason: String) -> pb::AppendEntriesResponse {
    pb::AppendEntriesResponse { identity: Some(identity), reason, ..Default::default() }
}

/// Decodes the response to an append or a heartbeat.
///
/// # Errors
/// The peer's reason if it rejected the request entirely, or what is wrong with the response.
pub fn append_response_from_pb(
    response: &pb::AppendEntriesResponse,
) -> Result<Message, DecodeError> {
    if !response.reason.is_empty() {
        return Err(DecodeError::Rejected(response.reason.clone()));
    }
    let term = Term::new(response.term);
    let round = response.round;
    if response.heartbeat {
        let clock = LogTime::from_millis(response.clock_ms);
        let reach = match (response.reaches_no_quorum, response.reaches_no_other_quorum) {
            (true, _) => Reach::NoQuorum,
            (false, true) => Reach::WithLeader,
            (false, false) => Reach::WithoutLeader,
        };
        let pb::AppendEntriesResponse { damaged, unfit, disk_stalled, .. } = *response;
        let response =
            HeartbeatResponse { term, round, clock, damaged, unfit, disk_stalled, reach };
        return Ok(Message::HeartbeatResponse(response));
    }
    let result = if response.success {
        AppendResult::Matched { match_index: LogIndex::new(response.match_index) }
    } else if response.conflict_index > 0 {
        // A conflict is never at 0: the position before the first entry always matches.
        AppendResult::Conflict {
            rejected: LogIndex::new(response.rejected_index),
            index: LogIndex::new(response.conflict_index),
            term: Term::new(response.conflict_term),
        }
    } else {
        AppendResult::Stale
    };
    Ok(Message::AppendResponse(AppendResponse { term, round, result }))
}

/// Encodes TimeoutNow.
#[must_use]
pub fn timeout_now_to_pb(
    identity: pb::Identity,
    leader: NodeId,
    order: &TimeoutNow,
) -> pb::TimeoutNowRequest {
    pb::TimeoutNowRequest {
        identity: Some(identity),
        term: order.term.value(),
        leader_id: leader.value(),
    }
}

/// Decodes TimeoutNow.
///
/// # Errors
/// If the message is malformed.
pub fn timeout_now_from_pb(request: &pb::TimeoutNowRequest) -> Result<TimeoutNow, DecodeError> {
    check_sender(request.identity.as_ref(), request.leader_id)?;
    Ok(TimeoutNow { term: Term::new(request.term) })
}

/// Encodes an entry. Its index follows from its position in the message.
#[must_use]
pub fn entry_to_pb(entry: &Entry) -> pb::Entry {
    let (kind, data) = match &entry.payload {
        Payload::Noop => (pb::entry::Kind::Noop, Bytes::new()),
        Payload::Command(data) => (pb::entry::Kind::Command, data.clone()),
        Payload::Membership(membership) => {
            (pb::entry::Kind::Membership, encode_membership(membership))
        }
    };
    pb::Entry { term: entry.term.value(), time_ms: entry.time.as_millis(), kind: kind.into(), data }
}

/// Decodes the entry at `index`. Its payload does not keep the receive buffer in memory.
///
/// # Errors
/// If the message is malformed.
pub fn entry_from_pb(index: LogIndex, entry: &pb::Entry) -> Result<Entry, DecodeError> {
    let payload = match entry.kind() {
        pb::entry::Kind::Noop => Payload::Noop,
        pb::entry::Kind::Command if entry.data.len() < COPIED_PAYLOAD_BYTES_MAX => {
            Payload::Command(Bytes::copy_from_slice(&entry.data))
        }
        pb::entry::Kind::Command => Payload::Command(entry.data.clone()),
        pb::entry::Kind::Membership => Payload::Membership(decode_membership(&entry.data)?),
        pb::entry::Kind::Unspecified => {
            return Err(DecodeError::UnknownEntryKind { index, kind: entry.kind });
        }
    };
    let term = Term::new(entry.term);
    let time = LogTime::from_millis(entry.time_ms);
    Ok(Entry { index, term, time, payload })
}

/// Encodes a membership: a version byte, then voters, outgoing voters and learners, each as a
/// count (4 bytes) and ids (8 bytes each), big endian.
#[must_use]
pub fn encode_membership(membership: &Membership) -> Bytes {
    let sets = [&membership.voters, &membership.outgoing, &membership.learners];
    let ids: usize = sets.iter().map(|set| set.len()).sum();
    let mut out = BytesMut::with_capacity(1 + 4 * sets.len() + 8 * ids);
    out.put_u8(MEMBERSHIP_VERSION);
    for set in sets {
        out.put_u32(u32::try_from(set.len()).expect("a cluster has few members"));
        for id in set {
            out.put_u64(id.value());
        }
    }
    out.freeze()
}

/// Decodes the output of [`encode_membership`].
///
/// # Errors
/// If the version is unknown or the bytes are not exactly one membership.
pub fn decode_membership(mut data: &[u8]) -> Result<Membership, DecodeError> {
    let truncated = |_| DecodeError::MembershipTruncated;
    let version = data.try_get_u8().map_err(truncated)?;
    if version != MEMBERSHIP_VERSION {
        return Err(DecodeError::UnknownMembershipVersion(version));
    }
    let mut membership = Membership::default();
    for set in [&mut membership.voters, &mut membership.outgoing, &mut membership.learners] {
        for _ in 0..data.try_get_u32().map_err(truncated)? {
            set.insert(NodeId::new(data.try_get_u64().map_err(truncated)?));
        }
    }
    if data.has_remaining() {
        return Err(DecodeError::MembershipTooLong);
    }
    Ok(membership)
}

fn entries_from_pb(prev_index: u64, entries: &[pb::Entry]) -> Result<Vec<Entry>, DecodeError> {
    let count = u64::try_from(entries.len()).expect("a message is smaller than memory");
    if prev_index.checked_add(count).is_none() {
        return Err(DecodeError::IndexOverflow { prev_index, count });
    }
    let mut index = LogIndex::new(prev_index);
    entries
        .iter()
        .map(|entry| {
            index = index.next();
            entry_from_pb(index, entry)
        })
        .collect()
}

/// The sender that the body names must be the one in the identity.
fn check_sender(identity: Option<&pb::Identity>, claimed: u64) -> Result<(), DecodeError> {
    match identity {
        Some(identity) if identity.from_node == claimed => Ok(()),
        Some(identity) => Err(DecodeError::WrongSender { sender: identity.from_node, claimed }),
        None => Err(DecodeError::NoIdentity),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(2);

    fn identity() -> pb::Identity {
        pb::Identity { from_node: NODE.value(), to_node: 1, ..Default::default() }
    }

    fn append() -> AppendRequest {
        let membership = Membership {
            voters: [NodeId::new(1), NODE].into(),
            outgoing: [NodeId::new(1)].into(),
            learners: [NodeId::new(9)].into(),
        };
        let payloads = [
            Payload::Noop,
            Payload::Command("x".into()),
            Payload::Command(vec![7; COPIED_PAYLOAD_BYTES_MAX].into()),
            Payload::Membership(membership),
        ];
        let mut index = LogIndex::new(6);
        let mut entry = |payload| {
            index = index.next();
            Entry { index, term: Term::new(3), time: LogTime::from_millis(44), payload }
        };
        AppendRequest {
            term: Term::new(3),
            prev_index: LogIndex::new(6),
            prev_term: Term::new(2),
            entries: payloads.into_iter().map(&mut entry).collect(),
            commit: LogIndex::new(5),
            round: 12,
        }
    }

    #[test]
    fn requests_come_back_as_they_went() {
        let request = append();
        let read = append_request_from_pb(&append_request_to_pb(identity(), NODE, &request));
        assert_eq!(read, Ok(Message::AppendRequest(request)));

        let [commit, known_commit, by_absent, by_catching_up, after_snapshot] =
            [2, 9, 4, 5, 6].map(LogIndex::new);
        let needed = Needed { by_absent, by_catching_up, after_snapshot };
        let [jump, jump_age] = [7, 8].map(Duration::from_millis);
        let time = TimeReport { time: LogTime::from_millis(6), jump, jump_age };
        let beat = Heartbeat {
            term: Term::new(3),
            commit,
            round: 8,
            known_commit,
            needed,
            time,
            unheard: true,
        };
        let read = append_request_from_pb(&heartbeat_to_pb(identity(), NODE, &beat));
        assert_eq!(read, Ok(Message::Heartbeat(beat)));

        let vote = VoteRequest {
            committed: (LogIndex::new(3), Term::new(2)),
            term: Term::new(4),
            last_index: LogIndex::new(10),
            last_term: Term::new(3),
            pre_vote: true,
            leader_lost: true,
            transfer: false,
            call: 77,
        };
        let read = vote_request_from_pb(&vote_request_to_pb(identity(), NODE, &vote), 77);
        assert_eq!(read, Ok(vote));

        let order = TimeoutNow { term: Term::new(5) };
        let read = timeout_now_from_pb(&timeout_now_to_pb(identity(), NODE, &order));
        assert_eq!(read, Ok(order));
    }

    #[test]
    fn answers_come_back_as_they_went() {
        let results = [
            AppendResult::Matched { match_index: LogIndex::ZERO },
            AppendResult::Matched { match_index: LogIndex::new(9) },
            AppendResult::Conflict {
                rejected: LogIndex::new(6),
                index: LogIndex::new(1),
                term: Term::ZERO,
            },
            AppendResult::Stale,
        ];
        for result in results {
            let response = AppendResponse { term: Term::new(3), round: 12, result };
            let read = append_response_from_pb(&append_response_to_pb(identity(), &response));
            assert_eq!(read, Ok(Message::AppendResponse(response)));
        }
        let clock = LogTime::from_millis(1_700_000_000_000);
        let beat = HeartbeatResponse {
            term: Term::new(3),
            round: 8,
            clock,
            damaged: true,
            unfit: true,
            disk_stalled: true,
            reach: Reach::NoQuorum,
        };
        let read = append_response_from_pb(&heartbeat_response_to_pb(identity(), &beat));
        assert_eq!(read, Ok(Message::HeartbeatResponse(beat)));
        let refused = append_refusal_to_pb(identity(), "another cluster".to_owned());
        assert_eq!(
            append_response_from_pb(&refused),
            Err(DecodeError::Rejected("another cluster".to_owned()))
        );

        let vote = VoteResponse {
            committed: (LogIndex::new(3), Term::new(2)),
            term: Term::new(4),
            granted: true,
            pre_vote: true,
            reason: "",
            unverified: true,
            outranks: true,
            time: TimeReport { time: clock, ..TimeReport::default() },
            call: 5,
            clock,
        };
        assert_eq!(vote_response_from_pb(&vote_response_to_pb(identity(), &vote), 5), vote);
    }

    #[test]
    fn malformed_messages_are_refused() {
        let good = append_request_to_pb(identity(), NODE, &append());
        let refuses = |change: fn(&mut pb::AppendEntriesRequest), part: &str| {
            let mut bad = good.clone();
            change(&mut bad);
            let error = append_request_from_pb(&bad).unwrap_err().to_string();
            assert!(error.contains(part), "{error} does not say {part}");
        };
        refuses(|bad| bad.identity = None, "no identity");
        refuses(|bad| bad.leader_id = 3, "as node 3");
        refuses(|bad| bad.heartbeat = true, "no entries");
        refuses(|bad| bad.prev_log_index = u64::MAX, "follow index");
        refuses(|bad| bad.entries[0].kind = 99, "unknown kind 99");
        refuses(|bad| bad.entries[3].data = "\u{1}".into(), "too early");
    }

    #[test]
    fn a_membership_is_read_exactly() {
        let encoded = encode_membership(&Membership::of([NodeId::new(1), NodeId::new(2)]));
        assert_eq!(encoded.len(), 1 + 3 * 4 + 2 * 8);
        for cut in 0..encoded.len() {
            assert!(decode_membership(&encoded[..cut]).is_err(), "cut at {cut}");
        }
        let mut long = encoded.to_vec();
        long.push(0);
        assert!(decode_membership(&long).unwrap_err().to_string().contains("left over"));
        long[0] = 2;
        assert!(decode_membership(&long).unwrap_err().to_string().contains("unknown version 2"));
    }

    #[test]
    fn a_small_payload_does_not_pin_the_receive_buffer() {
        let buffer = Bytes::from(vec![1; 64 * 1024]);
        let read = |data: Bytes| {
            let entry =
                pb::Entry { kind: pb::entry::Kind::Command.into(), data, ..Default::default() };
            entry_from_pb(LogIndex::new(1), &entry).unwrap()
        };
        let small = read(buffer.slice(..10));
        assert!(buffer.is_unique(), "the payload was copied");
        let large = read(buffer.slice(..COPIED_PAYLOAD_BYTES_MAX));
        assert!(!buffer.is_unique(), "the payload is shared");
        drop((small, large));
    }
}
