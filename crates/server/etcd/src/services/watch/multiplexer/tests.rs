//! The multiplexer between a model of the node's watches and a client that checks etcd's guarantees.

use bytes::Bytes;

use super::*;
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_types::Rng;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn change(key: &'static str, mod_revision: i64, kind: EventType, version: i64) -> Event {
    let kv = KeyValue { key: key.into(), mod_revision, version, ..KeyValue::default() };
    Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
}

/// Both ends of a watch.
#[derive(Debug, Default)]
struct Ends {
    request: WatchCreateRequest,
    after: i64,
    /// How many changes the node has read for it, and the revision that it has reported.
    read: usize,
    reported: i64,
    queue: VecDeque<(Vec<Event>, i64)>,
    received: Vec<Event>,
    /// The client would resume after this revision.
    resumes_after: i64,
}

impl Ends {
    /// Its changes before the filters. An empty key selects all keys.
    fn selected(&self, log: &[Event]) -> Vec<Event> {
        let key = &self.request.key;
        let has_key = |event: &&Event| key.is_empty() || event.kv.as_ref().unwrap().key == key;
        log.iter()
            .filter(has_key)
            .filter(|event| revision_of(event) > self.after)
            .cloned()
            .collect()
    }

    fn assert_complete(&self, log: &[Event], through: i64) {
        let mut wanted = self.selected(log);
        // The filters have the numbers of the types that they omit.
        wanted.retain(|event| {
            revision_of(event) <= through && !self.request.filters.contains(&event.r#type)
        });
        assert_eq!(self.received, wanted, "through {through}");
    }

    fn notify(&mut self, log: &[Event], revision: i64) {
        assert!(revision >= self.resumes_after, "a notice moves the client back");
        self.assert_complete(log, revision);
        self.resumes_after = revision;
    }
}

struct World {
    rng: Rng,
    log: Vec<Event>,
    revision: i64,
    multiplexer: Multiplexer<()>,
    watches: BTreeMap<i64, Ends>,
    /// The watch whose last fragment is missing.
    fragmented: Option<i64>,
    /// The revision at the oldest request for progress without a response.
    asked_at: Option<i64>,
    /// How often each notable case occurred.
    seen: BTreeMap<&'static str, usize>,
}

impl World {
    fn one_in(&mut self, cases: u64) -> bool {
        self.rng.below(cases) == 0
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.rng.below(3) as usize]
    }

    fn note(&mut self, case: &'static str) {
        *self.seen.entry(case).or_default() += 1;
    }

    fn write(&mut self) {
        self.revision += 1;
        for _ in 0..=self.rng.below(4) {
            let kind = if self.one_in(2) { EventType::Put } else { EventType::Delete };
            let change = change(self.key(), self.revision, kind, self.log.len() as i64);
            self.log.push(change);
        }
    }

    fn create(&mut self) {
        let request = WatchCreateRequest {
            key: if self.one_in(2) { Bytes::new() } else { self.key().into() },
            start_revision: (self.revision + 3 - self.rng.below(12) as i64).max(0)
                * self.rng.below(2) as i64,
            progress_notify: self.one_in(2),
            filters: vec![self.rng.below(5) as i32],
            watch_id: self.rng.below(2) as i64 * self.rng.below(8) as i64,
            fragment: self.one_in(2),
            ..WatchCreateRequest::default()
        };
        let is_taken = request.watch_id != 0 && self.watches.contains_key(&request.watch_id);
        assert_eq!(self.multiplexer.rejection_reason(&request).is_some(), is_taken);
        if !is_taken {
            let id = self.multiplexer.create(&request, self.revision, ());
            let after = if request.start_revision == 0 {
                self.revision
            } else {
                request.start_revision - 1
            };
            let ends =
                Ends { request, after, reported: after, resumes_after: after, ..Ends::default() };
            assert!(self.watches.insert(id, ends).is_none(), "an id is used twice");
        }
    }

