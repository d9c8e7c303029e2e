//! Configuration documents, and the settings of this node.
//!
//! Documents are parsed and validated here, on blocking threads, and never in the state machine. A
//! violation of the stored schema is proposed with the command nevertheless: the request may be a retry
//! whose first attempt succeeded under an earlier schema, and only the state machine knows that.

use std::sync::Arc;

use prost::Message as _;

use crate::{
    call::Call,
    documents::{self, spring},
    node::{Api, invalid, revision},
    read::Read,
    watch::Watch,
};
use quorate_config::{Fault, Format, Schema};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        ConfigCheck, PublishConfig, Reason, Refusal, RollbackConfig, command::Op, outcome,
    },
    config::v1::{
        self as pb, Document, DocumentEvent, EffectiveRequest, EffectiveResponse, GetRequest,
        GetResponse, HistoryRequest, HistoryResponse, ListRequest, ListResponse, WatchRequest,
        WatchResponse,
    },
    refusal,
};
use quorate_replica::{
    streaming::{Changes, Update, Updates, follow_rows},
    to_refusal,
};
use quorate_state_machine::{
    self as machine, AUTHOR_BYTES_MAX, ChangeKind, Keyspace, Rights, View, catch_refusal,
};
use quorate_types::KeyRange;

/// How often a version is validated if the schema keeps changing meanwhile.
const VALIDATIONS_MAX: u32 = 4;
/// The version number that selects the newest version of a document.
const NEWEST_VERSION: u64 = 0;
/// The maximum number of bytes of a fault's path and of its reason in a refusal; both may quote the
/// document.
const FAULT_BYTES_MAX: usize = 400;

/// Finds the newest version of a document, if there is one and the caller may read that name.
pub type FindDocument<'a> = &'a dyn Fn(&str) -> Result<Option<Document>, Refusal>;

