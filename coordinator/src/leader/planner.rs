//! Chooses the node that makes the next copy of a checkpoint or an input, and backs off from nodes
//! that fail to.
//!
//! **Invariant:** each node and each subject (the thing being copied) has at most one order at a
//! time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::limits::MAX_SUMMARY_REASON_BYTES;
use convoy_state_machine::time::MonotonicTime;

/// The backoff before a node retries a copy, multiplied by its number of failures.
const RETRY_MS: u64 = 10_000;
const MAX_RETRY_MS: u64 = 60_000;

/// A node that fails this often in a row is expected to fail for other subjects too, for example
/// because its disk is full. It still gets orders, but nothing waits for it to succeed.
const FAILING_STREAK: u32 = 16;

/// Tracks the running and failed copies of subjects `S`. `O` is the caller's data about an order.
#[derive(Debug)]
pub(super) struct Planner<S, O> {
    running: BTreeMap<NodeId, (S, O)>,
    failures: BTreeMap<(S, NodeId), Failure>,
    /// Each node's number of consecutive failures, and the latest reason.
    streaks: BTreeMap<NodeId, (u32, String)>,
}

/// One node's failures to copy one subject.
#[derive(Debug)]
struct Failure {
    count: u64,
    retry_at: MonotonicTime,
    reason: String,
}

impl<S, O> Default for Planner<S, O> {
    fn default() -> Self {
        Self {
            running: BTreeMap::new(),
            failures: BTreeMap::new(),
            streaks: BTreeMap::new(),
        }
    }
}

impl<S: Clone + Ord, O> Planner<S, O> {
    /// Chooses the idle candidate with the fewest failures and, among those, the highest rank (a
    /// preference supplied by the caller). Skips nodes that are backing off. Returns `None` if the
    /// subject is already being copied.
    pub(super) fn choose<'a>(
        &self,
        subject: &S,
        candidates: impl Iterator<Item = (&'a NodeId, impl Ord)>,
        now: MonotonicTime,
    ) -> Option<&'a NodeId> {
        if self.is_running(subject) {
            return None;
        }
        let ready = candidates.filter_map(|(node, rank)| {
            let failure = self.failure(subject, node);
            let is_due = failure.is_none_or(|failure| now >= failure.retry_at);
            let failures = failure.map_or(0, |failure| failure.count);
            (is_due && self.order(node).is_none()).then_some((failures, Reverse(rank), node))
        });
        ready.min().map(|(.., node)| node)
    }

    /// Why no copy can be made: there is no candidate, or each has failed. Returns `None` if some
    /// candidate may still succeed.
    pub(super) fn obstacle<'a>(
        &self,
        subject: &S,
        candidates: impl Iterator<Item = (&'a NodeId, impl Ord)>,
    ) -> Option<String> {
        let mut obstacle = "no other node is available".to_owned();
        for (node, _) in candidates {
            let streak = self
                .streaks
                .get(node)
                .filter(|(streak, _)| *streak >= FAILING_STREAK);
            let subject_reason = self.failure(subject, node).map(|failure| &failure.reason);
            // Returns `None` as soon as one candidate hasn't failed.
            let reason = subject_reason.or(streak.map(|(_, reason)| reason))?;
            obstacle = format!("node {node} could not make a copy: {reason}");
        }
        Some(obstacle)
    }

    pub(super) fn start(&mut self, node: &NodeId, subject: S, order: O) {
        self.running.insert(node.clone(), (subject, order));
    }

    pub(super) fn order(&self, node: &NodeId) -> Option<&O> {
        self.running.get(node).map(|(_, order)| order)
    }

    pub(super) fn order_mut(&mut self, node: &NodeId) -> Option<&mut O> {
        self.running.get_mut(node).map(|(_, order)| order)
    }

    pub(super) fn orders(&self) -> impl Iterator<Item = (&NodeId, &O)> {
        self.running.iter().map(|(node, (_, order))| (node, order))
    }

    pub(super) fn is_running(&self, subject: &S) -> bool {
        self.running.values().any(|(running, _)| running == subject)
    }

    /// Drops the orders for which `keep` is false.
    pub(super) fn retain(&mut self, keep: impl Fn(&NodeId, &O) -> bool) {
        self.running.retain(|node, (_, order)| keep(node, order));
    }

    /// Records that the node's order failed. Returns whether the copy's source may be corrupt,
    /// which is plausible if this is the node's first failure for this subject and the node isn't
    /// failing in general.
    pub(super) fn fail(&mut self, node: &NodeId, reason: &str, now: MonotonicTime) -> bool {
        let Some((subject, _)) = self.running.remove(node) else {
            return false;
        };
        let count = self
            .failure(&subject, node)
            .map_or(0, |previous| previous.count)
            + 1;
        // Prune the failures that weren't retried long after they were due.
        self.failures
            .retain(|_, failure| now.ms_since(failure.retry_at) < MAX_RETRY_MS);
        let failure = Failure {
            count,
            retry_at: now.plus_ms((count * RETRY_MS).min(MAX_RETRY_MS)),
            reason: reason[..reason.floor_char_boundary(MAX_SUMMARY_REASON_BYTES)].to_owned(),
        };
        let streak = self
            .streaks
            .get(node)
            .map_or(0, |(streak, _)| *streak)
            .saturating_add(1);
        self.streaks
            .insert(node.clone(), (streak, failure.reason.clone()));
        self.failures.insert((subject, node.clone()), failure);
        count == 1 && streak < FAILING_STREAK
    }

    /// Call when a node has created a copy, or responded to a deletion order.
    pub(super) fn clear_streak(&mut self, node: &NodeId) {
        self.streaks.remove(node);
    }

    /// Why some node has recently failed to copy this subject.
    pub(super) fn any_failure(&self, subject: &S) -> Option<String> {
        let ((_, node), failure) = self
            .failures
            .iter()
            .find(|((failed, _), _)| failed == subject)?;
        Some(format!("on node {node}, {}", failure.reason))
    }

    /// Whether some node waits to retry this subject.
    pub(super) fn has_failed(&self, subject: &S, now: MonotonicTime) -> bool {
        let mut failures = self.failures.iter();
        failures.any(|((failed, _), failure)| failed == subject && now < failure.retry_at)
    }

    /// Call when a node has changed: a source may be back, or a disk may have free space again.
    pub(super) fn clear_failures(&mut self) {
        self.failures.clear();
        self.streaks.clear();
    }

    fn failure(&self, subject: &S, node: &NodeId) -> Option<&Failure> {
        self.failures.get(&(subject.clone(), node.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeatedly_failing_node_is_an_obstacle_until_it_succeeds() {
        let node = NodeId::try_from("a".to_owned()).unwrap();
        let (mut planner, now) = (Planner::default(), MonotonicTime::default());
        let (candidates, untried) = (|| [(&node, 0)].into_iter(), FAILING_STREAK);
        for subject in 0..FAILING_STREAK {
            assert_eq!(planner.obstacle(&untried, candidates()), None);
            planner.start(&node, subject, ());
            planner.fail(&node, "it is full", now);
            assert_eq!(planner.choose(&subject, candidates(), now), None);
        }
        assert!(planner.obstacle(&untried, candidates()).is_some());
        assert_eq!(
            planner.choose(&0, candidates(), now.plus_ms(RETRY_MS)),
            Some(&node)
        );
        planner.clear_streak(&node);
        assert_eq!(planner.obstacle(&untried, candidates()), None);
    }
}
