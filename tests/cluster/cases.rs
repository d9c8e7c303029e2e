//! Lets tests without faults share a cluster.

/// Runs cases in turn. A failure does not hide those of the later ones.
macro_rules! cases {
    ($($case:ident($($argument:expr),*);)*) => {
        let mut failed = Vec::new();
        $(let case = std::panic::AssertUnwindSafe(Box::pin($case($($argument),*)));
        failed.extend(futures_util::FutureExt::catch_unwind(case).await.err().map(|_| stringify!($case)));)*
        assert!(failed.is_empty(), "{failed:#?}");
    };
}
