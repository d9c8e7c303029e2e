//! Lets one operator process act at a time, with a Lease of Kubernetes.
//!
//! As in client-go, a candidate measures on its own clock how long the Lease has not changed, so
//! clocks need not agree. The holder stops acting before that time has passed.

use std::{sync::Mutex, time::Duration};

use anyhow::{Result, bail, ensure};
use k8s_openapi::{
    api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime, jiff::Timestamp,
};
use kube::{Api, ResourceExt};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tracing::{info, warn};

use crate::{act::write, errors::describe, names::OPERATOR};

/// How long a Lease must be unchanged before another process takes it.
const DURATION: Duration = Duration::from_secs(15);
/// The time limit of an action, and of a renewal.
pub const ACTION_TIMEOUT: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

pub struct Leadership {
    api: Api<Lease>,
    identity: String,
    /// When the last successful renewal began.
    renewed: Mutex<Option<Instant>>,
}

/// The version of the Lease that was last seen, and since when.
type Sighting = Option<(Option<String>, Instant)>;

impl Leadership {
    pub fn new(api: Api<Lease>, identity: Option<String>) -> Self {
        let identity = identity.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        Self { api, identity, renewed: Mutex::new(None) }
    }

    /// Whether an action that begins now ends before another process can take over.
    pub fn is_held(&self) -> bool {
        let renewed = *self.renewed.lock().expect("no holder panics");
        renewed.is_some_and(|at| at.elapsed() + ACTION_TIMEOUT < DURATION)
    }

    pub async fn acquire(&self) {
        info!(identity = self.identity, "waiting for the Lease");
        self.renew_while(|| !self.is_held()).await;
        info!("holding the Lease");
    }

    /// Renews the Lease, and returns only when it is lost.
    pub async fn keep(&self) -> Result<()> {
        self.renew_while(|| self.is_held()).await;
        bail!("lost the Lease {OPERATOR}; start the operator again")
    }

    /// Lets another process take over at once.
    pub async fn release(&self) {
        let release = async {
            let mut lease = self.api.get(OPERATOR).await?;
            let holder = lease.spec.get_or_insert_default().holder_identity.take();
            ensure!(holder.as_ref() == Some(&self.identity));
            write(self.api.clone(), lease).await
        };
        // If this fails, the Lease expires.
        let _ = timeout(ACTION_TIMEOUT, release).await;
    }

    async fn renew_while(&self, condition: impl Fn() -> bool) {
        let mut ticks = interval(RENEWAL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sighting = None;
        while condition() {
            ticks.tick().await;
            match timeout(ACTION_TIMEOUT, self.renew(&mut sighting)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => warn!(error = describe(&error), "cannot write the Lease"),
                Err(_) => warn!("no response for the Lease"),
            }
        }
    }

    /// Writes the Lease unless another process holds it.
    async fn renew(&self, sighting: &mut Sighting) -> Result<()> {
        let began = Instant::now();
        let mut lease = self.api.get_opt(OPERATOR).await?.unwrap_or_default();
        lease.metadata.name = Some(OPERATOR.to_owned());
        let version = lease.resource_version();
        let spec = lease.spec.get_or_insert_default();
        if spec
            .holder_identity
            .as_ref()
            .is_some_and(|holder| !holder.is_empty() && *holder != self.identity)
        {
            *self.renewed.lock().expect("no holder panics") = None;
            sighting.take_if(|(seen, _)| *seen != version);
            if sighting.get_or_insert((version, Instant::now())).1.elapsed() < DURATION {
                return Ok(());
            }
        }
        spec.holder_identity = Some(self.identity.clone());
        spec.lease_duration_seconds = Some(DURATION.as_secs().try_into()?);
        spec.renew_time = Some(MicroTime(Timestamp::now()));
        write(self.api.clone(), lease).await?;
        *self.renewed.lock().expect("no holder panics") = Some(began);
        Ok(())
    }
}
