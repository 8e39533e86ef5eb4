//! The coordinator client used by the CLI, agents and workers: finds the leader, calls it and keeps
//! sessions open.
//!
//! [`Endpoints`] lists the coordinators. [`Caller`] calls the current leader. [`Session`] is one
//! bidirectional stream, and [`Link`] reopens sessions when they break, following leader changes.
//! The I/O-free logic of the leader search is in `search`.
//!
//! **Boundary:** speaks the wire protocol without interpreting the messages.
//!
//! **Invariant:** a command runs only once, however often it is retried: it carries a client id and
//! a sequence number, and each client has at most one command in flight.

mod accounts;
pub mod agents;
mod backoff;
mod backups;
mod caller;
mod chaos;
mod connection;
mod coordinators;
mod endpoints;
mod error;
mod events;
mod failures;
mod find;
pub mod inputs;
mod jobs;
mod link;
mod logs;
mod losses;
pub mod migrations;
mod nodes;
mod outputs;
mod own_host;
mod profiles;
mod queue;
mod random;
mod relay;
mod removals;
mod search;
mod session;
mod side;
mod slices;
mod stacks;
mod watch;

#[cfg(test)]
mod tests;

pub use accounts::{AccountsClient, Whoami};
pub use backups::BackupDownload;
pub use caller::{Caller, Origin};
pub use chaos::ChaosClient;
pub use connection::Connection;
pub use convoy_common::address::{CoordinatorAddress, InvalidAddress};
pub use convoy_wire::scheduling::{parse_limits, parse_request};
pub use convoy_wire::uploads::parse_upload_note;
pub use coordinators::CoordinatorsClient;
pub use endpoints::{DEFAULT_ADDRESS, Endpoints, InvalidEndpoints};
pub use error::{ClientError, UnreachableError, is_connection_loss};
pub use events::{EventBatch, EventReader, EventsFrom};
pub use failures::EndpointFailures;
pub use jobs::JobsClient;
pub use link::{Link, LinkEvent};
pub use logs::LogFrom;
pub use nodes::NodesClient;
pub use random::random_u64;
pub use removals::RemovalsClient;
pub use session::{
    AgentSession, HEARTBEAT_PERIOD, Reporter, Session, SessionClosed, WorkerSession,
};
pub use side::{AgentSide, Side, WorkerSide};
pub use slices::SliceLocation;
pub use stacks::JobStacks;
pub use watch::JobWatch;
