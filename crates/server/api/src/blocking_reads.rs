//! Runs reads of the state that may take long on blocking threads: a limited number at a time, with a
//! share for each tenant, and only as long as the caller waits.
//!
//! A thread cannot be cancelled like a future. Therefore the closure on that thread owns the
//! permit, and reads its rows through a [`Reader`] that ends early once the caller is gone, so
//! that every scan stops at the next row. Its result is then discarded.

use std::{
    any::Any,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use quorate_net::{Budget, Resource, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::View;
use quorate_store::{Reader, Rows, StoreError};

/// The maximum number of concurrent reads. Each uses a thread.
const READS_MAX: usize = 32;

/// The maximum number of concurrent reads of the whole state, in addition to the others.
const HASHES_MAX: usize = 2;

/// The maximum number of concurrent validations of documents, in addition to the reads.
const VALIDATIONS_MAX: usize = 2;

/// The permits of a node's reads. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Reads {
    reads: Arc<Budget>,
    hashes: Arc<Budget>,
    validations: Arc<Budget>,
}

impl Default for Reads {
    fn default() -> Self {
        Self::new(READS_MAX, HASHES_MAX)
    }
}

impl Reads {
    fn new(reads_max: usize, hashes_max: usize) -> Self {
        Self {
            reads: Budget::new(Resource::Work, reads_max),
            hashes: Budget::new(Resource::Work, hashes_max),
            validations: Budget::new(Resource::Work, VALIDATIONS_MAX),
        }
    }

    /// Runs a read that may take long. If the future is dropped, a waiting read is not started,
    /// and a running one stops at its next row.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        tenant: Tenant,
        view: View,
        read: impl FnOnce(&View) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        run(&self.reads, tenant, view, read).await
    }

    /// As [`run`](Self::run), for reads of the whole state.
    pub(crate) async fn run_hash<T: Send + 'static>(
        &self,
        tenant: Tenant,
        view: View,
        read: impl FnOnce(&View) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        run(&self.hashes, tenant, view, read).await
    }

    /// As [`run`](Self::run), for parsing and validating a document.
    pub(crate) async fn run_validation<T: Send + 'static>(
        &self,
        tenant: Tenant,
        view: View,
        read: impl FnOnce(&View) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        run(&self.validations, tenant, view, read).await
    }
}

async fn run<T: Send + 'static>(
    permits: &Arc<Budget>,
    tenant: Tenant,
    view: View,
    read: impl FnOnce(&View) -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let read: ErasedRead = Box::new(|view| Ok(Box::new(read(view)?)));
    let response = run_erased(permits, tenant, view, read).await?;
    Ok(*response.downcast().expect("the read returns a `T`"))
}

/// Any read. With it, the code that runs one is compiled once instead of for each RPC.
type ErasedRead = Box<dyn FnOnce(&View) -> Result<Box<dyn Any + Send>, Refusal> + Send>;

async fn run_erased(
    permits: &Arc<Budget>,
    tenant: Tenant,
    view: View,
    read: ErasedRead,
) -> Result<Box<dyn Any + Send>, Refusal> {
    let permit = permits.acquire(tenant).await;
    // This handle is dropped together with the future, which stops the read.
    let caller = Arc::new(());
    let rows =
        CancellableReader { rows: Arc::clone(view.reader()), caller: Arc::downgrade(&caller) };
    let view = view.through(Arc::new(rows));
    let work = move || {
        let response = read(&view);
        drop(view);
        drop(permit);
        response
    };
    let response = quorate_runtime::blocking(work).await;
    drop(caller);
    response
        .map_err(|error| refusal(Reason::Internal, format!("cannot read the state: {error}")))?
}

/// A reader that returns rows only as long as the caller waits.
struct CancellableReader {
    rows: Arc<dyn Reader>,
    caller: Weak<()>,
}

impl CancellableReader {
    fn watch<'a>(&'a self, rows: Rows<'a>) -> Rows<'a> {
        Box::new(rows.take_while(|_| !self.is_cancelled()))
    }
}

impl Reader for CancellableReader {
    fn is_cancelled(&self) -> bool {
        self.caller.strong_count() == 0
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.rows.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.watch(self.rows.scan(start, end))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.watch(self.rows.scan_back(start, end))
    }
}

#[cfg(test)]
mod tests {
    use core::{
        pin::pin,
        sync::atomic::{AtomicUsize, Ordering::Relaxed},
        task::{Context, Waker},
        time::Duration,
    };

    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// An infinite state that counts the rows that are read.
    #[derive(Default)]
    struct Endless(AtomicUsize);

    impl Reader for Endless {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Ok(None)
        }

        fn scan<'a>(&'a self, _: &[u8], _: Option<&[u8]>) -> Rows<'a> {
            Box::new(core::iter::repeat_with(|| {
                self.0.fetch_add(1, Relaxed);
                Ok((Bytes::new(), Bytes::new()))
            }))
        }

        fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
            self.scan(start, end)
        }
    }

    fn count(view: &View) -> Result<usize, Refusal> {
        let rows: Result<Vec<()>, _> = view.reader().scan(&[], None).map(|r| r.map(drop)).collect();
        rows.map(|rows| rows.len()).map_err(|error| refusal(Reason::Internal, error.to_string()))
    }

    #[tokio::test]
    async fn a_read_that_is_given_up_ends_and_only_then_gives_its_permit_back() {
        let (reads, rows) = (Reads::new(1, 1), Arc::new(Endless::default()));
        let view = || View::new(Arc::clone(&rows) as _);
        for hash in [false, true] {
            let before = rows.0.load(Relaxed);
            let begun = async {
                while rows.0.load(Relaxed) == before {
                    tokio::task::yield_now().await;
                }
            };
            let read = async {
                if hash {
                    reads.run_hash(Tenant::UNLIMITED, view(), count).await
                } else {
                    reads.run(Tenant::UNLIMITED, view(), count).await
                }
            };
            tokio::select! {
                biased;
                read = read => panic!("it has no end: {read:?}"),
                () = begun => {}
            }
            let permits = if hash { &reads.hashes } else { &reads.reads };
            let ended = timeout(LIMIT, permits.acquire(Tenant::UNLIMITED)).await.expect("it ends");
            let read = rows.0.load(Relaxed);
            tokio::task::yield_now().await;
            assert_eq!(rows.0.load(Relaxed), read, "nothing reads while the permit is free");
            drop(ended);
        }
    }

    #[tokio::test]
    async fn a_read_that_is_given_up_before_its_turn_never_begins() {
        let (reads, rows) = (Reads::new(1, 1), Arc::new(Endless::default()));
        let view = || View::new(Arc::clone(&rows) as _);
        let busy = reads.reads.acquire(Tenant::UNLIMITED).await;
        {
            let mut waiting = pin!(reads.run(Tenant::UNLIMITED, view(), count));
            assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        drop(busy);
        let next = timeout(LIMIT, reads.run(Tenant::UNLIMITED, view(), |_| Ok(7)))
            .await
            .expect("it has its turn");
        assert_eq!(next.expect("it reads nothing"), 7);
        assert_eq!(rows.0.load(Relaxed), 0);
    }
}
