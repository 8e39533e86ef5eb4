//! Runs a unit test that uses CUDA tensors in a subprocess with the GPU stand-in.
//!
//! libtorch detects CUDA only once, on first use, and a fault caught by the stand-in terminates the
//! process. So the test re-executes its binary to run alone, and other tests see no GPU.

use std::process::{self, Command, ExitStatus};
use std::{env, fs, path::Path, thread};

use crate::{GpuCounts, LIBTORCH_CUDA, SETTING_PREFIX, StandIn, artifact_path, driver};

/// The result of running a test in a subprocess.
#[derive(Debug)]
pub struct Rerun {
    pub status: ExitStatus,
    /// Stdout followed by stderr.
    pub output: String,
    /// See [`StandIn::faults`].
    pub faults: String,
}

/// Call this at the start of a test that needs a GPU: `if rerun_with_gpu() { return; }`.
///
/// Returns true in the parent, once the test has passed in the subprocess, and false in the
/// subprocess.
///
/// # Panics
/// If the test failed in the subprocess, or the stand-in caught a fault.
#[must_use]
pub fn rerun_with_gpu() -> bool {
    let Some(rerun) = rerun_on(StandIn::new().traced()) else {
        return false;
    };
    let has_passed = rerun.status.success() && rerun.faults.is_empty();
    assert!(has_passed, "{}\n{}", rerun.status, rerun.output);
    true
}

/// Reruns the calling test in a subprocess. In that subprocess, loads the stand-in and returns
/// `None`. Must be called on the test's own thread, whose name identifies the test.
#[must_use]
pub fn rerun_on(stand_in: StandIn) -> Option<Rerun> {
    if folder().is_some() {
        driver::load(&artifact_path(LIBTORCH_CUDA));
        return None;
    }
    let thread = thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    let outcome = Command::new(env::current_exe().expect("the test's program is known"))
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .envs(stand_in.environment())
        .env_remove("CUDA_VISIBLE_DEVICES")
        .output()
        .expect("the test's program starts");
    let output = String::from_utf8_lossy(&[outcome.stdout, outcome.stderr].concat()).into_owned();
    assert!(output.contains("running 1 test"), "{test}: {output}");
    Some(Rerun {
        status: outcome.status,
        output,
        faults: stand_in.faults(),
    })
}

/// Counts the GPU operations of all threads during `work`. Requires [`rerun_with_gpu`].
pub fn count_gpu_work(work: impl FnOnce()) -> GpuCounts {
    let folder = folder().expect("the test begins with rerun_with_gpu");
    let trace = Path::new(&folder).join(format!("trace.{}", process::id()));
    // The file does not exist until the first operation is traced.
    let read = || fs::read_to_string(&trace).unwrap_or_default();
    let start_offset = read().len();
    work();
    GpuCounts::from_lines(read()[start_offset..].lines())
}

fn folder() -> Option<String> {
    env::var(format!("{SETTING_PREFIX}FOLDER")).ok()
}
