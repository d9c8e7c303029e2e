//! Tests of the catalog, the roster and commits.
