//! How long to wait before trying again.

use std::time::Duration;

/// A coordinator on the same machine is there within milliseconds of its start.
const FIRST_MS: u64 = 20;

/// A longer wait than this would be felt once a coordinator is back.
const LONGEST_MS: u64 = 1_000;

/// An election takes half a second as a rule; what is waited beyond it delays everyone.
const LONGEST_ELECTING_MS: u64 = 250;

/// For each thousand nodes beyond the first.
const STAGGER_MS: u64 = 2_000;

/// The wait before try number `failed` + 1: doubles each time, and is cut to between half and all of that by `random`, so
/// that a thousand workers whose leader died don't all come back in the same millisecond. Shorter while coordinators are
/// there and elect a leader.
pub(crate) fn wait_after(failed: u32, electing: bool, random: u64) -> Duration {
    let doublings = failed.saturating_sub(1).min(16);
    let longest = if electing {
        LONGEST_ELECTING_MS
    } else {
        LONGEST_MS
    };
    let full = (FIRST_MS << doublings).min(longest);
    let half = full / 2;
    Duration::from_millis(half + random % (half + 1))
}

/// The extra wait of an agent whose session broke. A thousand TLS handshakes take a coordinator a
/// fraction of a second; ten thousand at once would all time out and start again.
pub(crate) fn stagger(slowdown: u32, random: u64) -> Duration {
    let window_ms = u64::from(slowdown.saturating_sub(1)) * STAGGER_MS;
    Duration::from_millis(random % (window_ms + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_of_large_clusters_stagger_their_reconnection() {
        let longest = |slowdown| (0..20_000).map(|random| stagger(slowdown, random)).max();
        assert_eq!(longest(1), Some(Duration::ZERO));
        assert_eq!(longest(10), Some(Duration::from_secs(18)));
    }

    #[test]
    fn wait_doubles_up_to_a_bound() {
        for (electing, longest) in [(false, 1000), (true, 250)] {
            for failed in 1..100 {
                let full = (20u128 << (failed - 1).min(16)).min(longest);
                for random in [0, 1, 7, 499, 500, 501, u64::MAX] {
                    let wait = wait_after(failed, electing, random).as_millis();
                    assert!(
                        (full / 2..=full).contains(&wait),
                        "{failed} {random} {wait}"
                    );
                }
            }
        }
    }
}
