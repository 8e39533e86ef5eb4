//! What the environment of workers has beyond the agent's own.

use convoy_process::nccl;

use crate::interface::name_of;
use crate::life::DataPlane;
use crate::preflight::Environment;

/// What all workers of this node have in common; the spec of a job may say otherwise.
pub(crate) fn shared(plane: &DataPlane, on_gpu: bool) -> Environment {
    // Idle threads of one worker must not spin on the cores of another.
    let mut environment = Environment::from([("OMP_WAIT_POLICY".to_owned(), "passive".to_owned())]);
    if on_gpu {
        // Without it cuBLAS may give other bits each time ("Results reproducibility" in its documentation).
        environment.insert("CUBLAS_WORKSPACE_CONFIG".to_owned(), ":4096:8".to_owned());
        // NCCL listens where the ring does, and asks nobody for a key; unless whoever set up this node knows better.
        let interface = name_of(plane.listen).or_else(|| name_of(plane.advertised));
        if let Some(interface) = interface.filter(|_| nccl::setting(nccl::INTERFACE).is_none()) {
            environment.insert(nccl::INTERFACE.to_owned(), format!("={interface}"));
        }
    }
    environment
}
