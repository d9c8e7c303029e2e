//! Logs slow requests: which one, its duration, and the time of each stage.
//!
//! Streams, and calls that wait for a lock or a scan, are slow by design and are not logged. Values
//! are never logged. If there are many slow requests, only some are logged and the others counted.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::time::Instant;
use tonic::Code;

use quorate_api::Kind;
use quorate_metrics::{MethodMetrics, Metrics, Trace};
use quorate_proto::TraceParent;
use quorate_runtime::Clock;
use quorate_types::{Duration, LogLimit};

/// How often a line may be written.
const LINES_PER_SECOND: u32 = 10;

/// How many lines may be written at once.
const LINES_BURST: u32 = 10;

/// A completed request.
#[derive(Debug)]
pub(crate) struct FinishedRequest<'a> {
    pub(crate) method: &'a MethodMetrics,
    pub(crate) code: Code,
    pub(crate) started: Instant,
    pub(crate) total: Duration,
    pub(crate) trace: &'a Trace,
    /// The trace that the request belongs to according to the caller.
    pub(crate) parent: Option<TraceParent>,
    pub(crate) kind: Kind,
}

impl FinishedRequest<'_> {
    /// The time from the request's arrival until the node received the call.
    pub(crate) fn before(&self) -> Option<Duration> {
        self.trace.taken.map(|taken| taken.saturating_duration_since(self.started))
    }

    /// The time from the result until the response was sent.
    pub(crate) fn answer(&self) -> Option<Duration> {
        let known = self.before()? + self.trace.settled?;
        // A read gets its index first, and waits until it is applied afterwards.
        let applied = self.trace.confirm.and(self.trace.apply).unwrap_or_default();
        Some(self.total.saturating_sub(known + applied))
    }

    /// The time of this node's own disk, in parallel with replication: until the batch was
    /// complete, and for its write and fsync.
    pub(crate) fn disk(&self, metrics: &Metrics) -> Option<(Duration, Duration)> {
        if self.trace.forwarded_to != 0 || self.trace.confirm.is_some() {
            return None;
        }
        let handed = self.trace.sent?;
        let batch = metrics.wal_batch_at(handed)?;
        Some((batch.append.saturating_sub(handed.since(batch.handed)), batch.fsync))
    }

    /// The known stages: name, start relative to the start of the request, and duration.
    #[cfg(feature = "otel")]
    pub(crate) fn stages(&self, metrics: &Metrics) -> Vec<(&'static str, Duration, Duration)> {
        let trace = self.trace;
        let (Some(before), Some(queue)) = (self.before(), trace.queue) else { return Vec::new() };
        let sent = before + queue;
        let mut stages = vec![("queue", before, queue)];
        if let Some((append, fsync)) = self.disk(metrics) {
            stages.push(("append", sent, append));
            stages.push(("fsync", sent + append, fsync));
        }
        let way = if trace.forwarded_to == 0 { "replicate" } else { "leader" };
        let way = trace.replicate.map(|span| (way, span));
        let mut at = sent;
        for (name, span) in [way, trace.confirm.map(|span| ("read index", span))]
            .into_iter()
            .chain([trace.apply.map(|span| ("apply", span))])
            .chain([self.answer().map(|span| ("answer", span))])
            .flatten()
        {
            stages.push((name, at, span));
            at += span;
        }
        stages
    }

    /// The stage that the request did not complete; `None` if it has a response.
    pub(crate) const fn unfinished(&self) -> Option<&'static str> {
        match self.trace {
            Trace { settled: Some(_), .. } | Trace { taken: None, .. } => None,
            Trace { sent: None, .. } => Some("queue"),
            Trace { forwarded_to: 0, .. } => Some("replicate"),
            _ => Some("leader"),
        }
    }
}

/// Writes the log lines.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// In nanoseconds; zero disables logging.
    threshold: AtomicU64,
    clock: Clock,
    lines: LogLimit,
}

impl SlowLog {
    /// Logs requests that take at least this long; zero disables it.
    pub(crate) fn new(threshold: Duration) -> Self {
        let lines = LogLimit::new(LINES_PER_SECOND, LINES_BURST);
        let log = Self { threshold: 0.into(), clock: Clock::start(), lines };
        log.set_threshold(threshold);
        log
    }

    pub(crate) fn set_threshold(&self, threshold: Duration) {
        self.threshold.store(threshold.as_nanos().try_into().unwrap_or(u64::MAX), Relaxed);
    }

