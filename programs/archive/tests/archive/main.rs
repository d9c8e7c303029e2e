//! The program against a real node, with an archive in a directory.
//!
//! `QUORATE_PROGRAM` is the path of `quorate`. `.ci/conformance archive` tests S3 and faults.

mod full;
mod replay;
mod rig;
mod run;
