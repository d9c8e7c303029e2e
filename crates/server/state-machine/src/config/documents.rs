//! Documents of the configuration service: their versions and their history.
//!
//! The newest version is a row of the keyspace, for watchers. The history has its own tables, which
//! compaction does not touch. Nothing is parsed here: the node that received the request has done
//! that, and its result counts only if the schema is still the same (decision 19).
//!
//! Versions continue after a deletion, so that an expected version never matches a later document.
//! A namespace remembers a limited number of deleted names. For the others it keeps only their highest
//! version, after which all its new documents begin.

use prost::Message as _;

use crate::core::{
    CHECKED, Command, Disk, Error, Key, Keyspace, NO_STREAMS, Policy, Precheck, Record, Require,
    Requirement, Retry, Table, View, WriteBuffer,
    access::names::namespace_of,
    catch_refusal, decode, done, invalid,
    limits::{check_size, check_text},
    miscounted,
    rows::{
        keyspace,
        page::{page_size, page_start},
        write_buffer::{load, read_number},
    },
    tenant::rows::NamespaceRow,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        ConfigCheck, Origin, Outcome, PublishConfig, Reason, Refusal, RollbackConfig, command::Op,
        outcome::Result as Answer,
    },
    config::v1::{
        DeleteRequest, DeleteResponse, Document, Format, ListRequest, ListResponse,
        PublishResponse, RollbackResponse,
    },
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, SessionId, plant, planted_helper};

/// How many versions of a document are kept.
const VERSIONS_MAX: u64 = 100;
/// How many deleted names a namespace remembers.
const DELETED_NAMES_MAX: usize = 1_000;
/// The longest name of a document, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// The longest author of a version, in bytes.
pub const AUTHOR_BYTES_MAX: usize = 256;
/// The longest comment, in bytes.
const COMMENT_BYTES_MAX: usize = 1_024;
/// The largest content, in bytes.
const CONTENT_BYTES_MAX: usize = 512 << 10;
/// The largest schema, in bytes.
const SCHEMA_BYTES_MAX: usize = 64 << 10;

