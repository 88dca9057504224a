//! Rules about folders and the dependencies between them.

use super::{Source, assert_no_violations, read, sources};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::process::Command;

/// The root directories of the crates whose imports are checked, besides those in [`LAYERS`].
const TEST_CRATES: &[&str] = &["chaos/sim", "chaos/src"];

/// The crates of the product and the modules of the core and the model, from the lowest layer to the highest. Each
/// may use only lower layers.
const LAYERS: &[&[&str]] = &[
    &["src/model/base"],
    &["src/model/causal", "src/model/ring", "src/model/filter"],
    &["src/model/register", "src/model/policy"],
    &["src/api", "src/core/membership"],
    &["src/client", "src/store"],
    &["src/bench", "src/core/replication"],
    &["src/core/control"],
    &["src/core/client"],
    &["src/core/large", "src/core/listing", "src/core/locks", "src/core/backup"],
    &["src/core/node", "src/core/schema", "src/core/usage"],
    &["src/host"],
    &["src/runtime", "src/migrate"],
    &["src/service"],
    &["src/http"],
    &["src/server"],
    &["src/cli"],
];

/// The longest chain of re-exports that is followed.
const MAX_REEXPORT_DEPTH: usize = 8;

/// For each folder, the folders that it uses, each with the location of one use.
type Dependencies<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

/// The non-test files of the checked crates, by module path. The first segment of a path is the crate root.
struct Modules<'a>(BTreeMap<Vec<&'a str>, &'a Source>);

impl<'a> Modules<'a> {
    fn new(sources: &'a [Source]) -> Self {
        let module_path = |source: &'a Source| {
            let (root, rest) = source.path.split_at(source.path.match_indices('/').nth(1)?.0);
            (root.starts_with("src/") || TEST_CRATES.contains(&root)).then_some(())?;
            let parts = rest.trim_end_matches(".rs").split('/').filter(|part| !["", "mod", "lib"].contains(part));
            Some(([root].into_iter().chain(parts).collect(), source))
        };
        Self(sources.iter().filter(|source| !source.is_test()).filter_map(module_path).collect())
    }

    /// Returns the file that defines the item which `segments` names in `module`. `None` for dependencies and locals.
    fn resolve(&self, module: &[&'a str], segments: &'a [String], depth: usize) -> Option<&'a Source> {
        let mut target = module.to_vec();
        for (index, segment) in segments.iter().enumerate() {
            match segment.as_str() {
                "crate" => target.truncate(1),
                "self" => {}
                "super" => drop(target.pop()),
                name if self.0.contains_key(&[&target[..], &[name]].concat()) => target.push(name),
                name if index == 0 => {
                    let root = format!("src/{}", name.strip_prefix("dunlin_")?);
                    target = self.0.keys().find(|module| **module == [root.as_str()])?.clone();
                }
                name => {
                    let source = *self.0.get(&target)?;
                    let import = source.references.iter().find(|import| import.imported_as.as_deref() == Some(name));
                    return match import {
                        Some(import) if depth < MAX_REEXPORT_DEPTH => {
                            self.resolve(&target, &import.segments, depth + 1)
                        }
                        _ => Some(source),
                    };
                }
            }
        }
        self.0.get(&target).copied()
    }

    fn dependencies(&self) -> Dependencies<'a> {
        let mut dependencies = Dependencies::new();
        for (module, source) in &self.0 {
            for reference in &source.references {
                // A single name outside an import is a local, or an item whose import is counted.
                if reference.is_reexport || (reference.imported_as.is_none() && reference.segments.len() == 1) {
                    continue;
                }
                let target = self.resolve(module, &reference.segments, 0);
                if let Some(target) = target.filter(|target| target.folder() != source.folder()) {
                    let location = format!("{}:{} uses {}", source.path, reference.line, target.path);
                    dependencies.entry(source.folder()).or_default().entry(target.folder()).or_insert(location);
                }
            }
        }
        dependencies
    }
}

fn parse_all(files: &[(&str, &str)]) -> Vec<Source> {
    files.iter().map(|(path, text)| Source::parse(path, text)).collect()
}

/// Reports the shortest cycle through each folder that is part of one.
fn import_cycles(sources: &[Source]) -> Vec<String> {
    let dependencies = Modules::new(sources).dependencies();
    let shortest_cycle = |start: &&str| {
        let mut visited = BTreeSet::new();
        let mut queue = VecDeque::from([(*start, format!("import cycle through {start}:"))]);
        while let Some((folder, report)) = queue.pop_front() {
            for (next, location) in dependencies.get(folder).into_iter().flatten() {
                let report = format!("{report}\n  {location}");
                if next == start {
                    return Some(report);
                }
                if visited.insert(*next) {
                    queue.push_back((*next, report));
                }
            }
        }
        None
    };
    dependencies.keys().filter_map(shortest_cycle).collect()
}

