//! Where commands keep what they need to continue after an interruption.

use std::path::PathBuf;

/// Returns Dunlin's directory in the user's XDG state directory. It may not exist yet.
pub(crate) fn state_directory() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    Some(state.join("dunlin"))
}
