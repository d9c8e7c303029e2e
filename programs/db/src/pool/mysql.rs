//! A pool for a MySQL or MariaDB URL, whose parameters are options of their clients.
//!
//! An option that only one of the two clients has means what it means there. If both have it, the stricter
//! meaning counts. sqlx must see TLS whenever the server does, because their login depends on that. So the
//! tunnel also accepts TLS from sqlx, with a certificate that serves nothing else.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use rustls::{
    ServerConfig,
    pki_types::PrivateKeyDer,
    version::{TLS12, TLS13},
};
use socket2::TcpKeepalive;
use sqlx::{
    ConnectOptions as _, MySqlPool,
    mysql::{MySqlConnectOptions, MySqlSslMode},
};
use tokio::{io::AsyncReadExt as _, net::UnixStream};
use tokio_rustls::TlsAcceptor;
use url::Url;

use super::{
    libpq::unknown,
    tls::{Pem, Roots, Tls, explain},
    tunnel::{self, Address, CANNOT_CONNECT, CONNECT_TIMEOUT, Dialer, Entrance, Socket, Stream},
};

/// The parameters that sqlx applies itself.
const OF_SQLX: [&str; 4] = ["charset", "collation", "statement-cache-capacity", "timezone"];
const OURS: [&str; 10] = [
    "ssl",
    "ssl-mode",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "ssl-crl",
    "ssl-verify-server-cert",
    "tls-version",
    "connect-timeout",
    "socket",
];
/// The length of the packet SSLRequest with its header. A login is longer.
const TLS_REQUEST_BYTES: usize = 36;
/// The first byte of an error packet, and the number CR_CONNECTION_ERROR.
const ERROR: [u8; 3] = [0xff, 0xd2, 0x07];

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Mode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

type Parameters = BTreeMap<&'static str, String>;

struct Route {
    host: String,
    port: u16,
    socket: Option<Address>,
    mode: Mode,
    tls: Tls,
    dialer: Dialer,
    acceptor: TlsAcceptor,
}

/// Connects to nothing yet.
pub(crate) fn mysql(text: &str) -> Result<MySqlPool, String> {
    let servers = text.split(['/', '?']).nth(2).and_then(|part| part.rsplit('@').next());
    if servers.is_some_and(|servers| servers.contains(',')) {
        return Err("it has several hosts; use one address that follows the primary".to_owned());
    }
    let remedy = "write / as %2F, ? as %3F, # as %23 and @ as %40 in names and passwords";
    let mut url = Url::parse(text).map_err(|error| format!("{error}; {remedy}"))?;
    // Such a URL has a password that passes as a port, or parameters that would be ignored.
    if url.fragment().is_some() || url.path().contains('@') {
        return Err(remedy.to_owned());
    }
    let parameters = parameters(&url)?;
    let (mode, tls) = tls(&parameters)?;
    let timeout = match parameters.get("connect-timeout").map(|text| text.parse::<u16>()) {
        None => CONNECT_TIMEOUT,
        Some(Ok(seconds @ 1..)) => Duration::from_secs(seconds.into()),
        Some(_) => return Err("connect-timeout is wrong; give it seconds, from 1".to_owned()),
    };
    let rest = parameters.iter().filter(|(name, _)| OF_SQLX.contains(name));
    url.query_pairs_mut().clear().extend_pairs(rest);
    let login = MySqlConnectOptions::from_url(&url).map_err(|error| error.to_string())?;
    let route = Arc::new(Route {
        host: login.get_host().trim_matches(['[', ']']).to_owned(),
        port: login.get_port(),
        socket: parameters.get("socket").map(|path| Address::Unix(path.into())),
        mode,
        tls,
        dialer: Dialer { timeout, keepalive: Some(TcpKeepalive::new()), user_timeout: None },
        acceptor: acceptor().map_err(|error| format!("cannot prepare TLS: {error}"))?,
    });
    let entrance = Entrance::open()?;
    let inner =
        if mode == Mode::Disabled { MySqlSslMode::Disabled } else { MySqlSslMode::Preferred };
    let login = login.host("localhost").socket(entrance.path()).ssl_mode(inner);
    entrance.serve(move |client| route.clone().tunnel(client));
    Ok(tunnel::pool(timeout).connect_lazy_with(login))
}

