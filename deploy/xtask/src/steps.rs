//! Runs the steps of an xtask command: announces and times each one, and prints a summary at the
//! end.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use convoy_output::eprint_line;
use serde_json::json;

use crate::timed_tests::{Outcome, TimedTest};

/// How many of the slowest tests are shown.
const SLOWEST_TEST_COUNT: usize = 20;

/// The outcome of a step that did not fail.
pub(crate) enum StepOutcome {
    Done,
    /// There was nothing to do, for the given reason.
    UpToDate(String),
    /// The step cannot run here, for the given reason. This does not fail the command.
    NotRun(String),
}

struct Step {
    name: &'static str,
    outcome: &'static str,
    note: String,
    duration: Duration,
    tests: Vec<TimedTest>,
}

/// The steps so far, in order.
#[derive(Default)]
pub(crate) struct Steps {
    finished: Vec<Step>,
}

impl Steps {
    /// Announces and runs a step. `description` is one line shown to the user.
    pub(crate) fn run(
        &mut self,
        name: &'static str,
        description: &str,
        work: impl FnOnce() -> Result<StepOutcome>,
    ) -> Result<()> {
        self.run_tests(name, description, |_| work())
    }

    /// Like [`Self::run`], for a step that runs tests. `work` appends their results to its
    /// argument, even if one fails.
    pub(crate) fn run_tests(
        &mut self,
        name: &'static str,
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
            Ok(StepOutcome::NotRun(reason)) => ("NOT RUN", reason.clone()),
            Err(_) => ("FAILED", String::new()),
        };
        if !note.is_empty() {
            eprint_line(format_args!("    {outcome}: {note}"));
        }
        self.finished.push(Step {
            name,
            outcome,
            note,
            duration,
            tests,
        });
        result.map(drop)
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
            .map(|step| row(step.name, step.duration, step.outcome, &step.note))
            .collect();
        lines.extend(self.slowest_tests());
        lines.extend(self.test_counts());
        lines.push(row("total", self.total_duration(), "", ""));
        lines
    }

    fn slowest_tests(&self) -> Vec<String> {
        let mut tests: Vec<&TimedTest> =
            self.finished.iter().flat_map(|step| &step.tests).collect();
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

    /// Lists the skipped tests with their reasons, then the number of tests per outcome.
    fn test_counts(&self) -> Vec<String> {
        let tests = || self.finished.iter().flat_map(|step| &step.tests);
        let skipped = tests().filter_map(|test| match &test.outcome {
            Outcome::Skipped(reason) => {
                Some(format!("skipped {} {}: {reason}", test.program, test.name))
            }
            Outcome::Passed | Outcome::Failed => None,
        });
        let mut lines: Vec<String> = skipped.collect();
        let count = |outcome| tests().filter(|test| test.outcome == outcome).count();
        if tests().next().is_some() {
            let (passed, failed) = (count(Outcome::Passed), count(Outcome::Failed));
            let skipped_count = lines.len();
            lines.push(format!(
                "tests: {passed} passed, {skipped_count} skipped, {failed} failed"
            ));
        }
        lines
    }

    fn total_duration(&self) -> Duration {
        self.finished.iter().map(|step| step.duration).sum()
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
                json!({"name": step.name, "outcome": step.outcome, "note": step.note,
                       "seconds": step.duration.as_secs_f64(), "tests": tests})
            })
            .collect();
        let report = json!({"steps": steps, "seconds": self.total_duration().as_secs_f64()});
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
mod tests {
    use super::*;

    #[test]
    fn table_lists_all_steps_including_the_failed_one() {
        let mut steps = Steps::default();
        steps
            .run("libtorch", "a", || {
                Ok(StepOutcome::UpToDate("2.11.0".into()))
            })
            .unwrap();
        let failed = steps.run("clippy", "b", || anyhow::bail!("3 warnings"));
        assert_eq!(failed.unwrap_err().to_string(), "3 warnings");
        let table = steps.table().join("\n");
        assert!(table.contains("up to date (2.11.0)"), "{table}");
        assert!(table.contains("clippy    "), "{table}");
        assert!(table.contains("FAILED"), "{table}");
        assert!(table.contains("total"), "{table}");
    }

    /// Adds a step with one test per duration. The 1 s test is skipped and the 2 s test fails.
    fn add_test_step(steps: &mut Steps, seconds: impl Iterator<Item = u64>) {
        let test = |seconds| TimedTest {
            program: "processes".into(),
            name: format!("test_{seconds}"),
            duration: Duration::from_secs(seconds),
            outcome: match seconds {
                1 => Outcome::Skipped("needs a GPU".into()),
                2 => Outcome::Failed,
                _ => Outcome::Passed,
            },
        };
        let work = |tests: &mut Vec<TimedTest>| {
            tests.extend(seconds.map(test));
            Ok(StepOutcome::Done)
        };
        steps.run_tests("process tests", "a", work).unwrap();
    }

    #[test]
    fn slowest_tests_are_listed_and_the_total_is_the_last_line() {
        let mut steps = Steps::default();
        add_test_step(&mut steps, 1..=25);
        let table = steps.table();
        assert!(table.contains(&"the slowest of 25 tests:".to_owned()));
        assert!(table.contains(&"      25 s  processes test_25".to_owned()));
        assert!(!table.iter().any(|line| line.ends_with("test_5")));
        assert!(table.last().unwrap().starts_with("total"), "{table:#?}");
    }

    #[test]
    fn skipped_test_is_named_and_not_counted_as_passed() {
        let mut steps = Steps::default();
        add_test_step(&mut steps, 1..=5);
        let expected =
            "skipped processes test_1: needs a GPU\ntests: 3 passed, 1 skipped, 1 failed\n";
        assert!(steps.table().join("\n").contains(expected));
    }

    #[test]
    fn json_report_carries_names_outcomes_and_seconds() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("steps.json");
        let mut steps = Steps::default();
        steps
            .run("advisories", "a", || {
                Ok(StepOutcome::NotRun("offline".into()))
            })
            .unwrap();
        add_test_step(&mut steps, 3..=3);
        steps.write_json(&path).unwrap();
        let report: serde_json::Value =
            serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        assert_eq!(report["steps"][0]["name"], "advisories");
        assert_eq!(report["steps"][0]["outcome"], "NOT RUN");
        assert!(report["seconds"].is_f64());
        let test = &report["steps"][1]["tests"][0];
        assert_eq!(test["name"], "test_3");
        assert_eq!(test["outcome"], "passed");
        assert_eq!(test["seconds"], 3.0);
    }

    #[test]
    fn durations_are_shown_in_the_unit_that_fits() {
        assert_eq!(format_duration(Duration::from_millis(420)), "0.4 s");
        assert_eq!(format_duration(Duration::from_secs(42)), "42 s");
        assert_eq!(format_duration(Duration::from_secs(192)), "3 m 12 s");
    }
}
