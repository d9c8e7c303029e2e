//! Who belongs to the cluster, how that changes, and which feature level the members support.

pub(crate) mod directory;
pub(crate) mod founding;
pub(crate) mod identity_error;
pub(crate) mod levels;
pub(crate) mod program;
pub(crate) mod reconcile;
