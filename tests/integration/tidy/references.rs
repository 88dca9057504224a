//! Rules that keep the repository self-contained: every link and citation leads to something in it.

use super::{assert_no_violations, files, read, root};
use regex_lite::Regex;
use std::path::Path;
use std::sync::LazyLock;

/// The text files of the repository, except this one, which contains the bad examples.
fn text_files() -> impl Iterator<Item = String> {
    files(&["md", "rs", "py", "toml", "sh", "yaml", "txt", "service"]).into_iter().filter(|path| path != file!())
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).unwrap()
}

/// Reports citations that a reader cannot look up, and marks of unfinished work.
fn forbidden_text(path: &str, text: &str) -> Vec<String> {
    static RULES: LazyLock<[(Regex, &str); 4]> = LazyLock::new(|| {
        [
            (pattern(r"\b[RP](1?[0-9]|20)\b"), "cite rules and guarantees by name, not by number"),
            (pattern(r"\b(PROTOCOL|DESIGN|RELIABILITY|API\.md)\b|\.\./shared"), "not a file of this repository"),
            (pattern(r"\b[Ii]ssues? #?[0-9]+"), "state the reason instead of an issue number"),
            (pattern(r"\b(TO[D]O|FIX[M]E)\b"), "finish the work or file an issue"),
        ]
    });
    let matches = RULES.iter().flat_map(|(rule, reason)| rule.find_iter(text).map(move |found| (found, reason)));
    let line = |offset: usize| text[..offset].matches('\n').count() + 1;
    matches.map(|(found, reason)| format!("{path}:{}: `{}`: {reason}", line(found.start()), found.as_str())).collect()
}

#[test]
fn nothing_cites_an_outside_document() {
    assert_no_violations(&text_files().flat_map(|path| forbidden_text(&path, &read(&path))).collect::<Vec<_>>());
    for bad in ["// (R13)", "guarantee P6", "see API.md", "issue 12", concat!("// TO", "DO: later")] {
        assert_eq!(forbidden_text("a.rs", bad).len(), 1, "{bad}");
    }
    assert_no_violations(&forbidden_text("a.rs", "R = 2, p99, P256 and the unique-dot rule"));
}

/// Reports repository paths in any text, and relative links in Markdown, that lead to no file or heading.
fn broken_links(path: &str, text: &str) -> Vec<String> {
    static REPOSITORY_PATH: LazyLock<Regex> = LazyLock::new(|| {
        pattern(r"(?m)(?:^|[ `(])((?:docs|src|chaos|tests|configs)/[a-zA-Z0-9_/-]+\.(?:md|rs|sh|py))")
    });
    static LINK: LazyLock<Regex> = LazyLock::new(|| pattern(r"\]\(([^):# ]*)(?:#([^)]+))?\)"));

    let file = root().join(path);
    let folder = file.parent().unwrap();
    let mut broken = Vec::new();
    for found in REPOSITORY_PATH.captures_iter(text) {
        if !folder.ancestors().any(|base| base.starts_with(root()) && base.join(&found[1]).exists()) {
            broken.push(found[1].to_owned());
        }
    }
    for link in LINK.captures_iter(text).filter(|_| path.ends_with(".md")) {
        let target = if link[1].is_empty() { file.clone() } else { folder.join(&link[1]) };
        if !target.exists() || link.get(2).is_some_and(|anchor| !has_heading(&target, anchor.as_str())) {
            broken.push(link[0].to_owned());
        }
    }
    broken.iter().map(|target| format!("{path}: {target} does not exist")).collect()
}

/// Returns whether a Markdown file has a heading for which GitHub generates this anchor.
fn has_heading(file: &Path, anchor: &str) -> bool {
    let anchor_of = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|character: char| !character.is_alphanumeric() && !"-_".contains(character), "")
    };
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
}

#[test]
fn links_and_paths_exist() {
    assert_no_violations(&text_files().flat_map(|path| broken_links(&path, &read(&path))).collect::<Vec<_>>());
    assert_eq!(broken_links("docs/README.md", "[a](missing.md), [b](../README.md#missing), `src/missing.rs`").len(), 3);
    assert_no_violations(&broken_links(
        "docs/README.md",
        "[a](../README.md#dunlin) [b](https://a.example) src/main.rs",
    ));
}
