//! Parsing of the `where` list of a query or of a comparison.

use crate::protocol::problem::Problem;
use bytes::Bytes;
use dunlin_api::Code;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::filter::{JsonText, MAX_CONDITIONS, MAX_OPERAND_DEPTH, Operator, Pointer, ValueCondition};
use serde_json::Value;

/// Maximum size of a regular expression, or of an array or object as an operand. Every replica parses them for each page.
const MAX_STRUCTURED_OPERAND_BYTES: usize = 4096;

/// The conditions of a query.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Conditions {
    /// One entry per operator.
    pub(crate) parsed: Vec<ValueCondition>,
    /// For each entry, its place in the request, such as `where[2].eq`.
    pub(crate) field_paths: Vec<String>,
}

/// Returns a problem that names the `field_path` of the error in the request.
pub(crate) fn invalid_at(field_path: &str, reason: impl std::fmt::Display) -> Problem {
    Problem::invalid(field_path, format!("{field_path}: {reason}"))
}

/// Fails if `value` could only equal a large value, which no comparison reads.
pub(super) fn comparable(value: Vec<u8>) -> Result<Bytes, Problem> {
    if value.len() > MAX_INLINE_VALUE_BYTES {
        let detail = "a value above 1 MiB cannot be compared or searched for; compare its revision or ETag, or store its \
                      digest in another key";
        return Err(Problem::new(Code::ValueTooLarge, detail).limit(MAX_INLINE_VALUE_BYTES));
    }
    Ok(value.into())
}

/// Returns the size of an operand without optional whitespace and escapes, as far as `serde_json` can remove them.
fn compact_size(operand: &JsonText) -> usize {
    serde_json::from_str::<Value>(operand.as_str()).map_or(operand.as_str().len(), |value| value.to_string().len())
}

impl Conditions {
    /// Parses the value of a `where`, whose place in the request is `path`. Regular expressions are not compiled yet.
    pub(crate) fn parse(path: &str, list: &JsonText) -> Result<Conditions, Problem> {
        let Some(list) = list.elements() else {
            return Err(invalid_at(path, r#"must be a list of conditions, such as [{"field": "/age", "ge": 18}]"#));
        };
        let mut conditions = Conditions::default();
        for (index, condition) in list.iter().enumerate() {
            conditions.add(&format!("{path}[{index}]"), condition)?;
            if conditions.parsed.len() > MAX_CONDITIONS {
                return Err(
                    invalid_at(path, format!("may have at most {MAX_CONDITIONS} conditions")).limit(MAX_CONDITIONS)
                );
            }
        }
        Ok(conditions)
    }

    fn add(&mut self, field_path: &str, condition: &JsonText) -> Result<(), Problem> {
        let Some(mut members) = condition.members() else {
            return Err(invalid_at(field_path, r#"must be an object, such as {"field": "/age", "ge": 18}"#));
        };
        if let Some(name) = condition.repeated_name() {
            return Err(invalid_at(&format!("{field_path}.{name}"), "is repeated; use a separate condition for each"));
        }
        let invalid_field = |reason: String| invalid_at(&format!("{field_path}.field"), reason);
        let field = match members.remove("field").map(|field| field.string()) {
            None => None,
            Some(Some(text)) => Some(Pointer::try_from(text).map_err(|error| invalid_field(error.to_string()))?),
            Some(None) => return Err(invalid_field("must be a JSON Pointer in a string, such as \"/city\"".into())),
        };
        let names = Operator::ALL.map(Operator::name);
        let needs_operator = |field_path: &str, reason: &str| {
            invalid_at(field_path, format!("{reason}; the operators are {}", names.join(", ")))
                .allowed(names.as_slice())
        };
        if members.is_empty() {
            return Err(needs_operator(field_path, "has no operator"));
        }
        for (name, operand) in members {
            let field_path = format!("{field_path}.{name}");
            let operator = Operator::ALL.into_iter().find(|operator| operator.name() == name);
            let operator = operator.ok_or_else(|| needs_operator(&field_path, "unknown operator"))?;
            operator.check(&operand).map_err(|error| invalid_at(&field_path, error))?;
            let is_structured = operator == Operator::Matches || operand.depth() > 0;
            if is_structured && compact_size(&operand) > MAX_STRUCTURED_OPERAND_BYTES {
                let reason = format!("the operand exceeds {MAX_STRUCTURED_OPERAND_BYTES} bytes");
                return Err(invalid_at(&field_path, reason).limit(MAX_STRUCTURED_OPERAND_BYTES));
            }
            if operand.depth() > MAX_OPERAND_DEPTH {
                let reason = format!("the operand has more than {MAX_OPERAND_DEPTH} levels of arrays and objects");
                return Err(invalid_at(&field_path, reason).limit(MAX_OPERAND_DEPTH));
            }
            if field.is_none() && operator != Operator::Exists && !operand.as_str().starts_with('"') {
                let reason = r#"must be a string without a field; add "field": "" to compare the whole value as JSON"#;
                return Err(invalid_at(&field_path, reason));
            }
            self.parsed.push(ValueCondition { field: field.clone().map(Pointer::for_condition), operator, operand });
            self.field_paths.push(field_path);
        }
        Ok(())
    }
}
