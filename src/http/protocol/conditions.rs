//! Parsing of the `where` list of a query.

use super::problem::Problem;
use dunlin_api::Code;
use dunlin_model::filter::{MAX_CONDITIONS, Operator, Pointer, ValueCondition};
use serde_json::Value;

/// Maximum size of a regular expression, or of an array or object as an operand. Every replica parses them for each page.
const MAX_STRUCTURED_OPERAND_BYTES: usize = 4096;

/// Maximum nesting depth of an operand. It is sent to the replicas, and a node closes a peer connection after a message
/// with more than 32 levels.
const MAX_OPERAND_DEPTH: usize = 16;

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
    Problem::new(Code::ParameterInvalid, format!("{field_path}: {reason}"))
        .with(|details| details.parameter = Some(field_path.into()))
}

/// The JSON parser limits the nesting depth, and therefore this recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

impl Conditions {
    /// Parses the value of `where`. Regular expressions are not compiled yet.
    pub(crate) fn parse(list: Value) -> Result<Conditions, Problem> {
        let Value::Array(list) = list else {
            return Err(invalid_at("where", r#"must be a list of conditions, such as [{"field": "/age", "ge": 18}]"#));
        };
        let mut conditions = Conditions::default();
        for (index, condition) in list.into_iter().enumerate() {
            conditions.add(&format!("where[{index}]"), condition)?;
            if conditions.parsed.len() > MAX_CONDITIONS {
                return Err(
                    invalid_at("where", format!("may have at most {MAX_CONDITIONS} conditions")).limit(MAX_CONDITIONS)
                );
            }
        }
        Ok(conditions)
    }

    fn add(&mut self, field_path: &str, condition: Value) -> Result<(), Problem> {
        let Value::Object(mut members) = condition else {
            return Err(invalid_at(field_path, r#"must be an object, such as {"field": "/age", "ge": 18}"#));
        };
        let invalid_field = |reason: String| invalid_at(&format!("{field_path}.field"), reason);
        let field = match members.remove("field") {
            None => None,
            Some(Value::String(text)) => {
                Some(Pointer::try_from(text).map_err(|error| invalid_field(error.to_string()))?)
            }
            Some(_) => return Err(invalid_field("must be a JSON Pointer in a string, such as \"/city\"".into())),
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
            let is_structured = operator == Operator::Matches || operand.is_array() || operand.is_object();
            if is_structured && operand.to_string().len() > MAX_STRUCTURED_OPERAND_BYTES {
                let reason = format!("the operand exceeds {MAX_STRUCTURED_OPERAND_BYTES} bytes");
                return Err(invalid_at(&field_path, reason).limit(MAX_STRUCTURED_OPERAND_BYTES));
            }
            if depth(&operand) > MAX_OPERAND_DEPTH {
                let reason = format!("the operand has more than {MAX_OPERAND_DEPTH} levels of arrays and objects");
                return Err(invalid_at(&field_path, reason).limit(MAX_OPERAND_DEPTH));
            }
            self.parsed.push(ValueCondition { field: field.clone(), operator, operand });
            self.field_paths.push(field_path);
        }
        Ok(())
    }
}
