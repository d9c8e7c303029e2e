//! Constructors for refusals and outcomes. `status` converts refusals to gRPC statuses.

use std::collections::BTreeMap;

use crate::{
    auth::v1::{CreateIssuerRequest, UpdateIssuerRequest},
    command::v1::{
        CreateIssuer, Outcome, PublishConfig, Reason, Refusal, RollbackConfig, UpdateIssuer,
        command::Op, outcome,
    },
    config::v1 as config,
    group::v1::{CreateRequest, Group, Settlement},
};

/// A refusal with a human-readable message.
#[must_use]
pub fn refusal(reason: Reason, message: impl Into<String>) -> Refusal {
    Refusal { reason: reason.into(), message: message.into(), metadata: BTreeMap::new() }
}

/// A group that starts with the first retained event.
impl From<Group> for CreateRequest {
    fn from(group: Group) -> Self {
        Self { group: Some(group), ..Self::default() }
    }
}

impl Settlement {
    /// The longest `reason`, in bytes.
    pub const REASON_BYTES_MAX: usize = 1_024;

    /// A text as a valid `reason`. If it is too long, its end is replaced by `...`.
    #[must_use]
    pub fn fit_reason(text: &str) -> String {
        if text.len() <= Self::REASON_BYTES_MAX {
            return text.to_owned();
        }
        format!("{}...", &text[..text.floor_char_boundary(Self::REASON_BYTES_MAX - 3)])
    }
}

/// The newest version of the document with this name.
impl From<&str> for config::GetRequest {
    fn from(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }
}

impl config::PublishRequest {
    /// Publishes a content under the document's current schema, whatever its version is.
    #[must_use]
    pub fn new(
        name: impl Into<String>,
        format: config::Format,
        content: impl Into<String>,
    ) -> Self {
        Self {
            name: name.into(),
            format: format.into(),
            content: content.into(),
            ..Self::default()
        }
    }
}

/// The command before its node has validated the document.
impl From<config::PublishRequest> for PublishConfig {
    fn from(request: config::PublishRequest) -> Self {
        Self { request: Some(request), check: None }
    }
}

/// The command before its node has validated the document.
impl From<config::RollbackRequest> for RollbackConfig {
    fn from(request: config::RollbackRequest) -> Self {
        Self { request: Some(request), check: None }
    }
}

/// The command before its node has read the keys.
impl From<CreateIssuerRequest> for CreateIssuer {
    fn from(request: CreateIssuerRequest) -> Self {
        Self { request: Some(request), ..Self::default() }
    }
}

/// The command before its node has read the keys.
impl From<UpdateIssuerRequest> for UpdateIssuer {
    fn from(request: UpdateIssuerRequest) -> Self {
        Self { request: Some(request), keys: Vec::new() }
    }
}

impl Refusal {
    /// Adds a machine-readable detail.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.metadata.insert(key.to_owned(), value.to_string());
        self
    }
}

macro_rules! outcomes {
    ($($message:ty => $variant:ident,)*) => {
        $(impl From<$message> for Outcome {
            fn from(message: $message) -> Self {
                Self { result: Some(outcome::Result::$variant(message)) }
            }
        })*
    };
}

macro_rules! ops {
    ($($variant:ident($message:ty) $($id:ident)?,)*) => {
        $(impl From<$message> for Op {
            fn from(command: $message) -> Self {
                Self::$variant(command)
            }
        })*

        impl Op {
            /// One command of each kind, with empty fields.
            pub fn all() -> impl Iterator<Item = Self> {
                vec![$(Self::$variant(Default::default())),*].into_iter()
            }

            /// The command's own field `request_id`; `None` if its message has no such field.
            pub fn request_id_mut(&mut self) -> Option<&mut String> {
                match self {
                    $(Self::$variant(_command) => None$(.or(Some(&mut _command.$id)))?,)*
                }
            }
        }
    };
}

include!("../generated/commands.rs");