/// The last value of a parameter counts.
fn parameters(url: &Url) -> Result<Parameters, String> {
    let known = OURS.into_iter().chain(OF_SQLX);
    let mut all = Parameters::new();
    for (key, value) in url.query_pairs() {
        // The clients accept `_` for `-`, and sqlx has names such as `sslmode` and `time-zone`.
        let is_key = |name: &&str| name.replace('-', "") == key.replace(['-', '_'], "");
        let Some(name) = known.clone().find(is_key) else {
            return Err(unknown(&key, false, known));
        };
        if value.contains('=') && !value.contains("-----BEGIN") {
            return Err(format!("the value of {name} contains =; join parameters with &"));
        }
        all.insert(name, value.into_owned());
    }
    Ok(all)
}

fn flag(parameters: &Parameters, name: &str) -> Result<Option<bool>, String> {
    match parameters.get(name).map(|value| value.to_ascii_lowercase()).as_deref() {
        None => Ok(None),
        Some("" | "1" | "true" | "on") => Ok(Some(true)),
        Some("0" | "false" | "off") => Ok(Some(false)),
        Some(_) => Err(format!("{name} has an unsupported value; use true or false")),
    }
}

fn mode(parameters: &Parameters) -> Result<Mode, String> {
    let named = match parameters.get("ssl-mode").map(|mode| mode.to_ascii_lowercase()).as_deref() {
        None => None,
        Some("disabled") => Some(Mode::Disabled),
        Some("preferred") => Some(Mode::Preferred),
        Some("required") => Some(Mode::Required),
        Some("verify_ca") => Some(Mode::VerifyCa),
        Some("verify_identity") => Some(Mode::VerifyIdentity),
        Some(_) => {
            let modes = "disabled, preferred, required, verify_ca, verify_identity";
            return Err(format!("ssl-mode has an unsupported value; use one of {modes}"));
        }
    };
    let ssl = flag(parameters, "ssl")?;
    let verifies = flag(parameters, "ssl-verify-server-cert")?;
    let has_files =
        ["ssl-ca", "ssl-cert", "ssl-key"].iter().any(|name| parameters.contains_key(name));
    let demands = [
        named,
        ssl.map(|is_on| if is_on { Mode::Required } else { Mode::Disabled }),
        (verifies == Some(true)).then_some(Mode::VerifyIdentity),
        (has_files && named != Some(Mode::Disabled)).then_some(Mode::Required),
    ];
    let strictest = demands.into_iter().flatten().max_by_key(|mode| *mode as u8);
    if demands.contains(&Some(Mode::Disabled)) && strictest != Some(Mode::Disabled) {
        return Err("one parameter turns TLS off, and another needs it; remove one".to_owned());
    }
    Ok(strictest.unwrap_or(Mode::Preferred))
}

