//! The current version of a configuration, its replacement, and its observers.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use serde::de::DeserializeOwned;
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use crate::{
    error::{Error, Fault, Source, catch_panic},
    file::File,
    layer::{Layer, Snapshot},
    resolve::{Rule, resolve},
};

/// A configuration that follows its sources and always has a valid value. Clones share it.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_config::Error> {
/// #[derive(serde::Deserialize)]
/// struct Settings {
///     workers: u32,
/// }
///
/// let config = quorate_config::Config::<Settings>::builder()
///     .defaults(quorate_config::json!({ "workers": 4 }))
///     .optional_file("shop.toml")
///     .env("SHOP_")
///     .validate(|new| if new.workers > 0 { Ok(()) } else { Err("workers must not be 0") })
///     .start()
///     .await?;
/// assert_eq!(config.get().workers, 4);
/// # Ok(())
/// # }
/// ```
pub struct Config<T> {
    pub(crate) shared: Arc<Shared<T>>,
    pub(crate) _tasks: Arc<Tasks>,
}

/// The tasks of a [`Config`]. One that ends before its time leaves a permanent error.
#[derive(Default)]
pub(crate) struct Tasks {
    /// It is dropped first, so that the tasks know that their end is intended.
    owner: Arc<()>,
    set: JoinSet<()>,
}

impl Tasks {
    pub(crate) fn spawn<T: Send + Sync + 'static>(
        &mut self,
        shared: &Arc<Shared<T>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let mut guard = Guard { shared: Arc::clone(shared), owner: Arc::downgrade(&self.owner) };
        self.set.spawn(async move {
            work.await;
            guard.disarm();
        });
    }
}

/// Reports a task that is dropped unfinished: by a panic, or with its runtime.
struct Guard<T> {
    shared: Arc<Shared<T>>,
    owner: Weak<()>,
}

impl<T> Guard<T> {
    fn disarm(&mut self) {
        self.owner = Weak::new();
    }
}

impl<T> Drop for Guard<T> {
    fn drop(&mut self) {
        if self.owner.strong_count() > 0 {
            let reason = "reloading has stopped, because its task panicked or its runtime was shut \
                down; start the configuration again";
            let error = Error { layer: None, fault: Fault::new(reason) };
            self.shared.state.send_modify(|state| state.stopped = Some(error));
        }
    }
}

/// Locks are taken in the order of the fields.
pub(crate) struct Shared<T> {
    files: Mutex<Vec<(usize, File)>>,
    inputs: Mutex<(Vec<Layer>, Vec<Rule<T>>)>,
    state: watch::Sender<State<T>>,
    recorder: Option<Recorder>,
}

/// Receives each new set of layers, and whether it was accepted. It must not block.
pub(crate) type Recorder = Box<dyn Fn(&[Layer], bool) + Send + Sync>;

#[derive(Debug)]
struct State<T> {
    good: Arc<Snapshot<T>>,
    error: Option<Error>,
    /// Set once a task has died. No later version clears it.
    stopped: Option<Error>,
    /// Whether `good` has a layer from the local copy.
    uses_local_copy: bool,
}

impl<T> State<T> {
    fn accepted(good: Snapshot<T>, layers: &[Layer]) -> Self {
        let uses_local_copy =
            layers.iter().any(|layer| matches!(layer.source, Source::LocalCopy { .. }));
        Self { good: Arc::new(good), error: None, stopped: None, uses_local_copy }
    }

    fn error(&self) -> Option<Error> {
        self.stopped.clone().or_else(|| self.error.clone())
    }
}

impl<T> Config<T> {
    /// The last valid value. It never changes: keep it for one request to see consistent fields.
    #[must_use]
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.shared.state.borrow().good.value)
    }

    /// The last valid value with the source of each field.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot<T>> {
        Arc::clone(&self.shared.state.borrow().good)
    }

    /// Why the current content of the sources is rejected, or why they are no longer followed;
    /// `None` if their content is in use.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.shared.state.borrow().error()
    }

    /// Whether the value comes from the local copy of a document, and may be outdated. This ends
    /// when the cluster has delivered a valid version.
    #[must_use]
    pub fn uses_local_copy(&self) -> bool {
        self.shared.state.borrow().uses_local_copy
    }

    /// Observes changes from now on, and a rejection that is still in force.
    #[must_use]
    pub fn observe(&self) -> Observer<T> {
        let state = self.shared.state.subscribe();
        let good = Arc::clone(&state.borrow().good);
        Observer { state, seen: State { good, error: None, stopped: None, uses_local_copy: false } }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Config<T> {
    /// Reads the files now, as a program does on SIGHUP.
    ///
    /// # Errors
    /// Why the sources are rejected; the last valid value stays in use.
    pub async fn reload(&self) -> Result<(), Error> {
        self.shared.read_files(|file| Some(file.load())).await;
        self.error().map_or(Ok(()), Err)
    }
}

impl<T> Clone for Config<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), _tasks: Arc::clone(&self._tasks) }
    }
}

