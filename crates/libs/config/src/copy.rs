//! The local copy of a configuration's documents, for a start during an outage.
//!
//! It is one JSON file with the documents of the last accepted version, so they fit together. It
//! never has a rejected version, or a document that is known to be deleted.

use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{sync::watch, time::sleep};

use crate::{
    document::{Document, missing},
    error::Source,
    layer::Layer,
    live::{Recorder, blocking},
    replace::{Permissions, replace_file},
};

/// The pause after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The content of the file, by the names of the documents.
type Documents = BTreeMap<String, Saved>;

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
struct Saved {
    /// 0 if an optional document did not exist.
    version: u64,
    value: Value,
}

pub(crate) struct LocalCopy {
    path: PathBuf,
    /// What the file has, or why it cannot be read.
    stored: Result<Documents, String>,
    /// What the file should have.
    wanted: watch::Sender<Documents>,
}

impl LocalCopy {
    pub(crate) async fn open(path: PathBuf) -> Self {
        let file = path.clone();
        let stored: Result<Documents, String> = blocking(move || fs::read(file))
            .await
            .map_err(|error| error.to_string())
            .and_then(|bytes| serde_json::from_slice(&bytes).map_err(|error| error.to_string()));
        Self { path, wanted: watch::Sender::new(stored.clone().unwrap_or_default()), stored }
    }

    /// The layer of a document that could not be read because of `outage`.
    pub(crate) fn layer(&self, document: &Document, outage: &quorate_client::Error) -> Layer {
        let why = match self.stored.as_ref().map(|stored| stored.get(&document.name)) {
            Ok(Some(Saved { version, value })) if *version > 0 || document.optional => {
                tracing::warn!(document = document.name, error = %outage, "using the local copy");
                let source = Source::LocalCopy { name: document.name.clone(), version: *version };
                return Layer::new(source, Ok(value.clone()));
            }
            Ok(_) => "it lacks this document",
            Err(error) => error.as_str(),
        };
        let path = self.path.display();
        document.faulty(format!("{outage}; cannot use the local copy {path}: {why}"))
    }

    pub(crate) fn recorder(&self) -> Recorder {
        let wanted = self.wanted.clone();
        Box::new(move |layers: &[Layer], is_accepted: bool| {
            wanted.send_modify(|documents| {
                if is_accepted {
                    *documents = layers.iter().filter_map(saved).collect();
                } else {
                    // A rejected version changes the copy only by its deletions. An entry that
                    // records an absent optional document stays true.
                    let deleted: Vec<_> = layers.iter().filter_map(missing).collect();
                    documents.retain(|name, document| {
                        document.version == 0 || !deleted.contains(&&**name)
                    });
                }
            });
        })
    }

    /// Writes the file if it differs, and returns whether it is up to date.
    pub(crate) async fn save(&mut self) -> bool {
        let wanted = self.wanted.borrow().clone();
        if self.stored.as_ref().map_or(wanted.is_empty(), |stored| *stored == wanted) {
            return true;
        }
        let content = serde_json::to_vec(&wanted).expect("the keys are strings");
        let path = self.path.clone();
        let written = blocking(move || replace_file(&path, &content, Permissions::Private)).await;
        match &written {
            Ok(()) => self.stored = Ok(wanted),
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot write the local copy");
            }
        }
        written.is_ok()
    }

    /// Saves each change.
    pub(crate) async fn follow(mut self) {
        let mut changes = self.wanted.subscribe();
        loop {
            if self.save().await {
                changes.changed().await.expect("the copy has a sender");
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn saved(layer: &Layer) -> Option<(String, Saved)> {
    let (Source::Document { name, version } | Source::LocalCopy { name, version }) = &layer.source
    else {
        return None;
    };
    Some((name.clone(), Saved { version: *version, value: layer.value.clone().ok()? }))
}
