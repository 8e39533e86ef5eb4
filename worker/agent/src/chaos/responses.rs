//! Caches the results of recent fault requests, so that a new leader can retry a request whose
//! response was lost without injecting the fault twice.

use std::collections::VecDeque;

/// The leader retries only recent requests, so a short history is enough.
const MAX_CACHED: usize = 64;
/// Marks a request without an idempotency key. Its response is never cached.
pub(super) const NO_KEY: u64 = 0;

/// A description of the injected fault, or an error message.
pub(super) type FaultResponse = Result<String, String>;

/// Responses by idempotency key, newest last.
#[derive(Debug, Default)]
pub(super) struct ResponseCache(VecDeque<(u64, FaultResponse)>);

impl ResponseCache {
    pub(super) fn get(&self, key: u64) -> Option<&FaultResponse> {
        let mut responses = self.0.iter();
        let (_, response) = responses.find(|(candidate, _)| *candidate == key)?;
        Some(response)
    }

    pub(super) fn insert(&mut self, key: u64, response: &FaultResponse) {
        if key == NO_KEY {
            return;
        }
        self.0.push_back((key, response.clone()));
        if self.0.len() > MAX_CACHED {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_recent_responses_that_have_a_key() {
        let response = |key: u64| Ok(format!("fault {key}"));
        let mut responses = ResponseCache::default();
        for key in 1..=MAX_CACHED as u64 + 1 {
            responses.insert(key, &response(key));
        }
        let cached = [1, 2].map(|key| responses.get(key).cloned());
        assert_eq!(cached, [None, Some(response(2))]);
        responses.insert(0, &response(0));
        assert_eq!(responses.get(0), None);
    }
}