    /// Logs the request if it was slow.
    pub(crate) fn log_if_slow(&self, metrics: &Metrics, ended: &FinishedRequest<'_>) {
        let threshold = Duration::from_nanos(self.threshold.load(Relaxed));
        if threshold.is_zero() || ended.total < threshold {
            return;
        }
        let is_slow_by_design = match ended.kind {
            Kind::Read | Kind::Change | Kind::Exempt => ended.trace.waited,
            Kind::Wait => ended.trace.waited || ended.trace.settled.is_none(),
            Kind::Stream | Kind::HealthWatch => true,
        };
        if is_slow_by_design {
            return;
        }
        if let Some(left_out) = self.lines.pass(self.clock.now()) {
            write(metrics, ended, left_out);
        }
    }
}

fn write(metrics: &Metrics, ended: &FinishedRequest<'_>, left_out: u64) {
    let trace = ended.trace;
    let forwarded = trace.forwarded_to != 0;
    let (leader, here) = if forwarded { (trace.replicate, None) } else { (None, trace.replicate) };
    let disk = ended.disk(metrics);
    let subject = (!trace.subject.is_empty()).then(|| trace.subject.to_text());
    let trace_id = ended.parent.map(|parent| format!("{:032x}", parent.trace_id));
    tracing::warn!(
        // Operators filter logs by this target.
        target: "quorate_grpc::slow",
        method = format!("{}/{}", ended.method.service(), ended.method.method()),
        code = MethodMetrics::code_name(ended.code as usize),
        about = subject,
        total_ms = ms(ended.total),
        before_ms = ended.before().map(ms),
        queue_ms = trace.queue.map(ms),
        passed_on_to = forwarded.then_some(trace.forwarded_to),
        leader_ms = leader.map(ms),
        append_ms = disk.map(|(append, _)| ms(append)),
        fsync_ms = disk.map(|(_, fsync)| ms(fsync)),
        replicate_ms = here.map(ms),
        read_index_ms = trace.confirm.map(ms),
        apply_ms = trace.apply.map(ms),
        answer_ms = ended.answer().map(ms),
        unfinished = ended.unfinished(),
        trace_id,
        left_out = (left_out > 0).then_some(left_out),
        "slow request"
    );
}

/// Milliseconds with microsecond precision.
fn ms(span: Duration) -> f64 {
    (span.as_secs_f64() * 1e6).round() / 1e3
}

#[cfg(test)]
mod tests {
    use std::{
        io,
        sync::{Arc, Mutex, MutexGuard},
    };

    use tracing_subscriber::fmt::MakeWriter;

    use super::*;
    use quorate_metrics::{Subject, WalBatch};
    use quorate_types::Instant as Stamp;

    /// The log lines of this thread.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    struct Line<'a>(MutexGuard<'a, Vec<u8>>);

    impl io::Write for Line<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl<'a> MakeWriter<'a> for Lines {
        type Writer = Line<'a>;

        fn make_writer(&'a self) -> Line<'a> {
            Line(self.0.lock().expect("no writer panicked"))
        }
    }

    /// The log output when a request with this trace ends after `total`.
    fn reported(
        log: &SlowLog,
        metrics: &Metrics,
        trace: &Trace,
        total: Duration,
        kind: Kind,
    ) -> String {
        let lines = Lines::default();
        let subscriber = tracing_subscriber::fmt().json().with_writer(lines.clone()).finish();
        // With only one dispatcher, the first thread that gets here decides for all threads
        // whether the line is enabled, and other tests run concurrently.
        let _second = tracing::Dispatch::new(tracing_subscriber::registry());
        tracing::callsite::rebuild_interest_cache();
        tracing::subscriber::with_default(subscriber, || {
            let method = metrics.method("quorate.kv.v1.KvService", "Put");
            let started = trace.taken.unwrap_or_else(Instant::now) - Duration::from_millis(1);
            let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse().ok();
            let code = Code::Ok;
            let ended =
                FinishedRequest { method: &method, code, started, total, trace, parent, kind };
            log.log_if_slow(metrics, &ended);
        });
        let bytes = lines.0.lock().expect("no writer panicked").clone();
        String::from_utf8(bytes).expect("text")
    }

