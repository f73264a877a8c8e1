//! Evaluates an expression by the rules of JMS: a missing value makes a result unknown, and comparing unlike
//! types is false.

use std::cmp::Ordering;

use super::fields::Field;
use super::parse::{Comparison, Expr, Operator};

/// The value of an expression. `None` represents both NULL and unknown.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    /// A byte string, or the result of arithmetic on a value that is not a number. Every comparison with it is
    /// false.
    Opaque,
}

type Lookup<'a> = &'a dyn Fn(&Field) -> Option<Value>;

impl Expr {
    /// Evaluates a condition; `None` is unknown.
    pub(super) fn evaluate_condition(&self, lookup: Lookup<'_>) -> Option<bool> {
        match self.evaluate(lookup)? {
            Value::Bool(truth) => Some(truth),
            _ => None,
        }
    }

    fn evaluate(&self, lookup: Lookup<'_>) -> Option<Value> {
        let truth = match self {
            Self::Literal(value) => return Some(value.clone()),
            Self::Field(field) => return lookup(field),
            Self::Arithmetic(first, rest) => {
                let step = |left, (operator, right): &(Operator, Self)| {
                    operator.apply(&left, &right.evaluate(lookup)?)
                };
                return rest.iter().try_fold(first.evaluate(lookup)?, step);
            }
            Self::Not(operand) => !operand.evaluate_condition(lookup)?,
            Self::And(terms) => {
                combine_terms(false, terms.iter().map(|term| term.evaluate_condition(lookup)))?
            }
            Self::Or(terms) => combine_terms(true, terms.iter().map(|term| term.evaluate_condition(lookup)))?,
            Self::Compare(comparison, sides) => {
                comparison.is_satisfied(&sides[0].evaluate(lookup)?, &sides[1].evaluate(lookup)?)
            }
            Self::Between { negated, operands } => {
                let [value, low, high] = operands.each_ref().map(|operand| operand.evaluate(lookup));
                let tests = match negated {
                    false => [(Comparison::GreaterOrEqual, low), (Comparison::LessOrEqual, high)],
                    true => [(Comparison::Less, low), (Comparison::Greater, high)],
                };
                let results =
                    tests.map(|(comparison, bound)| Some(comparison.is_satisfied(value.as_ref()?, &bound?)));
                combine_terms(*negated, results.into_iter())?
            }
            Self::In { negated, field, list } => {
                matches!(lookup(field)?, Value::Text(text) if list.contains(&text) != *negated)
            }
            Self::Like { negated, field, pattern } => {
                matches!(lookup(field)?, Value::Text(text) if pattern.matches(&text) != *negated)
            }
            Self::IsNull(field) => lookup(field).is_none(),
        };
        Some(Value::Bool(truth))
    }
}

/// Evaluates AND if `decisive` is false, and OR if it is true. One decisive term settles the result, even if
/// others are unknown.
fn combine_terms(decisive: bool, terms: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(!decisive);
    for term in terms {
        match term {
            Some(truth) if truth == decisive => return term,
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

impl Comparison {
    fn is_satisfied(self, left: &Value, right: &Value) -> bool {
        let order = match (left, right) {
            (Value::Text(_), Value::Text(_)) | (Value::Bool(_), Value::Bool(_)) => {
                return if left == right { self == Self::Equal } else { self == Self::NotEqual };
            }
            (Value::Integer(left), Value::Integer(right)) => Some(left.cmp(right)),
            _ => match left.float().zip(right.float()) {
                Some((left, right)) => left.partial_cmp(&right),
                None => return false,
            },
        };
        match self {
            Self::Equal => order.is_some_and(Ordering::is_eq),
            Self::NotEqual => order.is_none_or(Ordering::is_ne),
            Self::Less => order.is_some_and(Ordering::is_lt),
            Self::LessOrEqual => order.is_some_and(Ordering::is_le),
            Self::Greater => order.is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

impl Operator {
    /// Applies the operator with the semantics of Java's long and double. An integer division by zero is
    /// unknown.
    fn apply(self, left: &Value, right: &Value) -> Option<Value> {
        if let (Value::Integer(left), Value::Integer(right)) = (left, right) {
            return Some(Value::Integer(match self {
                Self::Add => left.wrapping_add(*right),
                Self::Subtract => left.wrapping_sub(*right),
                Self::Multiply => left.wrapping_mul(*right),
                Self::Divide => (*right != 0).then(|| left.wrapping_div(*right))?,
            }));
        }
        let Some((left, right)) = left.float().zip(right.float()) else { return Some(Value::Opaque) };
        Some(Value::Float(match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
        }))
    }
}

impl Value {
    fn float(&self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(*number as f64),
            Self::Float(number) => Some(*number),
            _ => None,
        }
    }
}
