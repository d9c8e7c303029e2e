//! Checks the uses of subqueries in expressions: as a value, and after EXISTS, IN, ANY and ALL.
//!
//! A test becomes the mark of a join. Where NULL differs from FALSE, a second join finds whether a
//! comparison is unknown.

use sqlparser::ast::{self, BinaryOperator, InTarget};
use sqlparser::tokenizer::Span;

use super::scope::{Attached, INNER, Level, Scope};
use crate::error::{Result, fail};
use crate::expr::{Expr, ExprKind, position};
use crate::parse::subquery_id;
use crate::plan::JoinKind;
use crate::rewrite::scalar::{all_of, call, column, literal};
use crate::value::{Type, Value};

/// `left operator ANY (subquery)`, or its negation.
struct Any<'a> {
    left: &'a ast::Expr,
    operator: &'static str,
    subquery: &'a ast::Expr,
    negated: bool,
}

impl<'a> Any<'a> {
    fn of(ast: &'a ast::Expr) -> Option<Self> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let (left, operator, subquery, negated) = match ast {
            ast::Expr::In { expr, target: InTarget::List(list), negated, .. }
                if list.len() == 1 =>
            {
                (expr, "=", &list[0], *negated)
            }
            ast::Expr::AnyOp { left, compare_op, right, .. }
            | ast::Expr::AllOp { left, compare_op, right } => {
                let (operator, opposite) = match compare_op {
                    Eq => ("=", "<>"),
                    NotEq => ("<>", "="),
                    Lt => ("<", ">="),
                    GtEq => (">=", "<"),
                    Gt => (">", "<="),
                    LtEq => ("<=", ">"),
                    _ => return None,
                };
                // `x < ALL (..)` is `NOT (x >= ANY (..))`.
                let is_all = matches!(ast, ast::Expr::AllOp { .. });
                (left, if is_all { opposite } else { operator }, &**right, is_all)
            }
            _ => return None,
        };
        subquery_id(subquery).map(|_| Self { left, operator, subquery, negated })
    }
}

impl Scope<'_> {
    /// Notes the tests that a condition requires to be TRUE.
    pub(super) fn require(&mut self, condition: &ast::Expr) {
        let mut open = vec![condition];
        while let Some(next) = open.pop() {
            match next {
                ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                    open.extend([&**left, right])
                }
                ast::Expr::Nested(inner) => open.push(inner),
                _ => self.required.extend(Any::of(next).and_then(|any| subquery_id(any.subquery))),
            }
        }
    }

    /// None if the expression is no subquery, and no comparison with one.
    pub(super) fn subquery(&mut self, ast: &ast::Expr) -> Result<Option<Expr>> {
        if let Some(any) = Any::of(ast) {
            return self.any(&any).map(Some);
        } else if subquery_id(ast).is_none() {
            return Ok(None);
        }
        let subplan = self.subplan(ast)?;
        let Some(Expr { ty, .. }) = &self.subplans[subplan].value else {
            return fail(position(ast), "expected one subquery in the parentheses, or values");
        };
        self.join(subplan, JoinKind::Left, None, position(ast))
            .map(|expr| Some(Expr { ty: ty.clone(), ..expr }))
    }

    pub(super) fn exists(&mut self, arguments: &[&ast::Expr], span: Span) -> Result<Expr> {
        match arguments {
            [subquery] if subquery_id(subquery).is_some() => {
                self.join(self.subplan(subquery)?, JoinKind::Mark, None, span)
            }
            _ => fail(span, "expected a subquery after EXISTS"),
        }
    }

    fn subplan(&self, ast: &ast::Expr) -> Result<usize> {
        let found = self.subplans.iter().position(|subplan| Some(subplan.id) == subquery_id(ast));
        match found {
            Some(index) if self.level > Level::Columns => Ok(index),
            _ => fail(
                position(ast),
                "a subquery is not supported here; use it in the select list, WHERE or HAVING",
            ),
        }
    }

    fn join(
        &mut self,
        subplan: usize,
        kind: JoinKind,
        also: Option<Expr>,
        span: Span,
    ) -> Result<Expr> {
        let on: Vec<_> = self.subplans[subplan].on.iter().cloned().chain(also).collect();
        on.iter().try_for_each(|expr| self.budget.copy(expr, span))?;
        self.attach(Attached::Join { subplan, kind, on }, &Type::Boolean, span)
    }

    fn any(&mut self, &Any { left, operator, subquery, negated }: &Any<'_>) -> Result<Expr> {
        let span = position(subquery);
        let index = self.subplan(subquery)?;
        let subplan = &self.subplans[index];
        let context = match &subplan.plan.columns[..subplan.width] {
            [only] => only.ty.clone(),
            all => Type::Row(all.into()),
        };
        let left = self.located_as(left, self.operand_level(), &context)?.expr;
        let selected = |n: usize| column(INNER + n, &subplan.plan.columns[n].ty);
        // A constructor is compared field by field, also with one column that is a ROW.
        let is_constructor =
            matches!(left.as_call(), Some(("ROW", _))) || matches!(left.kind, ExprKind::Literal(_));
        let (width, is_split) = match (&left.ty, &subplan.plan.columns[0].ty) {
            (Type::Row(own), Type::Row(fields))
                if is_constructor && subplan.width == 1 && own.len() == fields.len() =>
            {
                (fields.len(), true)
            }
            _ => (subplan.width, false),
        };
        let values = match (&left.ty, width) {
            (_, 1) if !is_split => vec![left],
            (Type::Row(_), _) if operator != "=" => {
                return fail(
                    span,
                    "ANY and ALL are not supported for rows; use IN, NOT IN or EXISTS",
                );
            }
            (Type::Row(fields), width) if fields.len() == width => match left.as_call() {
                Some(("ROW", fields)) => fields.to_vec(),
                _ => (0..width).map(|n| left.clone().field(n)).collect(),
            },
            (_, width) => {
                let message = format!(
                    "the subquery has {width} columns; select one, or use IN with a ROW of as many"
                );
                return fail(span, message);
            }
        };
        let inner = |n: usize| if is_split { selected(0).field(n) } else { selected(n) };
        let tests = values
            .iter()
            .enumerate()
            .map(|(n, value)| Expr::call(operator, vec![value.clone(), inner(n)]));
        let tests = tests.collect::<Result<Vec<_>, _>>().or_else(|message| fail(span, message))?;
        // The subplan's last column is whether its first one is NULL; see `correlation::subplan`.
        let unknown = match &values[..] {
            [value] if !is_split => call(
                "OR",
                [call("IS NULL", [value.clone()]), selected(subplan.plan.columns.len() - 1)],
            ),
            _ => {
                call("NOT", [call("IS FALSE", [all_of(tests.clone()).expect("a ROW has a field")])])
            }
        };
        let is_required = self.required.contains(&subplan.id);
        let found = self.join(index, JoinKind::Mark, all_of(tests), span)?;
        if is_required && !negated {
            return Ok(found);
        }
        let unknown = self.join(index, JoinKind::Mark, Some(unknown), span)?;
        if is_required {
            return Ok(call("AND", [call("NOT", [found]), call("NOT", [unknown])]));
        }
        // `unknown AND NULL` is NULL if a comparison is unknown, and else FALSE.
        let any = call("OR", [found, call("AND", [unknown, literal(Value::Null, Type::Boolean)])]);
        Ok(if negated { call("NOT", [any]) } else { any })
    }
}
