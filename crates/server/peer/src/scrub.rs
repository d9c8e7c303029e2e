//! Sends the steps of a scrub over the control connection.

use quorate_proto::raft::v1::{ScrubStepRequest, ScrubStepResponse, scrub_step_request::Step};
use quorate_replica::ScrubPeers;
use quorate_types::NodeId;

use crate::{
    channel::{client, text},
    transport::PeerTransport,
};

impl ScrubPeers for PeerTransport {
    async fn scrub_step(
        &self,
        node: NodeId,
        step: Option<Step>,
    ) -> Result<ScrubStepResponse, String> {
        let channel =
            self.shared.link(node).and_then(|link| link.control()).ok_or("no connection")?;
        let request =
            ScrubStepRequest { identity: Some(self.shared.directory.identity(node)), step };
        match client(channel).scrub_step(request).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(text(&status)),
        }
    }
}
