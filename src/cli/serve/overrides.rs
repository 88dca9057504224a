//! Generates a `--section-key VALUE` flag for every setting.

use crate::runtime::settings::{SETTING_SPECS, SettingSpec, Shape};
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};

/// The settings that `-h` lists. `--help` lists all.
const COMMON_SETTINGS: [&str; 4] = ["node.name", "node.data_dir", "node.http_address", "node.peer_address"];

/// The setting flags that were given, as (flag, value) pairs in the order of the settings table.
#[derive(Debug, Clone, Default)]
pub(super) struct Overrides(pub(super) Vec<(String, String)>);

impl Args for Overrides {
    fn augment_args(command: Command) -> Command {
        SETTING_SPECS.iter().fold(command, |command, knob| command.arg(argument(knob)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let given = |knob: &SettingSpec| Some((knob.flag(), matches.get_one::<String>(&knob.flag())?.clone()));
        Ok(Self(SETTING_SPECS.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Builds the flag for one setting. The settings module validates the value later, so that flags, variables and the
/// file share the same rules and errors.
fn argument(knob: &SettingSpec) -> Arg {
    let help = format!("{} [default: {}]", knob.doc.trim(), knob.default_literal());
    let argument = Arg::new(knob.flag()).long(knob.flag()).value_name("VALUE").help(help);
    let argument = argument.help_heading(format!("[{}]", knob.section));
    let argument = argument.hide_short_help(!COMMON_SETTINGS.contains(&knob.name().as_str()));
    let argument = argument.visible_aliases((knob.name() == "cluster.consistency").then_some("consistency"));
    match knob.shape {
        // A boolean flag without a value means `true`.
        Shape::Plain if knob.allowed() == "true or false" => {
            argument.num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        _ => argument,
    }
}
