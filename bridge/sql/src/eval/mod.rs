//! Evaluates checked expressions over a row.
//!
//! A row is a list of slots: one for each column that the query reads from a source, and one for
//! each group expression, aggregate and window bound. Names were resolved to slots beforehand.

mod aggregate;
mod functions;
mod text;

use std::cmp::Ordering;

pub use aggregate::{AGGREGATES, Accumulator, Aggregate};
pub use functions::{FUNCTIONS, Function};

use super::format::json;
use super::value::Value;

#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    Constant(Value<'static>),
    Slot(usize),
    Path(Box<Expr>, Vec<Step>),
    /// Evaluated from left to right.
    Arithmetic(Box<Expr>, Vec<(Operator, Expr)>),
    /// The number of arguments has been checked.
    Call(Function, Vec<Expr>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Field(String),
    /// From 1 for the first element, or from -1 for the last.
    Index(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Concat,
}

impl Expr {
    pub fn eval<'a>(&'a self, row: &'a [Value<'_>]) -> Value<'a> {
        match self {
            Expr::Constant(value) => value.borrowed(),
            Expr::Slot(slot) => row[*slot].borrowed(),
            Expr::Path(base, steps) => follow(base.eval(row), steps),
            Expr::Arithmetic(first, rest) => rest
                .iter()
                .fold(first.eval(row), |left, (op, right)| op.apply(left, right.eval(row))),
            Expr::Call(function, arguments) => function.call(arguments, row).unwrap_or_default(),
        }
    }

    /// Evaluates a condition. `None` stands for `NULL`.
    pub fn test(&self, row: &[Value<'_>]) -> Option<bool> {
        self.eval(row).as_bool()
    }

    pub fn holds(&self, row: &[Value<'_>]) -> bool {
        self.test(row) == Some(true)
    }

    /// Whether every slot that it reads satisfies a condition.
    pub fn reads_only(&self, is_allowed: &dyn Fn(usize) -> bool) -> bool {
        match self {
            Expr::Constant(_) => true,
            Expr::Slot(slot) => is_allowed(*slot),
            Expr::Path(base, _) => base.reads_only(is_allowed),
            Expr::Arithmetic(first, rest) => {
                first.reads_only(is_allowed) && rest.iter().all(|(_, it)| it.reads_only(is_allowed))
            }
            Expr::Call(_, arguments) => arguments.iter().all(|it| it.reads_only(is_allowed)),
        }
    }

    /// Returns the two sides of `a = b`.
    pub fn as_equality(&self) -> Option<[&Expr; 2]> {
        match self {
            Expr::Call(Function::Compare(Ordering::Equal, true), sides) => {
                Some([&sides[0], &sides[1]])
            }
            _ => None,
        }
    }
}

impl Operator {
    pub fn apply<'a>(self, left: Value<'a>, right: Value<'a>) -> Value<'a> {
        if self == Operator::Concat {
            let both = left.into_text().zip(right.into_text());
            return both
                .and_then(|(a, b)| text::append(a.into_owned(), &b))
                .map_or(Value::Null, Value::text);
        }
        let (left, right) = (left.number(), right.number());
        if let (Value::Int(a), Value::Int(b)) = (&left, &right) {
            let exact = match self {
                Operator::Add => a.checked_add(*b),
                Operator::Subtract => a.checked_sub(*b),
                Operator::Multiply => a.checked_mul(*b),
                Operator::Remainder => a.checked_rem(*b),
                Operator::Divide | Operator::Concat => None,
            };
            if let Some(exact) = exact {
                return Value::Int(exact);
            }
        }
        let Some((a, b)) = left.as_f64().zip(right.as_f64()) else { return Value::Null };
        Value::double(match self {
            Operator::Add => a + b,
            Operator::Subtract => a - b,
            Operator::Multiply => a * b,
            Operator::Divide => a / b,
            Operator::Remainder | Operator::Concat => a % b,
        })
    }
}

/// Takes a field or an element out of JSON, which may also be given as text.
fn follow<'a>(base: Value<'a>, steps: &[Step]) -> Value<'a> {
    fn walk<'t>(text: &'t str, steps: &[Step]) -> Value<'t> {
        let found = steps.iter().try_fold(text, |text, step| match step {
            Step::Field(name) => json::field(text, name),
            Step::Index(index) => json::element(text, *index),
        });
        found.map_or(Value::Null, json::value)
    }
    match base {
        base if steps.is_empty() => base,
        Value::Json(text) | Value::Text(text) => match text {
            std::borrow::Cow::Borrowed(text) => walk(text, steps),
            std::borrow::Cow::Owned(text) => walk(&text, steps).into_owned(),
        },
        _ => Value::Null,
    }
}
