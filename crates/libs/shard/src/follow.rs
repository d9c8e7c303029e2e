//! Follows the watch of a set for as long as a member or a router lives.

use std::convert::Infallible;

use quorate_client::{Client, Error, Reason, ShardUpdate, ShardWatch};
use quorate_types::Duration;
use tokio::time::sleep;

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

/// Passes each update to `take`, and each failure. After a failure the last assignment stays valid, but a
/// set that no longer exists is first an empty snapshot.
pub(crate) async fn follow(
    client: &Client,
    set: &str,
    mut watch: ShardWatch,
    mut take: impl FnMut(Result<ShardUpdate, Error>),
) -> Infallible {
    loop {
        match watch.next().await {
            Ok(update) => take(Ok(update)),
            Err(error) => {
                if error.reason() == Some(Reason::ShardSetNotFound) {
                    take(Ok(ShardUpdate { is_snapshot: true, ..ShardUpdate::default() }));
                } else {
                    tracing::warn!(set, %error, "watch of shards failed");
                }
                take(Err(error));
                sleep(PAUSE).await;
                watch = client.shards().watch(set);
            }
        }
    }
}
