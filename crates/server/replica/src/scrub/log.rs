//! Verifies the log on disk, so that its damage is repaired before a start or a peer needs the entries.

use tokio::time::sleep;

use crate::Handle;
use quorate_types::{Duration, LogIndex, lock};

/// The maximum read rate, in bytes per second.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;

impl Handle {
    /// Verifies the entries that the log has now, and returns whether they are intact. If not, their
    /// repair has begun.
    pub async fn verify_log(&self) -> bool {
        let mut index = LogIndex::ZERO;
        let last = LogIndex::new(self.status().last_index);
        while index <= last {
            index = index.max(lock(&self.shared.status).first);
            let log = self.shared.log.clone();
            match quorate_runtime::blocking(move || log.verify(index)).await {
                Ok(Ok(Some((next, bytes)))) => {
                    index = next;
                    let pause = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
                    sleep(pause).await;
                }
                // The log has ended, or the blocking task has failed. Neither shows damage.
                Ok(Ok(None)) | Err(_) => break,
                Ok(Err(error)) => {
                    self.shared.log_read_failed(index, &error);
                    return !error.is_damage();
                }
            }
        }
        true
    }
}
