//! Runs the steps of an xtask command: announces and times each one, and prints a summary at the
//! end.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use convoy_output::eprint_line;
use serde_json::json;

use crate::timed_tests::{Outcome, TimedTest};

/// How many of the slowest tests are shown.
const SLOWEST_TEST_COUNT: usize = 20;

const NOT_RUN: &str = "NOT RUN";

/// The note on tests and steps that a continued run does not repeat.
pub(crate) const PASSED_EARLIER: &str =
    "passed in an earlier run on the same source tree; to repeat, add --rerun";

/// The outcome of a step that did not fail.
pub(crate) enum StepOutcome {
    Done,
    /// There was nothing to do, for the given reason.
    UpToDate(String),
    /// The step cannot run here, for the given reason. This does not fail the command.
    NotRun(String),
}

struct Step {
    name: String,
    outcome: &'static str,
    note: String,
    duration: Duration,
    tests: Vec<TimedTest>,
}

/// The steps so far, in order.
pub(crate) struct Steps {
    finished: Vec<Step>,
    started: Instant,
}

/// A sequence of steps that runs concurrently with others, on its own thread.
pub(crate) type Sequence<'a> = Box<dyn FnOnce(&mut Steps) -> Result<()> + Send + 'a>;

impl Default for Steps {
    fn default() -> Self {
        Self {
            finished: Vec::new(),
            started: Instant::now(),
        }
    }
}

