//! A cluster that enforces permissions, with the attacker's namespace `shop` and the victim's `vault`.

use std::{fmt::Write as _, net::SocketAddr};

use quorate::testing::{Cluster, ClusterBuilder};
use quorate_harness::http::Request;
use quorate_net::{Token, token_sha256};
use serde_json::Value;

use super::caller::Caller;
use crate::PROGRAM;

/// The text that the victim stores, and that no other tenant may see.
pub(super) const MARKER: &str = "plughxyzzy";

pub(super) struct Tenants {
    pub(super) cluster: Cluster,
    /// The administrator of the cluster. All callers use node 1.
    pub(super) admin: Caller,
    /// The user `shop/boss`, with the role `shop/admin`.
    pub(super) shop: Caller,
    /// The user `vault/boss`, with the role `vault/admin`.
    pub(super) vault: Caller,
}

impl Tenants {
    pub(super) async fn start(builder: ClusterBuilder) -> Self {
        let cluster = builder.program(PROGRAM).lab().start().await;
        let (token, secret) = new_token();
        let admin = Caller::new(&cluster.endpoint(1)).with(Some(&token));
        admin.with(None).ok("auth/Init", &format!("{secret} mode:MODE_ENFORCE")).await;
        let shop = tenant(&admin, "shop", "writes_per_second:0").await;
        let vault = tenant(&admin, "vault", "writes_per_second:0").await;
        Self { cluster, admin, shop, vault }
    }

    /// Creates a user and a role of this name, with grants such as `read key shop/*`.
    pub(super) async fn user(&self, name: &str, grants: &[&str]) -> Caller {
        let grants: String =
            grants.iter().map(|text| format!(" grants<{}>", grant(text))).collect();
        self.admin.ok("auth/CreateRole", &format!("name:'{name}'{grants}")).await;
        user_with(&self.admin, name, name).await
    }
}

/// Creates a namespace, and returns its administrator.
pub(super) async fn tenant(admin: &Caller, name: &str, quotas: &str) -> Caller {
    admin.ok("auth/CreateNamespace", &format!("name:'{name}' quotas<{quotas}>")).await;
    user_with(admin, &format!("{name}/boss"), &format!("{name}/admin")).await
}

pub(super) async fn user_with(admin: &Caller, name: &str, role: &str) -> Caller {
    admin.ok("auth/CreateUser", &format!("name:'{name}' roles:'{role}'")).await;
    add_token(admin, name, 3_600).await.0
}

/// Returns a caller with a new token of a user, and the token's id.
pub(super) async fn add_token(admin: &Caller, user: &str, seconds: u32) -> (Caller, Value) {
    let (token, secret) = new_token();
    let request = format!("user:'{user}' {secret} ttl<seconds:{seconds}>");
    let id = admin.ok("auth/CreateToken", &request).await["token"]["token_id"].take();
    (admin.with(Some(&token)), id)
}

/// A token, and the field `secret` for it.
pub(super) fn new_token() -> (String, String) {
    let token = Token::generate().expose().to_owned();
    let mut secret = "secret<sha256:'".to_owned();
    for byte in token_sha256(token.as_bytes()) {
        write!(secret, "\\x{byte:02x}").expect("a string takes everything");
    }
    (token, secret + "'>")
}

/// The fields of a grant such as `read key shop/*`; a star makes it a prefix.
pub(super) fn grant(text: &str) -> String {
    let [access, kind, name] = text.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let (access, kind) = (access.to_uppercase(), kind.to_uppercase());
    let (name, prefix) = (name.trim_end_matches('*'), name.ends_with('*'));
    format!("access:ACCESS_{access} kind:KIND_{kind} name:'{name}' prefix:{prefix}")
}

/// The whole response to an HTTP request such as `GET /metrics`, with the caller's token. The page has
/// a header of its own for it.
pub(super) async fn http(address: SocketAddr, caller: &Caller, route: &str, body: &str) -> String {
    let header = if route.contains("/api/") { "Quorate-Token:" } else { "Authorization: Bearer" };
    let token = caller.token.as_ref().map(|token| format!("{header} {token}\r\n"));
    let headers = format!("Content-Type: application/json\r\n{}", token.unwrap_or_default());
    let request = Request { version: "HTTP/1.0", headers: &headers, body, ..Request::new(route) };
    request.fetch(address).await.expect("it answers").to_string()
}
