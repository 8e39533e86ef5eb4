//! Child processes that never outlive their parent, the limits they inherit, and how they exited.
//!
//! The parent's side is [`Spawner`] and [`Child`], the child's side is [`die_with_parent`], called first thing in `main`.
//!
//! **Invariant:** whatever ends the parent, `SIGKILL` included, the kernel then signals every child started here that
//! called [`die_with_parent`]; there is no moment between fork and that call in which a child can be forgotten.
//!
//! **Invariant:** every child is waited for, so none stays behind as a zombie while its parent lives, and a signal is
//! never sent to a process id that may already belong to someone else.

mod cgroups;
mod child;
mod end_request;
mod exit;
mod forced_end;
pub mod gpus;
pub mod nccl;
mod open_files;
mod parent_death;
mod resources;
mod sibling;
mod spawner;
mod timeouts;

#[cfg(test)]
mod tests;

pub use cgroups::cgroup_files;
pub use child::{Child, Pause, SignalError, signal_process};
pub use end_request::{EndRequest, EndSignal, Insistence, hear_end_requests};
pub use exit::ExitDescription;
pub use forced_end::{ForcedEndError, end_now, force_end_after};
pub use open_files::raise_open_files;
pub use parent_death::{Orphaned, die_with_parent};
pub use resources::{SLOT_CPUS_VARIABLE, available_cpus, cpus_per_slot, memory_limit_bytes};
pub use rustix::process::Signal;
pub use sibling::{MissingSibling, sibling_binary};
pub use spawner::{PARENT_PID_FLAG, SpawnError, Spawner};
pub use timeouts::{
    HEARTBEAT_TIMEOUT, InvalidTimeout, STARTUP_TIMEOUT, TimeoutVariable, check_timeouts,
};
