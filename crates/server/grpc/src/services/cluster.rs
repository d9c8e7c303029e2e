//! `quorate.cluster.v1.ClusterService`: status and administration.

use super::translate::service;
use quorate_proto::cluster::v1::{self as pb, cluster_service_server::ClusterService};

service! {
    ClusterService
    unary {
        status(pb::StatusRequest) => status,
        list_problems(pb::ListProblemsRequest) => list_problems,
        observe(pb::ObserveRequest) => observe,
        state_hash(pb::StateHashRequest) => state_hash,
        scrub(pb::ScrubRequest) => scrub,
        transfer_leadership(pb::TransferLeadershipRequest) => transfer_leadership,
        repair_time(pb::RepairTimeRequest) => repair_time,
        report_archive(pb::ReportArchiveRequest) => report_archive,
        list_archives(pb::ListArchivesRequest) => list_archives,
    }
    watches {
        save_snapshot(pb::SaveSnapshotRequest) => SaveSnapshotStream,
        follow_log(pb::FollowLogRequest) => FollowLogStream,
    }
}
