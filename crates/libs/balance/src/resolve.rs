//! Resolvers, which provide lists of endpoints; the balancer receives the differences through
//! [`tower::discover`].
//!
//! If a resolver fails, it is called again, and its last list stays valid. If it panics, that
//! is its last error.

mod dns;

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

pub use dns::Dns;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tower::discover::Change;

use crate::{Endpoint, Error, panics};

/// The maximum number of queued changes.
const CHANGES_WAITING_MAX: usize = 64;

/// Provides the endpoints of a service.
pub trait Resolver: fmt::Debug + Send + 'static {
    /// All endpoints: immediately at first, then each time they may have changed. Pending forever
    /// if they will not change again.
    ///
    /// After an error, the last list stays valid. The resolver is called again immediately, so it
    /// must wait itself if necessary.
    fn next(&mut self) -> impl Future<Output = Result<Vec<Endpoint>, Error>> + Send;
}

/// A fixed list.
#[derive(Clone, Debug)]
pub struct Static(Option<Vec<Endpoint>>);

impl Static {
    /// These endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        Self(Some(endpoints.into_iter().collect()))
    }

    /// The endpoints with these addresses.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if one is not `host:port`.
    pub fn parse<I>(addresses: I) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        addresses.into_iter().map(Endpoint::new).collect::<Result<Vec<_>, _>>().map(Self::new)
    }
}

impl Resolver for Static {
    async fn next(&mut self) -> Result<Vec<Endpoint>, Error> {
        match self.0.take() {
            Some(endpoints) => Ok(endpoints),
            None => std::future::pending().await,
        }
    }
}

/// The endpoints of a resolver as a stream of changes; through the blanket implementation a
/// [`tower::discover::Discover`] whose keys are the endpoints' ids.
///
/// The resolver runs in a separate task until this is dropped. If it panics, the stream ends after an
/// error with the message.
#[derive(Debug)]
#[must_use]
pub struct Discovered {
    changes: mpsc::Receiver<Result<Change<Arc<str>, Endpoint>, Error>>,
}

impl Discovered {
    /// Starts `resolver`. Must be called within a tokio runtime.
    pub fn new<R: Resolver>(resolver: R) -> Self {
        Self::start(resolver, |_| {})
    }

    /// As [`new`](Self::new); `panicked` gets the message of a panic before the stream does.
    pub(crate) fn start<R: Resolver>(
        resolver: R,
        panicked: impl FnOnce(&str) + Send + 'static,
    ) -> Self {
        let (sender, changes) = mpsc::channel(CHANGES_WAITING_MAX);
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                ended = panics::catch("the resolver", send_changes(resolver, &sender)) => ended,
                () = sender.closed() => return,
            };
            if let Err(panic) = ended {
                panicked(&panic);
                // Fails if the balancer has ended.
                let _ = sender.send(Err(Error::Unresolved(panic))).await;
            }
        });
        Self { changes }
    }
}

async fn send_changes<R: Resolver>(
    mut resolver: R,
    sender: &mpsc::Sender<Result<Change<Arc<str>, Endpoint>, Error>>,
) {
    let mut known: BTreeMap<Arc<str>, Endpoint> = BTreeMap::new();
    let mut has_failed = false;
    loop {
        let changes = match resolver.next().await {
            Ok(endpoints) => {
                let mut changes = difference(&mut known, endpoints);
                // Only a change shows the balancer that the error is over.
                if std::mem::take(&mut has_failed) && changes.is_empty() {
                    let same = known.iter().next();
                    changes.extend(
                        same.map(|(id, endpoint)| Change::Insert(Arc::clone(id), endpoint.clone())),
                    );
                }
                // Reports an empty first list too, because callers may be waiting for it.
                if known.is_empty() && changes.is_empty() {
                    let unresolved = Error::Unresolved("no endpoints known".to_owned());
                    if sender.send(Err(unresolved)).await.is_err() {
                        return;
                    }
                }
                changes
            }
            Err(error) => {
                has_failed = true;
                if sender.send(Err(error)).await.is_err() {
                    return;
                }
                continue;
            }
        };
        for change in changes {
            if sender.send(Ok(change)).await.is_err() {
                return;
            }
        }
    }
}

/// The changes between two lists. If two endpoints have the same id, the later one wins.
fn difference(
    known: &mut BTreeMap<Arc<str>, Endpoint>,
    endpoints: Vec<Endpoint>,
) -> Vec<Change<Arc<str>, Endpoint>> {
    let mut order: Vec<Arc<str>> = Vec::with_capacity(endpoints.len());
    let mut now: BTreeMap<Arc<str>, Endpoint> = BTreeMap::new();
    for endpoint in endpoints {
        let id = Arc::clone(endpoint.shared_id());
        if now.insert(Arc::clone(&id), endpoint).is_none() {
            order.push(id);
        }
    }
    let mut changes = Vec::new();
    // Additions first, so that there are always endpoints when one list replaces another.
    for id in order {
        let endpoint = &now[&id];
        if known.get(&id) != Some(endpoint) {
            changes.push(Change::Insert(id, endpoint.clone()));
        }
    }
    changes.extend(known.keys().filter(|id| !now.contains_key(*id)).cloned().map(Change::Remove));
    *known = now;
    changes
}

impl Stream for Discovered {
    type Item = Result<Change<Arc<str>, Endpoint>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.changes.poll_recv(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(address: &str) -> Endpoint {
        Endpoint::new(address).expect("it is well formed")
    }

    fn words(changes: Vec<Change<Arc<str>, Endpoint>>) -> Vec<String> {
        let word = |change: Change<Arc<str>, Endpoint>| match change {
            Change::Insert(id, endpoint) => format!("+{id}@{}", endpoint.address()),
            Change::Remove(id) => format!("-{id}"),
        };
        changes.into_iter().map(word).collect()
    }

    #[test]
    fn of_a_list_only_the_difference_is_reported_and_what_comes_goes_first() {
        let mut known = BTreeMap::new();
        let first = vec![endpoint("b:1"), endpoint("a:1")];
        assert_eq!(words(difference(&mut known, first.clone())), ["+b:1@b:1", "+a:1@a:1"]);
        assert_eq!(words(difference(&mut known, first)), Vec::<String>::new());
        let second = vec![endpoint("a:1").with_weight(3), endpoint("c:1")];
        assert_eq!(words(difference(&mut known, second)), ["+a:1@a:1", "+c:1@c:1", "-b:1"]);
    }

    #[test]
    fn of_two_with_one_id_the_later_counts() {
        let twice = vec![endpoint("a:1").with_id("x"), endpoint("b:1").with_id("x")];
        assert_eq!(words(difference(&mut BTreeMap::new(), twice)), ["+x@b:1"]);
    }
}
