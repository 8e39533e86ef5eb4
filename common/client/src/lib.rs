//! The client of the coordinators used by the command line, agent and worker: finds the leader, calls it, keeps a session.
//!
//! [`Endpoints`] is any list of coordinators. [`Caller`] calls whoever leads, [`Session`] is one session, [`Link`] one that
//! is opened again, at the new leader if there is another. How the leader is searched for is in `search`, purely.
//!
//! **Boundary:** speaks the wire protocol and knows nothing of what the messages mean.
//!
//! **Invariant:** a call that changes something runs once, however often it is tried: it carries the number of its client
//! and its own, and a client has one of them under way at a time.

mod accounts;
pub mod agents;
mod answers;
mod backoff;
mod backups;
mod caller;
mod chaos;
mod connection;
mod coordinators;
mod endpoints;
mod error;
mod events;
mod find;
pub mod inputs;
mod jobs;
mod link;
mod logs;
mod networks;
mod nodes;
mod own_host;
mod queue;
mod random;
mod relay;
mod removals;
mod search;
mod session;
mod side;
mod slices;
mod watch;

#[cfg(test)]
mod tests;

pub use accounts::{AccountsClient, Whoami};
pub use answers::EndpointAnswers;
pub use backups::BackupDownload;
pub use caller::{Caller, Origin};
pub use chaos::ChaosClient;
pub use connection::Connection;
pub use convoy_common::address::{CoordinatorAddress, InvalidAddress};
pub use convoy_wire::scheduling::parse_request;
pub use coordinators::CoordinatorsClient;
pub use endpoints::{Endpoints, InvalidEndpoints};
pub use error::{ClientError, Unreachable, is_connection_loss};
pub use events::{EventReader, EventsFrom, SomeEvents};
pub use jobs::JobsClient;
pub use link::{Link, LinkEvent};
pub use logs::LogFrom;
pub use networks::{NetworkTransferError, fetch_network, keep_network};
pub use nodes::NodesClient;
pub use random::random_u64;
pub use removals::RemovalsClient;
pub use session::{
    AgentSession, HEARTBEAT_PERIOD, Reporter, Session, SessionClosed, WorkerSession,
};
pub use side::{AgentSide, Side, WorkerSide};
pub use slices::SliceAt;
pub use watch::JobWatch;
