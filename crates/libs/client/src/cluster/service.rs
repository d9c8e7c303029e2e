//! Status and administration of the cluster.

use crate::{Client, Error, LogFollower, SnapshotParts, call::Limit};
use quorate_proto::cluster::v1::{
    AddMemberRequest, AddMemberResponse, ArchiveStatus, FollowLogRequest, ForgetArchiveRequest,
    GetRestoreRequest, ListArchivesRequest, ListMembersRequest, ListMembersResponse,
    ListProblemsRequest, ListProblemsResponse, ObserveRequest, ObserveResponse,
    PromoteMemberRequest, PromoteMemberResponse, ReleaseRestoreRequest, ReleaseRestoreResponse,
    RemoveMemberRequest, RemoveMemberResponse, RepairTimeRequest, RepairTimeResponse,
    ReplaceMemberRequest, ReplaceMemberResponse, ReportArchiveRequest, RestoreReport,
    SaveSnapshotRequest, ScrubRequest, ScrubResponse, SetPriorityRequest, SetPriorityResponse,
    StateHashRequest, StateHashResponse, StatusRequest, StatusResponse, TransferLeadershipRequest,
    TransferLeadershipResponse,
};

/// The cluster and its nodes.
#[derive(Clone, Debug)]
pub struct ClusterAdmin {
    client: Client,
}

impl Client {
    /// Status and administration of the cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterAdmin {
        ClusterAdmin { client: self.clone() }
    }
}

