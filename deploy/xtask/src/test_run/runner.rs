//! Runs the selected tests. A *selection* is a set of tests that runs as one step. Selections are
//! divided among a few queues, which run at the same time.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use convoy_setup::commands;

use super::build::TestProgram;
use super::progress::Progress;
use super::selection::{SLOW_PREFIX, Scope, Selection};
use super::suites::{Queue, Suite};
use super::{TestRun, pytest};
use crate::steps::{Sequence, StepOutcome, Steps, combine_errors};
use crate::timed_tests::{self, Outcome, TimedTest};
use crate::workspace::cores;
use crate::{browser, git};

/// Makes a test program report each test's duration. Needs `RUSTC_BOOTSTRAP`.
const REPORT_TIME_FLAGS: [&str; 2] = ["-Zunstable-options", "--report-time"];

/// Limits memory use on machines with many cores: a test that starts PyTorch several times takes
/// some gigabytes.
const MAX_TEST_THREADS: usize = 16;

/// Runs all `selections`, even if some fail.
pub(super) fn run(
    run: &TestRun<'_>,
    selections: &[Selection],
    programs: &[TestProgram],
    steps: &mut Steps,
) -> Result<()> {
    let sequence = |queue: Queue| -> Sequence<'_> {
        Box::new(move |steps| {
            let queued = selections.iter().filter(|each| queue_of(each) == queue);
            let results = queued.map(|selection| run_selection(run, selection, programs, steps));
            combine_errors(results.collect())
        })
    };
    steps.run_concurrently(Queue::ALL.map(sequence).into())
}

/// The queue that the selection's suites share, or the main queue if they differ.
fn queue_of(selection: &Selection) -> Queue {
    let mut queues = selection.scopes.iter().map(|scope| scope.suite().queue());
    let first = queues.next().unwrap_or(Queue::Main);
    if queues.all(|queue| queue == first) {
        return first;
    }
    Queue::Main
}

fn run_selection(
    run: &TestRun<'_>,
    selection: &Selection,
    programs: &[TestProgram],
    steps: &mut Steps,
) -> Result<()> {
    let description = match (selection.scopes.as_slice(), &selection.filter) {
        _ if selection.areas.is_some() => "the tests of the selected areas",
        ([Scope::Suite(suite)], None) => suite.description(),
        ([Scope::Crate(_)], None) => "the tests of this crate",
        _ => "the tests that match this name",
    };
    steps.run_tests(&selection.name, description, |tests| {
        let mut results = Vec::new();
        for program in programs {
            if selection.scopes.iter().any(|scope| program.is_in(scope)) {
                results.push(run_program(run, selection, program, tests));
            }
        }
        if selection.scopes.contains(&Scope::Suite(Suite::Dashboard)) {
            let mut command = browser::test(run.workspace, selection.filter.as_deref(), cores())?;
            results.push(timed_tests::run(
                &mut command,
                "dashboard",
                |test| tests.push(test),
                &mut io::stdout(),
            ));
        }
        if selection.scopes.contains(&Scope::Suite(Suite::Python)) {
            let python = pytest::default_python(run.workspace, selection.is_slow())?;
            let filter = selection.filter.as_deref();
            results.push(pytest::run(
                run.workspace,
                python,
                filter,
                selection.is_slow(),
                tests,
            ));
        }
        combine_errors(results).map_err(|error| describe_failure(&error, selection, tests))?;
        check_completeness(selection, tests, run.options.allow_skips)?;
        if tests.is_empty() {
            return Ok(StepOutcome::NotRun(
                "no tests, or only slow ones".to_owned(),
            ));
        }
        Ok(StepOutcome::Done)
    })
}

/// Runs the selected tests of one program, and appends their results to `tests`.
fn run_program(
    run: &TestRun<'_>,
    selection: &Selection,
    program: &TestProgram,
    tests: &mut Vec<TimedTest>,
) -> Result<()> {
    let mut command = test_command(run, selection, program);
    // The other tests are so many and so short that they are recorded only as a whole.
    let progress = run.progress.as_ref().filter(|_| selection.is_slow());
    if selection.areas.is_none() && progress.is_none() {
        command.args(&selection.filter);
        return timed_tests::run(
            &mut command,
            &program.name,
            |test| tests.push(test),
            &mut io::stdout(),
        );
    }
    let names = list_tests(run, selection, program)?;
    run_named_tests(
        &mut command,
        &program.name,
        names,
        progress,
        tests,
        &mut io::stdout(),
    )
}

