//! The steps of one run: announced when they begin, timed, and listed at the end.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use convoy_output::eprint_line;
use serde_json::json;

use crate::timed_tests::{Outcome, TimedTest};

/// How many of the slowest tests are shown.
const SLOWEST: usize = 20;

/// How a step ended well.
pub(crate) enum Ending {
    /// Its work was done.
    Done,
    /// There was nothing to do, because of this.
    AlreadyRight(String),
    /// It could not be done here and does not fail the run, because of this.
    NotRun(String),
}

struct Step {
    name: &'static str,
    outcome: &'static str,
    note: String,
    took: Duration,
    tests: Vec<TimedTest>,
}

/// The steps so far, in order.
#[derive(Default)]
pub(crate) struct Steps {
    done: Vec<Step>,
}

impl Steps {
    /// Announces a step and does it; `what` is one line for the reader.
    pub(crate) fn run(
        &mut self,
        name: &'static str,
        what: &str,
        work: impl FnOnce() -> Result<Ending>,
    ) -> Result<()> {
        self.run_tests(name, what, |_| work())
    }

    /// The same for a step that runs tests: it adds them to what it is handed, also where one fails.
    pub(crate) fn run_tests(
        &mut self,
        name: &'static str,
        what: &str,
        work: impl FnOnce(&mut Vec<TimedTest>) -> Result<Ending>,
    ) -> Result<()> {
        eprint_line(format_args!("==> {name}: {what}"));
        let begun = Instant::now();
        let mut tests = Vec::new();
        let result = work(&mut tests);
        let took = begun.elapsed();
        let (outcome, note) = match &result {
            Ok(Ending::Done) => ("done", String::new()),
            Ok(Ending::AlreadyRight(why)) => ("already right", why.clone()),
            Ok(Ending::NotRun(why)) => ("NOT RUN", why.clone()),
            Err(_) => ("FAILED", String::new()),
        };
        if !note.is_empty() {
            eprint_line(format_args!("    {outcome}: {note}"));
        }
        self.done.push(Step {
            name,
            outcome,
            note,
            took,
            tests,
        });
        result.map(drop)
    }

    /// Prints what was done, how long it took, and the slowest tests, to stderr; nothing where no step began.
    pub(crate) fn print_table(&self) {
        if self.done.is_empty() {
            return;
        }
        eprint_line("");
        for line in self.table() {
            eprint_line(line);
        }
    }

    fn table(&self) -> Vec<String> {
        let width = self
            .done
            .iter()
            .map(|step| step.name.len())
            .max()
            .unwrap_or(0);
        let row = |name: &str, took: Duration, outcome: &str, note: &str| {
            let text = format!("{name:width$}  {:>8}  {outcome}", shown(took));
            if note.is_empty() {
                text
            } else {
                format!("{text} ({note})")
            }
        };
        let steps = self.done.iter();
        let mut lines: Vec<String> = steps
            .map(|step| row(step.name, step.took, step.outcome, &step.note))
            .collect();
        lines.extend(self.slowest_tests());
        lines.extend(self.test_counts());
        lines.push(row("total", self.took(), "", ""));
        lines
    }

    fn slowest_tests(&self) -> Vec<String> {
        let mut tests: Vec<&TimedTest> = self.done.iter().flat_map(|step| &step.tests).collect();
        if tests.is_empty() {
            return Vec::new();
        }
        tests.sort_by_key(|test| Reverse(test.took));
        let count = tests.len();
        let slowest = tests.into_iter().take(SLOWEST);
        let heading = format!("the slowest of {count} tests:");
        let lines = slowest.map(|test| {
            let took = shown(test.took);
            format!("  {took:>8}  {} {}", test.program, test.name)
        });
        [String::new(), heading]
            .into_iter()
            .chain(lines)
            .chain([String::new()])
            .collect()
    }

