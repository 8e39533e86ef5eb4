//! A command on its way: with who wants it, so that it runs once however often it is sent.

use convoy_common::accounts::Actor;
use convoy_common::ids::{Generation, JobId, WorkerRef};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::refusal::Refusal;

/// What comes of a command.
pub type Answer = Result<Outcome, Refusal>;

/// What came of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It changed the state.
    Done,
    /// It had been done already.
    Unchanged,
    /// The job exists, now or since the first time.
    Submitted(JobId),
    /// The workers were given slots and incarnations.
    Placed(Vec<WorkerRef>),
    /// The membership is committed.
    Formed(Generation),
    /// The next membership is committed beside the running one.
    Planned(Generation),
}

/// A command and who wants it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// None for what the leader decides or is told by agents and workers: those commands are idempotent by themselves.
    pub origin: Option<Origin>,
    /// When it was proposed, in milliseconds of Unix time by the clock of who did; none from an
    /// older build. No command is refused by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
    /// What is wanted.
    pub command: Command,
}

/// One command of one client. The same one again is answered as the first time and runs no second time; so is one that was
/// refused. A client counts up, and waits for an answer before it sends the next: only the newest answer is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Names the client; never used by another.
    pub client_id: String,
    /// Counts its commands.
    pub sequence: u64,
    /// Its user. There are users only from cluster version 5 on, so no older replica drops this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<Actor>,
}

impl Origin {
    /// The same with an id that no other user's client can choose.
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
    /// The command as this client's.
    #[must_use]
    pub fn from_client(self, client_id: impl Into<String>, sequence: u64) -> Envelope {
        let client_id = client_id.into();
        self.by(Some(Origin {
            client_id,
            sequence,
            actor: None,
        }))
    }

    /// The command of a client, if one has a name.
    #[must_use]
    pub fn by(self, origin: Option<Origin>) -> Envelope {
        Envelope {
            origin,
            ..self.into()
        }
    }
}
