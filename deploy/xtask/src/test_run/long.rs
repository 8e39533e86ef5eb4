//! The slow steps of `cargo xtask test --long`. Each installs and builds only what it needs.

use std::env;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use clap::builder::PossibleValue;
use convoy_setup::commands;

use super::areas::{ACCURACY_MODULE, Area};
use super::needs::Need;
use super::selection::{SLOW_PREFIX, Scope, Selection};
use super::suites::{EXAMPLE_NEEDS, Suite};
use super::{TestRun, argument_name, build, versions};
use crate::steps::{Steps, combine_errors};
use crate::workspace::Workspace;
use crate::{dist, fuzz, git, launchers, lint, publishing, python, setup, system_packages};

const ACCURACY_NEEDS: &[Need] = &[Need::Libtorch, Need::Dataset];

/// The steps of `--long`, in their order.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum LongStep {
    /// The slow tests of every crate.
    UnitTests,
    /// The slow unit tests of the Python worker.
    Python,
    /// More simulated schedules, for --minutes.
    Simulation,
    /// The slow tests on real processes, area by area.
    ProcessTests,
    /// Train the examples to completion.
    Accuracy,
    /// Scripts with the oldest and the newest supported Python and libraries; needs micromamba.
    Versions,
    /// Upgrade a cluster from the last release, and compare weights with it.
    Upgrade,
    /// Jobs on a real Slurm; needs root.
    Slurm,
    /// The image and the Helm chart on a real Kubernetes; needs root and micromamba.
    Kubernetes,
    /// The fuzzer, for --minutes.
    Fuzz,
    /// Known vulnerabilities of dependencies.
    Advisories,
    /// Lint the workflows, and build the manual as a website; needs micromamba.
    Publishing,
    /// The quick start of the README.
    Quickstart,
    /// Build the packages, install each and train with it; needs root and micromamba.
    Dist,
}

/// Runs all `long_steps`, with the process tests of `areas`. They take a long time, so a failure in
/// one does not stop the others.
pub(super) fn run(
    run: &TestRun<'_>,
    long_steps: &[LongStep],
    areas: &[Area],
    steps: &mut Steps,
) -> Result<()> {
    let run_step = |step: &LongStep| {
        let name = step.name();
        let result = steps.run_group(&format!("long {name}"), &step.description(), |steps| {
            let work = |steps: &mut Steps| step.run(run, areas, steps);
            match step.recorded_name(run.workspace)? {
                Some(name) => run.unless_passed_earlier(&name, steps, work),
                None => work(steps),
            }
        });
        result.with_context(|| format!("`cargo xtask test --long {name}` failed"))
    };
    combine_errors(long_steps.iter().map(run_step).collect())
}

impl LongStep {
    /// The steps that `--long STEP... --area AREA...` asks for: all of them if it names nothing.
    pub(super) fn chosen(named_steps: &[Self], named_areas: &[Area]) -> Vec<Self> {
        let mut steps = named_steps.to_vec();
        if !named_areas.is_empty() && !steps.contains(&Self::ProcessTests) {
            steps.push(Self::ProcessTests);
        }
        if steps.is_empty() {
            return Self::value_variants().to_vec();
        }
        steps
    }

    pub(super) fn name(self) -> String {
        argument_name(&self)
    }

    fn description(self) -> String {
        let value = self.to_possible_value();
        let help = value.as_ref().and_then(PossibleValue::get_help);
        help.map(ToString::to_string).unwrap_or_default()
    }

    /// The name under which a pass of the whole step is recorded, if it is.
    fn recorded_name(self, workspace: &Workspace) -> Result<Option<String>> {
        Ok(match self {
            // These record each of their tests.
            Self::UnitTests
            | Self::Versions
            | Self::Simulation
            | Self::ProcessTests
            | Self::Accuracy
            | Self::Upgrade => None,
            // Its result depends on a database that changes daily.
            Self::Advisories => None,
            // It also installs the last commit, which may differ from the source tree.
            Self::Dist => {
                let mut git = git::command(&workspace.root);
                let commit = commands::capture(git.args(["rev-parse", "HEAD"]), "git")?;
                Some(format!("dist of {}", commit.trim()))
            }
            Self::Python
            | Self::Slurm
            | Self::Kubernetes
            | Self::Fuzz
            | Self::Publishing
            | Self::Quickstart => Some(self.name()),
        })
    }

