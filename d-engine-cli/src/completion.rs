//! `completion`: prints a shell completion script.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::common::output::print_bytes;
use crate::program::{self, STANDARD_NAME};

/// Prints a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "\
To install the script, run the line for your shell, then start a new shell:

  bash        d-engine completion bash > ~/.local/share/bash-completion/completions/d-engine
  zsh         d-engine completion zsh > \"${fpath[1]}/_d-engine\"
  fish        d-engine completion fish > ~/.config/fish/completions/d-engine.fish
  elvish      d-engine completion elvish >> ~/.config/elvish/rc.elv
  powershell  d-engine completion powershell >> $PROFILE".replace(STANDARD_NAME, program::name()))]
pub(crate) struct Completion {
    /// Shell to generate the script for
    shell: Shell,
}

/// `command` is the whole binary.
pub(crate) fn completion(mut command: Command, Completion { shell }: Completion) {
    let mut script = Vec::new();
    let name = command.get_name().to_owned();
    clap_complete::generate(shell, &mut command, name, &mut script);
    print_bytes(&script);
}
