//! The description of a setting, and the macro that generates the settings types from the table.

/// The name, documentation, default and bounds of one setting.
#[derive(Debug)]
pub struct SettingSpec {
    /// The TOML section.
    pub section: &'static str,
    /// The key within the section.
    pub key: &'static str,
    /// What the setting does.
    pub doc: &'static str,
    /// Advice on when to change it.
    pub change: &'static str,
    /// The default value, in flag syntax.
    pub default: &'static str,
    /// The TOML syntax of its values.
    pub shape: Shape,
    /// The range of its number, length or item count.
    pub bounds: Bounds,
    pub(super) allowed: fn(Bounds) -> String,
}

/// The TOML syntax of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A number or boolean. A keyword in its place is quoted.
    Plain,
    /// A quoted string.
    Quoted,
    /// An array of quoted strings.
    List,
}

/// Inclusive bounds on a value: in milliseconds for durations, bytes for sizes and strings, and items for lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The smallest allowed value.
    pub min: u64,
    /// The largest allowed value.
    pub max: u64,
}

impl Bounds {
    /// No bounds beyond those of the type.
    pub const NONE: Bounds = Bounds { min: 0, max: u64::MAX };

    /// Creates inclusive bounds.
    pub const fn between(min: u64, max: u64) -> Self {
        Self { min, max }
    }

    /// Returns whether `value` is within the bounds.
    pub fn contains(self, value: u64) -> bool {
        (self.min..=self.max).contains(&value)
    }
}

impl SettingSpec {
    /// Describes the allowed values, including units and bounds.
    pub fn allowed(&self) -> String {
        (self.allowed)(self.bounds)
    }

    /// Returns the full name, `section.key`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.section, self.key)
    }

    /// Returns the flag name without leading dashes, `section-key`.
    pub fn flag(&self) -> String {
        format!("{}-{}", self.section, self.key).replace('_', "-")
    }

    /// Returns the environment variable name, `DUNLIN_SECTION_KEY`.
    pub fn variable(&self) -> String {
        format!("DUNLIN_{}_{}", self.section, self.key).to_uppercase()
    }

    /// Returns the name of the environment variable that the configuration file overrides. The container image uses it.
    pub fn default_variable(&self) -> String {
        format!("DUNLIN_DEFAULT_{}_{}", self.section, self.key).to_uppercase()
    }

    /// Returns the default value in TOML syntax.
    pub fn default_literal(&self) -> String {
        self.literal(self.default)
    }

    /// Converts a value from flag syntax to TOML syntax.
    pub fn literal(&self, bare: &str) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        match self.shape {
            Shape::Plain if bare == "auto" => quoted(bare),
            // TOML does not allow leading zeros, but flags do.
            Shape::Plain => bare.parse::<u64>().map_or_else(|_| bare.into(), |number| number.to_string()),
            Shape::Quoted => quoted(bare),
            Shape::List => {
                let items: Vec<String> = list_items(bare).map(quoted).collect();
                format!("[{}]", items.join(", "))
            }
        }
    }
}

/// Splits a comma-separated list from a flag or environment variable.
pub(super) fn list_items(bare: &str) -> impl Iterator<Item = &str> {
    bare.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Generates a struct per section, [`super::Settings`], [`super::SETTING_SPECS`] and the code that reads them.
///
/// Each entry is a doc comment followed by `key: type = "default in flag syntax", bounds; "when to change it"`.
macro_rules! settings {
    ($(
        $(#[doc = $section_doc:literal])+
        $section:ident: $struct:ident {
            $( $(#[doc = $doc:literal])+ $key:ident: $type:ty = $default:literal, $bounds:expr; $change:literal )+
        }
    )+) => {
        $(
            $(#[doc = $section_doc])+
            #[derive(Debug, Clone, PartialEq, Eq)]
            pub struct $struct { $( $(#[doc = $doc])+ pub $key: $type, )+ }
        )+

        /// All settings of a node.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Settings { $( $(#[doc = $section_doc])+ pub $section: $struct, )+ }

        /// The name and description of each section.
        pub const SECTIONS: &[(&str, &str)] = &[$( (stringify!($section), concat!($($section_doc),+)), )+];

        /// All settings, in the order of the table.
        pub const SETTING_SPECS: &[SettingSpec] = &[$($(
            SettingSpec {
                section: stringify!($section),
                key: stringify!($key),
                doc: concat!($($doc),+),
                change: $change,
                default: $default,
                shape: <$type as Setting>::SHAPE,
                bounds: $bounds,
                allowed: <$type as Setting>::allowed,
            },
        )+)+];

        impl Settings {
            /// Builds the settings from `values`, recording invalid values there as problems.
            pub(super) fn take(values: &mut Values) -> Self {
                let mut specs = SETTING_SPECS.iter();
                $( let $section = $struct { $( $key: values.take::<$type>(specs.next()), )+ }; )+
                Self { $( $section, )+ }
            }
        }
    };
}

pub(super) use settings;
