//! The `repairs` file: when this disk needed its last repairs, so that a restart does not hide a
//! failing disk. It only feeds a metric, so a line that cannot be read is ignored.

use std::{fs, path::Path};

use crate::{Error, sealed};
use quorate_types::{Duration, LogTime};

const REPAIRS_FILE: &str = "repairs";
/// How long a repair counts as recent.
const WINDOW: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The most repairs in the file.
const REPAIRS_MAX: usize = 100;

/// The times of the repairs of the last 7 days in a data directory, oldest first.
#[must_use]
pub fn recent_repairs(directory: &Path, now: LogTime) -> Vec<LogTime> {
    let bytes = fs::read(directory.join(REPAIRS_FILE)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let times = text.lines().filter_map(|line| line.parse().ok()).map(LogTime::from_millis);
    times.filter(|time| now.since(*time).max(time.since(now)) < WINDOW).collect()
}

/// Records a repair durably.
///
/// # Errors
/// If the disk fails.
pub fn record_repair(directory: &Path, now: LogTime) -> Result<(), Error> {
    let mut times = recent_repairs(directory, now);
    times.push(now);
    let kept = times[times.len().saturating_sub(REPAIRS_MAX)..].iter();
    let lines = Vec::from_iter(kept.map(|time| time.as_millis().to_string())).join("\n");
    let text = format!("# Repairs of this disk, in milliseconds since 1970.\n{lines}\n");
    sealed::replace(directory, REPAIRS_FILE, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_count_for_a_week_also_in_a_damaged_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, day) = (directory.path(), |day| LogTime::ZERO.after(WINDOW / 7 * day));
        for number in [10, 12, 16] {
            record_repair(path, day(number)).expect("recorded");
        }
        assert_eq!(recent_repairs(path, day(16)).len(), 3);
        assert_eq!(recent_repairs(path, day(18)), [day(12), day(16)]);
        let mut bytes = fs::read(path.join(REPAIRS_FILE)).expect("read");
        let last_digit = bytes.len() - 2;
        bytes[last_digit] = 0xff;
        fs::write(path.join(REPAIRS_FILE), bytes).expect("written");
        assert_eq!(recent_repairs(path, day(18)), [day(12)]);
    }
}
