//! Gives the query of a materialized view its key. Without one, the engine gives each row a hidden key.

use sqlparser::ast::Ident;

use super::relation::unknown;
use crate::error::{Result, fail};
use crate::expr::stored_type;
use crate::parse::statement::Materialized;
use crate::query::Query;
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
        query.key.take_if(|derived| derived.iter().any(|&n| has_map(&query.columns[n].ty)));
    } else {
        query.key_is_declared = !query.plan.is_unique(&key);
        query.key = Some(key.clone());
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
    Ok(Query { is_materialized: true, ..query })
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
