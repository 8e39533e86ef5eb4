//! Set-up, quickstart, lint and tests: `cargo xtask COMMAND`.
//!
//! This crate does not link libtorch. Downloads are installed atomically under `.libtorch`, `.data`
//! or `.tools`.

mod apt;
mod browser;
mod conda;
mod dist;
mod fuzz;
mod git;
mod gpu_bundle;
mod launchers;
mod libtorch;
mod lint;
mod node;
mod publishing;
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

/// Set up, demonstrate and test Convoy.
#[derive(Parser)]
#[command(bin_name = "cargo xtask", disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Fetch what is missing: system packages, libtorch, Fashion-MNIST.
    Setup(CommonOptions),
    /// Set up, build, and train the example job on two workers.
    Quickstart(CommonOptions),
    /// Build all programs into target/release, fully optimised, for clusters and benchmarks.
    Build(CommonOptions),
    /// Set up and run every check and test, the named ones, or those that a change affects.
    Test {
        #[command(flatten)]
        wanted: test_run::TestOptions,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Check formatting and dependency rules, and run clippy, ruff, mypy, ESLint and tsc.
    Lint {
        /// Check only Python and JavaScript, which takes seconds.
        #[arg(long)]
        scripts: bool,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Build the packages: a wheel for pip, a .deb for the hosts of a cluster, and an OCI image.
    Dist {
        #[command(flatten)]
        wanted: dist::DistArguments,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Pack the tests and benchmarks for a GPU machine that has no source tree or network access.
    GpuBundle {
        /// Cargo profile of the programs. `ci` runs slower, but is already built if the tests have
        /// run.
        #[arg(long, default_value = "release")]
        profile: String,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Fuzz the parsers of untrusted input.
    Fuzz {
        #[command(flatten)]
        wanted: fuzz::FuzzOptions,
        #[command(flatten)]
        common: CommonOptions,
    },
}

/// Options shared by all commands.
#[derive(clap::Args)]
struct CommonOptions {
    /// Use this torch 2.11.0 (a `site-packages/torch` or an unpacked libtorch) instead of fetching
    /// one. Can also be set with the environment variable LIBTORCH.
    #[arg(long, value_name = "PATH")]
    libtorch: Option<PathBuf>,
    /// Write the duration of every step and test to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl Command {
    fn common(&self) -> &CommonOptions {
        match self {
            Self::Setup(common) | Self::Quickstart(common) | Self::Build(common) => common,
            Self::Test { common, .. }
            | Self::Lint { common, .. }
            | Self::Dist { common, .. }
            | Self::Fuzz { common, .. }
            | Self::GpuBundle { common, .. } => common,
        }
    }

    fn run(&self, workspace: &Workspace, steps: &mut Steps) -> anyhow::Result<()> {
        let custom_libtorch = libtorch::custom_path(self.common().libtorch.as_deref(), workspace);
        match self {
            Self::Setup(_) => setup::install_all(workspace, custom_libtorch.as_deref(), steps),
            Self::Quickstart(_) => quickstart::run(workspace, custom_libtorch.as_deref(), steps),
            Self::Build(_) => quickstart::build_all(workspace, custom_libtorch.as_deref(), steps),
            Self::Test { wanted, .. } => {
                test_run::run(workspace, custom_libtorch.as_deref(), wanted, steps)
            }
            Self::Lint { scripts: true, .. } => lint::check_scripts(workspace, steps),
            Self::Lint { scripts: false, .. } => {
                setup::install_build_dependencies(workspace, custom_libtorch.as_deref(), steps)?;
                lint::run(workspace, steps)
            }
            Self::GpuBundle { profile, .. } => {
                gpu_bundle::run(workspace, custom_libtorch.as_deref(), profile, steps)
            }
            Self::Dist { wanted, .. } => {
                dist::run(workspace, custom_libtorch.as_deref(), wanted, steps)
            }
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
    let write_result = match &arguments.command.common().json {
        Some(path) => steps.write_json(path),
        None => Ok(()),
    };
    match result.and(write_result) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("error: {error:#}"));
            commands::exit_code_of(&error)
        }
    }
}
