//! Reads from etcd 3.4 or later: connects, authenticates, fails over, and pages through a range.

use std::{
    cell::{Cell, RefCell},
    env,
    path::PathBuf,
    sync::Arc,
};

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

use crate::cli::{Error, common::Input};
use quorate_client::{
    self as client, Client,
    balance::{Balancer, Http2Connector, Prefer, Static},
};
use quorate_etcd_proto::{
    etcdserverpb::{
        AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest,
        RangeResponse, auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
    },
    mvccpb::KeyValue,
};
use quorate_net::{self as net, Fault};
use quorate_types::{Duration, KeyRange};

/// A page has at most this many times the keys of the one before, whose sizes may be untypical.
const PAGE_GROWTH_MAX: usize = 4;

/// How many calls are in flight at once.
pub(super) const CALLS_MAX: usize = 16;

/// The intended size of a page, in bytes. etcd limits only the number of keys, so that number
/// follows the size of the previous page.
const PAGE_BYTES: usize = 2 << 20;

/// The most keys of a page. It also bounds the response that etcd builds if they are all large.
const PAGE_KEYS_MAX: usize = 2_048;

/// The largest response that is accepted, in bytes.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The largest file with a password, in bytes.
const PASSWORD_BYTES_MAX: u64 = 4_096;

/// The pause before a call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How to reach etcd. The flags and variables mean what they mean to etcdctl.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Client addresses of etcd, each as HOST:PORT, http://HOST:PORT or https://HOST:PORT
    #[arg(long, required = true, value_name = "ENDPOINTS", value_delimiter = ',')]
    from_etcd: Vec<String>,
    /// Connect to etcd with TLS and trust these CAs (PEM)
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT", hide_env_values = true)]
    etcd_cacert: Option<PathBuf>,
    /// Client certificate for etcd (PEM)
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", hide_env_values = true)]
    #[arg(requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// Private key of --etcd-cert (PEM)
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", hide_env_values = true)]
    #[arg(requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// User of etcd; or set ETCDCTL_USER to NAME or NAME:PASSWORD
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
    /// File with that user's password; - reads standard input; or set ETCDCTL_PASSWORD
    #[arg(long, value_name = "FILE")]
    etcd_password_file: Option<Input>,
}

impl SourceArgs {
    /// The addresses without their scheme, and whether they use TLS.
    fn addresses(&self) -> Result<(Vec<Arc<str>>, bool), Error> {
        let mut addresses = Vec::new();
        let mut schemes = Vec::new();
        for endpoint in &self.from_etcd {
            let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
            addresses.push(address.trim().trim_end_matches('/').into());
            schemes.push(scheme.trim());
        }
        schemes.dedup();
        match schemes[..] {
            [""] => Ok((addresses, self.etcd_cacert.is_some() || self.etcd_cert.is_some())),
            ["http"] => Ok((addresses, false)),
            ["https"] => Ok((addresses, true)),
            _ => Err(usage("--from-etcd needs the same scheme everywhere: http, https or none")),
        }
    }

    /// Also returns why a node would refuse the client certificate, if it would.
    fn tls(&self) -> Result<(Http2Connector, Option<String>), Error> {
        let Some(ca) = &self.etcd_cacert else {
            return Err(usage("TLS to etcd needs --etcd-cacert; the system's CAs are not used"));
        };
        let failed = |error: net::Error| Error::failed(error.to_string());
        let own = self.etcd_cert.as_deref().zip(self.etcd_key.as_deref());
        let (config, flaw) = net::foreign_client_config(ca, own).map_err(failed)?;
        Ok((Http2Connector::new().tls(config), flaw))
    }

    /// Other users of the machine see the command line, so the password is never taken from it.
    fn login(&self) -> Result<Option<AuthenticateRequest>, Error> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let password = match &self.etcd_password_file {
            Some(file) => {
                let text = file.text(PASSWORD_BYTES_MAX);
                let text = text.map_err(|error| Error::failed(format!("{file}: {error}")))?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            None => variable("ETCDCTL_PASSWORD"),
        };
        let (name, password) = match (self.etcd_user.clone(), variable("ETCDCTL_USER"), password) {
            (None, None, None) => return Ok(None),
            (None, None, Some(_)) => return Err(usage("etcd's password also needs --etcd-user")),
            (Some(name), _, Some(password)) | (None, Some(name), Some(password)) => {
                (name, password)
            }
            (None, Some(both), None) if both.contains(':') => {
                let (name, password) = both.split_once(':').expect("it has a colon");
                (name.to_owned(), password.to_owned())
            }
            (Some(both), ..) if both.contains(':') => {
                return Err(usage(
                    "others can see --etcd-user: put NAME:PASSWORD into ETCDCTL_USER",
                ));
            }
            _ => return Err(usage("etcd's user needs --etcd-password-file or ETCDCTL_PASSWORD")),
        };
        Ok(Some(AuthenticateRequest { name, password }))
    }
}

