//! `quorate.config.v1.ConfigService`: documents, and the settings of this node.
//!
//! Documents are parsed and validated here, on blocking threads, and never in the state machine. A
//! violation of the stored schema is proposed with the command nevertheless: the request may be a retry
//! whose first attempt succeeded under an earlier schema, and only the state machine knows that.

use std::sync::Arc;

use arc_swap::ArcSwap;
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::services::{
    call::{Context, answer, expect_result, invalid, revision, view_here},
    gate::Call,
};
use quorate_config::{Fault, Format, Schema};
use quorate_proto::{
    command::v1::{
        ConfigCheck, PublishConfig, Reason, Refusal, RollbackConfig, command::Op, outcome,
    },
    config::v1::{
        self as pb, DeleteRequest, DeleteResponse, Document, DocumentEvent, EffectiveRequest,
        EffectiveResponse, GetRequest, GetResponse, HistoryRequest, HistoryResponse, ListRequest,
        ListResponse, PublishRequest, PublishResponse, RollbackRequest, RollbackResponse,
        WatchRequest, WatchResponse, config_service_server::ConfigService,
    },
    refusal,
    status::{from_refusal, to_refusal},
};
use quorate_replica::{
    from_store_error,
    streaming::{Changes, Update, Updates, follow_rows},
};
use quorate_state_machine::{self as machine, ChangeKind, Keyspace, View};
use quorate_types::KeyRange;

/// How often a version is validated if the schema keeps changing meanwhile.
const VALIDATIONS_MAX: u32 = 4;
/// The most bytes of a fault's path and of its reason in a refusal; both may quote the document.
const FAULT_BYTES_MAX: usize = 400;

/// The settings of this node, as it reports them.
pub(crate) type Effective = Arc<ArcSwap<EffectiveResponse>>;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Configs(pub(crate) Context, pub(crate) Effective);

impl Configs {
    /// Validates a new version and proposes it with the result.
    async fn change(&self, op: Op, call: &Call) -> Result<outcome::Result, Status> {
        machine::validate(&op).map_err(from_refusal)?;
        let is_outdated = |status: &Status| {
            to_refusal(status).is_some_and(|why| why.reason() == Reason::SchemaChanged)
        };
        let mut validations = 0;
        loop {
            validations += 1;
            let op = op.clone();
            let view = self.0.view(false, call).await?;
            let checked = self.0.reads.run_validation(view, |view| with_check(op, view)).await?;
            match self.0.change(checked, call).await {
                Err(status) if is_outdated(&status) && validations < VALIDATIONS_MAX => {}
                result => return result,
            }
        }
    }
}

/// Adds the check against the stored schema. Faults that do not depend on the state are errors.
fn with_check(mut op: Op, view: &View) -> Result<Op, Status> {
    // The state machine refuses a rollback to a version that is missing.
    let stored = |name: &str, version| match view.document(name, version) {
        Ok(found) => Ok(found.unwrap_or_default()),
        Err(error) => Err(from_store_error(&error)),
    };
    match &mut op {
        Op::PublishConfig(PublishConfig { request: Some(request), check }) => {
            let (format, content) = (request.format(), &request.content);
            parse(format, content).map_err(from_refusal)?;
            if let Some(schema) = &request.schema {
                validate(schema, format, content).map_err(from_refusal)?;
            } else {
                let Document { schema, schema_revision, .. } = stored(&request.name, 0)?;
                let refusal = validate(&schema, format, content).err();
                *check = Some(ConfigCheck { schema_revision, content_revision: 0, refusal });
            }
        }
        Op::RollbackConfig(RollbackConfig { request: Some(request), check })
            if !request.with_schema =>
        {
            let Document { schema, schema_revision, .. } = stored(&request.name, 0)?;
            let old = stored(&request.name, request.version)?;
            let parsed = parse(old.format(), &old.content);
            let refusal = parsed.and_then(|()| validate(&schema, old.format(), &old.content)).err();
            *check = Some(ConfigCheck { schema_revision, content_revision: old.revision, refusal });
        }
        _ => {}
    }
    Ok(op)
}

fn parse(format: pb::Format, content: &str) -> Result<(), Refusal> {
    let value = Format::try_from(format).and_then(|format| format.parse(content));
    value.map(drop).map_err(|fault| refuse("content", "does not parse", fault))
}

