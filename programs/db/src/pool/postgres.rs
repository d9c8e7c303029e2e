//! A pool for a PostgreSQL URL. Its tunnel chooses among the hosts, and negotiates TLS as `sslmode` demands.

use std::{
    io,
    net::IpAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use rustls::version::{TLS12, TLS13};
use socket2::TcpKeepalive;
use sqlx::{
    ConnectOptions as _, Connection as _, Executor as _, PgPool, Row as _,
    postgres::{PgConnectOptions, PgSslMode},
};
use tokio::{io::AsyncReadExt as _, net::UnixStream};
use url::Url;

use super::{
    libpq::Parameters,
    tls::{Roots, Tls, explain},
    tunnel::{self, Address, CANNOT_CONNECT, CONNECT_TIMEOUT, Dialer, Entrance, Stream},
};

const DEFAULT_PORT: u16 = 5432;
/// Where packages of PostgreSQL put its socket.
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
/// The time limit for `connect_timeout=0`, which means none.
const NO_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// The message SSLRequest: its length and its code.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
/// The first byte of the message ErrorResponse.
const ERROR: u8 = b'E';

struct Host {
    /// A name, an address, or the folder of a socket.
    name: String,
    /// Replaces the lookup of the name.
    address: Option<IpAddr>,
    port: u16,
}

struct Route {
    hosts: Vec<Host>,
    /// The value of `target_session_attrs`.
    role: String,
    /// The index of the host that had the role last. A dead host before it would delay each connection.
    first: AtomicUsize,
    /// The value of `sslmode`.
    mode: String,
    tls: Tls,
    dialer: Dialer,
    login: PgConnectOptions,
}

/// Connects to nothing yet.
pub(crate) fn postgres(url: &str) -> Result<PgPool, String> {
    let parameters = Parameters::parse(url)?;
    let hosts = hosts(&parameters)?;
    let (mode, tls) = tls(&parameters)?;
    if mode != "disable" && hosts.iter().any(|host| host.address.is_some() || !host.is_socket()) {
        if mode.starts_with("verify") && tls.roots.is_none() {
            return Err(format!(
                "sslmode={mode} needs a CA; add sslrootcert=FILE, or sslrootcert=system for the system's CAs"
            ));
        }
        if tls.checks_name
            && parameters.get("host").is_none()
            && parameters.get("hostaddr").is_some()
        {
            return Err("sslmode=verify-full needs a name; add host beside hostaddr".to_owned());
        }
        tls.check()?;
    }
    let login = login(&parameters, &hosts)?;
    let dialer = dialer(&parameters)?;
    let entrance = Entrance::open()?;
    let options = login.clone().socket(&entrance.folder);
    let pool = tunnel::pool(dialer.timeout * hosts.len() as u32).connect_lazy_with(options);
    let role = parameters.get("target_session_attrs").unwrap_or("any").to_owned();
    let route =
        Arc::new(Route { hosts, role, first: AtomicUsize::new(0), mode, tls, dialer, login });
    entrance.serve(move |mut client| {
        let route = route.clone();
        async move {
            let startup = read_startup(&mut client).await?;
            respond(client, route.choose(&startup).await).await
        }
    });
    Ok(pool)
}

fn hosts(parameters: &Parameters) -> Result<Vec<Host>, String> {
    let [names, addresses, ports] = ["host", "hostaddr", "port"].map(|name| parameters.list(name));
    let count = names.len().max(addresses.len()).max(1);
    let fits = |list: &[&str]| list.is_empty() || list.len() == count;
    if !fits(&names) || !fits(&addresses) || !(fits(&ports) || ports.len() == 1) {
        return Err("host, hostaddr and port have different lengths; give each host its own".into());
    }
    let host = |index: usize| {
        let [name, address, port] =
            [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|item| item.copied().filter(|item| !item.is_empty()));
        let port =
            port.map_or(Some(DEFAULT_PORT), |port| port.parse().ok().filter(|port| *port > 0));
        let port = port.ok_or(
            "a port is no number from 1 to 65535; correct it, or percent-encode the password",
        )?;
        let has_socket = |folder: &&str| Path::new(&format!("{folder}/.s.PGSQL.{port}")).exists();
        let name = name.or(address).or_else(|| SOCKET_FOLDERS.into_iter().find(has_socket));
        let address = address
            .map(str::parse)
            .transpose()
            .map_err(|_| "hostaddr is no IP address; use host")?;
        Ok(Host { name: name.unwrap_or("localhost").to_owned(), address, port })
    };
    (0..count).map(host).collect()
}

fn tls(parameters: &Parameters) -> Result<(String, Tls), String> {
    let is_system = parameters.get("sslrootcert") == Some("system");
    let mode =
        parameters.get("sslmode").unwrap_or(if is_system { "verify-full" } else { "prefer" });
    if is_system && mode != "verify-full" {
        return Err(
            "any server can get a certificate of sslrootcert=system; use sslmode=verify-full"
                .into(),
        );
    }
    let file = parameters.file("sslrootcert", "root.crt").map(Roots::File);
    let certificate = parameters.file("sslcert", "postgresql.crt");
    let sends_certificate = mode != "disable" && parameters.get("sslcertmode") != Some("disable");
    let identity = match certificate {
        Some(certificate) if sends_certificate => {
            let key = parameters.file("sslkey", "postgresql.key");
            Some((certificate, key.ok_or("the client's certificate has no key; add sslkey=FILE")?))
        }
        _ => None,
    };
    // The names of the versions sort as the versions do.
    let least = parameters.get("ssl_min_protocol_version").unwrap_or("tlsv1.2");
    let most = parameters.get("ssl_max_protocol_version").unwrap_or("tlsv1.3");
    let versions = [("tlsv1.3", &TLS13), ("tlsv1.2", &TLS12)].into_iter();
    let versions = versions.filter(|(name, _)| (least..=most).contains(name));
    let tls = Tls {
        roots: if is_system { Some(Roots::System) } else { file },
        revocations: parameters.file("sslcrl", "root.crl"),
        checks_name: mode == "verify-full",
        identity,
        versions: versions.map(|(_, version)| version).collect(),
        sends_name: parameters.get("sslsni") != Some("0"),
        roots_parameter: "sslrootcert",
    };
    Ok((mode.to_owned(), tls))
}

fn dialer(parameters: &Parameters) -> Result<Dialer, String> {
    // Zero chooses the system's default.
    let positive =
        |name| parameters.number::<u32>(name).map(|number| number.filter(|number| *number > 0));
    let seconds = |count: u32| Duration::from_secs(count.into());
    let mut keepalive = TcpKeepalive::new();
    if let Some(idle) = positive("keepalives_idle")? {
        keepalive = keepalive.with_time(seconds(idle));
    }
    if let Some(interval) = positive("keepalives_interval")? {
        keepalive = keepalive.with_interval(seconds(interval));
    }
    if let Some(count) = positive("keepalives_count")? {
        keepalive = keepalive.with_retries(count);
    }
    Ok(Dialer {
        timeout: match parameters.number::<i32>("connect_timeout")? {
            None => CONNECT_TIMEOUT,
            Some(..=0) => NO_TIMEOUT,
            Some(count) => seconds(count.unsigned_abs()),
        },
        keepalive: (parameters.number::<i32>("keepalives")? != Some(0)).then_some(keepalive),
        user_timeout: positive("tcp_user_timeout")?
            .map(|count| Duration::from_millis(count.into())),
    })
}

/// What sqlx sends to whichever host the tunnel chooses.
fn login(parameters: &Parameters, hosts: &[Host]) -> Result<PgConnectOptions, String> {
    // Only a URL gives sqlx `options` as they are. It reads PGOPTIONS itself.
    let mut url = Url::parse("postgres://localhost").expect("it is a URL");
    if let Some(options) = parameters.get("options")
        && parameters.is_in_url("options")
    {
        url.query_pairs_mut().append_pair("options", options);
    }
    let mut login = PgConnectOptions::from_url(&url).map_err(|error| error.to_string())?;
    if let Some(name) =
        parameters.get("application_name").or(parameters.get("fallback_application_name"))
    {
        login = login.application_name(name);
    }
    if let Some(capacity) = parameters.number("statement-cache-capacity")? {
        login = login.statement_cache_capacity(capacity);
    }
    let user = parameters.get("user").unwrap_or(login.get_username()).to_owned();
    let database = parameters.get("dbname").unwrap_or(&user);
    let mut passwords = Vec::from_iter(hosts.iter().map(|host| {
        let name =
            if SOCKET_FOLDERS.contains(&host.name.as_str()) { "localhost" } else { &host.name };
        parameters.password([name, &host.port.to_string(), database, &user]).unwrap_or_default()
    }));
    passwords.dedup();
    let [password] = &passwords[..] else {
        return Err("the password file has different passwords for its hosts; give them one".into());
    };
    // PgBouncer refuses `extra_float_digits`.
    let login = login.port(DEFAULT_PORT).ssl_mode(PgSslMode::Disable).extra_float_digits(None);
    Ok(login.username(&user).database(database).password(password))
}

impl Host {
    fn is_socket(&self) -> bool {
        self.name.starts_with('/')
    }

    async fn addresses(&self, dialer: &Dialer) -> Result<Vec<Address>, String> {
        let Self { name, address, port } = self;
        match address {
            Some(address) => Ok(vec![Address::Tcp((*address, *port).into())]),
            None if self.is_socket() => {
                Ok(vec![Address::Unix(format!("{name}/.s.PGSQL.{port}").into())])
            }
            None => dialer.resolve(name, *port).await,
        }
    }
}

/// A server that has the client's first message, and the first byte of its response.
type Opened = Result<(u8, Stream), String>;

impl Route {
    /// Tries each address of each host, and fails with the reasons of all.
    async fn choose(&self, startup: &[u8]) -> Opened {
        let mut failures = Vec::new();
        let hosts = self.hosts.iter().enumerate().cycle().skip(self.first.load(Relaxed));
        for (index, host) in hosts.take(self.hosts.len()) {
            let addresses = host.addresses(&self.dialer).await;
            for address in addresses.map_err(|why| failures.push(why)).unwrap_or_default() {
                let attempt = async {
                    if self.hosts.len() > 1 || self.role != "any" {
                        self.probe(host, &address).await?;
                    }
                    self.open(host, &address, startup).await
                };
                match self.dialer.limited(attempt).await {
                    Ok(opened) => {
                        self.first.store(if self.role == "any" { 0 } else { index }, Relaxed);
                        return Ok(opened);
                    }
                    Err(why) => failures.push(format!("{address}: {why}")),
                }
            }
        }
        Err(failures.join("; "))
    }

    /// Fails unless the server accepts logins and has the role. Only a session can ask that.
    async fn probe(&self, host: &Host, address: &Address) -> Result<(), String> {
        let entrance = Entrance::open()?;
        let tunnel = async {
            let mut client = entrance.accept().await;
            let startup = read_startup(&mut client).await?;
            respond(client, self.open(host, address, &startup).await).await
        };
        let session = async {
            let mut connection = self.login.clone().socket(&entrance.folder).connect().await?;
            let query = "SELECT pg_catalog.pg_is_in_recovery(), \
                pg_catalog.current_setting('transaction_read_only') = 'on'";
            let row = connection.fetch_one(query).await?;
            connection.close().await?;
            Ok::<(bool, bool), sqlx::Error>((row.try_get(0)?, row.try_get(1)?))
        };
        let (state, _ended) = tokio::join!(session, tunnel);
        let (is_standby, is_read_only) = state.map_err(|error| match error {
            sqlx::Error::Database(error) => error.message().to_owned(),
            other => other.to_string(),
        })?;
        match (self.role.as_str(), is_standby, is_read_only) {
            ("any", ..) | ("primary", false, _) | ("standby", true, _) => Ok(()),
            ("read-write", _, false) | ("read-only", _, true) => Ok(()),
            (role, ..) => Err(format!("the server is not {role}, as target_session_attrs demands")),
        }
    }

    /// With `allow` and `prefer`, a server that refuses the login is asked again in the other way. Unlike in
    /// libpq, a failed handshake never leads to a connection without TLS.
    async fn open(&self, host: &Host, address: &Address, startup: &[u8]) -> Opened {
        let mode = if matches!(address, Address::Unix(_)) { "disable" } else { &self.mode };
        let plain = || async { start(self.dialer.dial(address).await?, startup).await };
        if matches!(mode, "disable" | "allow") {
            let opened = plain().await?;
            if mode == "disable" || opened.0 != ERROR {
                return Ok(opened);
            }
        }
        let mut server = self.dialer.dial(address).await?;
        match tunnel::ask(&mut server, &TLS_REQUEST).await.map_err(explain)? {
            b'S' => {}
            b'N' if matches!(mode, "allow" | "prefer") => return start(server, startup).await,
            b'N' => return Err(format!("sslmode={mode} needs TLS; set ssl=on in the server")),
            _ => {
                return Err(
                    "the server did not respond as PostgreSQL; check the port, and its log".into(),
                );
            }
        }
        let opened = start(self.tls.connect(&host.name, server).await?, startup).await?;
        if mode == "prefer" && opened.0 == ERROR {
            return Ok(plain().await.ok().filter(|(first, _)| *first != ERROR).unwrap_or(opened));
        }
        Ok(opened)
    }
}

async fn start(mut server: Stream, startup: &[u8]) -> Opened {
    Ok((tunnel::ask(&mut server, startup).await.map_err(explain)?, server))
}

async fn read_startup(client: &mut UnixStream) -> io::Result<Vec<u8>> {
    let length = client.read_u32().await?;
    let mut message = length.to_be_bytes().to_vec();
    client.take(u64::from(length).saturating_sub(4)).read_to_end(&mut message).await?;
    Ok(message)
}

/// Connects sqlx with the server, or gives it the failure as an error of a server.
async fn respond(mut client: UnixStream, opened: Opened) -> io::Result<()> {
    match opened {
        Ok((first, server)) => tunnel::forward(client, first, server).await,
        Err(why) => {
            let fields = format!("SFATAL\0C{CANNOT_CONNECT}\0M{why}\0\0");
            let length = (fields.len() as u32 + 4).to_be_bytes();
            tunnel::send(&mut client, &[&[ERROR][..], &length, fields.as_bytes()].concat()).await
        }
    }
}
