//! `quorate.cluster.v1.ClusterService`: status and administration.

use super::translate::service;
use quorate_proto::cluster::v1::{self as pb, cluster_service_server::ClusterService};

service! {
    ClusterService
    unary {
        status(pb::StatusRequest) => status,
        observe(pb::ObserveRequest) => observe,
        state_hash(pb::StateHashRequest) => state_hash,
        list_members(pb::ListMembersRequest) => read,
        add_member(pb::AddMemberRequest) => change,
        remove_member(pb::RemoveMemberRequest) => change,
        replace_member(pb::ReplaceMemberRequest) => change,
        promote_member(pb::PromoteMemberRequest) => change,
        set_priority(pb::SetPriorityRequest) => change,
        scrub(pb::ScrubRequest) => scrub,
        transfer_leadership(pb::TransferLeadershipRequest) => transfer_leadership,
        repair_time(pb::RepairTimeRequest) => repair_time,
    }
    watches {
        save_snapshot(pb::SaveSnapshotRequest) => SaveSnapshotStream,
    }
}
