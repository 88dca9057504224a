//! `dunlin completion`: generates shell completion scripts.

use super::CommandLine;
use crate::process::stdout;
use anyhow::Result;
use clap::CommandFactory;
use clap_complete::{Shell, generate};

/// Print a shell completion script
///
/// For bash: source <(dunlin completion bash)
///
/// For zsh: dunlin completion zsh > DIR/_dunlin, where DIR is in $fpath
///
/// For fish: dunlin completion fish > ~/.config/fish/completions/dunlin.fish
#[derive(clap::Args)]
pub(super) struct Completion {
    /// Shell to generate the script for
    shell: Shell,
}

impl Completion {
    pub(super) fn run(&self) -> Result<()> {
        stdout::print(&String::from_utf8_lossy(&self.script()))
    }

    fn script(&self) -> Vec<u8> {
        let mut script = Vec::new();
        generate(self.shell, &mut CommandLine::command(), "dunlin", &mut script);
        script
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_cover_every_command() {
        let commands: Vec<String> = CommandLine::command().get_subcommands().map(|c| c.get_name().to_owned()).collect();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(Completion { shell }.script()).unwrap();
            for command in &commands {
                assert!(script.contains(command.as_str()), "{shell}: {command}");
            }
            assert!(script.contains("replicas"), "{shell}: nested subcommands are missing");
        }
    }
}
