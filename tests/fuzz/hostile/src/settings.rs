//! Fuzz target for a node's configuration file and flags, and for sharding files.

use super::Target;
use dunlin_cli::ShardingFile;
use dunlin_host::settings::{SETTING_SPECS, SettingsError, Sources, example_file, file_with};
use dunlin_model::base::NodeId;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Checks that a file is either accepted or rejected with valid line numbers, and that a value accepted as a flag gives
/// the same settings when written to a file. The shards of an accepted sharding file must be distinct and equally large.
pub const SETTINGS: Target = Target { name: "settings", check, seeds };

fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match from_file(text).load() {
        Ok(settings) => assert!(settings.membership_address().is_some()),
        Err(SettingsError::Refused(problems)) => {
            assert!(!problems.is_empty());
            problems.iter().for_each(|problem| check_line_number(text, &problem.to_string()));
        }
        Err(error) => panic!("unexpected kind of error: {error}"),
    }
    check_sharding(text);
    // The first character selects a setting, and the rest is its value.
    let mut rest = text.chars();
    if let Some(first) = rest.next() {
        check_value(first as usize % SETTING_SPECS.len(), rest.as_str());
    }
}

fn check_sharding(text: &str) {
    match ShardingFile::parse(Path::new("node.toml"), text) {
        Ok(file) => {
            let groups = file.groups((1..).map(NodeId));
            let names: BTreeSet<_> = groups.iter().map(|group| &group.name).collect();
            let indexes: BTreeSet<_> = groups.iter().map(|group| group.index).collect();
            let sizes: BTreeSet<_> = groups.iter().map(|group| group.nodes.len()).collect();
            assert_eq!([names.len(), indexes.len(), sizes.len()], [groups.len(), groups.len(), 1], "{groups:?}");
        }
        Err(error) => {
            let problem = error.to_string();
            assert!(problem.starts_with("node.toml:"), "{problem}");
            check_line_number(text, &problem);
        }
    }
}

fn from_file(text: &str) -> Sources {
    Sources { file: PathBuf::from("node.toml"), text: text.into(), ..Sources::default() }
}

/// Checks that the line number in an error message exists in the file.
fn check_line_number(text: &str, problem: &str) {
    let Some(location) = problem.strip_prefix("node.toml:") else { return };
    let line: usize = location.split(':').next().unwrap().parse().unwrap();
    assert!((1..=text.matches('\n').count() + 1).contains(&line), "{problem}");
}

fn check_value(setting: usize, value: &str) {
    let setting = &SETTING_SPECS[setting];
    let flags = vec![(setting.flag(), value.to_owned())];
    let Ok(by_flag) = (Sources { flags, ..from_file("") }).read() else { return };
    let file = file_with("", &[(setting.name().as_str(), value.to_owned())]);
    assert_eq!(from_file(&file).read(), Ok(by_flag), "{file}");
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let whole: String =
        example_file().lines().filter(|line| !line.starts_with('#')).map(|line| format!("{line}\n")).collect();
    let sound = "[node]\nname = \"a\"\n[cluster]\nid = \"00000000000000000000000000000007\"\n[storage]\ncompression = { \"\" = \"lz4\", \"logs/\" = \"zstd\" }\n";
    let letter = |at: usize| char::from_u32(at as u32 + SETTING_SPECS.len() as u32 * 2).unwrap();
    let value = |(at, setting): (usize, &dunlin_host::settings::SettingSpec)| {
        (format!("value-{}", setting.flag()), format!("{}{}", letter(at), setting.default).into_bytes())
    };
    let shard = |name, index| {
        format!("[[shard]]\nname = \"{name}\"\nidx = {index}\naddress = \"{name}:1\"\nreplicas = [\"[::{index}]:2\"]\n")
    };
    let shards = shard("a", 1) + &shard("b", 2);
    let files = [
        ("shards".to_owned(), shards.into_bytes()),
        ("whole".to_owned(), whole.into_bytes()),
        ("sound".to_owned(), sound.into()),
    ];
    files
        .into_iter()
        .chain(SETTING_SPECS.iter().enumerate().filter(|(_, setting)| !setting.default.is_empty()).map(value))
        .collect()
}
