//! Copies the smallest jobs' files first while an ephemeral node is leaving. That saves the most
//! jobs before the machine is gone, and a job with many or large files can't use up the others'
//! time.
//!
//! A copy's cost is known only once its receiver has listed the files. Until then it counts as
//! small. An interrupted copy keeps the files that are complete.

use convoy_common::ids::NodeId;
use convoy_common::inputs::{CopyCost, Repair, RepairSubject};

use super::job_files::is_disk_going_away;
use super::{Inputs, Round, source};

impl Inputs {
    /// Records `cost` if it is about the current order of `receiver`.
    pub(super) fn record_copy_cost(&mut self, receiver: &NodeId, cost: CopyCost) {
        let Some(repair) = self.repairs.planner.order(receiver) else {
            return;
        };
        let order = repair.job_files.as_ref();
        if order.is_some_and(|order| order.id == cost.order_id)
            && let RepairSubject::JobFiles { job, node } = &repair.subject
            && let Some(evacuation) = self.evacuations.get_mut(node)
        {
            evacuation.record_cost(job, cost.bytes);
        }
    }

    /// The cost of the cheapest copy from a leaving ephemeral node that only waits for a receiver.
    /// No costlier copy may begin. A copy that has failed doesn't count, as it may never succeed.
    pub(super) fn lowest_waiting_cost(&self, round: Round<'_>) -> Option<u64> {
        let planner = &self.repairs.planner;
        let mut costs = Vec::new();
        for (node, evacuation) in &self.evacuations {
            let is_urgent = round.cluster.node(node).is_some_and(is_disk_going_away);
            let can_serve = self.has_store(node) && source(node, round.sessions).is_some();
            if !is_urgent || !can_serve {
                continue;
            }
            let is_waiting = |subject: &RepairSubject| {
                matches!(subject, RepairSubject::JobFiles { .. })
                    && !planner.is_running(subject)
                    && planner.any_failure(subject).is_none()
            };
            let mut missing = self.missing_copies(node, evacuation, round);
            let cheapest = missing.find(is_waiting);
            costs.extend(cheapest.map(|subject| evacuation.cost(&subject)));
        }
        costs.into_iter().min()
    }

    /// Withdraws the costliest running copy if a cheaper one waits. Returns whether it did.
    pub(super) fn interrupt_costly_copy(&mut self, round: Round<'_>) -> bool {
        let Some(waiting_cost) = self.lowest_waiting_cost(round) else {
            return false;
        };
        let running = self.repairs.in_flight();
        let costs = running.map(|(receiver, repair)| (self.cost_of(repair), receiver));
        let Some((_, receiver)) = costs.max().filter(|(cost, _)| *cost > waiting_cost) else {
            return false;
        };
        let receiver = receiver.clone();
        tracing::info!(node = %receiver, "interrupting a large copy of a job's files for a smaller one");
        self.repairs.planner.retain(|node, _| *node != receiver);
        true
    }

    fn cost_of(&self, repair: &Repair) -> u64 {
        let RepairSubject::JobFiles { node, .. } = &repair.subject else {
            return 0;
        };
        let evacuation = self.evacuations.get(node);
        evacuation.map_or(0, |evacuation| evacuation.cost(&repair.subject))
    }
}
