//! `cargo xtask test`: set-up, then every check and test, quick ones first so that a failure shows early.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use convoy_setup::commands;

use crate::steps::{Ending, Steps};
use crate::workspace::Workspace;
use crate::{
    browser, fuzz, launchers, lint, node, python, scripts, setup, system_packages, timed_tests,
};

/// The package of tests that start real processes.
const PROCESS_TESTS: &str = "cluster-tests";

/// What that package asks of the others: without it they would be built once more where it is left out.
const ITS_FEATURES: &str = "convoy-consensus/simulation,convoy-coordinator/otlp";

/// Has a test program say how long each test took.
const TIMED: [&str; 3] = ["-Z", "unstable-options", "--report-time"];

/// Lets test programs, and nothing that is compiled, do what a stable toolchain keeps for later.
const RUNNER: &str = "target.'cfg(all())'.runner = ['env', 'RUSTC_BOOTSTRAP=1']";

struct Suite {
    name: &'static str,
    what: &'static str,
    /// The Cargo profile that it is built with.
    profile: &'static str,
    /// After `cargo test --locked --workspace`. Never of a part of the workspace: that would resolve other
    /// features of what it depends on, and build that once more.
    programs: &'static [&'static str],
    /// What these test programs are told.
    options: &'static [&'static str],
}

const TIDY: Suite = Suite {
    name: "tidy",
    what: "the rules of the tree itself",
    profile: "ci",
    programs: &["--test", "tidy"],
    options: &[],
};

/// Of every crate but that of [`PROCESS_TESTS`].
const UNIT_TESTS: &[&str] = &[
    "--exclude",
    PROCESS_TESTS,
    "--features",
    ITS_FEATURES,
    "--lib",
    "--bins",
    "--tests",
];

const USUAL: [Suite; 3] = [
    Suite {
        name: "unit tests",
        what: "every crate for itself",
        profile: "ci",
        programs: UNIT_TESTS,
        options: &[],
    },
    Suite {
        name: "simulation",
        what: "the replicated coordinator under simulated faults, by seeds",
        profile: "ci",
        programs: &["--test", "simulation"],
        // One test at a time: each uses all cores. What it did is shown.
        options: &["--test-threads=1", "--nocapture"],
    },
    Suite {
        name: "process tests",
        what: "clusters of real processes, also on a stand-in for GPUs, two at a time",
        profile: "ci",
        programs: &["--test", "processes", "--test", "gpu"],
        // Each alone keeps one core busy: it waits for processes to start, and for silence to be noticed.
        options: &["--test-threads=2"],
    },
];

const LONG_UNIT_TESTS: Suite = Suite {
    name: "long unit tests",
    what: "the slow ones of every crate",
    profile: "ci",
    programs: UNIT_TESTS,
    options: &["--ignored", "long_"],
};

const LONG_SIMULATION: Suite = Suite {
    name: "long simulation",
    what: "a million schedules",
    profile: "simulation",
    programs: &["--test", "simulation"],
    options: &["--test-threads=1", "--nocapture", "--ignored", "long_"],
};

/// The slow process tests that are a step of their own.
const ACCURACY_TESTS: &str = "examples::long_";

const LONG_PROCESS_TESTS: Suite = Suite {
    name: "long process tests",
    what: "the slow ones on real processes",
    profile: "ci",
    programs: &["--test", "processes", "--test", "gpu"],
    options: &[
        "--test-threads=1",
        "--skip",
        ACCURACY_TESTS,
        "--ignored",
        "long_",
    ],
};

const ACCURACY: Suite = Suite {
    name: "accuracy",
    what: "the examples reach what they promise, in \"bitwise\" as in \"fast\"",
    profile: "ci",
    programs: &["--test", "processes"],
    options: &[
        "--test-threads=1",
        "--nocapture",
        "--ignored",
        ACCURACY_TESTS,
    ],
};

