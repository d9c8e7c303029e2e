//! A node with every listener, its memory, and a tenant that must be served.

use std::{env, fs, io, net::Ipv4Addr, time::Duration};

use quorate::{
    pb::{
        auth::v1::{CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest},
        config::v1::{Format, PublishRequest},
        kv::v1::{PutRequest, WatchRequest},
        lock::v1::AcquireRequest,
    },
    server::Addresses,
    testing::{Cluster, ClusterBuilder},
};
use quorate_net::Token;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::timeout;

use super::{
    http2::{DEFAULT_WINDOW, Http2},
    listeners::{self, HEALTH_CHECK, Listener, http_call},
};
use crate::{LIMIT, PROGRAM, page, proto};

/// The address of the tenant, of the administrator, and of probes.
pub(super) const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;

pub(super) const MIB: usize = 1 << 20;

pub(super) struct Target {
    pub(super) cluster: Cluster,
    pub(super) listeners: Vec<Listener>,
    /// Without permissions, both tokens are unknown.
    pub(super) admin: Token,
    pub(super) tenant: Token,
}

/// With `QUORATE_FULL_SIZE`, each combination of the matrix has its own node and 4,000 connections.
pub(super) fn is_full_size() -> bool {
    env::var_os("QUORATE_FULL_SIZE").is_some()
}

/// The result of a step that must succeed, at its first attempt.
pub(super) async fn must<T>(what: &str, step: impl Future<Output = io::Result<T>>) -> T {
    let result = timeout(LIMIT, step).await.unwrap_or_else(|late| Err(late.into()));
    result.unwrap_or_else(|error| panic!("{what} fails: {error}"))
}

impl Target {
    /// Starts the nodes; the target is the first. `QUORATE_PROGRAM` selects another build.
    pub(super) async fn start(builder: ClusterBuilder) -> Self {
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
            .expect("it is allowed");
        let program = env::var_os("QUORATE_PROGRAM").unwrap_or_else(|| PROGRAM.into());
        let builder = builder.program(program).etcd().kafka().xds().flagd().http();
        // The connections of these tests answer pings only while they are used.
        let flags = ["--dns-listen", "127.0.0.1:0", "--keepalive-interval", "10m"];
        let cluster = builder.flags(flags).start().await;
        let admin = Token::from_file(&cluster.token_file());
        let mut target = Self {
            cluster,
            listeners: Vec::new(),
            admin: admin.as_ref().map_or_else(|_| Token::generate(), Token::clone),
            tenant: Token::generate(),
        };
        target.listeners = target.listeners_of(1);
        let client = target.cluster.client();
        let (name, content) = ("flags/default".into(), r#"{"flags":{}}"#.into());
        let flags =
            PublishRequest { name, content, format: Format::Json.into(), ..Default::default() };
        client.configs().publish(flags).await.expect("a document");
        if admin.is_ok() {
            let shop = CreateNamespaceRequest { name: "shop".into(), ..Default::default() };
            client.auth().create_namespace(shop).await.expect("a namespace");
            target.tenant = target.user("shop/web", &["shop/writer"]).await;
            // These make two listeners serve callers without a credential.
            target.user("dns", &["admin"]).await;
            target.user("flagd-anonymous", &["admin"]).await;
        }
        target
    }

    pub(super) fn listeners_of(&self, id: u64) -> Vec<Listener> {
        let addresses = Addresses::read(self.cluster.data_dir(id)).expect("the node has started");
        let ca = self.cluster.token_file().with_file_name("tls").join("ca.pem");
        let ca = fs::read(ca).ok();
        let tls = ca.map(|ca| quorate_net::client_config(&ca, None).expect("a CA"));
        listeners::all(addresses, tls.as_ref())
    }

    /// Creates a user, and returns its token.
    pub(super) async fn user(&self, name: &str, roles: &[&str]) -> Token {
        let (auth, token) = (self.cluster.client().auth(), Token::generate());
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        let user = CreateUserRequest { name: name.into(), roles, ..Default::default() };
        auth.create_user(user).await.expect("a user");
        let secret = Some(token.secret());
        let new = CreateTokenRequest { user: name.into(), secret, ..Default::default() };
        auth.create_token(new).await.expect("a token");
        token
    }

    pub(super) fn listener(&self, name: &str) -> &Listener {
        self.listeners.iter().find(|listener| listener.name == name).expect(name)
    }

    /// The resident memory in bytes: `VmRSS` now, or its peak `VmHWM`.
    pub(super) fn memory(&self, field: &str) -> usize {
        let status = fs::read_to_string(self.proc_file("status")).expect("the node runs");
        let line = status.lines().find(|line| line.starts_with(field)).expect(field);
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<usize>().ok()).expect(line) << 10
    }

    /// Lets the peak begin again, and returns the resident memory.
    pub(super) fn reset_peak(&self) -> usize {
        fs::write(self.proc_file("clear_refs"), "5").expect("the node is this user's");
        self.memory("VmRSS")
    }

    fn proc_file(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.cluster.pid(1).expect("it is a process"))
    }

    pub(super) fn metric(&self, name: &str) -> usize {
        let (_, text) = page(self.cluster.admin_address(1), "/metrics").expect("it answers");
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.and_then(|value| value.parse().ok()).expect(name)
    }

    pub(super) async fn connect(&self, from: Ipv4Addr) -> io::Result<Http2> {
        Ok(Http2::new(self.listener("client").port.connect(from).await?, DEFAULT_WINDOW))
    }

    /// Asks as a supervisor does.
    pub(super) async fn probe(&self, route: &str) -> io::Result<()> {
        let mut socket = self.listener("admin, HTTP/1.1").port.connect(HOME).await?;
        http_call(&mut socket, route, None, "").await
    }

    /// Checks that probes are answered, and that the administrator can connect.
    pub(super) async fn admits_operators(&self) -> io::Result<()> {
        self.probe("GET /readyz").await?;
        self.connect(HOME).await?.call(HEALTH_CHECK, None, &()).await?;
        self.listener("client").visit(HOME, &self.admin).await
    }

    /// Connects the tenant, and opens its watch.
    pub(super) async fn tenant(&self) -> io::Result<Tenant> {
        let (mut client, token) = (self.connect(HOME).await?, self.tenant.clone());
        let request = WatchRequest { key: KEY.into(), ..Default::default() };
        let watch = client.request("/quorate.kv.v1.KvService/Watch", Some(&token), &request);
        client.receive(watch, &[]).await?;
        Ok(Tenant { client, token, watch })
    }
}

const KEY: &str = "shop/key";

/// A connection of the tenant with an open watch. Its window has space for ten checks.
pub(super) struct Tenant {
    client: Http2,
    token: Token,
    watch: u32,
}

impl Tenant {
    /// Puts a value that is large enough to count as buffered, sees it in the watch, and takes a lock.
    pub(super) async fn is_served(&mut self) -> io::Result<()> {
        let (token, name) = (Some(&self.token), format!("shop/{}", quorate_runtime::random()));
        let put = PutRequest {
            key: KEY.into(),
            value: format!("{name:>5000}").into(),
            ..Default::default()
        };
        self.client.call("/quorate.kv.v1.KvService/Put", token, &put).await?;
        self.client.receive(self.watch, name.as_bytes()).await?;
        let ttl = Some(proto(Duration::from_secs(5)));
        let acquire = AcquireRequest { name, ttl, ..Default::default() };
        self.client.call("/quorate.lock.v1.LockService/Acquire", token, &acquire).await
    }
}
