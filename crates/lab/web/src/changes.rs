//! The changes that a viewer may make: those of one key or document, and those that mend problems.
//!
//! Each uses the viewer's own token, so the nodes authorize it and audit it under that name. If the
//! nodes enforce no grants, changes are refused unless the operator has allowed them.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    answer::Failure,
    gateway::{parse, print},
    sagas,
};
use quorate_client::{Client, Error};
use quorate_proto::{
    auth::v1::{Mode, StatusRequest, StatusResponse},
    config::v1::{PublishRequest, RollbackRequest},
    discovery::v1::{DeregisterRequest, InstanceState, SetInstanceStateRequest},
    kv::v1::{TxnRequest, compare, request_op::Request},
    sql::v1::ExecuteRequest,
};

/// The author of a document in a cluster without users.
const NO_USER: &str = "web page";

const NO_USERS: &str = "this cluster has no users, so a change would have no login and no audit \
    log; turn permissions on, or use `quorate web --allow-changes`";
const NOT_ENFORCED: &str = "this cluster does not enforce permissions, so every user could change \
    everything; run `quorate auth mode enforce`, or use `quorate web --allow-changes`";
const NO_TOKEN: &str = "a change needs your token, so that the audit log has your name";

/// Whether the page forwards a viewer's changes. The nodes still check the grants.
#[derive(Debug, Serialize)]
pub(crate) struct Permit {
    /// Why it does not.
    refusal: Option<&'static str>,
    /// Whether a valid token would end the refusal.
    needs_token: bool,
    /// The viewer's name in the audit log.
    user: Option<String>,
    /// Whether the nodes enforce grants.
    enforced: bool,
}

impl Permit {
    /// Asks the cluster about the viewer of `client`. `allowed` is [`crate::Site::allow_changes`].
    pub(crate) async fn of(client: &Client, allowed: bool, stale: bool) -> Result<Self, Error> {
        Ok(Self::new(client.auth().status(StatusRequest { stale }).await?, allowed))
    }

    fn new(status: StatusResponse, allowed: bool) -> Self {
        let enforced = status.mode() == Mode::Enforce;
        let user = status.user.map(|user| user.name);
        let refusal = match (status.initialized, enforced || allowed) {
            (false, false) => Some(NO_USERS),
            (true, false) => Some(NOT_ENFORCED),
            (true, true) if user.is_none() => Some(NO_TOKEN),
            (_, true) => None,
        };
        Self { refusal, needs_token: refusal == Some(NO_TOKEN), user, enforced }
    }

    /// The author of the viewer's changes, if it may make any.
    fn author(self) -> Result<String, Failure> {
        match self.refusal {
            Some(why) if self.needs_token => Err(Failure::needs_token(why)),
            Some(why) => Err(Failure::new(StatusCode::FORBIDDEN, why)),
            None => Ok(self.user.unwrap_or_else(|| NO_USER.to_owned())),
        }
    }
}

/// Calls a method such as `quorate.config.v1.ConfigService/Publish`.
pub(crate) async fn call(
    client: &Client,
    permit: Permit,
    method: &str,
    body: Value,
) -> Result<Vec<u8>, Failure> {
    const VERSION: &str = "`expectedVersion` is missing; name the version that you have seen";
    let author = permit.author()?;
    match method.strip_prefix("quorate.").unwrap_or_default() {
        "config.v1.ConfigService/Publish" => {
            let request = PublishRequest { author, ..parse(body)? };
            require(request.expected_version.is_some(), VERSION)?;
            print(&client.configs().publish(request).await?)
        }
        "config.v1.ConfigService/Rollback" => {
            let request = RollbackRequest { author, ..parse(body)? };
            require(request.expected_version.is_some(), VERSION)?;
            print(&client.configs().rollback(request).await?)
        }
        "discovery.v1.DiscoveryService/Deregister" => {
            let request: DeregisterRequest = parse(body)?;
            let removes_nothing = request.forget_service && request.instance_id.is_empty();
            require(removes_nothing, "the page only forgets a service that has no instances")?;
            print(&client.discovery().deregister(request).await?)
        }
        "discovery.v1.DiscoveryService/SetInstanceState" => {
            let request = SetInstanceStateRequest { operator: true, ..parse(body)? };
            let states = [InstanceState::Maintenance, InstanceState::Serving];
            require(states.contains(&request.state()), "the page only sets and ends maintenance")?;
            // With the id, the call would count as the instance's own, which is not audited.
            require(request.registration_id == 0, "`registrationId` is not for operators")?;
            print(&client.discovery().set_instance_state(request).await?)
        }
        "group.v1.GroupService/SettleParked" => {
            print(&client.groups().settle_parked(parse(body)?).await?)
        }
        "sagas/Abandon" => sagas::abandon(client, &author, body).await,
        "sagas/Cancel" => sagas::cancel(client, &author, body).await,
        "sagas/Retry" => sagas::retry(client, body).await,
        "sql/Resume" => {
            let resume: Resume = serde_json::from_value(body).map_err(Failure::invalid)?;
            client.sql_with(resume.into()).await.map(drop)?;
            Ok(b"{}".to_vec())
        }
        "kv.v1.KvService/Txn" => {
            let request: TxnRequest = parse(body)?;
            let why = "the page only puts or deletes one key, after a check of its `modRevision`";
            require(is_checked_write(&request), why)?;
            print(&client.kv().txn(request).await?)
        }
        "transaction.v1.TransactionService/Abort" => {
            print(&client.transactions().abort(parse(body)?).await?)
        }
        _ => Err(Failure::new(StatusCode::NOT_FOUND, format!("the page cannot call {method:?}"))),
    }
}

