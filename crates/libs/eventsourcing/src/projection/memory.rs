//! Views in memory, built anew when the process starts.

use std::{
    fmt::Debug,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use async_trait::async_trait;
use tokio::sync::watch;

use crate::{BoxError, Progress, ViewError, Views};

/// A view in memory. Clones share it.
///
/// The view is copied for each batch of events that changes it, so that readers never wait and never see half a
/// change. For a large view, use collections that are cheap to copy, or a database.
#[derive(Clone, Debug)]
pub struct MemoryView<T> {
    current: Arc<watch::Sender<Saved<T>>>,
}

#[derive(Clone, Debug)]
struct Saved<T> {
    view: Arc<T>,
    progress: Progress,
}

/// A copy of the view that is being changed.
#[derive(Debug)]
pub struct Draft<T> {
    view: Arc<T>,
    /// The position of the original.
    position: Option<u64>,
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
        let saved = Saved { view: Arc::new(view), progress: Progress::default() };
        Self { current: Arc::new(watch::Sender::new(saved)) }
    }

    /// The current view. It does not change while you hold it.
    #[must_use]
    pub fn read(&self) -> Arc<T> {
        Arc::clone(&self.current.borrow().view)
    }

    /// Waits until the view includes the event with this position, such as
    /// [`Committed::position`](crate::Committed::position), and returns it.
    ///
    /// Cancel-safe. It waits indefinitely if no projector runs.
    pub async fn read_at(&self, position: u64) -> Arc<T> {
        let mut changes = self.current.subscribe();
        let reached = changes.wait_for(|saved| saved.progress.position >= Some(position)).await;
        Arc::clone(&reached.expect("this holds the sender").view)
    }
}

#[async_trait]
impl<T: Clone + Send + Sync + 'static> Views for MemoryView<T> {
    type Transaction = Draft<T>;

    async fn begin(&self, _name: &str, _version: u32) -> Result<(Draft<T>, Progress), BoxError> {
        let saved = self.current.borrow().clone();
        // What existed at the start was processed by earlier runs.
        let highest = if saved.progress.active { 0 } else { u64::MAX };
        let draft = Draft { view: Arc::clone(&saved.view), position: saved.progress.position };
        Ok((draft, Progress { highest, ..saved.progress }))
    }

    async fn commit(
        &self,
        _name: &str,
        _version: u32,
        draft: Draft<T>,
        position: u64,
        activate: bool,
    ) -> Result<(), ViewError> {
        let saved = self.current.send_if_modified(|saved| {
            let same = saved.progress.position == draft.position;
            if same {
                saved.view = draft.view;
                saved.progress.position = Some(position);
                saved.progress.active |= activate;
            }
            same
        });
        if saved { Ok(()) } else { Err(ViewError::Superseded) }
    }
}