    /// The skipped tests with their reasons, then how many tests ended in which way.
    fn test_counts(&self) -> Vec<String> {
        let tests = || self.done.iter().flat_map(|step| &step.tests);
        let skipped = tests().filter_map(|test| match &test.outcome {
            Outcome::Skipped(why) => Some(format!("skipped {} {}: {why}", test.program, test.name)),
            Outcome::Passed | Outcome::Failed => None,
        });
        let mut lines: Vec<String> = skipped.collect();
        let count = |outcome| tests().filter(|test| test.outcome == outcome).count();
        if tests().next().is_some() {
            let (passed, failed) = (count(Outcome::Passed), count(Outcome::Failed));
            let skipped = lines.len();
            lines.push(format!(
                "tests: {passed} passed, {skipped} skipped, {failed} failed"
            ));
        }
        lines
    }

    fn took(&self) -> Duration {
        self.done.iter().map(|step| step.took).sum()
    }

    /// Writes the steps and their tests as one JSON object.
    pub(crate) fn write_json(&self, path: &Path) -> Result<()> {
        let steps: Vec<_> = self
            .done
            .iter()
            .map(|step| {
                let tests: Vec<_> = step
                    .tests
                    .iter()
                    .map(|test| {
                        json!({"program": test.program, "name": test.name,
                               "outcome": test.outcome.name(), "seconds": test.took.as_secs_f64()})
                    })
                    .collect();
                json!({"name": step.name, "outcome": step.outcome, "note": step.note,
                       "seconds": step.took.as_secs_f64(), "tests": tests})
            })
            .collect();
        let report = json!({"steps": steps, "seconds": self.took().as_secs_f64()});
        fs::write(path, format!("{report:#}\n"))
            .with_context(|| format!("cannot write the step times to {}", path.display()))
    }
}

fn shown(took: Duration) -> String {
    let seconds = (took + Duration::from_millis(500)).as_secs();
    match seconds {
        0..=9 => format!("{:.1} s", took.as_secs_f64()),
        10..=59 => format!("{seconds} s"),
        60.. => format!("{} m {:02} s", seconds / 60, seconds % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lists_every_step_also_the_failed_one() {
        let mut steps = Steps::default();
        steps
            .run("libtorch", "a", || {
                Ok(Ending::AlreadyRight("2.11.0".into()))
            })
            .unwrap();
        let failed = steps.run("clippy", "b", || anyhow::bail!("3 warnings"));
        assert_eq!(failed.unwrap_err().to_string(), "3 warnings");
        let table = steps.table().join("\n");
        assert!(table.contains("already right (2.11.0)"), "{table}");
        assert!(table.contains("clippy    "), "{table}");
        assert!(table.contains("FAILED"), "{table}");
        assert!(table.contains("total"), "{table}");
    }

    /// A step with tests that took so many seconds each.
    fn tested(steps: &mut Steps, seconds: impl Iterator<Item = u64>) {
        let test = |seconds| TimedTest {
            program: "processes".into(),
            name: format!("test_{seconds}"),
            took: Duration::from_secs(seconds),
            outcome: match seconds {
                1 => Outcome::Skipped("needs a GPU".into()),
                2 => Outcome::Failed,
                _ => Outcome::Passed,
            },
        };
        let work = |tests: &mut Vec<TimedTest>| {
            tests.extend(seconds.map(test));
            Ok(Ending::Done)
        };
        steps.run_tests("process tests", "a", work).unwrap();
    }

    #[test]
    fn slowest_tests_are_listed_and_the_total_is_the_last_line() {
        let mut steps = Steps::default();
        tested(&mut steps, 1..=25);
        let table = steps.table();
        assert!(table.contains(&"the slowest of 25 tests:".to_owned()));
        assert!(table.contains(&"      25 s  processes test_25".to_owned()));
        assert!(!table.iter().any(|line| line.ends_with("test_5")));
        assert!(table.last().unwrap().starts_with("total"), "{table:#?}");
    }

    #[test]
    fn skipped_test_is_named_and_not_counted_as_passed() {
        let mut steps = Steps::default();
        tested(&mut steps, 1..=5);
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
            .run("advisories", "a", || Ok(Ending::NotRun("offline".into())))
            .unwrap();
        tested(&mut steps, 3..=3);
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
        assert_eq!(shown(Duration::from_millis(420)), "0.4 s");
        assert_eq!(shown(Duration::from_secs(42)), "42 s");
        assert_eq!(shown(Duration::from_secs(192)), "3 m 12 s");
    }
}
