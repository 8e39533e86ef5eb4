//! Runs the shell sessions of a transcript, and compares their output with it.
//!
//! ```text
//! ## the name of a mistake
//! $ a command
//! all its output, in which [..] matches any part of a line
//! [exit code 2]
//! fix$ a command that must succeed, whatever it prints
//! ```
//!
//! Each mistake starts in a new folder, which the output shows as `$PWD`. To record the current
//! output, set the variable [`WRITE_VARIABLE`], and read the diff.

use std::path::Path;
use std::{env, fs};

use harness::{Run, RunOutcome, TestFolder, binary, isolated};

const WRITE_VARIABLE: &str = "CONVOY_WRITE_TRANSCRIPTS";
const TITLE_PREFIX: &str = "## ";
const COMMAND_PREFIX: &str = "$ ";
const FIX_PREFIX: &str = "fix$ ";
const WILDCARD: &str = "[..]";

/// Checks every mistake of `mistakes/NAME.txt`, each in a folder from `project`.
pub(super) fn check_transcript(name: &str, coordinators: &str, project: fn() -> TestFolder) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("processes/mistakes");
    let path = folder.join(format!("{name}.txt"));
    let text = fs::read_to_string(&path).unwrap();
    let lines = Vec::from_iter(text.lines().filter(|line| !line.is_empty()));
    let is_recording = env::var_os(WRITE_VARIABLE).is_some();

    let mut recorded = Vec::new();
    for expected in lines.chunk_by(|_, next| !next.starts_with(TITLE_PREFIX)) {
        let shell = Shell {
            folder: project(),
            coordinators,
        };
        let actual = shell.replay(expected).join("\n");
        let expected = expected.join("\n");
        assert!(
            is_recording || actual == expected,
            "expected:\n{expected}\n\nactual:\n{actual}\n\n{WRITE_VARIABLE}=1 records this"
        );
        let is_reported = actual.contains("\nerror: ") || actual.contains("\nwarning: ");
        assert!(is_reported, "this is no mistake:\n{actual}");
        assert!(actual.contains(FIX_PREFIX), "it has no fix:\n{actual}");
        recorded.push(actual + "\n");
    }
    if is_recording {
        fs::write(path, recorded.join("\n")).unwrap();
    }
}

struct Shell<'a> {
    folder: TestFolder,
    coordinators: &'a str,
}

impl Shell<'_> {
    /// Runs the commands among `expected`, and returns the session in the same format.
    fn replay(&self, expected: &[&str]) -> Vec<String> {
        let mut session = vec![expected[0].to_owned()];
        for line in expected {
            if let Some(command) = line.strip_prefix(COMMAND_PREFIX) {
                session.push((*line).to_owned());
                let output = self.output_lines(&self.run(command));
                session.extend(output.into_iter().map(|line| keep_pattern(line, expected)));
            } else if let Some(command) = line.strip_prefix(FIX_PREFIX) {
                session.push((*line).to_owned());
                let outcome = self.run(command);
                assert_eq!(outcome.code, Some(0), "{session:#?}\n{}", outcome.text);
            }
        }
        session
    }

    fn run(&self, command: &str) -> RunOutcome {
        let folder = self.folder.path();
        let mut path = binary("convoy").parent().unwrap().as_os_str().to_owned();
        path.push(":");
        path.push(env::var_os("PATH").unwrap());
        let mut shell = isolated("sh");
        // With one stream, the lines keep their order.
        shell.args(["-c", &format!("exec 2>&1; {command}")]);
        shell.current_dir(folder).env("PATH", path);
        shell.env("XDG_DATA_HOME", folder.join(".home"));
        shell.env("CONVOY_CACHE", folder.join(".cache"));
        shell.env("CONVOY_COORDINATORS", self.coordinators);
        shell.env_remove("RUST_BACKTRACE");
        Run::start(shell, folder).wait()
    }

    fn output_lines(&self, outcome: &RunOutcome) -> Vec<String> {
        let folder = self.folder.path().to_str().unwrap();
        // Python versions underline the lines of a traceback differently. This also drops empty
        // lines.
        let is_underline = |line: &str| line.trim_matches([' ', '^', '~']).is_empty();
        // Whether a job is seen in the queue, and its status printed, depends on timing.
        let is_status = |line: &str| line.starts_with("job ");
        let lines = outcome.text.lines();
        let lines = lines.filter(|line| !is_underline(line) && !is_status(line));
        let mut lines = Vec::from_iter(lines.map(|line| line.trim_end().replace(folder, "$PWD")));
        match outcome.code.unwrap() {
            0 => {}
            code => lines.push(format!("[exit code {code}]")),
        }
        lines
    }
}

/// The expected line that `line` matches, with its wildcards, or else `line` itself.
fn keep_pattern(line: String, expected: &[&str]) -> String {
    let pattern = expected.iter().find(|pattern| matches(pattern, &line));
    pattern.map_or(line, |pattern| (*pattern).to_owned())
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest_of_pattern)) = pattern.split_once(WILDCARD) else {
        return pattern == line;
    };
    let Some(rest) = line.strip_prefix(start) else {
        return false;
    };
    let mut suffixes = (0..=rest.len()).filter_map(|offset| rest.get(offset..));
    suffixes.any(|suffix| matches(rest_of_pattern, suffix))
}
