//! Rules about the contents of one Rust file.

use super::{Source, assert_allows, assert_reports, assert_repository_follows};

/// The longest allowed file, without its tests.
const MAX_FILE_LINES: usize = 600;

const VAGUE_MODULE_NAMES: &[&str] = &["utils", "util", "helpers", "helper", "manager", "common", "misc"];

/// Clocks, entropy, and containers whose iteration order differs between runs.
const NONDETERMINISTIC: &[&str] = &["Instant", "SystemTime", "HashMap", "HashSet", "rand::rng", "rand::random"];

/// I/O, which only a driver may perform. Plain address types are available in `core::net`.
const IO: &[&str] = &[
    "std::env",
    "std::fs",
    "std::net",
    "std::process",
    "std::thread",
    "tokio",
    "print",
    "println",
    "eprint",
    "eprintln",
];

/// Reports each reference outside tests that contains one of the `banned` paths.
fn banned_references(source: &Source, banned: &[&str], reason: &str) -> Vec<String> {
    let mut violations = Vec::new();
    for reference in source.references.iter().filter(|_| !source.is_test()) {
        let path = format!("::{}::", reference.segments.join("::"));
        for name in banned.iter().filter(|name| path.contains(&format!("::{name}::"))) {
            violations.push(format!("{}:{}: `{name}`: {reason}", source.path, reference.line));
        }
    }
    violations
}

fn core_is_sans_io(source: &Source) -> Vec<String> {
    if !["src/core/", "src/model/", "src/host/data_dir/state_files/", "src/store/"]
        .iter()
        .any(|root| source.path.starts_with(root))
    {
        return Vec::new();
    }
    let reason = "the core is deterministic and performs no I/O; the driver passes in time, randomness and results";
    banned_references(source, &[NONDETERMINISTIC, IO].concat(), reason)
}

#[test]
fn core_performs_no_io() {
    assert_repository_follows(core_is_sans_io);
    for bad in [
        "use std::time::Instant;",
        "fn f() { std::time::SystemTime::now(); }",
        "use std::collections::{BTreeMap, HashMap};",
        "fn f(seen: HashSet<u64>) {}",
        "use std::{fmt, fs};",
        "fn f() { std::thread::spawn(g); }",
        "fn f() { assert!(std::env::var(\"HOME\").is_ok()); }",
        "fn f() { rand::rng(); }",
        "fn f() { tokio::spawn(g); }",
        "fn f() { println!(\"{x}\"); }",
    ] {
        assert_reports(core_is_sans_io, "src/core/node/shard.rs", bad);
        assert_reports(core_is_sans_io, "src/model/base/key.rs", bad);
        assert_reports(core_is_sans_io, "src/store/log/mod.rs", bad);
        assert_allows(core_is_sans_io, "src/server/lifecycle.rs", bad);
        assert_allows(core_is_sans_io, "src/core/node/shard.rs", &format!("#[cfg(test)]\nmod tests {{ {bad} }}"));
    }
    assert_allows(core_is_sans_io, "src/core/node/shard.rs", "use std::time::Duration;\nuse a::InstantReply;");
}

fn simulator_is_deterministic(source: &Source) -> Vec<String> {
    if !source.path.starts_with("chaos/sim/") {
        return Vec::new();
    }
    banned_references(source, NONDETERMINISTIC, "a simulation must depend only on its seed")
}

#[test]
fn simulator_depends_only_on_its_seed() {
    assert_repository_follows(simulator_is_deterministic);
    assert_reports(simulator_is_deterministic, "chaos/sim/world/mod.rs", "fn f() { Instant::now(); }");
    assert_allows(simulator_is_deterministic, "chaos/src/main.rs", "fn f() { Instant::now(); }");
}

fn is_oracle(source: &Source) -> bool {
    source.path.starts_with("chaos/sim/oracle/")
}

fn oracle_is_independent(source: &Source) -> Vec<String> {
    if !is_oracle(source) {
        return Vec::new();
    }
    banned_references(source, &["causal"], "an oracle that uses the code under test shares its bugs")
}

#[test]
fn oracle_does_not_use_the_causality_code() {
    assert!(super::sources().iter().any(is_oracle), "the oracle has moved");
    assert_repository_follows(oracle_is_independent);
    assert_reports(oracle_is_independent, "chaos/sim/oracle/mod.rs", "use dunlin_core::{base::Key, causal::Dot};");
    assert_allows(oracle_is_independent, "chaos/sim/world/mod.rs", "use dunlin_core::causal::Dot;");
}

fn product_does_not_panic(source: &Source) -> Vec<String> {
    if !source.path.starts_with("src/") {
        return Vec::new();
    }
    banned_references(source, &["panic"], "a node must survive any peer, client and disk; return an error")
}

#[test]
fn product_code_has_no_panic_macro() {
    assert_repository_follows(product_does_not_panic);
    assert_reports(product_does_not_panic, "src/cli/lib.rs", "fn f() { panic!(\"no\"); }");
    assert_allows(product_does_not_panic, "src/cli/lib.rs", "#[cfg(test)]\nfn f() { panic!(\"no\"); }");
}