/// The steps of `--long`, in their order.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum LongStep {
    /// The slow tests of every crate.
    UnitTests,
    /// A million schedules.
    Simulation,
    /// The slow tests on real processes.
    ProcessTests,
    /// Train the examples to their end.
    Accuracy,
    /// Jobs on a real Slurm; needs root.
    Slurm,
    /// The image and the Helm chart on a real Kubernetes; needs root and cgroup v1.
    Kubernetes,
    /// The fuzzer, for a minute on each target.
    Fuzz,
    /// Known vulnerabilities of dependencies.
    Advisories,
}

impl LongStep {
    fn suite(self) -> Option<&'static Suite> {
        match self {
            Self::UnitTests => Some(&LONG_UNIT_TESTS),
            Self::Simulation => Some(&LONG_SIMULATION),
            Self::ProcessTests => Some(&LONG_PROCESS_TESTS),
            Self::Accuracy => Some(&ACCURACY),
            Self::Slurm | Self::Kubernetes | Self::Fuzz | Self::Advisories => None,
        }
    }
}

/// Sets up, then runs every check and test; the first failure before the slow steps ends it.
///
/// An empty `long` adds all slow steps. One that names steps runs only those.
pub(crate) fn run(
    workspace: &Workspace,
    named: Option<&Path>,
    long: Option<&[LongStep]>,
    steps: &mut Steps,
) -> Result<()> {
    setup::everything(workspace, named, steps)?;
    steps.run(
        "packages of tests",
        "ip and unshare, for tests on hosts of their own; pip; Chromium",
        system_packages::establish_for_tests,
    )?;
    python::TENSORBOARD.ensure(workspace, steps)?;
    python::SCHEMATHESIS.ensure(workspace, steps)?;
    let node = node::ensure(workspace, steps)?;
    browser::ensure(workspace, &node, steps)?;
    let chosen = long.filter(|chosen| !chosen.is_empty());
    if chosen.is_none() {
        lint::format(workspace, steps)?;
        scripts::lint(workspace, &node, steps)?;
    }
    let beside = Beside {
        node,
        torchvision: python::TORCHVISION.ensure(workspace, steps)?,
        long: long.is_some(),
    };
    if let Some(chosen) = chosen {
        let mut suites = chosen.iter().filter_map(|step| step.suite());
        let launches = chosen.contains(&LongStep::Slurm) || chosen.contains(&LongStep::Kubernetes);
        if launches || suites.any(|suite| suite.profile == "ci") {
            build(workspace, steps)?;
        }
        return run_long(workspace, chosen, &beside, steps);
    }
    run_usual(workspace, &beside, steps)?;
    if beside.long {
        run_long(workspace, LongStep::value_variants(), &beside, steps)?;
    }
    Ok(())
}

fn run_usual(workspace: &Workspace, beside: &Beside, steps: &mut Steps) -> Result<()> {
    run_suite(workspace, &TIDY, beside, steps)?;
    lint::clippy(workspace, steps)?;
    lint::dependencies(workspace, steps)?;
    build(workspace, steps)?;
    for suite in &USUAL {
        run_suite(workspace, suite, beside, steps)?;
    }
    let mut dashboard = browser::test(workspace, &beside.node);
    steps.run_tests(
        "dashboard",
        "in Chromium, against made-up coordinators",
        |tests| {
            timed_tests::run(&mut dashboard, "dashboard", tests)?;
            Ok(Ending::Done)
        },
    )
}

/// The slow steps take hours, so one that fails does not keep the others from running.
fn run_long(
    workspace: &Workspace,
    chosen: &[LongStep],
    beside: &Beside,
    steps: &mut Steps,
) -> Result<()> {
    let run = |step: &LongStep| match step.suite() {
        Some(suite) => run_suite(workspace, suite, beside, steps),
        None if *step == LongStep::Slurm => launchers::slurm(workspace, &beside.torchvision, steps),
        None if *step == LongStep::Kubernetes => launchers::kubernetes(workspace, steps),
        None if *step == LongStep::Fuzz => fuzz::run(workspace, &fuzz::Wanted::everything(), steps),
        None => lint::advisories(workspace, steps),
    };
    all_passed(chosen.iter().map(run).collect())
}

