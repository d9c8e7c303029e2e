//! Lists the layers of a configuration, loads them, and starts the tasks that follow them.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

#[cfg(feature = "client")]
use crate::{copy::LocalCopy, document::Document};
use crate::{
    error::{Error, Fault, Source, catch_panic},
    file::File,
    floats::KeepFloats,
    format::Format,
    layer::{Layer, Snapshot},
    live::{Config, Shared, Tasks, blocking},
    resolve::{Rule, resolve},
};

/// The layers of a [`Config`]. A later layer overrides earlier ones: tables are merged key by key,
/// null sets nothing, and all other values, including lists, are replaced.
#[must_use = "nothing is loaded before `start` or `load`"]
pub struct Builder<T> {
    layers: Vec<Layer>,
    /// Each with the index of its layer, like the documents.
    files: Vec<(usize, File)>,
    #[cfg(feature = "client")]
    documents: Vec<(usize, Document)>,
    #[cfg(feature = "client")]
    local_copy: Option<PathBuf>,
    rules: Vec<Rule<T>>,
    poll_interval: Duration,
}

impl<T> Config<T> {
    /// A configuration without layers.
    pub const fn builder() -> Builder<T> {
        Builder {
            layers: Vec::new(),
            files: Vec::new(),
            #[cfg(feature = "client")]
            documents: Vec::new(),
            #[cfg(feature = "client")]
            local_copy: None,
            rules: Vec::new(),
            poll_interval: Duration::from_millis(500),
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Builder<T> {
    /// Adds defaults: a `T`, or any value with some of its fields.
    pub fn defaults(self, values: impl Serialize) -> Self {
        self.values(Source::Default, values)
    }

    /// Adds fixed values, such as parsed flags. Fields that are `None` set nothing.
    pub fn values(mut self, source: Source, values: impl Serialize) -> Self {
        let serialize = || serde_json::to_value(KeepFloats(&values)).map_err(Fault::new);
        self.layers.push(Layer::new(source, catch_panic("`Serialize`", serialize).flatten()));
        self
    }

    /// Adds a file of at most 4 MiB that must exist; see [`Format::of_path`].
    pub fn file(self, path: impl Into<PathBuf>) -> Self {
        self.add_file(path.into(), None, false)
    }

    /// As [`Builder::file`], for a file with any name.
    pub fn file_as(self, path: impl Into<PathBuf>, format: Format) -> Self {
        self.add_file(path.into(), Some(format), false)
    }

    /// As [`Builder::file`]; while the file does not exist, it sets nothing.
    pub fn optional_file(self, path: impl Into<PathBuf>) -> Self {
        self.add_file(path.into(), None, true)
    }

    fn add_file(mut self, path: PathBuf, format: Option<Format>, optional: bool) -> Self {
        self.files.push((self.layers.len(), File::new(path.clone(), format, optional)));
        self.values(Source::File(path), Value::Null)
    }

    /// Adds the environment variables whose names start with `prefix`; they are read now. With the
    /// prefix `APP` or `APP_`, `APP_DB__POOL_SIZE` sets `db.pool_size`, also if serde renames it to
    /// `poolSize` or `pool-size`. Numbers, booleans, lists and tables are written as JSON; a field
    /// that needs a string gets the text unchanged.
    ///
    /// Other programs may use the prefix too, as Kubernetes does for `APP_SERVICE_HOST`. So a variable
    /// that matches no field is only logged, and listed in [`Snapshot::unknown_variables`].
    pub fn env(self, prefix: &str) -> Self {
        self.add_variables(prefix, true)
    }

    /// As [`Builder::env`], but a variable that matches no field is an error, so a misspelt one stops
    /// the start.
    pub fn strict_env(self, prefix: &str) -> Self {
        self.add_variables(prefix, false)
    }

    fn add_variables(mut self, prefix: &str, is_lenient: bool) -> Self {
        let mut variables: Vec<_> = std::env::vars_os().collect();
        variables.sort();
        for (name, text) in variables {
            let name = name.to_string_lossy();
            self.layers.extend(Layer::variable(prefix, &name, text.to_str(), is_lenient));
        }
        self
    }

    /// Adds a document of a cluster. It must exist; a later deletion is rejected like a bad version.
    #[cfg(feature = "client")]
    pub fn document(self, client: &quorate_client::Client, name: impl Into<String>) -> Self {
        self.add_document(Document { client: client.clone(), name: name.into(), optional: false })
    }

    /// As [`Builder::document`]; while the document does not exist, it sets nothing. The cluster must
    /// still answer at the start, unless there is a [local copy](Builder::local_copy).
    #[cfg(feature = "client")]
    pub fn optional_document(
        self,
        client: &quorate_client::Client,
        name: impl Into<String>,
    ) -> Self {
        self.add_document(Document { client: client.clone(), name: name.into(), optional: true })
    }

    /// Saves the documents in this file after each accepted version, so that [`Builder::start`]
    /// succeeds while the cluster does not answer. It does not use the copy if the cluster refuses
    /// the call or lacks the document, and a deletion removes the document from the copy. See
    /// [`Config::uses_local_copy`].
    ///
    /// The file is replaced atomically, and only its owner may read it. Its directory must exist.
    /// A failed write is logged and repeated. Documents are identified by their names, so give each
    /// configuration and cluster a file of its own.
    #[cfg(feature = "client")]
    pub fn local_copy(mut self, path: impl Into<PathBuf>) -> Self {
        self.local_copy = Some(path.into());
        self
    }

    #[cfg(feature = "client")]
    fn add_document(mut self, document: Document) -> Self {
        let unread = Fault::new("only `start` reads documents");
        self.layers.push(Layer::new(document.source(0), Err(unread)));
        self.documents.push((self.layers.len() - 1, document));
        self
    }

    /// Adds a rule that each version must satisfy. It must not block. A panic rejects the version.
    pub fn validate<E: fmt::Display>(
        mut self,
        rule: impl Fn(&T) -> Result<(), E> + Send + 'static,
    ) -> Self {
        self.rules.push(Box::new(move |value| rule(value).map_err(Fault::new)));
        self
    }

    /// Sets how often files are read: from 1 ms to a day, 500 ms by default. A value outside of that
    /// range counts as its nearer end. A change takes effect when it was read twice.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval.clamp(Duration::from_millis(1), Duration::from_secs(86_400));
        self
    }

    /// Loads the configuration once, without a runtime. Blocks while it reads files.
    ///
    /// # Errors
    /// As [`Builder::start`], and if a layer is a document.
    pub fn load(self) -> Result<Snapshot<T>, Error> {
        let Self { layers, rules, .. } = self.read_files();
        resolve(layers, &rules)
    }

    /// Loads the configuration, and follows its files and documents until the last clone of the
    /// [`Config`] is dropped.
    ///
    /// # Errors
    /// If a layer cannot be read or parsed, the merged layers are no `T`, a strict variable matches
    /// no field, or a rule fails. Also if a rule or the `Deserialize` of `T` panics.
    pub async fn start(mut self) -> Result<Config<T>, Error> {
        #[cfg(feature = "client")]
        let mut copy = match self.local_copy.take() {
            Some(path) => Some(LocalCopy::open(path).await),
            None => None,
        };
        #[cfg(feature = "client")]
        for (index, document) in &self.documents {
            self.layers[*index] = document.load().await.unwrap_or_else(|outage| match &copy {
                Some(copy) => copy.layer(document, &outage),
                None => document.faulty(outage),
            });
        }
        #[cfg(feature = "client")]
        let recorder = copy.as_ref().map(LocalCopy::recorder);
        #[cfg(not(feature = "client"))]
        let recorder = None;
        self = blocking(move || self.read_files()).await;
        let has_files = !self.files.is_empty();
        let shared = Shared::new(self.layers, self.rules, self.files, recorder);
        // A start that fails may have learned of a deletion.
        #[cfg(feature = "client")]
        if let Some(copy) = &mut copy {
            copy.save().await;
        }
        let shared = Arc::new(shared?);
        let mut tasks = Tasks::default();
        #[cfg(feature = "client")]
        if let Some(copy) = copy {
            tasks.spawn(&shared, copy.follow());
        }
        if has_files {
            tasks.spawn(&shared, Arc::clone(&shared).follow_files(self.poll_interval));
        }
        #[cfg(feature = "client")]
        for (index, document) in self.documents {
            let updated = Arc::clone(&shared);
            tasks
                .spawn(&shared, document.follow(move |layer| updated.update(vec![(index, layer)])));
        }
        Ok(Config { shared, _tasks: Arc::new(tasks) })
    }

    fn read_files(mut self) -> Self {
        for (index, file) in &mut self.files {
            self.layers[*index] = file.load();
        }
        self
    }
}

impl<T> fmt::Debug for Builder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sources: Vec<_> = self.layers.iter().map(|layer| &layer.source).collect();
        f.debug_struct("Builder").field("layers", &sources).finish_non_exhaustive()
    }
}
