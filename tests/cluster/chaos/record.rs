//! The history of a run, which many tasks write, and which is saved if the run fails.

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_sim::history::{Call, History, Line, Outcome, Recorder};
use tokio::time::Instant;

/// A growing history.
pub(crate) struct Record {
    name: String,
    seed: u64,
    start: Instant,
    recorder: Mutex<Recorder>,
    /// For each node, by id: increases with each start and end of its process.
    lives: Mutex<BTreeMap<u64, u64>>,
}

impl Record {
    pub(crate) fn new(name: &str, seed: u64) -> Self {
        let source = format!("tests/cluster/chaos {name}, seed {seed}");
        let recorder = Mutex::new(Recorder::new(source));
        let (name, lives) = (name.to_owned(), Mutex::default());
        Self { name, seed, start: Instant::now(), recorder, lives }
    }

    /// Records the start of a call; returns its number.
    pub(crate) fn call(&self, client: u64, node: Option<u64>, call: Call) -> u64 {
        self.with(|recorder, time| recorder.call(time, client, node, call))
    }

    /// Records the outcome of a call.
    pub(crate) fn returned(&self, id: u64, outcome: Outcome) {
        self.with(|recorder, time| recorder.returned(time, id, outcome));
    }

    /// Adds a line with its time.
    pub(crate) fn line(&self, line: impl FnOnce(u64) -> Line) {
        self.with(|recorder, time| recorder.line(line(time)));
    }

    /// Adds a note about the cluster, for users.
    pub(crate) fn note(&self, node: Option<u64>, text: impl Into<String>) {
        let text = text.into();
        self.line(|time| Line::Note { time, node, text });
    }

    /// Records that a node is about to be killed, or was.
    pub(crate) fn life_changes(&self, node: u64) {
        *self.lives().entry(node).or_default() += 1;
    }

    /// The current run of a node's process. After a restart its state may be older, until it has
    /// read its log.
    pub(crate) fn life(&self, node: u64) -> u64 {
        self.lives().get(&node).copied().unwrap_or_default()
    }

    fn lives(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.lives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The history so far.
    pub(crate) fn history(&self) -> History {
        self.with(|recorder, _| recorder.history().clone())
    }

    /// Writes the history so far to a file.
    fn keep(&self) -> io::Result<PathBuf> {
        let file =
            format!("quorate-chaos-{}-{}-{}.jsonl", self.name, self.seed, std::process::id());
        let path = env::temp_dir().join(file);
        let out = io::BufWriter::new(fs::File::create(&path)?);
        self.history().write(out)?;
        Ok(path)
    }

    fn path(&self) -> PathBuf {
        let Self { name, seed, .. } = self;
        env::temp_dir().join(format!("quorate-chaos-{name}-{seed}-{}.jsonl", std::process::id()))
    }

    /// The time is read under the lock, so that lines are in the order of their times.
    fn with<T>(&self, write: impl FnOnce(&mut Recorder, u64) -> T) -> T {
        let mut recorder = self.recorder.lock().unwrap_or_else(PoisonError::into_inner);
        let time = u64::try_from(self.start.elapsed().as_nanos()).expect("a run is short");
        write(&mut recorder, time)
    }
}

/// Saves the history if the run fails for any reason.
pub(crate) struct KeptOnFailure(pub(crate) Arc<Record>);

impl Drop for KeptOnFailure {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let Record { name, seed, .. } = &*self.0;
        match self.0.keep() {
            Ok(path) => {
                let path = path.display();
                eprintln!(
                    "{name}, seed {seed}: judge its history again with\n  quorate check {path}"
                );
            }
            Err(error) => eprintln!("{name}, seed {seed}: its history is lost: {error}"),
        }
    }
}

#[test]
fn a_run_that_fails_leaves_its_history() {
    let record = Arc::new(Record::new("proof", 0));
    let id = record.call(1, None, Call::Delete { key: "k".to_owned() });
    record.returned(id, Outcome::Unknown { reason: "the test stops here".to_owned() });
    let path = record.path();
    let kept = KeptOnFailure(Arc::clone(&record));
    let failed = std::panic::catch_unwind(move || {
        let _kept = kept;
        panic!("as a run that fails would");
    });
    assert!(failed.is_err());
    let file = fs::File::open(&path).expect("it was kept");
    let history = History::read(io::BufReader::new(file)).expect("it can be read");
    assert_eq!(history, record.history());
    fs::remove_file(&path).expect("it was kept");
}
