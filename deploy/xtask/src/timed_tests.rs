//! Test programs whose output is shown as it comes, and read for how each test ended and how
//! long it took.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use convoy_setup::commands;

/// How long the output of a program that has ended may still be on its way.
const REST: Duration = Duration::from_secs(1);

/// One test that was run.
#[derive(Debug, PartialEq)]
pub(crate) struct TimedTest {
    /// The program that it is part of.
    pub(crate) program: String,
    /// As the program names it.
    pub(crate) name: String,
    /// How long it ran, beside others or alone.
    pub(crate) took: Duration,
    pub(crate) outcome: Outcome,
}

/// How a test ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    /// The machine lacks what it needs; with the test's own reason.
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

/// Runs `command` with its output shown, and adds every test that ended to `tests`, also where one fails.
pub(crate) fn run(command: &mut Command, subject: &str, tests: &mut Vec<TimedTest>) -> Result<()> {
    run_shown(command, subject, tests, &mut io::stdout())
}

fn run_shown(
    command: &mut Command,
    subject: &str,
    tests: &mut Vec<TimedTest>,
    shown: &mut dyn Write,
) -> Result<()> {
    // One pipe for both streams, so that cargo's word on which program runs comes before that program's tests.
    let (output, input) = io::pipe()?;
    command.stdout(input.try_clone()?).stderr(input);
    let child = command.spawn();
    // Reading ends when nobody can write any more, so this process must not keep its ends.
    command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    let mut child = child.with_context(|| commands::spawn_error_message(command, subject))?;
    let parts = parts_of(output);
    let mut reader = Reader {
        program: subject.to_owned(),
        ..Reader::default()
    };
    loop {
        match parts.recv_timeout(REST) {
            Ok(part) => {
                shown.write_all(&part)?;
                shown.flush()?;
                tests.extend(reader.read(&part));
            }
            Err(RecvTimeoutError::Disconnected) => break,
            // What it left behind may hold the pipe for ever.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_some() => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    commands::check_status(child.wait()?, command, subject)
}

/// What comes out of a pipe, read by a thread of its own.
fn parts_of(mut output: PipeReader) -> Receiver<Vec<u8>> {
    let (sender, parts) = channel();
    thread::spawn(move || {
        let mut buffer = [0; 8 << 10];
        while let Ok(count @ 1..) = output.read(&mut buffer) {
            if sender.send(buffer[..count].to_vec()).is_err() {
                break;
            }
        }
    });
    parts
}

/// What was printed so far, as far as later lines need it.
#[derive(Default)]
struct Reader {
    program: String,
    /// The test that was announced last.
    test: String,
    /// The line that is not complete yet.
    line: Vec<u8>,
    /// Node shows tests that failed once more at its end.
    is_repeated: bool,
    /// Node's current group of tests, whose end looks like that of a test.
    group: String,
    /// The reasons of tests that reported a skip and have not ended yet, by their names.
    skipped: BTreeMap<String, String>,
    /// The beginning of a line that such a report interrupted.
    interrupted: String,
}

impl Reader {
    fn read(&mut self, bytes: &[u8]) -> Vec<TimedTest> {
        self.line.extend(bytes);
        let Some(end) = self.line.iter().rposition(|byte| *byte == b'\n') else {
            return Vec::new();
        };
        let rest = self.line.split_off(end + 1);
        let complete = std::mem::replace(&mut self.line, rest);
        let text = String::from_utf8_lossy(&complete);
        text.lines().filter_map(|line| self.line(line)).collect()
    }

    fn line(&mut self, line: &str) -> Option<TimedTest> {
        if let Some((before, report)) = line.split_once(convoy_skip::MARKER)
            && let Some((test, reason)) = report.split_once(convoy_skip::SEPARATOR)
        {
            self.skipped.insert(test.to_owned(), reason.to_owned());
            self.interrupted.push_str(before);
            return None;
        }
        let line = &(std::mem::take(&mut self.interrupted) + line);
        if let Some(program) = program(line) {
            program.clone_into(&mut self.program);
            return None;
        }
        self.is_repeated |= line.trim() == "✖ failing tests:";
        if let Some(group) = line.strip_prefix("▶ ") {
            group.clone_into(&mut self.group);
        }
        if let Some((name, took, outcome)) = ended_in_node(line) {
            let is_test = !self.is_repeated && name != self.group;
            return is_test.then(|| self.timed(name, took, outcome));
        }
        // What a test prints may stand between its name and how it ended.
        if let Some((name, _)) = line
            .strip_prefix("test ")
            .and_then(|line| line.split_once(" ... "))
        {
            name.clone_into(&mut self.test);
        }
        let (took, has_passed) = ended_in_rust(line)?;
        let outcome = match (has_passed, self.skipped.remove(&self.test)) {
            (false, _) => Outcome::Failed,
            (true, Some(reason)) => Outcome::Skipped(reason),
            (true, None) => Outcome::Passed,
        };
        Some(self.timed(&self.test, took, outcome))
    }

    fn timed(&self, name: &str, took: Duration, outcome: Outcome) -> TimedTest {
        TimedTest {
            program: self.program.clone(),
            name: name.to_owned(),
            took,
            outcome,
        }
    }
}

/// `     Running unittests src/lib.rs (target/ci/deps/convoy_common-0123456789abcdef)`
fn program(line: &str) -> Option<&str> {
    let (_, path) = line
        .trim_start()
        .strip_prefix("Running ")?
        .rsplit_once('(')?;
    let file = path.strip_suffix(')')?.rsplit('/').next()?;
    Some(file.rsplit_once('-').map_or(file, |(name, _)| name))
}

/// `test tests::name ... ok <0.012s>`; with whether it says `ok`.
fn ended_in_rust(line: &str) -> Option<(Duration, bool)> {
    let (before, seconds) = line.strip_suffix("s>")?.rsplit_once(" <")?;
    let has_passed = before.ends_with("ok");
    let is_end = has_passed || before.ends_with("FAILED");
    Some((duration(seconds, 1.0).filter(|_| is_end)?, has_passed))
}

/// `✔ what is so (1234.5ms)`, or `﹣ what is so (0.5ms) # why it was skipped`
fn ended_in_node(line: &str) -> Option<(&str, Duration, Outcome)> {
    let line = line.trim_start();
    let rest = line.strip_prefix(['✔', '✖', '﹣'])?;
    let (timed, note) = rest.rsplit_once("ms)")?;
    let (name, milliseconds) = timed.rsplit_once(" (")?;
    let outcome = match line.chars().next()? {
        '✔' => Outcome::Passed,
        '✖' => Outcome::Failed,
        _ => Outcome::Skipped(note.trim_start_matches([' ', '#']).to_owned()),
    };
    Some((name.trim(), duration(milliseconds, 1e-3)?, outcome))
}

fn duration(number: &str, unit: f64) -> Option<Duration> {
    let number: f64 = number.parse().ok()?;
    Duration::try_from_secs_f64(number * unit).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(String, String, u128)> {
        let mut reader = Reader::default();
        let mut tests = Vec::new();
        // However the output is cut into parts.
        for part in text.as_bytes().chunks(7) {
            tests.extend(reader.read(part));
        }
        let told = tests.into_iter();
        told.map(|test| (test.program, test.name, test.took.as_millis()))
            .collect()
    }

    #[test]
    fn tests_are_named_with_their_program_and_timed() {
        let tests = read(
            "     Running unittests src/lib.rs (target/ci/deps/convoy_common-0a1b)\n\nrunning 3 tests\n\
             test ids::tests::a ... ok <0.012s>\ntest b ... FAILED <1.500s>\ntest c ... ignored, minutes\n\
             test result: FAILED. 1 passed; 1 failed; 1 ignored\n",
        );
        let told = |name: &str, took| ("convoy_common".to_owned(), name.to_owned(), took);
        assert_eq!(tests, [told("ids::tests::a", 12), told("b", 1_500)]);
    }

    #[test]
    fn what_a_test_prints_hides_neither_its_name_nor_its_end() {
        let tests = read("test slow ... 30 schedules <fast>\n  2 seen\nok <31.000s>\n");
        assert_eq!(tests, [(String::new(), "slow".to_owned(), 31_000)]);
    }

    fn outcomes(text: &str) -> Vec<Outcome> {
        let tests = Reader::default().read(text.as_bytes());
        tests.into_iter().map(|test| test.outcome).collect()
    }

    #[test]
    fn skip_counts_for_its_own_test_wherever_it_interrupts_the_output() {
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
            return convoy_skip::say_skipped("needs\na tool");
        }
        for threads in ["--test-threads=1", "--test-threads=2"] {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .args(["-Zunstable-options", "--report-time", threads])
                .args(["--exact", thread::current().name().unwrap()])
                .envs([(IS_CHILD, "1"), ("RUSTC_BOOTSTRAP", "1")]);
            let mut tests = Vec::new();
            run_shown(&mut command, "tests", &mut tests, &mut Vec::new()).unwrap();
            assert_eq!(tests.len(), 1);
            assert_eq!(tests[0].outcome, Outcome::Skipped("needs a tool".into()));
        }
    }

    #[test]
    fn tests_of_the_dashboard_are_timed() {
        let tests = read(
            "✔ the theme is kept (1500.25ms)\n✖ logs follow (20.5ms)\nℹ tests 2\nℹ duration_ms 1600.1\n\n\
             ✖ failing tests:\n\n✖ logs follow (20.5ms)\n",
        );
        let told = |name: &str, took| (String::new(), name.to_owned(), took);
        assert_eq!(
            tests,
            [told("the theme is kept", 1_500), told("logs follow", 20)]
        );
    }

    #[test]
    fn group_of_dashboard_tests_is_not_counted_as_a_test() {
        let tests = read("▶ a page\n  ✔ logs follow (20.5ms)\n✔ a page (21.5ms)\n");
        assert_eq!(tests, [(String::new(), "logs follow".to_owned(), 20)]);
    }

    #[test]
    fn failing_program_has_its_tests_told() {
        let script = "echo 'test a ... ok <0.5s>'; echo 'test b ... FAILED <0.25s>' >&2; exit 3";
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut tests = Vec::new();
        let mut shown = Vec::new();
        let error = run_shown(&mut command, "tests", &mut tests, &mut shown).unwrap_err();
        assert!(error.to_string().contains("exit code 3"), "{error}");
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert!(shown.starts_with(b"test a ... ok"));
    }

    #[test]
    fn program_that_leaves_a_process_behind_is_not_waited_for() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!"]);
        let mut shown = Vec::new();
        run_shown(&mut command, "tests", &mut Vec::new(), &mut shown).unwrap();
        let pid = String::from_utf8(shown).unwrap();
        assert!(
            commands::succeeds("kill", &[pid.trim()]),
            "{pid} still runs"
        );
    }
}
