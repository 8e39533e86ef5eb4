//! NCCL bindings in three layers: `sys` loads the C interface at run time, `result` converts status
//! codes to errors, and `safe` has the RAII wrappers.

mod result;
mod safe;
mod sys;

pub(super) use result::Progress;
pub(super) use safe::{Communicator, Nccl, UniqueId, Version};
