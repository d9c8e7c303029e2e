//! The limit on nesting, in a file and in an expression of profiles.

pub(super) const DEPTH_MAX: usize = 32;

pub(super) fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}
