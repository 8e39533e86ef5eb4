//! Runs external programs, with errors that include the command line needed to reproduce a failure.

use std::fmt;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};

use anyhow::{Context, Result, bail};

/// Lines of a failed program's output to include in the error; enough for pip and apt.
const ERROR_TAIL_LINES: usize = 12;

/// A child program failed, and this program should exit with the same code.
#[derive(Debug)]
pub struct ChildExitError {
    pub reason: String,
    /// 1 to 255.
    pub code: u8,
}

impl fmt::Display for ChildExitError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.reason)
    }
}

impl std::error::Error for ChildExitError {}

/// The code of a [`ChildExitError`], or 1 for any other error.
pub fn exit_code_of(error: &anyhow::Error) -> ExitCode {
    error
        .downcast_ref::<ChildExitError>()
        .map_or(ExitCode::FAILURE, |child_error| {
            ExitCode::from(child_error.code)
        })
}

/// Runs a program without capturing its output. `subject` names the step in errors.
pub fn run(command: &mut Command, subject: &str) -> Result<()> {
    let status = command
        .status()
        .with_context(|| spawn_error_message(command, subject))?;
    check_status(status, command, subject)
}

/// Turns a failed exit status into an error that includes the command line.
pub fn check_status(status: ExitStatus, command: &Command, subject: &str) -> Result<()> {
    if status.success() {
        return Ok(());
    }
    bail!(
        "{subject} failed ({}); to rerun only this command:\n  {}",
        describe_status(status),
        command_line(command)
    )
}

/// Runs a program and returns what it printed to stdout; an error ends with the last lines of both
/// streams.
pub fn capture(command: &mut Command, subject: &str) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| spawn_error_message(command, subject))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        return Ok(stdout.into_owned());
    }
    let combined = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    let lines: Vec<&str> = combined
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    let last = &lines[lines.len().saturating_sub(ERROR_TAIL_LINES)..];
    bail!(
        "{subject} failed ({}): {}\n    {}",
        describe_status(output.status),
        command_line(command),
        last.join("\n    ")
    )
}

/// Whether a program starts and exits successfully. Its output is discarded.
pub fn succeeds(program: &str, arguments: &[&str]) -> bool {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// "exit code 3" or "killed by signal 9".
pub fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// The exit code a shell would show for `status`.
pub fn shell_exit_code(status: ExitStatus) -> u8 {
    let code = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal))
        .unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}

/// Formats the command for a shell, preceded by the environment variables that it sets.
pub fn command_line(command: &Command) -> String {
    let mut words: Vec<String> = Vec::new();
    for (name, value) in command.get_envs() {
        if let Some(value) = value {
            words.push(format!(
                "{}={}",
                name.to_string_lossy(),
                shell_quote(&value.to_string_lossy())
            ));
        }
    }
    let program = Path::new(command.get_program());
    let program_name = if program.file_name().is_some_and(|name| name == "cargo") {
        "cargo".to_owned()
    } else {
        program.display().to_string()
    };
    words.push(shell_quote(&program_name));
    words.extend(
        command
            .get_args()
            .map(|argument| shell_quote(&argument.to_string_lossy())),
    );
    words.join(" ")
}

/// Quotes `word` if a shell would not read it as one word.
#[must_use]
pub fn shell_quote(word: &str) -> String {
    let is_safe = |letter: char| letter.is_ascii_alphanumeric() || "-_./:=@,+%".contains(letter);
    if !word.is_empty() && word.chars().all(is_safe) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// The error message for a program that could not be started. `subject` names the step.
pub fn spawn_error_message(command: &Command, subject: &str) -> String {
    format!(
        "{subject}: cannot start {}",
        command.get_program().to_string_lossy()
    )
}

/// Whether the error means that the program was not found.
pub fn is_missing_program(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|source| source.kind() == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn failed_capture_includes_the_programs_output() {
        let error = capture(
            &mut shell("echo no route to host >&2; exit 7"),
            "the download",
        )
        .unwrap_err();
        let text = error.to_string();
        assert!(text.contains("the download failed (exit code 7)"), "{text}");
        assert!(text.contains("no route to host"), "{text}");
    }

    #[test]
    fn failed_run_includes_the_command_line() {
        let mut command = shell("exit 3");
        command.env("BINARIES", "/a b");
        let text = run(&mut command, "unit tests").unwrap_err().to_string();
        assert!(text.contains("unit tests failed (exit code 3)"), "{text}");
        assert!(text.contains("BINARIES='/a b' sh -c 'exit 3'"), "{text}");
    }

    #[test]
    fn missing_program_is_distinguished_from_a_failing_one() {
        let missing = capture(&mut Command::new("no-such-program-here"), "x").unwrap_err();
        assert!(is_missing_program(&missing));
        assert!(!is_missing_program(
            &capture(&mut shell("exit 1"), "x").unwrap_err()
        ));
    }

    #[test]
    fn exit_code_of_a_killed_program_is_the_one_shells_show() {
        assert_eq!(shell_exit_code(shell("exit 4").status().unwrap()), 4);
        assert_eq!(
            shell_exit_code(shell("kill -TERM $$").status().unwrap()),
            128 + 15
        );
    }
}
