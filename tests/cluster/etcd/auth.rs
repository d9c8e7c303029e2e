//! Cases on a node with TLS that enforces permissions.

use std::fs;

use quorate::{
    pb::auth::v1::{
        Access, CreateRoleRequest, CreateTokenRequest, CreateUserRequest, DeleteUserRequest, Grant,
        Kind, Secret, SetModeRequest, UpdateRoleRequest,
    },
    testing::Cluster,
};
use quorate_etcd_proto::etcdserverpb::{
    AuthUserAddRequest, AuthenticateRequest, MemberListRequest, SnapshotRequest,
    auth_client::AuthClient, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use quorate_net::{Dial, Token, client_config, token_sha256};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SanType,
};
use tempfile::TempDir;
use tonic::Code;

use super::client::{Etcd, assert_error, endpoint, key, next, put, watch};
use crate::{LIMIT, PROGRAM, eventually, proto};

const DENIED: &str = "etcdserver: permission denied";

pub(super) struct Secured {
    cluster: Cluster,
    /// Signs the certificates of clients.
    authority: CertifiedIssuer<'static, KeyPair>,
    _dir: TempDir,
}

fn reading(prefix: String) -> Grant {
    Grant { kind: Kind::Key.into(), access: Access::Read.into(), name: prefix.into(), prefix: true }
}

impl Secured {
    pub(super) async fn start() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "clients");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let authority = CertifiedIssuer::self_signed(params, key).expect("it is signed");
        let dir = tempfile::tempdir().expect("a directory");
        let ca = dir.path().join("ca.pem");
        fs::write(&ca, authority.pem()).expect("it is written");
        let settings = format!(
            "tls_client_ca = '{}'\ntls_client_cert_optional = true\n\
             etcd_password_iterations = 1000\nstreams_max = 512\nbuffer_memory = '64MiB'",
            ca.display()
        );
        let builder = Cluster::builder(1).program(PROGRAM).etcd().tls().auth();
        Self { cluster: builder.settings(settings).start().await, authority, _dir: dir }
    }

    /// A new connection, with a certificate and its key or without.
    async fn connect(&self, own: Option<(&[u8], &[u8])>) -> Etcd {
        let ca = fs::read(self.cluster.ca_file()).expect("it exists");
        let dial = Dial::fixed(client_config(&ca, own).expect("they are valid"));
        let connected = endpoint(&self.cluster, 1).connect_with_connector(dial).await;
        Etcd::over(connected.expect("it has TLS"))
    }

    pub(super) async fn admin(&self) -> Etcd {
        let token = Token::from_file(&self.cluster.token_file()).expect("it exists");
        self.connect(None).await.with("token", token.expose())
    }

    /// Creates a user and a role that may read the prefixes `NAME-a` and `NAME-b`. Returns its token.
    /// Its certificates have the URI `test://NAME`.
    async fn user(&self, name: &str) -> Token {
        let (auth, token) = (self.cluster.client().auth(), Token::generate());
        let grants = ["a", "b"].map(|part| reading(format!("{name}-{part}"))).into();
        let role = CreateRoleRequest { name: name.into(), grants, ..Default::default() };
        auth.create_role(role).await.expect("it is created");
        let (roles, identities) = (vec![name.into()], vec![format!("test://{name}")]);
        let user = CreateUserRequest { name: name.into(), roles, identities, ..Default::default() };
        auth.create_user(user).await.expect("it is created");
        let (secret, ttl) = (Some(token.secret()), Some(proto(100 * LIMIT)));
        let request = CreateTokenRequest { user: name.into(), secret, ttl, ..Default::default() };
        auth.create_token(request).await.expect("it is created");
        token
    }
}

pub(super) async fn a_token_is_the_password_of_its_user(secured: &Secured) {
    let (token, anonymous) = (secured.user("ada").await, secured.connect(None).await);
    let log_in = async |name: &str, password: &str| {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        AuthClient::new(anonymous.service()).authenticate(request).await
    };
    let failed = "etcdserver: authentication failed, invalid user ID or password";
    assert_error(log_in("ada", "guessed").await, Code::InvalidArgument, failed);
    assert_error(log_in("bob", token.expose()).await, Code::InvalidArgument, failed);
    let refused = anonymous.kv().range(key("ada-a")).await;
    assert_error(refused, Code::InvalidArgument, "etcdserver: user name is empty");
    let login = log_in("ada", token.expose()).await.expect("it is her token").into_inner();
    let ada = anonymous.with("token", &login.token);
    assert_eq!(ada.get("ada-a").await, None);
    assert_error(ada.kv().put(put("ada-a", "")).await, Code::PermissionDenied, DENIED);
}

pub(super) async fn a_password_works_although_it_is_the_token_of_another_user(secured: &Secured) {
    const PASSWORD: &str = "chosen-by-both";
    secured.user("tom").await;
    let secret = Secret { sha256: token_sha256(PASSWORD.as_bytes()).to_vec().into(), scram: None };
    let token =
        CreateTokenRequest { user: "tom".into(), secret: Some(secret), ..Default::default() };
    secured.cluster.client().auth().create_token(token).await.expect("it is created");
    let mut auth = AuthClient::new(secured.admin().await.service());
    let user =
        AuthUserAddRequest { name: "pia".into(), password: PASSWORD.into(), ..Default::default() };
    eventually("the user", async || auth.clone().user_add(user.clone()).await.ok()).await;
    let login = AuthenticateRequest { name: "pia".into(), password: PASSWORD.into() };
    let login = auth.authenticate(login).await.expect("it is her password").into_inner();
    let pia = secured.connect(None).await.with("token", &login.token);
    assert_error(pia.kv().range(key("tom-a")).await, Code::PermissionDenied, DENIED);
}

