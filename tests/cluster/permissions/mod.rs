//! Tests of permissions with real processes, from the side of an attacker.
//! `docs/internals/permission-tests.md` maps the known kinds of leaks to them.
//!
//! The tests send plain gRPC, so nothing is retried or reworded. Most cases are functions that share
//! the cluster of one test.

/// Runs cases in turn. A failure does not hide those of the later ones.
macro_rules! cases {
    ($($case:ident($($argument:expr),*);)*) => {
        let mut failed = Vec::new();
        $(let case = std::panic::AssertUnwindSafe(Box::pin($case($($argument),*)));
        failed.extend(futures_util::FutureExt::catch_unwind(case).await.err().map(|_| stringify!($case)));)*
        assert!(failed.is_empty(), "{failed:#?}");
    };
}

mod administration;
mod attacks;
mod caller;
mod fields;
mod leaks;
mod marker;
mod revocation;
mod tenants;
