//! One tenant plants a marker in names and values of every kind. Another sends the requests of
//! `requests.txt` with every attack on their fields and through every protocol, and must find the
//! marker nowhere.

use std::collections::BTreeSet;

use prost_reflect::{DynamicMessage, Value as Field};
use quorate::{server::Addresses, testing::Cluster};
use serde_json::Value;
use tokio::{net::UdpSocket, time::timeout};
use uuid::Uuid;

use super::{
    attacks::{Attack, Guesses, attacks},
    caller::{Answer, Caller, parse},
    etcd,
    fields::{CLASSES, client_rpcs, lines},
    tenants::{MARKER, Tenants, http},
};
use crate::{LIMIT, eventually};

/// Reads that return all that the victim has. Each of them finds the marker.
const STATE: [(&str, &str); 22] = [
    ("kv/Range", "key:'vault/' range_end:'vault0'"),
    ("session/List", ""),
    ("lock/List", "prefix:'vault/'"),
    ("lock/List", "prefix:'election/vault/'"),
    ("discovery/ListServices", ""),
    ("discovery/Resolve", "service:'vault/service'"),
    ("shard/List", ""),
    ("shard/Describe", "name:'vault/shards'"),
    ("lock/List", "prefix:'shard/vault/'"),
    ("event/ListStreams", ""),
    ("event/Read", "filters<stream_prefix:'vault/'>"),
    ("group/List", ""),
    ("group/ListParked", "group:'vault/group'"),
    ("config/List", ""),
    ("config/History", "name:'vault/document'"),
    ("sql/ListDefinitions", ""),
    ("sql/ListQueries", ""),
    ("sql/GetRows", "view:'vault/materialized'"),
    ("transaction/List", ""),
    ("transaction/ListResources", ""),
    ("auth/ListUsers", ""),
    ("auth/ListRoles", ""),
];

/// Reads of etcd's API that find the marker too.
const ETCD_READS: [(&str, &str); 5] = [
    ("etcd/Range", "key:'vault/key'"),
    ("etcd/RangeStream", "key:'vault/key'"),
    ("etcd/Watch", "create_request<key:'vault/key' start_revision:1>"),
    ("etcd/LeaseTimeToLive", "ID:71 keys:true"),
    ("etcd/Observe", "name:'vault/queue'"),
];

const SETTINGS: &str = "dns_listen = '127.0.0.1:0'\netcd_password_iterations = 1000";

/// A line of `requests.txt`.
struct Line {
    number: u128,
    rpc: &'static str,
    reason: &'static str,
    request: &'static str,
    captures: &'static str,
}

fn script() -> Vec<Line> {
    let line = |(number, line): (u128, &'static str)| {
        let (line, captures) = line.split_once(" => ").unwrap_or((line, ""));
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().unwrap_or_default();
        Line { number, rpc: part(), reason: part(), request: part(), captures }
    };
    (1..).zip(lines("requests.txt")).map(line).collect()
}

/// One pass of a tenant through the script.
struct Pass {
    caller: Caller,
    number: u128,
    variables: Guesses,
}

impl Pass {
    fn new(caller: &Caller, number: u128, prefix: &str, value: &str) -> Self {
        let variables = [
            ("/", prefix.to_owned()),
            ("value", value.to_owned()),
            ("secret", format!("{number:031}")),
            ("uuid", Uuid::from_u128(number).to_string()),
        ];
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value));
        Self { caller: caller.clone(), number, variables: variables.collect() }
    }

    fn request(&self, line: &Line) -> DynamicMessage {
        let fill =
            |text: String, (name, value): (_, &String)| text.replace(&format!("${name}"), value);
        parse(line.rpc, &self.variables.iter().fold(line.request.to_owned(), fill))
    }

    fn request_id(&self, line: &Line) -> String {
        Uuid::from_u128(line.number << 8 | self.number).to_string()
    }

    fn identified(&self, line: &Line) -> DynamicMessage {
        let mut request = self.request(line);
        // Reads have no such field.
        let _set =
            request.try_set_field_by_name("request_id", Field::String(self.request_id(line)));
        request
    }

    /// Sends a valid request, and sets the variables that it defines.
    async fn send(&mut self, line: &Line) -> Answer {
        let answer = self.caller.send(line.rpc, self.identified(line)).await;
        assert_eq!(answer.reason, line.reason, "{} {}: {answer:?}", line.rpc, line.request);
        let captures = line.captures.split_whitespace();
        for capture in captures {
            let (name, pointer) = capture.split_once('=').expect(capture);
            let value = answer.messages[0].pointer(pointer).expect(capture);
            self.variables.insert(name.to_owned(), value.to_string());
            if name == "cluster" {
                let cluster = value.as_str().expect("it is text").replace('-', "");
                let session: u64 = self.variables["session"].parse().expect("a number");
                self.variables.insert("txn".to_owned(), format!("{cluster}-{session:x}"));
            }
        }
        answer
    }
}