fn file_is_short(source: &Source) -> Vec<String> {
    if source.is_test() || source.lines <= MAX_FILE_LINES {
        return Vec::new();
    }
    vec![format!("{}: {} lines without tests, at most {MAX_FILE_LINES}; extract a type", source.path, source.lines)]
}

#[test]
fn files_are_short() {
    assert_repository_follows(file_is_short);
    let lines = |count| "const A: u8 = 0;\n".repeat(count);
    assert_reports(file_is_short, "src/a.rs", &lines(MAX_FILE_LINES + 1));
    assert_allows(file_is_short, "src/a.rs", &lines(MAX_FILE_LINES));
    assert_allows(file_is_short, "src/a.rs", &format!("#[cfg(test)]\nmod tests {{\n{}}}", lines(MAX_FILE_LINES)));
}

fn impls_stay_with_their_type(source: &Source) -> Vec<String> {
    let is_imported = |name: &String| source.references.iter().any(|import| import.imported_as.as_ref() == Some(name));
    let is_local = |name| source.types.contains(name) || (source.has_item_macro && !is_imported(name));
    let foreign = source.inherent_impls.iter().filter(|name| !source.is_test() && !is_local(name));
    foreign.map(|name| format!("{}: `impl {name}` belongs in the file that defines `{name}`", source.path)).collect()
}

#[test]
fn inherent_methods_are_in_the_file_of_their_type() {
    assert_repository_follows(impls_stay_with_their_type);
    assert_reports(impls_stay_with_their_type, "src/a.rs", "impl<T> Shard<T> {}");
    assert_reports(impls_stay_with_their_type, "src/a.rs", "use super::Shard; define!(A); impl Shard {}");
    assert_allows(impls_stay_with_their_type, "src/a.rs", "struct Shard; impl Shard {} impl From<Shard> for Node {}");
}

fn modules_are_well_formed(source: &Source) -> Vec<String> {
    let mut problems = Vec::new();
    for name in &source.modules {
        if VAGUE_MODULE_NAMES.contains(&name.as_str()) {
            problems.push(format!("name the module `{name}` for what it contains"));
        } else if name == "tests" {
            problems.push("`mod tests` needs `#[cfg(test)]`".to_owned());
        }
    }
    if source.path.ends_with("/mod.rs") && !source.has_header {
        problems.push("a module starts with a `//!` comment that states its purpose".to_owned());
    }
    problems.iter().map(|problem| format!("{}: {problem}", source.path)).collect()
}

#[test]
fn modules_have_specific_names_and_headers() {
    assert_repository_follows(modules_are_well_formed);
    assert_reports(modules_are_well_formed, "src/a.rs", "mod utils;");
    assert_reports(modules_are_well_formed, "src/a.rs", "mod tests;");
    assert_reports(modules_are_well_formed, "src/a/mod.rs", "mod record;");
    assert_allows(modules_are_well_formed, "src/a/mod.rs", "//! The log.\nmod record;\n#[cfg(test)]\nmod tests;");
}

fn no_bool_parameters(source: &Source) -> Vec<String> {
    let functions = source.bool_functions.iter().filter(|_| !source.is_test());
    functions.map(|name| format!("{}: `{name}` takes a `bool`; name the cases with an enum", source.path)).collect()
}

#[test]
fn public_functions_take_no_bool() {
    assert_repository_follows(no_bool_parameters);
    assert_reports(no_bool_parameters, "src/a.rs", "pub fn put(sloppy: bool) {}");
    assert_reports(no_bool_parameters, "src/a.rs", "impl A { pub(crate) fn put(&self, sloppy: bool) {} }");
    assert_allows(
        no_bool_parameters,
        "src/a.rs",
        "pub fn f(g: impl Fn(u8) -> bool) -> bool {} fn put(sloppy: bool) {}",
    );
}

fn no_tuple_bindings(source: &Source) -> Vec<String> {
    if source.is_test() {
        return Vec::new();
    }
    let violation = |line| format!("{}:{line}: bind or assign each variable in its own statement", source.path);
    source.tuple_bindings.iter().map(violation).collect()
}

#[test]
fn each_variable_has_its_own_statement() {
    assert_repository_follows(no_tuple_bindings);
    for bad in ["let (a, b) = (x, y);", "let (a, mut b): (u8, u8) = (x, y);", "(self.a, *b) = (x, y);"] {
        let function = format!("fn f() {{ {bad} }}");
        assert_reports(no_tuple_bindings, "src/a.rs", &function);
        assert_allows(no_tuple_bindings, "src/a/tests.rs", &function);
        assert_allows(no_tuple_bindings, "src/a.rs", &format!("#[cfg(test)]\n{function}"));
    }
    for good in ["let (a, b) = split(x);", "let pair = (x, y);", "let (Some(a), Some(b)) = (x, y) else { return };"] {
        assert_allows(no_tuple_bindings, "src/a.rs", &format!("fn f() {{ {good} }}"));
    }
}
