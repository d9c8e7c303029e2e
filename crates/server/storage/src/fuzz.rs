//! Fuzz targets of the small files in a data directory.

use crate::{Disks, Identity, sealed::seal};
use quorate_fuzz::Target;

/// The text with a valid checksum.
fn mended(text: &str) -> String {
    seal(text.rfind("checksum").map_or(text, |end| &text[..end]).to_owned())
}

#[test]
fn fuzz_disks() {
    let good = include_str!("../../../../tests/golden/disks-v1.toml");
    Target::new("disks", 1_000).allocating(256, 256 << 10).damaged_texts(&[good], |text| {
        let _ = Disks::decode(text, "disks");
        if let Ok(disks) = Disks::decode(&mended(text), "disks") {
            let again = Disks::decode(&disks.encode(), "disks");
            assert_eq!(again.expect("it was just written"), disks);
        }
    });
}

#[test]
fn fuzz_identities() {
    let good = include_str!("../../../../tests/golden/identity-v11.toml");
    Target::new("identities", 1_000).allocating(256, 256 << 10).damaged_texts(&[good], |text| {
        let _ = Identity::decode(text, "identity");
        if let Ok(identity) = Identity::decode(&mended(text), "identity") {
            let again = Identity::decode(&identity.encode(), "identity");
            assert_eq!(again.expect("it was just written"), identity);
        }
    });
}
