//! The laboratory for browsers: runs the job on standard input, like `quorate web-job`.
//!
//! `.ci/lab` builds it for WebAssembly, and the page's `worker.js` starts it once for each job. It uses no
//! file, socket or thread.

use std::{
    io::{self, Write as _},
    process::ExitCode,
    time::Instant,
};

fn main() -> io::Result<ExitCode> {
    #[expect(clippy::disallowed_methods, reason = "shrinking has a limit of real time")]
    let start = Instant::now();
    let line = io::read_to_string(io::stdin())?;
    let (code, text) = quorate_experiments::job::answer(&line, || start.elapsed());
    io::stdout().write_all(text.as_bytes())?;
    io::stdout().flush()?;
    Ok(code.into())
}
