//! Exponential backoff with jitter for retrying coordinators.

use std::time::Duration;

/// A local coordinator is reachable within milliseconds of starting.
const INITIAL_DELAY_MS: u64 = 20;

/// A longer delay would be noticeable once a coordinator is back.
const MAX_DELAY_MS: u64 = 1_000;

/// An election usually takes half a second; waiting past its end delays everyone.
const MAX_ELECTION_DELAY_MS: u64 = 250;

/// Added to the reconnection window for every thousand nodes after the first thousand.
const STAGGER_MS: u64 = 2_000;

/// The delay after `failures` failed attempts. It doubles each time and is jittered to 50-100 %, so
/// that a thousand workers don't all reconnect at once when their leader dies. The cap is lower
/// during an election.
pub(crate) fn retry_delay(failures: u32, electing: bool, random: u64) -> Duration {
    let doublings = failures.saturating_sub(1).min(16);
    let max_delay = if electing {
        MAX_ELECTION_DELAY_MS
    } else {
        MAX_DELAY_MS
    };
    let full = (INITIAL_DELAY_MS << doublings).min(max_delay);
    let half = full / 2;
    Duration::from_millis(half + random % (half + 1))
}

/// A random extra delay before a broken session is reopened, which spreads the reconnections of a
/// large cluster. `multiplier` is 1 for up to a thousand nodes and grows with the cluster. A
/// coordinator handles a thousand TLS handshakes in under a second, but ten thousand at once would
/// all time out and restart.
pub(crate) fn stagger(multiplier: u32, random: u64) -> Duration {
    let window_ms = u64::from(multiplier.saturating_sub(1)) * STAGGER_MS;
    Duration::from_millis(random % (window_ms + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_of_large_clusters_stagger_their_reconnection() {
        let max_delay = |multiplier| (0..20_000).map(|random| stagger(multiplier, random)).max();
        assert_eq!(max_delay(1), Some(Duration::ZERO));
        assert_eq!(max_delay(10), Some(Duration::from_secs(18)));
    }

    #[test]
    fn wait_doubles_up_to_a_bound() {
        for (electing, max_delay) in [(false, 1000), (true, 250)] {
            for failures in 1..100 {
                let full = (20u128 << (failures - 1).min(16)).min(max_delay);
                for random in [0, 1, 7, 499, 500, 501, u64::MAX] {
                    let wait = retry_delay(failures, electing, random).as_millis();
                    assert!(
                        (full / 2..=full).contains(&wait),
                        "{failures} {random} {wait}"
                    );
                }
            }
        }
    }
}
