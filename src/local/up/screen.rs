//! The output of `up`: the table of endpoints and the commands to copy on standard output,
//! everything else on standard error.
//!
//! Errors are ignored: a closed terminal must not keep the cluster from being stopped.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
    path::Path,
};

use crate::{local::up::directory, server::Adapter};
use quorate_harness::node::process::{NodeSpec, shell_word};

/// Prints a line.
pub(super) fn say(line: impl Display) {
    let _gone = writeln!(io::stderr(), "{line}");
}

/// A progress line that is overwritten on a terminal; does nothing if there is no terminal.
#[derive(Debug)]
pub(super) struct Progress {
    shown: Option<String>,
    terminal: bool,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { shown: None, terminal: io::stderr().is_terminal() }
    }

    /// Shows the progress.
    pub(super) fn show(&mut self, line: String) {
        if self.terminal && self.shown.as_ref() != Some(&line) {
            let _gone = write!(io::stderr(), "\r\x1b[K{line}");
            self.shown = Some(line);
        }
    }

    /// Removes the line.
    pub(super) fn clear(&mut self) {
        if self.shown.take().is_some() {
            let _gone = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// How to print commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hints<'a> {
    /// How the user typed the path of the program.
    pub(super) typed_as: &'a str,
    /// Whether to include the endpoints, because the command line would not find them itself.
    pub(super) endpoints: bool,
    /// The CA to trust, if the nodes use TLS.
    pub(super) ca: Option<&'a Path>,
    /// The file with the administrator's token, if the nodes need one.
    pub(super) token: Option<&'a Path>,
}

/// Prints the report of a restore from a node's log. Asking the node would need a token of the backup.
pub(super) fn restore_report(spec: &NodeSpec) {
    let log = std::fs::read_to_string(spec.log()).unwrap_or_default();
    let reported = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
        Ok(json) => {
            Some(json.get("fields").unwrap_or(&json)["restore_report"].as_str()?.to_owned())
        }
        Err(_) => Some(line.split_once(" restore_report=")?.1.to_owned()),
    };
    let lines = Vec::from_iter(log.lines().filter_map(reported));
    if lines.is_empty() {
        say("`quorate restore status` shows what the restore holds back.\n");
    } else {
        say(format_args!("{}\n", lines.join("\n")));
    }
}

/// Says what `--expose` has opened.
pub(super) fn warn_of_exposure(host: &str, client_port: u16, has_auth: bool) {
    let risk = if has_auth {
        "anyone on the network can read tokens in transit, and gain full access"
    } else {
        "anyone who reaches them has full access"
    };
    say(format_args!(
        "warning: all ports but the peers' are open on every interface, without TLS: {risk}.\n\
         From outside: quorate --endpoints {host}:{client_port} status\n"
    ));
}

/// Prints the endpoints, the address of the page and some commands to try.
pub(super) fn welcome(
    specs: &[NodeSpec],
    leader: u64,
    hints: Hints<'_>,
    dir: &Path,
    url: Option<&str>,
) {
    let page = url.map(|url| format!("Web page: {url}\n")).unwrap_or_default();
    let token = hints.token.map(|file| format!("Administrator's token: {}\n", file.display()));
    let page = adapters(specs) + &page + &token.unwrap_or_default();
    let text = format!("{}\n{page}\n{}", table(specs, leader), commands(specs, hints));
    let mut out = io::stdout();
    let _gone = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    say(format_args!("\nLogs: {}/node-N/node.log. Ctrl-C stops the cluster.", dir.display()));
}

fn table(specs: &[NodeSpec], leader: u64) -> String {
    let row = |cells: [&str; 6]| {
        let [node, clients, peers, admin, etcd, role] = cells;
        let line = format!("{node:<5} {clients:<16} {peers:<16} {admin:<23} {etcd:<16} {role}");
        line.trim_end().to_owned() + "\n"
    };
    let mut text =
        row(["NODE", "CLIENTS (gRPC)", "PEERS (gRPC)", "ADMIN (HTTP)", "ETCD API", "ROLE"]);
    for spec in specs {
        let a = spec.addresses;
        text += &row([
            &spec.id.to_string(),
            &a.client.to_string(),
            &a.peer.to_string(),
            &format!("http://{}", a.admin),
            &a.etcd.map_or_else(|| "-".to_owned(), |etcd| etcd.to_string()),
            if spec.id == leader { "leader" } else { "follower" },
        ]);
    }
    text
}

/// A line for each adapter that is on and has no column in the table.
fn adapters(specs: &[NodeSpec]) -> String {
    let line = |adapter: Adapter| {
        let all = specs.iter().flat_map(|spec| spec.addresses.adapters());
        let own = Vec::from_iter(
            all.filter(|listener| listener.0 == adapter).map(|listener| listener.1.to_string()),
        );
        (adapter != Adapter::Etcd && !own.is_empty())
            .then(|| format!("{}: {}\n", adapter.info().name, own.join(",")))
    };
    Adapter::ALL.into_iter().filter_map(line).collect()
}

