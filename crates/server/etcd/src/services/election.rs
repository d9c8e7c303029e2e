//! The Election service: the first key of a queue leads, and has the leader's value. It shares nothing
//! with Quorate's own elections.

use std::collections::VecDeque;

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::{
    convert::key_value,
    services::queue::{Queue, delete_if, lease_or_new, only_if},
    status::{refused, status},
    translator::{Responses, Translator, parts, streamed},
};
use quorate_api::{Call, Memory, RangeStream, Refusal, Updates};
use quorate_etcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse, election_server::Election,
};
use quorate_net::Permit;
use quorate_proto::{
    command::v1::Reason,
    kv::v1::{
        KeyValue, KvEvent, PutRequest, RangeRequest, WatchRequest, WatchResponse, compare::Target,
        kv_event::Kind, request_op,
    },
    refusal,
};

#[tonic::async_trait]
impl Election for Translator {
    type ObserveStream = Responses<LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let (call, CampaignRequest { name, lease, value }) = parts(request);
        let turn = Queue::new(&self.api, &name).wait_until_first(lease, value, call).await;
        let (entry, _) = turn.map_err(refused)?.ok_or_else(not_leader)?;
        let header = self.header(entry.written);
        let rev = entry.created.cast_signed();
        let leader = LeaderKey { name, key: entry.key, rev, lease: entry.lease };
        Ok(Response::new(CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let (call, ProclaimRequest { leader, value }) = parts(request);
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(missing_leader)?;
        let lease_id = lease_or_new(&self.api, lease, &call).await.map_err(status)?;
        let put = PutRequest { key: key.clone(), value, lease_id, ..PutRequest::default() };
        let put = only_if(key, created_at(rev), request_op::Request::Put(put));
        let done = self.api.change_retried(put, call).await.map_err(status)?;
        if !done.succeeded {
            return Err(not_leader());
        }
        Ok(Response::new(ProclaimResponse { header: self.header(done.revision) }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let (call, LeaderRequest { name }) = parts(request);
        let first = Queue::new(&self.api, &name).first();
        let mut first = self.api.range_whole(first, call).await.map_err(status)?;
        let kv = first.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
        let header = self.header(first.revision);
        let kv = Some(key_value(kv));
        Ok(Response::new(LeaderResponse { header, kv }))
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (call, LeaderRequest { name }) = parts(request);
        let observer = Observer {
            translator: self.clone(),
            call,
            first: Queue::new(&self.api, &name).first(),
            leader: None,
            changes: None,
            events: VecDeque::new(),
            held: None,
        };
        let responses = stream::try_unfold(observer, |mut observer| async move {
            let (kv, revision) = observer.next_value().await.map_err(status)?;
            let header = observer.translator.header(revision);
            let kv = Some(key_value(kv));
            Ok::<_, Status>(Some((LeaderResponse { header, kv }, observer)))
        });
        Ok(streamed(responses))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let (call, ResignRequest { leader }) = parts(request);
        let LeaderKey { key, rev, .. } = leader.ok_or_else(missing_leader)?;
        let delete = delete_if(key, created_at(rev));
        let done = self.api.change_retried(delete, call).await.map_err(status)?;
        Ok(Response::new(ResignResponse { header: self.header(done.revision) }))
    }
}

/// Follows the values of an election's leaders. It may miss a leader that resigns at once.
struct Observer {
    translator: Translator,
    call: Call,
    first: RangeRequest,
    /// A copy of the leader's key. A slice would keep its value in memory.
    leader: Option<Vec<u8>>,
    /// The changes of the queue since it was read; `None` if it must be read again.
    changes: Option<Updates<WatchResponse>>,
    events: VecDeque<KvEvent>,
    /// Covers `events` while the client reads an earlier value.
    held: Option<Permit>,
}

impl Observer {
    /// Waits for the next value of a leader, and returns it with a revision at which it is current.
    async fn next_value(&mut self) -> Result<(KeyValue, u64), Refusal> {
        loop {
            let Some(changes) = &mut self.changes else {
                match self.read().await? {
                    (Some(kv), revision) => return Ok((kv, revision)),
                    (None, _) => continue,
                }
            };
            let Some(event) = self.events.pop_front() else {
                self.events = VecDeque::new();
                self.held = None;
                match changes.next().await {
                    Some(Ok(update)) => self.events = update.events.into(),
                    Some(Err(refusal)) if refusal.reason() != Reason::Compacted => {
                        return Err(refusal);
                    }
                    _ => self.changes = None,
                }
                continue;
            };
            let kind = event.kind();
            let kv = event.kv.unwrap_or_default();
            // The first key in an empty queue leads.
            if *self.leader.get_or_insert_with(|| kv.key.to_vec()) != kv.key {
                continue;
            }
            if kind == Kind::Put {
                let revision = kv.mod_revision;
                if !self.hold_events() {
                    self.watch_after(revision).await?;
                }
                return Ok((kv, revision));
            }
            self.changes = None;
        }
    }

    /// Reads the leader, and watches the queue from there.
    async fn read(&mut self) -> Result<(Option<KeyValue>, u64), Refusal> {
        let api = &self.translator.api;
        // As a stream, it waits for memory instead of reading a value that cannot be sent yet.
        let mut read = api.watch(RangeStream(self.first.clone()), self.call.clone()).await?;
        let lost = || Err(refusal(Reason::Internal, "a read has ended without a response"));
        let mut found = read.next().await.unwrap_or_else(lost)?;
        self.watch_after(found.revision).await?;
        self.leader = found.kvs.first().map(|kv| kv.key.to_vec());
        Ok((found.kvs.pop(), found.revision))
    }

    async fn watch_after(&mut self, revision: u64) -> Result<(), Refusal> {
        let key = self.first.key.clone();
        let range_end = self.first.range_end.clone();
        let request = WatchRequest { key, range_end, start_revision: revision + 1, prev_kv: false };
        self.changes = Some(self.translator.api.watch_locally(request, self.call.clone()).await?);
        self.events = VecDeque::new();
        self.held = None;
        Ok(())
    }

    /// Counts the rest of an update once; `false` if there is no memory for it.
    fn hold_events(&mut self) -> bool {
        let bytes =
            || self.events.iter().map(|event| size_of_val(event) + event.encoded_len()).sum();
        self.held.is_some() || Memory::of(&self.call).hold_gathered(&mut self.held, bytes()).is_ok()
    }
}

/// A negative revision becomes one that no key has.
const fn created_at(revision: i64) -> Target {
    Target::CreateRevision(revision.cast_unsigned())
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