/// The full names of the selected tests of `program`.
fn list_tests(
    run: &TestRun<'_>,
    selection: &Selection,
    program: &TestProgram,
) -> Result<Vec<String>> {
    let mut command = test_command(run, selection, program);
    command.args(["--list", "--format=terse"]);
    command.args(&selection.filter);
    let list = commands::capture(&mut command, "listing the tests")?;
    let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
    let names = names.filter(|name| selection.is_in_areas(program.scope.suite(), name));
    Ok(names.map(str::to_owned).collect())
}

/// Runs those of `names` that have not passed earlier, and records each pass at once.
fn run_named_tests(
    command: &mut Command,
    program: &str,
    names: Vec<String>,
    progress: Option<&Progress<'_>>,
    tests: &mut Vec<TimedTest>,
    sink: &mut dyn Write,
) -> Result<()> {
    let recorded_name = |name: &str| format!("{program} {name}");
    let passed_earlier = progress.map(Progress::passed_earlier).unwrap_or_default();
    let (done, pending): (Vec<_>, Vec<_>) = names
        .into_iter()
        .partition(|name| passed_earlier.contains(&recorded_name(name)));
    tests.extend(done.into_iter().map(|name| TimedTest {
        program: program.to_owned(),
        name,
        duration: Duration::ZERO,
        outcome: Outcome::PassedEarlier,
    }));
    // Without any name, the program would run all its tests.
    if pending.is_empty() {
        return Ok(());
    }
    command.arg("--exact").args(pending);
    let on_result = |test: TimedTest| {
        if let Some(progress) = progress
            && test.outcome == Outcome::Passed
        {
            progress.record_pass(&recorded_name(&test.name));
        }
        tests.push(test);
    };
    timed_tests::run(command, program, on_result, sink)
}

/// How many tests of one program run at once.
fn test_threads(selection: &Selection, suite: Suite) -> usize {
    // Tests of clusters spend much of their time waiting for timeouts; the slow ones mostly
    // compute.
    let is_waiting = suite.starts_programs() && !selection.is_slow();
    let extra_threads = if is_waiting { cores().div_ceil(2) } else { 0 };
    (cores() + extra_threads).min(MAX_TEST_THREADS)
}

/// The command that runs `program`, without the arguments that choose its tests.
fn test_command(run: &TestRun<'_>, selection: &Selection, program: &TestProgram) -> Command {
    let suite = program.scope.suite();
    let mut command = Command::new(&program.executable);
    // Background tests run at the lowest priority. The slow simulation is exempt, because it has a
    // time budget and so needs its share of the cores.
    if suite.queue() == Queue::Background && !selection.is_slow() {
        command = Command::new("nice");
        command.arg("--adjustment=19").arg(&program.executable);
    }
    command.args(REPORT_TIME_FLAGS);
    if selection.is_slow() {
        command.arg("--include-ignored");
    }
    if suite == Suite::Simulation {
        // Each of its tests uses all cores, and prints what it has covered.
        command.args(["--test-threads=1", "--nocapture"]);
        let seconds = run.options.minutes * 60;
        command.env("CONVOY_SIMULATION_SECONDS", seconds.to_string());
    } else {
        command.arg(format!("--test-threads={}", test_threads(selection, suite)));
        if selection.filter.is_some() {
            command.arg("--show-output");
        }
    }
    command
        .current_dir(&program.folder)
        .stdin(Stdio::null())
        .env("RUSTC_BOOTSTRAP", "1")
        // Tests already run in parallel, so more OpenMP threads would only wait for each other.
        .env("OMP_NUM_THREADS", "1")
        .env("OMP_WAIT_POLICY", "passive")
        // No program that a test starts may ask a cloud's metadata service for credentials.
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("NO_GCE_CHECK", "true")
        .env("CONVOY_BIN_DIR", run.workspace.test_programs());
    git::remove_repository_variables(&mut command);
    for need in selection.needs() {
        need.configure(run.workspace, &mut command);
    }
    command
}

/// Adds the command that repeats the failed tests, or all of `selection` if a program crashed.
fn describe_failure(
    error: &anyhow::Error,
    selection: &Selection,
    tests: &[TimedTest],
) -> anyhow::Error {
    let failed = tests.iter().filter(|test| test.outcome == Outcome::Failed);
    let mut names = Vec::from_iter(failed.map(selecting_name));
    names.dedup();
    if names.is_empty() {
        names.push(selection.name.clone());
    }
    let names = names.join(" ");
    anyhow!("{error:#}; to rerun only what failed:\n  cargo xtask test {names}")
}

