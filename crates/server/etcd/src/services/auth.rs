//! `etcdserverpb.Auth`: a user of Quorate logs in with one of its tokens as the password, or a subject
//! with a JWT.
//!
//! The client gets that same token back. So no node keeps a login, and each node accepts it until it
//! expires or is revoked. Only the `quorate` command lists or changes users and roles.

use tonic::{Request, Response, Status};

use crate::{
    status::{AUTH_FAILED, status},
    translator::{Translator, parts},
};
use quorate_etcd_proto::etcdserverpb::{self as pb, auth_server::Auth};
use quorate_proto::command::v1::Reason;

#[tonic::async_trait]
impl Auth for Translator {
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let (call, _) = parts(request);
        let (enabled, version) = self.api.enforcement(&call).await.map_err(status)?;
        let header = self.current_header();
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision: version.max(1) }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let (call, request) = parts(request);
        let (token, is_confidential) = (request.password.trim_ascii(), call.is_confidential());
        match self.api.log_in(Some(&request.name), token, call).await {
            Ok(_) => Ok(Response::new(pb::AuthenticateResponse {
                header: self.current_header(),
                token: token.to_owned(),
            })),
            Err(refusal) if refusal.reason() != Reason::Unauthenticated => Err(status(refusal)),
            Err(refusal) if is_confidential => Err(AUTH_FAILED.with_message(&refusal.message)),
            // The user must learn that the token is exposed, and few clients show trailers.
            Err(refusal) => Err(Status::failed_precondition(refusal.message)),
        }
    }
}
