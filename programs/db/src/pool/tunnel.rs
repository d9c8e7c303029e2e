//! The two ends of a tunnel: the socket that only this process can use, and the connection to a server.

use std::{
    fmt::{self, Display},
    fs,
    hash::{BuildHasher as _, RandomState},
    io,
    net::SocketAddr,
    path::PathBuf,
    process,
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use sqlx::pool::PoolOptions;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, split},
    net::{TcpStream, UnixListener, UnixStream, lookup_host},
    time::timeout,
};

/// The time limit of connecting to one server, unless the URL has its own.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The SQLSTATE with which a tunnel reports that it has no connection to a server.
pub(super) const CANNOT_CONNECT: &str = "08001";
/// The name that sqlx appends to the folder of PostgreSQL's socket, for the port 5432.
const SOCKET: &str = ".s.PGSQL.5432";
/// Linux has names of sockets outside of the file system, so an image needs no writable folder.
const IS_ABSTRACT: bool = cfg!(target_os = "linux");

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}
pub(super) type Stream = Box<dyn Socket>;

/// The socket to which sqlx connects.
pub(super) struct Entrance {
    pub(super) folder: PathBuf,
    listener: UnixListener,
}

impl Entrance {
    pub(super) fn open() -> Result<Self, String> {
        let name = format!("quorate-db-{:x}", RandomState::new().hash_one(process::id()));
        let failed = |error| format!("cannot open a Unix socket for its connections: {error}");
        let folder = PathBuf::from(format!("{}{name}", if IS_ABSTRACT { "\0" } else { "/tmp/" }));
        if !IS_ABSTRACT {
            fs::create_dir(&folder).map_err(failed)?;
        }
        Ok(Self { listener: UnixListener::bind(folder.join(SOCKET)).map_err(failed)?, folder })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.folder.join(SOCKET)
    }

    /// The next connection of this process. Another process would get the use of our client certificate.
    pub(super) async fn accept(&self) -> UnixStream {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let peer = stream.peer_cred().ok().and_then(|peer| peer.pid());
            if peer == Some(process::id().cast_signed()) {
                return stream;
            }
        }
    }

    /// Serves each connection in a task of its own, until the process ends.
    pub(super) fn serve<F>(self, tunnel: impl Fn(UnixStream) -> F + Send + 'static)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        tokio::spawn(async move {
            loop {
                let client = self.accept().await;
                // sqlx reports a tunnel that has ended.
                tokio::spawn(tunnel(client));
            }
        });
    }
}

impl Drop for Entrance {
    fn drop(&mut self) {
        if !IS_ABSTRACT {
            let _removed = fs::remove_dir_all(&self.folder);
        }
    }
}

/// The options of a pool whose tunnel needs at most `limit`. The pool waits longer, to get the reason.
pub(super) fn pool<DB: sqlx::Database>(limit: Duration) -> PoolOptions<DB> {
    PoolOptions::new().acquire_timeout(limit + Duration::from_secs(1))
}

#[derive(Clone)]
pub(super) enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(formatter),
            Self::Unix(path) => path.display().fmt(formatter),
        }
    }
}

/// How to connect to a server.
pub(super) struct Dialer {
    pub(super) timeout: Duration,
    pub(super) keepalive: Option<TcpKeepalive>,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has this option"))]
    pub(super) user_timeout: Option<Duration>,
}

impl Dialer {
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Result<Vec<Address>, String> {
        let found = timeout(self.timeout, lookup_host((host, port))).await;
        let found = found.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let unknown = |error| format!("cannot resolve {host}: {error}; check the host in its URL");
        Ok(found.map_err(unknown)?.map(Address::Tcp).collect())
    }

    pub(super) async fn dial(&self, address: &Address) -> Result<Stream, String> {
        let stream = match address {
            Address::Tcp(address) => self.tcp(address).await,
            Address::Unix(path) => UnixStream::connect(path).await.map(|unix| Box::new(unix) as _),
        };
        stream.map_err(|error| no_answer(&error.kind()))
    }

    async fn tcp(&self, address: &SocketAddr) -> io::Result<Stream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        if let Some(keepalive) = &self.keepalive {
            SockRef::from(&stream).set_tcp_keepalive(keepalive)?;
        }
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_user_timeout(self.user_timeout)?;
        Ok(Box::new(stream))
    }

    /// Gives one attempt its time limit.
    pub(super) async fn limited<T>(
        &self,
        attempt: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let late = |_| Err(no_answer(&format!("waited {:?}", self.timeout)));
        timeout(self.timeout, attempt).await.unwrap_or_else(late)
    }
}

fn no_answer(why: &dyn Display) -> String {
    format!("no server answers ({why}); check the host and the port in its URL")
}

/// Sends a message, and returns the first byte of the response. It reads no further: bytes that precede a
/// TLS handshake must not pass as encrypted ones (CVE-2021-23222).
pub(super) async fn ask(server: &mut Stream, message: &[u8]) -> io::Result<u8> {
    send(server, message).await?;
    server.read_u8().await
}

pub(super) async fn send(stream: &mut impl Socket, message: &[u8]) -> io::Result<()> {
    stream.write_all(message).await?;
    stream.flush().await
}

/// Sends `first` to the client, and then copies in both directions until either side closes.
pub(super) async fn forward(mut client: impl Socket, first: u8, server: Stream) -> io::Result<()> {
    send(&mut client, &[first]).await?;
    let (mut requests, mut to_client) = split(client);
    let (mut responses, mut to_server) = split(server);
    tokio::select! {
        ended = copy(&mut requests, &mut to_server) => ended?,
        ended = copy(&mut responses, &mut to_client) => ended?,
    };
    to_server.shutdown().await
}