impl Api {
    /// Renders a text from several documents, which are all read from one linearizable view.
    /// `render` runs on a thread for validations, so it may parse them.
    ///
    /// # Errors
    /// `NO_QUORUM`, or the refusal of `render`. The closure gets `PERMISSION_DENIED` for a name
    /// that the caller may not read, whether or not the document exists.
    pub async fn read_documents(
        self: &Arc<Self>,
        call: Call,
        render: impl Fn(FindDocument<'_>) -> Result<String, Refusal> + Send + Sync + 'static,
    ) -> Result<String, Refusal> {
        self.barrier(call.deadline).await?;
        let render = Arc::new(render);
        self.node
            .retry_after_repair(call.deadline, || self.render(call.clone(), Arc::clone(&render)))
            .await
    }

    async fn render(
        self: &Arc<Self>,
        call: Call,
        render: Arc<impl Fn(FindDocument<'_>) -> Result<String, Refusal> + Send + Sync + 'static>,
    ) -> Result<String, Refusal> {
        let view = self.node.view();
        // The thread's own view cuts scans short once the caller is gone, so authorization must use
        // the complete view.
        let api = Arc::clone(self);
        let whole = view.clone();
        let tenant = call.tenant;
        let read = move |view: &View| {
            render(&|name: &str| {
                let request = GetRequest { name: name.to_owned(), ..GetRequest::default() };
                api.authorized_view(whole.clone(), &call, &request)?;
                match view.document(name, NEWEST_VERSION).map_err(to_refusal) {
                    Err(missing) if missing.reason() == Reason::ConfigNotFound => Ok(None),
                    found => found.map(Some),
                }
            })
        };
        self.reads.run_validation(tenant, view, read).await
    }

    /// Validates a new version and proposes it with the result.
    pub(crate) async fn propose_document(
        &self,
        mut op: Op,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<outcome::Result, Refusal> {
        if rights.is_known()
            && let Some(author) = author_of(&mut op)
        {
            let user = rights.user();
            user[..user.floor_char_boundary(AUTHOR_BYTES_MAX)].clone_into(author);
        }
        let mut validations = 0;
        loop {
            validations += 1;
            self.barrier(call.deadline).await?;
            let check = || async {
                let op = op.clone();
                let view = self.node.view();
                let rights = self.auth.rights(&view, &call.principal, Some(rights))?;
                let view = view.for_viewer(rights);
                self.reads.run_validation(call.tenant, view, |view| with_check(op, view)).await
            };
            let checked = self.node.retry_after_repair(call.deadline, check).await?;
            match self.propose_allowed(Box::new(checked), rights, call).await {
                Err(why)
                    if why.reason() == Reason::SchemaChanged && validations < VALIDATIONS_MAX => {}
                result => return result,
            }
        }
    }

    /// Sets what [`Api::settings`] returns.
    pub fn report_settings(&self, settings: EffectiveResponse) {
        self.settings.store(Arc::new(settings));
    }

    /// The settings of this node, with their sources.
    ///
    /// # Errors
    /// Never fails; the signature matches that of the other operations.
    pub async fn settings(
        &self,
        _request: EffectiveRequest,
        _call: Call,
    ) -> Result<EffectiveResponse, Refusal> {
        let node_id = self.node.directory().node_id.value();
        Ok(EffectiveResponse { node_id, ..EffectiveResponse::clone(&self.settings.load()) })
    }
}

fn author_of(op: &mut Op) -> Option<&mut String> {
    match op {
        Op::PublishConfig(PublishConfig { request: Some(request), .. }) => {
            Some(&mut request.author)
        }
        Op::RollbackConfig(RollbackConfig { request: Some(request), .. }) => {
            Some(&mut request.author)
        }
        _ => None,
    }
}

/// Adds the check against the stored schema. Faults that do not depend on the state are errors.
fn with_check(mut op: Op, view: &View) -> Result<Op, Refusal> {
    // The state machine refuses a rollback to a version that is missing.
    let stored = |name: &str, version| match catch_refusal(view.document(name, version)) {
        Ok(found) => Ok(found.unwrap_or_default()),
        Err(error) => Err(to_refusal(error)),
    };
    if let Op::RollbackConfig(RollbackConfig { request: Some(request), .. }) = &op {
        let old = stored(&request.name, request.version)?;
        if old.version != 0 {
            check_kind(&request.name, old.format(), &old.content)?;
        }
    }
    match &mut op {
        Op::PublishConfig(PublishConfig { request: Some(request), check }) => {
            let format = request.format();
            let content = &request.content;
            parse(&request.name, format, content)?;
            check_kind(&request.name, format, content)?;
            if let Some(schema) = &request.schema {
                validate(schema, format, content)?;
            } else {
                let Document { schema, schema_revision, .. } =
                    stored(&request.name, NEWEST_VERSION)?;
                let mut refusal = validate(&schema, format, content).err();
                if view
                    .viewer()
                    .is_some_and(|rights| !rights.may_read(Kind::Document, &request.name))
                {
                    refusal = refusal.map(|_| without_details());
                }
                *check = Some(ConfigCheck { schema_revision, content_revision: 0, refusal });
            }
        }
        Op::RollbackConfig(RollbackConfig { request: Some(request), check })
            if !request.with_schema =>
        {
            let Document { schema, schema_revision, .. } = stored(&request.name, NEWEST_VERSION)?;
            let old = stored(&request.name, request.version)?;
            let parsed = parse(&request.name, old.format(), &old.content);
            let refusal = parsed.and_then(|()| validate(&schema, old.format(), &old.content)).err();
            *check = Some(ConfigCheck { schema_revision, content_revision: old.revision, refusal });
        }
        _ => {}
    }
    Ok(op)
}

/// The violation of a schema, for a caller that may not read the schema.
fn without_details() -> Refusal {
    let message = "`content` is rejected by the schema; the details need `read` on the document";
    refusal(Reason::InvalidConfig, message).with("field", "content")
}

fn parse(name: &str, format: pb::Format, content: &str) -> Result<(), Refusal> {
    if spring::is_file(name) {
        let parsed = spring::parse(name, content);
        parsed.map_err(|fault| refuse("content", "is not a valid file for Spring", fault))?;
        // Spring's YAML is another dialect, and may have several documents.
        if format == pb::Format::Yaml {
            return Ok(());
        }
    }
    let value = Format::try_from(format).and_then(|format| format.parse(content));
    value.map(drop).map_err(|fault| refuse("content", "does not parse", fault))
}

/// Validates a document that the nodes interpret, which its name indicates.
fn check_kind(name: &str, format: pb::Format, content: &str) -> Result<(), Refusal> {
    let Some((kind, check)) = documents::kind_of(name) else { return Ok(()) };
    let checked = Format::try_from(format).and_then(|format| match format {
        Format::Text => {
            let reason = "its format is text; publish it as JSON, TOML or YAML".to_owned();
            Err(Fault { path: String::new(), reason })
        }
        _ => check(&format.parse(content)?),
    });
    checked.map_err(|fault| refuse("content", &format!("is not a valid {kind}"), fault))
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

impl Read for GetRequest {
    fn run(&self, view: &View) -> Result<GetResponse, Refusal> {
        Ok(GetResponse {
            document: Some(view.document(&self.name, self.version).map_err(to_refusal)?),
        })
    }
}

impl Read for HistoryRequest {
    fn run(&self, view: &View) -> Result<HistoryResponse, Refusal> {
        Ok(HistoryResponse { versions: view.document_history(&self.name).map_err(to_refusal)? })
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.documents(self).map_err(to_refusal)
    }
}

impl Watch for WatchRequest {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let name = &self.name;
        let prefix = self.prefix;
        if !name.is_empty() {
            machine::check_document_name(name)?;
        } else if !prefix {
            return Err(invalid("`name` is empty; to watch all documents, use an empty prefix"));
        }
        let range = if prefix {
            KeyRange::prefix(name.as_bytes())
        } else {
            KeyRange::single(name.as_bytes())
        };
        let revision = revision(&api.view(false, &call).await?, Keyspace::Configs)?;
        let changes = Changes::new(api.node.clone(), Keyspace::Configs, range);
        Ok(follow_rows(api.scope(call), changes, revision, watch_response))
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
        revision: update.read_position.whole().value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
    }
}
