//! Fingerprints a worker's floating-point behaviour, so that the coordinator can check that all
//! workers of a job compute bit-identical results.

use convoy_common::digest::StateDigest;
use convoy_common::script::ScriptFingerprint;

/// Identifies a worker's floating-point behaviour.
#[derive(Clone, Debug)]
pub struct NumericsClass {
    /// A human-readable description of the libraries, hardware and settings.
    pub description: String,
    /// The digest of the worker's results on fixed input.
    pub canary: StateDigest,
    pub on_gpu: bool,
    /// Set only if the job runs a user's Python script.
    pub script: Option<ScriptFingerprint>,
}

/// The CPU's model name. It is shown to users, because CPUs from different vendors can give
/// different results even with the same instruction set.
pub fn cpu_model() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = info.lines().find(|line| line.starts_with("model name"));
    let model = line.and_then(|line| line.split_once(':'));
    model.map_or("a CPU", |(_, name)| name.trim()).to_owned()
}
