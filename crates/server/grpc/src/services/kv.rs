//! `quorate.kv.v1.KvService`: the key-value store.

use futures_util::TryStreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use super::translate::{Responses, broken, parts, responses, service};
use quorate_proto::kv::v1::{self as pb, kv_service_server::KvService};

service! {
    KvService
    unary {}
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }

    type PutStreamStream = Responses<pb::PutStreamResponse>;

    async fn put_stream(
        &self,
        request: Request<Streaming<pb::PutStreamRequest>>,
    ) -> Result<Response<Self::PutStreamStream>, Status> {
        let (call, requests) = parts(request);
        Ok(responses(self.0.put_stream(requests.map_err(broken), call)))
    }
}
