//! However CMD ends, none of its processes runs once the lock or registration is gone.

use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM};
use quorate::pb::lock::v1::BreakRequest;

use super::{LOOP, PORTABLE, Trial, Wrapper, search, send, state};

/// A child, an orphan, and a process in another group. Each takes long to shut down.
const WORKERS: [&str; 3] = ["child", "orphan", "grouped"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Exit,
    /// A signal for `quorate`.
    Signal(Signal),
    CommandKilled,
    WatchdogKilled,
    LockBroken,
}

/// Starts a script with the workers and a daemon; returns when all of them run.
async fn start(trial: &mut Trial, (has_terminal, is_portable): (bool, bool), ttl: &str) {
    trial.write("worker", &format!("trap '' HUP; trap 'echo >>$1-term' TERM; echo $$ >$1; {LOOP}"));
    // The portable code finds a process in another group only while that has its parent. So the
    // parent must outlive the hang-up that the terminal sends when its session's leader is killed.
    let (variables, grouped) = match is_portable {
        true => (PORTABLE, "bash -c 'trap \"\" HUP; set -m; sh worker grouped & wait' 2>&- &"),
        false => ("", "bash -c 'set -m; sh worker grouped &' 2>&-"),
    };
    let script = format!(
        "sh worker child & (sh worker orphan &); {grouped}
        setsid sh -c 'echo $$ >daemon; while [ -e worker ]; do sleep 0.5; done' &
        echo $PPID >watchdog; echo $$ >command
        while [ ! -e exit ] && [ -e run ]; do sleep 0.1; done; exit 3"
    );
    trial.write("cmd", &script);
    trial.start(has_terminal, &format!("{variables} {} sh cmd 2>>log", trial.quorate(ttl)));
    for file in WORKERS.into_iter().chain(["daemon", "command"]) {
        trial.pid_in(file).await;
    }
    let (orphan, watchdog) = (trial.pid_in("orphan").await, trial.pid_in("watchdog").await);
    let status = std::fs::read_to_string(format!("/proc/{orphan}/status")).expect("it runs");
    assert_eq!(status.contains(&format!("PPid:\t{watchdog}\n")), !is_portable, "who adopts it");
}

/// How many workers run. The daemon must run in any case.
async fn running(trial: &Trial) -> usize {
    assert!(state(trial.pid_in("daemon").await).is_some(), "{}", trial.what);
    let mut count = 0;
    for worker in WORKERS {
        count += usize::from(state(trial.pid_in(worker).await).is_some());
    }
    count
}

/// Each case with and without a terminal, with Linux's code and with the portable one.
fn in_each_setting<C: Copy>(cases: &[C]) -> impl Iterator<Item = (C, (bool, bool))> {
    let settings = [(false, false), (true, false), (false, true), (true, true)];
    cases.iter().flat_map(move |case| settings.map(|setting| (*case, setting)))
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_release_waits_for_all_processes_however_long_they_shut_down() {
    let cases = [
        (Ending::Exit, 3),
        (Ending::Signal(SIGTERM), 143),
        (Ending::Signal(SIGINT), 130),
        (Ending::Signal(SIGHUP), 129),
        (Ending::Signal(SIGQUIT), 131),
        (Ending::CommandKilled, 137),
    ];
    search(
        in_each_setting(&cases),
        async |mut trial, ((ending, code), (has_terminal, is_portable))| {
            if is_portable && trial.wrapper != Wrapper::Lock {
                return;
            }
            start(&mut trial, (has_terminal, is_portable), "60s").await;
            match ending {
                Ending::Signal(signal) => send(trial.pid(), signal),
                Ending::CommandKilled => send(trial.pid_in("command").await, SIGKILL),
                _ => trial.write("exit", ""),
            }
            trial.shows("log", "waiting for the processes that it started").await;
            let terms = if ending == Ending::Exit { "" } else { "\n" };
            for worker in WORKERS {
                trial.shows(&format!("{worker}-term"), terms).await;
            }
            assert!(trial.is_held().await && running(&trial).await == 3, "{}", trial.what);
            trial.finish();
            assert_eq!((trial.code().await, running(&trial).await), (code, 0), "{}", trial.what);
            assert!(!trial.is_held().await, "{}", trial.what);
            for worker in WORKERS {
                assert_eq!(
                    trial.read(&format!("{worker}-term")),
                    terms,
                    "{}: {worker}",
                    trial.what
                );
            }
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn all_processes_are_killed_if_the_lock_cannot_be_kept() {
    let cases = [
        (Ending::Signal(SIGKILL), 137),
        (Ending::Signal(SIGSTOP), 74),
        (Ending::LockBroken, 74),
        (Ending::WatchdogKilled, 1),
    ];
    search(
        in_each_setting(&cases),
        async |mut trial, ((ending, code), (has_terminal, is_portable))| {
            if trial.wrapper == Wrapper::Register && code == 74 {
                return;
            }
            if is_portable && trial.wrapper != Wrapper::Lock {
                return;
            }
            start(&mut trial, (has_terminal, is_portable), "8s").await;
            match ending {
                Ending::Signal(signal) => send(trial.pid(), signal),
                Ending::WatchdogKilled => send(trial.pid_in("watchdog").await, SIGKILL),
                _ => {
                    let (name, reason) = (trial.lock(), "a test".to_owned());
                    let request = BreakRequest { name, reason, ..Default::default() };
                    trial.client.locks().break_lock(request).await.expect("it is held");
                }
            }
            if let Ending::Signal(signal) = ending {
                // The processes end without any help from `quorate`.
                for worker in WORKERS {
                    let pid = trial.pid_in(worker).await;
                    trial.until(worker, || state(pid).is_none()).await;
                }
                if signal == SIGSTOP {
                    send(trial.pid(), SIGCONT);
                }
            }
            assert_eq!((trial.code().await, running(&trial).await), (code, 0), "{}", trial.what);
        },
    )
    .await;
}