    /// Lets the node read the next piece for a watch, as a cursor does.
    fn produce(&mut self, id: i64) {
        let (size, is_periodic) = (1 + self.rng.below(3) as usize, self.one_in(8));
        let ends = self.watches.get_mut(&id).unwrap();
        let mut piece = ends.selected(&self.log).split_off(ends.read);
        let mut passed = self.revision.max(ends.after);
        if is_periodic {
            (piece, passed) = (Vec::new(), ends.reported);
        } else if let Some(next) = piece.get(size).map(revision_of) {
            let whole = piece.partition_point(|event| revision_of(event) < next);
            piece.truncate(if whole == 0 { size } else { whole });
            passed = next - 1;
        }
        let is_demanded = (ends.reported + 1..=passed).contains(&self.multiplexer.demand());
        if ends.queue.len() < 2 && (!piece.is_empty() || is_demanded || is_periodic) {
            (ends.read, ends.reported) = (ends.read + piece.len(), passed);
            ends.queue.push_back((piece, passed));
        }
    }

    fn consume(&mut self, id: i64) {
        let id = self.multiplexer.split_watch().unwrap_or(id);
        if let Some((events, passed)) = self.watches.get_mut(&id).unwrap().queue.pop_front() {
            self.multiplexer.update(id, events, passed);
        }
        self.receive();
    }

    fn step(&mut self) {
        let index = self.rng.below(self.watches.len().max(1) as u64) as usize;
        let split = self.multiplexer.split_watch();
        let id = self.watches.keys().nth(index).copied();
        match (self.rng.below(100), id, split) {
            (0..8, ..) => self.write(),
            (8..45, Some(id), _) => self.produce(id),
            (45..85, Some(id), _) => self.consume(id),
            (85, Some(id), _) => self.multiplexer.compacted(split.unwrap_or(id), 1),
            (_, _, Some(_)) => {}
            (86, Some(id), _) => self.multiplexer.cancel(id, String::new(), self.revision),
            (87..91, ..) if self.watches.len() < 5 => self.create(),
            (91..93, ..) => self.multiplexer.tick(self.revision),
            (93, ..) => self.multiplexer.release(),
            (94.., ..) => self.ask(),
            _ => {}
        }
        self.receive();
    }

    fn ask(&mut self) {
        self.asked_at.get_or_insert(self.revision);
        self.multiplexer.request_progress();
    }

    /// Checks all responses, and begins the rounds that are due.
    fn receive(&mut self) {
        if self.multiplexer.is_holding() {
            self.note("held");
        }
        if self.multiplexer.split.as_ref().is_some_and(|split| split.joined.len() > 1) {
            self.note("joined");
        }
        loop {
            while let Some(output) = self.multiplexer.next_output() {
                let response = match output {
                    Output::Response(response) => response,
                    Output::Large(large) => self.read_again(large),
                };
                self.check(response);
            }
            if !self.multiplexer.is_round_due() {
                return;
            }
            if self.watches.is_empty()
                || self.watches.values().any(|ends| ends.after > self.revision)
            {
                self.asked_at = None;
            }
            self.multiplexer.begin_round(self.revision);
        }
    }

    fn read_again(&mut self, large: LargeRevision) -> WatchResponse {
        self.note("large");
        let mut events = self.watches[&large.id].selected(&self.log);
        events.retain(|event| revision_of(event) == large.revision && large.filters.keeps(event));
        let only_events = WatchResponse { events, ..WatchResponse::default() };
        assert_eq!(only_events.encoded_len(), large.encoded_bytes);
        WatchResponse { events: only_events.events, ..empty(large.id, large.revision) }
    }

    fn check(&mut self, response: WatchResponse) {
        let (id, revision) = (response.watch_id, header_revision(&response));
        assert!(revision <= self.revision, "a response from the future");
        let fragmented = self.fragmented.take();
        assert!(fragmented.is_none_or(|open| open == id), "a response between fragments");
        if response.canceled {
            self.watches.remove(&id).expect("only an open watch is cancelled");
        } else if id == NO_WATCH {
            self.note("notice for all");
            self.watches.values_mut().for_each(|ends| ends.notify(&self.log, revision));
            self.asked_at.take_if(|asked_at| *asked_at <= revision);
        } else if response.events.is_empty() && !response.created && fragmented.is_none() {
            self.note("notice for one");
            let ends = self.watches.get_mut(&id).unwrap();
            assert!(ends.request.progress_notify);
            ends.notify(&self.log, revision);
        } else if !response.created {
            let ends = self.watches.get_mut(&id).unwrap();
            assert!(response.events.iter().all(|event| revision_of(event) > ends.resumes_after));
            ends.received.extend(response.events);
            if response.fragment {
                assert!(ends.request.fragment);
                self.fragmented = Some(id);
                self.note("fragment");
            } else {
                ends.notify(&self.log, revision);
            }
        }
    }

