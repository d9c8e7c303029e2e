//! Reports committed branches to the cluster in batches, so that a commit costs one log entry.
//!
//! Nothing here is needed for safety: a resolver finishes each branch whose report is lost.

use std::{collections::BTreeMap, time::Duration};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use crate::{
    Error,
    protocol::resolve::CALL_BRANCHES_MAX,
    step::{Observer, Step},
};
use quorate_client::Transactions;
use quorate_proto::transaction::v1::{Branch, BranchId, FinishRequest, FinishedBranches, Resource};

/// The maximum number of transactions that wait for their report.
const QUEUE_TRANSACTIONS_MAX: usize = 10_000;

/// The maximum number of resources in a call of Finish.
const CALL_RESOURCES_MAX: usize = 16;

/// The maximum number of branches of a transaction.
pub(crate) const BRANCHES_MAX: usize = 16;

/// How long a report waits for others.
const LINGER: Duration = Duration::from_millis(20);

enum Message {
    Finish { transaction_id: String, branches: Vec<Branch> },
    Flush(oneshot::Sender<()>),
}

/// The queue of a background task, which ends after the last report.
#[derive(Debug)]
pub(crate) struct Finisher {
    queue: mpsc::Sender<Message>,
    /// The failure of the last batch.
    error: watch::Receiver<Option<Error>>,
}

impl Finisher {
    pub(crate) fn start(cluster: Transactions, observer: Observer) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_TRANSACTIONS_MAX);
        let (publish, error) = watch::channel(None);
        tokio::spawn(run(cluster, observer, receiver, publish));
        Self { queue: sender, error }
    }

    pub(crate) fn error(&self) -> Option<Error> {
        if self.queue.is_closed() {
            return Some(Error::Background("has ended with its runtime".to_owned()));
        }
        self.error.borrow().clone()
    }

    pub(crate) fn finish(&self, transaction_id: String, branches: Vec<Branch>) {
        if self.queue.try_send(Message::Finish { transaction_id, branches }).is_err() {
            tracing::debug!("queue of finished branches is full; leaving them to a resolver");
        }
    }

    /// Waits until all earlier reports have succeeded or failed.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).await.is_ok() {
            flushed.await.ok();
        }
    }
}

async fn run(
    cluster: Transactions,
    observer: Observer,
    mut queue: mpsc::Receiver<Message>,
    error: watch::Sender<Option<Error>>,
) {
    let mut is_batch_full = false;
    while let Some(first) = queue.recv().await {
        // After a full batch, more reports are likely to be queued already.
        if !is_batch_full && matches!(first, Message::Finish { .. }) {
            sleep(LINGER).await;
        }
        let mut batch = Batch::default();
        let mut next = Some(first);
        let mut flush = None;
        while let Some(message) = next.take() {
            match message {
                Message::Finish { transaction_id, branches } => batch.add(transaction_id, branches),
                Message::Flush(done) => flush = Some(done),
            }
            is_batch_full = batch.count + BRANCHES_MAX > CALL_BRANCHES_MAX;
            if flush.is_none() && !is_batch_full {
                next = queue.try_recv().ok();
            }
        }
        if batch.count > 0 {
            let sent = quorate_runtime::catch_panic_async(batch.send(&cluster, &observer)).await;
            let sent = sent.unwrap_or_else(|panic| Err(Error::Background(panic.to_string())));
            if let Err(error) = &sent {
                tracing::warn!(%error, "cannot finish branches; leaving them to a resolver");
            }
            error.send_replace(sent.err());
        }
        if let Some(done) = flush {
            done.send(()).ok();
        }
    }
}

#[derive(Default)]
struct Batch {
    transaction_ids: Vec<String>,
    /// By the name and the id of their resource.
    branches: BTreeMap<(String, String), Vec<BranchId>>,
    count: usize,
}

impl Batch {
    fn add(&mut self, transaction_id: String, branches: Vec<Branch>) {
        self.count += branches.len();
        for Branch { resource, number, .. } in branches {
            let Resource { name, resource_id } = resource.unwrap_or_default();
            let branch = BranchId { transaction_id: transaction_id.clone(), number };
            self.branches.entry((name, resource_id)).or_default().push(branch);
        }
        self.transaction_ids.push(transaction_id);
    }

    async fn send(self, cluster: &Transactions, observer: &Observer) -> Result<(), Error> {
        let mut all = Vec::new();
        for ((name, resource_id), branches) in self.branches {
            all.push(FinishedBranches { resource: Some(Resource { name, resource_id }), branches });
        }
        while !all.is_empty() {
            let resources = all.split_off(all.len().saturating_sub(CALL_RESOURCES_MAX));
            cluster.finish(FinishRequest { resources }).await?;
        }
        for transaction_id in &self.transaction_ids {
            observer.notify(Step::Finished, transaction_id);
        }
        Ok(())
    }
}
