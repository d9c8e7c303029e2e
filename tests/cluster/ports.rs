//! Ports for the clusters of `quorate up`. `tests/api` uses this file too.

use std::{
    net::TcpListener,
    sync::atomic::{AtomicU16, Ordering},
};

/// Distinguishes the clusters of this process.
static NEXT: AtomicU16 = AtomicU16::new(0);

/// A base port whose ports are free and outside the range that the system assigns.
pub(crate) fn free_base_port() -> u16 {
    let process = u16::try_from(std::process::id() % 100).expect("below 100");
    for _ in 0..200 {
        let place = (process * 7 + NEXT.fetch_add(1, Ordering::Relaxed)) % 246;
        let base = 10_000 + place * 90;
        if (0..90).all(|offset| TcpListener::bind(("127.0.0.1", base + offset)).is_ok()) {
            return base;
        }
    }
    panic!("no ports are free");
}
