//! All-reduce groups: a ring over TCP that can be aborted, NCCL above it for what lies on GPUs, and the same thing inside one process.
//!
//! **Boundary:** this crate moves and sums numbers. It knows neither tensors nor training nor the coordinator; who is
//! in a group, and when a new one is needed, is decided elsewhere (`convoy-membership`).
//!
//! **Invariant:** a collective belongs to one attempt. It never heals: after the first error every call fails with that
//! error, and a new attempt builds a new collective.
//!
//! **Absent:** timeouts of the ring's operations. A vanished host sends nothing; whoever notices it (the coordinator, by missing
//! heartbeats) has the collective aborted through its [`AbortHandle`].

mod abort;
mod buffer;
mod collective;
mod devices;
mod element;
mod error;
mod holders;
mod in_process;
mod operation;
mod queue;
mod ring;
mod verify;
mod wake;

pub use abort::{AbortHandle, Wake};
pub use buffer::{HostBuffer, Place, SharedBuffer};
pub use collective::{Collective, OpTag, ReadyEvent, Ticket};
pub use devices::{DeviceGroup, Limits, WorkerGpus, check_driver, describe_gpu, gpu_memory_bytes};
pub use element::{Dtype, Element, Elements, ReduceOp};
pub use error::{CollectiveError, Failure};
pub use holders::Holders;
pub use in_process::InProcess;
#[doc(hidden)]
pub use ring::heard;
pub use ring::{Identity, Peer, RingKey, RingListener, TcpRing};
pub use verify::verify;
