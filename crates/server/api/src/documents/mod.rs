//! Documents that a node interprets itself. The last folder in a document's name gives its kind.
//!
//! These documents are validated at each publish and rollback, also if no listener serves them, so
//! that a client never receives one that it would reject.

mod flags;
pub mod spring;
pub mod traffic;

use serde_json::Value;

use quorate_config::Fault;

/// Validates the value of a document.
pub(crate) type Check = fn(&Value) -> Result<(), Fault>;

/// For a name such as `[PREFIX/]xds/NAME`: what the document must be, and the check of that.
pub(crate) fn kind_of(name: &str) -> Option<(&'static str, Check)> {
    match name.rsplit('/').nth(1)? {
        traffic::FOLDER => Some(("traffic policy", |value| traffic::parse(value).map(drop))),
        "flags" => Some(("set of feature flags", flags::check)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_folder_of_a_name_gives_its_kind() {
        let kind = |name: &str| kind_of(name).map(|(what, _)| what);
        for service in ["web", "shop/web", "flags/web", "xds", "a/"] {
            assert_eq!(kind(&traffic::document_of(service)), Some("traffic policy"), "{service}");
        }
        assert_eq!(traffic::document_of("shop/eu/web"), "shop/eu/xds/web");
        assert_eq!(kind("xds/flags/web"), Some("set of feature flags"));
        assert_eq!(["xds", "xds/a/b", "myxds/a", "a/flags"].map(kind), [None; 4]);
    }
}
