//! The environment variables that workers get in addition to the agent's own.

use convoy_process::nccl;

use crate::interface::interface_name;
use crate::preflight::Environment;
use crate::worker_process::DataPlane;

/// The variables common to all workers on this node. A job's spec may override them.
pub(crate) fn base_environment(plane: &DataPlane, on_gpu: bool) -> Environment {
    // Idle threads of one worker must not spin on the cores of another.
    let mut environment = Environment::from([("OMP_WAIT_POLICY".to_owned(), "passive".to_owned())]);
    if on_gpu {
        // Required for deterministic results; see "Results reproducibility" in the cuBLAS
        // documentation.
        environment.insert("CUBLAS_WORKSPACE_CONFIG".to_owned(), ":4096:8".to_owned());
        // NCCL has no authentication, so restrict it to the interface on which workers listen,
        // unless the operator has configured one. The leading `=` makes NCCL match the exact name.
        let interface = interface_name(plane.listen).or_else(|| interface_name(plane.advertised));
        if let Some(interface) = interface
            && nccl::setting(nccl::INTERFACE).is_none()
        {
            environment.insert(nccl::INTERFACE.to_owned(), format!("={interface}"));
        }
    }
    environment
}