impl ClusterAdmin {
    /// Returns the status of all nodes. Works without a quorum.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn status(&self, request: StatusRequest) -> Result<StatusResponse, Error> {
        self.client.call(request).await
    }

    /// Lists what needs attention, in the cluster and in the applications that the caller may read.
    /// All is well only if `problems` and `unchecked` are empty. Works without a quorum.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn problems(
        &self,
        request: ListProblemsRequest,
    ) -> Result<ListProblemsResponse, Error> {
        self.client.call(request).await
    }

    /// Samples the activity of the node that responds; choose it with [`Client::at`]. Works without
    /// a quorum and under overload.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn observe(&self, request: ObserveRequest) -> Result<ObserveResponse, Error> {
        self.client.call(request).await
    }

    /// Lists the members, with the progress of their changes.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED without a quorum, unless the request is `stale`.
    pub async fn members(&self, request: ListMembersRequest) -> Result<ListMembersResponse, Error> {
        self.client.call(request).await
    }

    /// Reserves an id for a node that will join. Quorums do not change until it has caught up.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the id was ever used or a member has the address; FAILED_PRECONDITION above
    /// 9 voters or 32 members.
    pub async fn add_member(&self, request: AddMemberRequest) -> Result<AddMemberResponse, Error> {
        self.client.call(request).await
    }

    /// Starts to remove a member permanently. It is removed once [`Self::members`] omits it.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// NOT_FOUND for an id that was never used; FAILED_PRECONDITION if the other voters have no
    /// majority that responds.
    pub async fn remove_member(
        &self,
        request: RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, Error> {
        self.client.call(request).await
    }

    /// Reserves an id for the successor of a member, which takes the member's vote once it has joined
    /// and caught up.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown member; FAILED_PRECONDITION if it has another successor.
    pub async fn replace_member(
        &self,
        request: ReplaceMemberRequest,
    ) -> Result<ReplaceMemberResponse, Error> {
        self.client.call(request).await
    }

    /// Lets a learner become a voter once it has caught up.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown member; FAILED_PRECONDITION above 9 voters.
    pub async fn promote_member(
        &self,
        request: PromoteMemberRequest,
    ) -> Result<PromoteMemberResponse, Error> {
        self.client.call(request).await
    }

    /// Sets a member's priority: a healthy voter takes over from a leader with a lower one.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown member.
    pub async fn set_priority(
        &self,
        request: SetPriorityRequest,
    ) -> Result<SetPriorityResponse, Error> {
        self.client.call(request).await
    }

    /// Describes the restore that has founded the cluster, and what it still holds back; `None` if the
    /// cluster was founded empty.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// PERMISSION_DENIED unless the caller is an administrator.
    pub async fn restore_report(&self) -> Result<Option<RestoreReport>, Error> {
        Ok(self.client.call(GetRestoreRequest::default()).await?.restore)
    }

    /// Sets or ends the wait for locks after a restore, or lets deletion by age resume.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for a new wait after the wait has ended.
    pub async fn release_restore(
        &self,
        request: ReleaseRestoreRequest,
    ) -> Result<ReleaseRestoreResponse, Error> {
        self.client.call(request).await
    }

    /// Returns a hash of the state of the node that responds. To choose the node, build a client
    /// with one endpoint.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// OUT_OF_RANGE for a revision that was compacted or is not applied yet.
    pub async fn state_hash(&self, request: StateHashRequest) -> Result<StateHashResponse, Error> {
        self.client.call(request).await
    }

    /// Verifies the files of all members, compares their states, and returns what was found. Takes at
    /// least 100 seconds per GiB of state; the client's timeout limits only the search for a node.
    ///
    /// Cancel-safe: if dropped, the scrub ends.
    ///
    /// # Errors
    /// UNAVAILABLE if there is no quorum.
    pub async fn scrub(&self, request: ScrubRequest) -> Result<ScrubResponse, Error> {
        let limit =
            Limit::Outage { first: self.client.timeout(), established: self.client.timeout() };
        self.client.call_within(limit, request, |_| None, &mut |_| ()).await
    }

    /// Streams a snapshot of the state of the node that responds. Not retried after it has begun;
    /// see [`SnapshotParts`].
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED if the node already streams two snapshots; UNAVAILABLE or
    /// DEADLINE_EXCEEDED if no node responded.
    pub async fn save_snapshot(
        &self,
        request: SaveSnapshotRequest,
    ) -> Result<SnapshotParts, Error> {
        SnapshotParts::open(&self.client, request, false).await
    }

    /// Streams a snapshot for an archive. An erasure does not wait for it, but ends it with the reason
    /// `OVERLOADED`; then call this again.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Self::save_snapshot`].
    pub async fn save_base(&self) -> Result<SnapshotParts, Error> {
        SnapshotParts::open(&self.client, SaveSnapshotRequest::default(), true).await
    }

    /// Follows the committed log after an index, for an archive. `cluster_id` names the cluster that
    /// the index belongs to; if it is empty, the first one that responds counts. Needs an administrator.
    pub fn follow_log(&self, cluster_id: &str, after_index: u64) -> LogFollower {
        let request = FollowLogRequest { after_index, cluster_id: cluster_id.to_owned() };
        LogFollower::new(self.client.clone(), request)
    }

    /// Reports what an archive has, so that the members keep the log that it lacks. Call it every few
    /// seconds: a report without news writes nothing.
    ///
    /// Not cancel-safe: if dropped, the report may or may not be recorded. Repeating it is harmless.
    ///
    /// # Errors
    /// FAILED_PRECONDITION for another cluster's archive;
    /// RESOURCE_EXHAUSTED above 16 archives.
    pub async fn report_archive(&self, request: ReportArchiveRequest) -> Result<(), Error> {
        self.client.call(request).await.map(drop)
    }

    /// Lists the archives that have reported, with their lags.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED without a quorum.
    pub async fn archives(&self) -> Result<Vec<ArchiveStatus>, Error> {
        Ok(self.client.call(ListArchivesRequest::default()).await?.archives)
    }

    /// Deletes the record of an archive, but none of its objects. The members release its log.
    ///
    /// Not cancel-safe: if dropped, the request may or may not take effect.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown name.
    pub async fn forget_archive(&self, name: &str) -> Result<(), Error> {
        let request = ForgetArchiveRequest { name: name.to_owned(), ..Default::default() };
        self.client.call(request).await.map(drop)
    }

    /// Transfers leadership. Retried only if the transfer was certainly not started.
    ///
    /// Not cancel-safe: if dropped, leadership may or may not be transferred.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the target is not a voter; ABORTED if it did not take over; UNKNOWN
    /// or DEADLINE_EXCEEDED if the outcome is unknown.
    pub async fn transfer_leadership(
        &self,
        request: TransferLeadershipRequest,
    ) -> Result<TransferLeadershipResponse, Error> {
        self.client.call(request).await
    }

    /// Repairs log time that is ahead of the nodes' clocks; changes nothing if it is correct.
    ///
    /// Not cancel-safe: if dropped, log time may or may not be repaired. Repeating it is harmless.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if there is no majority of nodes whose clocks agree; UNKNOWN or
    /// DEADLINE_EXCEEDED if the outcome is unknown.
    pub async fn repair_time(
        &self,
        request: RepairTimeRequest,
    ) -> Result<RepairTimeResponse, Error> {
        self.client.call(request).await
    }
}
