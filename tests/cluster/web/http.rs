//! A client of the page's API. It uses HTTP/1.0, whose responses have no chunks.

use quorate_harness::http::Request;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::LIMIT;

/// The headers of the page's own requests.
pub(super) const OWN: &str = "Host: localhost:1\r\nOrigin: http://localhost:1\r\n\
    Sec-Fetch-Site: same-origin\r\nContent-Type: application/json";

/// The page at this port.
#[derive(Clone, Copy)]
pub(super) struct Page(pub(super) u16);

/// A response whose body was not read yet.
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) head: String,
    body: BufReader<TcpStream>,
}

impl Page {
    /// Sends a request such as `GET /`.
    pub(super) async fn send(self, route: &str, headers: &str, body: &str) -> TcpStream {
        let headers = format!("{headers}\r\n");
        let request = Request {
            version: "HTTP/1.0",
            host: "",
            headers: &headers,
            body,
            ..Request::new(route)
        };
        request.send(([127, 0, 0, 1], self.0).into()).await.expect("it listens")
    }

    pub(super) async fn ask(self, route: &str, headers: &str, body: &str) -> Response {
        let mut body = BufReader::new(self.send(route, headers, body).await);
        let mut head = String::new();
        while timeout(4 * LIMIT, body.read_line(&mut head)).await.expect(route).expect(route) > 2 {}
        Response { status: head[9..12].parse().expect("a status"), head, body }
    }

    /// Returns the last line of a response that must have this status.
    pub(super) async fn call(self, route: &str, body: Value, status: u16) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.ask(route, OWN, &body).await;
        let got = response.status;
        let text = String::from_utf8(response.bytes().await).expect("text");
        assert_eq!(got, status, "{route} {body:.200}: {text:.500}");
        let last: Value = serde_json::from_str(text.lines().last().expect("a line")).expect("JSON");
        assert_eq!(last["error"].is_string(), status != 200, "{text}");
        last
    }

    /// Waits for an event of a new stream.
    pub(super) async fn event(self, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut lines = self.ask("GET /api/events", OWN, "").await.body.lines();
        let mut started = false;
        let found = async {
            loop {
                let line = lines.next_line().await.expect("text").expect("the stream has no end");
                let Some(data) = line.strip_prefix("data: ") else { continue };
                for event in serde_json::from_str::<Vec<Value>>(data).expect("an array") {
                    assert!(started || event["type"] == "start", "{event}");
                    started = true;
                    if wanted(&event) {
                        return event;
                    }
                }
            }
        };
        timeout(LIMIT, found).await.expect("the event arrives")
    }
}

impl Response {
    /// Reads a stream up to the first line that contains `words`, and returns what it has read.
    pub(super) async fn until(&mut self, words: &str) -> String {
        let mut text = String::new();
        let found = async {
            loop {
                let start = text.len();
                assert!(self.body.read_line(&mut text).await.expect("text") > 0, "no {words}");
                if text[start..].contains(words) {
                    return;
                }
            }
        };
        timeout(LIMIT, found).await.expect(words);
        text
    }

    pub(super) async fn bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        timeout(LIMIT, self.body.read_to_end(&mut bytes)).await.expect("in time").expect("a body");
        bytes
    }
}
