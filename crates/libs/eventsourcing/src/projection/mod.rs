//! Projections: views that are built from events, the read side of CQRS.
//!
//! The position is saved in the same transaction as the view, so each event changes a view once, also
//! after a crash.

mod apply;
mod audit;
mod error;
mod keys;
mod memory;
mod origin;
mod projector;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod sql;

use std::{collections::BTreeMap, future::Future, ops::DerefMut, sync::Arc};

use async_trait::async_trait;

use crate::{BoxError, Recorded, Selection, Store};

pub use apply::{Applier, Batch};
pub use error::{ProjectionError, ViewError};
pub use keys::{Keys, KeysView};
pub use memory::{MemoryView, ReadError};
pub use origin::Origin;
pub use projector::Projector;

/// How a view is built from events. `V` is what the events change: a struct of your own in a
/// [`MemoryView`], the keys of a [`KeysView`], or an SQL connection.
///
/// ```
/// # use quorate_eventsourcing::{Aggregate, MemoryStore, Repository};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl Aggregate for Counter {
/// #     const NAME: &'static str = "counter";
/// #     type Command = u64;
/// #     type Event = Counted;
/// #     type Rejection = String;
/// #     fn decide(&self, by: u64) -> Result<Vec<Counted>, String> { Ok(vec![Counted::By(by)]) }
/// #     fn evolve(self, Counted::By(by): &Counted) -> Self { Self(self.0 + by) }
/// # }
/// # #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
/// # enum Counted { By(u64) }
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let store = MemoryStore::new();
/// # Repository::new(store.clone()).execute::<Counter>("visits", 2).await?;
/// use quorate_eventsourcing::{BoxError, MemoryView, Projection, Projector, Recorded, Selection};
///
/// /// The sum of all counters.
/// struct Sum;
///
/// impl Projection<u64> for Sum {
///     const NAME: &'static str = "sum";
///
///     fn events(&self) -> Selection {
///         Selection::of::<Counter>()
///     }
///
///     async fn apply(&self, sum: &mut u64, event: &Recorded) -> Result<(), BoxError> {
///         for Counted::By(by) in event.of::<Counter>()? {
///             *sum += by;
///         }
///         Ok(())
///     }
/// }
///
/// let view = MemoryView::<u64>::default();
/// Projector::new(store, view.clone(), Sum).catch_up().await?;
/// assert_eq!(*view.read(), 2);
/// # Ok(())
/// # }
/// ```
pub trait Projection<V: ?Sized>: Send + Sync + 'static {
    /// The name of the view. It stays the same when the projection changes.
    const NAME: &'static str;

    /// Increase it when the projection changes. The new version is built from the first event beside
    /// the old one, and replaces it when it has caught up.
    const VERSION: u32 = 1;

    /// The events that change the view. Another selection needs another [`Projection::VERSION`], unless
    /// it only adds streams that have no events yet.
    fn events(&self) -> Selection;

    /// Prepares the view before the first event, for example by creating a table for this version.
    fn prepare(&self, _view: &mut V) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }

    /// Changes the view.
    ///
    /// # Errors
    /// The projection stops before this event, as after a panic. It continues with the event when it is
    /// started again, or after the event if that was [parked](Projector::park).
    fn apply(
        &self,
        view: &mut V,
        event: &Recorded,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Replaces the old version, for example by pointing an SQL view at the table of this version.
    /// Called once, when this version has caught up.
    fn activate(&self, _view: &mut V) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }
}

/// Where views are stored. Implementations: [`MemoryView`], [`KeysView`], and with the features
/// `sqlite` and `postgres` the connection pools of `sqlx`.
#[async_trait]
pub trait Views: Send + Sync + 'static {
    /// Changes to a view that take effect together, or not at all if it is dropped.
    type Transaction: DerefMut<Target: Send> + Send;

    /// Begins to change one version of a view.
    ///
    /// # Errors
    /// If the view cannot be reached.
    async fn begin(
        &self,
        name: &str,
        version: u32,
    ) -> Result<(Self::Transaction, Progress), BoxError>;

    /// Saves the changes together with the checkpoint.
    ///
    /// # Errors
    /// [`ViewError::Superseded`] if another process has changed the view since the transaction began;
    /// [`ViewError::Refused`] if these changes can never be saved.
    async fn commit(
        &self,
        name: &str,
        version: u32,
        transaction: Self::Transaction,
        checkpoint: Checkpoint,
    ) -> Result<(), ViewError>;

    /// The saved [`Checkpoint::stream_versions`] of these streams, if they have one.
    ///
    /// # Errors
    /// If the view cannot be reached.
    async fn stream_versions(
        &self,
        name: &str,
        version: u32,
        streams: &[String],
    ) -> Result<BTreeMap<String, u64>, BoxError>;

    /// Whether a transaction with so many versions of streams must be saved before another event.
    fn is_full(&self, _transaction: &Self::Transaction, _streams: usize) -> bool {
        false
    }

    /// Called when a projector begins to follow a store.
    fn started(&self, _store: &Arc<dyn Store>) {}

    /// Called when a projector stops, so that waiting readers can get the reason.
    fn stopped(&self, _reason: &ProjectionError) {}
}

/// What is saved together with the changes of a view.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Checkpoint {
    /// The next [`Progress::position`].
    pub position: u64,
    /// The next [`Progress::origin`].
    pub origin: Origin,
    /// The last version that the view has of some streams, each under a digest of 32 characters. Those
    /// of other streams stay. They reveal events that were removed before the view got them.
    pub stream_versions: BTreeMap<String, u64>,
    /// Whether this version of the view now replaces others.
    pub activate: bool,
    /// Whether the position is before the saved one, which happens after a restore.
    pub rewinds: bool,
}

/// The progress of one version of a view.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// The view includes all events up to this position; `None` before its first transaction.
    pub position: Option<u64>,
    /// The highest position of all versions. Events up to it are
    /// [replayed](Recorded::is_replayed).
    pub highest: u64,
    /// Whether this version has replaced older ones, or a newer one has replaced it.
    pub active: bool,
    /// What was saved with the position; `None` also if release 0.1 has saved the position.
    pub origin: Option<Origin>,
}
