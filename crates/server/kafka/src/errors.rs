//! Kafka's error codes, and the code of each refusal.
//!
//! Clients act on the code alone, and what they retry depends on the request. So a refusal has one
//! code for requests about topics and one for those about groups. An unknown outcome is always
//! `REQUEST_TIMED_OUT`, never a code that means "not written".

use quorate_api::Refusal;
use quorate_proto::{command::v1::Reason, status::is_outcome_unknown};

/// An error code of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Code(pub(crate) i16);

impl Code {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const OFFSET_OUT_OF_RANGE: Self = Self(1);
    pub(crate) const CORRUPT_MESSAGE: Self = Self(2);
    pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: Self = Self(3);
    pub(crate) const LEADER_NOT_AVAILABLE: Self = Self(5);
    pub(crate) const NOT_LEADER_OR_FOLLOWER: Self = Self(6);
    pub(crate) const REQUEST_TIMED_OUT: Self = Self(7);
    pub(crate) const MESSAGE_TOO_LARGE: Self = Self(10);
    pub(crate) const OFFSET_METADATA_TOO_LARGE: Self = Self(12);
    pub(crate) const COORDINATOR_LOAD_IN_PROGRESS: Self = Self(14);
    pub(crate) const COORDINATOR_NOT_AVAILABLE: Self = Self(15);
    pub(crate) const NOT_COORDINATOR: Self = Self(16);
    pub(crate) const INVALID_TOPIC_EXCEPTION: Self = Self(17);
    pub(crate) const INVALID_REQUIRED_ACKS: Self = Self(21);
    pub(crate) const ILLEGAL_GENERATION: Self = Self(22);
    pub(crate) const INCONSISTENT_GROUP_PROTOCOL: Self = Self(23);
    pub(crate) const INVALID_GROUP_ID: Self = Self(24);
    pub(crate) const UNKNOWN_MEMBER_ID: Self = Self(25);
    pub(crate) const INVALID_SESSION_TIMEOUT: Self = Self(26);
    pub(crate) const REBALANCE_IN_PROGRESS: Self = Self(27);
    pub(crate) const INVALID_COMMIT_OFFSET_SIZE: Self = Self(28);
    pub(crate) const TOPIC_AUTHORIZATION_FAILED: Self = Self(29);
    pub(crate) const GROUP_AUTHORIZATION_FAILED: Self = Self(30);
    pub(crate) const CLUSTER_AUTHORIZATION_FAILED: Self = Self(31);
    pub(crate) const INVALID_TIMESTAMP: Self = Self(32);
    pub(crate) const UNSUPPORTED_SASL_MECHANISM: Self = Self(33);
    pub(crate) const ILLEGAL_SASL_STATE: Self = Self(34);
    pub(crate) const UNSUPPORTED_VERSION: Self = Self(35);
    pub(crate) const TOPIC_ALREADY_EXISTS: Self = Self(36);
    pub(crate) const INVALID_PARTITIONS: Self = Self(37);
    pub(crate) const INVALID_REPLICATION_FACTOR: Self = Self(38);
    pub(crate) const INVALID_REPLICA_ASSIGNMENT: Self = Self(39);
    pub(crate) const INVALID_CONFIG: Self = Self(40);
    pub(crate) const NOT_CONTROLLER: Self = Self(41);
    pub(crate) const INVALID_REQUEST: Self = Self(42);
    pub(crate) const UNSUPPORTED_FOR_MESSAGE_FORMAT: Self = Self(43);
    pub(crate) const POLICY_VIOLATION: Self = Self(44);
    pub(crate) const OUT_OF_ORDER_SEQUENCE_NUMBER: Self = Self(45);
    pub(crate) const INVALID_PRODUCER_EPOCH: Self = Self(47);
    pub(crate) const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: Self = Self(53);
    pub(crate) const KAFKA_STORAGE_ERROR: Self = Self(56);
    pub(crate) const SASL_AUTHENTICATION_FAILED: Self = Self(58);
    pub(crate) const UNKNOWN_PRODUCER_ID: Self = Self(59);
    pub(crate) const NON_EMPTY_GROUP: Self = Self(68);
    pub(crate) const GROUP_ID_NOT_FOUND: Self = Self(69);
    pub(crate) const FETCH_SESSION_ID_NOT_FOUND: Self = Self(70);
    pub(crate) const FENCED_LEADER_EPOCH: Self = Self(74);
    pub(crate) const UNKNOWN_LEADER_EPOCH: Self = Self(75);
    pub(crate) const MEMBER_ID_REQUIRED: Self = Self(79);
    pub(crate) const GROUP_MAX_SIZE_REACHED: Self = Self(81);
    pub(crate) const FENCED_INSTANCE_ID: Self = Self(82);
    pub(crate) const GROUP_SUBSCRIBED_TO_TOPIC: Self = Self(86);
    pub(crate) const INVALID_RECORD: Self = Self(87);
    pub(crate) const THROTTLING_QUOTA_EXCEEDED: Self = Self(89);
    pub(crate) const UNKNOWN_TOPIC_ID: Self = Self(100);
    pub(crate) const MISMATCHED_ENDPOINT_TYPE: Self = Self(114);
    pub(crate) const UNSUPPORTED_ENDPOINT_TYPE: Self = Self(115);

