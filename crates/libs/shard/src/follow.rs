//! Follows the watch of a set for as long as a member or a router lives.

use std::convert::Infallible;

use quorate_client::{Client, Reason, ShardUpdate, ShardWatch};
use quorate_types::Duration;
use tokio::time::{Instant, sleep_until};

use crate::protocol::Assignment;

/// The pause before a watch that has failed is opened again.
const PAUSE: Duration = Duration::from_secs(1);

/// Applies an update, which may be a new snapshot.
pub(crate) fn update(assignment: &mut Assignment, update: ShardUpdate) {
    if update.is_snapshot {
        *assignment = Assignment::default();
    }
    update.events.into_iter().for_each(|event| assignment.apply(event));
}

/// Passes each update to `take`. A failure passes nothing, so the last assignment stays valid; a set
/// that no longer exists is an empty snapshot.
pub(crate) async fn follow(
    client: &Client,
    set: &str,
    mut watch: ShardWatch,
    mut take: impl FnMut(ShardUpdate),
) -> Infallible {
    loop {
        match watch.next().await {
            Ok(update) => take(update),
            Err(error) => {
                if error.reason() == Some(Reason::ShardSetNotFound) {
                    take(ShardUpdate { is_snapshot: true, ..ShardUpdate::default() });
                } else {
                    tracing::warn!(set, %error, "watch of shards failed");
                }
                sleep_until(Instant::now() + PAUSE).await;
                watch = client.shards().watch(set);
            }
        }
    }
}
