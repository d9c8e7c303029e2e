//! What CMD inherits, which signals it gets, and which exit code `quorate` passes on.

use std::os::unix::fs::PermissionsExt as _;

use nix::{
    sys::signal::Signal::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2},
    unistd::Pid,
};

use super::{LOOP, PORTABLE, search, send};

/// The flags of `env` for what the caller of `quorate` has done with its signals.
const INHERITED: [&str; 4] = [
    "",
    "--ignore-signal=HUP,INT,QUIT,TERM,USR1,USR2,ALRM,TSTP,TTIN,TTOU",
    "--block-signal=HUP,INT,QUIT,TERM,USR1,USR2,ALRM,CHLD",
    "--ignore-signal=CHLD",
];

fn environments() -> impl Iterator<Item = (&'static str, bool)> {
    INHERITED.into_iter().flat_map(|flags| [(flags, false), (flags, true)])
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_signal_for_quorate_or_its_group_reaches_the_command_once() {
    let cases = environments().chain([(PORTABLE, true)]);
    search(cases, async |mut trial, (inherited, has_terminal)| {
        let signals = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];
        let traps = signals
            .map(|signal| format!("trap 'echo {signal} >>got' {}\n", signal as i32))
            .concat();
        trial.write("cmd", &format!("{traps}echo $$ >pid; {LOOP}; exit 7"));
        let quorate = trial.quorate("60s");
        trial.start(has_terminal, &format!("{inherited} {quorate} env --default-signal sh cmd"));
        trial.pid_in("pid").await;
        let mut expected = String::new();
        for receiver in [Pid::from_raw(-trial.pid().as_raw()), trial.pid()] {
            for signal in signals {
                send(receiver, signal);
                expected += &format!("{signal}\n");
                trial.until(&expected, || trial.read("got").len() >= expected.len()).await;
                assert_eq!(trial.read("got"), expected, "{}", trial.what);
            }
        }
        assert!(trial.is_held().await, "{}", trial.what);
        trial.finish();
        assert_eq!(trial.code().await, 7, "{}", trial.what);
        assert_eq!(trial.read("got"), expected, "{}", trial.what);
        assert!(!trial.is_held().await, "{}", trial.what);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_command_inherits_the_signals_and_descriptors_that_it_gets_from_flock() {
    search(environments(), async |mut trial, (inherited, has_terminal)| {
        let show = "grep -e SigBlk -e SigIgn /proc/self/status";
        let script =
            [("flock -o lock", "flock"), (&trial.quorate("60s"), "ours")].map(|(command, out)| {
                format!("env {inherited} {command} {show} >{out}; {command} ls /proc/self/fd >>{out} 7<run\n")
            });
        trial.write("script", &script.concat());
        trial.start(has_terminal, "sh script");
        assert_eq!(trial.code().await, 0, "{}", trial.what);
        // The C library uses the signals from 32 on.
        let [ours, flock] = ["ours", "flock"].map(|file| {
            let short = |line: &str| line[line.len().saturating_sub(7)..].to_owned();
            trial.read(file).lines().map(short).collect::<Vec<_>>()
        });
        assert!(ours == flock && ours.len() > 5, "{}: {ours:?}, {flock:?}", trial.what);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_exit_code_is_that_of_a_shell() {
    let cases = [
        ("sh -c 'exit 255'", 255),
        ("sh -c 'kill -INT $$'", 130),
        ("sh -c 'kill -PIPE $$'", 141),
        ("sh -c 'kill -40 $$'", 168),
        ("sh -c 'kill -KILL 0'", 137),
        ("sh -c 'kill -TERM $PPID; exec sleep 60'", 143),
        ("setsid sh -c 'exit 5'", 5),
        ("./no-interpreter 6", 6),
        ("no-such-command", 127),
        ("''", 127),
        ("./run", 126),
        ("/", 126),
    ];
    search(cases, async |mut trial, (command, code)| {
        trial.write("no-interpreter", "exit $1");
        let mode = std::fs::Permissions::from_mode(0o700);
        std::fs::set_permissions(trial.dir.path().join("no-interpreter"), mode)
            .expect("it is ours");
        trial.start(false, &format!("{} {command}", trial.quorate("60s")));
        assert_eq!(trial.status().await.code(), Some(code), "{}", trial.what);
        assert!(!trial.is_held().await, "{}", trial.what);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_children_that_quorate_inherits_are_not_those_of_the_command() {
    search([false, true], async |mut trial, has_terminal| {
        let quorate = trial.quorate("60s");
        trial.write("script", &format!("({LOOP}) & exec {quorate} true"));
        trial.start(has_terminal, "sh script");
        assert_eq!(trial.code().await, 0, "{}", trial.what);
    })
    .await;
}
