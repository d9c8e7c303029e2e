//! Where the processor time of a cell goes: by process, and with `perf` by kind of work.
//!
//! The totals come from the kernel. `perf` only gives the shares: a sample in the kernel is assigned by
//! its stack, and one in a program by the name of its function, or else of its thread.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use tokio::time::{Instant, sleep, sleep_until};

use crate::{error::Error, process::processor_seconds};
use quorate_harness::load::Times;

/// The processes of a cell.
pub(crate) const ROLES: [&str; 3] = ["client", "leader", "followers"];

/// The kinds of work.
pub(crate) const KINDS: [&str; 9] = [
    "HTTP/2, gRPC",
    "protobuf",
    "sockets",
    "hand-overs",
    "services",
    "consensus",
    "disk",
    "state machine",
    "memory, other",
];

/// Parts of names in a stack of the kernel, with the index of their kind. The first row that matches
/// counts, so a wait for the disk is a hand-over.
const IN_KERNEL: [(&[&str], usize); 3] = [
    (&["schedule", "try_to_wake_up", "futex", "epoll", "eventfd", "sched_yield"], 3),
    (&["ext4", "xfs", "btrfs", "fsync", "blk_", "pwrite", "pread"], 6),
    (&["tcp_", "sock_", "net_rx", "sendto", "recvfrom", "writev"], 2),
];

/// The same for the name of a function of the program.
const IN_PROGRAM: [(&[&str], usize); 7] = [
    (&["prost", "quorate_proto", "rivals::pb"], 1),
    (&["quorate_state_machine", "quorate_store", "xxhash", "applier"], 7),
    (&["quorate_storage", "crc32c", "wal_writer"], 6),
    (&["quorate_raft", "quorate_replica", "quorate_peer"], 5),
    (&["quorate_", "rivals::"], 4),
    (&["h2::", "hyper", "http", "tonic", "axum", "tower", "matchit"], 0),
    (&["tokio", "std::sync", "std::sys::sync", "parking_lot", "mio::", "futures_"], 3),
];

/// The same for threads with one duty. All else that they do counts for it, except protobuf.
const THREADS: [(&str, usize); 3] = [("applier", 7), ("persist", 7), ("wal", 6)];

/// The processor time of each role, in seconds per second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Used {
    pub(crate) total: [f64; 3],
    /// Only with `perf`.
    pub(crate) by_kind: Option<[[f64; KINDS.len()]; 3]>,
}

/// Measures the processes of each role while a cell is measured. With a file, `perf` records into it.
pub(crate) async fn watch(
    roles: [Vec<u32>; 3],
    times: Times,
    file: Option<&Path>,
) -> Result<impl FnOnce() -> Result<Used, Error>, Error> {
    sleep(times.warm_up).await;
    let seconds = times.measured.as_secs_f64();
    let perf = file.map(|file| {
        let mut perf = Command::new("perf");
        perf.args(["record", "-q", "-a", "-g", "-N", "-B", "-e", "cpu-clock", "-F", "999", "-o"]);
        perf.arg(file).args(["sleep", &seconds.to_string()]).stdout(Stdio::null()).spawn()
    });
    let perf = perf.transpose().map_err(|error| format!("--profile needs perf: {error}"))?;
    let read = || {
        let mut used = [0.0; 3];
        for (used, pids) in used.iter_mut().zip(&roles) {
            *used = pids.iter().map(|pid| processor_seconds(*pid)).sum::<Result<f64, Error>>()?;
        }
        Ok::<_, Error>((Instant::now(), used))
    };
    let (began, before) = read()?;
    sleep_until(began + times.measured).await;
    let (ended, after) = read()?;
    let total = [0, 1, 2].map(|role| (after[role] - before[role]) / (ended - began).as_secs_f64());
    // The samples are read after the cell has ended.
    Ok(move || {
        let Some((mut perf, file)) = perf.zip(file) else {
            return Ok(Used { total, by_kind: None });
        };
        if !perf.wait()?.success() {
            return Err("perf record failed: it needs root, or perf_event_paranoid below 1".into());
        }
        let mut script = Command::new("perf");
        let script =
            script.args(["script", "--no-inline", "-F", "comm,pid,ip,sym", "-i"]).arg(file);
        let mut kinds = count(&String::from_utf8_lossy(&script.output()?.stdout), &roles);
        for (kinds, total) in kinds.iter_mut().zip(total) {
            let samples = kinds.iter().sum::<f64>().max(1.0);
            kinds.iter_mut().for_each(|kind| *kind *= total / samples);
        }
        Ok(Used { total, by_kind: Some(kinds) })
    })
}

/// Counts the samples in the output of `perf script`: each is a thread and a process id, then its stack from the
/// innermost function on.
fn count(script: &str, roles: &[Vec<u32>; 3]) -> [[f64; KINDS.len()]; 3] {
    let mut counts = [[0.0; KINDS.len()]; 3];
    for sample in script.split("\n\n") {
        let mut lines = sample.lines().map(str::trim).filter(|line| !line.is_empty());
        let (thread, pid) = lines.next().and_then(|line| line.rsplit_once(' ')).unwrap_or_default();
        let pid = pid.parse().unwrap_or(0);
        let Some(role) = roles.iter().position(|pids| pids.contains(&pid)) else { continue };
        let stack: Vec<&str> = lines.collect();
        let kernel = stack.iter().take_while(|frame| frame.starts_with("ffff")).count();
        let (frames, rules) = match kernel {
            0 => (&stack[..stack.len().min(1)], &IN_PROGRAM[..]),
            _ => (&stack[..kernel], &IN_KERNEL[..]),
        };
        let has = |part: &&str| frames.iter().any(|frame| frame.contains(part));
        let rule = rules.iter().find(|(parts, _)| parts.iter().any(has));
        let duty = THREADS.iter().find(|(name, _)| thread.starts_with(name)).map(|(_, kind)| *kind);
        let kind = match rule.map(|rule| rule.1) {
            Some(kind) if kernel > 0 || kind == 1 => kind,
            kind => duty.or(kind).unwrap_or(KINDS.len() - 1),
        };
        counts[role][kind] += 1.0;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_is_classified_by_its_stack_and_a_program_by_its_function() {
        let script = "a 7\n\tffffffff81 memcpy\n\tffffffff82 tcp_sendmsg\n\t1f h2::x\n\n \
                      b 8\n\t2f prost::encode\n\t3f h2::x\n\nc 9\n\t2f h2::x\n\nwal-1 8\n\t2f memcpy\n";
        let counts = count(script, &[vec![7], vec![8], vec![]]);
        assert_eq!((counts[0][2], counts[1][1], counts[1][6]), (1.0, 1.0, 1.0));
        assert_eq!(counts.as_flattened().iter().sum::<f64>(), 3.0);
    }
}
