//! Inspects and rearranges typed expressions.

use crate::expr::{Expr, ExprKind, common_type};
use crate::value::{Type, Value};

pub(crate) fn column(index: usize, ty: &Type) -> Expr {
    Expr { ty: ty.clone(), kind: ExprKind::Column(index) }
}

pub(crate) const fn literal(value: Value, ty: Type) -> Expr {
    Expr { ty, kind: ExprKind::Literal(value) }
}

pub(crate) const fn integer(value: i64, ty: Type) -> Expr {
    literal(Value::Int(value), ty)
}

/// A call that the planner makes itself, with arguments that fit.
pub(crate) fn call<const N: usize>(name: &str, arguments: [Expr; N]) -> Expr {
    Expr::call(name, arguments.into()).expect("the arguments fit")
}

/// The AND of all conditions in their order, as a balanced tree.
pub(crate) fn all_of(mut conditions: Vec<Expr>) -> Option<Expr> {
    if conditions.len() <= 1 {
        return conditions.pop();
    }
    let right = conditions.split_off(conditions.len().div_ceil(2));
    let halves = vec![all_of(conditions)?, all_of(right)?];
    Some(Expr::call("AND", halves).expect("conditions are BOOLEAN"))
}

impl Expr {
    pub(crate) fn as_column(&self) -> Option<usize> {
        if let ExprKind::Column(index) = self.kind { Some(index) } else { None }
    }

    /// The value of a literal integer, interval or time.
    pub(crate) fn as_integer(&self) -> Option<i64> {
        if let ExprKind::Literal(Value::Int(value)) = self.kind { Some(value) } else { None }
    }

    pub(crate) fn as_call(&self) -> Option<(&'static str, &[Self])> {
        let ExprKind::Call(function, operands) = &self.kind else { return None };
        Some((function.name(), operands))
    }

    pub(crate) fn as_binary(&self) -> Option<(&'static str, &Self, &Self)> {
        if let (name, [a, b]) = self.as_call()? { Some((name, a, b)) } else { None }
    }

    /// The operand of a CAST to a type that holds all its values.
    pub(crate) fn as_widened(&self) -> Option<&Self> {
        let ("CAST", [inner]) = self.as_call()? else { return None };
        (common_type(&inner.ty, &self.ty).as_ref() == Some(&self.ty)).then_some(inner)
    }

    /// A timestamp column plus a constant number of milliseconds.
    pub(crate) fn as_shifted(&self) -> Option<(usize, i64)> {
        let (time, shift) = match self.as_binary() {
            _ if self.ty != Type::Timestamp => return None,
            Some(("+", a, b)) if a.ty == Type::Interval => (b, a.as_integer()?),
            Some(("+", a, b)) if b.ty == Type::Interval => (a, b.as_integer()?),
            Some(("-", a, b)) if b.ty == Type::Interval => (a, b.as_integer()?.checked_neg()?),
            _ => return Some((self.as_column()?, 0)),
        };
        let (column, inner) = time.as_shifted()?;
        let shift = shift.checked_add(inner)?;
        (-MAX_DURATION..=MAX_DURATION).contains(&shift).then_some((column, shift))
    }

    pub(crate) fn operands(&self) -> &[Self] {
        if let ExprKind::Call(_, operands) = &self.kind { operands } else { &[] }
    }

    /// The number of nodes. A long literal counts as several.
    pub(crate) fn weight(&self) -> usize {
        fn of(value: &Value) -> usize {
            1 + match value {
                Value::String(text) => text.len() / 64,
                Value::List(values) => values.iter().map(of).sum(),
                _ => 0,
            }
        }
        match &self.kind {
            ExprKind::Literal(value) => of(value),
            _ => 1 + self.operands().iter().map(Self::weight).sum::<usize>(),
        }
    }

    pub(crate) fn height(&self) -> usize {
        1 + self.operands().iter().map(Self::height).max().unwrap_or(0)
    }

    /// The columns that are read, once for each mention.
    pub(crate) fn reads(&self) -> impl Iterator<Item = usize> {
        self.parts().filter_map(Self::as_column)
    }

    /// All nodes, each before its operands.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Self> {
        let mut open = vec![self];
        std::iter::from_fn(move || {
            open.pop().inspect(|next| open.extend(next.operands().iter().rev()))
        })
    }

    /// Replaces the outermost parts for which `with` has a replacement.
    pub(crate) fn replace(&mut self, with: &mut dyn FnMut(&Self) -> Option<Self>) {
        if let Some(other) = with(self) {
            *self = other;
        } else if let ExprKind::Call(_, operands) = &mut self.kind {
            for operand in operands {
                operand.replace(with);
            }
        }
    }

    pub(crate) fn renumber(&mut self, map: impl Fn(usize) -> usize) {
        self.replace(&mut |part| Some(column(map(part.as_column()?), &part.ty)));
    }

    /// Replaces each column by its definition.
    pub(crate) fn inline(&mut self, definitions: &[Self]) {
        self.replace(&mut |part| Some(definitions[part.as_column()?].clone()));
    }

    /// The operands of the outermost ANDs, without the literal TRUE.
    pub(crate) fn conjuncts(self) -> Vec<Self> {
        let mut found = Vec::new();
        let mut open = vec![self];
        while let Some(next) = open.pop() {
            match next.kind {
                ExprKind::Call(function, operands) if function.name() == "AND" => {
                    open.extend(operands.into_iter().rev());
                }
                ExprKind::Literal(Value::Bool(true)) => {}
                _ => found.push(next),
            }
        }
        found
    }
}

/// The longest duration in a plan, in milliseconds, so that sums of times never overflow.
pub(crate) const MAX_DURATION: i64 = 100_000 * 86_400_000;
