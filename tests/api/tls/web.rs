//! `quorate web`, the operator's page, as curl sees it.

use std::{fs, process::Stdio};

use quorate::testing::Cluster;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::pki::Pki;
use crate::{LIMIT, PROGRAM};

const LOGIN: &str = "ada:0123456789abcdef";

fn web(flags: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("web").args(flags).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Starts a page, and returns its URL.
async fn serve(flags: &[&str]) -> (String, Child) {
    let mut child =
        web(flags).args(["--listen=127.0.0.1:0", "--name=ops.test"]).spawn().expect("it runs");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let line = timeout(LIMIT, lines.next_line())
        .await
        .expect("in time")
        .expect("text")
        .expect("it starts");
    (line.replace("Web page: https://ops.test", "https://127.0.0.1"), child)
}

#[tokio::test]
async fn off_loopback_the_page_does_not_start_without_tls_and_authentication() {
    let pki = Pki::new();
    let pair = pki.authority("ca").sign("page");
    fs::write(pki.path().join("login"), LOGIN).unwrap();
    fs::write(pki.path().join("weak"), "ada:secret").unwrap();
    let (any, cert, key) = ("--listen=0.0.0.0:0", pair.cert(), pair.key());
    for (flags, words) in [
        (&[any][..], "requires TLS"),
        (&["--name=ops.test"], "requires TLS"),
        (&[any, "--login-file=login"], "requires TLS"),
        (&[any, "--cert", &cert, "--key", &key], "a login or client certificates"),
        (&["--cert", &cert, "--key=weak"], "weak: contains no private key"),
        (&["--login-file=weak"], "weak: the password has fewer than 16"),
        (&["--login-file=absent"], "absent: "),
    ] {
        let output = timeout(LIMIT, web(flags).current_dir(pki.path()).output()).await;
        let output = output.expect(words).unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), error.lines().count()), (Some(2), 1), "{error}");
        assert!(error.contains(words) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn the_operators_page_needs_a_login_or_certificate_and_has_no_faults() {
    if !crate::skip::installed("curl") {
        return;
    }
    let cluster = Cluster::builder(1).tls().start().await;
    let pki = Pki::new();
    let (servers, users) = (pki.authority("servers"), pki.authority("users"));
    let (pair, user) = (servers.sign("page"), users.sign("user"));
    let login = pki.path().join("login").display().to_string();
    fs::write(&login, format!("{LOGIN}\n")).unwrap();
    let (node, ca) = (cluster.endpoint(1), cluster.ca_file().display().to_string());
    let common =
        ["--endpoints", &node, "--tls-ca", &ca, "--cert", &pair.cert(), "--key", &pair.key()];
    let curl = async |url: &str, flags: &[&str], status: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-qsi", "--noproxy", "*", "-w%{http_code}", "--cacert", &servers.ca(), url]);
        curl.args(["-m60", "-HContent-Type: application/json"]).args(flags);
        let text = String::from_utf8(curl.output().await.unwrap().stdout).unwrap();
        assert!(text.ends_with(status), "{url} {flags:?}: {text}");
        text
    };

    let (url, mut page) = serve(&[&common[..], &["--login-file", &login]].concat()).await;
    for path in ["/", "/api/events", "/absent"] {
        assert!(curl(&format!("{url}{path}"), &[], "401").await.contains("Basic realm"));
    }
    for wrong in [&LOGIN[1..], &LOGIN[..LOGIN.len() - 1], &format!("{LOGIN}0")] {
        curl(&url, &["-u", wrong], "401").await;
    }
    let mut log = BufReader::new(page.stderr.as_mut().expect("a pipe")).lines();
    let is_logged = async {
        let wanted = r#"login failed user="ada" from=127.0.0.1 "#;
        while !log.next_line().await.unwrap().expect("the page runs").contains(wanted) {}
    };
    timeout(LIMIT, is_logged).await.expect("a wrong login is logged");
    curl(&url, &["-u", LOGIN, "-HHost: ops.test", "-HOrigin: https://ops.test"], "200").await;
    curl(&url, &["-u", LOGIN, "-HHost: ops.test", "-HOrigin: http://ops.test"], "403").await;
    curl(&url, &["-u", LOGIN, "-HHost: evil.test"], "403").await;
    curl(&url.replace("https", "http"), &["-u", LOGIN], "000").await;
    let post = ["-u", LOGIN, "-d{}"];
    curl(&format!("{url}/api/rpc/quorate.lock.v1.LockService/List"), &post, "200").await;
    for path in ["faults", "load", "sim/plan", "sim/run", "sim/shrink", "experiments"] {
        curl(&format!("{url}/api/{path}"), &post, "404").await;
    }

    let (url, _page) = serve(&[&common[..], &["--client-ca", &users.ca()]].concat()).await;
    curl(&url, &["--cert", &user.cert(), "--key", &user.key()], "200").await;
    curl(&url, &["--cert", &pair.cert(), "--key", &pair.key()], "000").await;
    curl(&url, &[], "000").await;
}
