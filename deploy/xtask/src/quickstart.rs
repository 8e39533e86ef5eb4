//! `cargo xtask quickstart`: sets up a fresh clone, builds the programs and trains the demo job.
//! Also `cargo xtask build`, which builds all programs for clusters and benchmarks.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::thread;

use anyhow::{Context, Result};
use convoy_setup::commands::{self, ChildExitError};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::setup;
use crate::steps::{StepOutcome, Steps};
use crate::workspace::{BUILD_SHORTCUTS, EXTENSION_PACKAGE, PROGRAMS, Workspace};

/// The exit codes of `convoy run` after SIGHUP, SIGINT and SIGTERM.
const INTERRUPTED_EXIT_CODES: [u8; 3] = [129, 130, 143];

/// Cargo settings that optimise only what training and loading need. They override
/// [`BUILD_SHORTCUTS`].
const QUICKSTART_SHORTCUTS: &str = "deploy/xtask/quickstart.toml";

/// Runs the quickstart. The training's exit code becomes this process's exit code.
pub(crate) fn run(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    setup::install_all(workspace, custom_libtorch, steps)?;
    let mut build = build_command(workspace, "release");
    build.args(["--config", BUILD_SHORTCUTS]);
    build.args(["--config", QUICKSTART_SHORTCUTS]);
    run_build(&mut build, steps)?;
    let mut convoy = Command::new(workspace.target.join("release/convoy"));
    convoy
        .args([
            "demo",
            "--data",
            &workspace.display_path(&workspace.dataset()),
        ])
        .current_dir(&workspace.root);
    let description = display_command(workspace, &convoy);
    steps.run("training", &description, || {
        train(&mut convoy, &description)
    })
}

/// Builds every program in the profile `release`.
pub(crate) fn build_all(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    setup::install_build_dependencies(workspace, custom_libtorch, steps)?;
    run_build(&mut build_command(workspace, "release"), steps)
}

fn run_build(build: &mut Command, steps: &mut Steps) -> Result<()> {
    steps.run(
        "build",
        "compiling into target/release; the first build is slow",
        || commands::run(build, "the build").map(|()| StepOutcome::Done),
    )
}

/// Builds only the programs and the Python extension: a workspace build would enable test-only
/// features in them.
pub(crate) fn build_command(workspace: &Workspace, profile: &str) -> Command {
    select_programs(workspace.cargo_build(profile))
}

fn select_programs(mut command: Command) -> Command {
    for program in PROGRAMS.iter().chain(&[EXTENSION_PACKAGE]) {
        command.args(["--package", program]);
    }
    command
}

/// The command as a user would type it in the repository root.
fn display_command(workspace: &Workspace, convoy: &Command) -> String {
    let line = commands::command_line(convoy);
    let root = fs::canonicalize(&workspace.root).unwrap_or_else(|_| workspace.root.clone());
    line.replacen(&format!("{}/", root.display()), "", 1)
}

fn train(convoy: &mut Command, command_line: &str) -> Result<StepOutcome> {
    let status =
        run_forwarding_sigterm(convoy).with_context(|| format!("cannot run {command_line}"))?;
    check_exit_status(status, command_line)
}

fn check_exit_status(status: ExitStatus, command_line: &str) -> Result<StepOutcome> {
    if status.success() {
        return Ok(StepOutcome::Done);
    }
    let status_text = commands::describe_status(status);
    let code = commands::shell_exit_code(status);
    let reason = if INTERRUPTED_EXIT_CODES.contains(&code) {
        format!(
            "the training was interrupted ({status_text}); to resume it:\n  {command_line} --resume"
        )
    } else {
        format!(
            "the training failed ({status_text}); to rerun only the training:\n  {command_line}"
        )
    };
    Err(ChildExitError { reason, code }.into())
}

/// Runs `command` to completion. Forwards SIGTERM to it, and ignores Ctrl-C, which the terminal
/// also sends to the child.
fn run_forwarding_sigterm(command: &mut Command) -> Result<ExitStatus> {
    // Register before spawning, or an early signal would terminate only this process.
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let handle = signals.handle();
    let mut child = command.spawn()?;
    let pid = Pid::from_child(&child);
    // A pidfd ensures that the signal cannot reach another process that reuses the pid.
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    thread::scope(|scope| {
        scope.spawn(move || {
            for signal in signals.forever() {
                if signal == SIGTERM {
                    // Fails only if the child has already exited, which `wait` below notices.
                    let _ = pidfd_send_signal(&process, Signal::TERM);
                }
            }
        });
        let status = child.wait();
        handle.close();
        Ok(status?)
    })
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
    fn programs_are_built_without_the_simulation_feature() {
        let workspace = Workspace::locate().unwrap();
        let features = ["tree", "--locked", "--edges", "normal,build,features"];
        let mut tree = select_programs(workspace.cargo(&features));
        let output = commands::capture(&mut tree, "the features of the programs").unwrap();
        assert!(
            output.contains("convoy-journal feature \"default\""),
            "{output}"
        );
        let test_only_feature = output.lines().find(|line| line.contains("\"simulation\""));
        assert_eq!(test_only_feature, None);
    }

    #[test]
    fn failed_training_propagates_exit_code_and_prints_rerun_command() {
        let status = shell("exit 42").status().unwrap();
        let error = check_exit_status(status, "convoy run x").err().unwrap();
        assert!(error.to_string().contains("exit code 42"), "{error}");
        assert!(error.to_string().ends_with("\n  convoy run x"), "{error}");
        assert_eq!(error.downcast_ref::<ChildExitError>().unwrap().code, 42);
    }

    #[test]
    fn interrupted_training_prints_resume_command() {
        let status = shell("exit 130").status().unwrap();
        let error = check_exit_status(status, "convoy run x").err().unwrap();
        assert!(
            error.to_string().ends_with("\n  convoy run x --resume"),
            "{error}"
        );
    }

    #[test]
    fn sigint_is_ignored_and_sigterm_is_forwarded() {
        // The child installs its trap, then sends both signals to this test process.
        let script = "trap 'exit 5' TERM; kill -INT $PPID; kill -TERM $PPID; while :; do :; done";
        assert_eq!(
            run_forwarding_sigterm(&mut shell(script)).unwrap().code(),
            Some(5)
        );
    }
}