fn usage(what: &str) -> Error {
    Error::Usage(what.to_owned())
}

/// A range of keys in an etcd cluster.
pub(super) struct Source {
    pub(super) range: KeyRange,
    /// Why a node would refuse the client certificate, and the remedy.
    pub(super) certificate_flaw: Option<String>,
    balancer: Balancer,
    addresses: Vec<Arc<str>>,
    /// The position of the address that gets the calls until one fails.
    preferred: Cell<usize>,
    login: Option<AuthenticateRequest>,
    /// The metadata with the token; `None` if a token must be requested.
    credential: RefCell<Option<MetadataMap>>,
    /// The time limit of an attempt.
    timeout: Duration,
    /// How long a call is repeated once etcd has answered; a wrong address fails sooner.
    reconnect_timeout: Duration,
    has_answered: Cell<bool>,
}

/// The state of the range at one revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) revision: u64,
    pub(super) keys: u64,
    /// The id of the cluster that has answered.
    pub(super) cluster_id: u64,
}

impl Source {
    /// Takes the time limits from `client`.
    pub(super) fn new(args: &SourceArgs, range: KeyRange, client: &Client) -> Result<Self, Error> {
        let (addresses, has_tls) = args.addresses()?;
        let endpoints = Static::parse(&addresses);
        let endpoints = endpoints.map_err(|error| Error::Usage(format!("--from-etcd: {error}")))?;
        let (connector, certificate_flaw) =
            if has_tls { args.tls()? } else { (Http2Connector::new(), None) };
        Ok(Self {
            range,
            certificate_flaw,
            login: args.login()?,
            balancer: Balancer::builder().connect(connector).resolve(endpoints),
            addresses,
            preferred: Cell::new(0),
            credential: RefCell::new(None),
            timeout: client.timeout(),
            reconnect_timeout: client.reconnect_timeout(),
            has_answered: Cell::new(false),
        })
    }

    /// The newest revision, and the number of keys in the range.
    pub(super) async fn head(&self) -> Result<Head, Error> {
        let request = RangeRequest { count_only: true, ..self.request() };
        let answer = self.read(request).await.map_err(|error| self.failed(&error))?;
        let header = answer.header.unwrap_or_default();
        let keys = answer.count.unsigned_abs();
        Ok(Head { revision: header.revision.unsigned_abs(), keys, cluster_id: header.cluster_id })
    }

