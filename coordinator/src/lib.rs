//! The coordinator: consensus, leader loop and API around the pure state machine.
//!
//! One task owns the state and is driven by one closed enum of events ([`leader`]); it never waits for network or disk.
//! Another owns this coordinator's replica of the log ([`replication`]). All of a coordinator shares one thread
//! ([`coordinator`](mod@coordinator)). Peers talk to the leader through sessions with
//! bounded queues ([`api`]): whoever is too slow is dropped with a reason.
//!
//! **Boundary:** the leader loop sees the log through [`command_log`] alone.
//! **Boundary:** protobuf types appear in [`api`] alone, and those of Raft in [`replication`].

mod api;
pub mod backup;
mod certificates;
mod chaos;
mod command_log;
mod config;
mod coordinator;
mod leader;
mod random;
pub mod recovery;
mod replication;
mod traces;

pub use api::simulation;
pub use certificates::CertificateSettings;
pub use config::{Begin, CoordinatorSettings, ReplicaSettings, Timings};
pub use convoy_consensus::{ReplicaId, ReplicaLimits};
pub use convoy_journal::{JOURNAL_VERSION, LOCK_FILE, SNAPSHOT_VERSION};
pub use convoy_state_machine::version::ClusterVersion;
pub use coordinator::{Coordinator, StartError};
pub use replication::ReplicationError;

/// What a process logs that is a coordinator, unless somebody says otherwise. Of what `opentelemetry-otlp` says at each try, the coordinator
/// says all but what a collector refused of spans that it took.
pub const LOG_FILTER: &str =
    "info,opentelemetry-otlp=off,opentelemetry-otlp[{rejected_spans}]=warn";

/// How this build names itself.
const BUILD: &str = env!("CARGO_PKG_VERSION");
