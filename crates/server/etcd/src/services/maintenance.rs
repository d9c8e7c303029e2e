//! `etcdserverpb.Maintenance`: the status, alarms and hashes of nodes, backups, and transfers of leadership.

use futures_util::StreamExt as _;
use tonic::{Request, Response, Status};

use super::cluster::is_learner;
use crate::{
    VERSION,
    convert::{quota_bytes, signed, unsigned},
    status::{BAD_TRANSFEREE, NO_LEADER, status},
    translator::{Responses, Translator, parts, streamed},
};
use quorate_api::BackupEncoder;
use quorate_etcd_proto::etcdserverpb::{
    self as pb, AlarmType, alarm_request::AlarmAction, maintenance_server::Maintenance,
};
use quorate_proto::cluster::v1::{
    Alarm, ListMembersRequest, NodeStatus, SaveSnapshotRequest, StatusRequest,
    TransferLeadershipRequest, save_snapshot_response::Part,
};

#[tonic::async_trait]
impl Maintenance for Translator {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        let (call, request) = parts(request);
        if request.action != i32::from(AlarmAction::Get) {
            let message = "this is Quorate, whose alarms begin and end with their causes: \
                           `quorate status` shows them";
            return Err(Status::unimplemented(message));
        }
        let all = self.api.status(StatusRequest::default(), call).await.map_err(status)?;
        let is_wanted =
            |raised: &pb::AlarmMember| request.alarm == 0 || request.alarm == raised.alarm;
        let alarms = all.nodes.iter().flat_map(alarms).filter(is_wanted).collect();
        Ok(Response::new(pb::AlarmResponse { header: self.current_header(), alarms }))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let (call, _) = parts(request);
        let list = ListMembersRequest { stale: true };
        let members = self.api.read(list, call.clone()).await.map_err(status)?.members;
        let local = self.api.status(StatusRequest { local: true }, call).await.map_err(status)?;
        let node = local.nodes.first().expect("a node knows its own status");
        let no_leader = (node.leader_id == 0).then(|| NO_LEADER.text().to_owned());
        let alarms = alarms(node).into_iter().map(|raised| {
            format!("memberID:{} alarm:{}", raised.member_id, raised.alarm().as_str_name())
        });
        Ok(Response::new(pb::StatusResponse {
            header: self.header(node.revision),
            version: VERSION.to_owned(),
            db_size: signed(node.state_bytes),
            leader: node.leader_id,
            raft_index: node.commit_index,
            raft_term: node.term,
            raft_applied_index: node.applied_index,
            errors: no_leader.into_iter().chain(alarms).collect(),
            // Tools defragment when the two sizes differ, which would gain nothing.
            db_size_in_use: signed(node.state_bytes),
            is_learner: members
                .iter()
                .any(|member| member.node_id == node.node_id && is_learner(member)),
            storage_version: VERSION.to_owned(),
            db_size_quota: quota_bytes(node),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    async fn defragment(
        &self,
        _: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        Ok(Response::new(pb::DefragmentResponse::default()))
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        let (call, _) = parts(request);
        let keys = self.api.hash_keys(0, &call).await.map_err(status)?;
        let header = self.header(keys.revision);
        Ok(Response::new(pb::HashResponse { header, hash: keys.hash as u32 }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let (call, request) = parts(request);
        let keys = self.api.hash_keys(unsigned(request.revision), &call).await.map_err(status)?;
        Ok(Response::new(pb::HashKvResponse {
            header: self.header(keys.revision.max(self.api.applied_revision())),
            hash: keys.hash as u32,
            compact_revision: match keys.compact_revision {
                0 => -1,
                revision => signed(revision),
            },
            hash_revision: signed(keys.revision),
        }))
    }

    type SnapshotStream = Responses<pb::SnapshotResponse>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (call, _) = parts(request);
        let backup = self.api.watch(SaveSnapshotRequest::default(), call).await.map_err(status)?;
        let translator = self.clone();
        let mut encoder = BackupEncoder::default();
        Ok(streamed(backup.map(move |response| {
            let part = response.map_err(status)?.part.expect("each response has a part");
            Ok::<_, Status>(pb::SnapshotResponse {
                header: match &part {
                    Part::Header(header) => translator.header(header.revision),
                    Part::Chunk(_) | Part::End(_) => None,
                },
                // The size is not known in advance, and 0 marks the last response.
                remaining_bytes: u64::from(!matches!(part, Part::End(_))),
                blob: encoder.encode(&part)?.into(),
                version: VERSION.to_owned(),
            })
        })))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let (call, pb::MoveLeaderRequest { target_id }) = parts(request);
        // The native call would choose a target.
        if target_id == 0 {
            return Err(BAD_TRANSFEREE.into());
        }
        let transfer = TransferLeadershipRequest { target_id };
        self.api.transfer_leadership(transfer, call).await.map_err(status)?;
        Ok(Response::new(pb::MoveLeaderResponse::default()))
    }
}

/// The alarms of a node that etcd has too.
fn alarms(node: &NodeStatus) -> Vec<pb::AlarmMember> {
    let has = |alarm: Alarm| node.alarms.contains(&alarm.into());
    let is_full = has(Alarm::NoSpace) || has(Alarm::IndexFull);
    let all = [
        (AlarmType::Nospace, is_full),
        (AlarmType::Corrupt, has(Alarm::StateDiffers) || has(Alarm::DataLost)),
    ];
    let raised = all.into_iter().filter(|(_, is_raised)| *is_raised);
    raised
        .map(|(kind, _)| pb::AlarmMember { member_id: node.node_id, alarm: kind.into() })
        .collect()
}
