//! Typed scalar expressions: their type rules and their evaluation.

use crate::value::{Type, Value};

/// An expression over the columns of a row.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expr {
    pub(crate) ty: Type,
    pub(crate) kind: ExprKind,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ExprKind {
    Column(usize),
    Literal(Value),
    Call(Function, Vec<Expr>),
}

/// A resolved function or operator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Function;

impl Function {
    /// "AND", "OR", "NOT", "=", "<>", "<", "<=", ">", ">=", "+", "-" (two arguments each but NOT; BETWEEN is
    /// rewritten to these), "CAST", "UPPER", ...
    pub(crate) fn name(&self) -> &'static str {
        todo!()
    }
}

/// Why an expression has no value, such as a division by zero.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct EvalError(pub(crate) Box<str>);

/// What the surrounding query knows.
pub(crate) trait Scope {
    /// Asked first for every node. Answers for names (also `a.b.c`), aggregates, OVER, PROCTIME(), grouped expressions.
    fn resolve(
        &mut self,
        ast: &sqlparser::ast::Expr,
    ) -> Result<Option<Expr>, crate::error::SqlError>;
}

/// Types an expression, inserts casts and folds constants.
pub(crate) fn bind(
    ast: &sqlparser::ast::Expr,
    scope: &mut dyn Scope,
) -> Result<Expr, crate::error::SqlError> {
    todo!()
}
/// Parses a type, with ARRAY<..> and ROW<..>.
pub(crate) fn parse_type(
    parser: &mut sqlparser::parser::Parser<'_>,
) -> Result<Type, crate::error::SqlError> {
    todo!()
}
/// The type to which both convert implicitly.
pub(crate) fn common_type(a: &Type, b: &Type) -> Option<Type> {
    todo!()
}
/// For completion.
pub(crate) fn function_names() -> Vec<&'static str> {
    todo!()
}

impl Expr {
    /// Applies the function or operator with this `Function::name`.
    pub(crate) fn call(name: &str, arguments: Vec<Self>) -> Result<Self, String> {
        todo!()
    }
    pub(crate) fn cast(self, to: &Type) -> Result<Self, String> {
        todo!()
    }
    /// A field of a ROW.
    pub(crate) fn field(self, index: usize) -> Self {
        todo!()
    }
    /// As SQL, for EXPLAIN.
    pub(crate) fn show(&self, columns: &[crate::value::Column]) -> String {
        todo!()
    }
    pub(crate) fn eval(&self, row: &[Value]) -> Result<Value, EvalError> {
        todo!()
    }
    /// Whether the value is TRUE.
    pub(crate) fn holds(&self, row: &[Value]) -> Result<bool, EvalError> {
        todo!()
    }
}
