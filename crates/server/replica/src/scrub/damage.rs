//! The alarm for damaged data, which a failed checksum or a scrub raises (rule 35).
//!
//! The node keeps serving what it can read. A scrub that finds its state equal clears the alarm, and
//! so does a snapshot that replaces the whole state.

use std::sync::Arc;

use crate::threads::shared::NodeShared;

impl NodeShared {
    /// Raises the alarm with its text, or clears it.
    pub(crate) fn set_damage_alarm(&self, text: Option<String>) {
        let text = text.map(Arc::new);
        let before = self.scrub.difference.swap(text.clone());
        self.metrics.set_state_differs(text.is_some());
        if let Some(difference) = text.filter(|text| before.as_ref() != Some(text)) {
            tracing::error!(%difference, "this node's state differs");
        }
    }

    /// Raises the alarm for a failed checksum in a `part` of the data, and returns its text.
    pub(crate) fn report_damage(&self, part: &str, error: &str) -> String {
        let own_id = self.directory.node_id;
        let text = format!(
            "the {part} of node {own_id} is damaged ({error}): stop it and run `quorate cluster replace {own_id}`"
        );
        self.set_damage_alarm(Some(text.clone()));
        text
    }

    /// Raises the alarm if a read of the state has found damage, and returns whether it is raised.
    pub(crate) fn check_damage(&self) -> bool {
        if let Some(error) = self.store.load().take_damage() {
            self.report_damage("state", &error);
        }
        self.scrub.difference.load().is_some()
    }
}
