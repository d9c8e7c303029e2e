//! Resolves the host names of a service's instances, since xDS clients accept only IP addresses.
//!
//! Lookups run in the background, a few at a time. A name keeps its last address while they fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, ToSocketAddrs as _},
    sync::Arc,
};

use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, sleep_until, timeout_at},
};

use quorate_types::Duration;

/// The most names of one service.
const NAMES_MAX: usize = 1_000;
/// How long an update of a service waits for new names. Slower ones follow in a later update.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a successful lookup, and after a failed one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The most lookups of this process at the same time. Each uses a thread.
static LOOKUPS: Semaphore = Semaphore::const_new(16);

/// The names of one service. The task of a name ends with its receiver.
#[derive(Debug, Default)]
pub(crate) struct Hosts(BTreeMap<String, watch::Receiver<Option<IpAddr>>>);

impl Hosts {
    /// Follows exactly these names, and notifies `changed` of each new address.
    pub(crate) async fn follow(&mut self, names: BTreeSet<&str>, changed: &Arc<Notify>) {
        self.0.retain(|name, _| names.contains(name.as_str()));
        let mut new = Vec::new();
        for name in names {
            if self.0.len() < NAMES_MAX && !self.0.contains_key(name) {
                let (sender, receiver) = watch::channel(None);
                let (host, changed) = (name.to_owned(), Arc::clone(changed));
                tokio::spawn(async move {
                    tokio::select! {
                        () = sender.closed() => {}
                        () = refresh(&host, &sender, &changed) => {}
                    }
                });
                new.push(receiver.clone());
                self.0.insert(name.to_owned(), receiver);
            }
        }
        let limit = Instant::now() + LOOKUP_TIMEOUT;
        for mut receiver in new {
            let _ = timeout_at(limit, receiver.changed()).await;
        }
    }

    pub(crate) fn address(&self, name: &str) -> Option<IpAddr> {
        *self.0.get(name)?.borrow()
    }
}

async fn refresh(host: &str, address: &watch::Sender<Option<IpAddr>>, changed: &Notify) {
    loop {
        let found = look_up(host.to_owned()).await;
        let before = *address.borrow();
        address.send_replace(found.or(before));
        if found.is_some() && found != before {
            changed.notify_one();
        }
        sleep_until(
            Instant::now() + if found.is_some() { REFRESH_INTERVAL } else { RETRY_INTERVAL },
        )
        .await;
    }
}

/// The lowest address, IPv4 before IPv6: an instance is one endpoint, the same on all nodes.
async fn look_up(host: String) -> Option<IpAddr> {
    let permit = LOOKUPS.acquire().await.expect("the semaphore is never closed");
    let lookup = move || {
        let found = (host.as_str(), 0_u16).to_socket_addrs();
        // The permit is released only now, because the thread continues after the task has ended.
        drop(permit);
        found.ok()?.map(|address| address.ip()).min()
    };
    quorate_runtime::blocking(lookup).await.ok().flatten()
}
