//! Sagas with real participants over HTTP and gRPC: through the library, and through `quorate saga`.

use std::{
    fs,
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Request, State as Shared},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use quorate::{
    client::Append,
    pb::{Codec, cluster::v1::ListProblemsRequest, event::v1::Event, saga::v1::StepRequest},
    saga::{
        self, Call, Cancelled, Definition, Error, Outcome, Queue, Runner, Sagas, Started, State,
        Step,
    },
    testing::Cluster,
};
use serde_json::json;
use tokio::{net::TcpListener, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Status, server::Grpc, service::Routes, transport::Server};

use crate::{LIMIT, eventually, shell::Shell};

/// A server for both protocols. The end of the path says how it answers.
#[derive(Default)]
struct Participant {
    address: String,
    calls: Mutex<Vec<(Call, Bytes)>>,
    /// The credentials of each request.
    secrets: Mutex<Vec<String>>,
    is_repaired: AtomicBool,
}

impl Participant {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it is bound").to_string();
        let participant = Arc::new(Self { address, ..Self::default() });
        let routes: Router = Router::new().fallback(serve).with_state(Arc::clone(&participant));
        let server = Server::builder().accept_http1(true).add_routes(Routes::from(routes));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        participant
    }

    fn url(&self, scheme: &str, answer: &str) -> String {
        format!("{scheme}://{}/test.Steps/{answer}", self.address)
    }

    /// A step whose compensation succeeds.
    fn step(&self, name: &str, scheme: &str, answer: &str) -> Step {
        Step::new(name, self.url(scheme, answer)).compensation(self.url(scheme, "ok"))
    }

    fn runner(&self, cluster: &Cluster) -> Runner {
        let allowed =
            ["http", "grpc"].map(|scheme| self.url(scheme, "").parse().expect("it is valid"));
        allowed.into_iter().fold(Runner::new(&cluster.client(), Queue::default()), Runner::allow)
    }

    /// The calls of a saga as text.
    fn calls(&self, id: &str) -> String {
        let calls = self.calls.lock().expect("no thread panics");
        let own = calls.iter().filter(|(call, _)| call.saga_id == id);
        Vec::from_iter(own.map(|(call, _)| format!("{} {}", call.operation, call.step))).join(", ")
    }

    async fn answer(&self, path: &str, call: Call, payload: Bytes) -> StatusCode {
        self.calls.lock().expect("no thread panics").push((call, payload));
        match path.rsplit('/').next() {
            Some("no") => StatusCode::CONFLICT,
            Some("hang") => pending().await,
            Some("broken") if !self.is_repaired.load(Relaxed) => StatusCode::BAD_GATEWAY,
            _ => StatusCode::OK,
        }
    }
}

async fn serve(Shared(participant): Shared<Arc<Participant>>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let secrets = ["authorization", "x-api-key"].map(|name| request.headers().get(name));
    let secrets = secrets.into_iter().flatten().map(|value| value.to_str().expect("it is ASCII"));
    let secrets = Vec::from_iter(secrets).join(" ");
    participant.secrets.lock().expect("no thread panics").push(secrets.clone());
    if path.ends_with("/echo") {
        return (StatusCode::CONFLICT, secrets).into_response();
    }
    if let Ok(call) = Call::from_headers(request.headers()) {
        let payload = axum::body::to_bytes(request.into_body(), 1 << 16).await.expect("a body");
        return (participant.answer(&path, call, payload).await, "sold out").into_response();
    }
    let method = tower::service_fn(move |request: tonic::Request<StepRequest>| {
        let (participant, path) = (Arc::clone(&participant), path.clone());
        async move {
            let request = request.into_inner();
            let call = Call::from_request(&request).expect("it is complete");
            match participant.answer(&path, call, request.payload).await {
                StatusCode::OK => Ok(tonic::Response::new(())),
                StatusCode::CONFLICT => Err(Status::aborted("sold out")),
                _ => Err(Status::unavailable("sold out")),
            }
        }
    });
    let mut grpc = Grpc::new(Codec::<(), StepRequest>::default());
    grpc.unary(method, request).await.into_response()
}

