//! Runs a test command (cargo or Node.js), streams its output, and parses each test's outcome and
//! duration from that output.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use convoy_setup::commands;

/// How long to wait for remaining output after the program has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// One test that was run.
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
    Failed,
    /// The machine lacks something that the test needs. Holds the reason that the test gave.
    Skipped(String),
}

impl Outcome {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Skipped(_) => "skipped",
        }
    }
}

/// Runs `command`, streaming its output, and appends every finished test to `tests`, even if the
/// command fails.
pub(crate) fn run(command: &mut Command, subject: &str, tests: &mut Vec<TimedTest>) -> Result<()> {
    run_with_output(command, subject, tests, &mut io::stdout())
}

fn run_with_output(
    command: &mut Command,
    subject: &str,
    tests: &mut Vec<TimedTest>,
    sink: &mut dyn Write,
) -> Result<()> {
    // Use one pipe for stdout and stderr, so that cargo's "Running" line precedes that binary's
    // tests.
    let (output, input) = io::pipe()?;
    command.stdout(input.try_clone()?).stderr(input);
    let child = command.spawn();
    // Drop our copies of the write end, or the reader would never see EOF.
    command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    let mut child = child.with_context(|| commands::spawn_error_message(command, subject))?;
    let chunks = spawn_reader(output);
    let mut parser = OutputParser {
        program: subject.to_owned(),
        ..OutputParser::default()
    };
    loop {
        match chunks.recv_timeout(DRAIN_TIMEOUT) {
            Ok(chunk) => {
                sink.write_all(&chunk)?;
                sink.flush()?;
                tests.extend(parser.feed(&chunk));
            }
            Err(RecvTimeoutError::Disconnected) => break,
            // A process that the child left running may keep the pipe open forever.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_some() => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    commands::check_status(child.wait()?, command, subject)
}

/// Reads `output` on a new thread and returns a channel of its chunks.
fn spawn_reader(mut output: PipeReader) -> Receiver<Vec<u8>> {
    let (sender, chunks) = channel();
    thread::spawn(move || {
        let mut buffer = [0; 8 << 10];
        while let Ok(count @ 1..) = output.read(&mut buffer) {
            if sender.send(buffer[..count].to_vec()).is_err() {
                break;
            }
        }
    });
    chunks
}

/// An incremental parser of test output.
#[derive(Default)]
struct OutputParser {
    program: String,
    /// The test that was announced last.
    test: String,
    /// The line that is not complete yet.
    partial_line: Vec<u8>,
    /// Whether Node's final summary, which repeats the failed tests, has started.
    in_failure_summary: bool,
    /// Node's current test group. Its result line looks like a test's.
    group: String,
    /// Skip reasons by test name, for tests that reported a skip but have not finished yet.
    skipped: BTreeMap<String, String>,
    /// The start of a line that a skip report interrupted.
    interrupted_line: String,
}

impl OutputParser {
    /// Consumes a chunk of output, and returns the tests whose result lines it completes.
    fn feed(&mut self, bytes: &[u8]) -> Vec<TimedTest> {
        self.partial_line.extend(bytes);
        let Some(end) = self.partial_line.iter().rposition(|byte| *byte == b'\n') else {
            return Vec::new();
        };
        let rest = self.partial_line.split_off(end + 1);
        let complete = std::mem::replace(&mut self.partial_line, rest);
        let text = String::from_utf8_lossy(&complete);
        text.lines()
            .filter_map(|line| self.parse_line(line))
            .collect()
    }

    fn parse_line(&mut self, line: &str) -> Option<TimedTest> {
        // A skip report may land in the middle of another line, whose rest then comes next.
        if let Some((before, report)) = line.split_once(convoy_skip::MARKER)
            && let Some((test, reason)) = report.split_once(convoy_skip::SEPARATOR)
        {
            self.skipped.insert(test.to_owned(), reason.to_owned());
            self.interrupted_line.push_str(before);
            return None;
        }
        let line = &(std::mem::take(&mut self.interrupted_line) + line);
        if let Some(program) = parse_program(line) {
            program.clone_into(&mut self.program);
            return None;
        }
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
        let outcome = match (has_passed, self.skipped.remove(&self.test)) {
            (false, _) => Outcome::Failed,
            (true, Some(reason)) => Outcome::Skipped(reason),
            (true, None) => Outcome::Passed,
        };
        Some(self.timed_test(&self.test, duration, outcome))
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

/// Extracts the binary's name from a line like
/// `Running unittests src/lib.rs (target/ci/deps/convoy_common-0123456789abcdef)`.
fn parse_program(line: &str) -> Option<&str> {
    let (_, path) = line
        .trim_start()
        .strip_prefix("Running ")?
        .rsplit_once('(')?;
    let file = path.strip_suffix(')')?.rsplit('/').next()?;
    Some(file.rsplit_once('-').map_or(file, |(name, _)| name))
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
        _ => Outcome::Skipped(note.trim_start_matches([' ', '#']).to_owned()),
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

    fn parse(text: &str) -> Vec<(String, String, u128)> {
        let mut parser = OutputParser::default();
        let mut tests = Vec::new();
        // Parsing must not depend on chunk boundaries.
        for chunk in text.as_bytes().chunks(7) {
            tests.extend(parser.feed(chunk));
        }
        let results = tests.into_iter();
        results
            .map(|test| (test.program, test.name, test.duration.as_millis()))
            .collect()
    }

    #[test]
    fn parses_program_name_and_duration_of_each_test() {
        let tests = parse(
            "     Running unittests src/lib.rs (target/ci/deps/convoy_common-0a1b)\n\nrunning 3 tests\n\
             test ids::tests::a ... ok <0.012s>\ntest b ... FAILED <1.500s>\ntest c ... ignored, minutes\n\
             test result: FAILED. 1 passed; 1 failed; 1 ignored\n",
        );
        let entry = |name: &str, duration| ("convoy_common".to_owned(), name.to_owned(), duration);
        assert_eq!(tests, [entry("ids::tests::a", 12), entry("b", 1_500)]);
    }

    #[test]
    fn test_output_between_name_and_result_is_ignored() {
        let tests = parse("test slow ... 30 schedules <fast>\n  2 seen\nok <31.000s>\n");
        assert_eq!(tests, [(String::new(), "slow".to_owned(), 31_000)]);
    }

    fn outcomes(text: &str) -> Vec<Outcome> {
        let tests = OutputParser::default().feed(text.as_bytes());
        tests.into_iter().map(|test| test.outcome).collect()
    }

    #[test]
    fn skip_report_is_attributed_to_its_test_even_mid_line() {
        let skip = |test| format!("{}{test}: needs a: b\n", convoy_skip::MARKER);
        let text = format!(
            "test a ... ok{} <0.1s>\ntest m::b ... ok <0.1s>\ntest c ... {}FAILED <0.1s>\n\
             ﹣ d (0.5ms) # needs a: b\n✖ e (1ms)\n",
            skip("m::b"),
            skip("c")
        );
        let skipped = || Outcome::Skipped("needs a: b".to_owned());
        let expected = [
            Outcome::Passed,
            skipped(),
            Outcome::Failed,
            skipped(),
            Outcome::Failed,
        ];
        assert_eq!(outcomes(&text), expected);
    }

    #[test]
    fn real_test_that_lacks_a_tool_counts_as_skipped() {
        const IS_CHILD: &str = "CONVOY_TEST_LACKS_A_TOOL";
        if std::env::var_os(IS_CHILD).is_some() {
            return convoy_skip::report_skipped("needs\na tool");
        }
        for threads in ["--test-threads=1", "--test-threads=2"] {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .args(["-Zunstable-options", "--report-time", threads])
                .args(["--exact", thread::current().name().unwrap()])
                .envs([(IS_CHILD, "1"), ("RUSTC_BOOTSTRAP", "1")]);
            let mut tests = Vec::new();
            run_with_output(&mut command, "tests", &mut tests, &mut Vec::new()).unwrap();
            assert_eq!(tests.len(), 1);
            assert_eq!(tests[0].outcome, Outcome::Skipped("needs a tool".into()));
        }
    }

    #[test]
    fn tests_of_the_dashboard_are_timed() {
        let tests = parse(
            "✔ the theme is kept (1500.25ms)\n✖ logs follow (20.5ms)\nℹ tests 2\nℹ duration_ms 1600.1\n\n\
             ✖ failing tests:\n\n✖ logs follow (20.5ms)\n",
        );
        let entry = |name: &str, duration| (String::new(), name.to_owned(), duration);
        assert_eq!(
            tests,
            [entry("the theme is kept", 1_500), entry("logs follow", 20)]
        );
    }

    #[test]
    fn group_of_dashboard_tests_is_not_counted_as_a_test() {
        let tests = parse("▶ a page\n  ✔ logs follow (20.5ms)\n✔ a page (21.5ms)\n");
        assert_eq!(tests, [(String::new(), "logs follow".to_owned(), 20)]);
    }

    #[test]
    fn tests_of_a_failing_program_are_still_recorded() {
        let script = "echo 'test a ... ok <0.5s>'; echo 'test b ... FAILED <0.25s>' >&2; exit 3";
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut tests = Vec::new();
        let mut sink = Vec::new();
        let error = run_with_output(&mut command, "tests", &mut tests, &mut sink).unwrap_err();
        assert!(error.to_string().contains("exit code 3"), "{error}");
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert!(sink.starts_with(b"test a ... ok"));
    }

    #[test]
    fn leftover_background_process_is_not_waited_for() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!"]);
        let mut sink = Vec::new();
        run_with_output(&mut command, "tests", &mut Vec::new(), &mut sink).unwrap();
        let pid = String::from_utf8(sink).unwrap();
        assert!(
            commands::succeeds("kill", &[pid.trim()]),
            "{pid} still runs"
        );
    }
}
