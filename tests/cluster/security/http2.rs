//! A client of HTTP/2 and gRPC that obeys the server's flow control, and can break every other rule.
//!
//! It never opens its own window after the first settings, and decodes no headers.

use std::{collections::BTreeMap, io};

use prost::Message;
use quorate_net::Token;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::socket::Socket;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const FRAME_BYTES_MAX: usize = 16 << 10;

/// The size of each window before any settings.
pub(super) const DEFAULT_WINDOW: u32 = 65_535;

#[derive(Default)]
struct Stream {
    /// What was sent, less the server's updates of the window.
    used: i64,
    received: Vec<u8>,
    is_closed: bool,
}

pub(super) struct Http2 {
    socket: BufReader<Socket>,
    unsent: Vec<u8>,
    window: i64,
    stream_window: i64,
    streams: BTreeMap<u32, Stream>,
}

/// A message with the prefix of gRPC.
pub(super) fn prefixed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// A header as a literal of HPACK (RFC 7541 §6.2.2).
fn literal(name: &str, value: &str) -> Vec<u8> {
    let mut bytes = vec![0];
    for text in [name, value] {
        bytes.push(text.len().min(127) as u8);
        if let Some(rest) = text.len().checked_sub(127) {
            prost::encoding::encode_varint(rest as u64, &mut bytes);
        }
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes
}

impl Http2 {
    /// A connection whose streams each accept `window` bytes of responses.
    pub(super) fn new(socket: Socket, window: u32) -> Self {
        let mut client = Self {
            socket: BufReader::with_capacity(1 << 10, socket),
            unsent: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            window: DEFAULT_WINDOW.into(),
            stream_window: DEFAULT_WINDOW.into(),
            streams: BTreeMap::new(),
        };
        client.frame(SETTINGS, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat());
        client
    }

    pub(super) fn into_socket(self) -> Socket {
        self.socket.into_inner()
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        for part in [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload] {
            self.unsent.extend_from_slice(part);
        }
    }

    /// Opens a stream with a long deadline, and returns its id.
    pub(super) fn open(&mut self, path: &str, token: Option<&Token>) -> u32 {
        let bearer = token.map(|token| format!("Bearer {}", token.expose()));
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", "localhost"),
            (":path", path),
            ("content-type", "application/grpc"),
            ("grpc-timeout", "1H"),
        ];
        let headers =
            headers.into_iter().chain(bearer.as_deref().map(|text| ("authorization", text)));
        let block = Vec::from_iter(headers.map(|(name, value)| literal(name, value))).concat();
        let id = 2 * self.streams.len() as u32 + 1;
        self.frame(HEADERS, END_HEADERS, id, &block);
        self.streams.insert(id, Stream::default());
        id
    }

    /// Opens a stream with one small request.
    pub(super) fn request(
        &mut self,
        path: &str,
        token: Option<&Token>,
        request: &impl Message,
    ) -> u32 {
        let (id, message) = (self.open(path, token), prefixed(&request.encode_to_vec()));
        self.window -= message.len() as i64;
        self.frame(DATA, END_STREAM, id, &message);
        id
    }

    /// Sends 15 KiB of headers, and stops within their last frame.
    pub(super) fn open_unfinished(&mut self) {
        let block = literal("padding", &"a".repeat(15 << 10));
        let (first, second) = block.split_at(block.len() / 2);
        self.frame(HEADERS, 0, 1, first);
        self.frame(CONTINUATION, 0, 1, second);
        self.unsent.truncate(self.unsent.len() - 100);
    }

    pub(super) fn reset(&mut self, id: u32) {
        self.frame(RST_STREAM, 0, id, &8_u32.to_be_bytes());
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&std::mem::take(&mut self.unsent)).await?;
        self.socket.flush().await
    }

    /// Returns when the server has read everything so far.
    pub(super) async fn ping(&mut self) -> io::Result<()> {
        self.frame(PING, 0, 0, &[0; 8]);
        self.flush().await?;
        while self.read_frame().await? != (PING, ACK) {}
        Ok(())
    }

    /// Sends these bytes on each of the streams, until the server grants no more.
    pub(super) async fn upload(&mut self, ids: &[u32], bytes: &[u8]) -> io::Result<()> {
        let (mut rests, mut idle_rounds) = (vec![bytes; ids.len()], 0);
        // The update of a window may follow the answer to a ping.
        while idle_rounds < 2 {
            idle_rounds += 1;
            // The streams share the connection's window evenly.
            let turn = (self.window / ids.len() as i64).max(1 << 10);
            for (id, rest) in ids.iter().zip(&mut rests) {
                let stream = self.streams.get_mut(id).expect("it was opened");
                let allowed = turn.min(self.window).min(self.stream_window - stream.used).max(0);
                let count = if stream.is_closed { 0 } else { rest.len().min(allowed as usize) };
                stream.used += count as i64;
                self.window -= count as i64;
                for part in rest.split_off(..count).expect("it is as long").chunks(FRAME_BYTES_MAX)
                {
                    self.frame(DATA, 0, *id, part);
                    idle_rounds = 0;
                }
            }
            self.ping().await?;
            if rests.iter().all(|rest| rest.is_empty()) {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the responses of a stream contain `wanted`; fails if the stream ends before.
    pub(super) async fn receive(&mut self, id: u32, wanted: &[u8]) -> io::Result<()> {
        loop {
            self.flush().await?;
            let Stream { received, is_closed, .. } = &self.streams[&id];
            if !received.is_empty() && memchr::memmem::find(received, wanted).is_some() {
                return Ok(());
            }
            if *is_closed {
                return Err(io::Error::other("the call was refused"));
            }
            self.read_frame().await?;
        }
    }

    /// Makes a call that must get a response.
    pub(super) async fn call(
        &mut self,
        path: &str,
        token: Option<&Token>,
        request: &impl Message,
    ) -> io::Result<()> {
        let id = self.request(path, token, request);
        self.receive(id, &[]).await.map_err(|error| io::Error::other(format!("{path}: {error}")))
    }

    /// Handles the next frame, and returns its type and its flags.
    async fn read_frame(&mut self) -> io::Result<(u8, u8)> {
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).await?;
        let (kind, flags, id) = (head[3], head[4], number(&head[5..]));
        let mut payload = vec![0; number(&head[..3]) as usize];
        self.socket.read_exact(&mut payload).await?;
        match (kind, self.streams.get_mut(&id)) {
            (SETTINGS, _) if flags != ACK => {
                for setting in payload.chunks(6).filter(|setting| setting[..2] == [0, 4]) {
                    self.stream_window = number(&setting[2..]).into();
                }
                self.frame(SETTINGS, ACK, 0, &[]);
            }
            (PING, _) if flags != ACK => self.frame(PING, ACK, 0, &payload),
            (WINDOW_UPDATE, None) => self.window += i64::from(number(&payload)),
            (WINDOW_UPDATE, Some(stream)) => stream.used -= i64::from(number(&payload)),
            (DATA | HEADERS | RST_STREAM, Some(stream)) => {
                stream.is_closed |= kind == RST_STREAM || flags & END_STREAM != 0;
                stream.received.extend(payload.iter().filter(|_| kind == DATA));
            }
            _ => {}
        }
        Ok((kind, flags))
    }
}
