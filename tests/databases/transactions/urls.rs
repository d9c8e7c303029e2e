//! URLs of `quorate-db`, with psql and the MariaDB client as oracles, and with real certificates.

use std::{
    env, fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::Path,
    process::Command,
};

use shop::servers::{Server, postgres_program};
use sqlx::{Executor as _, Row as _};
use tempfile::TempDir;

use crate::rig::{Db, eventually};

/// A folder in which clients run. Their system trusts only the CA `system`.
struct Folder(TempDir);

/// The exit code and the output of a client.
struct Ended(i32, String);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().expect("a folder"));
        let Ended(code, text) = folder.run("sh", &["-c", include_str!("certificates.sh")], "");
        assert_eq!(code, 0, "{text}");
        folder
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn run(&self, program: impl AsRef<Path>, arguments: &[&str], variables: &str) -> Ended {
        let mut command = Command::new(program.as_ref());
        command
            .args(arguments)
            .current_dir(&self.0)
            .env_clear()
            .envs(env::var("PATH").map(|path| ("PATH", path)));
        command.env("HOME", self.0.path()).env("SSL_CERT_FILE", "system");
        command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        let output = command.output().expect("psql, mariadb and openssl are installed");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Ended(output.status.code().expect("it exits"), text)
    }

    /// A command that has connected finds no outbox.
    fn ours(&self, url: &str, variables: &str) -> Result<(), Ended> {
        let arguments = ["outbox", "status", "--database", url];
        let ended = self.run(env!("CARGO_BIN_EXE_quorate-db"), &arguments, variables);
        assert!(!ended.1.contains("hunter2"), "{}", ended.1);
        if ended.1.contains("outbox init") { Ok(()) } else { Err(ended) }
    }

    fn psql(&self, url: &str, statements: &[&str], variables: &str) -> Ended {
        let mut arguments = vec!["-XwAt", "-v", "ON_ERROR_STOP=1", url];
        arguments.extend(statements.iter().flat_map(|statement| ["-c", statement]));
        self.run(postgres_program("psql"), &arguments, variables)
    }

    /// Asserts that both connect if `refusal` is empty, and else that neither does.
    fn agree(&self, url: &str, variables: &str, refusal: &str) {
        let Ended(code, text) = self.psql(url, &["SELECT"], variables);
        assert_eq!(code == 0, refusal.is_empty(), "psql, {variables} {url}: {text}");
        self.expect(url, variables, refusal);
    }

    fn expect(&self, url: &str, variables: &str, refusal: &str) {
        let text = self.ours(url, variables).err().map(|ended| ended.1).unwrap_or_default();
        let is_expected = text.contains(refusal) && text.is_empty() == refusal.is_empty();
        assert!(is_expected, "{variables} {url}: expected {refusal:?}, got {text:?}");
    }

    /// Changes a setting of PostgreSQL, and waits until new sessions have it.
    async fn set(&self, server: &Server, name: &str, value: &str) {
        let (url, show) = (server.url("postgres?sslmode=disable"), format!("SHOW {name}"));
        let change = format!("ALTER SYSTEM SET {name} = '{value}'");
        let Ended(code, text) = self.psql(&url, &[&change, "SELECT pg_reload_conf()"], "");
        assert_eq!(code, 0, "{text}");
        eventually(name, async || self.psql(&url, &[&show], "").1.trim() == value).await;
    }

    async fn turn_on_tls(&self, server: &Server) {
        let data = self.psql(&server.url("postgres"), &["SHOW data_directory"], "").1;
        let owner = fs::metadata(data.trim()).expect(&data).uid();
        chown(self.path("server.key"), Some(owner), None).expect("root or the owner does it");
        for (name, file) in [("key", "server.key"), ("cert", "good"), ("ca", "ca")] {
            self.set(server, &format!("ssl_{name}_file"), &self.path(file)).await;
        }
        self.set(server, "ssl", "on").await;
    }
}

fn port(server: &Server) -> String {
    server.url("").rsplit(':').next().expect("it has a port").replace('/', "")
}

const UNTRUSTED: &str = "no trusted root";

/// A server's certificate, and why it is refused with the CAs of `bundle`: without and with its name.
const CERTIFICATES: [(&str, &str, &str); 14] = [
    ("good", "", ""),
    ("other-name", "", "not for \"localhost\""),
    ("common-name", "", ""),
    ("version-1", "", ""),
    ("self-signed", "", ""),
    ("chained", "", ""),
    ("chained-1", "", ""),
    ("public", UNTRUSTED, UNTRUSTED),
    ("forged", UNTRUSTED, UNTRUSTED),
    ("forged-1", UNTRUSTED, UNTRUSTED),
    ("of-old-ca", UNTRUSTED, UNTRUSTED),
    ("of-no-ca", UNTRUSTED, UNTRUSTED),
    ("expired", "renew it", "renew it"),
    ("for-clients", "serverAuth", "serverAuth"),
];

