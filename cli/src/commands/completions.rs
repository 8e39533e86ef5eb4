//! `convoy completions`: prints a shell completion script.

use std::io::{Write, stdout};
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::{Shell, generate};

use crate::arguments::{Arguments, CompletionShell, CompletionsArguments};

pub(crate) fn completions(arguments: &CompletionsArguments) -> anyhow::Result<ExitCode> {
    let shell = match arguments.shell {
        CompletionShell::Bash => Shell::Bash,
        CompletionShell::Zsh => Shell::Zsh,
        CompletionShell::Fish => Shell::Fish,
    };
    // Buffer the script, because `generate` panics on write errors.
    let mut script = Vec::new();
    generate(shell, &mut Arguments::command(), "convoy", &mut script);
    // The reader may have closed the pipe.
    drop(stdout().write_all(&script));
    Ok(ExitCode::SUCCESS)
}