    /// Delivers everything, without further writes or timers.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            let is_read =
                |ends: &Ends| ends.queue.is_empty() && ends.read == ends.selected(&self.log).len();
            if self.multiplexer.round.is_none() && self.watches.values().all(is_read) {
                return;
            }
            for id in Vec::from_iter(self.watches.keys().copied()) {
                self.produce(id);
                self.consume(id);
            }
        }
        panic!("a round does not end: {:?}", self.multiplexer);
    }
}

#[test]
fn a_client_can_resume_after_any_response_and_each_request_for_progress_is_answered() {
    let mut seen = BTreeMap::new();
    for seed in 0..100 {
        println!("seed {seed}");
        let mut world = World {
            rng: Rng::new(seed),
            log: Vec::new(),
            revision: 1,
            multiplexer: Multiplexer::new(),
            watches: BTreeMap::new(),
            fragmented: None,
            asked_at: None,
            seen,
        };
        if seed % 2 == 1 {
            world.multiplexer.joined_bytes_max = 2 * size_of::<Event>();
        }
        (0..250).for_each(|_| world.step());
        world.settle();
        assert_eq!((world.asked_at, world.multiplexer.gathered_bytes()), (None, 0));
        world.watches.values().for_each(|ends| ends.assert_complete(&world.log, world.revision));
        seen = world.seen;
    }
    assert!(seen.len() == 6 && seen.values().all(|count| *count > 0), "{seen:?}");
}

/// The id, the revision and the number of events of each response.
fn responses(multiplexer: &mut Multiplexer<()>) -> Vec<(i64, i64, usize)> {
    let all = std::iter::from_fn(|| match multiplexer.next_output()? {
        Output::Response(response) => Some(response),
        Output::Large(large) => panic!("{large:?}"),
    });
    all.map(|response| (response.watch_id, header_revision(&response), response.events.len()))
        .collect()
}

fn two_watches(request: &WatchCreateRequest) -> Multiplexer<()> {
    let mut multiplexer = Multiplexer::new();
    assert_eq!([(); 2].map(|()| multiplexer.create(request, 1, ())), [0, 1]);
    responses(&mut multiplexer);
    multiplexer
}

#[test]
fn changes_wait_for_a_slow_watch_only_up_to_a_limit() {
    let mut multiplexer = two_watches(&WatchCreateRequest::default());
    multiplexer.begin_round(2);
    multiplexer.update(0, [2, 3].map(|at| change("a", at, EventType::Put, 0)).into(), 3);
    assert_eq!(responses(&mut multiplexer), [(0, 2, 1)]);
    let mut large = change("a", 4, EventType::Put, 0);
    large.kv.as_mut().unwrap().value = vec![0; HELD_BYTES_MAX].into();
    multiplexer.update(0, vec![large], 4);
    assert_eq!(responses(&mut multiplexer), [(0, 3, 1), (0, 4, 1)]);
    assert!(!multiplexer.is_round_due(), "nothing is held again while the other watch is slow");
    multiplexer.update(1, Vec::new(), 4);
    assert!(multiplexer.is_round_due() && responses(&mut multiplexer).is_empty());
    multiplexer.begin_round(4);
    assert_eq!(responses(&mut multiplexer), [(NO_WATCH, 4, 0)]);
}

#[test]
fn only_a_watch_without_events_in_an_interval_gets_a_periodic_notice() {
    let mut multiplexer =
        two_watches(&WatchCreateRequest { progress_notify: true, ..Default::default() });
    multiplexer.update(0, vec![change("a", 2, EventType::Put, 0)], 2);
    multiplexer.tick(2);
    assert_eq!((responses(&mut multiplexer), multiplexer.demand()), (vec![(0, 2, 1)], 2));
    multiplexer.update(1, Vec::new(), 2);
    assert_eq!(responses(&mut multiplexer), [(1, 2, 0)]);
    multiplexer.tick(2);
    assert_eq!(responses(&mut multiplexer), [(0, 2, 0), (1, 2, 0)]);
}
