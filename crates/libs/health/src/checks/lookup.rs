//! Resolves host names with a bounded number of threads.
//!
//! A lookup of the system cannot be cancelled, so it outlives a check that times out. Lookups
//! therefore stay off tokio's blocking pool, and all checks of a host share the one that is pending.

use std::{
    collections::BTreeMap,
    net::{IpAddr, ToSocketAddrs as _},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
};

use tokio::sync::watch;

/// The most lookups in flight in this process.
const PENDING_MAX: usize = 256;

type Found = Result<Vec<IpAddr>, String>;
type Lookup = watch::Receiver<Option<Found>>;

fn pending() -> MutexGuard<'static, BTreeMap<String, Lookup>> {
    static PENDING: Mutex<BTreeMap<String, Lookup>> = Mutex::new(BTreeMap::new());
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The addresses of a host name or IP address.
pub(super) async fn addresses(host: &str) -> Found {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![ip]);
    }
    let mut lookup = join(host, |host| {
        let found = (host, 0).to_socket_addrs().map_err(|error| error.to_string())?;
        Ok(found.map(|address| address.ip()).collect())
    })?;
    let found = lookup.wait_for(Option::is_some).await.map_err(|error| error.to_string())?;
    found.clone().expect("the result has arrived")
}

/// The pending lookup of a host; starts one if there is none.
fn join(
    host: &str,
    resolve: impl FnOnce(&str) -> Found + Send + 'static,
) -> Result<Lookup, String> {
    let mut lookups = pending();
    if let Some(lookup) = lookups.get(host) {
        return Ok(lookup.clone());
    }
    if lookups.len() >= PENDING_MAX {
        return Err(format!("{PENDING_MAX} lookups of host names are pending"));
    }
    let (result, lookup) = watch::channel(None);
    let name = host.to_owned();
    let work = move || {
        let found = resolve(&name);
        pending().remove(&name);
        result.send_replace(Some(found));
    };
    thread::Builder::new().name("lookup".into()).spawn(work).map_err(|error| error.to_string())?;
    lookups.insert(host.to_owned(), lookup.clone());
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checks_that_give_up_on_a_hanging_lookup_start_no_second_one() {
        let (answer, answered) = std::sync::mpsc::channel();
        drop(join("hanging.test", move |_| answered.recv().unwrap()));
        let mut later = join("hanging.test", |_| Err("a second lookup".into())).unwrap();
        assert!(addresses("localhost").await.unwrap()[0].is_loopback());
        answer.send(Ok(Vec::new())).unwrap();
        assert_eq!(*later.wait_for(Option::is_some).await.unwrap(), Some(Ok(Vec::new())));
    }
}
