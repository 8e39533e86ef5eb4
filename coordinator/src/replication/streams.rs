//! Tracks the incoming Raft streams, to determine whether a closed stream means that its sender is
//! disconnected.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use convoy_common::limits::MAX_COORDINATORS;
use convoy_consensus::ReplicaId;

/// The newest open stream of each sender. Closing an older stream is not a disconnect.
#[derive(Clone, Debug, Default)]
pub(super) struct IncomingStreams(Arc<Mutex<OpenStreams>>);

#[derive(Debug, Default)]
struct OpenStreams {
    last_number: u64,
    newest: BTreeMap<SenderId, u64>,
}

/// A replica id and the id of its data folder. Another process that claims the same replica id has
/// a different `storage_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SenderId {
    pub(super) replica: ReplicaId,
    pub(super) storage_id: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StreamId {
    pub(super) from: SenderId,
    number: u64,
}

impl IncomingStreams {
    /// Registers a stream. Returns `None` if `MAX_COORDINATORS` other senders are tracked: the
    /// stream is then still served, but its closing is ignored.
    pub(super) fn open(&self, from: SenderId) -> Option<StreamId> {
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let has_capacity = streams.newest.len() < MAX_COORDINATORS;
        if !has_capacity && !streams.newest.contains_key(&from) {
            return None;
        }
        streams.last_number += 1;
        let number = streams.last_number;
        streams.newest.insert(from, number);
        Some(StreamId { from, number })
    }

    /// Returns whether this was the sender's newest stream, so that the sender is now disconnected.
    pub(super) fn close(&self, stream: StreamId) -> bool {
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_newest = streams.newest.get(&stream.from) == Some(&stream.number);
        if is_newest {
            streams.newest.remove(&stream.from);
        }
        is_newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(id: u64) -> SenderId {
        SenderId {
            replica: ReplicaId(id),
            storage_id: 7,
        }
    }

    #[test]
    fn only_closing_the_newest_stream_is_a_disconnect() {
        let streams = IncomingStreams::default();
        let old = streams.open(sender(2)).unwrap();
        let new = streams.open(sender(2)).unwrap();
        assert!(!streams.close(old));
        assert!(streams.close(new));
        let next = streams.open(sender(2)).unwrap();
        assert!(!streams.close(old), "nor of one that was replaced before");
        assert!(streams.close(next));
    }

    #[test]
    fn senders_beyond_the_coordinator_limit_are_not_tracked() {
        let streams = IncomingStreams::default();
        let max = MAX_COORDINATORS as u64;
        let first = streams.open(sender(1)).unwrap();
        assert!((2..=max).all(|id| streams.open(sender(id)).is_some()));
        assert!(streams.open(sender(max + 1)).is_none());
        assert!(streams.close(first));
        assert!(streams.open(sender(max + 1)).is_some());
    }

    #[test]
    fn stream_with_another_storage_id_does_not_replace_the_genuine_one() {
        let streams = IncomingStreams::default();
        let genuine = streams.open(sender(2)).unwrap();
        let impostor = SenderId {
            storage_id: 8,
            ..sender(2)
        };
        let impostor = streams.open(impostor).unwrap();
        assert!(streams.close(impostor));
        assert!(
            streams.close(genuine),
            "it is still the newest of its folder"
        );
    }
}
