//! The sources of settings and their precedence.

use super::check::check;
use super::error::{Origin, Problem, SettingsError};
use super::value::{Raw, Values};
use super::{SECTIONS, SETTING_SPECS, SettingSpec, Settings, file};
use crate::text::read_text;
use std::path::{Path, PathBuf};

/// Environment variable with one or two comma-separated keys for encryption at rest, in hexadecimal. It is not a
/// setting, because every setting is also a flag, and flags are visible to all processes on the machine.
pub const KEY_VARIABLE: &str = "DUNLIN_STORAGE_ENCRYPTION_KEY";

/// Maximum size of a configuration file, in case the path names a large file by mistake.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The settings that are off while they are empty. An empty flag or variable for one is usually an unset variable of a script.
const PROTECTIONS: [&str; 4] =
    ["storage.encryption_key_file", "tls.http_certificate", "tls.http_key", "tls.http_client_ca"];

/// The sources of a node's settings. In order of precedence: flags, environment variables, the configuration file,
/// variables that start with `DUNLIN_DEFAULT_`, the settings saved when the node joined, and defaults.
///
/// Relative paths in a file or default are resolved against the file's directory. Those in flags and variables are
/// resolved against the working directory.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The configuration file's path.
    pub file: PathBuf,
    /// The configuration file's contents.
    pub text: String,
    /// The path and contents of the settings saved when the node joined, which `file` overrides.
    pub fallback_file: Option<(PathBuf, String)>,
    /// Environment variables as (name, value). Those that are not settings are ignored.
    pub variables: Vec<(String, String)>,
    /// Flags as (name without leading dashes, value).
    pub flags: Vec<(String, String)>,
    /// Defaults that were computed for this start, as (`section.key`, value). They replace the built-in defaults.
    pub defaults: Vec<(&'static str, String)>,
}

impl Sources {
    /// Reads `file` and the environment of this process.
    pub fn of_process(file: &Path, flags: Vec<(String, String)>) -> Result<Self, SettingsError> {
        let unreadable = |detail: String| SettingsError::Unreadable { file: file.into(), detail };
        let length = std::fs::metadata(file).map_err(|error| unreadable(error.to_string()))?.len();
        if length > MAX_FILE_BYTES {
            return Err(unreadable(format!("the file has {length} bytes, but the limit is {MAX_FILE_BYTES}")));
        }
        let text = read_text(file).map_err(|error| unreadable(error.to_string()))?;
        Ok(Self { file: file.into(), text, ..Self::without_file(flags) })
    }

    /// Uses only `flags` and the environment of this process.
    pub fn without_file(flags: Vec<(String, String)>) -> Self {
        let text_pair = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        // Leave out the encryption key, because these sources may be printed.
        let variables = std::env::vars_os().filter_map(text_pair).filter(|(name, _)| name != KEY_VARIABLE).collect();
        Self { variables, flags, ..Self::default() }
    }

    /// Parses the settings and validates each value on its own. [`Sources::load`] also checks their combinations.
    pub fn read(&self) -> Result<Settings, SettingsError> {
        let mut values = self.values();
        let settings = Settings::take(&mut values);
        into_result(settings, values.problems)
    }

    /// Parses and fully validates the settings.
    pub fn load(&self) -> Result<Settings, SettingsError> {
        let mut values = self.values();
        let settings = Settings::take(&mut values);
        values.problems.extend(blank_protections(&values));
        if values.problems.is_empty() {
            values.problems = check(&settings, &values);
        }
        into_result(settings, values.problems)
    }

    /// Returns whether the setting `section.key` has a value from any source other than the built-in defaults.
    pub fn is_set(&self, name: &str) -> bool {
        self.values().contains(name)
    }

    /// Returns the variables that look like settings but match none. They only deserve a warning, because other
    /// software can set such variables, as Kubernetes does for each service.
    pub fn unknown_variables(&self) -> Vec<&str> {
        let looks_like_one = |name: &str| {
            let rest = name.strip_prefix("DUNLIN_");
            let starts =
                |section: &str| rest.is_some_and(|rest| rest.starts_with(&format!("{}_", section.to_uppercase())));
            SECTIONS.iter().any(|(section, _)| starts(section))
                && name != KEY_VARIABLE
                && SETTING_SPECS.iter().all(|spec| spec.variable() != name)
        };
        self.variables.iter().map(|(name, _)| name.as_str()).filter(|name| looks_like_one(name)).collect()
    }

    fn values(&self) -> Values {
        let base = self.file.parent().unwrap_or(Path::new(""));
        let mut values = Values::with_base(base);
        for (name, value) in &self.defaults {
            if let Some(spec) = SETTING_SPECS.iter().find(|spec| spec.name() == *name) {
                values.set(spec, Raw::Bare(value.clone()), Origin::Default, Path::new(""));
            }
        }
        if let Some((file, text)) = &self.fallback_file {
            file::read(file, text, file.parent().unwrap_or(Path::new("")), &mut values);
        }
        self.read_variables(SettingSpec::default_variable, &mut values);
        file::read(&self.file, &self.text, base, &mut values);
        self.read_variables(SettingSpec::variable, &mut values);
        for (name, value) in &self.flags {
            let origin = Origin::Flag(name.clone());
            match SETTING_SPECS.iter().find(|spec| spec.flag() == *name) {
                Some(spec) => values.set(spec, Raw::Bare(value.clone()), origin, Path::new("")),
                None => values.problems.push(Problem { origin, text: "unknown setting".into() }),
            }
        }
        values
    }

    fn read_variables(&self, name_of: fn(&SettingSpec) -> String, values: &mut Values) {
        for (name, value) in &self.variables {
            if let Some(spec) = SETTING_SPECS.iter().find(|spec| name_of(spec) == *name) {
                values.set(spec, Raw::Bare(value.clone()), Origin::Variable(name.clone()), Path::new(""));
            }
        }
    }
}

fn blank_protections(values: &Values) -> Vec<Problem> {
    let problems = PROTECTIONS.into_iter().filter(|name| values.is_blank(name)).map(|name| Problem {
        origin: values.origin(name),
        text: format!("{name} is empty, which would turn this protection off; give it a path, or omit it"),
    });
    problems.filter(|problem| matches!(problem.origin, Origin::Flag(_) | Origin::Variable(_))).collect()
}

fn into_result(settings: Settings, problems: Vec<Problem>) -> Result<Settings, SettingsError> {
    if problems.is_empty() { Ok(settings) } else { Err(SettingsError::Refused(problems)) }
}
