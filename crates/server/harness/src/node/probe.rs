//! Queries a node's admin listener for its readiness.
//!
//! Uses a plain HTTP/1.1 GET over a socket; every failure counts as "no response".

use std::{io, net::SocketAddr};

use tokio::{io::AsyncReadExt as _, time::timeout};

use crate::http::{Request, Response};
use quorate_addresses::Readiness;
use quorate_types::Duration;

/// The time limit of a query on the same machine.
const LIMIT: Duration = Duration::from_secs(1);

/// The maximum size of a response, in bytes.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// The readiness of a node; `None` if it does not respond.
pub async fn readiness(admin: SocketAddr) -> Option<Readiness> {
    let answer = timeout(LIMIT, get(admin)).await.ok()?.ok()?;
    serde_json::from_str(&answer.body).ok()
}

/// The readiness of several nodes, queried concurrently; in the order of the addresses.
pub async fn all(admins: impl IntoIterator<Item = SocketAddr>) -> Vec<Option<Readiness>> {
    let asked: Vec<_> = admins.into_iter().map(|admin| tokio::spawn(readiness(admin))).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for answer in asked {
        answers.push(answer.await.ok().flatten());
    }
    answers
}

async fn get(admin: SocketAddr) -> io::Result<Response> {
    let stream = Request::new("GET /readyz").send(admin).await?;
    let mut text = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut text).await?;
    Response::parse(&text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    #[tokio::test]
    async fn an_answer_is_read_and_silence_is_none() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let node = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a caller");
            let mut request = [0; 512];
            let read = stream.read(&mut request).await.expect("a request");
            assert!(request[..read].starts_with(b"GET /readyz HTTP/1.1\r\n"));
            let body = serde_json::to_string(&Readiness { node_id: 3, ..Readiness::default() });
            let answer = format!("HTTP/1.1 503 Busy\r\nA: b\r\n\r\n{}\n", body.expect("JSON"));
            stream.write_all(answer.as_bytes()).await.expect("written");
        });
        assert_eq!(readiness(address).await.map(|readiness| readiness.node_id), Some(3));
        node.await.expect("the node did its part");
        assert_eq!(readiness(address).await, None, "the port is closed");
    }
}
