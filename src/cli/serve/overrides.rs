//! Generates a `--section-key VALUE` flag for every setting.

use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};
use dunlin_host::settings::{SETTING_SPECS, SettingSpec, Shape};

/// The settings that `-h` lists. `--help` lists all.
const COMMON_SETTINGS: [&str; 4] = ["node.name", "node.data_dir", "node.http_address", "node.peer_address"];

/// The defaults of a node that creates or joins its cluster, where they differ from those of the settings table.
const SETUP_DEFAULTS: [(&str, &str); 7] = [
    ("node.name", "node1, or the next free number with --join"),
    ("node.data_dir", "dunlin-data, or a numbered one with --join if that is in use; data with --config"),
    ("node.http_address", "127.0.0.1:8101, or the next free port with --join"),
    (
        "node.peer_address",
        "127.0.0.1:7400, or the next free ports; with --join, on the interface that reaches the cluster",
    ),
    ("cluster.id", "random, or that of the ticket with --join"),
    ("tls.authority_key", "ca-key.pem if `dunlin serve` created the cluster, otherwise none"),
    ("tls.share_authority_key", "true if `dunlin serve` created the cluster, otherwise false"),
];

/// The setting flags that were given, as (flag, value) pairs in the order of the settings table.
#[derive(Debug, Clone, Default)]
pub(super) struct Overrides(pub(super) Vec<(String, String)>);

impl Args for Overrides {
    fn augment_args(command: Command) -> Command {
        SETTING_SPECS.iter().fold(command, |command, spec| command.arg(argument(spec)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let given = |spec: &SettingSpec| Some((spec.flag(), matches.get_one::<String>(&spec.flag())?.clone()));
        Ok(Self(SETTING_SPECS.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Builds the flag for one setting. The settings module validates the value later, so that flags, variables and the
/// file share the same rules and errors.
fn argument(spec: &SettingSpec) -> Arg {
    let of_setup = SETUP_DEFAULTS.iter().find(|(name, _)| spec.name() == *name);
    let help = match of_setup.map_or(spec.default, |(_, default)| default) {
        "" => spec.doc.trim().to_owned(),
        default => format!("{} [default: {default}]", spec.doc.trim()),
    };
    let argument = Arg::new(spec.flag()).long(spec.flag()).value_name("VALUE").help(help);
    let argument = argument.help_heading(format!("[{}]", spec.section));
    let argument = argument.hide_short_help(!COMMON_SETTINGS.contains(&spec.name().as_str()));
    let argument = argument.visible_aliases((spec.name() == "cluster.consistency").then_some("consistency"));
    match spec.shape {
        // A boolean flag without a value means `true`.
        Shape::Plain if spec.allowed() == "true or false" => {
            argument.num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        _ => argument,
    }
}
