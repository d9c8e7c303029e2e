//! [`Live`]: starts the tasks, and takes the requests of pages.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::watch, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    collector,
    desired::DesiredFaults,
    fault::{Error, FaultRequest},
    feed::{Feed, Subscription, lock},
    picture::Picture,
    processes::{self, Processes},
    shared::{PROCESSES, Shared},
    workload::{self, MAX_RATE},
};
use quorate_client::Client;
use quorate_runtime::boxed;

/// How long a request waits for the nodes. They still follow it afterwards.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// What a lab adds to observation.
#[derive(Clone, Debug)]
pub struct Lab {
    /// Without it, nodes cannot be killed or paused.
    pub processes: Option<Arc<dyn Processes>>,
    /// The first rate of the workload; see [`Live::set_rate`].
    pub rate: u32,
}

/// The source of a running cluster's events. Cheap to clone; its tasks end with the last clone.
///
/// If the future of a request is dropped, it takes effect completely or not at all.
#[derive(Clone, Debug)]
pub struct Live {
    shared: Arc<Shared>,
    has_processes: bool,
    rate: watch::Sender<u32>,
    closing: CancellationToken,
    _tasks: Arc<DropGuard>,
}

impl Live {
    /// Observes the cluster of `client`. Without `lab` it only reads, and only while it has
    /// subscribers. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(client: Client, lab: Option<Lab>) -> Self {
        let feed = Feed::new(if lab.is_some() { "Laboratory" } else { "Cluster" });
        let stop = feed.stop.clone();
        let shared = Arc::new(Shared {
            client,
            is_lab: lab.is_some(),
            picture: Mutex::new(Picture::new(Arc::clone(&feed))),
            desired: Mutex::new(DesiredFaults::new(Arc::clone(&feed))),
            feed,
            edition: watch::Sender::default(),
            followed: watch::Sender::default(),
        });
        tokio::spawn(boxed(
            stop.clone().run_until_cancelled_owned(collector::run(Arc::clone(&shared))),
        ));
        let Lab { processes, rate } = lab.unwrap_or(Lab { processes: None, rate: 0 });
        let closing = stop.child_token();
        let rate = watch::Sender::new(rate.min(MAX_RATE));
        if shared.is_lab {
            let work = workload::run(Arc::clone(&shared), rate.subscribe());
            tokio::spawn(boxed(closing.clone().run_until_cancelled_owned(work)));
        }
        let has_processes = processes.is_some();
        if let Some(processes) = processes {
            let work = processes::run(Arc::clone(&shared), processes, closing.clone());
            tokio::spawn(boxed(stop.clone().run_until_cancelled_owned(work)));
        }
        Self { shared, has_processes, rate, closing, _tasks: Arc::new(stop.drop_guard()) }
    }

    /// The events from now on, after a snapshot with up to two minutes of history.
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        self.shared.feed.subscribe()
    }

    /// Begins a fault, and returns its id once the nodes that respond have it. Others get it when they
    /// return.
    ///
    /// # Errors
    /// If the request is wrong, 32 faults are active, or a node refuses it. No fault remains then.
    pub async fn inject(&self, request: FaultRequest) -> Result<u64, Error> {
        self.check_lab()?;
        if request.kind.is_of_process() && !self.has_processes {
            return Err(Error::Invalid("this lab does not own the nodes' processes".to_owned()));
        }
        let members = || lock(&self.shared.picture).members();
        // Just after the start, no node has been sampled yet.
        let _ = timeout(
            APPLY_TIMEOUT,
            self.shared.followed.subscribe().wait_for(|_| !members().is_empty()),
        )
        .await;
        let members = members();
        let id = lock(&self.shared.desired).add(request, &members)?;
        self.publish().await;
        lock(&self.shared.desired).failure(id).map_or(Ok(id), |why| Err(Error::Failed(why)))
    }

    /// Ends a fault early, also one of another client. Safe to repeat.
    ///
    /// # Errors
    /// If there never was such a fault.
    pub async fn end(&self, id: u64) -> Result<(), Error> {
        self.check_lab()?;
        lock(&self.shared.desired).end(id)?;
        self.publish().await;
        Ok(())
    }

    /// Ends all faults.
    ///
    /// # Errors
    /// If this is no lab.
    pub async fn end_all(&self) -> Result<(), Error> {
        self.check_lab()?;
        lock(&self.shared.desired).end_all();
        self.publish().await;
        Ok(())
    }

    /// The operations per second that the workload attempts.
    #[must_use]
    pub fn rate(&self) -> u32 {
        *self.rate.borrow()
    }

    /// Changes the workload's operations per second; 0 stops it.
    ///
    /// # Errors
    /// If this is no lab, or the rate is above [`MAX_RATE`].
    pub fn set_rate(&self, rate: u32) -> Result<(), Error> {
        self.check_lab()?;
        if rate > MAX_RATE {
            return Err(Error::Invalid(format!("rate must be at most {MAX_RATE}")));
        }
        self.rate.send_replace(rate);
        Ok(())
    }

    /// Ends the workload, the faults and the subscriptions. Resumes paused nodes, but starts none.
    pub async fn stop(&self) {
        if self.check_lab().is_ok() {
            self.closing.cancel();
            lock(&self.shared.desired).end_all();
            self.publish().await;
            // Without a quorum they stay for the next laboratory on this data.
            let _ = workload::deregister(&self.shared.client, None).await;
        }
        self.shared.feed.stop.cancel();
    }

    fn check_lab(&self) -> Result<(), Error> {
        if !self.shared.is_lab {
            return Err(Error::NotFound("this cluster is not a lab".to_owned()));
        }
        if self.closing.is_cancelled() {
            return Err(Error::Failed("the lab is stopping".to_owned()));
        }
        Ok(())
    }

    /// Wakes the tasks that follow the desired faults, and waits until they have.
    async fn publish(&self) {
        self.shared.edition.send_modify(|edition| *edition += 1);
        let edition = *self.shared.edition.borrow();
        let mut followed = self.shared.followed.subscribe();
        let done = followed.wait_for(|followed| {
            let picture = lock(&self.shared.picture);
            let mut all = picture.responding().chain(self.has_processes.then_some(PROCESSES));
            all.all(|node| followed.get(&node) >= Some(&edition))
        });
        let _ = timeout(APPLY_TIMEOUT, done).await;
    }
}
