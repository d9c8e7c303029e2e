//! Tests of calls to an h2 server, in memory and in virtual time.

use h2::{server, server::SendResponse};
use http_body_util::{BodyExt as _, Full, StreamBody};
use tokio::time::{Instant, sleep_until};
use tokio::{io::DuplexStream, sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;

use super::*;

type Arrived = (Request<RecvStream>, SendResponse<Bytes>);

/// A connection to a server that permits this many concurrent streams, and the requests it
/// receives.
async fn connect(
    streams: u32,
    keep_alive: Option<Duration>,
) -> (Arc<Calls>, mpsc::Receiver<Arrived>) {
    let keep_alive = keep_alive.map(KeepAlive::every);
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let (arrived, arrivals) = mpsc::channel(16);
    tokio::spawn(async move {
        let mut server = serve(theirs, streams).await;
        while let Some(Ok(call)) = server.accept().await {
            if arrived.send(call).await.is_err() {
                break;
            }
        }
    });
    (Arc::new(Calls::begin(ours, keep_alive).await.expect("it serves")), arrivals)
}

async fn serve(io: DuplexStream, streams: u32) -> server::Connection<DuplexStream, Bytes> {
    let mut builder = server::Builder::new();
    builder.max_concurrent_streams(streams).handshake(io).await.expect("it speaks HTTP/2")
}

fn call(
    calls: &Arc<Calls>,
    path: &str,
    body: Body,
) -> JoinHandle<Result<Response<Body>, CallError>> {
    let uri = format!("http://server{path}");
    // Like a request that came over HTTP/1 and is forwarded.
    let request = Request::post(uri).header("connection", "keep-alive").header("keep-alive", "5");
    let request = request.body(body).expect("it is a request");
    tokio::spawn(Arc::clone(calls).call(request))
}

/// A body whose frames are sent later.
fn reported() -> (mpsc::Sender<Result<Frame<Bytes>, Status>>, Body) {
    let (sender, frames) = mpsc::channel(4);
    (sender, Body::new(StreamBody::new(ReceiverStream::new(frames))))
}

/// Fails if nothing happens: time is virtual and advances as soon as all tasks wait.
async fn within<T>(wait: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), wait).await.expect("it is paused")
}

/// Waits until all tasks wait.
async fn settle() {
    sleep_until(Instant::now() + Duration::from_millis(1)).await;
}

async fn end(call: JoinHandle<Result<Response<Body>, CallError>>) -> Bytes {
    let answer = within(call).await.expect("it does not panic").expect("it is answered");
    within(answer.into_body().collect()).await.expect("it is whole").to_bytes()
}

fn answer(mut call: Arrived) {
    call.1.send_response(Response::new(()), true).expect("a caller waits for it");
}

#[tokio::test(start_paused = true)]
async fn waiting_senders_and_streams_do_not_take_each_others_turn() {
    let (calls, mut arrivals) = connect(1, None).await;
    let first = call(&calls, "/first", Body::empty());
    let held = within(arrivals.recv()).await.expect("it arrives");
    let (says, stream) = reported();
    let second = call(&calls, "/second", stream);
    settle().await;
    let third = call(&calls, "/third", Body::empty());
    settle().await;
    // After sending a frame, the body is polled again and waits.
    says.send(Ok(Frame::data("early".into()))).await.expect("it is read");
    settle().await;
    assert!(arrivals.try_recv().is_err(), "one at a time was agreed on");
    answer(held);
    assert_eq!(end(first).await, "");
    let mut streaming = within(arrivals.recv()).await.expect("there is room again");
    let heard =
        within(streaming.0.body_mut().data()).await.expect("it continues").expect("unbroken");
    assert_eq!(heard, "early");
    answer(streaming);
    assert_eq!(end(second).await, "");
    answer(within(arrivals.recv()).await.expect("its turn has come"));
    assert_eq!(end(third).await, "");
}

