//! The kernels that both engines run.
