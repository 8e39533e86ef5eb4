//! Runs `convoy-worker --check` before the first worker starts, so that a problem such as a missing
//! library is reported once, with a hint, instead of crashing every worker.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use convoy_common::diagnostic::ERROR_PREFIX;
use convoy_process::python::PythonNotFound;
use convoy_process::{Environment, ExitDescription, STARTUP_TIMEOUT, SpawnError, Spawner};
use convoy_setup::libtorch::{self, SETUP_HINT, VERSION as LIBTORCH_VERSION};
use tokio::sync::Mutex;

use crate::check_process;
use crate::errors::error_text;
use crate::log_file::LogFile;

const CHECK_FLAG: &str = "--check";

const PYTHON_CHECK: &str = "import sys, torch; torch.ones(1, device=sys.argv[1]).item(); print('torch', torch.__version__)";

/// The flag that makes a worker use a GPU.
pub(crate) const GPU_FLAG: &str = "--gpu";

/// The dynamic linker's error for a missing library, followed by the library's name.
const MISSING_LIBRARY_PREFIX: &str = "error while loading shared libraries: ";

/// The linker's error for a library of the wrong version, followed by the symbol.
const UNDEFINED_SYMBOL_PREFIX: &str = "undefined symbol: ";

/// Precedes `UNDEFINED_SYMBOL_PREFIX`, or appears alone if the linker names no symbol.
const SYMBOL_LOOKUP_PREFIX: &str = "symbol lookup error: ";

/// The library that a CPU-only libtorch lacks. Workers load it themselves, and those of every build
/// name this file if they can't.
const CUDA_LIBRARY: &str = "libtorch_cuda.so";

/// Why the worker binary, or the node's Python, failed its check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckFailure {
    #[error("cannot write {path}: {source}")]
    Log { path: PathBuf, source: io::Error },
    #[error("{0}; use --worker-binary to choose another worker binary")]
    Spawn(#[from] SpawnError),
    #[error("{program} {CHECK_FLAG} did not respond within {} s; its output is in {log}. If libraries load slowly here, raise {}", STARTUP_TIMEOUT.get().as_secs(), STARTUP_TIMEOUT.name)]
    TimedOut { program: PathBuf, log: PathBuf },
    #[error("{}", error_text(.0))]
    Libtorch(anyhow::Error),
    #[error("{0}, or set `python` in the configuration file of this node's agent")]
    Python(#[from] PythonNotFound),
    #[error("{reason}")]
    Failed {
        reason: String,
        cause: Cause,
        last_lines: Vec<String>,
        log: PathBuf,
    },
}

/// What a check's output shows about its failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// On a GPU node, a CPU-only libtorch counts as missing.
    MissingLibtorch,
    Other,
}

impl CheckFailure {
    pub(crate) fn lacks_libtorch(&self) -> bool {
        matches!(self, Self::Failed { cause, .. } if *cause == Cause::MissingLibtorch)
    }
}

/// The parameters of one check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Check<'a> {
    pub(crate) program: &'a Path,
    /// The job's `env`. It is the cache key for results, since nothing else in a job affects them.
    pub(crate) job_env: &'a Environment,
    /// All variables that are added to the agent's environment.
    pub(crate) environment: &'a Environment,
    pub(crate) on_gpu: bool,
    /// The folder for the output, `worker-check.log`.
    pub(crate) folder: &'a Path,
}

/// Remembers the job environments with which the check has passed.
#[derive(Debug, Default)]
pub(crate) struct Preflight {
    passed: Mutex<BTreeSet<Environment>>,
}

impl Preflight {
    /// Runs the check unless it has already passed with this job environment. Concurrent callers
    /// share one check. Dropping the future kills the process.
    pub(crate) async fn ensure(
        &self,
        spawner: &Spawner,
        check: Check<'_>,
    ) -> Result<(), CheckFailure> {
        let mut passed = self.passed.lock().await;
        if !passed.contains(check.job_env) {
            run(spawner, check).await?;
            passed.insert(check.job_env.clone());
        }
        Ok(())
    }

