//! Permissions, quotas and the audit log in the state machine.
