//! The coordinator, the server that decides which workers run which jobs. This crate adds Raft
//! consensus, the leader loop and the API around the pure state machine.
//!
//! One task owns the state and is driven by a closed enum of events ([`leader`]); it never waits
//! for network or disk. A second task owns this coordinator's replica of the log ([`replication`]).
//! All tasks share one thread ([`coordinator`](mod@coordinator)). Peers talk to the leader through
//! sessions with bounded queues ([`api`]); a peer that is too slow is disconnected with an error.
//!
//! **Boundary:** the leader loop accesses the log only through [`command_log`].
//! **Boundary:** protobuf types appear only in [`api`], and Raft's only in [`replication`].

mod api;
pub mod backup;
mod certificates;
mod chaos;
mod command_log;
mod config;
mod coordinator;
mod event_source;
mod leader;
mod migrations;
mod random;
pub mod recovery;
mod replication;
mod traces;
mod webhooks;

pub use api::{LocalOutputs, simulation};
pub use certificates::CertificateSettings;
pub use config::{CoordinatorSettings, ReplicaSettings, StartMode, Timings};
pub use convoy_consensus::{ReplicaId, ReplicaLimits};
pub use convoy_journal::{JOURNAL_VERSION, LOCK_FILE, SNAPSHOT_VERSION};
pub use convoy_state_machine::codec::{decode_record, encode_record};
pub use convoy_state_machine::job::JobRecord;
pub use convoy_state_machine::records::Checkpoint;
pub use convoy_state_machine::version::ClusterVersion;
pub use coordinator::{Coordinator, StartError};
pub use replication::ReplicationError;
pub use webhooks::check_webhook_files;

/// The default log filter of a coordinator process. `opentelemetry-otlp` is silenced because the
/// coordinator logs export errors itself, except for warnings about partially rejected spans.
pub const LOG_FILTER: &str =
    "info,opentelemetry-otlp=off,opentelemetry-otlp[{rejected_spans}]=warn";

/// The version of this build.
const BUILD: &str = env!("CARGO_PKG_VERSION");