    /// Runs the check regardless of cached results, blocking worker starts meanwhile. A failure
    /// clears the cache.
    pub(crate) async fn recheck(
        &self,
        spawner: &Spawner,
        check: Check<'_>,
    ) -> Result<(), CheckFailure> {
        let mut passed = self.passed.lock().await;
        let result = run(spawner, check).await;
        match &result {
            Ok(()) => {
                passed.insert(check.job_env.clone());
            }
            Err(_) => passed.clear(),
        }
        result
    }
}

/// Builds the worker command. libtorch is located on every call, so installing it needs no agent
/// restart.
pub(crate) fn worker_command(program: &Path) -> Result<Command, CheckFailure> {
    let mut command = Command::new(program);
    command.envs(libtorch::environment().map_err(CheckFailure::Libtorch)?);
    Ok(command)
}

/// Checks that the Python interpreter `check.program` can import torch and compute with it.
pub(crate) async fn check_python(spawner: &Spawner, check: Check<'_>) -> Result<(), CheckFailure> {
    let mut command = Command::new(check.program);
    let device = if check.on_gpu { "cuda" } else { "cpu" };
    // Python imports from its working folder, so other users must not be able to write there.
    command.args(["-c", PYTHON_CHECK, device]).current_dir("/");
    run_command(spawner, command, check).await
}

async fn run(spawner: &Spawner, check: Check<'_>) -> Result<(), CheckFailure> {
    let mut command = worker_command(check.program)?;
    command
        .arg(CHECK_FLAG)
        .args(check.on_gpu.then_some(GPU_FLAG));
    run_command(spawner, command, check).await
}

async fn run_command(
    spawner: &Spawner,
    mut command: Command,
    check: Check<'_>,
) -> Result<(), CheckFailure> {
    let (program, log_path) = (check.program, check.folder.join("worker-check.log"));
    command.envs(check.environment).stdin(Stdio::null());
    let mut open = |path: PathBuf| {
        let log = LogFile::open_at(path)?;
        command.stdout(log.writer()?).stderr(log.writer()?);
        io::Result::Ok(log)
    };
    let log = open(log_path.clone()).map_err(|source| CheckFailure::Log {
        path: log_path,
        source,
    })?;
    let Some(exit) = check_process::run(spawner, command, STARTUP_TIMEOUT.get()).await? else {
        return Err(CheckFailure::TimedOut {
            program: program.to_owned(),
            log: log.path,
        });
    };
    let last_lines = log.last_lines();
    if exit.success {
        tracing::info!(answer = last_lines.last(), "the worker binary is ready");
        return Ok(());
    }
    let (cause, reason) = explain(program, &exit, &last_lines);
    Err(CheckFailure::Failed {
        reason,
        cause,
        last_lines,
        log: log.path,
    })
}

/// Describes the failure in one sentence. Uses the first of these that the output contains: a
/// missing library, a missing symbol, the worker's own error message, or the last non-empty line.
fn explain(program: &Path, exit: &ExitDescription, last_lines: &[String]) -> (Cause, String) {
    let text_after = |text: &str| {
        let mut lines = last_lines.iter();
        lines.find_map(|line| Some(line.split_once(text)?.1))
    };
    if let Some(detail) = text_after(MISSING_LIBRARY_PREFIX) {
        let library = detail.split(':').next().unwrap_or(detail);
        return missing_library(library, program);
    }
    if let Some(detail) =
        text_after(UNDEFINED_SYMBOL_PREFIX).or_else(|| text_after(SYMBOL_LOOKUP_PREFIX))
    {
        return (Cause::Other, version_mismatch(detail, program));
    }
    let last_non_empty_line = || last_lines.iter().rfind(|line| !line.trim().is_empty());
    match worker_error(last_lines).or_else(|| last_non_empty_line().cloned()) {
        Some(text) if text.contains(CUDA_LIBRARY) => (Cause::MissingLibtorch, text),
        Some(text) => (Cause::Other, text),
        None => {
            let program = program.display();
            let reason = format!("{program} {CHECK_FLAG} ended with {exit} and printed nothing");
            (Cause::Other, reason)
        }
    }
}

