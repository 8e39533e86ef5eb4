//! Unit tests with CUDA tensors.
//!
//! libtorch looks for CUDA once, when it is first used, and a fault ends the process. So such a
//! test starts its own program again to run it alone, and the other tests stay without a GPU.

use std::process::{self, Command, ExitStatus};
use std::{env, fs, path::Path, thread};

use crate::{CUDA_PART, Counts, SETTING_PREFIX, StandIn, built, driver};

/// How a test ended in its own process.
#[derive(Debug)]
pub struct Rerun {
    /// Of the process.
    pub status: ExitStatus,
    /// All that it printed.
    pub output: String,
    /// As [`StandIn::faults`].
    pub faults: String,
}

/// Begins a test that needs a GPU: `if rerun_with_gpu() { return; }`.
///
/// True once the test has passed in a process of its own; false in that process.
///
/// # Panics
/// If it failed there, or the stand-in caught a fault.
#[must_use]
pub fn rerun_with_gpu() -> bool {
    let Some(rerun) = rerun_on(StandIn::new().traced()) else {
        return false;
    };
    let has_passed = rerun.status.success() && rerun.faults.is_empty();
    assert!(has_passed, "{}\n{}", rerun.status, rerun.output);
    true
}

/// Runs the calling test in a process of its own. In that process it loads the stand-in and
/// returns nothing. Call it on the test's own thread, which has its name.
#[must_use]
pub fn rerun_on(stand_in: StandIn) -> Option<Rerun> {
    if folder().is_some() {
        driver::load(&built(CUDA_PART));
        return None;
    }
    let thread = thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    let ended = Command::new(env::current_exe().expect("the test's program is known"))
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .envs(stand_in.environment())
        .env_remove("CUDA_VISIBLE_DEVICES")
        .output()
        .expect("the test's program starts");
    let output = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    assert!(output.contains("running 1 test"), "{test}: {output}");
    Some(Rerun {
        status: ended.status,
        output,
        faults: stand_in.faults(),
    })
}

/// What all threads ask of the GPU during `work`, after [`rerun_with_gpu`].
pub fn counts_of(work: impl FnOnce()) -> Counts {
    let folder = folder().expect("the test begins with rerun_with_gpu");
    let trace = Path::new(&folder).join(format!("trace.{}", process::id()));
    // The file is made with its first line.
    let read = || fs::read_to_string(&trace).unwrap_or_default();
    let before = read().len();
    work();
    Counts::from_lines(read()[before..].lines())
}

fn folder() -> Option<String> {
    env::var(format!("{SETTING_PREFIX}FOLDER")).ok()
}
