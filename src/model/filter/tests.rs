use super::*;
use crate::base::KeyPrefix;
use serde_json::{Value, json};
use std::sync::Arc;

fn pointer(text: &str) -> Pointer {
    Pointer::try_from(text.to_owned()).unwrap()
}

fn filter(field: Option<&str>, operator: &str, operand: Value) -> Filter {
    let operator = Operator::ALL.into_iter().find(|known| known.name() == operator).unwrap();
    Filter { value: None, conditions: vec![ValueCondition { field: field.map(pointer), operator, operand }] }
}

fn matches(filter: Filter, value: &[u8]) -> bool {
    Matcher::new(Arc::new(filter)).unwrap().matches(value, &|| false).unwrap()
}

#[test]
fn operators_compare_fields_of_the_same_type() {
    let document =
        br#"{"n":1.0,"big":9007199254740993,"s":"Oslo","list":[1,"a",[2]],"no":null,"o":{"a/b":{"~":true}}}"#;
    for (field, operator, operand, expected) in [
        ("/n", "eq", json!(1), true),
        ("/n", "eq", json!("1"), false),
        ("/n", "ne", json!("1"), false),
        ("/n", "ne", json!(2), true),
        ("/n", "lt", json!(1.5), true),
        ("/n", "le", json!(1), true),
        ("/n", "gt", json!(-1), true),
        ("/n", "ge", json!("0"), false),
        ("/n", "contains", json!(1), false),
        ("/big", "gt", json!(9007199254740992.0), true),
        ("/big", "lt", json!(1e300), true),
        ("/s", "lt", json!("oslo"), true),
        ("/s", "ne", json!(null), false),
        ("/s", "starts_with", json!("Os"), true),
        ("/s", "contains", json!("sl"), true),
        ("/s", "matches", json!("(?i)^osl.$"), true),
        ("/s/0", "exists", json!(false), true),
        ("/list", "contains", json!([2.0]), true),
        ("/list", "contains", json!("1"), false),
        ("/list", "matches", json!("a"), false),
        ("/list/2/0", "eq", json!(2), true),
        ("/list/01", "exists", json!(true), false),
        ("/no", "eq", json!(null), true),
        ("/no", "exists", json!(true), true),
        ("/missing", "ne", json!(1), false),
        ("/missing", "exists", json!(false), true),
        ("/o/a~1b/~0", "eq", json!(true), true),
    ] {
        let name = format!("{field} {operator} {operand}");
        assert_eq!(matches(filter(Some(field), operator, operand), document), expected, "{name}");
    }
}

#[test]
fn value_that_is_not_json_has_only_its_text() {
    let deep = "[".repeat(100_000);
    for value in [&b"{\"a\":1} x"[..], b"{\"a\":1", b"", b"{\"a\":1,\"b\":\"\xff\"}", deep.as_bytes()] {
        for field in ["", "/a", "/0"] {
            assert!(![true, false].into_iter().any(|is| matches(filter(Some(field), "exists", json!(is)), value)));
        }
    }
    assert!(matches(filter(None, "contains", json!("é")), b"\xff\xc3\xa9"));
    assert!(matches(filter(None, "matches", json!("[0-9]+$")), b"\xff12"));
    assert!(!matches(filter(None, "eq", json!(12)), b"12") && matches(filter(Some(""), "eq", json!(12)), b"12"));
}

#[test]
fn malformed_pointers_and_patterns_are_rejected() {
    let error = |text: &str| Pointer::try_from(text.to_owned()).unwrap_err();
    assert_eq!(error("city"), PointerError::NoLeadingSlash);
    assert_eq!(error("/a~0~"), PointerError::InvalidEscape(4));
    assert_eq!(error(&"/a".repeat(MAX_POINTER_DEPTH + 1)), PointerError::TooLong);
    for pattern in ["(", r"(a)\1", "(a{100}){100}", r"\w{999}"] {
        assert_eq!(Matcher::new(Arc::new(filter(None, "matches", json!(pattern)))).unwrap_err().condition, 0);
    }
}

#[test]
fn equal_values_have_the_term_that_the_filter_looks_up() {
    let indexes = ["", "/a"].map(|field| IndexDefinition::new(KeyPrefix::new("p/"), pointer(field)));
    for (value, field, operand) in [
        (r#"{"a":-0.0}"#, Some("/a"), json!(0)),
        (r#"{"a":1,"\u0061":1e19}"#, Some("/a"), json!(10_000_000_000_000_000_000_u64)),
        (r#"{"a":{"y":[2.0],"x":"\u00e9"}}"#, Some("/a"), json!({"x": "é", "y": [2]})),
        ("text", None, json!("text")),
    ] {
        let filter = filter(field, "eq", operand);
        let (index, term) = IndexDefinition::choose(&indexes, b"p/1", &filter).unwrap();
        assert_eq!(index.term_of(value.as_bytes()), Some(term), "{value}");
        assert_eq!(IndexDefinition::choose(&indexes, b"p", &filter), None, "some listed keys are not indexed");
        assert_eq!(rmp_serde::from_slice::<Filter>(&rmp_serde::to_vec(&filter).unwrap()).unwrap(), filter);
        assert!(matches(filter, value.as_bytes()), "{value}");
    }
    assert_eq!(IndexDefinition::choose(&indexes, b"p/", &filter(Some("/a"), "ge", json!(1))), None);
    assert_eq!(IndexDefinition::choose(&indexes, b"p/", &filter(Some(""), "eq", json!(1))), None);
}