fn tls(parameters: &Parameters) -> Result<(Mode, Tls), String> {
    let mode = mode(parameters)?;
    let [ca, certificate, key, revocations] =
        ["ssl-ca", "ssl-cert", "ssl-key", "ssl-crl"].map(|name| {
            parameters.get(name).map(|value| Pem { setting: name.into(), value: value.clone() })
        });
    let roots = ca.map(Roots::File).or((mode == Mode::VerifyIdentity).then_some(Roots::System));
    if roots.is_none() && (mode == Mode::VerifyCa || revocations.is_some()) {
        return Err("ssl-mode=verify_ca and ssl-crl need a CA; add ssl-ca=FILE".to_owned());
    }
    let mut versions = Vec::new();
    for name in parameters.get("tls-version").map_or("TLSv1.2,TLSv1.3", String::as_str).split(',') {
        match name.to_ascii_lowercase().as_str() {
            "tlsv1.3" => versions.push(&TLS13),
            "tlsv1.2" => versions.push(&TLS12),
            "tlsv1" | "tlsv1.0" | "tlsv1.1" => {}
            _ => return Err("tls-version has an unsupported value; list TLSv1.2 or TLSv1.3".into()),
        }
    }
    let tls = Tls {
        roots,
        revocations,
        checks_name: mode == Mode::VerifyIdentity,
        // One file may have both.
        identity: certificate.clone().or(key.clone()).zip(key.or(certificate)),
        versions,
        sends_name: true,
        roots_parameter: "ssl-ca",
    };
    if mode != Mode::Disabled {
        tls.check()?;
    }
    Ok((mode, tls))
}

fn acceptor() -> Result<TlsAcceptor, Box<dyn std::error::Error>> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(super::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)?;
    Ok(Arc::new(config).into())
}

impl Route {
    async fn tunnel(self: Arc<Self>, mut client: UnixStream) -> io::Result<()> {
        let (address, greeting, mut server) = match self.dial().await {
            Ok(greeted) => greeted,
            Err(why) => return refuse(&mut client, &why).await,
        };
        tunnel::send(&mut client, &greeting).await?;
        // sqlx asks for TLS if the greeting offers it.
        let mut packet = read_packet(&mut client).await?;
        let request = (packet.len() == TLS_REQUEST_BYTES).then(|| packet.clone());
        let mut client: Stream = Box::new(client);
        if request.is_some() {
            client = Box::new(self.acceptor.accept(client).await?);
            packet = read_packet(&mut client).await?;
        }
        let login = async {
            if let Some(request) = request {
                tunnel::send(&mut server, &request).await.map_err(explain)?;
                server = self.tls.connect(&self.host, server).await?;
            } else if self.mode >= Mode::Required {
                return Err("the URL needs TLS; set ssl_cert and ssl_key in the server".to_owned());
            }
            Ok((tunnel::ask(&mut server, &packet).await.map_err(explain)?, server))
        };
        match self.dialer.limited(login).await {
            Ok((first, server)) => tunnel::forward(client, first, server).await,
            Err(why) => refuse(&mut client, &format!("{address}: {why}")).await,
        }
    }

    /// The first address that answers, its greeting, and the connection.
    async fn dial(&self) -> Result<(Address, Vec<u8>, Stream), String> {
        let addresses = match &self.socket {
            Some(socket) => vec![socket.clone()],
            None => self.dialer.resolve(&self.host, self.port).await?,
        };
        let mut failures = Vec::new();
        for address in addresses {
            let attempt = async {
                let mut server = self.dialer.dial(&address).await?;
                Ok((read_packet(&mut server).await.map_err(explain)?, server))
            };
            match self.dialer.limited(attempt).await {
                Ok((greeting, server)) => return Ok((address, greeting, server)),
                Err(why) => failures.push(format!("{address}: {why}")),
            }
        }
        Err(failures.join("; "))
    }
}

/// One packet with its header: three bytes of length, and a sequence number.
async fn read_packet(stream: &mut impl Socket) -> io::Result<Vec<u8>> {
    let header = stream.read_u32_le().await?;
    let mut packet = header.to_le_bytes().to_vec();
    packet.resize(4 + (header & 0xff_ffff) as usize, 0);
    stream.read_exact(&mut packet[4..]).await?;
    Ok(packet)
}

/// Gives sqlx a failure as an error of a server. sqlx does not check the sequence number.
async fn refuse(client: &mut impl Socket, why: &str) -> io::Result<()> {
    let text = format!("#{CANNOT_CONNECT}{why}");
    let header = ((ERROR.len() + text.len()) as u32).to_le_bytes();
    tunnel::send(client, &[&header[..], &ERROR, text.as_bytes()].concat()).await
}
