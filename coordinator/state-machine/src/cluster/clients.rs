//! Deduplicates client retries by storing each client's newest sequence number and result. `now` is
//! logical time: the number of commands applied so far.

use serde::{Deserialize, Serialize};

use crate::command::{CommandResult, Origin};
use crate::limits::MAX_CLIENTS;
use crate::rejection::Rejection;
use crate::shared_map::SharedMap;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Clients(SharedMap<String, ClientRecord>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClientRecord {
    /// The sequence number of the client's newest command.
    sequence: u64,
    #[serde(rename = "answer")]
    result: CommandResult,
    /// The value of `Cluster::applied` when that command was last received.
    #[serde(rename = "last_heard")]
    last_seen: u64,
}

impl Clients {
    /// Whether [`Self::cached_result`] would return `None`.
    pub(super) fn is_new(&self, origin: &Origin) -> bool {
        let client = self.0.get(&origin.client_id);
        client.is_none_or(|client| origin.sequence > client.sequence)
    }

    /// The stored result for a retry, a rejection for a stale command, or `None` for a new command.
    pub(super) fn cached_result(&mut self, origin: &Origin, now: u64) -> Option<CommandResult> {
        let newest = self.0.get(&origin.client_id)?.sequence;
        if origin.sequence > newest {
            return None;
        }
        if origin.sequence < newest {
            return Some(Err(Rejection::StaleSequence {
                client_id: origin.client_id.clone(),
                given: origin.sequence,
                newest,
            }));
        }
        let client = self.0.get_mut(&origin.client_id)?;
        client.last_seen = now;
        Some(client.result.clone())
    }

    /// Stores the result of a client's newest command. Beyond [`MAX_CLIENTS`], evicts the least
    /// recently seen client.
    pub(super) fn record(&mut self, origin: Origin, result: CommandResult, now: u64) {
        let entry = ClientRecord {
            sequence: origin.sequence,
            result,
            last_seen: now,
        };
        self.0.insert(origin.client_id, entry);
        if self.0.len() > MAX_CLIENTS {
            let least_recent = self.0.iter().min_by_key(|(_, client)| client.last_seen);
            if let Some(evicted) = least_recent.map(|(id, _)| id.clone()) {
                self.0.remove(&evicted);
            }
        }
    }
}

#[cfg(test)]
impl Clients {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}
