//! An issuer for tests: it signs tokens with ES256, and serves discovery and its keys on loopback.

use std::{
    io::{BufRead as _, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, Weak},
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _},
};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::keys::hash;
use quorate_types::lock;

/// The audience of [`TestIssuer::claims`].
pub const AUDIENCE: &str = "quorate";

/// An issuer with one key. Its server ends when it is dropped.
#[derive(Debug)]
pub struct TestIssuer {
    address: SocketAddr,
    url: String,
    state: Option<Arc<Mutex<State>>>,
}

#[derive(Debug)]
struct State {
    key: EcdsaKeyPair,
    /// Replaces the status and the body of the response with the keys.
    response: Option<(u16, String)>,
    /// The header `authorization` of each request for the keys.
    fetches: Vec<String>,
}

impl TestIssuer {
    /// Starts one without TLS.
    #[must_use]
    pub fn start() -> Self {
        Self::with_tls(None)
    }

    /// Starts one whose certificate is for 127.0.0.1.
    #[must_use]
    pub fn with_tls(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let url = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let state = State { key: new_key(), response: None, fetches: Vec::new() };
        let state = Arc::new(Mutex::new(state));
        let weak = Arc::downgrade(&state);
        let own = url.clone();
        std::thread::spawn(move || serve(&listener, tls.as_ref(), &own, &weak));
        Self { address, url, state: Some(state) }
    }

    /// The claim `iss`, and the address of discovery. The keys are at `/keys`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The key set.
    #[must_use]
    pub fn jwks(&self) -> String {
        key_set(&self.state().key)
    }

    /// The id of the current key.
    #[must_use]
    pub fn key_id(&self) -> String {
        key_id(&self.state().key)
    }

    /// Valid claims for [`AUDIENCE`].
    #[must_use]
    pub fn claims(&self, subject: &str, valid_for: Duration) -> Value {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970");
        let expires = (now + valid_for).as_secs_f64().ceil() as u64;
        json!({"iss": self.url, "aud": AUDIENCE, "sub": subject, "exp": expires})
    }

    /// A valid token.
    #[must_use]
    pub fn token(&self, subject: &str, valid_for: Duration) -> String {
        self.sign(&self.claims(subject, valid_for))
    }

    /// A token with any claims.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({"alg": "ES256", "kid": self.key_id()}), claims)
    }

    /// The same with any header.
    #[must_use]
    pub fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let message = [header, claims].map(|part| encode(part.to_string())).join(".");
        let signature = self.state().key.sign(&SystemRandom::new(), message.as_bytes());
        format!("{message}.{}", encode(signature.expect("the system has random numbers")))
    }

    /// Replaces the key.
    pub fn rotate(&self) {
        self.state().key = new_key();
    }

    /// Responds with this status and body instead of the keys; `None` ends that.
    pub fn respond(&self, response: Option<(u16, &str)>) {
        self.state().response = response.map(|(status, body)| (status, body.to_owned()));
    }

    /// How often the keys were requested.
    #[must_use]
    pub fn fetches(&self) -> usize {
        self.state().fetches.len()
    }

    /// The header `authorization` of the last of these requests; empty if it had none.
    #[must_use]
    pub fn last_authorization(&self) -> String {
        self.state().fetches.last().cloned().unwrap_or_default()
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        lock(self.state.as_ref().expect("only `drop` takes it"))
    }
}

impl Drop for TestIssuer {
    fn drop(&mut self) {
        self.state = None;
        // The connection wakes the thread, which then finds no state.
        drop(TcpStream::connect(self.address));
    }
}

fn new_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("the system has random numbers");
    EcdsaKeyPair::from_pkcs8(&ES256, key.as_ref(), &random).expect("the key is new")
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn key_id(key: &EcdsaKeyPair) -> String {
    format!("{:x}", hash(&[key.public_key().as_ref()]))
}

fn key_set(key: &EcdsaKeyPair) -> String {
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let key =
        json!({"kty": "EC", "crv": "P-256", "kid": key_id(key), "x": encode(x), "y": encode(y)});
    json!({ "keys": [key] }).to_string()
}

fn serve(
    listener: &TcpListener,
    tls: Option<&Arc<ServerConfig>>,
    url: &str,
    state: &Weak<Mutex<State>>,
) {
    for stream in listener.incoming().flatten() {
        let Some(state) = state.upgrade() else { return };
        let _ = stream.set_read_timeout(Some(Duration::from_secs(10)));
        match tls.map(|config| ServerConnection::new(Arc::clone(config))) {
            None => respond(stream, url, &state),
            Some(Ok(tls)) => respond(StreamOwned::new(tls, stream), url, &state),
            Some(Err(_)) => {}
        }
    }
}

fn respond(mut stream: impl Read + Write, url: &str, state: &Mutex<State>) {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let (status, body) = match lines.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/.well-known/openid-configuration") => {
            (200, json!({"issuer": url, "jwks_uri": format!("{url}/keys")}).to_string())
        }
        Some("/keys") => {
            let mut state = lock(state);
            let header = lines.iter().find_map(|line| line.strip_prefix("authorization: "));
            state.fetches.push(header.unwrap_or_default().to_owned());
            state.response.clone().unwrap_or_else(|| (200, key_set(&state.key)))
        }
        _ => (404, String::new()),
    };
    let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let _ = stream.write_all(response.as_bytes()).and_then(|()| stream.flush());
}
