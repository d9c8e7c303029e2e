//! Tests of the encoding of keys.

use super::*;

fn versions(key: &[u8]) -> Key {
    Key::of(Table::Waypoint).u8(0).name(key)
}

#[test]
fn names_keep_their_order_and_come_back() {
    let names: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\xff", b"a", b"a\0", b"a\0b", b"a\x01"];
    for pair in names.windows(2) {
        assert!(versions(pair[0]).bytes() < versions(pair[1]).bytes(), "{pair:?}");
    }
    for name in names {
        let key = versions(name).u64(7).bytes();
        let mut fields = Fields::of_key(&key);
        assert_eq!(fields.u8().unwrap(), 0);
        assert_eq!(fields.name().unwrap(), name);
        assert_eq!(fields.u64().unwrap(), 7);
        assert!(fields.rest().is_empty());
    }
}

#[test]
fn a_scan_over_one_name_never_meets_another() {
    let range = versions(b"a").prefix();
    assert!(range.contains(&versions(b"a").u64(u64::MAX)));
    for other in [&b"a\0"[..], b"a\x01", b"ab", b"", b"A"] {
        assert!(!range.contains(&versions(other).u64(1)), "{other:?}");
    }
}

#[test]
fn a_short_row_is_an_error() {
    assert!(Fields::of_key(&[1, 2, 3]).u64().is_err());
    assert!(Fields::of_key(b"\x11abc").name().is_err());
    assert!(Fields::of_key(b"\x11abc\0").name().is_err());
}
