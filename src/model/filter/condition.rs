//! Filters and their conditions.

use super::json::Json;
use super::{JsonText, Pointer};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Maximum number of conditions in a filter. Each one parses the value again.
pub const MAX_CONDITIONS: usize = 32;

/// Conditions that must all hold for one value of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Filter {
    /// The exact bytes of the value.
    pub value: Option<Bytes>,
    /// At most [`MAX_CONDITIONS`] further conditions.
    pub conditions: Vec<ValueCondition>,
}

/// A comparison of a value, or of one of its JSON fields, with an operand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueCondition {
    /// The field. A value that is not JSON has no fields. With `None`, the whole value is compared as a string.
    pub field: Option<Pointer>,
    /// The comparison.
    pub operator: Operator,
    /// The right-hand side.
    pub operand: JsonText,
}

/// A comparison. Except for `Exists`, it is false if the field is missing or its type differs from the operand's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// Equal. Numbers are compared by their exact value, also within arrays and objects.
    Eq,
    /// Of the same type, and not equal.
    Ne,
    /// Less than a number, or than a string in byte order.
    Lt,
    /// Less than or equal.
    Le,
    /// Greater than.
    Gt,
    /// Greater than or equal.
    Ge,
    /// A string that starts with the operand.
    StartsWith,
    /// A string that has the operand as a substring, or an array that has it as an element.
    Contains,
    /// A string in which the regular expression matches anywhere.
    Matches,
    /// The field is present if the operand is `true`, and absent if it is `false`.
    Exists,
}

/// An operand has a type that its operator does not accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the operand must be {expected}")]
pub struct OperandError {
    expected: &'static str,
}

impl Filter {
    /// Returns the approximate encoded size in bytes.
    pub fn bytes(&self) -> usize {
        let sizes = self.conditions.iter().map(|ValueCondition { field, operator, operand }| {
            field.as_ref().map_or(0, |field| field.as_str().len()) + operator.name().len() + operand.as_str().len()
        });
        sizes.sum::<usize>() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Returns whether a condition has a regular expression, whose cost is far less predictable than that of the others.
    pub fn has_pattern(&self) -> bool {
        self.conditions.iter().any(|condition| condition.operator == Operator::Matches)
    }
}

impl Operator {
    /// All operators.
    pub const ALL: [Operator; 10] = {
        use Operator::{Contains, Eq, Exists, Ge, Gt, Le, Lt, Matches, Ne, StartsWith};
        [Eq, Ne, Lt, Le, Gt, Ge, StartsWith, Contains, Matches, Exists]
    };

    /// Returns the operator's name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Operator::Eq => "eq",
            Operator::Ne => "ne",
            Operator::Lt => "lt",
            Operator::Le => "le",
            Operator::Gt => "gt",
            Operator::Ge => "ge",
            Operator::StartsWith => "starts_with",
            Operator::Contains => "contains",
            Operator::Matches => "matches",
            Operator::Exists => "exists",
        }
    }

    /// Checks the type of an operand.
    pub fn check(self, operand: &JsonText) -> Result<(), OperandError> {
        let operand = Json::of_operand(operand);
        let (is_valid, expected) = match self {
            Operator::Eq | Operator::Ne | Operator::Contains => return Ok(()),
            Operator::Lt | Operator::Le | Operator::Gt | Operator::Ge => {
                (matches!(operand, Json::Number(_) | Json::String(_)), "a number or a string")
            }
            Operator::StartsWith | Operator::Matches => (matches!(operand, Json::String(_)), "a string"),
            Operator::Exists => (matches!(operand, Json::Bool(_)), "true or false"),
        };
        if is_valid { Ok(()) } else { Err(OperandError { expected }) }
    }
}