    /// The code of a refused request about a topic.
    pub(crate) fn of_topic(refusal: &Refusal) -> Self {
        match refusal.reason() {
            reason if is_outcome_unknown(reason) => Self::REQUEST_TIMED_OUT,
            reason if is_transient(reason) || needs_new_login(refusal) => {
                Self::NOT_LEADER_OR_FOLLOWER
            }
            Reason::TopicNotFound if refusal.metadata.contains_key("by") => Self::UNKNOWN_TOPIC_ID,
            Reason::TopicNotFound | Reason::StreamNotFound => Self::UNKNOWN_TOPIC_OR_PARTITION,
            Reason::TopicExists => Self::TOPIC_ALREADY_EXISTS,
            Reason::Trimmed | Reason::FutureRevision => Self::OFFSET_OUT_OF_RANGE,
            Reason::Unauthenticated | Reason::PermissionDenied => Self::TOPIC_AUTHORIZATION_FAILED,
            Reason::OutOfSequence => Self::OUT_OF_ORDER_SEQUENCE_NUMBER,
            Reason::InvalidTimestamp => Self::INVALID_TIMESTAMP,
            Reason::UnknownProducer => Self::UNKNOWN_PRODUCER_ID,
            Reason::ProducerFenced => Self::INVALID_PRODUCER_EPOCH,
            // Clients would retry after KAFKA_STORAGE_ERROR, and never report it.
            Reason::DataLost => Self::CORRUPT_MESSAGE,
            Reason::TooLarge => Self::MESSAGE_TOO_LARGE,
            Reason::NoSpace | Reason::ErasureRunning => Self::KAFKA_STORAGE_ERROR,
            Reason::InvalidArgument => Self::INVALID_REQUEST,
            Reason::QuotaExceeded => Self::THROTTLING_QUOTA_EXCEEDED,
            _ => Self::POLICY_VIOLATION,
        }
    }

    /// The code of a refused read of a partition. Consumers give up at a code that they do not expect.
    pub(crate) fn of_read(refusal: &Refusal) -> Self {
        match Self::of_topic(refusal) {
            Self::REQUEST_TIMED_OUT => Self::NOT_LEADER_OR_FOLLOWER,
            Self::INVALID_REQUEST => Self::UNKNOWN_TOPIC_OR_PARTITION,
            code => code,
        }
    }

