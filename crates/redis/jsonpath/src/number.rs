//! Arithmetic on JSON numbers. The result is an integer only if both operands are integers.

use std::cmp::Ordering;

use crate::{JsonError, Number};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArithmeticOperation {
    Add,
    Multiply,
    Power,
}

impl ArithmeticOperation {
    /// Applies the operation to two numbers. As in Redis, an integer above 2⁶³ − 1 is treated as a
    /// float.
    pub fn apply(self, left: &Number, right: &Number) -> Result<Number, JsonError> {
        if let (Some(left), Some(right)) = (left.as_i64(), right.as_i64()) {
            let result = match self {
                ArithmeticOperation::Add => left.checked_add(right),
                ArithmeticOperation::Multiply => left.checked_mul(right),
                ArithmeticOperation::Power => {
                    u32::try_from(right).ok().and_then(|it| left.checked_pow(it))
                }
            };
            return result.map(Number::from).ok_or(JsonError::Overflow);
        }
        let result = left.as_f64().zip(right.as_f64()).map(|(left, right)| match self {
            ArithmeticOperation::Add => left + right,
            ArithmeticOperation::Multiply => left * right,
            ArithmeticOperation::Power => left.powf(right),
        });
        result.and_then(Number::from_f64).ok_or(JsonError::NotANumber)
    }
}

pub(crate) fn compare(left: &Number, right: &Number) -> Option<Ordering> {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64().partial_cmp(&right.as_f64()),
    }
}
