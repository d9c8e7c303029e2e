//! Pages of listings: their size, and where the next one starts.
//!
//! A page token is the last name of the previous page, so a listing continues correctly even if
//! names were added or removed in between.

use bytes::Bytes;

/// The largest and default page size, in rows.
const PAGE_SIZE_MAX: u32 = 1_000;

/// The number of rows in a page.
pub(crate) fn page_size(requested: u32) -> usize {
    let size = if requested == 0 { PAGE_SIZE_MAX } else { requested.min(PAGE_SIZE_MAX) };
    usize::try_from(size).expect("a page fits into memory")
}

/// The first key of a page: the start of the range, or the key after the last one of the previous
/// page. Without a token, `last` is the key of the empty name, which no row has.
pub(crate) fn page_start(range_start: Bytes, last: &[u8]) -> Bytes {
    if last < range_start.as_ref() {
        return range_start;
    }
    let mut start = Vec::with_capacity(last.len() + 1);
    start.extend_from_slice(last);
    start.push(0);
    start.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_ends_with_the_prefix_itself_is_not_repeated() {
        assert_eq!(page_start("a".into(), b""), "a");
        assert_eq!(page_start("a".into(), b"a"), "a\0");
    }
}
