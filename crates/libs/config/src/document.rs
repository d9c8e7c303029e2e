//! A document of a Quorate cluster as a layer.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use crate::{
    error::{Fault, Source, catch_panic},
    format::Format,
    layer::Layer,
};
use quorate_client::{Client, Error, Reason};
use quorate_proto::config::v1::{self as pb, WatchRequest};

/// The pause after the client has given up a watch.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The fault of a required document that does not exist.
const MISSING: &str = "it does not exist; publish it";

/// A document to follow.
pub(crate) struct Document {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(crate) optional: bool,
}

impl Document {
    /// Reads the newest version. Fails only in an outage; a refusal is a faulty layer.
    pub(crate) async fn load(&self) -> Result<Layer, Error> {
        Ok(match self.client.configs().get(self.name.as_str()).await {
            Ok(found) => self.layer(found.document),
            Err(error) if error.reason() == Some(Reason::ConfigNotFound) => self.layer(None),
            Err(error) if error.is_outage() => return Err(error),
            Err(error) => self.faulty(error),
        })
    }

    pub(crate) fn faulty(&self, reason: impl std::fmt::Display) -> Layer {
        Layer::new(self.source(0), Err(Fault::new(reason)))
    }

    /// Reports the newest version and each later one, also after an outage of any length. A
    /// refused watch is a faulty layer; a denied one also ends this.
    pub(crate) async fn follow(self, report: impl Fn(Layer) + Sync) {
        loop {
            if let Err(error) = self.watch(&report).await {
                tracing::warn!(document = self.name, %error, "cannot watch the configuration");
                if !error.is_outage() {
                    report(self.faulty(&error));
                }
                if error.is_denied() {
                    return;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn watch(&self, report: &(impl Fn(Layer) + Sync)) -> Result<(), Error> {
        let request = WatchRequest { name: self.name.clone(), prefix: false };
        let mut watch = self.client.configs().watch(request);
        let mut exists = false;
        while let Some(response) = watch.next().await? {
            for event in response.events {
                exists = !event.deleted;
                let document = if exists { event.document } else { None };
                report(self.layer(document));
            }
            // A deletion before this watch began has no event.
            if response.caught_up && !exists {
                report(self.layer(None));
            }
        }
        Ok(())
    }

    fn layer(&self, document: Option<pb::Document>) -> Layer {
        let value = match &document {
            Some(found) => Format::try_from(found.format())
                .and_then(|of| catch_panic("the parser", || of.parse(&found.content))?),
            None if self.optional => Ok(Value::Null),
            None => Err(Fault::new(MISSING)),
        };
        Layer::new(self.source(document.map_or(0, |found| found.version)), value)
    }

    pub(crate) fn source(&self, version: u64) -> Source {
        Source::Document { name: self.name.clone(), version }
    }
}

/// The name of the layer's document, if the cluster has reported that it does not exist.
pub(crate) fn missing(layer: &Layer) -> Option<&str> {
    let Source::Document { name, version: 0 } = &layer.source else { return None };
    layer.value.as_ref().err().is_none_or(|fault| fault.reason == MISSING).then_some(name.as_str())
}

impl TryFrom<pb::Format> for Format {
    type Error = Fault;

    fn try_from(format: pb::Format) -> Result<Self, Fault> {
        match format {
            pb::Format::Text => Ok(Self::Text),
            pb::Format::Json => Ok(Self::Json),
            pb::Format::Toml => Ok(Self::Toml),
            pb::Format::Yaml => Ok(Self::Yaml),
            pb::Format::Unspecified => Err(Fault::new("the format is unknown")),
        }
    }
}

impl From<Format> for pb::Format {
    fn from(format: Format) -> Self {
        match format {
            Format::Text => Self::Text,
            Format::Json => Self::Json,
            Format::Toml => Self::Toml,
            Format::Yaml => Self::Yaml,
        }
    }
}
