//! The tree of a typed expression, and its evaluation.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::input::Input;
use super::scalar::{Argument, EvalError, Outcome, weight};
use crate::value::{Type, Value};

/// The name of the call that holds the readings of an [`untyped`] text.
const UNTYPED: &str = "?";
/// The work of any call, and the further work of a strict one.
const CALL_TICKS: usize = 2;
const STRICT_CALL_TICKS: usize = 32;

/// A larger constant is computed for each row, so that a short query cannot have a huge plan.
const MAX_FOLDED_BYTES: usize = 1024;

/// A constant that takes more steps is computed for each row.
const MAX_FOLDED_STEPS: u64 = 2048;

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

/// A resolved function or operator. Its code follows from its name, arguments and type.
#[derive(Clone)]
pub(crate) struct Function {
    name: &'static str,
    code: Code,
}

impl Function {
    /// "AND", "OR", "NOT", "=", "<>", "<", "<=", ">", ">=", "+", "-" (two arguments each but NOT; BETWEEN is
    /// rewritten to these unless its operand is large), "CAST", "UPPER", ...
    pub(crate) fn name(&self) -> &'static str {
        self.name
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

type Closure = dyn Fn(&[&Value], &Input<'_>) -> Outcome + Send + Sync;
type LazyClosure = dyn Fn(&[Expr], &Input<'_>) -> Outcome + Send + Sync;

/// How a call is evaluated. Unless it is lazy, a NULL argument makes the result NULL.
#[derive(Clone)]
pub(super) enum Code {
    /// Takes up to four values.
    Strict(fn(&[&Value]) -> Outcome),
    /// Like `Strict`, with something that was prepared once, such as a compiled pattern.
    Prepared(Arc<Closure>),
    /// Takes two values and the type of the result.
    Binary(fn(&Value, &Value, &Type) -> Outcome),
    /// Takes the arguments and the row, and evaluates what it needs.
    Lazy(fn(&[Expr], &Input<'_>) -> Outcome),
    /// Like `Lazy`, with something that was prepared once.
    PreparedLazy(Arc<LazyClosure>),
    /// A field of a ROW.
    Field(usize),
}

/// The type and code of a call, or what is wrong with its arguments.
pub(super) type Resolved = Result<(Type, Code), String>;

pub(super) fn prepared(
    ty: Type,
    code: impl Fn(&[&Value]) -> Outcome + Send + Sync + 'static,
) -> Resolved {
    metered(ty, move |a, _| code(a))
}

/// For code whose work is not proportional to its arguments and its result, and which reports it.
pub(super) fn metered(
    ty: Type,
    code: impl Fn(&[&Value], &Input<'_>) -> Outcome + Send + Sync + 'static,
) -> Resolved {
    Ok((ty, Code::Prepared(Arc::new(code))))
}

pub(super) fn lazy(
    ty: Type,
    code: impl Fn(&[Expr], &Input<'_>) -> Outcome + Send + Sync + 'static,
) -> Resolved {
    Ok((ty, Code::PreparedLazy(Arc::new(code))))
}

/// For code that compiles some arguments, such as a pattern: once if they are constant, and else for
/// each row. `compile` gets those of the `range` that the call has, and reports its work.
pub(super) fn compiling<T: Send + Sync + 'static>(
    arguments: &[Expr],
    range: Range<usize>,
    ty: Type,
    compile: impl Fn(&[&Value], &Input<'_>) -> Outcome<T> + Send + Sync + 'static,
    code: impl Fn(&T, &[&Value], &Input<'_>) -> Outcome + Send + Sync + 'static,
) -> Resolved {
    let range = range.start..range.end.min(arguments.len());
    let known =
        arguments[range.clone()].iter().map(|expr| constant(expr).filter(|value| !value.null()));
    let Some(known) = known.collect::<Option<Vec<_>>>() else {
        return metered(ty, move |a, row| code(&compile(&a[range.clone()], row)?, a, row));
    };
    let compiled =
        compile(&known, &Input::new(&[], u64::MAX)).map_err(|error| error.to_string())?;
    metered(ty, move |a, row| code(&compiled, a, row))
}

pub(super) fn literal(ty: Type, value: Value) -> Expr {
    Expr { ty, kind: ExprKind::Literal(value) }
}

pub(super) fn text_literal(text: &str) -> Expr {
    literal(Type::String, Value::String(text.into()))
}

/// Text without a type, and the other constants that it can mean. It is a STRING unless its context
/// chooses one of those, and none remains in a bound expression.
pub(super) fn untyped(text: &str, others: impl Iterator<Item = Expr>) -> Expr {
    let function = Function { name: UNTYPED, code: Code::Lazy(|a, row| a[0].eval(row)) };
    let all = [text_literal(text)].into_iter().chain(others).collect();
    Expr { ty: Type::String, kind: ExprKind::Call(function, all) }
}

/// The constants of [`untyped`], the STRING first.
pub(super) fn readings(expr: &Expr) -> Option<&[Expr]> {
    match &expr.kind {
        ExprKind::Call(Function { name: UNTYPED, .. }, all) => Some(all),
        _ => None,
    }
}

/// Makes a STRING of each text that has got no type.
pub(super) fn default_types(expr: &mut Expr) {
    if let Some(all) = readings(expr) {
        *expr = all[0].clone();
    } else if let ExprKind::Call(_, operands) = &mut expr.kind {
        operands.iter_mut().for_each(default_types);
    }
}

pub(super) fn constant(expr: &Expr) -> Option<&Value> {
    if let ExprKind::Literal(value) = &expr.kind { Some(value) } else { None }
}

/// The text of an argument that its signature declares as constant.
pub(super) fn constant_text(expr: &Expr) -> &str {
    constant(expr).map_or("", Argument::str)
}

/// A call, or its value if the arguments are constant. A call that fails is kept, because it may be
/// in a branch that no row takes.
pub(super) fn fold(name: &'static str, ty: Type, code: Code, arguments: Vec<Expr>) -> Expr {
    let is_constant = arguments.iter().all(|argument| constant(argument).is_some());
    let given: usize = arguments.iter().filter_map(constant).map(weight).sum();
    let call = Expr { ty, kind: ExprKind::Call(Function { name, code }, arguments) };
    match is_constant.then(|| call.eval(&Input::new(&[], MAX_FOLDED_STEPS))) {
        Some(Ok(value)) if weight(&value) <= MAX_FOLDED_BYTES.max(given + 8) => {
            literal(call.ty, value)
        }
        _ => call,
    }
}

impl Expr {
    /// A field of a ROW.
    pub(crate) fn field(self, index: usize) -> Self {
        let Type::Row(fields) = &self.ty else { return literal(Type::Null, Value::Null) };
        let field = fields[index].clone();
        fold(".", field.ty, Code::Field(index), vec![self, text_literal(&field.name)])
    }

    /// Visits the columns that the expression reads, each with its field if only that is read.
    pub(crate) fn read_fields(&self, visit: &mut impl FnMut(usize, Option<usize>)) {
        match &self.kind {
            ExprKind::Column(column) => visit(*column, None),
            ExprKind::Literal(_) => {}
            ExprKind::Call(function, arguments) => match (&function.code, &arguments[..]) {
                (Code::Field(field), [Self { kind: ExprKind::Column(column), .. }, ..]) => {
                    visit(*column, Some(*field));
                }
                _ => arguments.iter().for_each(|inner| inner.read_fields(visit)),
            },
        }
    }

    #[inline]
    pub(crate) fn eval(&self, row: &Input<'_>) -> Result<Value, EvalError> {
        if let Some(value) = self.stored(row) {
            return Ok(value.clone());
        }
        let ExprKind::Call(function, arguments) = &self.kind else {
            unreachable!("columns and literals are stored")
        };
        match function.code.run(arguments, &self.ty, row) {
            Ok(value) => {
                row.touch(&value);
                Ok(value)
            }
            Err(error) => row.recover(error),
        }
    }

    /// The value, if it exists already.
    #[inline]
    fn stored<'a>(&'a self, row: &Input<'a>) -> Option<&'a Value> {
        self.within(row.values).inspect(|value| row.touch(value))
    }

    /// The value of a column, of its field, or of a literal.
    #[inline]
    pub(crate) fn within<'a>(&'a self, row: &'a [Value]) -> Option<&'a Value> {
        Some(match &self.kind {
            ExprKind::Column(index) => &row[*index],
            ExprKind::Literal(value) => value,
            ExprKind::Call(Function { code: Code::Field(field), .. }, arguments) => {
                let ExprKind::Column(index) = arguments[0].kind else { return None };
                row[index].items().get(*field)?
            }
            ExprKind::Call(..) => return None,
        })
    }

    /// As `eval`, but without a copy of a column or literal.
    #[inline]
    pub(super) fn peek<'a>(&'a self, row: &Input<'a>) -> Outcome<Cow<'a, Value>> {
        match self.stored(row) {
            // `stored` has counted the value; spending nothing checks the limit.
            Some(value) => row.spend(0).map(|()| Cow::Borrowed(value)),
            None => self.eval(row).map(Cow::Owned),
        }
    }
}

impl Code {
    fn run(&self, arguments: &[Expr], ty: &Type, row: &Input<'_>) -> Outcome {
        row.spend(CALL_TICKS)?;
        match self {
            Self::Binary(code) => {
                let a = match arguments[0].stored(row) {
                    Some(value) => value,
                    None => &arguments[0].eval(row)?,
                };
                let b = match arguments[1].stored(row) {
                    Some(value) => value,
                    None => &arguments[1].eval(row)?,
                };
                if a.null() || b.null() { Ok(Value::Null) } else { code(a, b, ty) }
            }
            Self::Strict(code) => run_strict(|a, _| code(a), arguments, row),
            Self::Prepared(code) => run_strict(&**code, arguments, row),
            Self::Lazy(code) => code(arguments, row),
            Self::PreparedLazy(code) => code(arguments, row),
            Self::Field(index) => {
                let whole = match arguments[0].kind {
                    ExprKind::Column(column) => &row.values[column],
                    _ => &arguments[0].eval(row)?,
                };
                Ok(whole.items().get(*index).cloned().unwrap_or_default())
            }
        }
    }
}

fn run_strict(
    code: impl Fn(&[&Value], &Input<'_>) -> Outcome,
    arguments: &[Expr],
    row: &Input<'_>,
) -> Outcome {
    let mut computed = [const { None }; 4];
    let mut values = [&Value::Null; 4];
    for ((argument, value), slot) in arguments.iter().zip(&mut values).zip(&mut computed) {
        *value = match argument.stored(row) {
            Some(value) => value,
            None => slot.insert(argument.eval(row)?),
        };
        if value.null() {
            return Ok(Value::Null);
        }
    }
    row.spend(STRICT_CALL_TICKS)?;
    code(&values[..arguments.len()], row)
}
