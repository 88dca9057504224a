//! Evaluates a filter.

use super::json::Json;
use super::json_text::replace_surrogates;
use super::pattern::Pattern;
use super::{Filter, Operator, ValueCondition};
use regex_syntax::ast::Span;
use regex_syntax::hir::{Hir, HirKind};
use std::cmp::Ordering;
use std::mem::discriminant;
use std::sync::Arc;

/// A condition without a regular expression is evaluated on a value up to this size without a check of the time.
const MAX_UNCHECKED_BYTES: usize = 16 << 10;

/// Maximum length of all regular expressions of a filter with their repetitions written out. The worst-case time to
/// match is proportional to this length times the size of the value.
const MAX_EXPANDED_LENGTH: usize = 1000;

/// An expression counts as at least one element for this many bytes of its text, because parsing cannot be interrupted.
const BYTES_PER_ELEMENT: usize = 4;

/// A filter with its regular expressions compiled.
#[derive(Debug)]
pub struct Matcher {
    filter: Arc<Filter>,
    /// The parsed operand of each condition, and its regular expression.
    operands: Vec<(Json, Option<Pattern>)>,
}

/// A regular expression is malformed or too large.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid regular expression: {reason}")]
pub struct PatternError {
    /// The position of the condition in [`Filter::conditions`].
    pub condition: usize,
    /// The problem and its position in the expression.
    pub reason: PatternErrorKind,
}

/// Why a regular expression was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternErrorKind {
    /// The expression is malformed.
    #[error("{message} at offset {offset}")]
    Syntax {
        /// The parser's description of the problem.
        message: String,
        /// The position in the expression, in bytes.
        offset: usize,
    },
    /// The filter's expressions together exceed the limit on their expanded length.
    #[error("with repetitions written out, a query's expressions may have at most {MAX_EXPANDED_LENGTH} elements")]
    TooLong,
    /// The expression cannot be compiled, for example because the result is too large. Contains the compiler's message.
    #[error("{0}")]
    Compile(String),
}

impl Matcher {
    /// Compiles the filter. This takes milliseconds for a large regular expression.
    pub fn new(filter: Arc<Filter>) -> Result<Matcher, PatternError> {
        let mut remaining = MAX_EXPANDED_LENGTH;
        let operand_of = |(position, ValueCondition { operator, operand, .. }): (usize, &ValueCondition)| {
            let pattern = operand.string().filter(|_| *operator == Operator::Matches);
            let compiled = pattern.map(|pattern| compile(&pattern, &mut remaining)).transpose();
            Ok((Json::of_operand(operand), compiled.map_err(|reason| PatternError { condition: position, reason })?))
        };
        let operands = filter.conditions.iter().enumerate().map(operand_of).collect::<Result<_, PatternError>>()?;
        Ok(Matcher { filter, operands })
    }

    /// Returns whether `value` satisfies all conditions. The time is linear in the size of the value, but can be seconds.
    /// `is_due` is therefore called every few milliseconds, and the result is `None` once it returns true.
    pub fn matches(&self, value: &[u8], is_due: &dyn Fn() -> bool) -> Option<bool> {
        if self.filter.value.as_ref().is_some_and(|expected| expected != value) {
            return Some(false);
        }
        for (condition, (operand, pattern)) in self.filter.conditions.iter().zip(&self.operands) {
            if value.len() > MAX_UNCHECKED_BYTES && is_due() {
                return None;
            }
            let is_true = match (pattern, condition.field.as_ref()) {
                (None, _) => holds(condition, operand, value),
                (Some(pattern), None) => pattern.is_match(value, is_due)?,
                (Some(pattern), Some(field)) => match field.select(value) {
                    Ok(Some(Json::String(text))) => pattern.is_match(replace_surrogates(&text).as_bytes(), is_due)?,
                    _ => false,
                },
            };
            if !is_true {
                return Some(false);
            }
        }
        Some(true)
    }
}

/// Compiles `pattern`, and subtracts its expanded length from `remaining`.
fn compile(pattern: &str, remaining: &mut usize) -> Result<Pattern, PatternErrorKind> {
    let min_length = pattern.len() / BYTES_PER_ELEMENT;
    if min_length > *remaining {
        return Err(PatternErrorKind::TooLong);
    }
    let syntax = |message, span: &Span| PatternErrorKind::Syntax { message, offset: span.start.offset };
    let parsed = regex_syntax::ParserBuilder::new().utf8(false).build().parse(pattern);
    let parsed = parsed.map_err(|error| match error {
        regex_syntax::Error::Parse(error) => syntax(error.kind().to_string(), error.span()),
        regex_syntax::Error::Translate(error) => syntax(error.kind().to_string(), error.span()),
        error => PatternErrorKind::Compile(error.to_string()),
    })?;
    *remaining = remaining.checked_sub(expanded_length(&parsed).max(min_length)).ok_or(PatternErrorKind::TooLong)?;
    Pattern::new(&parsed).map_err(|error| PatternErrorKind::Compile(error.to_string()))
}

/// The parser limits the nesting depth, and therefore this recursion.
fn expanded_length(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(capture) => expanded_length(&capture.sub),
        HirKind::Repetition(repetition) => {
            expanded_length(&repetition.sub).saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(expanded_length).fold(0, usize::saturating_add)
        }
    }
}

fn holds(ValueCondition { field, operator, .. }: &ValueCondition, operand: &Json, value: &[u8]) -> bool {
    let Some(field) = field else { return holds_for_text(*operator, operand, value) };
    let Ok(found) = field.select(value) else { return false };
    match (found, *operator) {
        (found, Operator::Exists) => *operand == Json::Bool(found.is_some()),
        (Some(found), Operator::Ne) if *operand == Json::Null => found != Json::Null,
        (Some(Json::String(text)), operator) => holds_for_text(operator, operand, &text),
        (Some(found), Operator::Eq) => found == *operand,
        (Some(found), Operator::Ne) => discriminant(&found) == discriminant(operand) && found != *operand,
        (Some(Json::Array(items)), Operator::Contains) => items.contains(operand),
        (Some(Json::Number(number)), operator) => {
            matches!(operand, Json::Number(operand) if accepts(operator, number.compare(operand)))
        }
        _ => false,
    }
}

fn holds_for_text(operator: Operator, operand: &Json, text: &[u8]) -> bool {
    match (operator, operand) {
        (Operator::Exists, operand) => *operand == Json::Bool(true),
        (Operator::StartsWith, Json::String(prefix)) => text.starts_with(prefix),
        (Operator::Contains, Json::String(part)) => memchr::memmem::find(text, part).is_some(),
        (operator, Json::String(operand)) => accepts(operator, text.cmp(operand)),
        _ => false,
    }
}

fn accepts(operator: Operator, order: Ordering) -> bool {
    match operator {
        Operator::Eq => order.is_eq(),
        Operator::Ne => order.is_ne(),
        Operator::Lt => order.is_lt(),
        Operator::Le => order.is_le(),
        Operator::Gt => order.is_gt(),
        Operator::Ge => order.is_ge(),
        Operator::StartsWith | Operator::Contains | Operator::Matches | Operator::Exists => false,
    }
}
