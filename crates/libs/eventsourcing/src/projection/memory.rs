//! Views in memory, built anew when the process starts.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use tokio::sync::watch;

use crate::{
    BoxError, Checkpoint, Progress, ProjectionError, Restored, Store, StoreError, ViewError, Views,
};

/// A view in memory. Clones share it.
///
/// The view is copied for each batch of events that changes it, so that readers never wait and never see half a
/// change. For a large view, use collections that are cheap to copy, or a database.
#[derive(Clone, Debug)]
pub struct MemoryView<T> {
    current: Arc<watch::Sender<Saved<T>>>,
    stream_versions: Arc<Mutex<BTreeMap<String, u64>>>,
}

#[derive(Clone, Debug)]
struct Saved<T> {
    view: Arc<T>,
    progress: Progress,
    commits: u64,
    /// The store of the view's last projector.
    store: Option<Arc<dyn Store>>,
    /// Why that projector has stopped.
    stopped: Option<String>,
}

/// A copy of the view that is being changed.
#[derive(Debug)]
pub struct Draft<T> {
    view: Arc<T>,
    /// The number of commits when the copy was made. A later commit supersedes the draft.
    commits: u64,
}

impl<T> Deref for Draft<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.view
    }
}

impl<T: Clone> DerefMut for Draft<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.view)
    }
}

impl<T: Default> Default for MemoryView<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> MemoryView<T> {
    /// A view with this state before the first event.
    pub fn new(view: T) -> Self {
        let saved = Saved {
            view: Arc::new(view),
            progress: Progress::default(),
            commits: 0,
            store: None,
            stopped: None,
        };
        Self { current: Arc::new(watch::Sender::new(saved)), stream_versions: Arc::default() }
    }

    /// The current view. It does not change while you hold it.
    #[must_use]
    pub fn read(&self) -> Arc<T> {
        Arc::clone(&self.current.borrow().view)
    }

    /// Waits until the view includes the event with this position, such as
    /// [`Committed::position`](crate::Committed::position), and returns it.
    ///
    /// It asks the store for its identity, because a restore gives old positions to new events.
    ///
    /// Cancel-safe. It waits indefinitely if no projector runs.
    ///
    /// # Errors
    /// If the projector stops before the position, or the store was restored or cannot be reached.
    pub async fn read_at(&self, position: u64) -> Result<Arc<T>, ReadError> {
        let includes = |saved: &Saved<T>| saved.progress.position >= Some(position);
        let mut changes = self.current.subscribe();
        let (view, origin, store) = {
            let saved = changes.wait_for(|saved| includes(saved) || saved.stopped.is_some()).await;
            let saved = saved.expect("this holds the sender");
            if let Some(reason) = saved.stopped.clone()
                && !includes(&saved)
            {
                return Err(ReadError::Stopped(reason));
            }
            (Arc::clone(&saved.view), saved.progress.origin.clone(), saved.store.clone())
        };
        if let Some(origin) = origin
            && let Some(store) = store
        {
            let identity = store.identity().await?;
            if origin.is_obsolete || origin.store != identity {
                return Err(Restored::new(&identity).into());
            }
        }
        Ok(view)
    }

    fn versions(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.stream_versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a view cannot be read at a position.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The projector has stopped before the position, for this reason.
    #[error("the projector has stopped: {0}")]
    Stopped(String),
    /// The view is from before a restore. If the backup has all its events, its projector continues.
    #[error(transparent)]
    Restored(#[from] Restored),
    /// The store cannot be reached.
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[async_trait]
impl<T: Clone + Send + Sync + 'static> Views for MemoryView<T> {
    type Transaction = Draft<T>;

    async fn begin(&self, _name: &str, _version: u32) -> Result<(Draft<T>, Progress), BoxError> {
        let saved = self.current.borrow().clone();
        // What existed at the start was processed by earlier runs.
        let highest = if saved.progress.active { 0 } else { u64::MAX };
        let draft = Draft { view: Arc::clone(&saved.view), commits: saved.commits };
        Ok((draft, Progress { highest, ..saved.progress }))
    }

    async fn commit(
        &self,
        _name: &str,
        _version: u32,
        draft: Draft<T>,
        checkpoint: Checkpoint,
    ) -> Result<(), ViewError> {
        let saved = self.current.send_if_modified(|saved| {
            let same = saved.commits == draft.commits;
            if same {
                saved.view = draft.view;
                saved.stopped = None;
                saved.commits += 1;
                saved.progress.position = Some(checkpoint.position);
                saved.progress.origin = Some(checkpoint.origin);
                saved.progress.active |= checkpoint.activate;
                self.versions().extend(checkpoint.stream_versions);
            }
            same
        });
        if saved { Ok(()) } else { Err(ViewError::Superseded) }
    }

    async fn stream_versions(
        &self,
        _name: &str,
        _version: u32,
        streams: &[String],
    ) -> Result<BTreeMap<String, u64>, BoxError> {
        let versions = self.versions();
        Ok(streams
            .iter()
            .filter_map(|stream| Some((stream.clone(), *versions.get(stream)?)))
            .collect())
    }

    fn started(&self, store: &Arc<dyn Store>) {
        let store = Some(Arc::clone(store));
        self.current.send_modify(|saved| {
            saved.store = store;
            saved.stopped = None;
        });
    }

    fn stopped(&self, reason: &ProjectionError) {
        self.current.send_modify(|saved| saved.stopped = Some(reason.to_string()));
    }
}
