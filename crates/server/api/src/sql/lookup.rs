//! `GetRows`: the rows of a materialized view by their key.
//!
//! A lookup plans nothing: it reads the definition, the view's state and the rows.

use std::slice;

use crate::{
    call::Call,
    node::{invalid, set_trace_subject},
    read::{
        Read,
        views::{is_readable, result_time_ms},
    },
    sql::notes,
};
use quorate_persistent_query::{argument, stored_view};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1::{Definition, GetRowsRequest, GetRowsResponse, ObjectKind},
};
use quorate_replica::to_refusal;
use quorate_state_machine::{VIEW_KEY_BYTES_MAX, View, kind_name};
use quorate_types::{KeyRange, LogTime};

/// The most rows of a page, and its approximate size in bytes.
const PAGE_ROWS_MAX: u32 = 1_000;
const PAGE_BYTES: usize = 1 << 20;

/// No definition has a longer name, in bytes.
const NAME_BYTES_MAX: usize = 1_024;

impl Read for GetRowsRequest {
    fn check(&self, call: &Call) -> Result<(), Refusal> {
        if !(1..=NAME_BYTES_MAX).contains(&self.view.len()) {
            let bytes = self.view.len();
            return Err(invalid(format!("`view` has {bytes} bytes: name a materialized view")));
        }
        set_trace_subject(self.view.as_bytes());
        if self.key.is_empty() { call.admit_list() } else { Ok(()) }
    }

    fn run_short(&self, view: &View) -> Option<Result<GetRowsResponse, Refusal>> {
        match find(view, &self.view) {
            Ok(found) if found.hidden_key || self.key.len() < found.key.len() => None,
            found => Some(found.and_then(|found| read(view, found, self))),
        }
    }

    fn run(&self, view: &View) -> Result<GetRowsResponse, Refusal> {
        read(view, find(view, &self.view)?, self)
    }

    fn awaited_views(&self) -> (&[String], u64) {
        (slice::from_ref(&self.view), self.min_position)
    }
}

fn find(view: &View, name: &str) -> Result<Definition, Refusal> {
    match view.definition(name).map_err(to_refusal)? {
        Some(found) if found.kind() == ObjectKind::MaterializedView => Ok(found),
        Some(other) => {
            let message = format!(
                "{name:?} is a {}, which stores no rows: keep a result by its key with CREATE \
                 MATERIALIZED VIEW",
                kind_name(other.kind())
            );
            Err(refusal(Reason::DefinitionNotFound, message).with("name", name))
        }
        None => Err(absent(name)),
    }
}

fn absent(name: &str) -> Refusal {
    let message =
        format!("there is no materialized view {name:?}: SHOW MATERIALIZED VIEWS lists the names");
    refusal(Reason::DefinitionNotFound, message).with("name", name)
}

fn read(
    view: &View,
    found: Definition,
    request: &GetRowsRequest,
) -> Result<GetRowsResponse, Refusal> {
    let id = found.id;
    let name = &request.view;
    let values: Vec<_> = request.key.iter().map(argument).collect::<Result<_, _>>()?;
    let prefix = stored_view(&found)
        .key_prefix(&values)
        .map_err(|error| error.to_string())
        .map_err(|why| invalid(format!("wrong key for materialized view {name:?}: {why:.500}")))?;
    let start = start(request, id, &prefix)?;
    let state = view.view_state(id).map_err(to_refusal)?.ok_or_else(|| absent(name))?;
    if !is_readable(&state, request.min_position) {
        // The wait that follows has the details.
        return Err(refusal(Reason::ViewBehind, "the materialized view is behind; retry"));
    }
    let (rows, next) = if start.len() > VIEW_KEY_BYTES_MAX {
        (Vec::new(), None)
    } else if values.len() == found.key.len() && !found.hidden_key {
        (Vec::from_iter(view.view_row(id, &prefix).map_err(to_refusal)?), None)
    } else {
        let size = Some(request.page_size).filter(|size| (1..PAGE_ROWS_MAX).contains(size));
        let size = size.unwrap_or(PAGE_ROWS_MAX) as usize;
        let end = KeyRange::prefix(&prefix).end;
        let page =
            view.view_rows(id, start, end.as_deref(), size, PAGE_BYTES).map_err(to_refusal)?;
        (page.rows.into_iter().map(|(_, json)| json).collect(), page.next)
    };
    let token = next.map(|key| [&id.to_be_bytes()[..], &key[..]].concat());
    let omissions = view.omissions(id, state.position).map_err(to_refusal)?;
    Ok(GetRowsResponse {
        columns: found.columns,
        rows: rows.iter().map(|json| String::from_utf8_lossy(json).into_owned()).collect(),
        position: state.position,
        log_time: Some(LogTime::from_millis(result_time_ms(view, name, &state)?).to_timestamp()),
        next_page_token: token.unwrap_or_default().into(),
        notes: notes::of_view(name, &state, &omissions).into_iter().map(|(_, note)| note).collect(),
        omissions: Some(omissions),
    })
}

/// The first key of a page. A token has the view's id, because a replacement may have another key.
fn start<'a>(request: &'a GetRowsRequest, id: u64, prefix: &'a [u8]) -> Result<&'a [u8], Refusal> {
    match request.page_token.split_first_chunk() {
        None if request.page_token.is_empty() => Ok(prefix),
        Some((of, _)) if u64::from_be_bytes(*of) != id => {
            let message = format!(
                "materialized view {:?} was replaced after the page of `page_token`: start again \
                 without the token",
                request.view
            );
            Err(refusal(Reason::CatalogChanged, message).with("name", &request.view))
        }
        Some((_, key)) if key.starts_with(prefix) && key.len() <= VIEW_KEY_BYTES_MAX => Ok(key),
        _ => {
            Err(invalid("`page_token` is not from a page with this `key`: start again without it"))
        }
    }
}