    fn written() -> Trace {
        let millis = Duration::from_millis;
        Trace {
            subject: Subject::new(b"k"),
            taken: Some(Instant::now()),
            queue: Some(millis(2)),
            sent: Some(Stamp::from_nanos(5_000_000)),
            replicate: Some(millis(30)),
            apply: Some(millis(4)),
            settled: Some(millis(36)),
            ..Trace::default()
        }
    }

    #[test]
    fn a_slow_write_says_where_its_time_went() {
        let (log, metrics) = (SlowLog::new(Duration::from_millis(40)), Metrics::new());
        metrics.observe_wal_batch(WalBatch {
            handed: Stamp::from_nanos(4_000_000),
            handed_last: Stamp::from_nanos(5_000_000),
            append: Duration::from_millis(7),
            fsync: Duration::from_millis(9),
            ..WalBatch::default()
        });
        let line = reported(&log, &metrics, &written(), Duration::from_millis(40), Kind::Change);
        let line: serde_json::Value = serde_json::from_str(&line).expect("one line of JSON");
        let fields = &line["fields"];
        assert_eq!(line["level"], "WARN");
        assert_eq!(fields["message"], "slow request");
        assert_eq!(fields["method"], "quorate.kv.v1.KvService/Put");
        assert_eq!((&fields["code"], &fields["about"]), (&"OK".into(), &"k".into()));
        assert_eq!(fields["trace_id"], "4bf92f3577b34da6a3ce929d0e0e4736");
        let spans = [
            ("total", 40.0),
            ("before", 1.0),
            ("queue", 2.0),
            ("append", 6.0),
            ("fsync", 9.0),
            ("replicate", 30.0),
            ("apply", 4.0),
            ("answer", 3.0),
        ];
        for (name, span) in spans {
            assert_eq!(fields[format!("{name}_ms")], span, "{name} in {fields}");
        }
        for absent in ["passed_on_to", "leader_ms", "read_index_ms", "unfinished", "left_out"] {
            assert!(fields[absent].is_null(), "{absent} in {fields}");
        }
    }

    #[test]
    fn a_write_that_was_forwarded_names_the_leader() {
        let (log, metrics) = (SlowLog::new(Duration::from_nanos(1)), Metrics::new());
        let trace = Trace { forwarded_to: 2, ..written() };
        let line = reported(&log, &metrics, &trace, Duration::from_millis(40), Kind::Change);
        assert!(line.contains("\"passed_on_to\":2,\"leader_ms\":30.0"), "{line}");
        assert!(!line.contains("fsync_ms") && !line.contains("replicate_ms"), "{line}");
        let unanswered = Trace { settled: None, replicate: None, apply: None, ..trace };
        let line = reported(&log, &metrics, &unanswered, Duration::from_millis(40), Kind::Change);
        assert!(line.contains("\"unfinished\":\"leader\""), "{line}");
    }

    #[test]
    fn what_is_quick_or_waits_by_its_nature_is_not_logged() {
        let metrics = Metrics::new();
        let log = SlowLog::new(Duration::from_millis(50));
        assert_eq!(
            reported(&log, &metrics, &written(), Duration::from_millis(49), Kind::Change),
            ""
        );
        let log = SlowLog::new(Duration::ZERO);
        assert_eq!(
            reported(&log, &metrics, &written(), Duration::from_secs(9), Kind::Change),
            "",
            "off"
        );
        let log = SlowLog::new(Duration::from_nanos(1));
        let queued = Trace { waited: true, ..written() };
        for kind in [Kind::Wait, Kind::Read] {
            assert_eq!(reported(&log, &metrics, &queued, Duration::from_secs(9), kind), "");
        }
        assert_ne!(
            reported(&log, &metrics, &written(), Duration::from_secs(9), Kind::Wait),
            "",
            "at once"
        );
        for trace in [Trace::default(), written()] {
            let long = Duration::from_secs(9);
            assert_eq!(reported(&log, &metrics, &trace, long, Kind::Stream), "", "streams never");
        }
    }

    #[test]
    fn of_a_flood_some_are_logged_and_the_others_counted() {
        let (log, now) = (SlowLog::new(Duration::ZERO), Stamp::ZERO);
        let reported = (0..25).filter(|_| log.lines.pass(now).is_some()).count();
        assert_eq!(reported, 10);
        let later = now.after(Duration::from_secs(1));
        assert_eq!(log.lines.pass(later), Some(15));
        assert_eq!(log.lines.pass(later), Some(0));
    }
}
