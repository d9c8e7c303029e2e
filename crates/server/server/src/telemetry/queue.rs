//! A bounded queue of log lines, and the thread that writes them.
//!
//! A thread that logs waits briefly for its line, so a crash loses none. If the output blocks, no thread
//! waits until it has caught up, and lines beyond the queue's size are dropped and counted.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use quorate_types::lock;

/// The most bytes that wait.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long a thread waits for its line.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// The pause after a non-blocking output was full.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The queue. Each write is one line.
#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// How many lines were ever queued, and how many of them have left.
    queued: u64,
    done: u64,
    dropped: u64,
    /// Whether a wait has timed out since the queue was last empty.
    is_behind: bool,
}

impl LogQueue {
    /// Starts the thread, which runs until the process ends.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || shared.run(output))?;
        Ok(queue)
    }

    /// How many lines were dropped, because the queue was full or the output failed.
    pub(crate) fn dropped(&self) -> u64 {
        lock(&self.state).dropped
    }

    /// Waits until all lines are written, at most for `timeout`. Returns whether they are.
    pub(crate) fn drain(&self, timeout: Duration) -> bool {
        let state = lock(&self.state);
        let last = state.queued;
        let waited = self.written.wait_timeout_while(state, timeout, |state| state.done < last);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    fn push(&self, line: &[u8]) {
        let mut state = lock(&self.state);
        if state.bytes > 0 && state.bytes + line.len() > QUEUE_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.lines.push_back(line.to_vec());
        state.bytes += line.len();
        state.queued += 1;
        let own = state.queued;
        self.queued.notify_one();
        let waits = |state: &mut State| state.done < own && !state.is_behind;
        let waited = self.written.wait_timeout_while(state, WAIT_MAX, waits);
        let (mut state, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_behind |= wait.timed_out();
    }

    fn run(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let waited = self.queued.wait_while(lock(&self.state), |state| state.lines.is_empty());
            let next = waited.unwrap_or_else(PoisonError::into_inner).lines.pop_front();
            let Some(line) = next else { continue };
            let is_written = write_line(&mut output, &line);
            let mut state = lock(&self.state);
            state.bytes -= line.len();
            state.done += 1;
            state.dropped += u64::from(!is_written);
            let is_empty = state.lines.is_empty();
            let dropped = state.dropped - reported;
            let reports = is_written && is_empty && dropped > 0;
            // This thread must not wait for its own line.
            state.is_behind = reports || (state.is_behind && !is_empty);
            drop(state);
            self.written.notify_all();
            if reports {
                reported += dropped;
                tracing::error!(dropped, "standard error was blocked: log lines were dropped");
            }
        }
    }
}

/// Returns whether the whole line was written.
fn write_line(output: &mut impl Write, mut line: &[u8]) -> bool {
    while !line.is_empty() {
        match output.write(line) {
            Ok(written @ 1..) => line = &line[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::park_timeout(RETRY_PAUSE);
            }
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_blocked_output_loses_whole_lines_and_counts_them() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        let line = |number: u64| format!("{number:01000}\n");
        (0..3_000).for_each(|number| queue.push(line(number).as_bytes()));
        let kept = 3_000 - queue.dropped();
        assert!((1_000..2_100).contains(&kept), "{kept}");
        assert!(!queue.drain(WAIT_MAX));

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let numbers = lines.by_ref().take(kept as usize).map(|line| line.parse::<u64>().unwrap());
        assert!(Vec::from_iter(numbers).is_sorted_by(|a, b| a < b));
        assert!(queue.drain(Duration::from_secs(60)));
        queue.push(b"again\n");
        assert_eq!(lines.next().unwrap(), "again");
    }
}
