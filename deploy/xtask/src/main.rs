//! Set-up, quickstart, lint and tests: `cargo xtask COMMAND`.
//!
//! Nothing here needs libtorch; whatever is fetched lands whole under `.libtorch`, `.data` or `.tools` or not at all.

mod browser;
mod conda;
mod dist;
mod fuzz;
mod gpu_bundle;
mod launchers;
mod libtorch;
mod lint;
mod node;
mod python;
mod quickstart;
mod scripts;
mod setup;
mod steps;
mod system_packages;
mod test_run;
mod timed_tests;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::Steps;
use crate::workspace::Workspace;

/// Sets Convoy up, shows it, checks it.
#[derive(Parser)]
#[command(bin_name = "cargo xtask", disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Fetch what is missing: system packages, libtorch, Fashion-MNIST.
    Setup(Common),
    /// Set up, build, and train the example job on two workers.
    Quickstart(Common),
    /// Set up and run every check and test.
    Test {
        /// Add the slow steps. With names, run only those steps.
        #[arg(long, value_name = "STEP", num_args = 0.., value_delimiter = ',')]
        long: Option<Vec<test_run::LongStep>>,
        #[command(flatten)]
        common: Common,
    },
    /// Formatting, clippy, ruff, mypy, ESLint, tsc, and the rules for dependencies.
    Lint {
        /// Check only Python and JavaScript, which takes seconds.
        #[arg(long)]
        scripts: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Build the packages: a wheel for pip, a .deb for the hosts of a cluster, and an OCI image.
    Dist {
        #[command(flatten)]
        wanted: dist::Wanted,
        #[command(flatten)]
        common: Common,
    },
    /// Pack what tests and measures Convoy on a machine with a GPU, where there is neither a tree nor a network.
    GpuBundle {
        /// Cargo's profile of the programs; `ci` is built already where tests ran, and slower.
        #[arg(long, default_value = "release")]
        profile: String,
        #[command(flatten)]
        common: Common,
    },
    /// Look for inputs that a parser of bytes from outside can't bear.
    Fuzz {
        #[command(flatten)]
        wanted: fuzz::Wanted,
        #[command(flatten)]
        common: Common,
    },
}

/// What all commands take.
#[derive(clap::Args)]
struct Common {
    /// Use this torch 2.11.0 (a `site-packages/torch` or an unpacked libtorch) instead of fetching one.
    /// The environment variable LIBTORCH says the same.
    #[arg(long, value_name = "PATH")]
    libtorch: Option<PathBuf>,
    /// Write the seconds of every step and of every test to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl Command {
    fn common(&self) -> &Common {
        match self {
            Self::Setup(common) | Self::Quickstart(common) => common,
            Self::Test { common, .. }
            | Self::Lint { common, .. }
            | Self::Dist { common, .. }
            | Self::Fuzz { common, .. }
            | Self::GpuBundle { common, .. } => common,
        }
    }

    fn run(&self, workspace: &Workspace, steps: &mut Steps) -> anyhow::Result<()> {
        let named = libtorch::named(self.common().libtorch.as_deref(), workspace);
        match self {
            Self::Setup(_) => setup::everything(workspace, named.as_deref(), steps),
            Self::Quickstart(_) => quickstart::run(workspace, named.as_deref(), steps),
            Self::Test { long, .. } => {
                test_run::run(workspace, named.as_deref(), long.as_deref(), steps)
            }
            Self::Lint { scripts: true, .. } => lint::scripts_only(workspace, steps),
            Self::Lint { scripts: false, .. } => {
                setup::build_only(workspace, named.as_deref(), steps)?;
                lint::run(workspace, steps)
            }
            Self::GpuBundle { profile, .. } => {
                gpu_bundle::run(workspace, named.as_deref(), profile, steps)
            }
            Self::Dist { wanted, .. } => dist::run(workspace, named.as_deref(), wanted, steps),
            Self::Fuzz { wanted, .. } => fuzz::run(workspace, wanted, steps),
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut steps = Steps::default();
    let result =
        Workspace::locate().and_then(|workspace| arguments.command.run(&workspace, &mut steps));
    steps.print_table();
    let written = match &arguments.command.common().json {
        Some(path) => steps.write_json(path),
        None => Ok(()),
    };
    match result.and(written) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("error: {error:#}"));
            commands::exit_code_of(&error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_run::LongStep;

    fn long_steps(line: &str) -> Result<Option<Vec<LongStep>>, clap::Error> {
        let Command::Test { long, .. } = Arguments::try_parse_from(line.split(' '))?.command else {
            panic!("{line} is another command");
        };
        Ok(long)
    }

    #[test]
    fn slow_steps_are_chosen_by_name() {
        assert_eq!(long_steps("xtask test").unwrap(), None);
        assert_eq!(
            long_steps("xtask test --long --json a").unwrap(),
            Some(vec![])
        );
        assert_eq!(
            long_steps("xtask test --long accuracy fuzz").unwrap(),
            Some(vec![LongStep::Accuracy, LongStep::Fuzz])
        );
        let error = long_steps("xtask test --long nothing").unwrap_err();
        assert!(error.to_string().contains("process-tests"), "{error}");
    }
}
