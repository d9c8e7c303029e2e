//! Events in files: batches, and exports and imports that continue after interruptions and deletions.

use std::fs;

use quorate::{
    pb::event::v1::{AppendRequest, Event, Header, ReadRequest, RecordedEvent},
    testing::Cluster,
};

use crate::{cli::Cli, raw_grpc::event, settled, shell::Shell};

/// All events, without what the cluster assigns.
async fn content(cluster: &Cluster) -> Vec<RecordedEvent> {
    let mut read = cluster.client().events().read(ReadRequest::default());
    let mut events = Vec::new();
    while let Some(response) = read.next().await.expect("they can be read") {
        events.extend(response.events);
    }
    events.iter_mut().for_each(|event| event.record_time = None);
    events
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn exported_events_can_be_imported_and_both_continue_after_an_interruption() {
    let (from, to) = (settled().await, Cluster::start(1).await);
    let append = async |kind: &str, numbers: std::ops::Range<u32>| {
        let payload = |n| match n % 4 {
            0 => None,
            1 => Some("{ \"a\": 1 }".into()),
            2 => Some("plain".into()),
            _ => Some(vec![0xff, 0].into()),
        };
        let one = |n| Event {
            data: payload(n),
            headers: vec![Header { name: "h".into(), value: Some(vec![0x80].into()) }],
            stream: format!("s{}", n % 250),
            ..event("", kind)
        };
        let events: Vec<_> = numbers.map(one).collect();
        for events in events.chunks(100) {
            let request = AppendRequest { events: events.to_vec(), ..Default::default() };
            from.client().events().append(request).await.expect("appended");
        }
    };
    append("First", 0..700).await;
    append("Second", 0..700).await;

    let folder = tempfile::tempdir().expect("a folder can be created");
    let path = folder.path().join("events.jsonl");
    let file = path.to_str().expect("it is text");
    let (source, target) = (Cli::of(&from), Cli::of(&to));
    let run = async |cli: &Cli, command: &str| {
        let ended = cli.run(&["events", command, file]).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (0, ""), "{ended:?}");
        ended.stderr
    };
    assert_eq!(run(&source, "export").await, format!("exported 1400 events to {file}\n"));
    let whole = fs::read(&path).expect("it was written");
    fs::write(&path, &whole[..whole.len() / 2]).expect("it can be written");
    run(&source, "export").await;
    assert!(fs::read(&path).expect("it exists") == whole, "the export was continued");

    // A part of the file, then a longer part, then all of it, then more events.
    for part in [3, 2, 1] {
        let lines = whole.split_inclusive(|byte| *byte == b'\n').take(1400 / part);
        fs::write(&path, lines.collect::<Vec<_>>().concat()).expect("it can be written");
        run(&target, "import").await;
    }
    append("Third", 0..5).await;
    run(&source, "export").await;
    let printed = run(&target, "import").await;
    assert_eq!(printed, "imported 5 events; 1400 existed already\n");
    assert!(content(&from).await == content(&to).await, "the events differ");

    let valid = r#"{"type":"A","stream":"s","id":"0190b6e4-e57b-7fed-afaf-814e2c7ab05a"}"#;
    fs::write(&path, format!("{valid}\nno event\n")).expect("it can be written");
    source.fails(&["events", "export", file], 1).await;
    let error = target.fails(&["events", "import", file], 1).await;
    assert!(error.contains("line 2"), "{error}");
}

/// `lines N [FIELDS]` prints events; `add N STREAM` appends them.
const FUNCTIONS: &str = r#"lines() { seq $1 | sed "s/.*/{\"type\":\"T\"$2}/"; }
add() { lines $1 | quorate events append $2 > /dev/null; }
numbers() { grep -o "\"$1\":[0-9]*" $2 | cut -d: -f2 | xargs; }
"#;

