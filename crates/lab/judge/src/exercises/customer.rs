//! The client of the exercises whose program serves requests: a line on standard input, and an answer on standard output.
//!
//! Both lines begin with the request's number. Other output is no answer.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::{
    call::{Actor, CallId, Outcome},
    copies::Copies,
    history::{Line, Pipe},
    run::{Run, Stop, Violation},
};
use quorate_types::lock;

/// How long a request may stay without its answer, through all faults.
pub(super) const PROGRESS_LIMIT: Duration = Duration::from_secs(25);

/// The pause between two requests.
pub(super) const PACE: Duration = Duration::from_millis(30);

/// A request to one copy.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) call: CallId,
    pub(super) copy: u64,
    pub(super) number: u64,
    pub(super) sent: Line,
    /// The words after the number.
    pub(super) answer: Option<Line>,
}

impl Request {
    pub(super) fn is_answered(&self, word: &str) -> bool {
        self.answer.as_ref().is_some_and(|answer| answer.text == word)
    }

    /// Its lines in a story.
    pub(super) fn lines(&self) -> Vec<Line> {
        let Self { copy, number, sent, answer, .. } = self;
        let sent = Line {
            time: sent.time,
            text: format!("copy {copy} gets the request \"{number} {}\"", sent.text),
        };
        let answer = answer.iter().map(|answer| Line {
            time: answer.time,
            text: format!("copy {copy} answers \"{number} {}\"", answer.text),
        });
        [sent].into_iter().chain(answer).collect()
    }

    /// A violation that this request shows.
    pub(super) fn violation(&self, text: String) -> Violation {
        let output_of = if self.answer.is_none() { Some(Actor::Copy(self.copy)) } else { None };
        Violation { text, lines: self.lines(), output_of, ..Violation::default() }
    }
}

#[derive(Default)]
struct State {
    requests: Vec<Request>,
    /// The number of lines of output that were searched for answers.
    lines_read: usize,
}

pub(super) struct Customer {
    run: Arc<Run>,
    copies: Arc<Copies>,
    state: Mutex<State>,
}

impl Customer {
    pub(super) fn new(run: &Arc<Run>, copies: &Arc<Copies>) -> Self {
        Self { run: Arc::clone(run), copies: Arc::clone(copies), state: Mutex::default() }
    }

    /// Sends a request, and returns its index.
    pub(super) fn ask(&self, copy: u64, number: u64, text: &str) -> usize {
        let mut state = lock(&self.state);
        let mut history = self.run.history();
        let call = history.begin(self.run.now(), Actor::Client(1), "");
        history.calls[call].text = format!("asks copy {copy}: {number} {text}");
        state.requests.push(Request {
            call,
            copy,
            number,
            sent: self.run.line(text.to_owned()),
            answer: None,
        });
        self.copies.get(copy).send(&format!("{number} {text}"));
        state.requests.len() - 1
    }

    /// Sends the first request of a copy, and waits for the answer.
    pub(super) async fn ask_first(
        &self,
        copy: u64,
        number: u64,
        text: &str,
    ) -> Result<Request, Stop> {
        let limit = self.copies.start_limit;
        self.run.until(limit, || self.copies.get(copy).is_running()).await;
        let request = self.await_answer(self.ask(copy, number, text), limit).await;
        if request.answer.is_some() {
            return Ok(request);
        }
        let why = format!(
            "copy {copy} did not answer the line \"{number} {text}\" within {limit:?} (--start-timeout)"
        );
        Err(Stop::because_of(Actor::Copy(copy), why))
    }

    /// The request, once it is answered or `limit` has passed.
    pub(super) async fn await_answer(&self, index: usize, limit: Duration) -> Request {
        self.run.until(limit, || self.request(index).answer.is_some()).await;
        self.request(index)
    }

    pub(super) fn request(&self, index: usize) -> Request {
        self.read_answers();
        lock(&self.state).requests[index].clone()
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.read_answers();
        lock(&self.state).requests.clone()
    }

    fn read_answers(&self) {
        let mut state = lock(&self.state);
        let mut history = self.run.history();
        let lines = history.output[state.lines_read..].to_vec();
        state.lines_read += lines.len();
        for printed in lines.into_iter().filter(|printed| printed.pipe == Pipe::Output) {
            let Some((number, words)) = printed.line.text.split_once(' ') else { continue };
            let request = state.requests.iter_mut().rfind(|request| {
                request.answer.is_none()
                    && Actor::Copy(request.copy) == printed.actor
                    && number.parse() == Ok(request.number)
            });
            let Some(request) = request else { continue };
            request.answer = Some(Line { time: printed.line.time, text: words.trim().to_owned() });
            history.calls[request.call].text += &format!(": {words}");
            history.answer(printed.line.time, request.call, Outcome::Ok);
        }
    }
}
