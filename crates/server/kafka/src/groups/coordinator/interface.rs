//! The inputs and outputs of a coordinator.

use bytes::Bytes;

use quorate_proto::kafka::v1::SaveGroupRequest;
use quorate_types::Duration;

/// The sender of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The id that the coordinator gave the member; empty if it has none yet.
    pub member_id: String,
    /// The id that a static member keeps across restarts (KIP-345).
    pub instance_id: Option<String>,
}

/// A request to take part in the next generation.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// The member.
    pub identity: Identity,
    /// Whether a new member first gets its id and then joins again, so that a lost response leaves
    /// no member behind (KIP-394).
    pub asks_for_id: bool,
    /// Whether a restarted leader can lead without assigning again (KIP-814).
    pub can_skip_assignment: bool,
    /// The id of its client.
    pub client_id: String,
    /// The address of its client.
    pub client_host: String,
    /// The member is removed after this time without a request; 1 second to 30 minutes.
    pub session_timeout: Duration,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout: Duration,
    /// Its kind, such as `consumer`.
    pub protocol_type: String,
    /// Its assignors, the preferred one first, each with the member's metadata.
    pub protocols: Vec<(String, Bytes)>,
}

/// A request of a member, or the passage of time.
#[derive(Clone, Debug)]
pub enum Input {
    /// JoinGroup. It is answered when the rebalance has all members.
    Join(Join),
    /// SyncGroup. It is answered when the group's leader has sent the assignments.
    Sync {
        /// The member.
        identity: Identity,
        /// Its generation.
        generation: u32,
        /// The kind and the assignor that it has learned for that generation (KIP-559).
        protocol: Option<(String, String)>,
        /// From the group's leader, the assignment for each member id.
        assignments: Vec<(String, Bytes)>,
    },
    /// Heartbeat.
    Heartbeat {
        /// The member.
        identity: Identity,
        /// Its generation.
        generation: u32,
    },
    /// LeaveGroup. An instance id alone names a static member too.
    Leave(Vec<Identity>),
    /// The coordinator's deadline may have passed. It gets no response.
    Tick,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The member must join again with this id.
    MemberIdRequired(String),
    /// The group has no such member; it must join without an id.
    UnknownMember,
    /// Another member has taken over the instance id.
    FencedInstance,
    /// The group has another generation.
    IllegalGeneration,
    /// The member must join again.
    Rebalancing,
    /// The member is of another kind than the others, or shares no assignor with them.
    InconsistentProtocol,
    /// The session timeout is out of bounds.
    InvalidSessionTimeout,
    /// The group would have too many bytes.
    GroupFull,
}

/// A member's view of a generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    /// The generation.
    pub generation: u32,
    /// The chosen assignor.
    pub protocol: String,
    /// The id of the member that assigns.
    pub leader: String,
    /// Whether the assignments continue, so that the leader only watches the members' topics.
    pub skips_assignment: bool,
    /// The member's own id.
    pub member_id: String,
    /// For the group's leader, all members with their metadata.
    pub members: Vec<(Identity, Bytes)>,
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupResponse {
    /// The response to a join.
    Joined(Joined),
    /// The response to a sync: the member's assignment.
    Synced(Bytes),
    /// The response to a heartbeat.
    Alive,
    /// The response to a leave: for each member, why it was not removed.
    Left(Vec<Option<Rejection>>),
    /// The rejection of any request.
    Rejected(Rejection),
}

/// What to do after a step, in this order.
#[derive(Debug, Default)]
pub struct Ready {
    /// Execute this, and report the new revision. If it is refused or its outcome is unknown, drop
    /// the coordinator with its responses, and make a new one from the stored group.
    pub save: Option<SaveGroupRequest>,
    /// Then deliver these responses, each for the request with that ticket.
    pub answers: Vec<(u64, GroupResponse)>,
}
