//! The source of the page's live events: what it shows of real nodes, its faults, and its verdicts.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use quorate::{
    client::Client,
    pb::{
        cluster::v1::{ObserveRequest, ObserveResponse, RepairTimeRequest},
        event::v1::{self as event, AppendRequest, ReadRequest},
    },
    testing::Cluster,
};
use quorate_timeline::{Event, Fault, Node, Verdict, What};
use quorate_web::live::{
    Action, Error, FaultKind, FaultRequest, Lab, Live, Processes, Subscription,
};
use tokio::{
    process::Command,
    sync::Mutex,
    time::{Instant, timeout_at},
};

use crate::{CALM, LIMIT, PROGRAM, eventually};

/// What a page knows.
struct Page {
    events: Subscription,
    all: Vec<What>,
    nodes: BTreeMap<u64, Node>,
    /// Those that were not ended early.
    faults: BTreeMap<u64, Fault>,
    verdicts: BTreeMap<String, Verdict>,
}

impl Page {
    fn open(live: &Live) -> Self {
        let (all, nodes, faults, verdicts) = Default::default();
        Self { events: live.subscribe(), all, nodes, faults, verdicts }
    }

    async fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + LIMIT;
        while !done(self) {
            let Ok(Some(batch)) = timeout_at(deadline, self.events.next()).await else {
                panic!("waited for {what}: {:?}", (&self.verdicts, &self.faults, &self.nodes));
            };
            for event in serde_json::from_str::<Vec<Event>>(&batch).expect("it has events") {
                match event.what.clone() {
                    What::Node(node) => drop(self.nodes.insert(node.id, node)),
                    What::Fault(fault) if fault.until <= event.t + 1.0 => {
                        drop(self.faults.remove(&fault.id))
                    }
                    What::Fault(fault) => drop(self.faults.insert(fault.id, fault)),
                    What::Verdict(verdict) => {
                        drop(self.verdicts.insert(verdict.rule.clone(), verdict))
                    }
                    _ => {}
                }
                self.all.push(event.what);
            }
        }
    }

    async fn event(&mut self, what: &str, fits: impl Fn(&What) -> bool) {
        self.until(what, |page| page.all.iter().any(&fits)).await;
    }

    async fn node(&mut self, id: u64, what: &str, fits: impl Fn(&Node) -> bool) {
        self.until(what, |page| page.nodes.get(&id).is_some_and(&fits)).await;
    }

    async fn role(&mut self, id: u64, role: &str) {
        self.node(id, role, |node| node.role == role).await;
    }

    async fn verdicts(&mut self, held: Option<bool>) {
        let all = |page: &Self| {
            page.verdicts.values().filter(|verdict| verdict.held == held).count() == 4
        };
        self.until(&format!("verdicts {held:?}"), all).await;
    }
}

#[derive(Debug)]
struct Owner(Mutex<Cluster>);

impl Processes for Owner {
    fn act(
        &self,
        node: u64,
        action: Action,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async move {
            let mut cluster = self.0.lock().await;
            match action {
                Action::Kill => cluster.kill(node).await,
                Action::Pause => cluster.pause(node),
                Action::Resume => cluster.resume(node),
                Action::Start => cluster.restart(node).await,
            }
            Ok(())
        })
    }
}

async fn lab(rate: u32) -> (Live, Page, Arc<Owner>) {
    let cluster = Cluster::builder(3).program(PROGRAM).lab().start().await;
    let client = cluster.client();
    let owner = Arc::new(Owner(Mutex::new(cluster)));
    let live = Live::start(client, Some(Lab { processes: Some(owner.clone()), rate }));
    let mut page = Page::open(&live);
    page.until("three nodes", |page| page.nodes.len() == 3).await;
    (live, page, owner)
}

async fn inject(live: &Live, kind: FaultKind) -> u64 {
    live.inject(FaultRequest { kind, for_ms: 600_000 }).await.expect("the fault is valid")
}