/// The worker's error with its causes and hints, on one line.
fn worker_error(last_lines: &[String]) -> Option<String> {
    let mut lines = last_lines.iter();
    let headline = lines.find_map(|line| line.strip_prefix(ERROR_PREFIX))?;
    let details = lines.map_while(|line| line.strip_prefix("  "));
    Some(Vec::from_iter([headline].into_iter().chain(details)).join("; "))
}

fn missing_library(library: &str, program: &Path) -> (Cause, String) {
    let is_libtorch = ["libtorch", "libc10", "libgomp"]
        .iter()
        .any(|start| library.starts_with(start));
    if is_libtorch {
        let missing = format!("libtorch {LIBTORCH_VERSION} was not found ({library} is missing)");
        return (Cause::MissingLibtorch, format!("{missing}: {SETUP_HINT}"));
    }
    let reason = format!(
        "{} needs the library {library}, which is missing: install it, or add its folder to \
         LD_LIBRARY_PATH",
        program.display()
    );
    (Cause::Other, reason)
}

/// The message for libraries that loaded but lack the symbol in `detail`.
fn version_mismatch(detail: &str, program: &Path) -> String {
    format!(
        "{} was built for libtorch {LIBTORCH_VERSION}, but the installed libraries lack \
         {detail}; run `convoy setup`, or set CONVOY_LIBTORCH to the folder of libtorch \
         {LIBTORCH_VERSION}",
        program.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explained(output: &str) -> (Cause, String) {
        let exit = ExitDescription {
            success: false,
            message: "exit code 1".to_owned(),
            status: None,
        };
        let lines: Vec<_> = output.lines().map(str::to_owned).collect();
        explain(Path::new("/bin/convoy-worker"), &exit, &lines)
    }

    fn check(output: &str, expected: &str) {
        assert_eq!(explained(output).1, expected);
    }

    #[test]
    fn only_a_library_of_libtorch_counts_as_missing_libtorch() {
        let linker = |library| format!("worker: {MISSING_LIBRARY_PREFIX}{library}: cannot open");
        assert_eq!(explained(&linker("libc10.so")).0, Cause::MissingLibtorch);
        assert_eq!(explained(&linker("libstdc++.so.6")).0, Cause::Other);
        let cpu_only = "error: cannot find /lib/libtorch_cuda.so";
        assert_eq!(explained(cpu_only).0, Cause::MissingLibtorch);
        assert_eq!(explained("error: no GPU").0, Cause::Other);
    }

    #[test]
    fn missing_libtorch_is_reported_with_a_hint() {
        check(
            "/bin/convoy-worker: error while loading shared libraries: libtorch_cpu.so: cannot open shared object file: \
             No such file or directory",
            &format!("libtorch 2.11.0 was not found (libtorch_cpu.so is missing): {SETUP_HINT}"),
        );
    }

    #[test]
    fn other_missing_library_is_named() {
        check(
            "convoy-worker: error while loading shared libraries: libstdc++.so.6: cannot open shared object file",
            "/bin/convoy-worker needs the library libstdc++.so.6, which is missing: install it, \
             or add its folder to LD_LIBRARY_PATH",
        );
    }

    #[test]
    fn version_mismatch_names_the_missing_symbol() {
        let expected = |symbol: &str| {
            format!(
                "/bin/convoy-worker was built for libtorch 2.11.0, but the installed libraries lack {symbol}; \
                 run `convoy setup`, or set CONVOY_LIBTORCH to the folder of libtorch 2.11.0"
            )
        };
        check(
            "/bin/convoy-worker: symbol lookup error: /bin/convoy-worker: undefined symbol: _ZN2at4sumE",
            &expected("_ZN2at4sumE"),
        );
        check(
            "/bin/convoy-worker: symbol lookup error: /lib/libtorch_cpu.so: no version information",
            &expected("/lib/libtorch_cpu.so: no version information"),
        );
    }

    #[test]
    fn worker_error_line_takes_precedence() {
        check(
            "loading\nerror: libtorch 2.10.0 found, 2.11.0 needed\n\nnote",
            "libtorch 2.10.0 found, 2.11.0 needed",
        );
        check("error: no GPU\n  hint: add one", "no GPU; hint: add one");
        check("a line\nthe last word\n \n", "the last word");
        check(
            "",
            "/bin/convoy-worker --check ended with exit code 1 and printed nothing",
        );
    }
}
