//! Changes, which have a request id, so that it is safe to retry them.

use tokio::time::Instant;

use crate::{
    Client, Error,
    call::{Limit, Sending, Wait, router::Effect},
};
use quorate_proto::{
    Unary, auth, cluster, config, discovery, election, event, group, kv, lock, session, shard,
    transaction,
};
use quorate_types::Duration;

/// A request with an id.
pub(crate) trait Identified: Unary {
    fn request_id_mut(&mut self) -> &mut String;
}

/// The maximum number of ids per call: the reason for a new id may occur again.
const IDS_MAX: u32 = 4;

impl Client {
    /// Sends a change with its request id, or with a generated one; all attempts have the same id.
    pub(crate) async fn change<Q: Identified>(&self, request: Q) -> Result<Q::Response, Error> {
        self.change_within(Limit::Within(self.timeout), request, |_| None, &mut |_| ()).await
    }

    /// The same, with another time limit, for a request that may wait.
    pub(crate) async fn change_within<Q: Identified>(
        &self,
        limit: Limit,
        mut request: Q,
        wait: Wait<Q>,
        sending: &mut Sending<'_, Q>,
    ) -> Result<Q::Response, Error> {
        if !request.request_id_mut().is_empty() {
            return self.call_waiting(Effect::Write, limit, &mut request, wait, sending).await;
        }
        let began = Instant::now();
        let whole = wait(&mut request).and_then(|wait| Duration::try_from(*wait).ok());
        let mut drawn = 0;
        loop {
            *request.request_id_mut() = self.ids.draw();
            drawn += 1;
            let left = limit.after(began.elapsed());
            if let (Some(wait), Some(whole), true) = (wait(&mut request), whole, drawn > 1) {
                *wait = whole.saturating_sub(began.elapsed()).try_into().expect("it has not grown");
            }
            match self.call_waiting(Effect::Write, left, &mut request, wait, sending).await {
                Err(error) if self.ids.may_draw_again(&error) && drawn < IDS_MAX => {}
                settled => return settled,
            }
        }
    }
}

macro_rules! identified {
    ($($request:path),+ $(,)?) => {
        $(impl Identified for $request {
            fn request_id_mut(&mut self) -> &mut String {
                &mut self.request_id
            }
        })+

        /// The requests with an id.
        #[cfg(test)]
        const IDENTIFIED: &[&str] = &[$(stringify!($request)),+];
    };
}

identified!(
    auth::v1::SetModeRequest,
    auth::v1::CreateUserRequest,
    auth::v1::UpdateUserRequest,
    auth::v1::DeleteUserRequest,
    auth::v1::CreateTokenRequest,
    auth::v1::RevokeTokenRequest,
    auth::v1::CreateRoleRequest,
    auth::v1::UpdateRoleRequest,
    auth::v1::DeleteRoleRequest,
    auth::v1::CreateNamespaceRequest,
    auth::v1::UpdateNamespaceRequest,
    auth::v1::DeleteNamespaceRequest,
    cluster::v1::AddMemberRequest,
    cluster::v1::RemoveMemberRequest,
    cluster::v1::ReplaceMemberRequest,
    cluster::v1::PromoteMemberRequest,
    cluster::v1::SetPriorityRequest,
    config::v1::PublishRequest,
    config::v1::RollbackRequest,
    config::v1::DeleteRequest,
    kv::v1::PutRequest,
    kv::v1::DeleteRangeRequest,
    kv::v1::TxnRequest,
    kv::v1::CompactRequest,
    kv::v1::SetRetentionRequest,
    kv::v1::SkipRevisionsRequest,
    lock::v1::AcquireRequest,
    lock::v1::ReleaseRequest,
    lock::v1::BreakRequest,
    election::v1::CampaignRequest,
    election::v1::ProclaimRequest,
    election::v1::ResignRequest,
    discovery::v1::RegisterRequest,
    discovery::v1::DeregisterRequest,
    discovery::v1::SetInstanceStateRequest,
    discovery::v1::SetInstanceHealthRequest,
    event::v1::AppendRequest,
    event::v1::SetStreamLimitsRequest,
    event::v1::SetPrefixLimitsRequest,
    event::v1::TrimStreamRequest,
    event::v1::DeleteStreamRequest,
    event::v1::RedactEventRequest,
    event::v1::EraseStreamRequest,
    group::v1::CreateRequest,
    group::v1::UpdateRequest,
    group::v1::SeekRequest,
    group::v1::DeleteRequest,
    group::v1::SettleRequest,
    group::v1::SettleParkedRequest,
    session::v1::OpenSessionRequest,
    session::v1::CloseSessionRequest,
    shard::v1::DefineRequest,
    shard::v1::DeleteRequest,
    shard::v1::JoinRequest,
    shard::v1::ReportRequest,
    shard::v1::PinRequest,
    transaction::v1::WriteRequest,
    transaction::v1::DeleteResourceRequest,
);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::{DescriptorPool, ServiceDescriptor};

    use super::*;
    use quorate_proto::DESCRIPTORS;

    #[test]
    fn every_call_that_can_carry_an_id_is_given_one() {
        let pool = DescriptorPool::decode(DESCRIPTORS).expect("it was built so");
        let inputs = |service: ServiceDescriptor| {
            service.methods().map(|method| method.input()).collect::<Vec<_>>()
        };
        let can: BTreeSet<_> = pool
            .services()
            .flat_map(inputs)
            .filter(|input| input.get_field_by_name("request_id").is_some())
            .map(|input| input.full_name().trim_start_matches("quorate.").replace('.', "::"))
            .collect();
        // A statement has a stream as its response, and gets its id in `sql.rs`.
        let are = IDENTIFIED
            .iter()
            .chain(&["sql::v1::ExecuteRequest"])
            .map(|name| name.replace(' ', ""))
            .collect();
        assert_eq!(can, are);
    }
}