/// Whether a transaction changes one key, and only if that still has the revision that the viewer saw.
fn is_checked_write(txn: &TxnRequest) -> bool {
    let ([check], [write], []) = (&txn.compare[..], &txn.success[..], &txn.failure[..]) else {
        return false;
    };
    let key = match &write.request {
        Some(Request::Put(put)) if put.session_id == 0 && put.lease_id == 0 => &put.key,
        Some(Request::DeleteRange(delete)) if delete.range_end.is_empty() => &delete.key,
        _ => return false,
    };
    check.key == *key
        && check.range_end.is_empty()
        && check.operator() == compare::Operator::Equal
        && matches!(check.target, Some(compare::Target::ModRevision(_)))
}

/// Resumes a persistent query. The server writes the statement, so that it can be no other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Resume {
    name: String,
    #[serde(default)]
    options: BTreeMap<String, String>,
    #[serde(default)]
    request_id: String,
}

impl From<Resume> for ExecuteRequest {
    fn from(Resume { name, options, request_id }: Resume) -> Self {
        let quote = |text: &str| format!("'{}'", text.replace('\'', "''"));
        let pairs = options.iter().map(|(key, value)| format!("{} = {}", quote(key), quote(value)));
        let pairs = Vec::from_iter(pairs).join(", ");
        let with = if pairs.is_empty() { pairs } else { format!(" WITH ({pairs})") };
        Self { sql: format!("RESUME QUERY {}{with}", quote(&name)), request_id, ..Self::default() }
    }
}

fn require(holds: bool, why: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure::invalid(why)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::auth::v1::User;

    #[test]
    fn a_key_is_changed_only_alone_and_after_a_check_of_its_revision() {
        use serde_json::json;
        let check = json!({"key": "YQ==", "operator": "OPERATOR_EQUAL", "modRevision": 0});
        let other = json!({"key": "YQ==", "operator": "OPERATOR_GREATER", "modRevision": 0});
        let put = json!({"put": {"key": "YQ=="}});
        for (compare, success, is_allowed) in [
            (json!([check]), json!([put]), true),
            (json!([check]), json!([{"deleteRange": {"key": "YQ=="}}]), true),
            (json!([]), json!([put]), false),
            (json!([other]), json!([put]), false),
            (json!([check]), json!([put, put]), false),
            (json!([check]), json!([{"put": {"key": "Yg=="}}]), false),
            (json!([check]), json!([{"deleteRange": {"key": "YQ==", "rangeEnd": "AA=="}}]), false),
        ] {
            let txn = json!({"compare": compare, "success": success});
            assert_eq!(is_checked_write(&parse(txn.clone()).unwrap()), is_allowed, "{txn}");
        }
    }

    #[test]
    fn a_change_needs_enforced_grants_or_the_flag_and_a_user_if_the_cluster_has_any() {
        for (initialized, mode, has_user, allowed, refusal) in [
            (false, Mode::Off, false, false, Some(NO_USERS)),
            (false, Mode::Off, false, true, None),
            (true, Mode::Off, true, false, Some(NOT_ENFORCED)),
            (true, Mode::Observe, true, false, Some(NOT_ENFORCED)),
            (true, Mode::Observe, false, true, Some(NO_TOKEN)),
            (true, Mode::Observe, true, true, None),
            (true, Mode::Enforce, false, true, Some(NO_TOKEN)),
            (true, Mode::Enforce, true, false, None),
        ] {
            let user = has_user.then(User::default);
            let status =
                StatusResponse { initialized, mode: mode.into(), user, ..Default::default() };
            let permit = Permit::new(status, allowed);
            assert_eq!(permit.refusal, refusal, "{mode:?} {has_user} {allowed}");
            assert_eq!(permit.author().is_ok(), refusal.is_none());
        }
    }
}