    /// Compares the leader epoch that a client knows with this node's (KIP-320). No leader has the epoch
    /// 0, which clients without epochs may send.
    pub(crate) const fn check_epoch(known: i32, current: i32) -> Result<(), Self> {
        if known <= 0 || current < 0 || known == current {
            return Ok(());
        }
        Err(if known < current { Self::FENCED_LEADER_EPOCH } else { Self::UNKNOWN_LEADER_EPOCH })
    }

    /// The cause to log for this code without a message. Codes of ordinary work are not logged.
    pub(crate) const fn cause(self) -> Option<&'static str> {
        Some(match self {
            Self::GROUP_MAX_SIZE_REACHED => {
                "the group has 1 MiB of members with their subscriptions, or of assignments, or \
                 the node has 10000 groups or 64 MiB of them"
            }
            Self::INVALID_COMMIT_OFFSET_SIZE => {
                "the commit has over 10000 offsets, the group offsets in 2048 topics or 2 MiB of \
                 them, or the topic offsets of 10000 groups or 62 MiB of them"
            }
            Self::OFFSET_METADATA_TOO_LARGE => "the metadata of an offset has more than 4 KiB",
            Self::INVALID_SESSION_TIMEOUT => "session.timeout.ms must be 1 second to 30 minutes",
            Self::INCONSISTENT_GROUP_PROTOCOL => "the member shares no assignor with the others",
            Self::INVALID_GROUP_ID => "the name of a group must have 1 to 249 bytes",
            Self::INVALID_TOPIC_EXCEPTION => {
                "the name of a topic must have 1 to 249 of A-Za-z0-9._-"
            }
            Self::KAFKA_STORAGE_ERROR => "a disk is nearly full, or an erasure is running",
            Self::MESSAGE_TOO_LARGE
            | Self::CORRUPT_MESSAGE
            | Self::INVALID_RECORD
            | Self::INVALID_TIMESTAMP
            | Self::INVALID_REQUIRED_ACKS
            | Self::UNSUPPORTED_FOR_MESSAGE_FORMAT
            | Self::INVALID_PARTITIONS
            | Self::INVALID_REPLICATION_FACTOR
            | Self::INVALID_REPLICA_ASSIGNMENT
            | Self::INVALID_CONFIG
            | Self::INVALID_REQUEST
            | Self::POLICY_VIOLATION => "see Kafka's name for the code",
            _ => return None,
        })
    }

    /// Whether the node logs a message with this code.
    pub(crate) fn is_logged(self) -> bool {
        self.cause().is_some() || self == Self::THROTTLING_QUOTA_EXCEEDED
    }

    /// A reason that leads to this code, under whose gRPC code the metrics count a request.
    pub(crate) const fn reason(self) -> Option<Reason> {
        Some(match self {
            Self::NONE => return None,
            Self::OFFSET_OUT_OF_RANGE => Reason::Trimmed,
            Self::UNKNOWN_TOPIC_OR_PARTITION
            | Self::UNKNOWN_MEMBER_ID
            | Self::GROUP_ID_NOT_FOUND
            | Self::UNKNOWN_TOPIC_ID => Reason::TopicNotFound,
            Self::LEADER_NOT_AVAILABLE
            | Self::NOT_LEADER_OR_FOLLOWER
            | Self::COORDINATOR_LOAD_IN_PROGRESS
            | Self::COORDINATOR_NOT_AVAILABLE
            | Self::NOT_COORDINATOR
            | Self::NOT_CONTROLLER
            | Self::FENCED_LEADER_EPOCH
            | Self::UNKNOWN_LEADER_EPOCH => Reason::NotLeader,
            Self::REQUEST_TIMED_OUT => Reason::DeadlineExceeded,
            Self::ILLEGAL_GENERATION
            | Self::REBALANCE_IN_PROGRESS
            | Self::OUT_OF_ORDER_SEQUENCE_NUMBER
            | Self::INVALID_PRODUCER_EPOCH
            | Self::UNKNOWN_PRODUCER_ID
            | Self::MEMBER_ID_REQUIRED => Reason::WrongGeneration,
            Self::TOPIC_AUTHORIZATION_FAILED
            | Self::GROUP_AUTHORIZATION_FAILED
            | Self::CLUSTER_AUTHORIZATION_FAILED => Reason::PermissionDenied,
            Self::TOPIC_ALREADY_EXISTS => Reason::TopicExists,
            Self::POLICY_VIOLATION
            | Self::KAFKA_STORAGE_ERROR
            | Self::THROTTLING_QUOTA_EXCEEDED => Reason::QuotaExceeded,
            Self::SASL_AUTHENTICATION_FAILED => Reason::Unauthenticated,
            _ => Reason::InvalidArgument,
        })
    }

    /// The code of a refused read of a group, or request of a member. Only
    /// `COORDINATOR_NOT_AVAILABLE` makes all clients retry.
    pub(crate) fn of_coordinator(refusal: &Refusal) -> Self {
        match Self::of_group(refusal) {
            Self::REQUEST_TIMED_OUT | Self::COORDINATOR_LOAD_IN_PROGRESS => {
                Self::COORDINATOR_NOT_AVAILABLE
            }
            code => code,
        }
    }

    /// The code of a refused request about a group.
    pub(crate) fn of_group(refusal: &Refusal) -> Self {
        match refusal.reason() {
            // The client repeats these at the same node, and after the others finds its coordinator.
            Reason::Overloaded | Reason::RateLimited => Self::COORDINATOR_LOAD_IN_PROGRESS,
            Reason::NoSpace => Self::COORDINATOR_NOT_AVAILABLE,
            reason if is_transient(reason) || needs_new_login(refusal) => {
                Self::COORDINATOR_NOT_AVAILABLE
            }
            Reason::Unauthenticated | Reason::PermissionDenied => Self::GROUP_AUTHORIZATION_FAILED,
            Reason::GroupNotFound => Self::GROUP_ID_NOT_FOUND,
            Reason::GroupNotEmpty => Self::NON_EMPTY_GROUP,
            Reason::WrongGeneration => Self::ILLEGAL_GENERATION,
            Reason::UnknownMember => Self::UNKNOWN_MEMBER_ID,
            Reason::Rebalancing => Self::REBALANCE_IN_PROGRESS,
            _ => Self::of_topic(refusal),
        }
    }
}

