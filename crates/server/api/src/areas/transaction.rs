//! Transactions: verdicts, lists, and writes that only read. Decisions are ordinary commands.

use prost_types::Timestamp;

use crate::{call::Call, node::Api, read::Read};
use quorate_proto::{
    command::v1::{Refusal, command::Op},
    transaction::v1::{
        DescribeRequest, DescribeResponse, ListRequest, ListResourcesRequest,
        ListResourcesResponse, ListResponse, ResolveRequest, ResolveResponse, ResolverState,
        WriteRequest, WriteResponse,
    },
};
use quorate_replica::to_refusal;
use quorate_runtime::boxed;
use quorate_state_machine::{View, only_reads, validate};
use quorate_types::LogTime;

impl Api {
    /// Writes keys and appends events atomically. A request that can change nothing is a read, as for
    /// a transaction of keys: otherwise a caller without a grant to write could fill the log.
    ///
    /// # Errors
    /// As [`Api::execute`].
    pub async fn write(&self, request: WriteRequest, call: Call) -> Result<WriteResponse, Refusal> {
        let keys =
            request.keys.as_deref().filter(|txn| request.events.is_none() && only_reads(txn));
        let Some(keys) = keys.cloned() else { return self.change(request, call).await };
        validate(&Op::Write(request))?;
        let keys = boxed(self.change(keys, call)).await?;
        Ok(WriteResponse { succeeded: keys.succeeded, keys: Some(keys), events: None })
    }
}

impl Read for ResolveRequest {
    fn is_short(&self) -> bool {
        self.branches.len() <= 1
    }

    fn run(&self, view: &View) -> Result<ResolveResponse, Refusal> {
        view.transaction_verdicts(self).map_err(to_refusal)
    }

    fn complete(response: &mut ResolveResponse, api: &Api) {
        if response.verdicts.is_empty() {
            let now = api.node.time_of_day().to_timestamp();
            response.set_resolver(ResolverState::at(response.scan_time, now));
        }
    }
}

impl Read for DescribeRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        view.transaction_description(self).map_err(to_refusal)
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.transaction_list(self).map_err(to_refusal)
    }

    fn complete(response: &mut ListResponse, api: &Api) {
        advance(&mut response.read_time, api);
    }
}

impl Read for ListResourcesRequest {
    fn run(&self, view: &View) -> Result<ListResourcesResponse, Refusal> {
        view.resource_list(self).map_err(to_refusal)
    }

    fn complete(response: &mut ListResourcesResponse, api: &Api) {
        advance(&mut response.read_time, api);
        response.judge_resolvers();
    }
}

/// Log time does not advance in an idle cluster, but the ages of branches must.
fn advance(read_time: &mut Option<Timestamp>, api: &Api) {
    *read_time = read_time
        .map(|time| LogTime::from_timestamp(time).max(api.node.time_of_day()).to_timestamp());
}