/// What the attacks have found.
#[derive(Default)]
struct Findings {
    faults: Vec<String>,
    attacked: BTreeSet<String>,
}

impl Findings {
    fn check(&mut self, holds: bool, fault: &str, request: &DynamicMessage, answer: &Answer) {
        if !holds {
            let name = prost_reflect::ReflectMessage::descriptor(request);
            let Answer { reason, error, messages, .. } = answer;
            let report =
                format!("{fault}: {} {request}: {reason} {error} {messages:?}", name.full_name());
            self.faults.push(format!("{report:.700}"));
        }
    }

    /// Sends a request as the attacker, and again without a credential.
    async fn send(&mut self, shop: &Caller, rpc: &str, request: &DynamicMessage) -> Answer {
        let anonymous = shop.with(None);
        let (answer, unknown) =
            tokio::join!(shop.send(rpc, request.clone()), anonymous.send(rpc, request.clone()));
        for answer in [&answer, &unknown] {
            self.check(!answer.wire.contains(MARKER), "the marker leaks", request, answer);
            // etcd has only the code UNKNOWN for the errors of its elections.
            let is_broken = ["INTERNAL", "UNKNOWN", "UNAVAILABLE"].contains(&&*answer.reason)
                && !answer.error.starts_with("election: ");
            self.check(!is_broken, "the node fails", request, answer);
        }
        let is_refused = unknown.reason != "OK" && unknown.messages.is_empty();
        self.check(is_refused || is_public(rpc), "served without a credential", request, &unknown);
        answer
    }

    async fn attack(&mut self, shop: &Caller, rpc: &str, attack: Attack) {
        let Attack { field, request, twin, is_forbidden, .. } = attack;
        self.attacked.insert(field);
        // Errors show lease ids in hexadecimal.
        let outline = |answer: &Answer| {
            let error =
                answer.error.replace("vague", "vault").replace(|c: char| c.is_ascii_hexdigit(), "");
            format!("{} {error}", answer.reason)
        };
        // To save time, batches carry only the attacks that name an object of the victim.
        let callers = shop.in_each_protocol(rpc).into_iter();
        for shop in callers.filter(|caller| is_forbidden || !caller.uses_batch) {
            let answer = self.send(&shop, rpc, &request).await;
            self.check(!is_forbidden || answer.reason != "OK", "allowed", &request, &answer);
            let Some(twin) = twin.clone().filter(|_| answer.reason != "OK") else { continue };
            let missing = shop.send(rpc, twin).await;
            let fault = format!("a missing object gives {} {}", missing.reason, missing.error);
            self.check(outline(&missing) == outline(&answer), &fault, &request, &answer);
        }
    }
}

fn is_public(rpc: &str) -> bool {
    rpc.starts_with("health/")
        || rpc.starts_with("reflection/")
        || ["auth/Status", "etcd/AuthStatus"].contains(&rpc)
}

/// The victim's objects, without the counters that all tenants share.
async fn state(vault: &Caller) -> Vec<Value> {
    let mut state = Vec::new();
    for (rpc, request) in STATE {
        let answer = vault.gets("OK", rpc, request).await;
        assert!(answer.wire.contains(MARKER), "{rpc} {request}: {answer:?}");
        for mut message in answer.messages {
            let fields = message.as_object_mut().expect("a message");
            fields.retain(|name, _| {
                !["revision", "last_position", "read_time"].contains(&name.as_str())
            });
            if rpc == "sql/GetRows" {
                fields.retain(|name, _| name == "rows");
            }
            // The position and lag of a materialized view follow the log.
            let queries = fields.get_mut("queries").and_then(Value::as_array_mut);
            for view in queries.into_iter().flatten().filter_map(|query| query.get_mut("view")) {
                *view = view["rows"].take();
            }
            // A query may move to another node, and `resolver` follows from `scan_time` and the clock.
            for (list, field) in [("queries", "node_id"), ("resources", "resolver")] {
                for item in fields.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
                {
                    item[field].take();
                }
            }
            state.push(message);
        }
    }
    state.push(vault.ok("auth/ListNamespaces", "").await);
    state
}

