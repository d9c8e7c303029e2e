//! Job control in an interactive bash.

use std::cell::Cell;

use super::{LOOP, PORTABLE, Trial, Wrapper, search, state};
use crate::PROGRAM;

#[derive(Clone, Copy, Debug)]
enum Session {
    Read,
    ReadBesidePipe,
    PagerReads,
    ReadInBackground,
    Interrupt,
    Quit,
    Suspend,
    SuspendTooLong,
    HangUp,
    Nohup,
    /// With these variables.
    NohupWithReload(&'static str),
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_terminal_controls_the_command_as_it_does_without_quorate() {
    use Session::*;
    let sessions = [
        SuspendTooLong,
        Read,
        ReadBesidePipe,
        PagerReads,
        ReadInBackground,
        Interrupt,
        Quit,
        Suspend,
        HangUp,
        Nohup,
        NohupWithReload(""),
        NohupWithReload(PORTABLE),
    ];
    search(sessions, async |mut trial, session| {
        let is_short = matches!(session, SuspendTooLong) && trial.wrapper != Wrapper::Register;
        trial.write(
            "q",
            &format!("exec {} \"$@\"", trial.quorate(if is_short { "5s" } else { "60s" })),
        );
        trial.write("ask", "echo $$ >pid; read word </dev/tty; echo $word >got");
        trial.write("loop", &format!("echo $$ >pid; {LOOP}; exit 7"));
        trial.write("rc", "set -b; unset HISTFILE; PROMPT_COMMAND='echo $? >>codes'");
        trial.start(true, "bash --noediting --rcfile rc -i");
        let shell = Shell { trial: &trial, prompts: Cell::new(0) };
        shell.prompt().await;
        match session {
            Read => shell.answers("sh q sh ask\n").await,
            ReadBesidePipe => shell.answers("echo | sh q sh ask\n").await,
            PagerReads => {
                shell.answers("sh q sh -c 'echo; . ./loop' | (read _; sh ask; rm run)\n").await
            }
            ReadInBackground => {
                trial.press("sh q sh ask &\n");
                shell.prompt().await;
                let pid = trial.pid_in("pid").await;
                trial.press("until jobs -s | grep -q .; do sleep 0.1; done\n");
                shell.prompt().await;
                assert_eq!(state(pid), Some('T'), "{}", trial.what);
                shell.answers("fg\n").await;
            }
            Interrupt | Quit => {
                let (line, key, code) = match session {
                    Interrupt => ("bash -c 'sh q sh loop; exit 9'\n", "\x03", "130"),
                    _ => ("sh q sh loop\n", "\x1c", "131"),
                };
                trial.press(line);
                trial.pid_in("pid").await;
                trial.press(key);
                assert_eq!(shell.prompt().await, code, "{}", trial.what);
            }
            Suspend | SuspendTooLong => {
                trial.press("sh q sh ask\n");
                let pid = trial.pid_in("pid").await;
                trial.press("\x1a");
                assert_eq!(shell.prompt().await, "148", "{}", trial.what);
                trial.until("the stop", || state(pid) == Some('T')).await;
                if is_short {
                    trial.until("the end", || state(pid).is_none()).await;
                    trial.press("fg\n");
                    assert_eq!(shell.prompt().await, "74", "{}", trial.what);
                    return;
                }
                assert!(trial.is_held().await, "{}", trial.what);
                shell.answers("fg\n").await;
            }
            HangUp => {
                trial.press("sh q sh loop\n");
                let pid = trial.pid_in("pid").await;
                trial.keys = None;
                trial.is_released().await;
                assert_eq!(state(pid), None, "{}", trial.what);
            }
            Nohup => {
                trial.write("loop", &format!("echo $$ >pid; {LOOP}; echo survived >got"));
                trial.press("nohup sh q sh loop &\n");
                trial.pid_in("pid").await;
                trial.keys = None;
                trial.status().await;
                assert!(trial.is_held().await, "{}", trial.what);
                trial.finish();
                trial.shows("got", "survived").await;
                trial.is_released().await;
            }
            NohupWithReload(variables) => {
                let Trial { endpoint, name, .. } = &trial;
                let config = format!("env {variables} '{PROGRAM}' --endpoints {endpoint} config");
                trial.write("loop", &format!("echo $$ >pid; {LOOP}; echo survived >got"));
                trial.press(&format!("{config} publish {name} rc --format text\n"));
                shell.prompt().await;
                trial.press(&format!("nohup {config} watch {name} --write file -- sh loop &\n"));
                let pid = trial.pid_in("pid").await;
                trial.keys = None;
                trial.status().await;
                assert!(state(pid).is_some(), "{}", trial.what);
                trial.finish();
                trial.shows("got", "survived").await;
            }
        }
        assert!(!trial.is_held().await, "{}", trial.what);
    })
    .await;
}

struct Shell<'a> {
    trial: &'a Trial,
    prompts: Cell<usize>,
}

impl Shell<'_> {
    /// Waits for the next prompt, and returns the exit code before it.
    async fn prompt(&self) -> String {
        let index = self.prompts.replace(self.prompts.get() + 1);
        let code = || self.trial.read("codes").lines().nth(index).map(str::to_owned);
        self.trial.until("a prompt", || code().is_some()).await;
        code().expect("it was just found")
    }

    /// Enters a line whose job reads a word from the terminal and succeeds.
    async fn answers(&self, line: &str) {
        self.trial.press(line);
        self.trial.pid_in("pid").await;
        self.trial.press("hello\n");
        assert_eq!(self.prompt().await, "0", "{}", self.trial.what);
        assert_eq!(self.trial.read("got"), "hello\n", "{}", self.trial.what);
    }
}