pub(super) async fn peer_urls_have_https_if_the_members_use_tls(secured: &Secured) {
    let mut cluster = ClusterClient::new(secured.admin().await.service());
    let list = cluster.member_list(MemberListRequest::default()).await.expect("it is listed");
    let url = format!("https://{}", secured.cluster.peer_address(1));
    assert_eq!(list.get_ref().members[0].peer_ur_ls, [url]);
}

pub(super) async fn a_common_name_without_a_user_is_denied_as_in_etcd(secured: &Secured) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "host.example.com");
    let own = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&own, &secured.authority).expect("it is signed").pem();
    let host =
        secured.connect(Some((certificate.as_bytes(), own.serialize_pem().as_bytes()))).await;
    let no_user = (Code::InvalidArgument, "etcdserver: user name is empty");
    for (is_on, (code, text)) in [(true, (Code::PermissionDenied, DENIED)), (false, no_user)] {
        let switch = SetModeRequest { common_names: Some(is_on), ..Default::default() };
        secured.cluster.client().auth().set_mode(switch).await.expect("it is set");
        assert_error(host.kv().range(key("health")).await, code, text);
        assert_error(host.kv().put(put("health", "")).await, code, text);
        let list =
            ClusterClient::new(host.service()).member_list(MemberListRequest::default()).await;
        assert_error(list, code, text);
    }
}

pub(super) async fn a_client_certificate_identifies_its_user(secured: &Secured) {
    secured.user("web").await;
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI("test://web".try_into().expect("it is ASCII"))];
    let own = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&own, &secured.authority).expect("it is signed").pem();
    let web = secured.connect(Some((certificate.as_bytes(), own.serialize_pem().as_bytes()))).await;
    assert_eq!(web.get("web-a").await, None);
    assert_error(web.kv().range(key("other")).await, Code::PermissionDenied, DENIED);
}

pub(super) async fn a_refused_certificate_is_logged_with_its_flaw_and_the_remedy(
    secured: &Secured,
) {
    let (mut any, mut authority) = (CertificateParams::default(), CertificateParams::default());
    any.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = fs::read(secured.cluster.ca_file()).expect("it exists");
    for (params, remedy) in [(any, "extendedKeyUsage=clientAuth"), (authority, "CA:FALSE")] {
        let own = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&own, &secured.authority).expect("it is signed").pem();
        let config =
            client_config(&ca, Some((certificate.as_bytes(), own.serialize_pem().as_bytes())));
        let dial = Dial::fixed(config.expect("they match"));
        let etcd = Etcd::over(endpoint(&secured.cluster, 1).connect_with_connector_lazy(dial));
        etcd.kv().range(key("a")).await.expect_err("it is refused");
        eventually(remedy, async || secured.cluster.log(1).find(remedy)).await;
    }
}

pub(super) async fn a_snapshot_needs_an_administrator_and_is_audited(secured: &Secured) {
    let (token, admin) = (secured.user("sam").await, secured.admin().await);
    let save = async |etcd: Etcd| {
        MaintenanceClient::new(etcd.service()).snapshot(SnapshotRequest {}).await
    };
    assert_error(save(admin.with("token", token.expose())).await, Code::PermissionDenied, DENIED);
    // The state in the backup has the audit event already.
    let (mut parts, mut bytes) = (save(admin).await.expect("it begins").into_inner(), Vec::new());
    while let Some(part) = parts.message().await.expect("it continues") {
        bytes.extend_from_slice(&part.blob);
    }
    let rows =
        Vec::from_iter(quorate_store::compressed_blocks(&bytes).flat_map(|(_, block)| block));
    assert!(String::from_utf8_lossy(&rows).contains("SaveSnapshot"));
}

pub(super) async fn a_revocation_ends_only_the_watches_that_it_concerns(secured: &Secured) {
    let (token, admin) = (secured.user("eve").await, secured.admin().await);
    let mut watches = admin.with("token", token.expose()).watches().await;
    let denied = format!("rpc error: code = PermissionDenied desc = {DENIED}");
    assert_eq!(watches.create(watch("eve-a")).await, Ok(0));
    assert_eq!(watches.create(watch("eve-")).await, Err(denied.clone()));
    assert_eq!(watches.create(watch("eve-b")).await, Ok(1));

    let (auth, remove_grants) = (secured.cluster.client().auth(), vec![reading("eve-a".into())]);
    let update = UpdateRoleRequest { name: "eve".into(), remove_grants, ..Default::default() };
    auth.update_role(update).await.expect("it is changed");
    admin.put(put("eve-a", "secret")).await;
    let ended = watches.next().await;
    assert_eq!((ended.watch_id, ended.canceled, ended.cancel_reason), (0, true, denied));
    admin.put(put("eve-b", "")).await;
    assert_eq!(Vec::from_iter(watches.until_progress().await.0.iter().map(|(id, _)| *id)), [1]);

    let delete = DeleteUserRequest { name: "eve".into(), ..Default::default() };
    auth.delete_user(delete).await.expect("it is deleted");
    let ended = next(&mut watches.responses).await;
    assert_error(ended, Code::Unavailable, "the credential of this stream has ended: log in again");
}
