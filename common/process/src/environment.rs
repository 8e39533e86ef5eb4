//! The environment variables that determine how a worker (a training process) computes. Node agents
//! and the CLI commands that replay or check a job all take them from here, so that their workers
//! give the same results.

use std::collections::BTreeMap;

/// Variables that a process gets in addition to those that it inherits.
pub type Environment = BTreeMap<String, String>;

/// The variables that every worker gets, whether or not it belongs to a job.
#[must_use]
pub fn default_environment(on_gpu: bool) -> Environment {
    let mut environment = Environment::new();
    // Idle threads of one worker must not spin on the cores of another.
    environment.insert("OMP_WAIT_POLICY".to_owned(), "passive".to_owned());
    if on_gpu {
        // Required for deterministic results; see "Results reproducibility" in the cuBLAS
        // documentation.
        environment.insert("CUBLAS_WORKSPACE_CONFIG".to_owned(), ":4096:8".to_owned());
    } else {
        // Otherwise a script that asks `torch.cuda.is_available()` would put some of its tensors on
        // a GPU, while its model and batches are on the CPU.
        environment.insert("CUDA_VISIBLE_DEVICES".to_owned(), String::new());
    }
    environment
}

/// The variables of a job's worker. `spec_env`, the spec's `[env]`, overrides the defaults but not
/// the number of threads.
#[must_use]
pub fn job_environment(spec_env: &Environment, threads: u32, on_gpu: bool) -> Environment {
    let mut environment = default_environment(on_gpu);
    environment.extend(spec_env.clone());
    environment.insert("OMP_NUM_THREADS".to_owned(), threads.to_string());
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_on_cpus_sees_no_gpus() {
        let visible =
            |on_gpu| job_environment(&Environment::new(), 1, on_gpu).remove("CUDA_VISIBLE_DEVICES");
        assert_eq!(visible(false), Some(String::new()));
        assert_eq!(visible(true), None);
    }
}
