//! Plain HTTP/1 requests, for probes, tests and benchmarks.
//!
//! A request is sent as written, on a connection of its own. Chunks in a response are not decoded.

use std::{
    fmt,
    io::{self, Read as _, Write as _},
    net::SocketAddr,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

/// The time limit for a whole response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A request. `Display` prints it as it is sent.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The method and the path, such as `GET /metrics`.
    pub route: &'a str,
    /// The protocol's version. A response in `HTTP/1.0` has no chunks.
    pub version: &'a str,
    /// The value of `Host`. If empty, that header is omitted.
    pub host: &'a str,
    /// More headers, each ending with `\r\n`.
    pub headers: &'a str,
    /// Its length is sent as `Content-Length`, unless `headers` has one or a `GET` has no body.
    pub body: &'a str,
    /// Whether the server may keep the connection open after its response.
    pub keep_alive: bool,
}

/// A whole response. `Display` prints it as it was received.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// All that follows the headers.
    pub body: String,
}

impl<'a> Request<'a> {
    /// A request in HTTP/1.1 to `localhost`, without a body, after which the server closes the
    /// connection.
    pub const fn new(route: &'a str) -> Self {
        let version = "HTTP/1.1";
        let host = "localhost";
        Self { route, version, host, headers: "", body: "", keep_alive: false }
    }

    /// Sends the request, and returns the connection, from which the caller reads the response.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn send(self, address: SocketAddr) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(self.to_string().as_bytes()).await?;
        Ok(stream)
    }

    /// Sends the request, and reads until the server closes the connection.
    ///
    /// # Errors
    /// If the connection fails, the response takes more than 30 seconds, or it is no HTTP in UTF-8.
    pub async fn fetch(self, address: SocketAddr) -> io::Result<Response> {
        self.fetch_over(TcpStream::connect(address).await?).await
    }

    /// Like [`Request::fetch`], over an open connection, such as one with TLS.
    ///
    /// # Errors
    /// As [`Request::fetch`].
    pub async fn fetch_over(
        self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<Response> {
        stream.write_all(self.to_string().as_bytes()).await?;
        let mut text = String::new();
        timeout(TIMEOUT, stream.read_to_string(&mut text)).await??;
        Response::parse(&text)
    }

    /// Like [`Request::fetch`], but blocks the thread.
    ///
    /// # Errors
    /// As [`Request::fetch`].
    pub fn fetch_blocking(self, address: SocketAddr) -> io::Result<Response> {
        let mut stream = std::net::TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(self.to_string().as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Response::parse(&text)
    }
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { route, version, host, headers, body, keep_alive } = *self;
        write!(f, "{route} {version}\r\n")?;
        if !host.is_empty() {
            write!(f, "Host: {host}\r\n")?;
        }
        if !keep_alive {
            f.write_str("Connection: close\r\n")?;
        }
        let needs_length = !body.is_empty() || !route.starts_with("GET ");
        if needs_length && !headers.contains("Content-Length:") {
            write!(f, "Content-Length: {}\r\n", body.len())?;
        }
        write!(f, "{headers}\r\n{body}")
    }
}

impl Response {
    /// Parses the text of a whole response.
    pub(crate) fn parse(text: &str) -> io::Result<Self> {
        let parsed = text.split_once("\r\n\r\n").and_then(|(head, body)| {
            let status = head.split(' ').nth(1)?.parse().ok()?;
            Some(Self { status, head: head.to_owned(), body: body.to_owned() })
        });
        parsed.ok_or_else(|| io::Error::other(format!("not an HTTP response: {text:?}")))
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\r\n\r\n{}", self.head, self.body)
    }
}
