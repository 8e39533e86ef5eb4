//! Checkpoints go from disk to disk: which members write them, who reads them, and agents that copy and delete them.

use convoy_checkpoint::probe::{StorageMode, choose_storage_mode};
use convoy_common::ids::{Attempt, NodeId, Rank};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::copied::Outcome;

use super::plan::Mutation;
use super::sessions::Up;
use super::toy::State;
use super::{Local, World};

/// What an agent is to do about a copy.
#[derive(Clone, Debug)]
pub(crate) enum Order {
    Keep(v1::KeepCopy),
    Delete(v1::KeptCheckpoint),
}

pub(crate) fn node_id(node: u64) -> NodeId {
    NodeId::try_from(format!("n{node}")).expect("it is short")
}

/// The number of a node that [`node_id`] named.
pub(crate) fn node_number(id: &str) -> u64 {
    let number = id.strip_prefix('n').and_then(|digits| digits.parse().ok());
    number.expect("nodes are numbered")
}

impl World {
    /// How the members of a group keep their checkpoints, as they find out by looking for a file that rank 0 left.
    pub(crate) fn keeping(&self, attempt: Attempt) -> StorageMode {
        let nodes: Vec<u64> = self.nodes_of(attempt).collect();
        let sees = |node: &u64| !self.plan.has_own_disks || *node == nodes[0];
        choose_storage_mode(&nodes.iter().map(sees).collect::<Vec<bool>>())
    }

    /// The state of a checkpoint. Members look for it one after the other, each on its node, until one finds it whole; else the last of
    /// them.
    pub(crate) fn read_in_turn(
        &mut self,
        attempt: Attempt,
        first: Rank,
        checkpoint: &v1::Manifest,
    ) -> Result<State, Rank> {
        let nodes: Vec<u64> = self.nodes_of(attempt).collect();
        let readers = self.keeping(attempt).readers(first, &nodes);
        for reader in &readers {
            if let Some(state) = self.storage.read(nodes[reader.0 as usize], checkpoint) {
                if *reader != first {
                    self.see("checkpoints read where another member looked first");
                }
                return Ok(state);
            }
        }
        Err(readers.last().copied().unwrap_or(first))
    }

    /// An agent does one thing after the other.
    pub(crate) fn order_copy(&mut self, process: u64, order: Order) {
        let says_too_early = self.is_mutated(Mutation::CopiesAreReportedEarly);
        let transfer_us = self.plan.transfer_us;
        if let (Order::Keep(v1::KeepCopy { which, .. }), true) = (&order, says_too_early) {
            let which = which.clone().unwrap_or_default();
            self.say_copied(process, &which, Outcome::Folder(folder(&which)));
        }
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        agent.orders.push_back(order);
        if agent.orders.len() == 1 {
            self.soon_in(transfer_us, process, Local::Copies);
        }
    }

    /// An agent is done with what it was to do about a copy, and begins with the next.
    pub(crate) fn order_done(&mut self, process: u64) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        let (node, order) = (agent.node, agent.orders.pop_front());
        let is_idle = agent.orders.is_empty();
        match order {
            Some(Order::Keep(order)) => self.keep_copy(process, node, order),
            Some(Order::Delete(which)) => self.delete_copy(process, node, &which),
            None => {}
        }
        if !is_idle {
            self.soon_in(self.plan.transfer_us, process, Local::Copies);
        }
    }

    fn keep_copy(&mut self, process: u64, node: u64, order: v1::KeepCopy) {
        let v1::KeepCopy { which, from } = order;
        let which = which.expect("something is to be copied");
        let is_there = self
            .storage
            .found(node, &which)
            .is_some_and(|found| self.storage.read(node, found).is_some());
        let mut sources = from.iter().map(|source| node_number(&source.node_id));
        let outcome = if is_there || sources.any(|from| self.take_copy(&which, from, node)) {
            self.see("copies kept");
            Outcome::Folder(folder(&which))
        } else {
            self.see("copies that could not be made");
            Outcome::Failure("no node has it that can be reached".to_owned())
        };
        self.say_copied(process, &which, outcome);
    }

    /// Reads a checkpoint from another node, if its agent answers.
    fn take_copy(&mut self, which: &v1::KeptCheckpoint, from: u64, to: u64) -> bool {
        let answers = |process: &u64| {
            let known = self.processes.get(process);
            known.is_some_and(|known| known.node == from && known.stands_until_us <= self.now_us)
        };
        let is_cut = self.cut_nodes.contains(&(from.min(to), from.max(to)));
        if is_cut || !self.agents.keys().any(answers) {
            return false;
        }
        let manifest = self.storage.found(from, which).cloned();
        manifest.is_some_and(|manifest| self.storage.copy(manifest, from, to))
    }

    pub(crate) fn verify_copies(&mut self, process: u64, request: v1::VerifyCopies) {
        let node = self.agents[&process].node;
        let problem = |copy: v1::ExpectedCopy| {
            let expected = copy.checkpoint.expect("something is to be verified");
            let has_manifest = || {
                self.storage
                    .keepers(expected.generation, expected.step)
                    .any(|keeper| keeper == node || !self.plan.has_own_disks)
            };
            let is_intact = self.storage.read(node, &expected).is_some()
                && (!copy.has_manifest || has_manifest());
            if is_intact && copy.write_manifest {
                self.storage.write_manifest(node, expected);
            }
            if is_intact || self.is_mutated(Mutation::CopiesAreNotVerified) {
                ""
            } else {
                "it is missing or damaged"
            }
            .to_owned()
        };
        let problems = request.copies.into_iter().map(problem).collect();
        self.say(
            process,
            Up::Agent(Report::CopiesVerified(v1::CopiesVerified { problems })),
        );
    }

    fn delete_copy(&mut self, process: u64, node: u64, which: &v1::KeptCheckpoint) {
        if self.storage.delete_attempt(node, which) {
            self.see("copies deleted");
        }
        self.say_copied(process, which, Outcome::Deleted(true));
    }

    fn say_copied(&mut self, process: u64, which: &v1::KeptCheckpoint, outcome: Outcome) {
        let copied = v1::Copied {
            job_id: which.job_id.clone(),
            step: which.step,
            outcome: Some(outcome),
            which: Some(which.clone()),
            is_shared: false,
        };
        let report = Report::Copied(copied);
        if let Some(agent) = self.agents.get_mut(&process) {
            agent.copies.record(&report);
            self.say(process, Up::Agent(report));
        }
    }
}

/// Where a checkpoint lies on each node that has it.
fn folder(which: &v1::KeptCheckpoint) -> String {
    format!("/checkpoints/{}/step-{}", which.job_id, which.step)
}
