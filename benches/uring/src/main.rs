//! Writes a log as a node does, with system calls and with io_uring, and prints the time of a batch.
//!
//! One thread appends to a segment that was written before, and syncs each batch before the next.
//! The methods take turns, so that a change of the disk's speed affects them equally.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::FileExt as _},
    time::{Duration, Instant},
};

use io_uring::{IoUring, opcode, squeue, types};

const SEGMENT: &str = "uring-segment";
const SEGMENT_BYTES: usize = 64 << 20;
const BATCH_BYTES: [usize; 4] = [512, 4 << 10, 64 << 10, 1 << 20];
const ROUNDS: usize = 20;
const TURN: Duration = Duration::from_millis(100);

#[expect(clippy::disallowed_methods, reason = "it measures time")]
fn main() -> io::Result<()> {
    let file = File::create_new(SEGMENT)?;
    fs::remove_file(SEGMENT)?;
    // Small writes, so that the page cache does not hold the segment in large units.
    for offset in (0..SEGMENT_BYTES).step_by(4 << 10) {
        file.write_all_at(&[0; 4 << 10], offset as u64)?;
    }
    file.sync_all()?;
    let mut ring = IoUring::new(2)?;
    println!(
        "| batch, bytes | system calls: median, p99, CPU | io_uring: median, p99, CPU | ratio of medians |"
    );
    println!("|--:|--:|--:|--:|");
    for bytes in BATCH_BYTES {
        let (batch, mut offset) = (vec![b'x'; bytes], 0);
        let mut results: [(Vec<Duration>, Duration); 2] = Default::default();
        for turn in 0..2 * ROUNDS {
            let (times, cpu) = &mut results[turn % 2];
            let (began, cpu_before) = (Instant::now(), cpu_time()?);
            while began.elapsed() < TURN {
                let start = Instant::now();
                if turn % 2 == 0 {
                    file.write_all_at(&batch, offset as u64)?;
                    file.sync_data()?;
                } else {
                    write_linked(&mut ring, &file, &batch, offset as u64)?;
                }
                times.push(start.elapsed());
                offset = (offset + bytes) % SEGMENT_BYTES;
            }
            *cpu += cpu_time()?.saturating_sub(cpu_before);
        }
        let [plain, linked] = results.map(|(mut times, cpu)| {
            times.sort_unstable();
            let count = times.len();
            [times[count / 2], times[count * 99 / 100], cpu.div_f64(count as f64)]
        });
        let text = |times: [Duration; 3]| times.map(|time| time.as_micros().to_string()).join(", ");
        let ratio = linked[0].div_duration_f64(plain[0]);
        println!("| {bytes} | {} µs | {} µs | {ratio:.2} |", text(plain), text(linked));
    }
    Ok(())
}

/// A write and an fdatasync that depends on it, with one system call.
fn write_linked(ring: &mut IoUring, file: &File, batch: &[u8], offset: u64) -> io::Result<()> {
    let fd = types::Fd(file.as_raw_fd());
    let length = u32::try_from(batch.len()).map_err(io::Error::other)?;
    let write = opcode::Write::new(fd, batch.as_ptr(), length).offset(offset).build();
    let sync = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build();
    let entries = [write.flags(squeue::Flags::IO_LINK), sync];
    // SAFETY: the file and the batch outlive both operations, because this function waits for them.
    unsafe { ring.submission().push_multiple(&entries) }.map_err(io::Error::other)?;
    while ring.completion().len() < entries.len() {
        match ring.submit_and_wait(entries.len()) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
    // A short write breaks the link, so the sync fails.
    let failure = ring.completion().map(|done| done.result()).min().filter(|result| *result < 0);
    failure.map_or(Ok(()), |result| Err(io::Error::from_raw_os_error(-result)))
}

/// The processor time of all threads, including the kernel's workers for the ring.
fn cpu_time() -> io::Result<Duration> {
    let mut nanos = 0;
    for task in fs::read_dir("/proc/self/task")? {
        let text = fs::read_to_string(task?.path().join("schedstat")).unwrap_or_default();
        nanos += text.split(' ').next().and_then(|first| first.parse().ok()).unwrap_or(0);
    }
    Ok(Duration::from_nanos(nanos))
}