#[tokio::test]
async fn a_url_connects_to_postgres_if_and_only_if_psql_does() {
    let (folder, server) = (Folder::new(), Server::postgres().await.unwrap());
    let base = format!("postgres://postgres@localhost:{}/postgres", port(&server));
    let agree = |query: &str, variables: &str, refusal: &str| {
        folder.agree(&format!("{base}?{query}"), variables, refusal);
    };
    for (query, variables, refusal) in [
        ("", "", ""),
        ("sslmode=require", "", "needs TLS"),
        ("ssl=true", "", "needs TLS"),
        ("", "PGREQUIRESSL=1", "needs TLS"),
        ("sslmode=disable&sslmode=require", "", "needs TLS"),
        ("sslmode=prefer", "PGSSLMODE=require", ""),
    ] {
        agree(query, variables, refusal);
    }

    folder.turn_on_tls(&server).await;
    for (name, chain, full) in CERTIFICATES {
        println!("the server has the certificate {name}");
        folder.set(&server, "ssl_cert_file", &folder.path(name)).await;
        agree("sslmode=require&sslrootcert=bundle", "", chain);
        agree("sslmode=verify-full&sslrootcert=bundle", "", full);
    }
    let named = "sslmode=verify-full&sslrootcert=bundle&host=db.test&hostaddr=127.0.0.1";
    for (name, query, variables, refusal) in [
        ("outside", named, "", "subjectAltName"),
        ("outside-1", named, "", "name constraints"),
        ("chained", "sslmode=verify-ca&sslrootcert=middle", "", UNTRUSTED),
        ("other-name", "sslmode=verify-ca", "PGSSLROOTCERT=ca", ""),
        ("revoked", "sslmode=verify-ca&sslrootcert=ca&sslcrl=crl", "", "is revoked"),
        ("good", "sslmode=verify-ca&sslrootcert=ca&sslcrl=crl", "", ""),
        ("good", "sslmode=verify-ca&sslrootcert=ca&sslcrl=root-crl", "", "is revoked"),
        ("good", "sslmode=verify-ca&sslrootcert=ca&sslcrl=future-crl", "", "no current"),
        ("of-listless", "sslmode=require&sslrootcert=listless&sslcrl=listless-crl", "", "cRLSign"),
        ("client-type", "sslmode=verify-ca&sslrootcert=ca", "", "serverAuth"),
        ("good", "sslmode=require", "HOME=home", UNTRUSTED),
        ("good", "sslmode=verify-full&sslrootcert=ca&hostaddr=127.0.0.1", "", ""),
        ("good", named, "", "not for"),
        ("expired", "sslmode=require", "", ""),
        ("version-1", "", "", ""),
        ("version-1", "sslmode=require&ssl_max_protocol_version=TLSv1.2", "", ""),
        ("public", "sslmode=verify-full", "", "sslrootcert=system"),
    ] {
        folder.set(&server, "ssl_cert_file", &folder.path(name)).await;
        agree(query, variables, refusal);
    }
    // psql knows the first only from version 16 on. The second has the spellings of sqlx.
    folder.expect(&format!("{base}?sslrootcert=system"), "", "");
    folder.expect(&format!("{base}?ssl-mode=verify-full&ssl-ca=system"), "", "");
    folder.set(&server, "ssl_max_protocol_version", "TLSv1.2").await;
    agree("sslmode=require&ssl_min_protocol_version=TLSv1.3", "", "TLS failed");

    let roles = ["CREATE USER secret PASSWORD 'hunter2+:'", "CREATE USER certified"];
    assert_eq!(folder.psql(&base, &roles, "").0, 0);
    let rules = "hostssl all certified all cert\nhostssl all secret all scram-sha-256\n\
                 hostnossl all postgres all trust\n";
    fs::write(folder.psql(&base, &["SHOW hba_file"], "").1.trim(), rules).unwrap();
    folder.set(&server, "ssl_cert_file", &folder.path("good")).await;
    for (query, refusal) in [
        ("sslmode=prefer", ""),
        ("sslmode=require", "pg_hba.conf"),
        ("user=secret&password=hunter2+%3A&sslmode=allow", ""),
        ("user=secret&passfile=passwords", ""),
        ("user=secret&password=hunter2", "password authentication failed"),
        ("user=certified&sslcert=client&sslkey=key", ""),
        ("user=certified", "client certificate"),
    ] {
        agree(query, "", refusal);
    }
}

