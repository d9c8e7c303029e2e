//! A writer, a slower subscriber, and the server's buffer between them.

use futures_util::{FutureExt as _, StreamExt as _};
use serde::Deserialize;

use super::{
    parameters::within,
    service::{IN_MEMORY, QUORATE, STREAM, Service, append, text, view},
};
use crate::recorder::{Finding, Recorder};
use quorate_dataflow::{Sender, channel};
use quorate_state_machine::Machine;
use quorate_timeline::Event;

const WRITER: u64 = 2;
const SUBSCRIBER: u64 = 3;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subscriber {
    #[serde(deserialize_with = "within::<_, 1, 500>")]
    events: u64,
    #[serde(deserialize_with = "within::<_, 1, 16>")]
    event_kib: u64,
    #[serde(deserialize_with = "within::<_, 1, 200>")]
    write_every_ms: u64,
    #[serde(deserialize_with = "within::<_, 1, 200>")]
    read_every_ms: u64,
    /// The capacity of the buffer; 0 is no limit.
    #[serde(deserialize_with = "within::<_, 0, 10_000>")]
    buffer_kib: u64,
    /// Whether events that do not fit are dropped. Otherwise they are read from the store later.
    drop_if_full: bool,
    /// The check: how much memory the subscriber may cost.
    #[serde(deserialize_with = "within::<_, 1, 10_000>")]
    memory_kib_max: u64,
}

impl Subscriber {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let mut service = Service::new();
        let capacity =
            if self.buffer_kib == 0 { usize::MAX } else { self.buffer_kib as usize * 1024 };
        let (mut sender, mut buffer) = channel(capacity);
        let mut appends = Vec::new();
        let mut received = Vec::new();
        let mut sent = 0;
        let mut peak = 0;
        let mut excess = None;
        scene.step(format!(
            "The writer appends {} KiB every {} ms. The subscriber reads one event every {} ms.",
            self.event_kib, self.write_every_ms, self.read_every_ms
        ));
        loop {
            let now = scene.now;
            let next = appends.len() as u64 + 1;
            let writes = next <= self.events && now.is_multiple_of(self.write_every_ms);
            let reads = now.is_multiple_of(self.read_every_ms);
            if writes {
                service.call(now, append("order", self.event_kib * 1024, String::new()));
                appends.push(scene.done("the writer", &format!("append event {next}"), "done"));
                scene.flow(WRITER, QUORATE, "request");
                if next == self.events {
                    let read = received.len();
                    scene.step(format!(
                        "The writer is done. The subscriber has {read} of {next} events."
                    ));
                }
            }
            if reads && let Some(Some((version, _))) = buffer.next().now_or_never() {
                received.push(version);
                scene.flow(QUORATE, SUBSCRIBER, "request_answer");
            }
            if reads || writes {
                sent = self.fill(&mut scene, &service.machine, &mut sender, sent);
                let kib = buffer.buffered_bytes() as u64 / 1024;
                peak = peak.max(kib);
                if kib > self.memory_kib_max && excess.is_none() {
                    excess = Some(appends[sent as usize - 1]);
                    scene.step(format!(
                        "The buffer holds {kib} KiB, more than a subscriber may cost."
                    ));
                }
                scene.card(QUORATE, "Quorate", "cluster", &[("buffer", &format!("{kib} KiB"))]);
                scene.card(WRITER, "writer", "client", &[("appended", &appends.len())]);
                scene.card(SUBSCRIBER, "subscriber", "client", &[("received", &received.len())]);
                scene.chart("Memory", "KiB", &[("buffer", kib), ("allowed", self.memory_kib_max)]);
                scene.chart(
                    "Lag",
                    "events",
                    &[("behind", (appends.len() - received.len()) as u64)],
                );
            }
            if sent == self.events && buffer.buffered_bytes() == 0 {
                break;
            }
            scene.now += 1;
        }
        scene.step(format!("The buffer is empty. The subscriber has {} events.", received.len()));
        scene.conclude(
            "complete-in-bounded-memory",
            self.evaluate(&appends, &received, excess, peak),
        )
    }

    /// Checks the memory, and then the received versions. `excess` is the append that first took the
    /// buffer over its limit, and `peak` the buffer's largest size in KiB.
    fn evaluate(
        &self,
        appends: &[u64],
        received: &[u64],
        excess: Option<u64>,
        peak: u64,
    ) -> Finding {
        let missing = (0..appends.len()).find(|&at| received.get(at) != Some(&(at as u64 + 1)));
        if let Some(op) = excess {
            let limit = self.memory_kib_max;
            Finding::Broken(
                vec![op],
                format!("took the buffer over {limit} KiB; it reached {peak} KiB"),
            )
        } else if let Some(at) = missing {
            Finding::Broken(vec![appends[at]], "never reached the subscriber".into())
        } else {
            Finding::Held(format!(
                "all events arrived in order, through at most {peak} KiB of buffer"
            ))
        }
    }

    /// Offers the events after version `sent` to the buffer. Returns the last one that is dealt with.
    fn fill(
        &self,
        scene: &mut Recorder,
        machine: &Machine,
        buffer: &mut Sender<(u64, String)>,
        mut sent: u64,
    ) -> u64 {
        while let Some(event) =
            view(machine).events(STREAM, sent + 1, 1, 1 << 20).expect(IN_MEMORY).pop()
        {
            let item = (event.version, text(event.data()));
            if buffer.send(item).now_or_never().is_none() {
                if !self.drop_if_full {
                    scene.first(
                        "full",
                        "The buffer is full. The server only remembers the position.",
                    );
                    break;
                }
                scene.first("full", "The buffer is full. The server drops events.");
            }
            sent = event.version;
        }
        sent
    }
}
