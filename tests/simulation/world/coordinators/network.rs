//! The simulated network between coordinators: delays, loss, duplication and partitions.

use std::collections::BTreeSet;

use super::plan::NetworkPlan;
use harness::random::Random;

const HEALED_MAX_DELAY_US: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct Network {
    plan: NetworkPlan,
    /// Blocked `(from, to)` links.
    cut_links: BTreeSet<(u64, u64)>,
    is_healed: bool,
}

impl Network {
    pub(crate) fn new(plan: NetworkPlan) -> Self {
        Self {
            plan,
            cut_links: BTreeSet::new(),
            is_healed: false,
        }
    }

    /// One delay per delivered copy of a message: none if it is lost, two if it is duplicated.
    pub(crate) fn delays(&self, random: &mut Random, from: u64, to: u64) -> Vec<u64> {
        if self.is_cut(from, to) || self.drops_message(random) {
            return Vec::new();
        }
        let copies = if !self.is_healed && random.chance(self.plan.duplicate_permille) {
            2
        } else {
            1
        };
        (0..copies).map(|_| self.delay(random)).collect()
    }

    /// Draws the delay of a delivered message.
    pub(crate) fn delay(&self, random: &mut Random) -> u64 {
        let max_us = if self.is_healed {
            HEALED_MAX_DELAY_US
        } else if random.chance(self.plan.slow_permille) {
            self.plan.slow_us
        } else {
            self.plan.normal_us
        };
        1 + random.below(max_us)
    }

    /// Randomly decides whether a message is lost.
    pub(crate) fn drops_message(&self, random: &mut Random) -> bool {
        !self.is_healed && random.chance(self.plan.loss_permille)
    }

    /// Cuts all links to and from `target`, replacing any earlier partition.
    pub(crate) fn isolate(&mut self, target: u64, all: &[u64]) {
        let others = all.iter().copied().filter(|id| *id != target);
        self.cut_links = others.flat_map(|id| [(target, id), (id, target)]).collect();
    }

    pub(crate) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut_links.contains(&(from, to))
    }

    /// Replaces any earlier partition with a random one, and returns its description.
    pub(crate) fn partition(
        &mut self,
        random: &mut Random,
        replicas: &[u64],
        leader: Option<u64>,
    ) -> String {
        self.cut_links.clear();
        let target = match leader {
            Some(leader) if random.chance(500) => leader,
            _ => random.pick(replicas),
        };
        let others = replicas.iter().copied().filter(|id| *id != target);
        match random.below(5) {
            0 => {
                self.isolate(target, replicas);
                format!("{target} is cut off")
            }
            1 => {
                self.cut_links.extend(others.map(|id| (target, id)));
                format!("{target} is heard by nobody")
            }
            2 => {
                self.cut_links.extend(others.map(|id| (id, target)));
                format!("{target} hears nobody")
            }
            3 => {
                let other = random.pick(replicas);
                self.cut_links.extend([(target, other), (other, target)]);
                format!("{target} and {other} are apart")
            }
            _ => {
                let side: BTreeSet<u64> = replicas
                    .iter()
                    .copied()
                    .filter(|_| random.chance(500))
                    .collect();
                for from in replicas {
                    let is_across = |to: &&u64| side.contains(from) != side.contains(to);
                    self.cut_links
                        .extend(replicas.iter().filter(is_across).map(|to| (*from, *to)));
                }
                format!("{side:?} are apart from the others")
            }
        }
    }

    pub(crate) fn heal_partition(&mut self) {
        self.cut_links.clear();
    }

    /// Restores all links and permanently disables loss and long delays.
    pub(crate) fn heal(&mut self) {
        self.heal_partition();
        self.is_healed = true;
    }
}
