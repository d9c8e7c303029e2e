//! The alarm for a state that differs, which a scrub raises (rule 35).
//!
//! The node keeps serving. A scrub that finds its state equal clears the alarm, and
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

    /// Whether the alarm is raised.
    pub(crate) fn has_damage_alarm(&self) -> bool {
        self.scrub.difference.load().is_some()
    }
}