    /// The keys at a revision. They always have their values: without them etcd 3.7 omits the
    /// leases too.
    pub(super) fn pages(&self, revision: u64) -> Pages<'_> {
        let request = RangeRequest { revision: revision.cast_signed(), limit: 1, ..self.request() };
        Pages { source: self, request: Some(request) }
    }

    /// The ids of all leases.
    pub(super) async fn lease_ids(&self) -> Result<Vec<i64>, Error> {
        let answer = self.call(LeaseLeasesRequest {}, async |balancer, request| {
            let mut stub = LeaseClient::new(balancer).max_decoding_message_size(RESPONSE_BYTES_MAX);
            stub.lease_leases(request).await
        });
        let answer = answer.await.map_err(|error| self.failed(&error))?;
        Ok(answer.leases.iter().map(|lease| lease.id).collect())
    }

    /// These leases with their granted TTLs, in any order; `None` for one that has ended.
    pub(super) async fn ttls(
        &self,
        ids: impl IntoIterator<Item = i64>,
    ) -> Result<Vec<(i64, Option<i64>)>, Error> {
        stream::iter(ids).map(|id| self.ttl(id)).buffer_unordered(CALLS_MAX).try_collect().await
    }

    async fn ttl(&self, id: i64) -> Result<(i64, Option<i64>), Error> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let answer = self.call(request, async |balancer, request| {
            LeaseClient::new(balancer).lease_time_to_live(request).await
        });
        let granted = answer.await.map_err(|error| self.failed(&error))?.granted_ttl;
        Ok((id, (granted > 0).then_some(granted)))
    }

    fn request(&self) -> RangeRequest {
        let (key, range_end) = self.range.clone().into_wire();
        RangeRequest { key, range_end, ..Default::default() }
    }

    async fn read(&self, request: RangeRequest) -> Result<RangeResponse, client::Error> {
        let answer = self.call(request, async |balancer, request| {
            let mut stub = KvClient::new(balancer).max_decoding_message_size(RESPONSE_BYTES_MAX);
            stub.range(request).await
        });
        answer.await
    }

    /// Sends a read, and repeats it at the next address after a transient failure.
    async fn call<Q: Clone, R>(
        &self,
        message: Q,
        send: impl AsyncFn(Balancer, Request<Q>) -> Result<Response<R>, Status>,
    ) -> Result<R, client::Error> {
        let began = Instant::now();
        let mut failures = 0;
        loop {
            let preferred = self.preferred.get();
            let attempt = async {
                let mut request = self.addressed(message.clone());
                *request.metadata_mut() = self.credential().await?;
                send(self.balancer.clone(), request).await
            };
            let error = client::Error::from(match timeout(self.timeout, attempt).await {
                Ok(Ok(response)) => {
                    self.has_answered.set(true);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => {
                    Status::deadline_exceeded(format!("no response within {:?}", self.timeout))
                }
            });
            if self.login.is_some() && is_token_stale(&error) {
                self.credential.replace(None);
            } else if !is_transient(&error) {
                return Err(error);
            }
            failures += 1;
            let limit = if self.has_answered.get() { self.reconnect_timeout } else { self.timeout };
            if failures >= self.addresses.len() && began.elapsed() >= limit {
                return Err(error);
            }
            self.preferred.set((preferred + 1) % self.addresses.len());
            sleep(RETRY_PAUSE).await;
        }
    }

    fn addressed<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Prefer(Arc::clone(&self.addresses[self.preferred.get()])));
        request
    }

    async fn credential(&self) -> Result<MetadataMap, Status> {
        let known = self.credential.borrow().clone();
        let (None, Some(login)) = (&known, &self.login) else {
            return Ok(known.unwrap_or_default());
        };
        let mut metadata = MetadataMap::new();
        let mut stub = AuthClient::new(self.balancer.clone());
        match stub.authenticate(self.addressed(login.clone())).await {
            Ok(response) => {
                let token = response.into_inner().token.parse();
                metadata.insert("token", token.map_err(|_| Status::data_loss("invalid token"))?);
            }
            Err(status) if status.message().ends_with("authentication is not enabled") => {}
            Err(status) => return Err(status),
        }
        self.credential.replace(Some(metadata.clone()));
        Ok(metadata)
    }

    fn failed(&self, error: &client::Error) -> Error {
        let message = error.message();
        // etcd reports a wrong or missing login as an invalid argument.
        let is_unknown = error.code() == Code::InvalidArgument && message.contains("user");
        let hint = if error.tls_fault().is_some() {
            "check the scheme of --from-etcd, --etcd-cacert and --etcd-cert"
        } else if message.ends_with("has been compacted") {
            "etcd discarded the revision that was being copied; stop what compacts it, such as \
             kube-apiserver or --auto-compaction-retention"
        } else if is_unknown {
            "pass a user of etcd with --etcd-user and --etcd-password-file"
        } else if error.is_denied() {
            "pass a user that may read all these keys, or select fewer with --prefix"
        } else if !self.has_answered.get() {
            "check --from-etcd and `etcdctl endpoint health`; TLS needs --etcd-cacert"
        } else {
            "check --from-etcd and `etcdctl endpoint health`, or increase --timeout"
        };
        Error::with_hint(format!("etcd at {}: {message}", self.addresses.join(", ")), hint)
            .with_status(if is_unknown { Code::Unauthenticated } else { error.code() })
    }
}

/// Whether the token has expired, or is older than a change of etcd's users.
fn is_token_stale(error: &client::Error) -> bool {
    error.code() == Code::Unauthenticated || error.message().ends_with("auth store is old")
}

/// Whether this side or the other refused the response for its size.
fn is_too_large(error: &client::Error) -> bool {
    ["too large", "larger than max"].iter().any(|text| error.message().contains(text))
}

fn is_transient(error: &client::Error) -> bool {
    match error.code() {
        _ if is_too_large(error) || error.tls_fault().is_some_and(Fault::stays) => false,
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::ResourceExhausted
        | Code::Unknown
        | Code::Internal
        | Code::Cancelled => true,
        _ => error.message().ends_with("not supported for learner"),
    }
}

/// The keys of a [`Source`] at one revision, in ascending order.
pub(super) struct Pages<'a> {
    source: &'a Source,
    /// The request for the next page; `None` after the last.
    request: Option<RangeRequest>,
}

impl Pages<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(mut request) = self.request.take() else { return Ok(None) };
        let page = loop {
            match self.source.read(request.clone()).await {
                Ok(page) => break page,
                Err(error) if is_too_large(&error) && request.limit > 1 => request.limit = 1,
                Err(error) => return Err(self.source.failed(&error)),
            }
        };
        if let Some(last) = page.kvs.last()
            && page.more
        {
            let keys = page.kvs.len();
            let fitting = keys * PAGE_BYTES / page.encoded_len();
            request.limit = fitting.clamp(1, PAGE_KEYS_MAX.min(PAGE_GROWTH_MAX * keys)) as i64;
            // A key with a zero byte appended is the next possible key.
            request.key = [&last.key[..], &[0]].concat().into();
            self.request = Some(request);
        }
        Ok(Some(page.kvs))
    }
}
