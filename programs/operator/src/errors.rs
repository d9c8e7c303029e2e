//! Errors as they appear in the log and in the status.

/// An error as one line. Of a refusal by Kubernetes, only the message is of use.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => format!("{error:#}"),
    }
}