impl<T> fmt::Debug for Config<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("error", &self.error()).finish_non_exhaustive()
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Shared<T> {
    pub(crate) fn new(
        layers: Vec<Layer>,
        rules: Vec<Rule<T>>,
        files: Vec<(usize, File)>,
        recorder: Option<Recorder>,
    ) -> Result<Self, Error> {
        let resolved = resolve(layers.clone(), &rules);
        if let Some(record) = &recorder {
            record(&layers, resolved.is_ok());
        }
        let state = watch::Sender::new(State::accepted(resolved?, &layers));
        Ok(Self { files: Mutex::new(files), inputs: Mutex::new((layers, rules)), state, recorder })
    }

    pub(crate) async fn follow_files(self: Arc<Self>, interval: Duration) {
        loop {
            sleep(interval).await;
            self.read_files(File::poll).await;
        }
    }

    async fn read_files(self: &Arc<Self>, read: fn(&mut File) -> Option<Layer>) {
        let this = Arc::clone(self);
        blocking(move || {
            // It is held during the update, so that an older content never replaces a newer one.
            let mut files = this.files.lock().unwrap_or_else(PoisonError::into_inner);
            this.update(
                files.iter_mut().filter_map(|(at, file)| Some((*at, read(file)?))).collect(),
            );
        })
        .await;
    }

    /// Replaces layers, and the value if the result is valid.
    pub(crate) fn update(&self, new: Vec<(usize, Layer)>) {
        let (layers, rules) = &mut *self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        if new.iter().all(|(index, layer)| layers[*index] == *layer) {
            return;
        }
        for (index, layer) in new {
            layers[index] = layer;
        }
        // `resolve` drops a value that a rule rejects, and the program's `Drop` may panic.
        let resolved = catch_panic("`Drop`", || resolve(layers.clone(), rules))
            .unwrap_or_else(|fault| Err(Error { layer: None, fault }));
        if let Some(record) = &self.recorder {
            record(layers, resolved.is_ok());
        }
        match resolved {
            Ok(good) => {
                // The previous state is swapped out, so that its `Drop` runs outside the channel's lock.
                let mut other = State::accepted(good, layers);
                self.state.send_modify(|state| {
                    other.stopped = state.stopped.take();
                    std::mem::swap(state, &mut other);
                });
                if let Err(fault) = catch_panic("`Drop` of the previous value", || drop(other)) {
                    self.state
                        .send_modify(|state| state.error = Some(Error { layer: None, fault }));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "configuration rejected, the last valid one stays in use");
                self.state.send_modify(|state| state.error = Some(error));
            }
        }
    }
}

/// Runs work on a blocking thread.
pub(crate) async fn blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    match spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

/// What happened to a configuration.
#[derive(Debug)]
pub enum Event<T> {
    /// A valid version is in use.
    Changed {
        /// The new value.
        value: Arc<T>,
        /// The paths of the fields that differ from the version that this observer saw last, in order.
        /// Empty if a rejected change was taken back.
        fields: Vec<String>,
    },
    /// A version was rejected, and the last valid one stays in use.
    Rejected(Error),
}

/// Follows a [`Config`]. A slow observer skips versions, but misses no field that differs.
#[derive(Debug)]
pub struct Observer<T> {
    state: watch::Receiver<State<T>>,
    seen: State<T>,
}

impl<T> Observer<T> {
    /// Waits for the next event; `None` after the [`Config`] was dropped. Cancel-safe.
    pub async fn next(&mut self) -> Option<Event<T>> {
        loop {
            let (good, error) = {
                let state = self.state.borrow_and_update();
                (Arc::clone(&state.good), state.error())
            };
            let fields = good.changed_since(&self.seen.good);
            self.seen.good = Arc::clone(&good);
            if !fields.is_empty() || (error.is_none() && self.seen.error.is_some()) {
                self.seen.error = None;
                return Some(Event::Changed { value: Arc::clone(&good.value), fields });
            }
            if error != self.seen.error {
                self.seen.error.clone_from(&error);
                return error.map(Event::Rejected);
            }
            self.state.changed().await.ok()?;
        }
    }
}
