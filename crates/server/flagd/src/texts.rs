//! Converts documents of any format to JSON, once for all providers that follow them.

use std::{collections::VecDeque, sync::Arc};

use tokio::sync::Mutex;

use quorate_api::Refusal;
use quorate_config::Format;
use quorate_proto::{command::v1::Reason, config::v1::Document, refusal};

/// How many texts are kept. Validation limits each to 1 MiB.
const TEXTS_MAX: usize = 16;

/// The name and the revision of a document.
type Version = (String, u64);

/// The latest conversions.
#[derive(Debug, Default)]
pub(crate) struct Texts(Arc<Mutex<VecDeque<(Version, String)>>>);

impl Texts {
    /// The document as JSON. One conversion runs at a time, even if its caller has left.
    pub(crate) async fn json(&self, document: Document) -> Result<String, Refusal> {
        let key = (document.name.clone(), document.revision);
        let mut texts = Arc::clone(&self.0).lock_owned().await;
        if let Some((_, text)) = texts.iter().find(|(known, _)| *known == key) {
            return Ok(text.clone());
        }
        let converted = quorate_runtime::blocking(move || {
            let text = convert(&document)?;
            texts.truncate(TEXTS_MAX - 1);
            texts.push_front((key, text.clone()));
            Ok(text)
        });
        converted.await.unwrap_or_else(|error| Err(refusal(Reason::Internal, error.to_string())))
    }
}

/// Fails only for a document that is older than the validation of flags.
fn convert(document: &Document) -> Result<String, Refusal> {
    match Format::try_from(document.format()).and_then(|format| format.parse(&document.content)) {
        Ok(value) if value["flags"].is_object() => Ok(value.to_string()),
        _ => {
            let message = format!("the document {:?} has no `flags`; publish some", document.name);
            Err(refusal(Reason::InvalidConfig, message))
        }
    }
}
