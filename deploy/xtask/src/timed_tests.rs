//! Runs a test program (of Rust or Node.js), streams its output, and parses each test's outcome and
//! duration from that output.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;
use convoy_skip::{Report, Skip};

/// How long to wait for remaining output after the program has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one test.
#[derive(Debug, PartialEq)]
pub(crate) struct TimedTest {
    /// The test binary that contains the test.
    pub(crate) program: String,
    pub(crate) name: String,
    /// Wall-clock time; other tests may have run concurrently.
    pub(crate) duration: Duration,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Passed,
    /// The test was not run, because it passed in an earlier run on the same source tree.
    PassedEarlier,
    Failed,
    /// The test lacked something that it needs.
    Skipped(Skip),
}

impl Outcome {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::PassedEarlier => "passed earlier",
            Self::Failed => "failed",
            Self::Skipped(_) => "skipped",
        }
    }
}

/// Runs `command`, and passes each test to `on_result` as soon as it has finished.
///
/// Several programs run at once, so the output is written to `sink` in whole lines that begin with
/// `program`.
pub(crate) fn run(
    command: &mut Command,
    program: &str,
    mut on_result: impl FnMut(TimedTest),
    sink: &mut dyn Write,
) -> Result<()> {
    // Use one pipe for stdout and stderr, so that a skip report precedes its test's result.
    let (output, input) = io::pipe()?;
    command.stdout(input.try_clone()?).stderr(input);
    let child = command.spawn();
    // Drop our copies of the write end, or the reader would never see EOF.
    command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    let mut child = child.with_context(|| commands::spawn_error_message(command, program))?;
    let lines = spawn_reader(output);
    let mut parser = OutputParser {
        program: program.to_owned(),
        ..OutputParser::default()
    };
    loop {
        match lines.recv_timeout(DRAIN_TIMEOUT) {
            Ok(line) => {
                if !line.is_empty() {
                    sink.write_all(format!("{program} | {line}\n").as_bytes())?;
                }
                if let Some(test) = parser.parse_line(&line) {
                    on_result(test);
                }
            }
            Err(RecvTimeoutError::Disconnected) => break,
            // A process that the child left running may keep the pipe open forever.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_some() => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    parser
        .skips_without_result()
        .into_iter()
        .for_each(on_result);
    let status = child.wait()?;
    let status_text = commands::describe_status(status);
    ensure!(status.success(), "{program} failed ({status_text})");
    Ok(())
}

/// Reads `output` on a new thread and returns a channel of its lines.
fn spawn_reader(output: PipeReader) -> Receiver<String> {
    let (sender, lines) = channel();
    thread::spawn(move || {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// An incremental parser of test output.
#[derive(Default)]
struct OutputParser {
    program: String,
    /// The test that was announced last.
    test: String,
    /// Whether Node's final summary, which repeats the failed tests, has started.
    in_failure_summary: bool,
    /// Node's current test group. Its result line looks like a test's.
    group: String,
    /// The skips of tests that have reported one but have not finished yet, by test name.
    skipped: BTreeMap<String, Skip>,
    /// The start of a line that a skip report interrupted.
    interrupted_line: String,
}

impl OutputParser {
    /// Returns the test whose result is in `line`, if any.
    fn parse_line(&mut self, line: &str) -> Option<TimedTest> {
        // A skip report may land in the middle of another line, whose rest then comes next.
        if let Some(report) = Report::parse(line) {
            self.interrupted_line.push_str(report.preceding_text);
            // An expected skip must not hide an unexpected one of the same test.
            let earlier = self.skipped.get(report.test);
            if earlier.is_none_or(|skip| skip.is_expected) {
                self.skipped.insert(report.test.to_owned(), report.skip);
            }
            return None;
        }
        let line = &(std::mem::take(&mut self.interrupted_line) + line);
        self.in_failure_summary |= line.trim() == "✖ failing tests:";
        if let Some(group) = line.strip_prefix("▶ ") {
            group.clone_into(&mut self.group);
        }
        if let Some((name, duration, outcome)) = parse_node_result(line) {
            let is_test = !self.in_failure_summary && name != self.group;
            return is_test.then(|| self.timed_test(name, duration, outcome));
        }
        // A test's own output may appear between its name and its result.
        if let Some((name, _)) = line
            .strip_prefix("test ")
            .and_then(|line| line.split_once(" ... "))
        {
            name.clone_into(&mut self.test);
        }
        let (duration, has_passed) = parse_rust_result(line)?;
        // Take the name, so that a later result without one is not attributed to this test.
        let name = std::mem::take(&mut self.test);
        let skip = self.skipped.remove(&name);
        let outcome = if has_passed {
            skip.map_or(Outcome::Passed, Outcome::Skipped)
        } else {
            Outcome::Failed
        };
        Some(self.timed_test(&name, duration, outcome))
    }

    /// The skips that no result line has claimed, such as those reported on another thread.
    fn skips_without_result(&self) -> Vec<TimedTest> {
        let skipped = |(name, skip): (&String, &Skip)| {
            self.timed_test(name, Duration::ZERO, Outcome::Skipped(skip.clone()))
        };
        self.skipped.iter().map(skipped).collect()
    }

    fn timed_test(&self, name: &str, duration: Duration, outcome: Outcome) -> TimedTest {
        TimedTest {
            program: self.program.clone(),
            name: name.to_owned(),
            duration,
            outcome,
        }
    }
}

/// Parses `test tests::name ... ok <0.012s>` into the duration and whether the test passed.
fn parse_rust_result(line: &str) -> Option<(Duration, bool)> {
    let (before, seconds) = line.strip_suffix("s>")?.rsplit_once(" <")?;
    let has_passed = before.ends_with("ok");
    let is_result = has_passed || before.ends_with("FAILED");
    if !is_result {
        return None;
    }
    Some((parse_duration(seconds, 1.0)?, has_passed))
}

/// Parses `✔ test name (1234.5ms)` or `﹣ test name (0.5ms) # skip reason`.
fn parse_node_result(line: &str) -> Option<(&str, Duration, Outcome)> {
    let line = line.trim_start();
    let rest = line.strip_prefix(['✔', '✖', '﹣'])?;
    let (name_and_time, note) = rest.rsplit_once("ms)")?;
    let (name, milliseconds) = name_and_time.rsplit_once(" (")?;
    let outcome = match line.chars().next()? {
        '✔' => Outcome::Passed,
        '✖' => Outcome::Failed,
        _ => Outcome::Skipped(Skip {
            reason: note.trim_start_matches([' ', '#']).to_owned(),
            is_expected: false,
        }),
    };
    Some((name.trim(), parse_duration(milliseconds, 1e-3)?, outcome))
}

fn parse_duration(number: &str, seconds_per_unit: f64) -> Option<Duration> {
    let number: f64 = number.parse().ok()?;
    Duration::try_from_secs_f64(number * seconds_per_unit).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_tests(text: &str) -> Vec<TimedTest> {
        let mut parser = OutputParser::default();
        Vec::from_iter(text.lines().filter_map(|line| parser.parse_line(line)))
    }

    fn parse(text: &str) -> Vec<(String, u128)> {
        let results = parse_tests(text).into_iter();
        results
            .map(|test| (test.name, test.duration.as_millis()))
            .collect()
    }

    #[test]
    fn parses_name_and_duration_of_each_test() {
        let tests = parse(
            "\nrunning 3 tests\n\
             test ids::tests::a ... ok <0.012s>\ntest b ... FAILED <1.500s>\ntest c ... ignored, minutes\n\
             test result: FAILED. 1 passed; 1 failed; 1 ignored\n",
        );
        let entry = |name: &str, duration| (name.to_owned(), duration);
        assert_eq!(tests, [entry("ids::tests::a", 12), entry("b", 1_500)]);
    }

    #[test]
    fn test_output_between_name_and_result_is_ignored() {
        let tests = parse("test slow ... 30 schedules <fast>\n  2 seen\nok <31.000s>\n");
        assert_eq!(tests, [("slow".to_owned(), 31_000)]);
    }

    #[test]
    fn result_with_a_garbled_name_is_not_attributed_to_the_previous_test() {
        let tests = parse("test a ... FAILED <1s>\noutputtest b ... ok <2s>\n");
        assert_eq!(tests, [("a".to_owned(), 1_000), (String::new(), 2_000)]);
    }

    fn outcomes(text: &str) -> Vec<Outcome> {
        let tests = parse_tests(text);
        tests.into_iter().map(|test| test.outcome).collect()
    }

    fn skipped(reason: &str, is_expected: bool) -> Outcome {
        Outcome::Skipped(Skip {
            reason: reason.to_owned(),
            is_expected,
        })
    }

    #[test]
    fn skip_report_is_attributed_to_its_test_even_mid_line() {
        let skip = |test| format!("SKIPPED test (unexpected) {test}: needs a: b\n");
        let text = format!(
            "test a ... ok{} <0.1s>\ntest m::b ... ok <0.1s>\ntest c ... {}FAILED <0.1s>\n\
             ﹣ d (0.5ms) # needs a: b\n✖ e (1ms)\n",
            skip("m::b"),
            skip("c")
        );
        let expected = [
            Outcome::Passed,
            skipped("needs a: b", false),
            Outcome::Failed,
            skipped("needs a: b", false),
            Outcome::Failed,
        ];
        assert_eq!(outcomes(&text), expected);
    }

    #[test]
    fn skip_of_a_real_test_is_expected_only_if_the_machine_cannot_run_it() {
        const LACKS: &str = "CONVOY_TEST_LACKS";
        if let Ok(lacks) = std::env::var(LACKS) {
            if lacks.contains("tool") {
                convoy_skip::report_skipped("needs\na tool");
            }
            if lacks.contains("GPU") {
                convoy_skip::report_unsupported("needs a GPU");
            }
            if lacks.contains("mount") {
                convoy_skip::report_forbidden("needs a mount");
            }
            return;
        }
        let is_privileged = commands::succeeds("unshare", &["--net", "--mount", "true"]);
        for (lacks, threads, expected) in [
            ("tool", "1", skipped("needs a tool", false)),
            ("tool, GPU", "2", skipped("needs a tool", false)),
            ("GPU", "2", skipped("needs a GPU", true)),
            ("mount", "2", skipped("needs a mount", !is_privileged)),
        ] {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .args(["-Zunstable-options", "--report-time"])
                .args(["--test-threads", threads])
                .args(["--exact", thread::current().name().unwrap()])
                .envs([(LACKS, lacks), ("RUSTC_BOOTSTRAP", "1")]);
            let mut tests = Vec::new();
            run(
                &mut command,
                "tests",
                |test| tests.push(test),
                &mut Vec::new(),
            )
            .unwrap();
            assert_eq!(tests.len(), 1);
            assert_eq!(tests[0].outcome, expected);
        }
    }

    #[test]
    fn tests_of_the_dashboard_are_timed() {
        let tests = parse(
            "✔ the theme is kept (1500.25ms)\n✖ logs follow (20.5ms)\nℹ tests 2\nℹ duration_ms 1600.1\n\n\
             ✖ failing tests:\n\n✖ logs follow (20.5ms)\n",
        );
        let entry = |name: &str, duration| (name.to_owned(), duration);
        assert_eq!(
            tests,
            [entry("the theme is kept", 1_500), entry("logs follow", 20)]
        );
    }

    #[test]
    fn group_of_dashboard_tests_is_not_counted_as_a_test() {
        let tests = parse("▶ a page\n  ✔ logs follow (20.5ms)\n✔ a page (21.5ms)\n");
        assert_eq!(tests, [("logs follow".to_owned(), 20)]);
    }

    #[test]
    fn tests_of_a_failing_program_are_still_recorded() {
        let script = "echo 'test a ... ok <0.5s>'; echo 'test b ... FAILED <0.25s>' >&2; exit 3";
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut tests = Vec::new();
        let mut sink = Vec::new();
        let error = run(&mut command, "tests", |test| tests.push(test), &mut sink).unwrap_err();
        assert!(error.to_string().contains("exit code 3"), "{error}");
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert!(sink.starts_with(b"tests | test a ... ok"));
    }

    #[test]
    fn skip_that_belongs_to_no_result_is_not_lost() {
        let mut command = Command::new("echo");
        command.arg("SKIPPED test (unexpected) without a name: needs a tool");
        let mut tests = Vec::new();
        run(
            &mut command,
            "tests",
            |test| tests.push(test),
            &mut Vec::new(),
        )
        .unwrap();
        assert_eq!(tests[0].outcome, skipped("needs a tool", false));
    }

    #[test]
    fn leftover_background_process_is_not_waited_for() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!"]);
        let mut sink = Vec::new();
        run(&mut command, "tests", drop, &mut sink).unwrap();
        let pid = String::from_utf8(sink).unwrap().replace("tests | ", "");
        assert!(
            commands::succeeds("kill", &[pid.trim()]),
            "{pid} still runs"
        );
    }
}
