//! Measures the real time that one coordinator's production code takes, and counts its messages.
//! It never affects a run.

use std::hint::black_box;
use std::time::{Duration, Instant};

use prost::Message;

#[derive(Default)]
pub(crate) struct Stopwatch {
    /// The coordinator that is measured, if any.
    pub(crate) coordinator: Option<u64>,
    pub(crate) total: Duration,
    /// The number of messages that were encoded or decoded.
    pub(crate) messages: u64,
    pub(crate) message_bytes: u64,
}

impl Stopwatch {
    pub(crate) fn time<T>(&mut self, coordinator: u64, work: impl FnOnce() -> T) -> T {
        let started = self.start(coordinator);
        let result = work();
        self.stop(started);
        result
    }

    pub(crate) fn start(&self, coordinator: u64) -> Option<Instant> {
        (self.coordinator == Some(coordinator)).then(Instant::now)
    }

    pub(crate) fn stop(&mut self, started: Option<Instant>) {
        self.total += started.map_or(Duration::ZERO, |started| started.elapsed());
    }

    /// Adds the time to encode a message, which the simulated network carries as it is.
    pub(crate) fn add_encoding(&mut self, coordinator: u64, message: &impl Message) {
        if self.coordinator == Some(coordinator) {
            self.count(message);
            self.time(coordinator, || drop(black_box(message.encode_to_vec())));
        }
    }

    pub(crate) fn add_decoding<M: Message + Default>(&mut self, coordinator: u64, message: &M) {
        if self.coordinator == Some(coordinator) {
            self.count(message);
            let bytes = message.encode_to_vec();
            self.time(coordinator, || drop(black_box(M::decode(bytes.as_slice()))));
        }
    }

    fn count(&mut self, message: &impl Message) {
        self.messages += 1;
        self.message_bytes += message.encoded_len() as u64;
    }
}