/// The name by which `cargo xtask test` selects `test`.
fn selecting_name(test: &TimedTest) -> String {
    let scope = test.program.split('/').next().unwrap_or_default();
    // The dashboard's tests are selected by file, not by name, so the whole suite is rerun.
    if scope == Suite::Dashboard.name() {
        return scope.to_owned();
    }
    format!("{scope}::{}", test.name)
}

/// Fails if a filter matched no test, or if a test was skipped that could have run.
fn check_completeness(selection: &Selection, tests: &[TimedTest], allow_skips: bool) -> Result<()> {
    ensure!(
        !tests.is_empty() || selection.may_be_empty,
        "{} has no tests; to select slow tests, give a name that begins with {SLOW_PREFIX}, or add \
         --long to --area",
        selection.name
    );
    let unexpected = tests.iter().filter_map(|test| match &test.outcome {
        Outcome::Skipped(skip) if !skip.is_expected => {
            Some(format!("\n  {}: {}", selecting_name(test), skip.reason))
        }
        Outcome::Skipped(_) | Outcome::Passed | Outcome::PassedEarlier | Outcome::Failed => None,
    });
    let unexpected = String::from_iter(unexpected);
    if !unexpected.is_empty() && !allow_skips {
        bail!(
            "these tests were skipped, although this machine should be able to run them; provide \
             what they need, or add --allow-skips:{unexpected}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use convoy_skip::Skip;

    use super::*;
    use crate::workspace::Workspace;

    fn test(program: &str, name: &str, outcome: Outcome) -> TimedTest {
        TimedTest {
            program: program.to_owned(),
            name: name.to_owned(),
            duration: Duration::ZERO,
            outcome,
        }
    }

    fn skipped(is_expected: bool) -> [TimedTest; 1] {
        let skip = Skip {
            reason: "needs a tool".to_owned(),
            is_expected,
        };
        [test("gpu", "a::b", Outcome::Skipped(skip))]
    }

    #[test]
    fn unexpected_skip_fails_the_run_unless_it_is_allowed() {
        let gpu = Selection::suite(Suite::Gpu);
        let error = check_completeness(&gpu, &skipped(false), false).unwrap_err();
        assert!(error.to_string().ends_with("gpu::a::b: needs a tool"));
        check_completeness(&gpu, &skipped(false), true).unwrap();
        check_completeness(&gpu, &skipped(true), false).unwrap();
    }

    #[test]
    fn interrupted_run_continues_with_the_tests_that_did_not_pass() {
        /// Reports a result for each name after `--exact`, and is killed when it reaches `$0`.
        const PROGRAM: &str = r#"shift; for name; do
            [ $name = $0 ] && kill -KILL $$
            if [ $name = bad ]; then result=FAILED; else result=ok; fi
            echo "test $name ... $result <0.1s>"
        done"#;
        let tree = tempfile::tempdir().unwrap();
        git::run_in_test(tree.path(), "init");
        std::fs::write(tree.path().join(".gitignore"), "/target").unwrap();
        let workspace = Workspace::at(tree.path().to_owned());
        let run_until = |last_name| {
            let mut command = Command::new("sh");
            command.args(["-c", PROGRAM, last_name]);
            let names = ["a", "bad", "c"].map(str::to_owned).into();
            let progress = Progress::open(&workspace, "").unwrap();
            let mut tests = Vec::new();
            let result = run_named_tests(
                &mut command,
                "p",
                names,
                Some(&progress),
                &mut tests,
                &mut io::sink(),
            );
            assert_eq!(result.is_err(), last_name == "c");
            let describe = |test: &TimedTest| format!("{} {}", test.name, test.outcome.name());
            Vec::from_iter(tests.iter().map(describe))
        };
        assert_eq!(run_until("c"), ["a passed", "bad failed"]);
        let continued = run_until("end");
        assert_eq!(continued, ["a passed earlier", "bad failed", "c passed"]);
    }

    #[test]
    fn name_that_matches_no_test_fails_the_run() {
        let selection = Selection::filtered(Suite::Gpu, "nothing");
        let error = check_completeness(&selection, &[], true).unwrap_err();
        assert!(error.to_string().starts_with("gpu::nothing has no tests"));
    }

    #[test]
    fn failure_names_the_command_that_repeats_the_failed_tests() {
        let selection = Selection::suite(Suite::UnitTests);
        let tests = [
            test("convoy/commands", "a::b", Outcome::Failed),
            test("convoy-data", "c", Outcome::Passed),
        ];
        let repeat = |tests| describe_failure(&anyhow!("failed"), &selection, tests).to_string();
        assert!(repeat(&tests).ends_with("\n  cargo xtask test convoy::a::b"));
        assert!(repeat(&[]).ends_with("\n  cargo xtask test unit-tests"));
    }
}