async fn observed(node: &Client, what: &str, fits: impl Fn(&ObserveResponse) -> bool) {
    eventually(what, async || node.cluster().observe(ObserveRequest {}).await.ok().filter(&fits))
        .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_operator_sees_logs_messages_and_any_clients_requests_but_no_values() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).tls().settings(CALM).start().await;
    let leader = cluster.wait_for_leader().await;
    let live = Live::start(cluster.client_at(1), None);
    let mut page = Page::open(&live);
    for id in 1..=3 {
        page.node(id, "figures", |node| node.load.is_some() && node.disk_ms.is_some()).await;
    }
    page.role(leader, "leader").await;
    cluster.client().kv().set("password", "hunter2").await.unwrap();
    page.event("the put", |what| matches!(what, What::Op(op) if op.text == "Put password: OK"))
        .await;
    for id in 1..=3 {
        page.event("its entry", |what| {
            let What::Node(node) = what else { return false };
            node.id == id
                && node
                    .log
                    .iter()
                    .flatten()
                    .any(|entry| entry.1 == node.term && entry.2 == "Put password")
        })
        .await;
    }
    page.event("an append", |what| matches!(what, What::Message(sent) if sent.from == leader && sent.kind == "append" && !sent.lost)).await;
    page.event(
        "its latency",
        |what| matches!(what, What::Sample(sample) if sample.chart == "Latency"),
    )
    .await;
    assert!(!format!("{:?}", page.all).contains("hunter2"));

    let fault = FaultRequest { kind: FaultKind::SlowDisk { node: 1, ms: 1 }, for_ms: 60_000 };
    assert!(matches!(live.inject(fault).await, Err(Error::NotFound(_))));
    assert!(live.set_rate(1).is_err());
    let pretender = Live::start(cluster.client_at(1), Some(Lab { processes: None, rate: 0 }));
    assert!(pretender.inject(fault).await.unwrap_err().to_string().contains("without --lab"));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn members_are_followed_as_they_change_and_without_a_quorum() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let live = Live::start(cluster.client_at(1), None);
    let mut page = Page::open(&live);
    let new = cluster.add_learner().await;
    page.role(new, "learner").await;
    cluster.remove(new).await;
    page.role(new, "removed").await;
    cluster.kill(1).await;
    cluster.pause(2);
    page.role(1, "down").await;
    page.role(2, "down").await;
    page.role(3, "pre-candidate").await;
    page.event("a lost vote", |what| matches!(what, What::Message(sent) if (sent.from, sent.to, &*sent.kind, sent.lost) == (3, 1, "vote", true))).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn overlapping_faults_compose_and_survive_restarts() {
    let (live, mut page, owner) = lab(0).await;
    let node = owner.0.lock().await.client_at(1);
    for (kind, for_ms) in [
        (FaultKind::Kill { node: 4 }, 1),
        (FaultKind::Kill { node: 1 }, 600_001),
        (FaultKind::Cut { from: 1, to: 1 }, 1),
        (FaultKind::Delay { from: 1, to: 2, ms: -1 }, 1),
        (FaultKind::Clock { node: 1, ms: i64::MIN }, 1),
    ] {
        assert!(matches!(live.inject(FaultRequest { kind, for_ms }).await, Err(Error::Invalid(_))));
    }
    let isolation = inject(&live, FaultKind::Isolate { node: 1 }).await;
    let pause = inject(&live, FaultKind::Pause { node: 1 }).await;
    page.role(1, "paused").await;
    let first = inject(&live, FaultKind::Kill { node: 1 }).await;
    let second = inject(&live, FaultKind::Kill { node: 1 }).await;
    page.role(1, "down").await;
    inject(&live, FaultKind::Cut { from: 1, to: 2 }).await;
    live.end(first).await.unwrap();
    assert!(!owner.0.lock().await.is_running(1));
    live.end(second).await.unwrap();
    page.role(1, "paused").await;
    live.end(pause).await.unwrap();
    observed(&node, "the isolation and the cut", |seen| seen.link_faults.len() == 5).await;
    page.role(1, "pre-candidate").await;
    live.end(isolation).await.unwrap();
    observed(&node, "only the cut", |seen| seen.link_faults.len() == 1).await;

    let boot = node.cluster().observe(ObserveRequest {}).await.unwrap().boot;
    live.inject(FaultRequest { kind: FaultKind::Kill { node: 1 }, for_ms: 1 }).await.unwrap();
    observed(&node, "a restart", |seen| seen.boot != boot && seen.link_faults.len() == 1).await;
    inject(&live, FaultKind::Pause { node: 2 }).await;
    live.stop().await;
    assert!(!owner.0.lock().await.is_paused(2));
    observed(&node, "no fault", |seen| seen.link_faults.is_empty()).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_page_and_the_command_line_see_and_end_each_others_faults() {
    let (live, mut page, owner) = lab(0).await;
    let node = owner.0.lock().await.client_at(1);
    let endpoint = owner.0.lock().await.endpoint(1);
    let run = async |args: &str| {
        let mut command = Command::new(PROGRAM);
        let output = command
            .args(["--endpoints", &endpoint, "lab"])
            .args(args.split(' '))
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run("link --from 1 --to 2 --drop 0.1 --for 5m").await;
    page.until("the link", |page| page.faults.len() == 1).await;
    assert_eq!((&*page.faults[&1].kind, &*page.faults[&1].links), ("lossy", &[(1, 2)][..]));
    live.end(1).await.unwrap();
    observed(&node, "its end", |seen| seen.link_faults.is_empty()).await;

    run("clock --node 1 --offset -5m --for 5m").await;
    inject(&live, FaultKind::Clock { node: 1, ms: 60_000 }).await;
    page.node(1, "the sum", |node| {
        node.details.get("clock").is_some_and(|clock| clock == "-240 s")
    })
    .await;
    run("disk --node 1 --delay 60s --for 5m").await;
    let write = tokio::spawn(async move { node.kv().set("a", "b").await });
    page.node(1, "the running sync", |node| node.disk_ms > Some(700.0)).await;
    assert_eq!(page.faults.len(), 3);
    run("heal").await;
    page.until("no fault", |page| page.faults.is_empty()).await;
    write.abort();
    let node = owner.0.lock().await.client_at(1);
    eventually("a fast sync", async || {
        node.kv().set("a", "c").await.ok()?;
        let seen = node.cluster().observe(ObserveRequest {}).await.ok()?;
        (seen.sync_us < 700_000 && seen.node_faults.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn wrong_clocks_of_all_nodes_leave_nothing_broken() {
    let (live, _, owner) = lab(0).await;
    let client = owner.0.lock().await.client();
    for node in 1..=3 {
        inject(&live, FaultKind::Clock { node, ms: 86_400_000 }).await;
    }
    let kv = client.kv();
    let ahead = async |is_ahead: bool| {
        eventually("log time", async || {
            // Events are stamped with log time.
            let append = AppendRequest {
                stream: "time".into(),
                events: vec![event::Event { r#type: "Tick".into(), ..Default::default() }],
                ..Default::default()
            };
            let from = client.events().append(append).await.ok()?.first_version;
            let read = ReadRequest { stream: "time".into(), from, ..Default::default() };
            let time = client.events().read(read).next().await.ok()??.events.pop()?.record_time?;
            let now = quorate_runtime::Clock::start().wall().to_timestamp();
            (((time.seconds - now.seconds).abs() > 600) == is_ahead).then_some(())
        })
        .await;
    };
    let accept = RepairTimeRequest { accept_jump: true };
    eventually("the jump", async || client.cluster().repair_time(accept).await.ok()?.accepted_jump)
        .await;
    ahead(true).await;
    // The nodes forget that they had faults.
    for node in 1..=3 {
        inject(&live, FaultKind::Kill { node }).await;
    }
    live.end_all().await.unwrap();
    ahead(false).await;
    eventually("a write", async || kv.set("a", "b").await.ok()).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn verdicts_are_green_when_proven_open_without_a_quorum_and_red_after_a_violation() {
    let (live, mut page, owner) = lab(60).await;
    let client = owner.0.lock().await.client();
    // Setting the rate ends a round early.
    let hurry = live.clone();
    let _hurry = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        let mut ticks = tokio::time::interval(LIMIT / 30);
        while hurry.set_rate(60).is_ok() {
            ticks.tick().await;
        }
    }));
    page.verdicts(Some(true)).await;
    inject(&live, FaultKind::Isolate { node: 1 }).await;
    inject(&live, FaultKind::Kill { node: 2 }).await;
    page.verdicts(None).await;
    live.end_all().await.unwrap();
    page.verdicts(Some(true)).await;

    // To the checkers, the write of another client is a value that the cluster made up.
    let rule = "Keys are linearizable";
    let tamper = eventually("a violation", async || {
        let key = client.kv().list("qlab-").await.ok()?.pop()?.key;
        client.kv().set(key, "forged").await.ok().and(None)
    });
    tokio::select! {
    () = tamper => {}
    () = page.until("red", |page| page.verdicts[rule].held == Some(false)) => {}
    }
    let culprit = page.verdicts[rule].ops[0];
    page.event("its operation", |what| matches!(what, What::Op(op) if op.id == culprit)).await;
    assert_eq!(page.verdicts.values().filter(|verdict| verdict.held == Some(false)).count(), 1);
}