/// Runs scripts in turn on a new cluster, each with its exit code and a text that it prints.
async fn session(settings: &str, steps: &[(&str, i32, &str)]) {
    let cluster = Cluster::builder(1).settings(settings).start().await;
    let shell = Shell::new(&cluster.endpoints());
    for (script, code, text) in steps {
        shell.expect(&format!("{FUNCTIONS}{script}"), *code, text).await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_append_is_atomic_up_to_the_limits_and_reports_where_it_stopped() {
    let steps = [
        (
            r#"printf '{"type":"A"}\n{"type":"B"}' > two; quorate events append two < two"#,
            0,
            "two: versions 1 to 2,",
        ),
        (
            r#"lines 500 ",\"data\":\"$(printf %01000d 0)\"" > large; quorate events append l < large"#,
            0,
            "l: versions 1 to 500,",
        ),
        ("(lines 1; sleep 0.2; lines 1) | quorate events append p --expect 0", 0, "1 to 2,"),
        ("(lines 1; echo bad) | quorate events append bad --expect 0", 1, "nothing was appended"),
        ("quorate events read bad", 69, "does not exist"),
        (
            r#"(lines 1200; echo '{"type":""}') > in; quorate events append some < in"#,
            67,
            "1 to 256 bytes\nhint: all lines before line 1001 were appended",
        ),
        ("quorate events append some < in", 67, "error: line 1201: `type` is empty"),
        (
            r#"lines 250 ',"stream":"s&"' | quorate events append"#,
            0,
            "250 events in more than 10 streams",
        ),
        ("lines 1001 | quorate events append chain --expect 0", 0, "chain: versions 1 to 1001,"),
        // The second line waits until the first one was appended.
        (
            "(lines 1; until quorate events read live &> /dev/null; do :; done; lines 1) |
              quorate events append live",
            0,
            "live: versions 1 to 2,",
        ),
        (
            "lines 2500 > in; (exec > >(:); wait $!; quorate events append unread < in)
            quorate events read unread | wc -l",
            0,
            "2500",
        ),
    ];
    session("", &steps).await;
}

#[tokio::test]
async fn batches_shrink_for_a_node_with_a_lower_limit() {
    let script = r#"lines 200 ",\"data\":[&,\"$(printf %01000d 0)\"]" | quorate events append a --expect 0
        quorate events export - a | sed 's/"a"/"b"/' | quorate events import -
        quorate events read b | cut -d[ -f2 | cut -d, -f1 | cmp - <(seq 200)"#;
    session("message_bytes_max = 65536", &[(script, 0, "imported 200 events")]).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_export_continues_after_any_deletion_or_names_what_it_lacks() {
    // Each file has the first two events of `s`. Then `s` gets events and loses some.
    let cases = [
        ("add 2 s; quorate events trim s --before 3", None, "1 2 3 4"),
        ("quorate events trim s --before 3", None, "1 2"),
        ("quorate events delete s --all", None, "1 2"),
        ("quorate events delete s --all; add 1 s", None, "1 2 3"),
        ("add 4 s; quorate events trim s --before 6", Some("s 3 to 5"), "1 2 6"),
        ("add 1 s; quorate events trim s --before 4", Some(" 3"), "1 2"),
        ("quorate events limits s --max-count 1; add 3 s", Some("s 3 to 4"), "1 2 5"),
        ("add 2 s; quorate events delete s --all", Some("s 3 to 4"), "1 2"),
        ("add 2 s; quorate events delete s --all; add 1 s", Some("s 3 to 4"), "1 2 5"),
    ];
    let selections = [
        ("s", "lacks version"),
        ("s --type T", "may lack version"),
        ("", "lacks position"),
        ("--prefix s", "may lack position"),
    ];
    for (change, missing, versions) in cases {
        let export = |n: usize| format!("quorate events export {n} {}", selections[n].0);
        let first = Vec::from_iter((0..selections.len()).map(export)).join(";");
        let mut steps = vec![(format!("add 2 s; {first}; {change}"), 0, String::new())];
        for (n, (_, lacks)) in selections.iter().enumerate() {
            if let Some(missing) = missing {
                steps.push((export(n), 1, format!("error: {n} {lacks}{missing}")));
                let allowed = format!("test \"$(numbers version {n})\" = '1 2'; {}", export(n));
                steps.push((
                    allowed + " --allow-gaps",
                    0,
                    format!("warning: {n} {lacks}{missing}"),
                ));
            }
            let again = format!("{}; echo \"<$(numbers version {n})>\"", export(n));
            steps.push((again, 0, format!("<{versions}>")));
        }
        session(
            "",
            &Vec::from_iter(steps.iter().map(|(run, code, text)| (&**run, *code, &**text))),
        )
        .await;
    }
}

#[tokio::test]
async fn an_export_reports_only_deletions_that_it_has_not_passed() {
    let steps = [
        (
            "add 1 a; add 2 gone; add 1 a; add 2 gone; quorate events delete gone --all
            quorate events export all",
            0,
            "exported 2 events to all; 4 had been deleted",
        ),
        ("quorate events export all; add 1 a; quorate events export all", 0, "exported 1 events"),
        ("quorate events export all a", 1, "another stream or other filters"),
        ("quorate events export all --type T", 1, "another stream or other filters"),
        // A copy or a shortened file has only its last line.
        ("cp all copy; quorate events export copy", 0, "exported 0 events"),
        ("head -1 copy > all; quorate events export all", 1, "lacks positions 2 to 3"),
        ("rm all; quorate events export all; numbers position all", 0, "1 4 7\n"),
        // An empty export is continued too.
        ("quorate events export none a --type U; quorate events delete a --all", 0, "exported 0"),
        ("quorate events export none a --type U; add 1 a; quorate events delete a --all", 0, ""),
        ("quorate events export none a --type U", 1, "may lack version 4 of \"a\""),
        ("sed 's/:7,/:99,/' copy > other; quorate events export other", 1, "another cluster"),
    ];
    session("", &steps).await;
}
