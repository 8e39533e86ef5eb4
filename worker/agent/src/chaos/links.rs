//! Injected network faults (cuts, delays and rate limits) on connections between this node and
//! others. Only [`Gate`] reads the clock and sleeps; the rest is pure.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::fault::Slowdown;

/// Rate-limited traffic is split into this many writes per second, to avoid bursts.
const WRITES_PER_S: u64 = 20;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    /// A worker on this node. Faults never affect these connections.
    LocalWorker,
    /// A worker of another node.
    Worker,
    Coordinator,
}

/// The faults on one class of connections. A cut and a slowdown expire independently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Condition {
    /// Traffic is silently held back until this time.
    cut_until: Option<Instant>,
    /// The slowdown and its expiry.
    slow: Option<(Slowdown, Instant)>,
}

/// The conditions of all connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Links {
    pub(super) workers: Condition,
    pub(super) coordinators: Condition,
}

impl Links {
    fn condition_for(&self, peer: Peer) -> Condition {
        match peer {
            Peer::LocalWorker => Condition::default(),
            Peer::Worker => self.workers,
            Peer::Coordinator => self.coordinators,
        }
    }
}

impl Condition {
    /// Adds a slowdown, or a cut if `slow` is `None`. Overlapping cuts last until the latest
    /// expiry; a new slowdown replaces the previous one.
    pub(super) fn add_fault(&mut self, slow: Option<Slowdown>, until: Instant) {
        match slow {
            None => self.cut_until = self.cut_until.max(Some(until)),
            Some(slow) => self.slow = Some((slow, until)),
        }
    }

    /// When data received at `arrived_at` may be forwarded, or `None` if it may be forwarded now.
    fn blocked_until(self, arrived_at: Instant, now: Instant) -> Option<Instant> {
        // The delay ends early if the slowdown expires.
        let delayed_until = self
            .slow
            .map(|(slow, until)| until.min(arrived_at + slow.delay));
        // Wait for both the cut and the delay. `None` is less than any time.
        self.cut_until
            .max(delayed_until)
            .filter(|until| now < *until)
    }

    /// Under a rate limit, the maximum size of a write in bytes and the pause after it.
    fn pacing(self, now: Instant) -> Option<(usize, Duration)> {
        let (slow, _) = self.slow.filter(|(_, until)| now < *until)?;
        let rate = slow.bytes_per_s?.get();
        let bytes = (rate / WRITES_PER_S).max(1);
        let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
        Some((usize::try_from(bytes).unwrap_or(usize::MAX), pause))
    }
}

/// Delays one connection's traffic according to the active faults.
#[derive(Clone, Debug)]
pub(super) struct Gate {
    links: watch::Receiver<Links>,
    peer: Peer,
}

impl Gate {
    /// The sender must live as long as the gate is used.
    pub(super) fn new(links: &watch::Sender<Links>, peer: Peer) -> Self {
        let links = links.subscribe();
        Self { links, peer }
    }

    /// Waits until data received at `arrived_at` may be forwarded.
    pub(super) async fn wait(&mut self, arrived_at: Instant) {
        loop {
            let condition = self.links.borrow_and_update().condition_for(self.peer);
            let Some(until) = condition.blocked_until(arrived_at, Instant::now()) else {
                return;
            };
            tokio::select! {
                () = sleep_until(until) => {}
                _ = self.links.changed() => {}
            }
        }
    }

    /// See [`Condition::pacing`].
    pub(super) fn pacing(&self) -> Option<(usize, Duration)> {
        let condition = self.links.borrow().condition_for(self.peer);
        condition.pacing(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn cut(until: Instant) -> Condition {
        let mut cut = Condition::default();
        cut.add_fault(None, until);
        cut
    }

    fn slow(delay: Duration, bytes_per_s: u64, until: Instant) -> Condition {
        let bytes_per_s = NonZeroU64::new(bytes_per_s);
        let mut slow = Condition::default();
        slow.add_fault(Some(Slowdown { delay, bytes_per_s }), until);
        slow
    }

    #[test]
    fn cut_blocks_all_traffic_until_it_expires() {
        let now = Instant::now();
        let cut = cut(now + SECOND);
        assert_eq!(cut.blocked_until(now - SECOND, now), Some(now + SECOND));
        assert_eq!(cut.blocked_until(now, now + SECOND), None);
        assert_eq!(Condition::default().blocked_until(now, now), None);
    }

    #[test]
    fn later_faults_do_not_shorten_a_cut() {
        let now = Instant::now();
        let end = now + 10 * SECOND;
        let mut links = cut(end);
        links.add_fault(None, now + SECOND);
        assert_eq!(links, cut(end));
        let slow = Slowdown {
            delay: SECOND,
            bytes_per_s: None,
        };
        links.add_fault(Some(slow), end + 10 * SECOND);
        assert_eq!(links.blocked_until(now, now), Some(end));
        assert_eq!(links.blocked_until(end, end), Some(end + SECOND));
    }

    #[test]
    fn delay_starts_at_arrival_and_is_capped_by_the_expiry() {
        let now = Instant::now();
        let slow = slow(3 * SECOND, 0, now + 10 * SECOND);
        let due = Some(now + 2 * SECOND);
        assert_eq!(slow.blocked_until(now - SECOND, now), due);
        assert_eq!(slow.blocked_until(now - 3 * SECOND, now), None);
        let late = now + 9 * SECOND;
        assert_eq!(slow.blocked_until(late, late), Some(now + 10 * SECOND));
        assert_eq!(slow.pacing(now), None);
    }

    #[test]
    fn rate_limit_paces_writes() {
        let now = Instant::now();
        let slow = |bytes_per_s| slow(Duration::ZERO, bytes_per_s, now + SECOND);
        let twentieth = Duration::from_millis(50);
        assert_eq!(slow(1_000).pacing(now), Some((50, twentieth)));
        assert_eq!(slow(1).pacing(now), Some((1, SECOND)));
        assert_eq!(slow(0).pacing(now), None);
        assert_eq!(slow(1).pacing(now + SECOND), None);
    }

    #[test]
    fn workers_of_one_node_always_reach_each_other() {
        let links = Links {
            workers: cut(Instant::now() + SECOND),
            coordinators: Condition::default(),
        };
        assert_eq!(links.condition_for(Peer::LocalWorker), Condition::default());
        assert_eq!(links.condition_for(Peer::Worker), links.workers);
        assert_eq!(links.condition_for(Peer::Coordinator), Condition::default());
    }
}
