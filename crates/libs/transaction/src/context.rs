//! What the transactions of one coordinator share: its settings, its session and its finisher.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt as _, Shared};

use crate::{error::Error, finisher::Finisher, resolver_check::ResolverCheck, step::Observer};
use quorate_client::{Client, SessionGuard, Transactions};
use quorate_proto::cluster::v1::StatusRequest;
use quorate_types::{ClusterId, TransactionId};

/// The settings of a coordinator; its builder documents them.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) client: Client,
    pub(crate) ttl: Duration,
    pub(crate) owner: String,
    pub(crate) statement_timeout: Duration,
    pub(crate) is_sequential: bool,
    pub(crate) observer: Observer,
}

/// A session, and the numbers of its transactions. It stays open until the last of them has ended.
#[derive(Debug)]
pub(crate) struct Session {
    guard: SessionGuard,
    cluster: ClusterId,
    last_number: AtomicU64,
}

impl Session {
    async fn open(settings: Settings) -> Result<Arc<Self>, Error> {
        let Settings { client, ttl, owner, .. } = settings;
        let guard = client.sessions().start().ttl(ttl).owner(owner).open().await?;
        let status = client.cluster().status(StatusRequest { local: true }).await?;
        let cluster = ClusterId::parse(&status.cluster_id).ok_or_else(|| {
            Error::Invalid("the node does not know its cluster's id yet; try again".to_owned())
        })?;
        Ok(Arc::new(Self { guard, cluster, last_number: AtomicU64::new(0) }))
    }

    /// Whether a transaction can begin. The session may outlive a restore, but the cluster's id does not.
    fn is_usable(&self, client: &Client) -> bool {
        // After a restore the client has two ids with a comma between them; the last one is current.
        let latest = client.cluster_id().and_then(|ids| ClusterId::parse(ids.rsplit(',').next()?));
        self.guard.is_alive() && latest.is_none_or(|id| id == self.cluster)
    }

    pub(crate) fn next_id(&self) -> TransactionId {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        TransactionId { cluster: self.cluster, session: self.guard.id(), number }
    }
}

/// Concurrent transactions wait for the same new session, and fail together.
type Opening = Shared<BoxFuture<'static, Result<Arc<Session>, Error>>>;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) cluster: Transactions,
    pub(crate) finisher: Finisher,
    pub(crate) resolver_check: ResolverCheck,
    session: Mutex<Option<Opening>>,
}

impl Context {
    pub(crate) fn start(settings: Settings) -> Self {
        let cluster = settings.client.transactions();
        let finisher = Finisher::start(cluster.clone(), settings.observer.clone());
        let resolver_check = ResolverCheck::new(cluster.clone());
        Self { settings, cluster, finisher, resolver_check, session: Mutex::new(None) }
    }

    fn slot(&self) -> MutexGuard<'_, Option<Opening>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current session, or a new one if that is lost.
    pub(crate) fn session(&self) -> Opening {
        let mut slot = self.slot();
        if let Some(opened) = slot.as_ref().and_then(Shared::peek)
            && !opened.as_ref().is_ok_and(|session| session.is_usable(&self.settings.client))
        {
            *slot = None;
        }
        slot.get_or_insert_with(|| Session::open(self.settings.clone()).boxed().shared()).clone()
    }

    /// Begins no further transaction in this session.
    pub(crate) fn retire(&self, session: &Arc<Session>) {
        let mut slot = self.slot();
        let current = slot.as_ref().and_then(Shared::peek);
        if matches!(current, Some(Ok(current)) if Arc::ptr_eq(current, session)) {
            *slot = None;
        }
    }

    /// Closes the session, unless a transaction still uses it.
    pub(crate) async fn close_session(&self) {
        let session = self.slot().take().and_then(|opening| opening.peek()?.clone().ok());
        if let Some(session) = session.and_then(Arc::into_inner)
            && let Err(error) = session.guard.close().await
        {
            tracing::debug!(%error, "cannot close the session; it will expire");
        }
    }
}
