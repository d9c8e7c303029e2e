//! A shard set whose members are only sessions and instances.

use std::collections::BTreeMap;

use quorate::{
    client::{Client, Error, Put},
    pb::{
        discovery::v1::{InstanceState, RegisterRequest, SetInstanceStateRequest},
        kv::v1::HeldLock,
        session::v1::{CloseSessionRequest, OpenSessionRequest},
        shard::v1::{
            DefineRequest, DescribeRequest, DescribeResponse, Grant, JoinRequest, PinRequest,
            ReportRequest, Shard, ShardSet, shard::State,
        },
    },
};

use crate::{eventually, raw_grpc::span};

/// Settings whose service has the set's name, and whose steps do not time out during a test.
pub(super) fn settings(name: &str, shard_count: u32) -> ShardSet {
    ShardSet {
        name: name.to_owned(),
        service: name.to_owned(),
        shard_count,
        hand_over_timeout: span(600, 0),
        ..Default::default()
    }
}

pub(super) fn definition(set: ShardSet) -> DefineRequest {
    DefineRequest { set: Some(set), ..Default::default() }
}

pub(super) struct Set {
    pub(super) client: Client,
    pub(super) name: String,
}

impl Set {
    pub(super) async fn define(client: &Client, set: ShardSet) -> Self {
        let name = set.name.clone();
        client.shards().define(definition(set)).await.expect("defined");
        Self { client: client.clone(), name }
    }

    /// Registers an instance with a new session, and returns the session.
    pub(super) async fn register(&self, id: &str, zone: &str, weight: u32) -> u64 {
        let open = OpenSessionRequest { ttl: span(600, 0), ..Default::default() };
        let session_id = self.client.sessions().open(open).await.expect("opened").session_id;
        let request = RegisterRequest {
            service: self.name.clone(),
            instance_id: id.to_owned(),
            address: format!("{id}:1"),
            zone: zone.to_owned(),
            weight,
            session_id,
            ..Default::default()
        };
        self.client.discovery().register_instance(request).await.expect("registered");
        session_id
    }

    pub(super) async fn try_join(&self, id: &str, session_id: u64) -> Result<(), Error> {
        let (name, instance_id) = (self.name.clone(), id.to_owned());
        let request = JoinRequest { name, instance_id, session_id, ..Default::default() };
        self.client.shards().join(request).await.map(drop)
    }

    pub(super) async fn join(&self, id: &str, zone: &str, weight: u32) -> u64 {
        let session_id = self.register(id, zone, weight).await;
        self.try_join(id, session_id).await.expect("joined");
        session_id
    }

    pub(super) async fn close(&self, session_id: u64) {
        let request = CloseSessionRequest { session_id, ..Default::default() };
        self.client.sessions().close(request).await.expect("closed");
    }

    pub(super) async fn set_state(&self, id: &str, state: InstanceState) {
        let request = SetInstanceStateRequest {
            service: self.name.clone(),
            instance_id: id.to_owned(),
            state: state.into(),
            ..Default::default()
        };
        self.client.discovery().set_instance_state(request).await.expect("set");
    }

    pub(super) async fn pin(&self, shard: u32, id: &str) -> Result<(), Error> {
        let (name, instance_id) = (self.name.clone(), id.to_owned());
        let request = PinRequest { name, shard, instance_id, ..Default::default() };
        self.client.shards().pin(request).await.map(drop)
    }

    pub(super) async fn describe(&self) -> Result<DescribeResponse, Error> {
        let request = DescribeRequest { name: self.name.clone(), ..Default::default() };
        self.client.shards().describe(request).await
    }

    pub(super) async fn shards(&self) -> Vec<Shard> {
        self.describe().await.expect("described").shards
    }

    /// Waits for a shard in this state.
    pub(super) async fn one(&self, state: State) -> Shard {
        eventually(state.as_str_name(), async || {
            self.shards().await.into_iter().find(|shard| shard.state() == state)
        })
        .await
    }

    /// Reports the step that a moving shard waits for. Returns whether the report applied.
    pub(super) async fn step(&self, shard: &Shard) -> Result<bool, Error> {
        let grants = vec![Grant { shard: shard.number, fencing_token: shard.fencing_token }];
        let mut request = ReportRequest { name: self.name.clone(), ..Default::default() };
        if shard.state() == State::Preparing {
            (request.session_id, request.ready) = (shard.next_session_id, grants);
        } else {
            (request.session_id, request.released) = (shard.session_id, grants);
        }
        Ok(self.client.shards().report(request).await?.ignored.is_empty())
    }

    /// Carries out moves until none is left and the members own so many shards.
    pub(super) async fn settle(&self, expected: &[(&str, usize)]) -> Vec<Shard> {
        eventually(&format!("{expected:?}"), async || {
            let shards = self.shards().await;
            let mut counts = BTreeMap::<&str, usize>::new();
            for shard in &shards {
                match shard.state() {
                    State::Owned => *counts.entry(shard.owner.as_str()).or_default() += 1,
                    State::Preparing | State::Releasing => {
                        self.step(shard).await.expect("reported");
                    }
                    State::Unowned | State::Unspecified => {}
                }
            }
            let is_settled = counts.into_iter().eq(expected.iter().copied());
            is_settled.then_some(shards)
        })
        .await
    }

    pub(super) fn lock(&self, shard: &Shard) -> HeldLock {
        let name = format!("shard/{}/{}", self.name, shard.number);
        HeldLock { name, fencing_token: shard.fencing_token }
    }

    /// Writes a key under the shard's grant.
    pub(super) async fn write(&self, key: &'static str, shard: &Shard) -> Result<(), Error> {
        self.client.kv().put(Put::new(key, "1").require_lock(self.lock(shard))).await.map(drop)
    }
}