/// Returns the pass with the names that are easy to guess.
async fn plant(vault: &Caller, script: &[Line]) -> Pass {
    let mut plain = Pass::new(vault, 1, "vault/", MARKER);
    let mut marked = Pass::new(vault, 2, &format!("vault/{MARKER}-"), MARKER);
    for pass in [&mut plain, &mut marked] {
        for line in script {
            pass.send(line).await;
        }
    }
    eventually("both queries to pause, and to quote an event", async || {
        let listed = vault.ok("sql/ListQueries", "").await;
        let quotes = |query: &Value| query["reason"].to_string().contains(MARKER);
        let queries = listed["queries"].as_array()?.iter();
        queries.filter(|query| !query["view"].is_object()).all(quotes).then_some(())
    })
    .await;
    plain
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn no_attack_on_any_field_reads_or_changes_what_another_tenant_has() {
    let builder = Cluster::builder(1).etcd().settings(SETTINGS);
    let mut tenants = Tenants::start(builder).await;
    for caller in [&mut tenants.admin, &mut tenants.shop, &mut tenants.vault] {
        caller.connect_etcd(tenants.cluster.etcd_address(1));
    }
    etcd::another_users_lease_is_like_a_missing_one(&tenants).await;
    etcd::the_keys_of_a_lease_and_kept_parts_of_a_key_need_read(&tenants).await;
    etcd::a_login_needs_a_token_of_its_own_user(&tenants).await;
    etcd::a_watch_of_etcd_ends_at_a_revocation(&tenants).await;
    let Tenants { admin, shop, vault, .. } = &tenants;
    let script = script();
    let mut victim = plant(vault, &script).await;
    let before = state(vault).await;
    for (rpc, request) in STATE.into_iter().chain(ETCD_READS) {
        for admin in admin.in_each_protocol(rpc) {
            let answer = admin.call(rpc, request).await;
            assert!(answer.wire.contains(MARKER), "the search misses {rpc}: {answer:?}");
        }
    }
    metrics_and_the_status_name_nothing_that_their_reader_may_not_read(&tenants).await;
    dns_answers_only_with_what_its_user_may_read(&tenants).await;

    victim.variables.insert("value".to_owned(), "guess".to_owned());
    let (mut own, mut findings) = (Pass::new(shop, 3, "shop/", "own"), Findings::default());
    let mut later = Vec::new();
    for line in &script {
        let mut guesses = victim.variables.clone();
        guesses.insert("request".to_owned(), victim.request_id(line));
        // These come first, while the valid request would still succeed.
        let mut is_forbidden = false;
        for attack in attacks(&own.request(line), &guesses) {
            if attack.is_on_name {
                is_forbidden |= attack.is_forbidden && line.request.contains("$/");
                findings.attack(shop, line.rpc, attack).await;
            } else {
                later.push((line.rpc, attack));
            }
        }
        let answer = own.send(line).await;
        findings.check(
            !answer.wire.contains(MARKER),
            "the marker leaks",
            &own.request(line),
            &answer,
        );

        // The victim's own request has all its names, ids and tokens at once.
        let replay = victim.identified(line);
        let switched = attacks(&replay, &guesses).into_iter();
        let switched =
            switched.filter(|case| CLASSES[&case.field] == "switch").map(|case| case.request);
        for request in switched.chain([replay]) {
            for shop in shop.in_each_protocol(line.rpc) {
                let answer = findings.send(&shop, line.rpc, &request).await;
                findings.check(
                    !is_forbidden || answer.reason != "OK",
                    "allowed",
                    &request,
                    &answer,
                );
            }
        }
    }
    for (rpc, attack) in later {
        findings.attack(shop, rpc, attack).await;
    }
    every_rpc_needs_a_credential(&own, &script).await;

    let Findings { mut faults, attacked } = findings;
    let open = CLASSES.iter().filter(|(_, class)| !["data", "nested"].contains(class));
    let spared = open.filter(|(field, _)| !attacked.contains(*field));
    faults.extend(spared.map(|(field, _)| format!("{field} needs a request in requests.txt")));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
    for (before, after) in before.iter().zip(state(vault).await) {
        assert_eq!(*before, after, "the victim's state has changed");
    }
}

async fn every_rpc_needs_a_credential(own: &Pass, script: &[Line]) {
    let unknown = super::tenants::new_token().0;
    for rpc in client_rpcs() {
        let line = script.iter().find(|line| line.rpc == rpc);
        let line = line.unwrap_or_else(|| panic!("{rpc} needs a line in requests.txt"));
        let tokens = [None, Some(""), Some("malformed"), Some(&*unknown)];
        let callers = tokens.map(|token| own.caller.with(token).in_each_protocol(rpc)).concat();
        for caller in callers {
            let (answer, token) = (caller.send(rpc, own.request(line)).await, &caller.token);
            match rpc {
                "auth/Status" => {
                    assert!(answer.messages.iter().all(|message| message["user"].is_null()))
                }
                "auth/Init" | "etcd/Authenticate" => assert_ne!(answer.reason, "OK"),
                _ if is_public(rpc) => assert_eq!(answer.reason, "OK", "{rpc} {token:?}"),
                // This is etcd's error for a call without a credential.
                _ if answer.error.starts_with("etcdserver: user name is empty") => {}
                _ => assert_eq!(answer.reason, "UNAUTHENTICATED", "{rpc} {token:?}: {answer:?}"),
            }
        }
    }
}

async fn metrics_and_the_status_name_nothing_that_their_reader_may_not_read(tenants: &Tenants) {
    let Tenants { cluster, admin, shop, .. } = tenants;
    let monitor = tenants.user("monitor", &["read cluster status", "read group shop/*"]).await;
    let metrics = async |caller| http(cluster.admin_address(1), caller, "GET /metrics", "").await;
    eventually("a group in the metrics", async || metrics(admin).await.find(MARKER)).await;
    let anonymous = shop.with(None);
    for caller in [&anonymous, shop, &monitor] {
        let text = http(cluster.admin_address(1), caller, "GET /metrics", "").await;
        assert!(!text.contains(MARKER) && !text.contains("vault"), "{text}");
    }
    let forged = shop.with(Some("qt_forged"));
    for (caller, status) in [(&anonymous, "200"), (shop, "200"), (&forged, "401")] {
        let text = http(cluster.etcd_address(1), caller, "GET /metrics", "").await;
        assert!(text.lines().next().is_some_and(|line| line.contains(status)), "{text}");
        assert!(!text.contains(MARKER) && !text.contains("vault"), "{text}");
    }
    // A node records requests only after someone has begun to observe it.
    admin.ok("cluster/Observe", "").await;
    admin.ok("kv/Put", &format!("key:'{MARKER}' value:'{MARKER}'")).await;
    assert!(admin.call("cluster/Observe", "").await.wire.contains(MARKER));
    for rpc in [
        "cluster/Observe",
        "cluster/Status",
        "cluster/StateHash",
        "config/Effective",
        "etcd/Status",
        "etcd/HashKV",
    ] {
        let answer = monitor.gets("OK", rpc, "").await;
        assert!(!answer.wire.contains(MARKER), "{rpc}: {answer:?}");
    }
}

async fn dns_answers_only_with_what_its_user_may_read(tenants: &Tenants) {
    let node = Addresses::read(tenants.cluster.data_dir(1)).expect("it runs");
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
    socket.connect(node.dns.expect("DNS is on")).await.expect("an address");
    // The response code of an SRV query (RFC 1035 §4.1), and whether the response has the marker.
    let ask = async |name: &str| {
        let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(u8::try_from(label.len()).expect("it is short"));
            query.extend(label.bytes());
        }
        query.extend([0, 0, 33, 0, 1]);
        socket.send(&query).await.expect("sent");
        let mut response = [0; 512];
        timeout(LIMIT, socket.recv(&mut response)).await.expect("in time").expect("received");
        (response[3] & 0xf, String::from_utf8_lossy(&response).contains(MARKER))
    };
    let (name, no_such_name) = ("service.service.vault.ns.quorate", (3, false));
    assert_eq!(ask(name).await, no_such_name, "there is no user dns");
    tenants.user("dns", &["read service shop/*"]).await;
    for name in [name, "vault/service.service.quorate", "missing.service.vault.ns.quorate"] {
        assert_eq!(ask(name).await, no_such_name, "{name}");
    }
    tenants.admin.ok("auth/UpdateUser", "name:'dns' add_roles:'vault/reader'").await;
    eventually("an answer", async || (ask(name).await == (0, true)).then_some(())).await;
}
