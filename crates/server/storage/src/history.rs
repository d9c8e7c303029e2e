//! The files `repairs` and `starts`: when this disk needed its last repairs, and when its node was started
//! since its last graceful stop. They only feed the list of problems, so a line that cannot be read is ignored.

use std::{fs, path::Path};

use crate::{Error, data_dir, sealed};
use quorate_types::{Duration, LogTime};

const REPAIRS_FILE: &str = "repairs";
const STARTS_FILE: &str = "starts";
/// How long a repair counts as recent.
const REPAIR_WINDOW: Duration = Duration::from_secs(7 * 24 * 3_600);
/// How long a restart counts as recent.
const RESTART_WINDOW: Duration = Duration::from_secs(30 * 60);
/// The most times in a file.
const TIMES_MAX: usize = 100;

/// The times of the repairs of the last 7 days in a data directory, oldest first.
#[must_use]
pub fn recent_repairs(directory: &Path, now: LogTime) -> Vec<LogTime> {
    let times = read(directory, REPAIRS_FILE).into_iter();
    times.filter(|time| is_within(*time, now, REPAIR_WINDOW)).collect()
}

/// The number of restarts in the last 30 minutes. The first start is none, also that after [`forget_starts`].
#[must_use]
pub fn recent_restarts(directory: &Path, now: LogTime) -> usize {
    let restarts = read(directory, STARTS_FILE).into_iter().skip(1);
    restarts.filter(|time| is_within(*time, now, RESTART_WINDOW)).count()
}

/// Records a repair durably.
///
/// # Errors
/// If the disk fails.
pub fn record_repair(directory: &Path, now: LogTime) -> Result<(), Error> {
    append(directory, REPAIRS_FILE, now)
}

/// Records a start durably.
///
/// # Errors
/// If the disk fails.
pub fn record_start(directory: &Path, now: LogTime) -> Result<(), Error> {
    append(directory, STARTS_FILE, now)
}

/// Resets the number of restarts to 0.
///
/// # Errors
/// If the disk fails.
pub fn forget_starts(directory: &Path) -> Result<(), Error> {
    let path = directory.join(STARTS_FILE);
    data_dir::remove(&path).map_err(|error| Error::io("remove", path.display().to_string(), error))
}

/// A time can be in the future, because the clock may have been set back.
fn is_within(time: LogTime, now: LogTime, window: Duration) -> bool {
    now.since(time).max(time.since(now)) < window
}

fn read(directory: &Path, file: &str) -> Vec<LogTime> {
    let bytes = fs::read(directory.join(file)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.lines().filter_map(|line| line.parse().ok()).map(LogTime::from_millis).collect()
}

fn append(directory: &Path, file: &str, now: LogTime) -> Result<(), Error> {
    let mut times = read(directory, file);
    times.push(now);
    let kept = times[times.len().saturating_sub(TIMES_MAX)..].iter();
    let lines = Vec::from_iter(kept.map(|time| time.as_millis().to_string())).join("\n");
    let text = format!("# The last {file} on this disk, in milliseconds since 1970.\n{lines}\n");
    sealed::replace(directory, file, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_count_for_a_week_also_in_a_damaged_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let day = |number| LogTime::ZERO.after(REPAIR_WINDOW / 7 * number);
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

    #[test]
    fn restarts_count_for_half_an_hour_and_the_first_start_is_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let minute = |number: u64| LogTime::from_millis(number * 60_000);
        for number in [1, 2, 20] {
            record_start(directory.path(), minute(number)).expect("recorded");
        }
        let counts = [20, 32, 50].map(|number| recent_restarts(directory.path(), minute(number)));
        assert_eq!(counts, [2, 1, 0]);
        for _ in 0..2 {
            forget_starts(directory.path()).expect("a missing file is no error");
            assert_eq!(recent_restarts(directory.path(), minute(20)), 0);
        }
    }
}
