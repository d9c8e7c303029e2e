//! The Data tab shows a shard set: its grid, a move in flight, a pin, a failed load and its members.

use std::time::Duration;

use quorate::{
    client::Client,
    pb::{
        discovery::v1::RegisterRequest,
        session::v1::OpenSessionRequest,
        shard::v1::{DescribeRequest, FailedLoad, JoinRequest, PinRequest, ReportRequest},
    },
};

use super::visit::Visit;
use crate::LIMIT;

const MEMBERS: &str = "[data-part=detail] .listing > .records tbody tr";

/// Makes a member that never reports, so that its moves stay in flight.
async fn join(client: &Client, id: &str) {
    let ttl = Duration::from_secs(600).try_into().ok();
    let open = OpenSessionRequest { ttl, ..Default::default() };
    let session_id = client.sessions().open(open).await.expect("opened").session_id;
    let (name, instance_id) = ("carts".to_owned(), id.to_owned());
    let instance = RegisterRequest {
        service: name.clone(),
        instance_id: instance_id.clone(),
        address: format!("{id}:1"),
        session_id,
        ..Default::default()
    };
    client.discovery().register_instance(instance).await.expect("registered");
    let request = JoinRequest { name, instance_id, session_id, ..Default::default() };
    client.shards().join(request).await.expect("joined");
}

/// Reports that the owner of shard 0 cannot load it.
async fn fail_load(client: &Client) {
    let name = "carts".to_owned();
    let describe = DescribeRequest { name: name.clone(), ..Default::default() };
    let shard = client.shards().describe(describe).await.expect("a set").shards.remove(0);
    let error = "no such table".to_owned();
    let failed = vec![FailedLoad { shard: 0, fencing_token: shard.fencing_token, error }];
    let report = ReportRequest { name, session_id: shard.session_id, failed, ..Default::default() };
    client.shards().report(report).await.expect("reported");
}

pub(super) fn assignment(page: &Visit) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let client = Client::builder().endpoints([page.endpoint()]).timeout(LIMIT);
    let client = runtime.block_on(async { client.build() }).expect("a client");
    page.follow("data/shards");
    let advice = page.sees(".empty code", "quorate shards");
    page.cli(advice.trim_start_matches("quorate "), "");
    page.follow("data/shards/carts");
    page.sees("[data-part=detail] .facts", "Without an owner 64");
    assert_eq!(page.texts(".shard-grid .unowned").len(), 64);

    runtime.block_on(join(&client, "ada"));
    page.sees(MEMBERS, "ada ada:1 active 1 64");
    let (name, instance_id) = ("carts".to_owned(), "ada".to_owned());
    let pin = PinRequest { name, shard: 0, instance_id, ..Default::default() };
    runtime.block_on(client.shards().pin(pin)).expect("pinned");
    runtime.block_on(join(&client, "bob"));
    page.sees(".shard-moves tbody tr", "ada bob preparing");
    page.sees(MEMBERS, "ada ada:1 active 1 64 0");
    page.attribute("[data-shard='0'] .pin", "r");

    let colours = ["first", "last"]
        .map(|which| page.attribute(&format!("{MEMBERS}:{which}-child .swatch rect"), "fill"));
    assert_ne!(colours[0], colours[1]);
    let cells = [".shard-grid [data-shard='0'] rect", ".shard-grid .next"];
    assert_eq!(cells.map(|cell| page.attribute(cell, "fill")), colours);

    runtime.block_on(fail_load(&client));
    page.sees(".shard-failures tbody tr", "0 ada no such table");
    page.sees("[data-part=list] tbody tr", "1 not loaded");
    page.attribute("[data-shard='0'] .failed", "d");
    page.is_accessible();
}
