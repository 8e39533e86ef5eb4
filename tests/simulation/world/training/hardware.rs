//! Machines of two kinds, and the promises about a job that moves between them:
//!
//! - the members of a generation are of one kind
//! - the job knows the step at which its history first changes its kind

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, WorkerRef};
use convoy_proto::v1;
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::World;
use crate::record::{Checked, violated};

/// So often a machine that joins makes the job's owner resume it.
const RESUME_PERMILLE: u64 = 200;

/// Who computes which bits.
#[derive(Default)]
pub(crate) struct Kinds {
    /// By process.
    agents: BTreeMap<u64, u8>,
    workers: BTreeMap<WorkerRef, u8>,
    generations: BTreeMap<Generation, u8>,
    /// The job itself records only one of the moves between two generations.
    moves: u32,
}

impl World {
    /// An agent starts. All machines are alike until the job has a kind, which one that began
    /// under cluster version 1 gets late.
    pub(crate) fn draw_kind(&mut self, agent: u64) {
        if !self.plan.has_kinds {
            return;
        }
        let has_kind = self.is_training() && self.job().numerics.is_some();
        let is_other = has_kind && self.random.chance(700);
        self.kinds.agents.insert(agent, is_other.into());
        if has_kind && self.random.chance(RESUME_PERMILLE) {
            self.propose_by_nobody(Command::ResumeJob {
                job: self.job().id.clone(),
                from_start: None,
                may_move: true,
            });
        }
    }

    /// What a worker reports once it has loaded the job.
    pub(crate) fn numerics_of(&mut self, process: u64) -> Option<v1::NumericsClass> {
        let worker = self.workers.get(&process)?;
        let kind = *self.kinds.agents.get(&worker.agent)?;
        self.kinds.workers.insert(worker.me.clone(), kind);
        Some(v1::NumericsClass {
            declared: format!("instruction set {kind}"),
            canary_digest: vec![kind; 16],
            on_gpu: Some(false),
        })
    }

    /// A command was applied.
    pub(crate) fn check_kinds(&mut self, command: &Command, answer: &CommandResult) -> Checked {
        let (members, number) = match (command, answer) {
            (Command::FormGeneration(next), Ok(Outcome::Formed(number))) => (&next.members, number),
            (Command::PlanGeneration(next), Ok(Outcome::Planned(number))) => {
                (&next.members, number)
            }
            (Command::MoveJob { .. }, Ok(Outcome::Done)) => {
                self.see("moves to other hardware");
                self.kinds.moves += 1;
                return Ok(());
            }
            (_, _) => return Ok(()),
        };
        let kinds = members
            .iter()
            .filter_map(|member| self.kinds.workers.get(&member.worker));
        let kinds: BTreeSet<u8> = kinds.copied().collect();
        if kinds.len() > 1 {
            return violated(format!("generation {number} has members of two kinds"));
        }
        self.kinds
            .generations
            .extend(kinds.first().map(|kind| (*number, *kind)));
        Ok(())
    }

    /// The job is at its end.
    pub(crate) fn check_comparability(&mut self) -> Checked {
        let history = self.job().history().filter_map(|part| {
            let kind = self.kinds.generations.get(&part.generation.number)?;
            Some((*kind, part.generation.start))
        });
        let mut history: Vec<_> = history.collect();
        let first = history.pop().map(|(kind, _)| kind);
        let changed = history.into_iter().rfind(|(kind, _)| Some(*kind) != first);
        let (changed, told) = (
            changed.map(|(_, start)| start),
            self.job().comparable_until(),
        );
        if changed.is_some() {
            self.see("histories on two kinds of hardware");
        }
        // A job that moved there and back without a step between claims less than it could.
        let is_modest = self.kinds.moves > 1
            && told.is_some_and(|told| changed.is_none_or(|changed| told < changed));
        match told == changed || is_modest {
            true => Ok(()),
            false => violated(format!(
                "the kind changes after {changed:?} steps, the job says {told:?}"
            )),
        }
    }
}
