//! Functions that read or write a notation: hashes, encodings, URLs and the formats of PRINTF.

pub(super) mod encodings;
pub(super) mod printf;
pub(super) mod urls;
