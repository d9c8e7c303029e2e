//! The limit on the nesting of a document, in each format.

/// The most levels of nested tables and lists.
pub(crate) const DEPTH_MAX: usize = 32;

pub(crate) fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}