/// Waits for a saga, and returns its state and its error.
async fn end(sagas: &Sagas, id: &str) -> (State, String) {
    let ended = timeout(LIMIT, sagas.wait(id)).await.expect("it ends").expect("it is found");
    (ended.state, ended.error)
}

async fn run(sagas: &Sagas, id: &str, steps: Vec<Step>) -> (State, String) {
    let started = sagas.start(id, &Definition::new(steps).attempts(2)).await;
    assert_eq!(started.expect("it is valid"), Started::New);
    end(sagas, id).await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_saga_is_completed_or_compensated_over_http_and_grpc() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let sagas = Sagas::new(&cluster.client(), Queue::default());
    tokio::spawn(participant.runner(&cluster).run(pending()));
    for scheme in ["http", "grpc"] {
        let id = |name: &str| format!("{scheme}-{name}");
        let first = participant.step("a", scheme, "ok").payload(json!({"n": 1}));

        let tcc = vec![
            first.clone().confirm(participant.url(scheme, "ok")),
            participant.step("b", scheme, "ok"),
        ];
        assert_eq!(run(&sagas, &id("tcc"), tcc).await, (State::Completed, String::new()));
        assert_eq!(participant.calls(&id("tcc")), "action a, action b, confirm a");
        let (call, payload) = participant.calls.lock().unwrap().last().cloned().unwrap();
        assert_eq!((call.queue.as_str(), &payload[..]), ("sagas", &br#"{"n":1}"#[..]));

        let steps = vec![
            first.clone(),
            participant.step("b", scheme, "no"),
            participant.step("c", scheme, "ok"),
        ];
        let (state, error) = run(&sagas, &id("no"), steps).await;
        assert!(state == State::Compensated && error.ends_with(": sold out"), "{error}");
        assert_eq!(participant.calls(&id("no")), "action a, action b, compensate b, compensate a");

        let hanging = participant.step("b", scheme, "hang").timeout(Duration::from_secs(1));
        let (state, error) = run(&sagas, &id("hang"), vec![first.clone(), hanging]).await;
        assert!(state == State::Compensated && error.contains("no success within"), "{error}");
        assert!(participant.calls(&id("hang")).ends_with("compensate b, compensate a"));

        let steps =
            vec![first.clone(), Step::new("b", format!("{scheme}://{}/x/y", participant.address))];
        let (state, error) = run(&sagas, &id("forbidden"), steps).await;
        assert!(state == State::Stuck && error.contains("--allow"), "{error}");
        assert_eq!(participant.calls(&id("forbidden")), "");

        participant.is_repaired.store(false, Relaxed);
        let steps = vec![
            first.compensation(participant.url(scheme, "broken")),
            participant.step("b", scheme, "no"),
        ];
        assert_eq!(run(&sagas, &id("stuck"), steps).await.0, State::Stuck);
        participant.is_repaired.store(true, Relaxed);
        sagas.retry(&id("stuck")).await.unwrap();
        assert_eq!(end(&sagas, &id("stuck")).await.0, State::Compensated);
        assert_eq!(participant.calls(&id("stuck")).matches("compensate a").count(), 3);
        assert!(matches!(sagas.retry(&id("stuck")).await, Err(Error::Ended(_))));
    }
    let open = sagas.list(None).await.unwrap().sagas;
    assert_eq!(
        Vec::from_iter(open.iter().map(|saga| &saga.id)),
        ["grpc-forbidden", "http-forbidden"]
    );
    assert!(matches!(sagas.wait("other").await, Err(Error::NotFound(_))));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn two_runners_run_each_saga_once_despite_second_starts_and_malformed_ones() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let client = cluster.client();
    let sagas = Sagas::new(&client, Queue::default());
    client.kv().set("sagas/junk", "no JSON").await.unwrap();
    for key in ["junk", "no id"] {
        let event =
            Event { r#type: "SagaStarted".into(), key: Some(key.into()), ..Event::default() };
        client.events().append(Append::to("sagas").push(event)).await.unwrap();
    }
    let definition =
        Definition::new([participant.step("a", "http", "ok"), participant.step("b", "grpc", "ok")]);
    let start_again = async || {
        assert_eq!(sagas.start("0", &definition).await.unwrap(), Started::Existed);
        let other = sagas.start("0", &definition.clone().attempts(1)).await;
        assert!(matches!(other, Err(Error::Conflict(_))), "{other:?}");
    };
    let ids = Vec::from_iter((0..40).map(|n| n.to_string()));
    for id in &ids {
        sagas.start(id, &definition).await.unwrap();
    }
    start_again().await;
    let counts = [(); 2].map(|()| {
        let runner = participant.runner(&cluster).concurrency(4);
        let counts = runner.counts();
        tokio::spawn(runner.run(pending()));
        counts
    });
    eventually("all sagas", async || {
        let completed: u64 = counts.iter().map(|counts| counts.completed()).sum();
        let malformed: u64 = counts.iter().map(|counts| counts.malformed()).sum();
        (completed == 40 && malformed == 2).then_some(())
    })
    .await;
    start_again().await;
    for id in &ids {
        assert_eq!(participant.calls(id), "action a, action b", "{id}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_hanging_participant_stalls_no_other_and_a_dead_runner_is_replaced() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let sagas = Sagas::new(&cluster.client(), Queue::default());
    let slow = Step::new("b", "local://slow").timeout(100 * LIMIT);
    let definition = Definition::new([participant.step("a", "http", "ok"), slow]);
    for id in ["1", "2"] {
        sagas.start(id, &definition).await.unwrap();
    }
    let runner = participant.runner(&cluster).concurrency(2).ack_timeout(Duration::from_secs(1));
    let runner = runner.local("slow", |_: saga::Request| pending::<Outcome>());
    let first = tokio::spawn(runner.run(pending()));
    assert_eq!(
        run(&sagas, "3", vec![participant.step("a", "http", "ok")]).await.0,
        State::Completed
    );
    first.abort();
    let repaired = |_: saga::Request| async { Outcome::Succeeded };
    tokio::spawn(participant.runner(&cluster).local("slow", repaired).run(pending()));
    for id in ["1", "2"] {
        assert_eq!(end(&sagas, id).await.0, State::Completed);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_commands_work_with_the_grants_of_a_namespace_and_not_outside_it() {
    let (cluster, participant) =
        (Cluster::builder(1).auth().start().await, Participant::start().await);
    let shell = Shell::new(&cluster.endpoints());
    let stuck = participant.step("a", "http", "no").compensation(participant.url("http", "broken"));
    for (file, step) in [("good", participant.step("a", "http", "ok")), ("stuck", stuck)] {
        let json = Definition::new([step]).attempts(1).to_json().unwrap();
        fs::write(shell.dir.path().join(file), json).unwrap();
    }
    let setup = "quorate namespace create shop; quorate user create shop/web --role shop/writer
        quorate token create shop/web > token";
    shell
        .ok(&format!("export QUORATE_TOKEN_FILE={}\n{setup}", cluster.token_file().display()))
        .await;
    let saga = "quorate --token-file token saga --queue shop/sagas";
    let expect = async |rest: &str, code: i32, text: &str| {
        shell.expect(&format!("{saga} {rest}"), code, text).await;
    };
    expect("start good --id 1 --wait 10ms", 68, "`quorate saga run --queue shop/sagas`").await;
    let allow = format!("--allow {}", participant.url("http", ""));
    let runner = shell.start(&format!(
        "{saga} run {allow} --metrics-listen 127.0.0.1:0 & echo $! > pid; wait $!; echo drained"
    ));
    expect("start good --id 1 --wait", 0, "SagaCompleted").await;
    expect("start good --id 1 -o jsonl", 0, r#""result":"existed""#).await;
    expect("start stuck --id 1", 70, "another definition").await;
    expect("start token", 2, "not the definition of a saga").await;
    expect("describe 2", 69, r#"saga "2" not found in queue "shop/sagas""#).await;
    expect("start stuck --id 2 --wait", 73, "`quorate saga retry 2 --queue shop/sagas`").await;
    expect("list --stuck -o csv", 0, "2,stuck,a,compensate,1,HTTP 502: sold out").await;

    let output = runner.output();
    let port = output.split("127.0.0.1:").nth(1).and_then(|rest| rest.split('/').next()).unwrap();
    let scrape = format!(
        r"exec 3<>/dev/tcp/127.0.0.1/{port}; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3"
    );
    let metrics = shell.expect(&scrape, 0, "quorate_saga_stuck{queue=\"shop/sagas\"} 1\n").await;
    assert!(metrics.contains("outcome=\"completed\"} 1\n"), "{metrics}");

    participant.is_repaired.store(true, Relaxed);
    expect("retry 2 --wait", 74, "SagaCompensated step a: refused: HTTP 409").await;
    expect("describe 2 -o json", 0, r#""type": "SagaRetried""#).await;
    for rest in ["start good".to_owned(), "list".to_owned(), format!("run {allow}")] {
        shell
            .expect(&format!("quorate --token-file token saga {rest}"), 71, "lacks the grant")
            .await;
    }
    shell.ok("kill $(cat pid)").await;
    eventually("the drain", async || runner.output().contains("drained").then_some(())).await;
}

#[tokio::test]
async fn a_cancellation_compensates_a_step_that_hangs_fails_or_is_stuck_but_no_confirmed_one() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let sagas = Sagas::new(&cluster.client(), Queue::default());
    let first = participant.step("a", "http", "ok");
    let start = async |id, second: Step| {
        let definition = Definition::new([first.clone(), second.timeout(100 * LIMIT)]);
        sagas.start(id, &definition).await.unwrap();
    };
    start("early", participant.step("b", "http", "ok")).await;
    assert_eq!(sagas.cancel("early", "").await.unwrap(), Cancelled::Now);
    assert_eq!(sagas.cancel("early", "again").await.unwrap(), Cancelled::Already);
    tokio::spawn(participant.runner(&cluster).run(pending()));
    assert_eq!(end(&sagas, "early").await, (State::Compensated, "cancelled".to_owned()));
    assert_eq!(participant.calls("early"), "compensate a");

    for (id, scheme) in [("hang", "grpc"), ("broken", "http")] {
        start(id, participant.step("b", scheme, id)).await;
        eventually("the action", async || participant.calls(id).contains("action b").then_some(()))
            .await;
        assert_eq!(sagas.cancel(id, "why").await.unwrap(), Cancelled::Now);
        assert_eq!(end(&sagas, id).await, (State::Compensated, "cancelled: why".to_owned()));
        assert!(participant.calls(id).ends_with("compensate b, compensate a"));
        assert_eq!(sagas.cancel(id, "").await.unwrap(), Cancelled::Already);
    }

    start("stuck", Step::new("b", "http://forbidden")).await;
    assert_eq!(end(&sagas, "stuck").await.0, State::Stuck);
    sagas.cancel("stuck", "").await.unwrap();
    assert_eq!(end(&sagas, "stuck").await.0, State::Compensated);

    start("late", participant.step("b", "http", "ok").confirm(participant.url("http", "broken")))
        .await;
    eventually("the confirmation", async || {
        participant.calls("late").contains("confirm").then_some(())
    })
    .await;
    assert!(matches!(sagas.cancel("late", "").await, Err(Error::TooLate(_))));
    participant.is_repaired.store(true, Relaxed);
    assert_eq!(end(&sagas, "late").await.0, State::Completed);

    let shell = Shell::new(&cluster.endpoints());
    shell.expect("quorate saga cancel late", 73, "all its actions have succeeded").await;
    shell.expect("quorate saga cancel hang --wait", 0, "SagaCancelled b cancelled: why").await;
    let (mut listed, mut next) = (Vec::new(), None);
    for _ in 0..2 {
        let page = sagas.list_ended(Some(State::Compensated), next, 2).await.unwrap();
        listed.extend(page.sagas.into_iter().map(|saga| saga.id));
        next = page.next;
    }
    assert_eq!((listed.join(" "), next), ("stuck broken hang early".to_owned(), None));
    shell.expect("quorate saga list --ended --limit 1 -o csv", 0, "late,completed").await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_deleted_saga_is_a_problem_until_it_is_mended_but_a_given_up_one_is_none() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let client = cluster.client();
    let sagas = Sagas::new(&client, Queue::default());
    let has_problems = async |expected: &[&str]| {
        eventually("the problems", async || {
            let listed = client.cluster().problems(ListProblemsRequest {}).await.ok()?.problems;
            let own = listed.iter().filter(|problem| problem.object_kind == "saga");
            let own = own.map(|problem| format!("{} {}", problem.code().name(), problem.object));
            let mut own = Vec::from_iter(own);
            own.sort();
            (own == expected).then_some(())
        })
        .await;
    };
    let shell = Shell::new(&cluster.endpoints());
    for id in ["1", "2", "3"] {
        sagas.start(id, &Definition::new([participant.step("a", "http", "ok")])).await.unwrap();
    }
    shell
        .ok("quorate kv delete sagas/1; quorate kv delete sagas/2; quorate kv delete sagas/3")
        .await;
    has_problems(&["saga_deleted sagas/1", "saga_deleted sagas/2", "saga_deleted sagas/3"]).await;
    assert_eq!(end(&sagas, "1").await.0, State::Deleted);
    tokio::spawn(participant.runner(&cluster).run(pending()));
    shell.expect("quorate saga cancel 1 --wait", 0, "StepCompensated a").await;
    shell.expect("quorate saga retry 2 --wait", 0, "SagaCompleted").await;
    shell
        .expect(
            "quorate saga abandon 3 --reason settled; quorate saga describe 3",
            0,
            "abandoned: settled",
        )
        .await;
    assert_eq!(run(&sagas, "4", vec![Step::new("a", "http://forbidden")]).await.0, State::Stuck);
    has_problems(&["saga_stuck sagas/4"]).await;
    shell.expect("quorate kv delete sagas/4; quorate saga describe 4", 0, "abandoned").await;
    has_problems(&[]).await;
    let abandoned = sagas.list_ended(Some(State::Abandoned), None, 10).await.unwrap().sagas;
    assert_eq!(Vec::from_iter(abandoned.iter().map(|saga| &saga.id)), ["4", "3"]);
    shell.expect("quorate kv put sagas/url x; quorate saga abandon url", 2, "holds no saga").await;
    shell.ok("quorate kv get sagas/url").await;
}

#[tokio::test]
async fn credentials_rotate_reach_only_their_target_and_are_not_stored() {
    let (cluster, participant) = (Cluster::start(1).await, Participant::start().await);
    let (sagas, shell) =
        (Sagas::new(&cluster.client(), Queue::default()), Shell::new(&cluster.endpoints()));
    let write = |name: &str, text: &str| fs::write(shell.dir.path().join(name), text).unwrap();
    let url = |scheme, answer| participant.url(scheme, answer);
    write("token", "first-secret\n");
    write("headers", "X-Api-Key: other-secret\n");
    let targets = format!(
        "[[target]]\nurl = {:?}\ntoken-file = 'token'\n[[target]]\nurl = {:?}\nheaders-file = 'headers'",
        url("http", ""),
        url("grpc", "")
    );
    write("targets.toml", &targets);
    let _runner = shell.start(&format!(
        "quorate saga run --targets targets.toml --allow {}",
        url("http", "public")
    ));
    let steps = [("a", "http", "ok"), ("b", "grpc", "ok"), ("c", "http", "public")];
    let steps = steps.map(|(name, scheme, answer)| Step::new(name, url(scheme, answer)));
    assert_eq!(run(&sagas, "1", steps.into()).await.0, State::Completed);
    write("token", "second-secret");
    let (_, error) = run(&sagas, "2", vec![Step::new("a", url("http", "echo"))]).await;
    assert_eq!(
        error,
        "step a: refused: HTTP 409: the text is withheld because the call had credentials; see the participant's log"
    );
    let seen = participant.secrets.lock().unwrap().clone();
    assert_eq!(seen, ["Bearer first-secret", "other-secret", "", "Bearer second-secret"]);
    shell.expect("rm token; quorate saga run --targets targets.toml", 2, "cannot read token").await;
}