/// Three commands, one for grpcurl and etcdctl each, one each for DNS and xDS if they are on, and
/// those that create a user.
fn commands(specs: &[NodeSpec], hints: Hints<'_>) -> String {
    let ca = hints.ca.map(|ca| shell_word(&ca.to_string_lossy()));
    let token = hints.token.map(|file| shell_word(&file.to_string_lossy()));
    let mut program = hints.typed_as.to_owned();
    if hints.endpoints {
        program += &format!(" --endpoints {}", directory::endpoints(specs));
        program += &ca.as_ref().map(|ca| format!(" --tls-ca {ca}")).unwrap_or_default();
        program += &token.as_ref().map(|file| format!(" --token-file {file}")).unwrap_or_default();
    }
    let etcdctl = etcdctl(specs, ca.as_deref(), token.as_deref());
    let grpcurl = ca.map_or_else(|| "-plaintext".to_owned(), |ca| format!("-cacert {ca}"));
    let (grpcurl, users) = match token {
        // A header on the command line would show in the list of processes.
        Some(file) => (
            format!(
                "TOKEN=$(cat {file}) grpcurl {grpcurl} -expand-headers \
                 -H 'authorization: Bearer ${{TOKEN}}'"
            ),
            format!(
                "\n  {program} namespace create shop\n  \
                 {program} user create shop/web --role shop/writer\n  \
                 {program} token create shop/web > web.token\n"
            ),
        ),
        None => (format!("grpcurl {grpcurl}"), String::new()),
    };
    let client = specs.first().map(|spec| spec.addresses.client.to_string()).unwrap_or_default();
    let dig = specs.first().and_then(|spec| spec.addresses.dns).map_or_else(String::new, |dns| {
        format!("  dig @{} -p {} quorate.service.quorate SRV\n", dns.ip(), dns.port())
    });
    let xds = specs.first().and_then(|spec| spec.addresses.xds);
    let xds = xds.map_or_else(String::new, |_| format!("  {program} service xds-bootstrap\n"));
    format!(
        "  {program} status\n  \
           {program} kv put greeting hello\n  \
           {program} lock acquire demo --ttl 5s -- sleep 1\n  \
           {grpcurl} -d '{{\"name\":\"demo\",\"ttl\":\"5s\"}}' {client} \
         quorate.lock.v1.LockService/Acquire\n{etcdctl}{dig}{xds}{users}"
    )
}

/// A command for etcdctl, with the quoted paths of the CA and the token; empty if no node serves it.
fn etcdctl(specs: &[NodeSpec], ca: Option<&str>, token: Option<&str>) -> String {
    let scheme = if ca.is_some() { "https://" } else { "" };
    let addresses = specs.iter().filter_map(|spec| spec.addresses.etcd);
    let endpoints = Vec::from_iter(addresses.map(|address| format!("{scheme}{address}"))).join(",");
    if endpoints.is_empty() {
        return String::new();
    }
    let ca = ca.map(|ca| format!(" --cacert {ca}")).unwrap_or_default();
    let user = token.map(|file| format!("ETCDCTL_USER=admin:$(cat {file}) ")).unwrap_or_default();
    format!("  {user}etcdctl --endpoints {endpoints}{ca} get greeting\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::up::UpOptions;

    fn specs() -> Vec<NodeSpec> {
        let options = UpOptions {
            nodes: 3,
            base_port: 7400,
            expose: None,
            data_dir: "quorate-data".into(),
            ephemeral: false,
            restore: None,
            tls: false,
            auth: false,
            dns: false,
            adapters: Vec::new(),
            lab: None,
            node_flags: Vec::new(),
            program: "quorate".into(),
            typed_as: "quorate".to_owned(),
        };
        options.specs("quorate-data".as_ref(), false, None)
    }

    #[test]
    fn the_table_names_every_address_and_the_leader() {
        let text = table(&specs(), 2);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4);
        assert_eq!(
            lines[2],
            "2     127.0.0.1:7402   127.0.0.1:7412   http://127.0.0.1:7422   127.0.0.1:7432   leader"
        );
        assert!(lines[1].ends_with("follower"));
        let mut specs = specs();
        let kafka = "kafka: 127.0.0.1:7441,127.0.0.1:7442,127.0.0.1:7443\n";
        assert_eq!(adapters(&specs), kafka);
        specs[0].addresses.xds = Some(([127, 0, 0, 1], 7461).into());
        assert_eq!(adapters(&specs), format!("{kafka}xds: 127.0.0.1:7461\n"));
    }

    #[test]
    fn the_commands_are_written_as_the_person_typed_the_program() {
        let hints = |typed_as, endpoints, ca| Hints { typed_as, endpoints, ca, token: None };
        let plain = commands(&specs(), hints("target/release/quorate", false, None));
        assert!(plain.starts_with("  target/release/quorate status\n"), "{plain}");
        assert_eq!(plain.lines().count(), 5);
        let etcdctl = "  etcdctl --endpoints 127.0.0.1:7431,127.0.0.1:7432,127.0.0.1:7433 get";
        assert!(plain.contains(etcdctl), "{plain}");
        let printed = commands(&specs(), hints("q", true, None));
        let endpoints = "--endpoints 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";
        assert!(printed.starts_with(&format!("  q {endpoints} status\n")), "{printed}");
        assert!(printed.contains("127.0.0.1:7401 quorate.lock.v1.LockService/Acquire"));
        assert!(printed.contains("grpcurl -plaintext "), "{printed}");
        let ca = Some(Path::new("/my data/ca.pem"));
        let secure = commands(&specs(), hints("q", true, ca));
        let flags = format!("  q {endpoints} --tls-ca '/my data/ca.pem' status\n");
        assert!(secure.starts_with(&flags), "{secure}");
        assert!(secure.contains("grpcurl -cacert '/my data/ca.pem' -d"), "{secure}");
        assert!(secure.contains("https://127.0.0.1:7433 --cacert '/my data/ca.pem'"), "{secure}");
        let found = commands(&specs(), hints("q", false, ca));
        assert!(found.starts_with("  q status\n"), "the CA is found with the endpoints: {found}");
        let token = Some(Path::new("/d/admin.token"));
        let with_token = commands(&specs(), Hints { token, ..hints("q", true, None) });
        let flags = format!("  q {endpoints} --token-file /d/admin.token status\n");
        assert!(with_token.starts_with(&flags), "{with_token}");
    }
}
