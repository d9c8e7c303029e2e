//! The program: the library's `cli::main`, with an allocator for many threads.

use std::{process::ExitCode, thread, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// Small allocations move between threads here, which is slow with the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often free memory is returned to the system.
const PURGE_INTERVAL: Duration = Duration::from_millis(200);

fn main() -> ExitCode {
    // Without this thread the program only keeps more memory.
    let _ = thread::Builder::new().name("purge".into()).spawn(purge);
    quorate::cli::main()
}

/// The allocator returns memory only while it is being called, so an idle process would keep its
/// peak. A busy one keeps what it freed in the last seconds, because it will need it again.
fn purge() {
    let used = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    loop {
        let before = used();
        thread::sleep(PURGE_INTERVAL);
        let is_idle = used().saturating_sub(before) < PURGE_INTERVAL / 10;
        mimalloc::collect(is_idle);
    }
}