fn all_passed(results: Vec<Result<()>>) -> Result<()> {
    let errors = results.into_iter().filter_map(Result::err);
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// Everything in one go: programs for the process tests to start, and all tests.
fn build(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut build = workspace.cargo(&[
        "build",
        "--locked",
        "--profile",
        "ci",
        "--workspace",
        "--lib",
        "--bins",
        "--tests",
    ]);
    steps.run(
        "build",
        "all programs and tests in the profile `ci`",
        || commands::run(&mut build, "the build").map(|()| Ending::Done),
    )
}

/// What tests run or compare with beside our own programs.
struct Beside {
    node: PathBuf,
    /// The folder of PyTorch, torchvision and timm.
    torchvision: PathBuf,
    long: bool,
}

/// Runs a suite; unit tests get PyTorch in the long run only, as comparing with it takes minutes.
fn run_suite(
    workspace: &Workspace,
    suite: &Suite,
    beside: &Beside,
    steps: &mut Steps,
) -> Result<()> {
    let mut test = command(workspace, suite);
    test.env("CONVOY_NODE", &beside.node);
    if beside.long || suite.programs != UNIT_TESTS {
        python::offer_torchvision(&mut test, &beside.torchvision);
    }
    steps.run_tests(suite.name, suite.what, |tests| {
        timed_tests::run(&mut test, suite.name, tests).map(|()| Ending::Done)
    })
}

fn command(workspace: &Workspace, suite: &Suite) -> Command {
    let mut command = workspace.cargo(&["test", "--locked", "--workspace"]);
    command
        .args(["--profile", suite.profile])
        .args(suite.programs)
        .args(["--config", RUNNER])
        .arg("--")
        .args(TIMED)
        .args(suite.options)
        // The names of programs are read from what cargo says.
        .env("CARGO_TERM_COLOR", "never")
        // Tests run side by side already: more threads within one only wait for each other, and actively.
        .env("OMP_NUM_THREADS", "1")
        .env("OMP_WAIT_POLICY", "passive")
        .env("CONVOY_BIN_DIR", workspace.target.join("ci"));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(suite: &Suite) -> String {
        commands::command_line(&command(&Workspace::at("/tree".into()), suite))
    }

    fn long_suites() -> impl Iterator<Item = &'static Suite> {
        let steps = LongStep::value_variants().iter();
        steps.filter_map(|step| step.suite())
    }

    #[test]
    fn tests_of_the_cluster_don_t_overload_the_machine_and_know_the_programs() {
        for suite in USUAL[1..].iter().chain(long_suites().skip(1)) {
            let line = line(suite);
            assert!(line.contains("--test-threads="), "{line}");
            assert!(line.contains("CONVOY_BIN_DIR=/tree/target/ci "), "{line}");
        }
    }

    #[test]
    fn long_run_fails_with_the_error_of_every_failed_step() {
        let failed = |step: &str| Err(anyhow::anyhow!("{step} failed"));
        let error = all_passed(vec![failed("a"), Ok(()), failed("b"), Ok(())]).unwrap_err();
        assert_eq!(error.to_string(), "a failed\nb failed");
        assert!(all_passed(vec![Ok(()), Ok(())]).is_ok());
    }

    #[test]
    fn long_suites_run_exactly_the_ignored_tests() {
        for suite in long_suites() {
            let line = line(suite);
            assert!(
                line.contains("--ignored ") && line.ends_with("long_"),
                "{line}"
            );
        }
        for suite in USUAL.iter().chain([&TIDY]) {
            assert!(!line(suite).contains("--ignored"), "{}", line(suite));
        }
    }
}