#[tokio::test]
async fn a_url_connects_to_mariadb_if_and_only_if_its_client_does() {
    let folder = Folder::new();
    let files = [("cert", "served"), ("key", "key")];
    let [certificate, key] =
        files.map(|(name, file)| format!("--ssl-{name}={}", folder.path(file)));
    let server = Server::mysql_with(&[&certificate, &key]).await.unwrap();
    let (url, port) = (server.create_database("urls").await.unwrap(), port(&server));
    let client = |options: &str, statement: &str| {
        let line =
            format!("--no-defaults --protocol=tcp -h localhost -u root -P {port} {options} -e");
        let arguments = Vec::from_iter(line.split_whitespace().chain([statement]));
        folder.run("mariadb", &arguments, "")
    };
    let url = url.replace("127.0.0.1", "localhost");
    for (name, chain, full) in CERTIFICATES {
        fs::copy(folder.path(name), folder.path("served")).unwrap();
        let mut reloads = ["FLUSH SSL", "ALTER INSTANCE RELOAD TLS"].into_iter();
        assert!(reloads.any(|statement| client("--skip-ssl", statement).0 == 0));
        // The default of this option depends on the client's version.
        for (query, refusal) in [
            ("ssl-ca=bundle&ssl-verify-server-cert=0", chain),
            ("ssl-ca=bundle&ssl-verify-server-cert", full),
        ] {
            let Ended(code, text) = client(&format!("--{}", query.replace('&', " --")), "DO 1");
            assert_eq!(code == 0, refusal.is_empty(), "mariadb, {name}, {query}: {text}");
            folder.expect(&format!("{url}?{query}"), "", refusal);
        }
    }
    for (query, refusal) in [
        ("", ""),
        ("ssl-mode=disabled", ""),
        ("ssl-mode=REQUIRED&charset=utf8mb4", ""),
        ("ssl-mode=required&ssl-ca=ca", "serverAuth"),
        ("sslmode=verify_identity", "serverAuth"),
    ] {
        folder.expect(&format!("{url}?{query}"), "", refusal);
    }
}

#[tokio::test]
async fn a_mysql_url_that_demands_tls_never_connects_without_it() {
    let (folder, [_, db]) = (Folder(tempfile::tempdir().unwrap()), Db::both("plain_urls").await);
    let mut connection = db.connect().await;
    let cipher = connection.fetch_one("SHOW STATUS LIKE 'Ssl_cipher'").await.unwrap();
    // MySQL, and MariaDB from 11.4 on, make themselves a certificate.
    let refusal = if cipher.get::<String, _>(1).is_empty() { "needs TLS" } else { "" };
    for query in ["ssl-mode=required", "ssl=true"] {
        folder.expect(&format!("{}?{query}", db.url), "", refusal);
    }
}

#[tokio::test]
async fn of_several_hosts_the_one_with_the_role_is_chosen() {
    let folder = Folder(tempfile::tempdir().unwrap());
    let (first, second) = tokio::join!(Server::postgres(), Server::postgres());
    let (first, second) = (first.unwrap(), second.unwrap());
    let hosts = format!("127.0.0.1:1,127.0.0.1:{},localhost:{}", port(&first), port(&second));
    let url = format!("postgres://postgres@{hosts}/postgres?target_session_attrs=read-write");
    let setting = "default_transaction_read_only";
    folder.set(&first, setting, "on").await;
    let Ended(code, text) =
        folder.run(env!("CARGO_BIN_EXE_quorate-db"), &["outbox", "init", "--database", &url], "");
    assert_eq!(code, 0, "{text}");
    assert_eq!(folder.psql(&url, &["TABLE quorate_outbox"], "").0, 0);
    folder.set(&second, setting, "on").await;
    folder.agree(&url, "", "is not read-write");
    folder.set(&first, setting, "off").await;
    folder.agree(&url, "", "");
}

#[test]
fn a_url_that_cannot_be_honoured_gives_exit_code_2_and_one_line() {
    let folder = Folder(tempfile::tempdir().unwrap());
    let (pg, my) = ("postgres://u:hunter2@127.0.0.1:1/db?", "mysql://u:hunter2@127.0.0.1:1/db?");
    for (base, rest, variables, part) in [
        (pg, "sslmod=verify-full", "", "write sslmode"),
        (pg, "sslmode=", "", "verify-full"),
        (pg, "", "PGSSLMODE=verify_full", "PGSSLMODE"),
        (pg, "application_name=a?sslmode=verify-full", "", "with &"),
        (pg, "sslmode=verify-full&ssl-mode=disable", "", "remove one"),
        (pg, "sslmode=require&sslrootcert=absent", "", "cannot read sslrootcert \"/"),
        (pg, "sslmode=require&sslrootcert=system", "", "verify-full"),
        (pg, "channel_binding=require", "", "channel_binding"),
        (pg, "", "PGGSSENCMODE=require", "PGGSSENCMODE"),
        (pg, "require_auth=scram-sha-256", "", "require_auth"),
        (pg, "", "PGSERVICE=shop", "PGSERVICE"),
        (pg, "connect_timeout=5s", "", "connect_timeout"),
        (pg, "password=a&hunter2=b", "", "percent-encode"),
        (pg, "password=hunter2%", "", "%25"),
        ("postgres://", "u:1/hunter2@db/db", "", "%2F"),
        (my, "useSSL=true", "", "\"useSSL\""),
        (my, "ssl-mode=verify_ca", "", "ssl-ca"),
        (my, "ssl-mode=disabled&ssl-verify-server-cert", "", "remove one"),
        ("mysql://", "u:hunter2@a:1,b:1/db", "", "several hosts"),
    ] {
        let Ended(code, text) = folder.ours(&format!("{base}{rest}"), variables).expect_err(rest);
        assert!(code == 2 && text.lines().count() == 1 && text.contains(part), "{rest}: {text}");
    }
}
