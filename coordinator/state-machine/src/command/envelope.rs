//! Wraps a command with its client and sequence number, so that retries are applied only once.

use convoy_common::accounts::Actor;
use convoy_common::ids::{Generation, JobId, WorkerRef};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::rejection::Rejection;

pub type CommandResult = Result<Outcome, Rejection>;

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The state changed.
    Done,
    /// The command had already taken effect.
    Unchanged,
    /// The job was created, by this command or by the original of this retry.
    Submitted(JobId),
    /// The workers were given slots and incarnations.
    Placed(Vec<WorkerRef>),
    /// The generation is committed.
    Formed(Generation),
    /// The next generation is committed while the current one keeps running.
    Planned(Generation),
}

/// A command with its origin and timestamp.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// `None` for the leader's decisions and for reports of agents and workers, which are
    /// idempotent.
    pub origin: Option<Origin>,
    /// When the command was proposed, by the proposer's clock. Older builds send `None`. The
    /// timestamp never causes a rejection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
    pub command: Command,
}

/// Identifies one command of one client. A retry gets the original result, even a rejection, and is
/// not applied again. Only the newest result is stored, so a client must wait for it before sending
/// the next command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Unique to the client.
    pub client_id: String,
    /// Increases with each new command.
    pub sequence: u64,
    /// The user who sent the command. Users exist only from cluster version 5 on, so this is never
    /// set while an older replica could drop the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<Actor>,
}

impl Origin {
    /// Prefixes the client id with the user name, so that other users can't choose the same id.
    pub(crate) fn scoped(mut self) -> Self {
        if let Some(actor) = &self.actor {
            self.client_id = format!("{}/{}", actor.name, self.client_id);
        }
        self
    }
}

impl From<Command> for Envelope {
    fn from(command: Command) -> Self {
        Self {
            origin: None,
            unix_ms: None,
            command,
        }
    }
}

impl Command {
    /// Wraps the command for a client without a user.
    #[must_use]
    pub fn from_client(self, client_id: impl Into<String>, sequence: u64) -> Envelope {
        let client_id = client_id.into();
        self.with_origin(Some(Origin {
            client_id,
            sequence,
            actor: None,
        }))
    }

    #[must_use]
    pub fn with_origin(self, origin: Option<Origin>) -> Envelope {
        Envelope {
            origin,
            ..self.into()
        }
    }
}
