//! The Lock service: etcd's mutex, made of keys and leases. It shares nothing with Quorate's own locks.

use bytes::Bytes;
use tonic::{Request, Response, Status};

use crate::{
    services::queue::Queue,
    status::{refused, status},
    translator::{Translator, parts},
};
use quorate_etcd_proto::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock,
};
use quorate_proto::kv::v1::DeleteRangeRequest;

#[tonic::async_trait]
impl Lock for Translator {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (call, LockRequest { name, lease }) = parts(request);
        let turn = Queue::new(&self.api, &name).wait_until_first(lease, Bytes::new(), call).await;
        let (entry, revision) =
            turn.map_err(refused)?.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(LockResponse { header: self.header(revision), key: entry.key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let (call, UnlockRequest { key }) = parts(request);
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let deleted = self.api.change_retried(delete, call).await.map_err(status)?;
        Ok(Response::new(UnlockResponse { header: self.header(deleted.revision) }))
    }
}
