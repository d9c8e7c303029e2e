//! One simulation, in a child process of the page's server.
//!
//! The child reads its job as one line of JSON, and writes the body of the response. It limits its own
//! memory, and exits as soon as its standard input closes.

use std::io::{self, Write as _};

use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::time::Instant;

/// The argument with which the program of [`Site::simulator`](crate::Site::simulator) runs [`main`].
pub const COMMAND: &str = "web-job";

/// Includes 1 GiB that the allocator reserves at the start.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

/// Runs the job on standard input, and returns the exit code.
#[must_use]
pub fn main() -> u8 {
    for (resource, most) in [(Resource::Data, MEMORY_BYTES_MAX), (Resource::Core, 0)] {
        // The call fails if the limit is already lower.
        let _ = setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    }
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    std::thread::spawn(|| {
        let _closed = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let start = Instant::now();
    let (code, text) = quorate_experiments::job::answer(&line, || start.elapsed());
    let mut out = io::stdout();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_or(1, |()| code)
}
