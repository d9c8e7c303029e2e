//! Gives the query of a materialized view its key, or refuses it with what to write instead.

use sqlparser::ast::Ident;

use super::relation::unknown;
use crate::error::{Result, fail};
use crate::expr::stored_type;
use crate::parse::statement::Materialized;
use crate::plan::{Plan, Query, Step};
use crate::value::{Column, Type};

pub(super) fn materialize(mut query: Query, view: &Materialized) -> Result<Query> {
    let Ident { value: name, span, .. } = &view.name;
    if view.or_replace && query.uses.contains(name) {
        return fail(*span, format!("`{name}` would read itself; choose another name"));
    }
    let mut key = Vec::new();
    for part in &view.key {
        let names = query.columns.iter().map(|column| column.name.as_str());
        match names.clone().position(|name| name == part.value) {
            None => return unknown("column", part, names),
            Some(n) if key.contains(&n) => {
                return fail(part.span, format!("the key names `{}` twice", part.value));
            }
            Some(n) => key.push(n),
        }
    }
    if key.is_empty() {
        let Some(derived) = query.key.take() else {
            let advice = key_advice(&query.plan);
            return fail(
                *span,
                format!("no columns of `{name}` are known to identify a row; {advice}"),
            );
        };
        key = derived;
    } else {
        query.key_is_declared = !query.plan.is_unique(&key);
    }
    for (n, Column { name, ty }) in query.columns.iter().enumerate() {
        if key.contains(&n) && has_map(ty) {
            let message = format!(
                "the key's column `{name}` has the type {ty}, and maps have no order; \
                select JSON_STRING({name}) instead, or declare another PRIMARY KEY"
            );
            return fail(*span, message);
        } else if stored_type(&ty.to_sql()).as_ref() != Ok(ty) {
            let message = format!(
                "the column `{name}` of the type {ty} cannot be stored; CAST it to a ROW whose \
                fields have distinct names"
            );
            return fail(*span, message);
        }
    }
    Ok(Query { key: Some(key), is_materialized: true, ..query })
}

/// How to give a result a key, by the last operator that makes its rows.
fn key_advice(plan: &Plan) -> &'static str {
    match &plan.step {
        Step::Project(_) | Step::Filter(_) | Step::Slide(..) | Step::LogTime | Step::Stamp(_) => {
            key_advice(&plan.inputs[0])
        }
        Step::Scan { .. } if !plan.updating => {
            "each event of its source adds a row, and none replaces one, even with a PRIMARY KEY. \
             For the latest row of each key, give the source WITH ('format' = 'upsert'), or add \
             QUALIFY ROW_NUMBER() OVER (PARTITION BY key ORDER BY PROCTIME() DESC) = 1; for totals, use \
             GROUP BY; to keep each event, select a source's column `position BIGINT METADATA`"
        }
        // Grouping sets repeat each row with UNNEST, and need a declared key.
        Step::Aggregate { .. } | Step::WindowAggregate { .. }
            if !plan.operators().any(|below| matches!(below.step, Step::Unnest { .. })) =>
        {
            "select all columns of GROUP BY as they are"
        }
        _ => {
            "select all keys of GROUP BY and of the tables that it reads, a top-N's partition and \
             number, or a source's column `position BIGINT METADATA`, or declare them: \
             CREATE MATERIALIZED VIEW name (PRIMARY KEY (column, ...)) AS ...; \
             for ROLLUP, CUBE or GROUPING SETS, declare the keys and a column GROUPING(key, ...), \
             and for a FULL JOIN, the keys of both sides, without rows in which they are NULL"
        }
    }
}

fn has_map(ty: &Type) -> bool {
    match ty {
        Type::Array(element) => has_map(element),
        Type::Row(fields) => fields.iter().any(|field| has_map(&field.ty)),
        _ => matches!(ty, Type::Map(..)),
    }
}

/// What DESCRIBE shows beside a column of a view with this key.
pub(super) fn remark(key: &[String], column: &str) -> String {
    match key.iter().position(|name| name == column) {
        Some(_) if key.len() == 1 => "PRIMARY KEY".into(),
        Some(n) => format!("PRIMARY KEY, column {} of {}", n + 1, key.len()),
        None => String::new(),
    }
}