/// Fails with the messages of all errors among `results`.
pub(crate) fn combine_errors(results: Vec<Result<()>>) -> Result<()> {
    let errors = results.into_iter().filter_map(Result::err);
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

impl Steps {
    /// Announces and runs a step. `description` is one line shown to the user.
    pub(crate) fn run(
        &mut self,
        name: &str,
        description: &str,
        work: impl FnOnce() -> Result<StepOutcome>,
    ) -> Result<()> {
        self.run_tests(name, description, |_| work())
    }

    /// Like [`Self::run`], for a step that runs tests. `work` appends their results to its
    /// argument, even if one fails.
    pub(crate) fn run_tests(
        &mut self,
        name: &str,
        description: &str,
        work: impl FnOnce(&mut Vec<TimedTest>) -> Result<StepOutcome>,
    ) -> Result<()> {
        eprint_line(format_args!("==> {name}: {description}"));
        let start = Instant::now();
        let mut tests = Vec::new();
        let result = work(&mut tests);
        let duration = start.elapsed();
        let (outcome, note) = match &result {
            Ok(StepOutcome::Done) => ("done", String::new()),
            Ok(StepOutcome::UpToDate(reason)) => ("up to date", reason.clone()),
            Ok(StepOutcome::NotRun(reason)) => (NOT_RUN, reason.clone()),
            Err(_) => ("FAILED", String::new()),
        };
        if !note.is_empty() {
            eprint_line(format_args!("    {outcome}: {note}"));
        }
        if result.is_err() {
            eprint_line(format_args!("    {outcome}: {name}"));
        }
        self.finished.push(Step {
            name: name.to_owned(),
            outcome,
            note,
            duration,
            tests,
        });
        result.map(drop)
    }

    /// Runs all `sequences` at the same time, each to its end or its first failure.
    pub(crate) fn run_concurrently(&mut self, sequences: Vec<Sequence<'_>>) -> Result<()> {
        let run = |sequence: Sequence<'_>| {
            let mut steps = Self::default();
            let result = sequence(&mut steps);
            (steps, result)
        };
        let mut results = Vec::new();
        thread::scope(|scope| {
            let sequences = sequences.into_iter();
            let threads = Vec::from_iter(sequences.map(|each| scope.spawn(move || run(each))));
            for thread in threads {
                match thread.join() {
                    Ok((steps, result)) => {
                        self.finished.extend(steps.finished);
                        results.push(result);
                    }
                    Err(_) => results.push(Err(anyhow!("a step panicked"))),
                }
            }
        });
        combine_errors(results)
    }

    /// Runs the steps of `work`, and lists them indented below one row with their time and outcome.
    pub(crate) fn run_group(
        &mut self,
        name: &str,
        description: &str,
        work: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let mut group = Self::default();
        let result = self.run(name, description, || {
            work(&mut group)?;
            let not_run = group.finished.iter().find(|step| step.outcome == NOT_RUN);
            let reason = not_run.map(|step| step.note.clone());
            Ok(reason.map_or(StepOutcome::Done, StepOutcome::NotRun))
        });
        for mut step in group.finished {
            step.name.insert_str(0, "  ");
            self.finished.push(step);
        }
        result
    }

    /// Prints the steps, their durations and the slowest tests to stderr, if any step ran.
    pub(crate) fn print_table(&self) {
        if self.finished.is_empty() {
            return;
        }
        eprint_line("");
        for line in self.table() {
            eprint_line(line);
        }
    }

    fn table(&self) -> Vec<String> {
        let width = self
            .finished
            .iter()
            .map(|step| step.name.len())
            .max()
            .unwrap_or(0);
        let row = |name: &str, duration: Duration, outcome: &str, note: &str| {
            let text = format!("{name:width$}  {:>8}  {outcome}", format_duration(duration));
            if note.is_empty() {
                text
            } else {
                format!("{text} ({note})")
            }
        };
        let steps = self.finished.iter();
        let mut lines: Vec<String> = steps
            .map(|step| row(&step.name, step.duration, step.outcome, &step.note))
            .collect();
        lines.extend(self.slowest_tests());
        lines.extend(self.test_counts());
        lines.push(row("total", self.started.elapsed(), "", ""));
        lines
    }

    fn slowest_tests(&self) -> Vec<String> {
        let mut tests: Vec<&TimedTest> =
            self.finished.iter().flat_map(|step| &step.tests).collect();
        tests.retain(|test| test.outcome != Outcome::PassedEarlier);
        if tests.is_empty() {
            return Vec::new();
        }
        tests.sort_by_key(|test| Reverse(test.duration));
        let count = tests.len();
        let slowest = tests.into_iter().take(SLOWEST_TEST_COUNT);
        let heading = format!("the slowest of {count} tests:");
        let lines = slowest.map(|test| {
            let duration = format_duration(test.duration);
            format!("  {duration:>8}  {} {}", test.program, test.name)
        });
        [String::new(), heading]
            .into_iter()
            .chain(lines)
            .chain([String::new()])
            .collect()
    }

    /// Lists the skipped tests with their reasons and the failed tests, then the number of tests
    /// per outcome.
    fn test_counts(&self) -> Vec<String> {
        let tests = || self.finished.iter().flat_map(|step| &step.tests);
        let skipped = tests().filter_map(|test| match &test.outcome {
            Outcome::Skipped(skip) => Some(format!(
                "skipped {} {}: {}",
                test.program, test.name, skip.reason
            )),
            Outcome::Passed | Outcome::PassedEarlier | Outcome::Failed => None,
        });
        let mut lines: Vec<String> = skipped.collect();
        let skipped_count = lines.len();
        let failed = tests().filter(|test| test.outcome == Outcome::Failed);
        lines.extend(failed.map(|test| format!("failed {} {}", test.program, test.name)));
        let count = |outcome| tests().filter(|test| test.outcome == outcome).count();
        if tests().next().is_some() {
            let (passed, failed) = (count(Outcome::Passed), count(Outcome::Failed));
            lines.push(format!(
                "tests: {passed} passed, {failed} failed, {skipped_count} skipped"
            ));
        }
        let earlier_count = count(Outcome::PassedEarlier);
        if earlier_count > 0 {
            lines.push(format!("{earlier_count} more {PASSED_EARLIER}"));
        }
        lines
    }

    /// Writes the steps and their tests as one JSON object.
    pub(crate) fn write_json(&self, path: &Path) -> Result<()> {
        let steps: Vec<_> = self
            .finished
            .iter()
            .map(|step| {
                let tests: Vec<_> = step
                    .tests
                    .iter()
                    .map(|test| {
                        json!({"program": test.program, "name": test.name,
                               "outcome": test.outcome.name(), "seconds": test.duration.as_secs_f64()})
                    })
                    .collect();
                json!({"name": step.name.trim_start(), "outcome": step.outcome, "note": step.note,
                       "seconds": step.duration.as_secs_f64(), "tests": tests})
            })
            .collect();
        let report = json!({"steps": steps, "seconds": self.started.elapsed().as_secs_f64()});
        fs::write(path, format!("{report:#}\n"))
            .with_context(|| format!("cannot write the step times to {}", path.display()))
    }
}

fn format_duration(duration: Duration) -> String {
    // Round to the nearest second.
    let seconds = (duration + Duration::from_millis(500)).as_secs();
    match seconds {
        0..=9 => format!("{:.1} s", duration.as_secs_f64()),
        10..=59 => format!("{seconds} s"),
        60.. => format!("{} m {:02} s", seconds / 60, seconds % 60),
    }
}

#[cfg(test)]
mod tests;
