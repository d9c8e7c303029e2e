//! What the attacks of the marker test cannot check in etcd's API: responses that report a missing
//! lease without an error, logins, and open watches. The cases share the cluster of that test.

use serde_json::Value;

use super::{
    caller::parse,
    tenants::{MARKER, Tenants, add_token},
};

pub(super) async fn another_users_lease_is_like_a_missing_one(tenants: &Tenants) {
    let Tenants { shop, vault, .. } = tenants;
    for (id, shop) in (71..).zip(shop.in_each_protocol("etcd/LeaseGrant")) {
        let (lease, with_keys) = (format!("ID:{id}"), format!("ID:{id} keys:true"));
        let (grant, own) = (format!("ID:{id} TTL:600"), format!("key:'shop/own' lease:{id}"));
        vault.ok("etcd/LeaseGrant", &grant).await;
        vault.ok("etcd/Put", &format!("key:'vault/{MARKER}-{id}' lease:{id}")).await;

        let time = shop.ok("etcd/LeaseTimeToLive", &with_keys).await;
        assert!(
            time["TTL"] == -1 && time["grantedTTL"].is_null() && time["keys"].is_null(),
            "{time}"
        );
        assert_eq!(shop.ok("etcd/LeaseKeepAlive", &lease).await["TTL"], Value::Null);
        assert_eq!(shop.ok("etcd/LeaseLeases", "").await["leases"], Value::Null);
        shop.gets("NOTFOUND", "etcd/LeaseRevoke", &lease).await;
        shop.gets("NOTFOUND", "etcd/Put", &own).await;
        shop.gets("NOTFOUND", "etcd/Lock", &format!("name:'shop/own' lease:{id}")).await;

        // The id is free, and then names another lease.
        shop.ok("etcd/LeaseGrant", &grant).await;
        shop.ok("etcd/Put", &own).await;
        let time = shop.gets("OK", "etcd/LeaseTimeToLive", &with_keys).await;
        assert!(time.wire.contains("shop/own") && !time.wire.contains(MARKER), "{time:?}");
        assert_eq!(shop.ok("etcd/LeaseLeases", "").await["leases"][0]["ID"], id);
        shop.ok("etcd/LeaseRevoke", &lease).await;
        assert!(vault.call("etcd/LeaseTimeToLive", &with_keys).await.wire.contains(MARKER));
    }
}

pub(super) async fn the_keys_of_a_lease_and_kept_parts_of_a_key_need_read(tenants: &Tenants) {
    let writer = tenants.user("writer", &["write key blind/*"]).await;
    writer.ok("etcd/LeaseGrant", "ID:81 TTL:600").await;
    writer.ok("etcd/Put", "key:'blind/key' lease:81").await;
    for writer in writer.in_each_protocol("etcd/Put") {
        let time = writer.ok("etcd/LeaseTimeToLive", "ID:81 keys:true").await;
        assert!(time["grantedTTL"] == 600 && time["keys"].is_null(), "{time}");
        for switch in ["ignore_value", "ignore_lease", "prev_kv"] {
            let put = format!("key:'blind/key' {switch}:true");
            writer.gets("PERMISSIONDENIED", "etcd/Put", &put).await;
        }
    }
}

pub(super) async fn a_login_needs_a_token_of_its_own_user(tenants: &Tenants) {
    let token = tenants.shop.token.as_deref().expect("it has one");
    for caller in tenants.shop.with(None).in_each_protocol("etcd/Authenticate") {
        let login = |user: &str| format!("name:'{user}' password:'{token}'");
        assert_eq!(caller.ok("etcd/Authenticate", &login("shop/boss")).await["token"], token);
        caller.gets("INVALIDARGUMENT", "etcd/Authenticate", &login("vault/boss")).await;
    }
}

pub(super) async fn a_watch_of_etcd_ends_at_a_revocation(tenants: &Tenants) {
    let (caller, id) = add_token(&tenants.admin, "shop/boss", 3_600).await;
    let mut watch =
        caller.open("etcd/Watch", parse("etcd/Watch", "create_request<key:'shop/own'>"));
    let created = watch.until(|answer| !answer.messages.is_empty()).await;
    assert!(created.reason.is_empty() && created.messages[0]["canceled"].is_null(), "{created:?}");
    tenants.admin.ok("auth/RevokeToken", &format!("user:'shop/boss' token_id:{id}")).await;
    tenants.shop.ok("etcd/Put", "key:'shop/own' value:'afterwards'").await;
    let ended = watch.until(|_| false).await;
    // Only after this code does etcd's client log in again.
    assert!(ended.reason == "UNAVAILABLE" && ended.error.contains("log in again"), "{ended:?}");
    assert!(!ended.wire.contains("afterwards"), "{ended:?}");
}
