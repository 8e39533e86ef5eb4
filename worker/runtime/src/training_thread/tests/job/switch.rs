//! Harness support for planned switches, in which the next group is built alongside the running
//! one.

use convoy_common::ids::{Attempt, Generation, Position, Rank};
use convoy_common::partition::owned_shards;
use convoy_membership::{Input, Member, MemberList, NextGroup};

use super::shortcuts::narrow_plan;
use super::{DATA_SHARDS, Job, Worker};
use crate::training_thread::{Command, Event, SwitchPlan};

/// The attempt and generation of a next group.
#[derive(Clone, Copy, Debug)]
pub(in crate::training_thread::tests) struct PlannedGroup {
    pub(in crate::training_thread::tests) attempt: Attempt,
    pub(in crate::training_thread::tests) generation: Generation,
}

impl Job {
    /// Asks the `notified` workers to build a next group of `members`, in rank order. Both are
    /// indexes into `workers`.
    pub(in crate::training_thread::tests) fn prepare_next(
        &mut self,
        workers: &mut [Worker],
        members: &[usize],
        notified: &[usize],
    ) -> PlannedGroup {
        self.attempts += 1;
        let planned = PlannedGroup {
            attempt: self.attempt(),
            // Add 2, because the current group's generation may not have started yet.
            generation: Generation(self.generation + 2),
        };
        let next = next_group(workers, members);
        for index in notified {
            workers[*index].prepare_next(narrow_plan(SwitchPlan {
                attempt: planned.attempt,
                next: next.clone(),
                own_index: members.iter().position(|member| member == index),
            }));
        }
        planned
    }

    /// Asks all workers to build the next group, and waits until they have.
    pub(in crate::training_thread::tests) fn plan(
        &mut self,
        workers: &mut [Worker],
        members: &[usize],
    ) -> PlannedGroup {
        let all: Vec<usize> = (0..workers.len()).collect();
        let planned = self.prepare_next(workers, members, &all);
        for worker in workers {
            worker.wait_for_next(planned.attempt);
        }
        planned
    }

    pub(in crate::training_thread::tests) fn record_switch(&mut self, planned: PlannedGroup) {
        self.generation = planned.generation.0;
    }
}

fn next_group(workers: &[Worker], members: &[usize]) -> NextGroup {
    let world = members.len() as u32;
    let ranks = || (0..).map(Rank).zip(members);
    let member = |(rank, member): (Rank, &usize)| Member {
        worker: workers[*member].me.clone(),
        rank,
        data_address: workers[*member].address.to_string(),
        shards: owned_shards(DATA_SHARDS, world, rank),
    };
    let (holders, receivers): (Vec<Rank>, Vec<Rank>) = ranks()
        .map(|(rank, _)| rank)
        .partition(|rank| workers[members[rank.0 as usize]].has_group());
    NextGroup {
        parent: Generation(0),
        members: MemberList::complete(ranks().map(member).collect()),
        source: holders.first().copied().unwrap_or_default(),
        receivers,
    }
}

impl Worker {
    /// Whether the worker is training or ready to train.
    fn has_group(&self) -> bool {
        !self.aborts.is_empty()
    }

    fn prepare_next(&mut self, plan: SwitchPlan) {
        self.is_joiner = !self.has_group();
        let abort = self.new_abort();
        self.training_thread.prepare_next(plan, abort);
    }

    fn wait_for_next(&mut self, attempt: Attempt) {
        let built = Input::NextBuilt { attempt };
        while !self.next_groups.contains(&built) {
            assert!(self.receive_event().is_none(), "{:?}", self.next_groups);
        }
    }

    /// Notifies the worker that the next group is committed.
    pub(in crate::training_thread::tests) fn arm_switch(&self, planned: PlannedGroup) {
        let PlannedGroup {
            attempt,
            generation,
        } = planned;
        self.training_thread.arm_switch(attempt, generation);
        if self.is_joiner {
            self.training_thread.send(Command::Follow {
                attempt,
                generation,
            });
        }
    }

    /// Waits until the group switches without this worker. Returns the worker's position.
    pub(in crate::training_thread::tests) fn wait_until_left(
        &mut self,
        planned: PlannedGroup,
    ) -> Position {
        let event = self.next_event();
        let Event::Membership(Input::Left {
            attempt,
            generation,
            position,
        }) = event
        else {
            panic!("{event:?} instead of leaving")
        };
        assert_eq!((attempt, generation), (planned.attempt, planned.generation));
        position
    }
}
