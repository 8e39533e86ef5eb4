//! TOML configuration files of the agent, the coordinator and the CLI.
//!
//! **Invariant:** each struct is the only definition of its file format. [`crate::document`]
//! validates files against it, and equivalent flags are converted into the same struct.

mod agent;
mod client;
mod coordinator;
mod rules;
mod spot;
#[cfg(test)]
mod tests;
mod webhook;

pub use agent::AgentConfig;
pub use client::{ClientConfig, ClusterConfig};
pub use coordinator::{CERTIFICATE_LIFETIME_S, CoordinatorConfig, PeerConfig, TimingsConfig};
pub use spot::{SpotCloud, UnknownCloud};
pub use webhook::{WebhookConfig, WebhookEvent, WebhookFormat};

pub use crate::document::DocumentErrors as ConfigErrors;
