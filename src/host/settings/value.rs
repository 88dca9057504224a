//! Converts raw values from files, flags and environment variables into typed values.

use super::error::{Origin, Problem};
use super::spec::{SettingSpec, list_items};
use super::{Bounds, Shape};
use crate::paths::is_remote;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Invalid values are truncated to this length in error messages.
const MAX_SHOWN_CHARACTERS: usize = 80;

/// A type that a setting can have.
pub(super) trait Setting: Sized {
    /// The type's TOML syntax. Most types are written as strings.
    const SHAPE: Shape = Shape::Quoted;
    /// Parses a value. Returns `None` if it is invalid or out of bounds.
    fn read(input: &Input) -> Option<Self>;
    /// Describes the allowed values, for error messages and documentation.
    fn allowed(bounds: Bounds) -> String;
}

/// A value before it is parsed.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Raw {
    /// Untyped text from a flag, an environment variable or a default.
    Bare(String),
    /// A TOML string.
    Text(String),
    /// A non-negative TOML integer.
    Number(u64),
    /// A TOML boolean.
    Bool(bool),
    /// A TOML array.
    List(Vec<Raw>),
    /// A TOML table within a section.
    Table(Vec<(String, Raw)>),
    /// A TOML value that no setting accepts, as text for the error message.
    Unsupported(String),
}

/// A raw value and the context needed to parse it.
pub(super) struct Input<'a> {
    raw: &'a Raw,
    /// The setting's bounds.
    pub(super) bounds: Bounds,
    /// The directory that relative paths are resolved against.
    pub(super) base: &'a Path,
}

/// The raw values by setting name, and the problems found so far.
#[derive(Debug, Default)]
pub(super) struct Values {
    given: BTreeMap<String, Given>,
    /// The directory that relative default paths are resolved against.
    default_base: PathBuf,
    pub(super) problems: Vec<Problem>,
}

#[derive(Debug)]
struct Given {
    raw: Raw,
    origin: Origin,
    base: PathBuf,
}

impl Values {
    /// Creates an empty set in which relative default paths are resolved against `base`.
    pub(super) fn with_base(base: &Path) -> Self {
        Self { default_base: base.into(), ..Self::default() }
    }

    /// Sets a value, replacing any earlier one.
    pub(super) fn set(&mut self, spec: &SettingSpec, raw: Raw, origin: Origin, base: &Path) {
        self.given.insert(spec.name(), Given { raw, origin, base: base.into() });
    }

    /// Returns whether the setting `name` has been set.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Returns whether a flag, variable or default has given the setting `name` no item.
    pub(super) fn is_blank(&self, name: &str) -> bool {
        matches!(self.given.get(name), Some(Given { raw: Raw::Bare(text), .. }) if list_items(text).next().is_none())
    }

    /// Returns the source of the setting `name`.
    pub(super) fn origin(&self, name: &str) -> Origin {
        self.given.get(name).map_or(Origin::Default, |given| given.origin.clone())
    }

    /// Parses a setting. For an invalid value, records a problem and returns the default.
    pub(super) fn take<T: Setting>(&mut self, spec: Option<&SettingSpec>) -> T {
        let spec = spec.expect("the macro generates one spec per field, in the same order");
        if let Some(given) = self.given.get(&spec.name()) {
            let input = Input { raw: &given.raw, bounds: spec.bounds, base: &given.base };
            if let Some(value) = T::read(&input) {
                return value;
            }
            let text = format!("{} = {}: expected {}", spec.name(), given.raw.shown(), spec.allowed());
            self.problems.push(Problem { origin: given.origin.clone(), text });
        }
        let raw = Raw::Bare(spec.default.into());
        let input = Input { raw: &raw, bounds: spec.bounds, base: &self.default_base };
        T::read(&input).expect("defaults are valid, which the configuration tests check")
    }
}

