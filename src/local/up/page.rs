//! The web page of `up`: its port, its orders to the supervisor, and opening it in a browser.

use std::{env, net::SocketAddr, pin::Pin, process::Stdio, sync::Arc, time::Duration};

use tokio::{
    net::TcpStream,
    process::Command,
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::local::up::{Error, UpOptions, directory::OTHER_PORTS, screen::say};
use quorate_client::Client;
use quorate_web::{
    Access, PageToken, Site,
    live::{Action, Lab, Processes},
};
pub(super) use quorate_web::{Listener, Server};

/// The maximum number of orders in the supervisor's queue.
const ORDERS_MAX: usize = 16;

/// The time limit for reaching the page by the host of `--expose`.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// What the page wants done to a node's process.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) node: u64,
    pub(super) action: Action,
    pub(super) done: oneshot::Sender<Result<(), String>>,
}

#[derive(Debug)]
struct Orders(mpsc::Sender<Order>);

impl Processes for Orders {
    fn act(
        &self,
        node: u64,
        action: Action,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async move {
            let (done, outcome) = oneshot::channel();
            // An order that is not delivered drops `done`.
            drop(self.0.send(Order { node, action, done }).await);
            outcome.await.unwrap_or_else(|_| Err("the cluster is stopping".to_owned()))
        })
    }
}

/// Takes the base port. The page uses plaintext even with `--tls`, because browsers do not trust the
/// cluster's CA.
pub(super) async fn bind(options: &UpOptions) -> Result<Listener, Error> {
    let mut address = SocketAddr::from(([127, 0, 0, 1], options.base_port));
    let mut access = Access::default();
    if let Some(host) = &options.expose {
        address.set_ip([0, 0, 0, 0].into());
        access.names.push(host.clone());
        access.token = Some(PageToken::generate());
    }
    let bound = Listener::bind(address, access).await;
    let listener = bound
        .map_err(|why| Error::new(format!("{address}, for the web page: {why}"), OTHER_PORTS))?;
    if let Some(host) = &options.expose {
        check_host(host, options.base_port).await?;
    }
    Ok(listener)
}

/// The page and local commands also use the host that the nodes advertise, so it must lead here.
async fn check_host(host: &str, port: u16) -> Result<(), Error> {
    let why = match timeout(HOST_TIMEOUT, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response".to_owned(),
    };
    Err(Error::new(
        format!("--expose {host} does not lead to this machine: {why}"),
        "give one of its own names or addresses, or none behind mapped ports",
    ))
}

pub(super) fn url(listener: &Listener) -> Option<&str> {
    Some(listener.url())
}

/// Serves the page. Only that of a laboratory sends orders.
pub(super) fn serve(
    listener: Listener,
    client: Client,
    options: &UpOptions,
) -> (Server, mpsc::Receiver<Order>) {
    if options.lab.is_some_and(|lab| lab.open) {
        tokio::spawn(open_in_browser(listener.url().to_owned()));
    }
    let (sender, orders) = mpsc::channel(ORDERS_MAX);
    let lab =
        options.lab.map(|lab| Lab { processes: Some(Arc::new(Orders(sender))), rate: lab.rate });
    let simulator = Some(options.program.clone());
    (listener.serve(Site { client, allow_changes: true, lab, simulator }), orders)
}

pub(crate) async fn open_in_browser(url: String) {
    let default = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let browser = env::var_os("BROWSER").filter(|name| !name.is_empty());
    let mut command = Command::new(browser.unwrap_or_else(|| default.into()));
    // Ctrl-C must not close the user's browser.
    command.arg(&url).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if !command.status().await.is_ok_and(|status| status.success()) {
        say(format_args!("cannot start a browser; open {url} in one"));
    }
}