impl Command for PublishConfig {
    fn policy(&self) -> Policy<'_> {
        let Some(request) = &self.request else { return Policy::housekeeping() };
        Policy {
            precheck: Precheck::Document,
            ..Policy::adding(
                request.name.as_bytes(),
                Retry::ByClient(&request.request_id),
                NO_STREAMS,
            )
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if let Some(request) = &self.request {
            require(Requirement::write(Kind::Document, &request.name));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match (&self.request, response) {
            (Some(request), Answer::PublishConfig(new)) if !new.unchanged => {
                vec![Record::new(
                    "PublishDocument",
                    &request.name,
                    format_args!("version {}", new.version),
                )]
            }
            _ => Vec::new(),
        }
    }

    /// A retry may have been validated with another schema.
    fn retried(&self) -> Op {
        let mut request = self.request.clone().unwrap_or_default();
        request.request_id.clear();
        Self { request: Some(request), check: None }.into()
    }

    fn check(&self) -> Result<(), Refusal> {
        let request = self.request.as_ref().ok_or_else(|| invalid("`request` is missing"))?;
        check_labels(&request.name, &request.author, &request.comment)?;
        if request.format() == Format::Unspecified {
            return Err(invalid(format!(
                "`format` is {}; it must be text, JSON, TOML or YAML",
                request.format
            )));
        }
        check_size("`content`", request.content.len(), CONTENT_BYTES_MAX)?;
        check_size("`schema`", request.schema().len(), SCHEMA_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let request = self.request.clone().expect(CHECKED);
        let draft = Draft {
            document: Document {
                name: request.name,
                format: request.format,
                content: request.content,
                author: request.author,
                comment: request.comment,
                ..Document::default()
            },
            schema: request.schema,
            expected_version: request.expected_version,
            check: self.check.clone().unwrap_or_default(),
        };
        done(draft.publish(buffer)?)
    }
}

impl Command for RollbackConfig {
    fn policy(&self) -> Policy<'_> {
        let Some(request) = &self.request else { return Policy::housekeeping() };
        Policy {
            precheck: Precheck::Document,
            ..Policy::adding(
                request.name.as_bytes(),
                Retry::ByClient(&request.request_id),
                NO_STREAMS,
            )
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if let Some(request) = &self.request {
            require(Requirement::write(Kind::Document, &request.name));
            require(Requirement::read(Kind::Document, &request.name));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match (&self.request, response) {
            (Some(request), Answer::RollbackConfig(new)) if !new.unchanged => {
                let detail =
                    format!("version {} restores version {}", new.version, request.version);
                vec![Record::new("RollbackDocument", &request.name, detail)]
            }
            _ => Vec::new(),
        }
    }

    /// A retry may have been validated with another schema.
    fn retried(&self) -> Op {
        let mut request = self.request.clone().unwrap_or_default();
        request.request_id.clear();
        Self { request: Some(request), check: None }.into()
    }

    fn check(&self) -> Result<(), Refusal> {
        let request = self.request.as_ref().ok_or_else(|| invalid("`request` is missing"))?;
        if request.version == 0 {
            return Err(invalid("`version` is 0; name the version to restore"));
        }
        check_labels(&request.name, &request.author, &request.comment)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let request = self.request.clone().expect(CHECKED);
        let old = find(buffer, &request.name, request.version)?;
        plant!(RollbackKeepsContent => let old = with_newest_content(buffer, old)?);
        let draft = Draft {
            schema: request.with_schema.then(|| old.schema.clone()),
            document: Document {
                author: request.author,
                comment: request.comment,
                restored_version: old.version,
                ..old
            },
            expected_version: request.expected_version,
            check: self.check.clone().unwrap_or_default(),
        };
        let PublishResponse { version, revision, unchanged } = draft.publish(buffer)?;
        done(RollbackResponse { version, revision, unchanged })
    }
}

impl Command for DeleteRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::AuditedRemoval,
            ..Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Document, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteDocument", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_document_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let newest = newest(buffer, &self.name)?;
        if newest == 0 {
            return Err(not_found(&self.name).into());
        }
        check_version(&self.name, self.expected_version, newest)?;
        forget_all(buffer, &self.name, newest)?;
        record_deletion(buffer, self.name.as_bytes(), newest)?;
        let revision = buffer.next_revision(Keyspace::Configs).value();
        buffer.delete_row(Keyspace::Configs, self.name.as_bytes())?;
        done(DeleteResponse { revision })
    }
}

/// The next version of a document.
struct Draft {
    /// For a rollback, the document still has the revision of the restored version.
    document: Document,
    /// `None` keeps the current schema; `check` then decides.
    schema: Option<String>,
    expected_version: Option<u64>,
    check: ConfigCheck,
}

impl Draft {
    fn publish(self, buffer: &mut WriteBuffer<'_>) -> Result<PublishResponse, Error> {
        // A missing document counts as an empty one of version 0.
        let current = catch_refusal(find(buffer, &self.document.name, 0))?.unwrap_or_default();
        self.admit(&current)?;
        let mut next = self.document;
        next.schema = self.schema.unwrap_or_else(|| current.schema.clone());
        let same_schema = next.schema == current.schema;
        if same_schema && next.format == current.format && next.content == current.content {
            let Document { version, revision, .. } = current;
            return Ok(PublishResponse { version, revision, unchanged: true });
        }
        if current.version == 0 {
            begin_after_floor(buffer, next.name.as_bytes())?;
        }
        let version = current.version.max(deleted_at(buffer, next.name.as_bytes())?) + 1;
        let revision = buffer.next_revision(Keyspace::Configs).value();
        next.version = version;
        next.revision = revision;
        next.publish_time = Some(buffer.time_of_day().to_timestamp());
        next.schema_revision = if same_schema {
            current.schema_revision
        } else if next.schema.is_empty() {
            0
        } else {
            revision
        };
        store_version(buffer, next)?;
        Ok(PublishResponse { version, revision, unchanged: false })
    }

