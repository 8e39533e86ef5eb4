//! The environment variables of workers that depend on this node's network.

use convoy_process::{Environment, nccl};

use crate::interface::interface_name;
use crate::worker_process::DataPlane;

/// The variables common to all workers on this node. A job's spec may override them.
pub(crate) fn network_environment(plane: &DataPlane, on_gpu: bool) -> Environment {
    let mut environment = Environment::new();
    if on_gpu {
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
