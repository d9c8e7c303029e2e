//! Shared quorum reads for streams that are about to report that they have caught up.
//!
//! A node that is cut off may have thousands of such streams. They share the response to one read
//! that started after they arrived, so they never displace other calls. The read is a separate
//! task, so that a stream with a stalled reader does not delay other streams.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use quorate_types::LogIndex;

/// The state of the shared reads.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    questions: Mutex<Questions>,
    /// The newest read that was answered, and its index.
    answered: watch::Sender<(u64, LogIndex)>,
}

#[derive(Debug, Default)]
struct Questions {
    /// The number of reads that were started.
    asked: u64,
    /// The read that the newest stream waits for.
    wanted: u64,
    /// Whether a task is running that sends the reads.
    running: bool,
}

impl Confirmations {
    fn questions(&self) -> MutexGuard<'_, Questions> {
        self.questions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of the next read; `None` if no stream waits for a response any more.
    pub(crate) fn next(&self) -> Option<u64> {
        let mut questions = self.questions();
        let answered = self.answered.borrow().0;
        if answered >= questions.wanted || self.answered.receiver_count() == 0 {
            questions.running = false;
            return None;
        }
        questions.asked += 1;
        Some(questions.asked)
    }

    /// Requests a read that starts from now on. Returns the channel for its response, its number,
    /// and whether the caller must start the task that sends the reads.
    pub(crate) fn want(&self) -> (watch::Receiver<(u64, LogIndex)>, u64, bool) {
        let mut questions = self.questions();
        let answered = self.answered.subscribe();
        questions.wanted = questions.asked + 1;
        let starts = !core::mem::replace(&mut questions.running, true);
        (answered, questions.wanted, starts)
    }

    /// Passes the read index to the streams that wait for it.
    pub(crate) fn answer(&self, question: u64, index: LogIndex) {
        let (before, _) = self.answered.send_replace((question, index));
        assert!(before < question, "reads are answered in order");
    }
}