    fn admit(&self, current: &Document) -> Result<(), Refusal> {
        let name = &self.document.name;
        check_version(name, self.expected_version, current.version)?;
        if self.schema.is_some() || current.schema.is_empty() {
            return Ok(());
        }
        let is_current = self.check.schema_revision == current.schema_revision
            && self.check.content_revision == self.document.revision;
        plant!(OutdatedSchemaCheckCounts => let is_current = true);
        if !is_current {
            let message =
                format!("the schema of document {name:?} changed during the validation: try again");
            return Err(refusal(Reason::SchemaChanged, message).with("name", name));
        }
        self.check.refusal.clone().map_or(Ok(()), Err)
    }
}

/// Stores the next version for watchers and in the history, which drops its oldest if it is full.
fn store_version(buffer: &mut WriteBuffer<'_>, next: Document) -> Result<(), StoreError> {
    let version = next.version;
    let row = bytes::Bytes::from(next.encode_to_vec());
    buffer.write_row(Keyspace::Configs, next.name.as_bytes(), row.clone(), SessionId::ZERO)?;
    let size = key(Table::DocumentBytes, next.name.as_bytes(), version);
    let bytes = row.len() as u64;
    buffer.account(Kind::Document, next.name.as_bytes(), &size, None, Some(bytes))?;
    buffer.put_copy(size, &bytes.to_be_bytes());
    buffer.put(key(Table::Document, next.name.as_bytes(), version), row);
    let summary = Document { content: String::new(), schema: String::new(), ..next };
    buffer.save(key(Table::DocumentSummary, summary.name.as_bytes(), version), &summary);
    if version > VERSIONS_MAX {
        forget(buffer, &summary.name, version - VERSIONS_MAX)?;
    }
    Ok(())
}

/// Checks the name of a document.
///
/// # Errors
/// If the name is empty, has more than 256 bytes, or contains a zero byte.
pub fn check_document_name(name: &str) -> Result<(), Refusal> {
    check_text("name", name, 1, NAME_BYTES_MAX)
}

fn check_labels(name: &str, author: &str, comment: &str) -> Result<(), Refusal> {
    check_document_name(name)?;
    check_size("`author`", author.len(), AUTHOR_BYTES_MAX)?;
    check_size("`comment`", comment.len(), COMMENT_BYTES_MAX)
}

fn check_version(name: &str, expected: Option<u64>, current: u64) -> Result<(), Refusal> {
    let Some(expected) = expected.filter(|expected| *expected != current) else { return Ok(()) };
    let message =
        format!("document {name:?} is at version {current}, not {expected}: read it again");
    Err(refusal(Reason::WrongConfigVersion, message).with("name", name).with("version", current))
}

fn not_found(name: &str) -> Refusal {
    refusal(Reason::ConfigNotFound, format!("document {name:?} does not exist")).with("name", name)
}

fn key(table: Table, name: &[u8], version: u64) -> Key {
    Key::of(table).name(name).u64(version)
}

fn forget(buffer: &mut WriteBuffer<'_>, name: &str, version: u64) -> Result<(), StoreError> {
    let size = key(Table::DocumentBytes, name.as_bytes(), version);
    let bytes = buffer.get(&size)?.as_deref().map(read_number).transpose()?;
    for table in [Table::Document, Table::DocumentSummary, Table::DocumentBytes] {
        buffer.delete(key(table, name.as_bytes(), version));
    }
    buffer.account(Kind::Document, name.as_bytes(), &size, bytes, None)
}

fn forget_all(buffer: &mut WriteBuffer<'_>, name: &str, newest: u64) -> Result<(), StoreError> {
    plant!(DeletionKeepsHistory => return Ok(()));
    (oldest(buffer, name, newest)?..=newest).try_for_each(|version| forget(buffer, name, version))
}

fn deleted_key(name: &[u8]) -> Key {
    Key::of(Table::DocumentDeleted).raw(name)
}

/// The namespace of a document, if its deleted names are limited, and the row of their highest version.
fn floor_of(name: &[u8]) -> Option<(&[u8], Key)> {
    let namespace = namespace_of(Kind::Document, name)?;
    Some((namespace, Key::of(Table::DocumentFloor).raw(namespace)))
}

/// Keeps the last version of a deleted document.
fn record_deletion(
    buffer: &mut WriteBuffer<'_>,
    name: &[u8],
    version: u64,
) -> Result<(), StoreError> {
    if let Some((namespace, floor)) = floor_of(name)
        && NamespaceRow::load(buffer, namespace)?.is_some()
        && has_all_deleted_names(buffer, namespace)?
    {
        let highest = buffer.get(&floor)?.as_deref().map_or(Ok(0), read_number)?.max(version);
        buffer.put_copy(floor, &highest.to_be_bytes());
        buffer.delete(deleted_key(name));
    } else {
        buffer.put_copy(deleted_key(name), &version.to_be_bytes());
    }
    Ok(())
}

fn has_all_deleted_names(buffer: &WriteBuffer<'_>, namespace: &[u8]) -> Result<bool, StoreError> {
    let mut names = buffer.scan_prefix(deleted_key(namespace).u8(b'/'));
    Ok(names.nth(DELETED_NAMES_MAX - 1).transpose()?.is_some())
}

/// Makes a new document continue after all versions that its name may have had.
fn begin_after_floor(buffer: &mut WriteBuffer<'_>, name: &[u8]) -> Result<(), StoreError> {
    if let Some((_, floor)) = floor_of(name)
        && let Some(highest) = buffer.get(&floor)?
        && deleted_at(buffer, name)? == 0
    {
        buffer.put(deleted_key(name), highest);
    }
    Ok(())
}

/// The version of a document when it was last deleted; 0 if it was never deleted.
fn deleted_at(reader: &dyn Reader, name: &[u8]) -> Result<u64, StoreError> {
    reader.get(&deleted_key(name))?.as_deref().map_or(Ok(0), read_number)
}

/// The newest version; 0 if there is no such document. The document's row counts the versions since
/// the last deletion.
fn newest(reader: &dyn Reader, name: &str) -> Result<u64, StoreError> {
    match keyspace::current(reader, Keyspace::Configs, name.as_bytes())? {
        Some(row) => Ok(deleted_at(reader, name.as_bytes())? + row.version),
        None => Ok(0),
    }
}

fn oldest(reader: &dyn Reader, name: &str, newest: u64) -> Result<u64, StoreError> {
    Ok(newest.saturating_sub(VERSIONS_MAX).max(deleted_at(reader, name.as_bytes())?) + 1)
}

/// One version of a document; 0 is the newest.
fn find(reader: &dyn Reader, name: &str, version: u64) -> Result<Document, Error> {
    let newest = newest(reader, name)?;
    if newest == 0 {
        check_document_name(name)?;
        return Err(not_found(name).into());
    }
    let version = if version == 0 { newest } else { version };
    if let Some(document) = load(reader, &key(Table::Document, name.as_bytes(), version))? {
        return Ok(document);
    }
    let oldest = oldest(reader, name, newest)?;
    let message = format!("document {name:?} has the versions {oldest} to {newest}, not {version}");
    Err(refusal(Reason::ConfigNotFound, message).with("name", name).into())
}

impl View {
    /// One version of a document; 0 is the newest.
    pub fn document(&self, name: &str, version: u64) -> Result<Document, Error> {
        find(self.reader().as_ref(), name, version)
    }

