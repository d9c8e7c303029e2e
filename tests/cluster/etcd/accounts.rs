//! etcd's calls on users and roles, as an installation script makes them, and logins with passwords.

use quorate::{
    pb::kv::v1::{RangeRequest, kv_service_client::KvServiceClient},
    testing::Cluster,
};
use quorate_etcd_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{self as pb, auth_client::AuthClient},
};
use tonic::{Code, Request, Status, transport::Endpoint};

use super::client::{Etcd, Service, assert_error, key, next, put, watch};
use crate::{PROGRAM, eventually};

const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

fn auth(etcd: &Etcd) -> AuthClient<Service> {
    AuthClient::new(etcd.service())
}

async fn log_in(etcd: &Etcd, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(auth(etcd).authenticate(request).await?.into_inner().token)
}

/// Adds a user with the password `NAME.is.secret`, and a role of its name.
async fn add(etcd: &Etcd, name: &str) {
    let password = format!("{name}.is.secret");
    let user = pb::AuthUserAddRequest { name: name.into(), password, ..Default::default() };
    auth(etcd).user_add(user).await.expect("it is added");
    auth(etcd).role_add(pb::AuthRoleAddRequest { name: name.into() }).await.expect("it is added");
    let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    auth(etcd).user_grant_role(grant).await.expect("it is granted");
}

async fn enable(etcd: &Etcd) -> Result<(), Status> {
    auth(etcd).auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

fn grant(perm_type: Type, end: &'static str) -> pb::AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: perm_type.into(), key: "/p/".into(), range_end: end.into() };
    pb::AuthRoleGrantPermissionRequest { name: "admin".into(), perm: Some(perm) }
}

#[tokio::test]
async fn a_script_enables_permissions_and_a_login_works_at_each_node_until_a_new_password() {
    let builder = Cluster::builder(3).program(PROGRAM).etcd();
    let mut cluster = builder.settings("etcd_password_iterations = 1000").start().await;
    let leader = cluster.wait_for_leader().await;
    let (first, other) = (Etcd::at(&cluster, leader), Etcd::at(&cluster, leader % 3 + 1));
    // In etcd, `admin` is an ordinary name.
    add(&other, "admin").await;
    let no_root = "etcdserver: root user does not exist";
    assert_error(enable(&other).await, Code::FailedPrecondition, no_root);
    add(&other, "root").await;
    let range = auth(&other).role_grant_permission(grant(Type::Read, "/q")).await;
    assert!(range.unwrap_err().message().contains("one key or a prefix"));
    for access in [Type::Readwrite, Type::Read] {
        auth(&other).role_grant_permission(grant(access, "/p0")).await.unwrap();
    }
    enable(&other).await.unwrap();
    assert_error(enable(&other).await, Code::InvalidArgument, "etcdserver: user name is empty");
    for name in ["admin", "unknown"] {
        assert_error(log_in(&first, name, "root.is.secret").await, Code::InvalidArgument, FAILED);
    }
    let token = log_in(&first, "admin", "admin.is.secret").await.unwrap();
    let root = other.with("token", &log_in(&first, "root", "root.is.secret").await.unwrap());
    let reader = other.with("token", &token);
    let denied = "etcdserver: permission denied";
    assert_error(reader.kv().put(put("/p/a", "")).await, Code::PermissionDenied, denied);
    let listed = auth(&reader).user_list(pb::AuthUserListRequest {}).await;
    assert_error(listed, Code::PermissionDenied, denied);
    let own = auth(&reader).role_get(pb::AuthRoleGetRequest { role: "admin".into() }).await;
    assert_eq!(own.unwrap().get_ref().perm, grant(Type::Read, "/p0").perm.as_slice());

    let mut native = Request::new(RangeRequest { key: "/p/a".into(), ..Default::default() });
    native.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoint(leader))).unwrap();
    let refused = KvServiceClient::new(endpoint.connect_lazy()).range(native).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "the token works only on etcd's listener");

    cluster.kill(leader).await;
    eventually("a new leader", async || reader.kv().range(key("/p/a")).await.ok()).await;
    let mut watches = reader.watches().await;
    watches.create(watch("/p/")).await.unwrap();
    let (name, password) = ("admin".into(), "the next.is.secret".into());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth(&root).user_change_password(change).await.unwrap();
    let ended = next(&mut watches.responses).await.unwrap_err();
    assert_eq!(ended.code(), Code::Unavailable, "clients resume after this code");
    assert_error(reader.kv().range(key("/p/a")).await, Code::Unauthenticated, INVALID_TOKEN);
    assert_error(log_in(&other, "admin", "admin.is.secret").await, Code::InvalidArgument, FAILED);
    log_in(&other, "admin", "the next.is.secret").await.unwrap();

    // A backup has all rows and audit events.
    let mut backup = pb::maintenance_client::MaintenanceClient::new(root.service());
    let mut parts = backup.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut written = Vec::from_iter((1..=3).flat_map(|id| cluster.log(id).into_bytes()));
    let mut file = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        file.extend_from_slice(&part.blob);
    }
    written.extend(quorate_store::compressed_blocks(&file).flat_map(|(_, block)| block));
    written.extend(file);
    let written = String::from_utf8_lossy(&written);
    assert!(written.contains("+(password)") && written.contains("login failed"));
    assert!(!written.contains("is.secret") && !written.contains(&token));
}

#[tokio::test]
async fn an_open_watch_outlasts_the_token_of_its_login() {
    let settings = "etcd_password_iterations = 1000\netcd_token_ttl = '1s'";
    let cluster = Cluster::builder(1).program(PROGRAM).etcd().settings(settings).start().await;
    let etcd = Etcd::at(&cluster, 1);
    add(&etcd, "root").await;
    enable(&etcd).await.unwrap();
    let fresh = async || log_in(&etcd, "root", "root.is.secret").await.unwrap();
    let (token, mut watches) = eventually("a watch", async || {
        let token = fresh().await;
        Some((token.clone(), etcd.with("token", &token).try_watches().await.ok()?))
    })
    .await;
    let refused = eventually("the expiry", async || {
        Etcd::at(&cluster, 1).with("token", &token).kv().range(key("a")).await.err()
    })
    .await;
    assert_eq!((refused.code(), refused.message()), (Code::Unauthenticated, INVALID_TOKEN));
    watches.create(watch("a")).await.unwrap();
    let write = async || etcd.with("token", &fresh().await).kv().put(put("a", "")).await.ok();
    eventually("a write", write).await;
    assert_eq!(watches.next().await.events.len(), 1);
}