/// Whether nothing was done, and the same request may succeed soon or at another node.
pub(crate) const fn is_transient(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NotLeader
            | Reason::NoQuorum
            | Reason::Draining
            | Reason::Overloaded
            | Reason::RateLimited
            | Reason::RequestForgotten
            | Reason::TokenNotChecked
            | Reason::StateDamaged
    )
}

/// Whether a JWT has expired, or its key was removed, during a request. Clients give up at a code for
/// a denial. After another code they repeat the request, and log in again if that closes the connection.
fn needs_new_login(refusal: &Refusal) -> bool {
    refusal.reason() == Reason::Unauthenticated && refusal.metadata.contains_key("token")
}

/// An error with its text, which some responses have a field for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
}

/// An error for the node's log.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The topic as the client knows it; empty if there is none.
    pub(crate) topic: String,
    pub(crate) failure: Failure,
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// As [`Code::of_read`].
    pub(crate) fn of_read(refusal: Refusal) -> Self {
        Self::new(Code::of_read(&refusal), refusal.message)
    }
}

/// As [`Code::of_topic`].
impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::new(Code::of_topic(&refusal), refusal.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_is_unknown_exactly_if_the_request_has_timed_out() {
        for reason in (0..1_000).filter_map(|number| Reason::try_from(number).ok()) {
            let refusal = quorate_proto::refusal(reason, "");
            for code in [Code::of_topic(&refusal), Code::of_group(&refusal)] {
                assert_eq!(
                    code == Code::REQUEST_TIMED_OUT,
                    is_outcome_unknown(reason),
                    "{reason:?}"
                );
            }
        }
    }
}
