//! Resolves the host names of a service's instances, since xDS clients accept only IP addresses.
//!
//! Lookups run in the background, a few at a time, with a share for each tenant.
//! A name keeps its last address while they fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, ToSocketAddrs as _},
    sync::{Arc, LazyLock},
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout_at},
};

use quorate_net::{Budget, Resource, Tenant};
use quorate_types::Duration;

/// The most names of one service.
const NAMES_MAX: usize = 1_000;
/// How long an update of a service waits for new names. Slower ones follow in a later update.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a successful lookup, and after a failed one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The most lookups of this process at the same time. Each uses a thread.
static LOOKUPS: LazyLock<Arc<Budget>> = LazyLock::new(|| Budget::new(Resource::Work, 16));

/// The names of one service. The task of a name ends with its receiver.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    addresses: BTreeMap<String, watch::Receiver<Option<IpAddr>>>,
    /// The service's tenant, whose share changes with the number of namespaces.
    tenant: watch::Sender<Tenant>,
}

impl Hosts {
    /// Follows exactly these names, and notifies `changed` of each new address.
    pub(crate) async fn follow(
        &mut self,
        names: BTreeSet<&str>,
        tenant: Tenant,
        changed: &Arc<Notify>,
    ) {
        self.tenant.send_replace(tenant);
        self.addresses.retain(|name, _| names.contains(name.as_str()));
        let mut new = Vec::new();
        for name in names {
            if self.addresses.len() < NAMES_MAX && !self.addresses.contains_key(name) {
                let (sender, receiver) = watch::channel(None);
                let host = name.to_owned();
                let changed = Arc::clone(changed);
                let tenant = self.tenant.subscribe();
                tokio::spawn(async move {
                    tokio::select! {
                        () = sender.closed() => {}
                        () = refresh(&host, &tenant, &sender, &changed) => {}
                    }
                });
                new.push(receiver.clone());
                self.addresses.insert(name.to_owned(), receiver);
            }
        }
        let limit = Instant::now() + LOOKUP_TIMEOUT;
        for mut receiver in new {
            // A lookup that takes longer notifies `changed` when it has an address.
            let _ = timeout_at(limit, receiver.changed()).await;
        }
    }

    pub(crate) fn address(&self, name: &str) -> Option<IpAddr> {
        *self.addresses.get(name)?.borrow()
    }
}

async fn refresh(
    host: &str,
    tenant: &watch::Receiver<Tenant>,
    address: &watch::Sender<Option<IpAddr>>,
    changed: &Notify,
) {
    loop {
        let tenant = *tenant.borrow();
        let found = look_up(host.to_owned(), tenant).await;
        let before = *address.borrow();
        address.send_replace(found.or(before));
        if found.is_some() && found != before {
            changed.notify_one();
        }
        sleep(if found.is_some() { REFRESH_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// The lowest address, IPv4 before IPv6: an instance is one endpoint, the same on all nodes.
async fn look_up(host: String, tenant: Tenant) -> Option<IpAddr> {
    let permit = LOOKUPS.acquire(tenant).await;
    let lookup = move || {
        let found = (host.as_str(), 0_u16).to_socket_addrs();
        // The permit is released only now, because the thread continues after the task has ended.
        drop(permit);
        found.ok()?.map(|address| address.ip()).min()
    };
    quorate_runtime::blocking(lookup).await.ok().flatten()
}