    fn run(self, run: &TestRun<'_>, areas: &[Area], steps: &mut Steps) -> Result<()> {
        let workspace = run.workspace;
        let slow_tests = |suite| Selection::filtered(suite, SLOW_PREFIX);
        match self {
            Self::UnitTests => run.test(&[slow_tests(Suite::UnitTests)], steps),
            Self::Python => run.test(&[slow_tests(Suite::Python)], steps),
            Self::Versions => versions::test(run, steps),
            Self::Simulation => run.test(&[slow_tests(Suite::Simulation)], steps),
            Self::ProcessTests => {
                let selections = areas.iter().copied().map(Selection::slow_area);
                run.test(&Vec::from_iter(selections), steps)
            }
            Self::Accuracy => {
                let filter = format!("{ACCURACY_MODULE}::{SLOW_PREFIX}");
                let mut accuracy = Selection::filtered(Suite::Processes, &filter);
                accuracy.own_needs = Some(ACCURACY_NEEDS);
                run.test(&[accuracy], steps)
            }
            Self::Upgrade => run.test(&[slow_tests(Suite::Compat)], steps),
            Self::Slurm => {
                launchers::require_root("slurm")?;
                let torchvision = [Need::Python(&python::TORCHVISION)];
                prepare_launcher(run, &[&torchvision[..], &EXAMPLE_NEEDS].concat(), steps)?;
                launchers::test_slurm(workspace, steps)
            }
            Self::Kubernetes => {
                launchers::require_root("kubernetes")?;
                prepare_launcher(run, &[], steps)?;
                launchers::test_kubernetes(workspace, steps)
            }
            Self::Fuzz => {
                setup::install_compilers(steps)?;
                let budget = Duration::from_mins(run.options.minutes.into());
                fuzz::run_all_within(workspace, budget, steps)
            }
            Self::Advisories => {
                setup::install_pip(steps)?;
                lint::check_advisories(workspace, steps)
            }
            Self::Publishing => {
                publishing::check_workflows(workspace, steps)?;
                publishing::build_site(workspace, steps)
            }
            Self::Quickstart => test_quickstart(run),
            Self::Dist => test_dist(run, steps),
        }
    }
}

/// Installs what the tests need first, so that nothing is found missing after the long build.
fn test_dist(run: &TestRun<'_>, steps: &mut Steps) -> Result<()> {
    launchers::require_root("dist")?;
    let needs = [Need::Namespaces, Need::Python(&python::TORCHVISION)];
    Need::install_for_tests(run.workspace, &needs, steps)?;
    steps.run("venv", "to install the wheel", system_packages::ensure_venv)?;
    let arguments = dist::DistArguments::all_packages();
    dist::run(run.workspace, run.custom_libtorch, &arguments, steps)?;
    launchers::test_packages(run.workspace, &arguments.out_folder(run.workspace), steps)
}

/// Runs the quickstart in a separate process, since it takes over the handling of Ctrl-C.
fn test_quickstart(run: &TestRun<'_>) -> Result<()> {
    let mut xtask = Command::new(env::current_exe().context("cannot find xtask's own executable")?);
    xtask.arg("quickstart");
    if let Some(libtorch) = run.custom_libtorch {
        xtask.arg("--libtorch").arg(libtorch);
    }
    commands::run(&mut xtask, "the quick start")
}

/// Installs `needs`, and builds the programs and the fake GPU library that tests use.
fn prepare_launcher(run: &TestRun<'_>, needs: &[Need], steps: &mut Steps) -> Result<()> {
    let needs = [&[Need::Libtorch, Need::Namespaces], needs].concat();
    Need::install_for_build(run.workspace, run.custom_libtorch, &needs, steps)?;
    Need::install_for_tests(run.workspace, &needs, steps)?;
    // Building the GPU suite also builds the programs. Its tests are not run here.
    build::build(run.workspace, &[Scope::Suite(Suite::Gpu)], steps).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_area_selects_the_process_tests_once_and_no_other_step() {
        use LongStep::{Fuzz, ProcessTests};
        assert_eq!(LongStep::chosen(&[], &[]), LongStep::value_variants());
        assert_eq!(LongStep::chosen(&[Fuzz], &[]), [Fuzz]);
        assert_eq!(LongStep::chosen(&[], &[Area::Data]), [ProcessTests]);
        for named in [&[Fuzz][..], &[Fuzz, ProcessTests]] {
            assert_eq!(LongStep::chosen(named, &[Area::Data]), [Fuzz, ProcessTests]);
        }
    }

    #[test]
    fn nightly_workflow_runs_every_step() {
        let path = Workspace::locate()
            .unwrap()
            .root
            .join(".github/workflows/nightly.yml");
        let workflow = std::fs::read_to_string(path).unwrap();
        for step in LongStep::value_variants() {
            assert!(
                workflow.contains(&format!("- {}\n", step.name())),
                "{step:?}"
            );
        }
    }
}
