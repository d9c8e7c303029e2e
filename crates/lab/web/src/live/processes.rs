//! Makes the processes of a lab follow the desired faults: kills, pauses, resumes and starts them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    pin::Pin,
    sync::Arc,
};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    desired::Process,
    feed::lock,
    shared::{INTERVAL, PROCESSES, Shared},
};

/// What can be done to the process of a node. Repeating an action is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Kills it, even if it is paused, and waits until it has exited.
    Kill,
    /// Stops it (SIGSTOP).
    Pause,
    /// Resumes it (SIGCONT).
    Resume,
    /// Starts it, and does not wait until it is ready.
    Start,
}

/// The owner of the nodes' processes.
pub trait Processes: Debug + Send + Sync {
    /// Carries out an action. Calls never overlap.
    ///
    /// # Errors
    /// Why it is not possible, as one sentence.
    fn act(
        &self,
        node: u64,
        action: Action,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>>;
}

/// Never returns. Starts no process after `closing`.
pub(super) async fn run(
    shared: Arc<Shared>,
    processes: Arc<dyn Processes>,
    closing: CancellationToken,
) {
    let mut states = BTreeMap::<u64, Process>::new();
    loop {
        let edition = *shared.edition.borrow();
        let demands = lock(&shared.desired).take_demands();
        let members = lock(&shared.picture).members();
        for node in states.keys().chain(demands.keys()).copied().collect::<BTreeSet<_>>() {
            let demand = demands.get(&node).copied().unwrap_or_default();
            let state = states.entry(node).or_default();
            while *state != demand {
                let (action, next) = match (*state, demand) {
                    (_, Process::Killed) => (Action::Kill, demand),
                    (Process::Killed, _) if closing.is_cancelled() || !members.contains(&node) => {
                        break;
                    }
                    (Process::Killed, _) => (Action::Start, Process::Running),
                    (_, Process::Paused) => (Action::Pause, demand),
                    (_, Process::Running) => (Action::Resume, demand),
                };
                let done = processes.act(node, action).await;
                // After a failure the state is unknown, and the samples show whether the node runs.
                *state = if done.is_ok() { next } else { Process::Running };
                lock(&shared.picture).set_process(node, *state);
                if let Err(why) = done {
                    lock(&shared.desired)
                        .fail(|_, kind| kind.is_of_process() && kind.nodes() == [node], &why);
                    break;
                }
            }
        }
        shared.set_followed(PROCESSES, edition);
        shared.rest(edition, Instant::now() + INTERVAL / 2).await;
    }
}
