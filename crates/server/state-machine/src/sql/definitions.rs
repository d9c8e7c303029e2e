//! Reads of the catalog.

use prost::Message as _;

use super::{
    catalog::check_name,
    roster::Assignment,
    versions::{definition_key as key, replacement_key},
};
use crate::core::{
    Error, View,
    limits::{STREAM_BYTES_MAX, check_text},
    rows::{
        page::{page_size, page_start},
        write_buffer,
    },
};
use quorate_proto::{
    auth::v1::Kind,
    sql::v1::{Definition, ListDefinitionsRequest, ListDefinitionsResponse},
};
use quorate_store::StoreError;

/// A page ends after this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

impl View {
    /// The source, view or persistent query with this name.
    pub fn definition(&self, name: &str) -> Result<Option<Definition>, StoreError> {
        // No definition can have an invalid name.
        if check_name(name).is_err() {
            return Ok(None);
        }
        write_buffer::load(self.reader().as_ref(), &key(name))
    }

    /// The next version of a materialized view, until it takes over.
    pub fn replacement(&self, name: &str) -> Result<Option<Definition>, StoreError> {
        if check_name(name).is_err() {
            return Ok(None);
        }
        write_buffer::load(self.reader().as_ref(), &replacement_key(name))
    }

    /// The definition of a query, also of a replacement that waits; `None` once it is dropped or replaced.
    pub fn definition_of_query(
        &self,
        query: &Assignment,
    ) -> Result<Option<Definition>, StoreError> {
        let current = self.definition(&query.name)?;
        let found = match current {
            Some(current) if current.id == query.id => Some(current),
            _ => self.replacement(&query.name)?,
        };
        Ok(found.filter(|found: &Definition| found.id == query.id))
    }

    /// `sql.v1.SqlService/ListDefinitions`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed request.
    pub fn definitions(
        &self,
        request: &ListDefinitionsRequest,
    ) -> Result<ListDefinitionsResponse, Error> {
        check_text("page_token", &request.page_token, 0, STREAM_BYTES_MAX)?;
        let range = key("").prefix();
        let start = page_start(range.start, &key(&request.page_token));
        let mut page = ListDefinitionsResponse::default();
        let mut bytes = 0;
        for row in
            self.scan_visible(Kind::Sql, key(""), quorate_types::KeyRange { start, end: range.end })
        {
            let definition: Definition = write_buffer::decode(row?.1)?;
            if request.kind != 0 && request.kind != definition.kind {
                continue;
            }
            if page.definitions.len() == page_size(request.page_size) || bytes >= PAGE_BYTES_MAX {
                let last = page.definitions.last().map(|last| last.name.clone());
                page.next_page_token = last.unwrap_or_default();
                break;
            }
            bytes += definition.encoded_len();
            page.definitions.push(definition);
        }
        Ok(page)
    }
}