    /// The kept versions of a document, newest first, without content and schema.
    pub fn document_history(&self, name: &str) -> Result<Vec<Document>, Error> {
        let range = Key::of(Table::DocumentSummary).name(name.as_bytes()).prefix();
        let rows = self.reader().scan_back(&range.start, range.end.as_deref());
        let versions: Vec<_> = rows.map(|row| decode(row?.1)).collect::<Result<_, _>>()?;
        if versions.is_empty() {
            check_document_name(name)?;
            return Err(not_found(name).into());
        }
        Ok(versions)
    }

    /// A page of the documents, without content and schema.
    pub fn documents(&self, request: &ListRequest) -> Result<ListResponse, StoreError> {
        let reader = self.reader().as_ref();
        let mut page = ListResponse::default();
        let mut range = KeyRange::prefix(request.prefix.as_bytes());
        range.start = page_start(range.start, request.page_token.as_bytes());
        if !range.contains(&range.start) {
            return Ok(page);
        }
        for row in self.visible_currents(Kind::Document, Keyspace::Configs, &range) {
            let (name, current) = row?;
            if let Some(last) = page.documents.get(page_size(request.page_size) - 1) {
                page.next_page_token.clone_from(&last.name);
                break;
            }
            let version = deleted_at(reader, &name)? + current.version;
            let summary = load(reader, &key(Table::DocumentSummary, &name, version))?;
            page.documents.push(summary.ok_or_else(|| miscounted("versions of a document"))?);
        }
        Ok(page)
    }
}

planted_helper! {
    fn with_newest_content(buffer: &WriteBuffer<'_>, old: Document) -> Result<Document, Error> {
        Ok(Document { content: find(buffer, &old.name, 0)?.content + " ", ..old })
    }
}

#[cfg(test)]
mod tests;