impl Input<'_> {
    /// Returns the value if it is a string.
    pub(super) fn text(&self) -> Option<&str> {
        match self.raw {
            Raw::Bare(text) | Raw::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value if it is a number.
    pub(super) fn number(&self) -> Option<u64> {
        match self.raw {
            Raw::Number(number) => Some(*number),
            Raw::Bare(text) if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns the entries if the value is a table. Entries that are not strings are `None`.
    pub(super) fn table(&self) -> Option<impl Iterator<Item = Option<(&str, &str)>>> {
        let Raw::Table(entries) = self.raw else { return None };
        Some(entries.iter().map(|(name, raw)| match raw {
            Raw::Text(text) => Some((name.as_str(), text.as_str())),
            _ => None,
        }))
    }

    fn switch(&self) -> Option<bool> {
        match self.raw {
            Raw::Bool(on) => Some(*on),
            Raw::Bare(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns the items of an array or a comma-separated list. A TOML string counts as one item.
    fn items(&self) -> Option<Vec<Raw>> {
        match self.raw {
            Raw::List(items) => Some(items.clone()),
            Raw::Text(_) => Some(vec![self.raw.clone()]),
            Raw::Bare(text) => Some(list_items(text).map(|item| Raw::Bare(item.into())).collect()),
            _ => None,
        }
    }
}

impl Raw {
    fn shown(&self) -> String {
        let whole = match self {
            Raw::Bare(text) | Raw::Text(text) => format!("{text:?}"),
            Raw::Number(number) => number.to_string(),
            Raw::Bool(on) => on.to_string(),
            Raw::List(items) => format!("[{}]", items.iter().map(Raw::shown).collect::<Vec<_>>().join(", ")),
            Raw::Table(entries) => {
                let shown = entries.iter().map(|(name, raw)| format!("{name:?} = {}", raw.shown()));
                format!("{{ {} }}", shown.collect::<Vec<_>>().join(", "))
            }
            Raw::Unsupported(text) => text.clone(),
        };
        match whole.char_indices().nth(MAX_SHOWN_CHARACTERS) {
            Some((end, _)) => format!("{}...", whole.get(..end).unwrap_or_default()),
            None => whole,
        }
    }
}

impl Setting for u32 {
    const SHAPE: Shape = Shape::Plain;

    fn read(input: &Input) -> Option<Self> {
        input.number().filter(|number| input.bounds.contains(*number)).and_then(|number| number.try_into().ok())
    }

    fn allowed(bounds: Bounds) -> String {
        format!("a number from {} to {}", bounds.min, bounds.max.min(u32::MAX.into()))
    }
}

impl Setting for bool {
    const SHAPE: Shape = Shape::Plain;

    fn read(input: &Input) -> Option<Self> {
        input.switch()
    }

    fn allowed(_: Bounds) -> String {
        "true or false".into()
    }
}

impl Setting for String {
    fn read(input: &Input) -> Option<Self> {
        let text = input.text()?;
        input.bounds.contains(text.len() as u64).then(|| text.into())
    }

    fn allowed(bounds: Bounds) -> String {
        format!("a string of {} to {} bytes", bounds.min, bounds.max)
    }
}

impl Setting for PathBuf {
    fn read(input: &Input) -> Option<Self> {
        let text = input.text().filter(|text| !text.is_empty() && !is_remote(text))?;
        Some(input.base.join(text))
    }

    fn allowed(_: Bounds) -> String {
        "a path".into()
    }
}

impl<T: Setting> Setting for Option<T> {
    const SHAPE: Shape = T::SHAPE;

    fn read(input: &Input) -> Option<Self> {
        if input.text() == Some("") { Some(None) } else { T::read(input).map(Some) }
    }

    fn allowed(bounds: Bounds) -> String {
        format!("{}, or empty", T::allowed(bounds))
    }
}

impl<T: Setting> Setting for Vec<T> {
    const SHAPE: Shape = Shape::List;

    fn read(input: &Input) -> Option<Self> {
        let items = input.items()?;
        let read = |raw: &Raw| T::read(&Input { raw, bounds: Bounds::NONE, base: input.base });
        if !input.bounds.contains(items.len() as u64) {
            return None;
        }
        items.iter().map(read).collect()
    }

    fn allowed(bounds: Bounds) -> String {
        format!("a list of {} to {} items, each {}", bounds.min, bounds.max, T::allowed(Bounds::NONE))
    }
}