#[tokio::test(start_paused = true)]
async fn large_messages_pass_windows_that_are_smaller_both_ways() {
    let (calls, mut arrivals) = connect(1, None).await;
    let large: Bytes = (0..3_u32 << 18).flat_map(u32::to_le_bytes).collect();
    let large_call =
        |path| tokio::spawn(end(call(&calls, path, Body::new(Full::new(large.clone())))));
    // The second call waits with its whole body.
    let both = [large_call("/first"), large_call("/second")];
    for _ in 0..2 {
        let (mut request, mut response) = within(arrivals.recv()).await.expect("it arrives");
        let mut heard = Vec::new();
        while let Some(data) = request.body_mut().data().await {
            let data = data.expect("unbroken");
            request.body_mut().flow_control().release_capacity(data.len()).expect("it was taken");
            heard.extend_from_slice(&data);
        }
        assert!(heard == large, "{} bytes of {}", heard.len(), large.len());
        let mut echo = response.send_response(Response::new(()), false).expect("it is awaited");
        echo.send_data(heard.into(), true).expect("it is awaited");
    }
    for answered in both {
        assert!(answered.await.expect("it does not panic") == large, "it is not the same");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_given_up_is_reset_and_frees_its_stream() {
    let (calls, mut arrivals) = connect(1, None).await;
    let running = call(&calls, "/running", reported().1);
    let mut held = within(arrivals.recv()).await.expect("it arrives");
    let waiting = call(&calls, "/waiting", Body::empty());
    settle().await;
    waiting.abort();
    running.abort();
    let reset = within(poll_fn(|context| held.1.poll_reset(context))).await;
    assert_eq!(reset.expect("it is reported"), Reason::CANCEL);
    let last = call(&calls, "/last", Body::empty());
    loop {
        let arrived = within(arrivals.recv()).await.expect("there is room again");
        if arrived.0.uri().path() == "/last" {
            answer(arrived);
            break;
        }
    }
    assert_eq!(end(last).await, "");
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_dropped_ends_its_request_too() {
    let (calls, mut arrivals) = connect(1, None).await;
    let (says, stream) = reported();
    let both = call(&calls, "/both", stream);
    let (_request, mut response) = within(arrivals.recv()).await.expect("it arrives");
    let mut stream = response.send_response(Response::new(()), false).expect("it is awaited");
    drop(within(both).await.expect("it does not panic").expect("it is answered"));
    let reset = within(poll_fn(|context| stream.poll_reset(context))).await;
    assert_eq!(reset.expect("it is reported"), Reason::CANCEL);
    within(says.closed()).await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_ends_with_its_last_user_and_gives_back_what_came_too_late() {
    let (calls, mut arrivals) = connect(1, None).await;
    drop(calls);
    assert!(within(arrivals.recv()).await.is_none(), "no call is left");
    let (calls, arrivals) = connect(1, None).await;
    drop(arrivals);
    // The server ends with the first call.
    let lost = within(call(&calls, "/lost", Body::empty())).await.expect("it does not panic");
    assert!(matches!(lost, Err(CallError::Broken(_))));
    assert!(within(calls.closed()).await.is_none(), "it said no reason");
    match within(call(&calls, "/late", Body::empty())).await.expect("it does not panic") {
        Err(CallError::NotSent(request, _)) => assert_eq!(request.uri().path(), "/late"),
        _ => panic!("it cannot have been sent"),
    }
}

#[tokio::test(start_paused = true)]
async fn silence_ends_a_connection_and_slowness_does_not() {
    let keep_alive = Duration::from_secs(2);
    let (calls, mut arrivals) = connect(1, Some(keep_alive)).await;
    let slow = call(&calls, "/slow", Body::empty());
    let held = within(arrivals.recv()).await.expect("it arrives");
    sleep_until(Instant::now() + 10 * keep_alive).await;
    assert!(!slow.is_finished(), "the node answers pings");
    answer(held);
    assert_eq!(end(slow).await, "");
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    // It responds to the handshake, and then never again.
    let stopped = tokio::spawn(serve(theirs, 1));
    let calls =
        Arc::new(Calls::begin(ours, Some(KeepAlive::every(keep_alive))).await.expect("it greets"));
    let _stopped = stopped.await.expect("it does not panic");
    let from = Instant::now();
    match within(call(&calls, "/unheard", Body::empty())).await.expect("it does not panic") {
        Err(CallError::Broken(error)) => {
            let status = Status::from_error(error);
            assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
        }
        _ => panic!("there is no answer"),
    }
    assert!(from.elapsed() <= 2 * keep_alive + Duration::from_millis(10), "{:?}", from.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unpolled_calls_hold_up_no_others() {
    let (calls, mut arrivals) = connect(2, None).await;
    let server = tokio::spawn(async move {
        while let Some(mut arrived) = arrivals.recv().await {
            while arrived.0.body_mut().data().await.is_some() {}
            answer(arrived);
        }
    });
    // Like `StreamExt::buffered`: started, and not polled while the first response is processed.
    let begin = |_| {
        let request =
            Request::post("http://server/buffered").body(Body::new(Full::new("x".into())));
        Box::pin(Arc::clone(&calls).call(request.expect("it is a request")))
    };
    let mut buffered: Vec<_> = (0..8).map(begin).collect();
    for call in &mut buffered {
        let begun = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await;
        assert!(begun.is_pending(), "there is no answer yet");
    }
    for _ in 0..8 {
        assert_eq!(end(call(&calls, "/other", Body::empty())).await, "");
    }
    for call in buffered {
        assert!(within(call).await.is_ok(), "it is answered");
    }
    server.abort();
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_a_free_stream_come_back_when_the_connection_ends() {
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let serving = tokio::spawn(async move {
        let mut server = serve(theirs, 1).await;
        let _held = server.accept().await;
        let _none = server.accept().await;
    });
    let calls = Arc::new(Calls::begin(ours, None).await.expect("it serves"));
    let _running = call(&calls, "/running", Body::empty());
    settle().await;
    let _next = call(&calls, "/next", Body::empty());
    settle().await;
    assert_eq!(calls.concurrency_max(), 0, "one waits already");
    let waiting = call(&calls, "/waiting", Body::empty());
    settle().await;
    serving.abort();
    match within(waiting).await.expect("it does not panic") {
        Err(CallError::NotSent(request, _)) => assert_eq!(request.uri().path(), "/waiting"),
        other => panic!("it was never sent: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_complains_of_pings_gets_fewer_and_silence_is_still_noticed_by_calls() {
    let interval = Duration::from_secs(2);
    let keep_alive = KeepAlive::every(interval);
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let complaining = tokio::spawn(async move {
        let mut server = serve(theirs, 1).await;
        // A gRPC server in Go closes the connection after four pings without a call.
        let _none = timeout(4 * interval, server.accept()).await;
        server.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        let _ended = poll_fn(|context| server.poll_closed(context)).await;
    });
    let calls = Calls::begin(ours, Some(keep_alive.clone())).await.expect("it serves");
    sleep_until(Instant::now() + 2 * interval).await;
    assert!(calls.heard.quiet_for() <= interval, "it answers pings");
    within(calls.closed()).await;
    complaining.await.expect("it does not panic");

    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let (stops, stopped) = oneshot::channel::<()>();
    tokio::spawn(async move {
        let mut server = serve(theirs, 1).await;
        tokio::select! {
            _ = server.accept() => {}
            _ = stopped => {}
        }
        // It never responds again, but its connection remains open.
        pending::<()>().await;
    });
    let calls = Arc::new(Calls::begin(ours, Some(keep_alive)).await.expect("it serves"));
    sleep_until(Instant::now() + 30 * interval).await;
    assert!(calls.heard.quiet_for() >= 29 * interval, "it was not asked");
    stops.send(()).expect("it runs");
    settle().await;
    let from = Instant::now();
    let unheard = within(call(&calls, "/unheard", Body::empty())).await;
    assert!(matches!(unheard, Ok(Err(CallError::Broken(_)))), "there is no answer");
    assert!(from.elapsed() <= 3 * interval, "{:?}", from.elapsed());
}
