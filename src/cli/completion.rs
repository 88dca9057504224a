//! `dunlin completion`: what a shell needs to complete commands and options.

use super::CommandLine;
use super::exit::Failure;
use super::stdout;
use clap::CommandFactory;
use clap_complete::{Shell, generate};

/// Print a script that lets a shell complete commands and options
///
/// bash: source <(dunlin completion bash). zsh: dunlin completion zsh > a directory of $fpath, as _dunlin. fish: dunlin
/// completion fish > ~/.config/fish/completions/dunlin.fish
#[derive(clap::Args)]
pub(super) struct Completion {
    /// Which shell
    shell: Shell,
}

impl Completion {
    pub(super) fn run(&self) -> Result<(), Failure> {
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
    fn every_shell_learns_every_command() {
        let commands: Vec<String> = CommandLine::command().get_subcommands().map(|c| c.get_name().to_owned()).collect();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(Completion { shell }.script()).unwrap();
            for command in &commands {
                assert!(script.contains(command.as_str()), "{shell}: {command}");
            }
            assert!(script.contains("replicas"), "{shell}: options of a command's command");
        }
    }
}