fn validate(schema: &str, format: pb::Format, content: &str) -> Result<(), Refusal> {
    if schema.is_empty() {
        return Ok(());
    }
    let schema = Schema::parse(schema).map_err(|fault| refuse("schema", "is invalid", fault))?;
    let value = Format::try_from(format).and_then(|format| format.parse_exact(content));
    let value = value.map_err(|fault| refuse("content", "cannot be validated", fault))?;
    schema.validate(&value).map_err(|fault| refuse("content", "is rejected by the schema", fault))
}

fn refuse(field: &str, what: &str, mut fault: Fault) -> Refusal {
    for text in [&mut fault.path, &mut fault.reason] {
        text.truncate(text.floor_char_boundary(FAULT_BYTES_MAX));
    }
    let message = format!("`{field}` {what}: {fault}").replace(char::is_control, " ");
    refusal(Reason::InvalidConfig, message).with("field", field).with("path", fault.path)
}

#[tonic::async_trait]
impl ConfigService for Configs {
    async fn publish(
        &self,
        mut request: Request<PublishRequest>,
    ) -> Result<Response<PublishResponse>, Status> {
        let call = Call::of(&mut request);
        let command = PublishConfig { request: Some(request.into_inner()), check: None };
        expect_result!(self.change(Op::PublishConfig(command), &call).await?, PublishConfig)
    }

    async fn rollback(
        &self,
        mut request: Request<RollbackRequest>,
    ) -> Result<Response<RollbackResponse>, Status> {
        let call = Call::of(&mut request);
        let command = RollbackConfig { request: Some(request.into_inner()), check: None };
        expect_result!(self.change(Op::RollbackConfig(command), &call).await?, RollbackConfig)
    }

    async fn delete(
        &self,
        mut request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::DeleteConfig(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, DeleteConfig)
    }

    async fn get(&self, mut request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let get = move |view: &View| answer(view.document(&request.name, request.version));
        Ok(Response::new(GetResponse { document: Some(self.0.reads.run(view, get).await?) }))
    }

    async fn history(
        &self,
        mut request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let history = move |view: &View| answer(view.document_history(&request.name));
        Ok(Response::new(HistoryResponse { versions: self.0.reads.run(view, history).await? }))
    }

    async fn list(
        &self,
        mut request: Request<ListRequest>,
    ) -> Result<Response<ListResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let list = move |view: &View| answer(view.documents(&request).map(Ok));
        Ok(Response::new(self.0.reads.run(view, list).await?))
    }

    type WatchStream = Updates<WatchResponse>;

    async fn watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&mut request);
        let WatchRequest { name, prefix } = request.into_inner();
        if !name.is_empty() {
            machine::check_document_name(&name).map_err(from_refusal)?;
        } else if !prefix {
            return Err(invalid("`name` is empty; to watch all documents, use an empty prefix"));
        }
        let range = if prefix {
            KeyRange::prefix(name.as_bytes())
        } else {
            KeyRange::single(name.as_bytes())
        };
        let revision = revision(&self.0.view(false, &call).await?, Keyspace::Configs)?;
        let changes = Changes::new(self.0.node.clone(), Keyspace::Configs, range);
        Ok(Response::new(follow_rows(self.0.terms(call), changes, revision, watch_response)))
    }

    async fn effective(
        &self,
        _: Request<EffectiveRequest>,
    ) -> Result<Response<EffectiveResponse>, Status> {
        let node_id = self.0.node.directory().node_id.value();
        Ok(Response::new(EffectiveResponse { node_id, ..EffectiveResponse::clone(&self.1.load()) }))
    }
}

fn watch_response(update: Update<Changes>) -> WatchResponse {
    let events = update.items.into_iter().map(|change| {
        let document = Document {
            name: String::from_utf8_lossy(&change.kv.key).into_owned(),
            revision: change.kv.mod_revision,
            // The state machine wrote this value, so it can be decoded; a deletion has none.
            ..Document::decode(change.kv.value).unwrap_or_default()
        };
        DocumentEvent { document: Some(document), deleted: change.kind == ChangeKind::Delete }
    });
    WatchResponse {
        events: events.collect(),
        revision: update.place.whole().value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
    }
}