#[test]
fn folders_have_no_import_cycles() {
    assert_no_violations(&import_cycles(sources()));
    let cycles = |last: &str| {
        import_cycles(&parse_all(&[
            ("src/a/lib.rs", "mod b; mod file; pub use b::B; pub use file::A;"),
            ("src/a/file.rs", "use super::B; pub struct A;"),
            ("src/a/b/mod.rs", last),
        ]))
    };
    assert_no_violations(&cycles("pub struct B;"));
    assert_eq!(cycles("use crate::A; pub struct B;").len(), 2);
    assert_eq!(cycles("pub struct B(super::file::A);").len(), 2);
}

fn layer_violations(sources: &[Source]) -> Vec<String> {
    let layer_of = |folder: &str| {
        let mut modules = LAYERS.iter().enumerate().flat_map(|(layer, row)| row.iter().map(move |name| (layer, *name)));
        modules.find(|(_, name)| format!("{folder}/").starts_with(&format!("{name}/")))
    };
    let mut violations = Vec::new();
    for (folder, used) in Modules::new(sources).dependencies() {
        if !folder.starts_with("src/") {
            continue;
        }
        let Some(own) = layer_of(folder) else {
            violations.push(format!("{folder} is in no layer; add it to LAYERS"));
            continue;
        };
        for (target, location) in used {
            if !layer_of(target).is_some_and(|other| other == own || other.0 < own.0) {
                violations.push(format!("{location}, which is not in a lower layer"));
            }
        }
    }
    violations
}

#[test]
fn modules_use_only_lower_layers() {
    assert_no_violations(&layer_violations(sources()));
    let violations = |path: &str, text: &str| {
        let others = ["src/model/base/mod.rs", "src/model/causal/mod.rs", "src/core/lib.rs", "src/core/node/mod.rs"]
            .map(|path| (path, ""));
        layer_violations(&parse_all(&[&others[..], &[(path, text)]].concat())).len()
    };
    assert_eq!(violations("src/model/ring/layout.rs", "use crate::base::Key;"), 0);
    assert_eq!(violations("src/model/ring/layout.rs", "use {crate::causal::Dot, dunlin_core::node::Node};"), 2);
    assert_eq!(violations("src/model/ring/layout.rs", "fn f(dot: super::super::causal::Dot) {}"), 1);
    assert_eq!(violations("src/model/unknown/mod.rs", "use crate::base::Key;"), 1);
}

#[test]
fn architecture_page_names_every_module() {
    let page = read("docs/internals/architecture.md");
    for module in LAYERS.concat() {
        assert!(super::root().join(module).is_dir(), "{module} is in LAYERS but does not exist");
        assert!(page.contains(&format!("{module}/")), "the architecture page does not name {module}/");
    }
}

#[test]
fn client_does_not_depend_on_the_storage_engine() {
    for name in ["client", "api", "model"] {
        let manifest = read(&format!("src/{name}/Cargo.toml"));
        for dependency in manifest.lines().filter_map(|line| line.strip_prefix("dunlin-")) {
            assert!(dependency.starts_with("api") || dependency.starts_with("model"), "{name} uses {dependency}");
        }
    }
}

#[test]
fn only_the_command_line_depends_on_the_migration() {
    let mut manifests = super::files(&["toml"]);
    manifests.retain(|path| read(path).lines().any(|line| line.starts_with("dunlin-migrate.")));
    assert_eq!(manifests, ["src/cli/Cargo.toml"]);
}

/// Returns the packages that Cargo builds for the target platform, each with its features.
fn packages_with_features(selection: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--color", "never", "--prefix", "none", "--format", "{p} {f}"]).args(selection);
    let output = tree.current_dir(super::root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_reuse_the_dependencies_of_the_binary() {
    let for_binary = packages_with_features(&["--edges", "normal,build"]);
    let for_tests = packages_with_features(&["--workspace"]);
    assert!(for_binary.iter().any(|package| package.starts_with("tokio ")), "{for_binary:?}");
    let rebuilt: Vec<&String> = for_binary.difference(&for_tests).collect();
    assert!(rebuilt.is_empty(), "the tests enable more features; add them in [workspace.dependencies]: {rebuilt:#?}");
}

#[test]
fn shipped_binaries_have_no_test_features() {
    let mut packages = packages_with_features(&["--edges", "normal", "--no-default-features"]);
    packages.retain(|package| package.contains("test-util"));
    assert!(packages.is_empty(), "{packages:?}");
    for script in [".ci/package", ".ci/pgo", "Dockerfile"] {
        let text = std::fs::read_to_string(super::root().join(script)).unwrap();
        assert!(text.contains("--no-default-features"), "{script}");
    }
}
