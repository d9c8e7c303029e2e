//! Shard sets: descriptions, lists and watches. Their changes are ordinary commands.

use std::sync::Arc;

use crate::{
    call::Call,
    node::{Api, revision},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    command::v1::Refusal,
    shard::v1::{
        DescribeRequest, DescribeResponse, ListRequest, ListResponse, WatchRequest, WatchResponse,
    },
};
use quorate_replica::{
    streaming::{Changes, Update, Updates, follow_rows},
    to_refusal,
};
use quorate_state_machine::{Keyspace, View, shard_event, shard_rows};

impl Read for DescribeRequest {
    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        view.describe_shards(self).map_err(to_refusal)
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.shard_sets(self).map_err(to_refusal)
    }
}

impl Watch for WatchRequest {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let view = api.view(false, &call).await?;
        // This read only refuses a set that does not exist.
        view.shard_set(&self.name).map_err(to_refusal)?;
        let revision = revision(&view, Keyspace::Shards)?;
        let changes = Changes::new(api.node.clone(), Keyspace::Shards, shard_rows(&self.name));
        Ok(follow_rows(api.scope(call), changes, revision, watch_response))
    }
}

fn watch_response(update: Update<Changes>) -> WatchResponse {
    WatchResponse {
        events: update.items.iter().filter_map(shard_event).collect(),
        revision: update.read_position.whole().value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
    }
}
