use super::*;
use crate::base::KeyPrefix;
use serde_json::json;
use std::sync::Arc;

fn pointer(text: &str) -> Pointer {
    Pointer::try_from(text.to_owned()).unwrap()
}

fn filter(field: Option<&str>, operator: &str, operand: impl Into<JsonText>) -> Filter {
    let operand = operand.into();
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
        ("/s", "ne", json!(null), true),
        ("/no", "ne", json!(null), false),
        ("/absent", "ne", json!(null), false),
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
        assert_eq!(index.term_of(value.as_bytes()).map(Lookup::Term), Some(term), "{value}");
        assert_eq!(IndexDefinition::choose(&indexes, b"p", &filter), None, "some listed keys are not indexed");
        assert_eq!(rmp_serde::from_slice::<Filter>(&rmp_serde::to_vec(&filter).unwrap()).unwrap(), filter);
        assert!(matches(filter, value.as_bytes()), "{value}");
    }
    assert_eq!(IndexDefinition::choose(&indexes, b"p/", &filter(Some("/a"), "ne", json!(1))), None);
    assert_eq!(IndexDefinition::choose(&indexes, b"p/", &filter(Some(""), "eq", json!(1))), None);
}

/// Evaluates a condition, and checks that an index finds exactly the matching values, or else their tie.
fn holds(document: &str, field: &str, operator: &str, operand: &str) -> bool {
    let filter = filter(Some(field), operator, operand.parse::<JsonText>().unwrap());
    let is_match = matches(filter.clone(), document.as_bytes());
    let indexes = [IndexDefinition::new(KeyPrefix::default(), pointer(field))];
    if let Some((index, lookup)) = IndexDefinition::choose(&indexes, b"", &filter) {
        let term = index.term_of(document.as_bytes()).unwrap_or_default();
        match lookup {
            Lookup::Term(expected) => assert_eq!(term == expected, is_match, "{document} {operand}"),
            Lookup::Range(span) => {
                let is_found = span.contains(&[&term, &b"key"[..]].concat());
                let is_long = operand.len() > 128;
                assert!(is_found == is_match || (is_found && is_long), "{document} {operator} {operand}");
            }
        }
    }
    is_match
}

#[test]
fn whole_document_orders_and_indexes_counters_as_numbers() {
    let whole = pointer("#");
    assert!(["-10", "-3", "9", "20", "100"].map(|value| order_term(&whole, value.as_bytes()).unwrap()).is_sorted());
    assert_eq!(whole.clone().for_condition(), pointer(""));
    let indexes = [IndexDefinition::new(KeyPrefix::default(), whole)];
    let (index, lookup) = IndexDefinition::choose(&indexes, b"", &filter(Some(""), "eq", json!(20))).unwrap();
    assert_eq!(index.term_of(b"20").map(Lookup::Term), Some(lookup));
    assert_eq!(IndexDefinition::choose(&indexes, b"", &filter(None, "eq", json!("20"))), None);
}

#[test]
fn positions_sort_like_their_values() {
    let mut ascending: Vec<String> =
        "null false true -1e127 -1e126 -1e125 -1.55 -1.5 -1e-127 -1e-128 -1e-129 0 1e-129 1e-128 \
        1e-127 1.5 1.55 1e125 1e126 1e127 1e255"
            .split(' ')
            .map(str::to_owned)
            .collect();
    for length in [0, 126, 127, 128, 9_000] {
        for end in ["", r"\u0000", r"\u0000\u0000", r"\u0001", r"\n"] {
            ascending.push(format!(r#""{}{end}""#, "a".repeat(length)));
        }
    }
    ascending.extend([r#""\u00e9""#, r#""\ud83d""#, r#""\ud83d\ude00""#, "[]", "{}"].map(str::to_owned));
    let position = |value: &str, key: u8| {
        [&*order_term(&pointer("/0"), format!("[{value}]").as_bytes()).unwrap(), &[key]].concat()
    };
    assert!(ascending.is_sorted_by(|low, high| position(low, u8::MAX) < position(high, 0)));
    let comparable = || ascending[3..ascending.len() - 2].iter().filter(|value| value.len() < 1_000);
    for value in comparable() {
        for operand in comparable() {
            for operator in ["eq", "lt", "le", "gt", "ge", "starts_with"] {
                if operator != "starts_with" || operand.starts_with('"') {
                    holds(&format!("[{value}]"), "/0", operator, operand);
                }
            }
        }
    }
}

#[test]
fn numbers_of_any_size_are_compared_exactly() {
    let ascending = "-1e999 -89014103211118510738 -89014103211118510720 -10=-1E+1 -9 -1e-999 0=-0.0=0e999 1e-999 \
        0.05=5e-2 0.1 0.10000000000000001 1=1.00=0.01e2 12 100=1e2 18446744073709551615 18446744073709551616 \
        89014103211118510720=8.901410321111851072e19 89014103211118510720.5 89014103211118510738 1e40 \
        10000000000000000000000000000000000000001 1e999=10e998 1e99999999999999999999";
    let ranked = || ascending.split(' ').enumerate().flat_map(|(rank, equal)| equal.split('=').map(move |n| (rank, n)));
    for ((a, left), (b, right)) in ranked().flat_map(|left| ranked().map(move |right| (left, right))) {
        let document = format!(r#"{{"n":[{left}]}}"#);
        let results = ["eq", "ne", "lt", "le", "gt", "ge"].map(|operator| holds(&document, "/n/0", operator, right));
        assert_eq!(results, [a == b, a != b, a < b, a <= b, a > b, a >= b], "{left} {right}");
        assert_eq!(holds(&document, "/n", "contains", right), a == b);
        assert_eq!(holds(&document, "/n", "eq", &format!("[ {right} ]")), a == b);
    }
}

#[test]
fn unusual_part_of_a_document_does_not_hide_the_other_parts() {
    let deep = "[".repeat(10_000) + &"]".repeat(10_000);
    for part in [r#""\ud83d""#, r#""\udc00\ud83d\n""#, r#"{"\ud83d":0}"#, r#""]\"}\\""#, "1e999", &deep] {
        for start in ["", "\u{feff}", "\u{feff}\r\n"] {
            let document = format!(r#"{start}{{ "\ud83d" : {part} , "list" : [ {part} , 2 ] , "a" : 1 }} "#);
            assert!(holds(&document, "/a", "eq", "1") && holds(&document, "/list", "contains", "2"));
            assert!(holds(&document, "", "exists", "true") && holds(&document, "/list/0/x", "exists", "false"));
        }
    }
}

#[test]
fn unpaired_surrogate_is_one_distinct_character() {
    let holds = |operator, operand| holds(r#"["ab\ud83d"]"#, "/0", operator, operand);
    assert!(holds("eq", r#""ab\uD83D""#) && !holds("eq", r#""ab\ud83e""#) && !holds("eq", r#""ab\ufffd""#));
    assert!(holds("starts_with", r#""ab""#) && holds("contains", r#""b\ud83d""#) && holds("matches", r#""^ab.$""#));
}

#[test]
fn deepest_operand_is_compared_completely() {
    let nested = |depth, number| format!("{}{number}{}", "[".repeat(depth), "]".repeat(depth));
    let contains =
        |number| holds(&nested(MAX_OPERAND_DEPTH + 1, 1), "", "contains", &nested(MAX_OPERAND_DEPTH, number));
    assert!(contains(1) && !contains(2));
}
