//! A checked query: its plan, and what a caller needs to know to run it.

use std::sync::Arc;

use crate::plan::{Plan, SortKey, Step};
use crate::source::{Format, Origin, Selection, Source};
use crate::value::Column;

/// A checked query, which an engine can run.
#[derive(Clone, Debug)]
pub struct Query {
    pub(crate) plan: Plan,
    /// The first columns of `plan`; the others only serve `order`.
    pub(crate) columns: Vec<Column>,
    /// For each column that the query did not name, the text of its expression.
    pub(crate) titles: Vec<Option<Arc<str>>>,
    /// Set for a query without EMIT CHANGES.
    pub(crate) table: Option<Table>,
    pub(crate) definitions: Vec<String>,
    pub(crate) uses: Vec<String>,
    /// Whether it has a subquery in an expression, or LATERAL. Its plan shows them only as joins.
    pub(crate) has_subquery: bool,
    pub(crate) notes: Vec<String>,
    pub(crate) began: Option<i64>,
    pub(crate) since: Option<i64>,
    pub(crate) key: Option<Vec<usize>>,
    pub(crate) key_is_declared: bool,
    /// Whether it is the query of a materialized view.
    pub(crate) is_materialized: bool,
}

/// How the final result of a query is presented.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) order: Vec<SortKey>,
    pub(crate) offset: u64,
    pub(crate) limit: Option<u64>,
    /// Set if the rows of a view are read in this order, so that the result needs no sort.
    pub(crate) key_order: Option<KeyOrder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOrder {
    Ascending,
    Descending,
}

impl Query {
    /// The columns that identify a row of a continuous query's result, if they are known. With none,
    /// the result has at most one row.
    pub fn key(&self) -> Option<&[usize]> {
        self.key.as_deref()
    }

    /// Whether only its declaration says that the key is unique.
    pub const fn key_is_declared(&self) -> bool {
        self.key_is_declared
    }

    /// Whether it reads the whole data of events as one column.
    pub fn reads_raw_data(&self) -> bool {
        let mut fields = self.sources().flat_map(|source| &source.fields);
        fields.any(|field| matches!(field.origin, Origin::Raw(_)))
    }

    /// The events of which each is a row of its own, so that compaction changes the result.
    pub fn appending_selections(&self) -> impl Iterator<Item = &Selection> {
        self.sources()
            .filter(|source| source.format == Format::Json)
            .map(|source| &source.selection)
    }

    fn sources(&self) -> impl Iterator<Item = &Source> {
        self.plan.operators().filter_map(|plan| match &plan.step {
            Step::Scan { source, .. } => Some(&**source),
            _ => None,
        })
    }

    /// Whether one of its sources has a watermark.
    pub fn has_watermark(&self) -> bool {
        self.sources().any(|source| source.watermark.is_some())
    }

    /// The columns of the result.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The name and the expression of each column that the query did not name, such as `EXPR$1` and
    /// `count(*)`.
    pub fn titles(&self) -> impl Iterator<Item = (&str, &str)> {
        let columns = self.columns.iter().zip(&self.titles);
        columns.filter_map(|(column, title)| Some((column.name.as_str(), title.as_deref()?)))
    }

    /// Whether the query follows new events. If not, it ends with the last recorded event and returns
    /// the final rows.
    pub fn is_continuous(&self) -> bool {
        self.table.is_none()
    }

    /// Whether the result has other changes than inserts.
    pub fn is_updating(&self) -> bool {
        self.is_continuous() && self.plan.updating
    }

    /// Whether its rows for an event, or for a change of a view, depend on no other input, so that it can
    /// start anywhere.
    pub fn is_stateless(&self) -> bool {
        use Step::{Filter, Project, Scan, Union, View};
        let mut steps = self.plan.operators().map(|plan| &plan.step);
        self.is_continuous()
            && steps
                .all(|step| matches!(step, Scan { .. } | View(_) | Filter(_) | Project(_) | Union))
    }

    /// The present time of its catalog. No filter on the current time uses an earlier one.
    pub const fn began(&self) -> Option<i64> {
        self.began
    }

    /// The time after SINCE, in milliseconds since 1970. The caller leaves out the events that were
    /// recorded earlier.
    pub const fn since(&self) -> Option<i64> {
        self.since
    }

    /// What the author of the statement should know, although it is no error.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The events that the query reads, without duplicates.
    pub fn selections(&self) -> Vec<Selection> {
        self.plan.selections()
    }

    /// Whether a tombstone deletes a row of one of its sources.
    pub fn reads_tombstones(&self) -> bool {
        self.sources().any(|source| source.format != Format::Json)
    }

    /// The names of the sources and views that the query uses, directly or not.
    pub fn uses(&self) -> &[String] {
        &self.uses
    }

    /// The CREATE statements of the sources and views that the query uses, in an order in which they can be defined.
    pub fn definitions(&self) -> &[String] {
        &self.definitions
    }
}
