//! Sharded counters, whose members are real processes.

mod fleet;
mod member;

use std::{env, process::Stdio};

use quorate::testing::Cluster;
use tokio::process::Command;
use tonic_types::StatusExt as _;

use self::fleet::{Fleet, MEMBERS};
use crate::PROGRAM;

/// A member is this same test in another process, with its id in the variable [`MEMBER`].
const TEST: &str = "services::shards::members_restart_under_load_and_a_frozen_one_is_fenced";
const MEMBER: &str = "COUNTER_MEMBER";
const ENDPOINTS: &str = "COUNTER_ENDPOINTS";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/slow runs it"]
async fn members_restart_under_load_and_a_frozen_one_is_fenced() {
    if let (Ok(endpoints), Ok(id)) = (env::var(ENDPOINTS), env::var(MEMBER)) {
        return member::run(&endpoints, &id).await.unwrap();
    }
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let command = |id: &str| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--include-ignored", "--exact", TEST, "--nocapture"]).stdout(Stdio::null());
        command.env(MEMBER, id).env(ENDPOINTS, cluster.endpoint(1));
        command
    };
    let mut fleet = Fleet::start(cluster.client(), command).await.unwrap();

    let mut load = fleet.load();
    for (order, moved) in [("leave", 4), ("suspend", 0)] {
        for id in MEMBERS {
            load.advance(50).await.unwrap();
            assert_eq!(fleet.restart(id, order).await.unwrap(), moved, "{order} {id}");
        }
    }
    load.finish().await.unwrap();

    let refusal = fleet.freeze(MEMBERS[0]).await.unwrap();
    let reason = refusal.get_details_error_info().map(|info| info.reason);
    assert_eq!(reason.as_deref(), Some("WRONG_FENCING_TOKEN"), "{refusal:?}");
}
