//! Generates text from the settings table: the example file, the reference page and the configuration files of new
//! nodes.

use super::{SECTIONS, SETTING_SPECS, SettingSpec};
use std::fmt::Write;

/// Line width of the comments in the example file.
const LINE_CHARACTERS: usize = 118;

/// Returns the contents of `configs/node.toml`, which documents every setting and sets it to its default.
pub fn example_file() -> String {
    let mut file = String::from(
        "# All settings of a Dunlin node, with their defaults. A real file needs only the settings that differ, and\n\
         # `dunlin cluster init` writes one for each node. Every setting is also available as a flag (--section-key) and\n\
         # as an environment variable (DUNLIN_SECTION_KEY). Flags override variables, which override this file.\n\
         # Relative paths are resolved against this file's directory.\n\
         #\n\
         # Generated from src/host/settings/table.rs. See also docs/reference/configuration.md.\n",
    );
    for (section, about) in SECTIONS {
        file.push_str(&format!("\n#{about}\n[{section}]\n"));
        for spec in of_section(section) {
            for paragraph in [format!("{} {}", spec.doc, spec.change), format!("Allowed: {}.", spec.allowed())] {
                comment(&mut file, &paragraph);
            }
            file.push_str(&format!("{} = {}\n\n", spec.key, spec.default_literal()));
        }
        file.pop();
    }
    file
}

/// Returns the Markdown reference page for the settings.
pub fn reference_page() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         `dunlin serve --config FILE` reads one TOML file. Every setting is also available as a flag and as an environment\n\
         variable:\n\n\
         | File | Flag | Variable |\n|---|---|---|\n\
         | `[node]` `data_dir = \"/srv/dunlin\"` | `--node-data-dir /srv/dunlin` | `DUNLIN_NODE_DATA_DIR=/srv/dunlin` |\n\n\
         Flags override variables, which override the file. The file overrides a variable such as\n\
         `DUNLIN_DEFAULT_NODE_DATA_DIR`. In flags and variables, lists are comma-separated. Durations\n\
         are written as `500ms`, `2s`, `10m` or `1h`, or as a number of milliseconds. Sizes are written as `64KiB`, `1MiB`\n\
         or `2GiB` (`MB` and `GB` are decimal), or as a number of bytes. Relative paths in the file are resolved against\n\
         the file's directory, and those in flags and variables against the working directory.\n\n\
         A node exits with status 2 if a section or setting is unknown, a value is invalid, or two values conflict. It\n\
         reports each problem with its file, line and column, and the allowed values. An environment variable that looks\n\
         like a setting but matches none causes a warning.\n\n\
         This page and `configs/node.toml` are generated from `src/host/settings/table.rs`. To regenerate them, run\n\
         `DUNLIN_BLESS=1 cargo test --test integration configs`.\n",
    );
    for (section, about) in SECTIONS {
        page.push_str(&format!("\n## [{section}]\n\n{}\n\n", about.trim()));
        page.push_str("| Setting | Default | Allowed values | Description |\n|---|---|---|---|\n");
        for spec in of_section(section) {
            let key = spec.key;
            let default = spec.default_literal();
            let doc = spec.doc.trim();
            let row = format!("| `{key}` | `{default}` | {} | {doc} {} |\n", spec.allowed(), spec.change);
            page.push_str(&row);
        }
    }
    page
}

/// Returns a configuration file that sets only the `given` pairs of `section.key` and value in flag syntax. Unknown
/// names are skipped.
pub fn file_with(heading: &str, given: &[(&str, String)]) -> String {
    let mut file = String::new();
    heading.lines().for_each(|line| file.push_str(&format!("# {line}\n")));
    for (section, _) in SECTIONS {
        let lines: Vec<String> = of_section(section)
            .filter_map(|spec| given.iter().find(|(name, _)| *name == spec.name()).map(|(_, value)| (spec, value)))
            .map(|(spec, value)| format!("{} = {}\n", spec.key, spec.literal(value)))
            .collect();
        if !lines.is_empty() {
            // Writing to a String cannot fail.
            let _ = write!(file, "\n[{section}]\n{}", lines.concat());
        }
    }
    file
}

fn of_section<'a>(section: &'a str) -> impl Iterator<Item = &'static SettingSpec> + 'a {
    SETTING_SPECS.iter().filter(move |spec| spec.section == section)
}

fn comment(file: &mut String, paragraph: &str) {
    let mut line = String::from("#");
    for word in paragraph.split_whitespace() {
        if line.chars().count() + 1 + word.chars().count() > LINE_CHARACTERS {
            file.push_str(&line);
            file.push_str("\n#");
            line.clear();
        }
        line.push(' ');
        line.push_str(word);
    }
    file.push_str(&line);
    file.push('\n');
}
