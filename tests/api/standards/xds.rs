//! xDS on the wire. `tests/conformance/xds` runs real clients.

use prost::Message;
use quorate::{
    client::{Client, Reason},
    pb::{
        auth::v1::{
            Access, CreateRoleRequest, CreateTokenRequest, CreateUserRequest, Grant,
            Kind::{Document, Service},
            UpdateRoleRequest,
        },
        config::v1::{Format, PublishRequest, RollbackRequest},
        discovery::v1::RegisterRequest,
    },
    testing::Cluster,
};
use quorate_net::Token;
use quorate_xds::{
    Kind, TOKEN_FIELD,
    pb::{
        self, DiscoveryRequest, DiscoveryResponse,
        aggregated_discovery_service_client::AggregatedDiscoveryServiceClient as Ads,
    },
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::{LIMIT, PROGRAM, eventually, limits::shares, tls::metrics};

/// The stream of a client in zone `a`.
pub(crate) struct Xds {
    requests: mpsc::UnboundedSender<DiscoveryRequest>,
    responses: Streaming<DiscoveryResponse>,
    /// Of the last response.
    nonce: String,
}

fn request(kind: Kind, names: &[&str]) -> DiscoveryRequest {
    let resource_names = names.iter().map(|name| (*name).to_owned()).collect();
    DiscoveryRequest { type_url: kind.type_url().into(), resource_names, ..Default::default() }
}

impl Xds {
    /// Subscribes to assignments at node 1.
    pub(crate) async fn open(
        cluster: &Cluster,
        token: &str,
        names: &[&str],
    ) -> Result<Self, Status> {
        let fields = [(TOKEN_FIELD.to_owned(), pb::Value { string_value: token.into() })].into();
        let node = pb::Node {
            id: "the-client".into(),
            metadata: Some(pb::Struct { fields }),
            locality: Some(pb::Locality { zone: "a".into(), ..Default::default() }),
            ..Default::default()
        };
        let (requests, queued) = mpsc::unbounded_channel();
        let first = DiscoveryRequest { node: Some(node), ..request(Kind::Assignment, names) };
        requests.send(first).expect("it has a receiver");
        let ads = Ads::connect(format!("http://{}", cluster.xds_address(1))).await;
        let mut ads = ads.map_err(|error| Status::unavailable(error.to_string()))?;
        let opened = ads.stream_aggregated_resources(UnboundedReceiverStream::new(queued)).await?;
        Ok(Self { requests, responses: opened.into_inner(), nonce: String::new() })
    }

    /// Sends a request that acknowledges the last response, or rejects it.
    fn send(&self, kind: Kind, names: &[&str], rejection: Option<&str>) {
        let error_detail = rejection.map(|text| pb::Status { message: text.into() });
        let response_nonce = self.nonce.clone();
        let request = DiscoveryRequest { error_detail, response_nonce, ..request(kind, names) };
        self.requests.send(request).expect("the stream is open");
    }

    async fn response(&mut self) -> Result<DiscoveryResponse, Status> {
        let message = timeout(LIMIT, self.responses.message()).await.expect("it does not hang");
        let response = message?.expect("it never ends with OK");
        self.nonce.clone_from(&response.nonce);
        Ok(response)
    }

    /// The resources of the next response, which must be of this kind.
    async fn next<M: Message + Default>(&mut self, kind: Kind) -> Vec<M> {
        let response = self.response().await.expect("the stream is open");
        assert_eq!(response.type_url, kind.type_url());
        response
            .resources
            .into_iter()
            .map(|resource| M::decode(resource.value).expect("it is valid"))
            .collect()
    }

    /// The next assignments, as `NAME PRIORITY/IP:PORT ...`.
    pub(crate) async fn endpoints(&mut self) -> String {
        let mut words = Vec::new();
        for assignment in self.next::<pb::ClusterLoadAssignment>(Kind::Assignment).await {
            words.push(assignment.cluster_name);
            for locality in assignment.endpoints {
                let endpoints = locality.lb_endpoints.into_iter();
                for socket in
                    endpoints.filter_map(|endpoint| endpoint.endpoint?.address?.socket_address)
                {
                    words.push(format!(
                        "{}/{}:{}",
                        locality.priority, socket.address, socket.port_value
                    ));
                }
            }
        }
        words.join(" ")
    }

    /// The routes of the next response, which must have one listener.
    async fn routes(&mut self) -> Vec<(pb::RouteMatch, pb::RouteAction)> {
        let listener = self.next::<pb::Listener>(Kind::Listener).await.remove(0);
        let manager = listener.api_listener.and_then(|api| api.api_listener).expect("a manager");
        let manager = pb::HttpConnectionManager::decode(manager.value).expect("it is valid");
        let routes = manager.route_config.expect("inline routes").virtual_hosts.remove(0).routes;
        routes.into_iter().filter_map(|route| route.r#match.zip(route.route)).collect()
    }

    /// The status that ends the stream, before any further response.
    async fn end(&mut self) -> Status {
        self.response().await.expect_err("the stream ends")
    }
}

pub(crate) async fn register(
    client: &Client,
    service: &str,
    address: &str,
    zone: &str,
    version: &str,
) {
    let [service, address, zone, version] = [service, address, zone, version].map(str::to_owned);
    let request = RegisterRequest { service, address, zone, version, ..Default::default() };
    client.discovery().register_instance(request).await.expect("it is valid");
}

fn policy(name: &str, yaml: &str) -> PublishRequest {
    PublishRequest::new(name, Format::Yaml, yaml)
}

async fn shows_metric(cluster: &Cluster, line: &str) {
    let address = cluster.admin_address(1);
    eventually(line, async || {
        metrics(address).await.lines().any(|metric| metric == line).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_client_gets_each_change_once_and_nothing_for_an_acknowledgement_or_a_rejection() {
    let cluster = Cluster::builder(1).program(PROGRAM).xds().start().await;
    let (client, names) = (cluster.client(), ["web@*"]);
    let mut xds = Xds::open(&cluster, "", &names).await.unwrap();
    assert_eq!(xds.endpoints().await, "web@*", "an unknown service is answered");
    xds.send(Kind::Assignment, &names, None);
    register(&client, "web", "10.0.0.1:1", "b", "").await;
    assert_eq!(xds.endpoints().await, "web@* 0/10.0.0.1:1");

    for _ in 0..30 {
        xds.send(Kind::Assignment, &names, Some("the-reason"));
    }
    shows_metric(&cluster, "quorate_xds_rejections_total 30").await;
    let lines = eventually("the log", async || {
        let log = cluster.log(1);
        let lines =
            log.lines().filter(|line| line.contains("the-client") && line.contains("the-reason"));
        Some(lines.count()).filter(|count| *count > 0)
    });
    assert!(lines.await < 30);

    // Neither a second id at an address nor a name without one changes the assignment.
    // The resolver refuses this name without a query.
    register(&client, "web", "10.0.0.1:1", "b", "").await;
    register(&client, "web", "nö.invalid:1", "a", "").await;
    shows_metric(&cluster, "quorate_xds_omitted_instances 1").await;
    register(&client, "web", "localhost:2", "a", "").await;
    assert_eq!(xds.endpoints().await, "web@* 0/127.0.0.1:2 1/10.0.0.1:1");
    xds.send(Kind::Assignment, &["web@*", "db@*"], None);
    assert_eq!(xds.endpoints().await, "db@*");

    // The node's snapshot of the service lags behind such a burst, but a new stream never does.
    for port in 3..9 {
        register(&client, "web", &format!("10.0.0.1:{port}"), "b", "").await;
        let found = Xds::open(&cluster, "", &names).await.unwrap().endpoints().await;
        assert!(found.ends_with(&format!(":{port}")), "{found}");
    }
    drop(xds);
    shows_metric(&cluster, "quorate_xds_omitted_instances 0").await;
}

#[tokio::test]
async fn a_policy_and_its_rollback_change_the_routes_and_remove_nothing_that_is_in_use() {
    let cluster = Cluster::builder(1).xds().start().await;
    let (client, name) = (cluster.client(), "shop/xds/web");
    let configs = client.configs();
    register(&client, "shop/web", "10.0.0.1:1", "", "v1").await;
    configs.publish(policy(name, "{}")).await.unwrap();
    let mut xds = Xds::open(&cluster, "", &["shop/web@v2"]).await.unwrap();
    assert_eq!(xds.endpoints().await, "shop/web@v2 0/10.0.0.1:1", "v2 falls back");
    xds.send(Kind::Listener, &["shop/web"], None);
    let plain = xds.routes().await;
    assert_eq!(plain[0].1.cluster, "shop/web@*");
    xds.send(Kind::Cluster, &["shop/web@v2", "other@*"], None);
    let clusters = xds.next::<pb::Cluster>(Kind::Cluster).await;

    for schema in [None, Some("{}".to_owned())] {
        let wrong = PublishRequest { schema, ..policy(name, "routes: [{split: {v1: 0}}]") };
        let error = configs.publish(wrong).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::InvalidConfig), "{error}");
        assert_eq!(error.fact("path"), Some("/routes/0/split"));
    }
    let canary =
        "{timeout: 2s, retry: {codes: [deadline_exceeded]}, outlier_ejection: {}, routes: [
        {match: {method: /a.B/C, header: x, prefix: z}}, {split: {v1: 90, v2: 10}}]}";
    configs.publish(policy(name, canary)).await.unwrap();
    let routes = xds.routes().await;
    let [(matched, _), (_, split)] = &routes[..] else { panic!("{routes:?}") };
    assert_eq!((&*matched.path, &*matched.headers[0].name), ("/a.B/C", "x"));
    let weights = split.weighted_clusters.iter().flat_map(|weighted| &weighted.clusters);
    let weights = weights.map(|cluster| format!("{}={}", cluster.name, cluster.weight.unwrap()));
    assert_eq!(Vec::from_iter(weights), ["shop/web@v1=90", "shop/web@v2=10"]);
    assert_eq!(split.weighted_clusters.as_ref().unwrap().total_weight, Some(100));
    let retry = split.retry_policy.as_ref().unwrap();
    assert_eq!((&*retry.retry_on, retry.num_retries), ("deadline-exceeded", Some(2)));
    let changed = xds.next::<pb::Cluster>(Kind::Cluster).await;
    let ejects = changed.iter().map(|cluster| cluster.outlier_detection.is_some());
    assert_eq!(Vec::from_iter(ejects), [false, true], "a response has all clusters");
    assert_eq!(xds.endpoints().await, "shop/web@v2 0/10.0.0.1:1", "Node.js needs a further update");
    register(&client, "shop/web", "10.0.0.2:2", "", "v2").await;
    assert_eq!(xds.endpoints().await, "shop/web@v2 0/10.0.0.2:2 1/10.0.0.1:1");

    let rollback = RollbackRequest { name: name.into(), version: 1, ..Default::default() };
    configs.rollback(rollback).await.unwrap();
    assert_eq!(xds.routes().await, plain);
    assert_eq!(xds.next::<pb::Cluster>(Kind::Cluster).await, clusters);
}

#[tokio::test]
async fn a_client_has_a_cluster_before_a_route_sends_calls_to_it() {
    let cluster = Cluster::builder(1).xds().start().await;
    let mut xds = Xds::open(&cluster, "", &["web@*"]).await.unwrap();
    xds.endpoints().await;
    xds.send(Kind::Listener, &["web"], None);
    let old = xds.routes().await;

    let client = cluster.client();
    client.configs().publish(policy("xds/web", "routes: [{split: {v2: 1}}]")).await.unwrap();
    let both = xds.routes().await;
    assert_eq!((both.len(), &both[..1]), (2, &old[..]));
    xds.send(Kind::Assignment, &["web@*", "web@v2"], None);
    assert_eq!(xds.endpoints().await, "web@v2");
    assert_eq!(xds.routes().await, both[1..]);
}

#[tokio::test]
async fn a_stream_needs_read_on_each_service_and_its_policy_for_as_long_as_it_is_open() {
    let cluster = Cluster::builder(1).program(PROGRAM).xds().auth().start().await;
    let (client, token) = (cluster.client(), Token::generate());
    let auth = client.auth();
    let of_policy = Grant::exact(Access::Read, Document, "shop/xds/web");
    let [web, db] = ["shop/web", "shop/db"].map(|name| Grant::exact(Access::Read, Service, name));
    let of_bank = Grant::exact(Access::Read, Document, "bank/xds/web");
    let grants = vec![web, db, of_policy.clone(), of_bank];
    let role = CreateRoleRequest { name: "r".into(), grants, ..Default::default() };
    auth.create_role(role).await.unwrap();
    let user =
        CreateUserRequest { name: "ada".into(), roles: vec!["r".into()], ..Default::default() };
    auth.create_user(user).await.unwrap();
    let secret = Some(token.secret());
    let new = CreateTokenRequest { user: "ada".into(), secret, ..Default::default() };
    auth.create_token(new).await.unwrap();

    for wrong in ["", Token::generate().expose()] {
        let refused = Xds::open(&cluster, wrong, &["shop/web@*"]).await.err();
        assert_eq!(refused.map(|status| status.code()), Some(Code::Unauthenticated));
    }
    // The administrator's stream makes the node follow the other tenant's service.
    let admin = Token::from_file(&cluster.token_file()).unwrap();
    let mut others =
        Xds::open(&cluster, admin.expose(), &["bank/web@*", "shop/web@*"]).await.unwrap();
    assert_eq!(others.endpoints().await, "bank/web@* shop/web@*");
    for (kind, name, missing) in [
        (Kind::Assignment, "bank%2Fweb@*", "bank/web"),
        (Kind::Listener, "bank/web", "bank/web"),
        (Kind::Cluster, "shop/db@v1", "shop/xds/db"),
    ] {
        let mut xds = Xds::open(&cluster, token.expose(), &["shop/web@*"]).await.unwrap();
        assert_eq!(xds.endpoints().await, "shop/web@*");
        xds.send(kind, &[name], None);
        let end = xds.end().await;
        assert!(end.code() == Code::PermissionDenied && end.message().contains(missing), "{end}");
    }

    let mut xds = Xds::open(&cluster, token.expose(), &["shop/web@*"]).await.unwrap();
    xds.endpoints().await;
    let remove_grants = vec![of_policy];
    let update = UpdateRoleRequest { name: "r".into(), remove_grants, ..Default::default() };
    auth.update_role(update).await.unwrap();
    register(&client, "shop/web", "10.0.0.1:1", "", "").await;
    assert_eq!(xds.end().await.code(), Code::PermissionDenied);
    assert_eq!(others.endpoints().await, "shop/web@* 0/10.0.0.1:1");
    assert!(!cluster.log(1).contains(token.expose()));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_stream_ends_at_its_limits_and_without_a_quorum_but_gets_no_empty_state() {
    let mut cluster = Cluster::builder(3).xds().settings("streams_max = 100").start().await;
    register(&cluster.client(), "web", "10.0.0.1:1", "", "").await;
    let many = Vec::from_iter((0..513).map(|number| format!("s{number}@*")));
    let (many, long) = (Vec::from_iter(many.iter().map(String::as_str)), "s".repeat(257));
    for (names, code) in [
        (&many[..], Code::InvalidArgument),
        (&many[..101], Code::ResourceExhausted),
        (&[long.as_str()][..], Code::InvalidArgument),
        (&["@*"][..], Code::InvalidArgument),
    ] {
        let end = Xds::open(&cluster, "", names).await.unwrap().end().await;
        assert_eq!(end.code(), code, "{end}");
    }

    let mut xds = Xds::open(&cluster, "", &["web@*"]).await.unwrap();
    assert_eq!(xds.endpoints().await, "web@* 0/10.0.0.1:1");
    cluster.kill(2).await;
    cluster.kill(3).await;
    assert_eq!(xds.end().await.code(), Code::Unavailable);
    assert!(Xds::open(&cluster, "", &["web@*"]).await.is_err());
    cluster.restart(2).await;
    let mut xds =
        eventually("a quorum", async || Xds::open(&cluster, "", &["web@*"]).await.ok()).await;
    assert_eq!(xds.endpoints().await, "web@* 0/10.0.0.1:1");
}

#[tokio::test]
async fn a_host_name_is_looked_up_only_if_its_registration_had_the_grant_for_probes() {
    let cluster = Cluster::builder(1).xds().auth().start().await;
    let auth = cluster.client().auth();
    let grants = vec![
        Grant::exact(Access::Admin, Service, "web"),
        Grant::exact(Access::Read, Document, "xds/web"),
    ];
    let role = CreateRoleRequest { name: "r".into(), grants, ..Default::default() };
    auth.create_role(role).await.unwrap();
    let token = shares::user(&cluster, "ada", &["r"]).await;
    let ada = shares::client(&cluster, &token);
    let found =
        async || Xds::open(&cluster, token.expose(), &["web@*"]).await.unwrap().endpoints().await;
    register(&ada, "web", "localhost:1", "", "").await;
    register(&ada, "web", "10.0.0.1:1", "", "").await;
    assert_eq!(found().await, "web@* 0/10.0.0.1:1");

    let add_grants =
        vec![Grant::exact(Access::Write, quorate::pb::auth::v1::Kind::Cluster, "probes")];
    auth.update_role(UpdateRoleRequest { name: "r".into(), add_grants, ..Default::default() })
        .await
        .unwrap();
    register(&ada, "web", "localhost:2", "", "").await;
    // A response does not wait for a slow lookup.
    let resolved = async || Some(found().await).filter(|all| all.contains("127.0.0.1"));
    assert_eq!(eventually("the lookup", resolved).await, "web@* 0/10.0.0.1:1 0/127.0.0.1:2");
}

#[tokio::test]
async fn a_stream_whose_requests_have_ended_delivers_their_responses_and_ends() {
    let cluster = Cluster::builder(1).xds().start().await;
    let mut ads = Ads::connect(format!("http://{}", cluster.xds_address(1))).await.unwrap();
    for _ in 0..10 {
        let first = DiscoveryRequest {
            node: Some(pb::Node::default()),
            ..request(Kind::Listener, &["web"])
        };
        let opened = ads.stream_aggregated_resources(tokio_stream::once(first)).await;
        let mut responses = opened.unwrap().into_inner();
        assert!(timeout(LIMIT, responses.message()).await.unwrap().unwrap().is_some());
        assert!(timeout(LIMIT, responses.message()).await.unwrap().unwrap().is_none());
    }
}
