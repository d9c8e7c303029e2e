//! The changes that a viewer may make: documents, maintenance, the replay of parked events, and
//! the abort of a transaction.
//!
//! Each is one call with the viewer's own token, so the nodes authorize it and audit it under that
//! name. If the nodes enforce no grants, changes are refused unless the operator has allowed them.

use axum::http::StatusCode;
use serde::Serialize;
use serde_json::Value;

use crate::{
    answer::Failure,
    gateway::{parse, print},
};
use quorate_client::{Client, Error};
use quorate_proto::{
    auth::v1::{Mode, StatusRequest, StatusResponse},
    config::v1::{PublishRequest, RollbackRequest},
    discovery::v1::{InstanceState, SetInstanceStateRequest},
    group::v1::{ParkedAction, SettleParkedRequest},
};

/// The author of a document in a cluster without users.
const NO_USER: &str = "web page";

const NO_USERS: &str = "this cluster has no users, so a change would have no login and no audit \
    log; turn permissions on (`quorate up --auth`), or use `quorate web --allow-changes`";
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
        "discovery.v1.DiscoveryService/SetInstanceState" => {
            let request = SetInstanceStateRequest { operator: true, ..parse(body)? };
            let states = [InstanceState::Maintenance, InstanceState::Serving];
            require(states.contains(&request.state()), "the page only sets and ends maintenance")?;
            // With the id, the call would count as the instance's own, which is not audited.
            require(request.registration_id == 0, "`registrationId` is not for operators")?;
            print(&client.discovery().set_instance_state(request).await?)
        }
        "group.v1.GroupService/SettleParked" => {
            let request: SettleParkedRequest = parse(body)?;
            require(request.action() == ParkedAction::Replay, "the page only replays events")?;
            print(&client.groups().settle_parked(request).await?)
        }
        "transaction.v1.TransactionService/Abort" => {
            print(&client.transactions().abort(parse(body)?).await?)
        }
        _ => Err(Failure::new(StatusCode::NOT_FOUND, format!("the page cannot call {method:?}"))),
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
