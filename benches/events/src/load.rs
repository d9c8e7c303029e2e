//! The measurements: closed loops of writers, and a read of the first events.

use std::{fmt, time::Duration};

use quorate_harness::load::{Drive, Times};
use tokio::time::Instant;

use crate::{error::Error, systems::Running};

/// How many events a catch-up read reads.
const READ: u64 = 50_000;

/// One measurement.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Cell {
    /// So many writers append so many events at once, each after the previous answer.
    Append { writers: usize, events: usize },
    /// One reader reads the first events.
    Read,
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append { writers: 1, events: 1 } => f.write_str("single events, 1 writer"),
            Self::Append { writers, events: 1 } => write!(f, "single events, {writers} writers"),
            Self::Append { writers, events } => {
                write!(f, "batches of {events}, {writers} writers")
            }
            Self::Read => write!(f, "catch-up read of {READ}"),
        }
    }
}

/// All measurements, in their order.
pub(crate) fn cells() -> [Cell; 5] {
    let append = |writers, events| Cell::Append { writers, events };
    // The read needs the events that were appended before.
    [append(1, 1), append(16, 1), append(64, 1), append(16, 100), Cell::Read]
}

/// Events a second.
pub(crate) async fn measure(
    running: &Running,
    cell: Cell,
    seconds: Duration,
) -> Result<f64, Error> {
    let Cell::Append { writers, events } = cell else {
        running.read(READ).await?;
        let (began, mut read) = (Instant::now(), 0);
        while began.elapsed() < seconds {
            read += running.read(READ).await?;
        }
        return Ok(read as f64 / began.elapsed().as_secs_f64());
    };
    let running = running.clone();
    let append = move |writer, sequence| {
        let running = running.clone();
        async move { running.append(writer, sequence, events).await }
    };
    let times = Times { warm_up: Duration::from_secs(1), measured: seconds };
    let appends = Drive::with_warm_up(times).repeat(writers, append).await?;
    Ok(appends.rate_without_failures()? * events as f64)
}
