//! How a replica comes to a group: after a Stop, or by going over from the running one to the next, which was built beside it.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{Attempt, Generation, Phase, Position, StepIndex, WorkerRef};
use convoy_membership::{Input, NextGroup, StartPoint, StateSource, Successor, TrainingPosition};

use super::plan::Mutation;
use super::replicas::{Doing, Group, Wake, What};
use super::rings::{Holding, Leaving, Part};
use super::workers::{Told, failed, unreadable};
use super::{Event, Local, World};
use crate::record::Checked;

/// Who isn't in the ring by then can't be reached.
const JOIN_LIMIT_US: u64 = 10_000_000;

/// Most time until a member is looked after again that is not in its ring yet.
const LOOK_US: u64 = 10_000;

/// A group that is to follow the running one.
#[derive(Clone)]
pub(crate) struct Next {
    pub(crate) attempt: Attempt,
    pub(crate) group: NextGroup,
    /// None for who is to leave.
    pub(crate) own: Option<usize>,
    stands: bool,
    /// 0 until it is committed.
    generation: Generation,
}

impl Next {
    /// The generation that is held; 0 for none.
    pub(crate) fn held(&self) -> Generation {
        self.generation
    }

    pub(crate) fn successor(&self) -> Successor {
        match self.group.members.is_empty() {
            true => Successor::NoGroup,
            false => Successor::Group,
        }
    }
}

impl World {
    pub(crate) fn leave_group(&mut self, process: u64, why: Leaving) {
        let replica = self.replica(process);
        replica.is_broken = false;
        let group = replica.group.take().map(|group| group.attempt);
        let before = replica.before.take();
        for attempt in group.into_iter().chain(before) {
            self.leave_ring(attempt, process, why);
        }
    }

    pub(crate) fn give_up_next(&mut self, process: u64) {
        let replica = self.replica(process);
        let (next, switch) = (replica.next.take(), replica.switch.take());
        for next in next.into_iter().chain(switch) {
            self.leave_ring(next.attempt, process, Leaving::Aborted);
        }
    }

    /// Ends whatever waits in a group, as soon as its thread notices, and the next group at once.
    pub(crate) fn abort_group(&mut self, process: u64, attempt: Attempt) {
        let replica = self.replica(process);
        replica.aborted.insert(attempt);
        let is_next = replica
            .next
            .as_ref()
            .is_some_and(|next| next.attempt == attempt);
        if is_next {
            self.leave_ring(attempt, process, Leaving::Aborted);
            return self.next_fails(process, attempt, "it was told to end");
        }
        let (ticket, what) = (self.replica(process).ticket, What::Aborted);
        self.soon_in(2_000, process, Local::Wakes(Wake { ticket, what }));
    }

    /// The next group does not come to stand.
    fn next_fails(&mut self, process: u64, attempt: Attempt, reason: &str) {
        let unreachable = self.missing_neighbours(attempt, process);
        let replica = self.replica(process);
        let building = replica
            .next
            .take_if(|next| next.attempt == attempt && !next.stands);
        if building.is_some() {
            self.leave_ring(attempt, process, Leaving::Aborted);
            let told = Input::NextFailed {
                attempt,
                reason: reason.to_owned(),
                unreachable,
            };
            self.replica_tells(process, Told::Group(told));
        }
    }

    pub(crate) fn join(&mut self, process: u64, group: Group) {
        self.leave_group(process, Leaving::Aborted);
        let attempt = group.attempt;
        if self.replica(process).aborted.contains(&attempt) {
            let told = failed(attempt, "the group was told to end", Vec::new());
            return self.replica_tells(process, told);
        }
        let replica = self.replica(process);
        replica.group = Some(group.clone());
        replica.wait(Doing::Connecting);
        let members = group.members.iter().map(|one| one.worker.clone());
        self.build_ring(process, attempt, members.collect(), group.own);
    }

    fn build_ring(&mut self, process: u64, attempt: Attempt, members: Vec<WorkerRef>, own: usize) {
        let what = What::NotConnected(attempt);
        let event = Local::Wakes(Wake { ticket: 0, what });
        self.after(JOIN_LIMIT_US, Event::In { process, event });
        self.take_seat(attempt, members, own, process);
        self.ambush();
    }

    /// Builds the next group on a thread of its own, while the replica's trains.
    pub(crate) fn build_next(
        &mut self,
        process: u64,
        attempt: Attempt,
        group: NextGroup,
        own: Option<usize>,
    ) {
        if let Some(older) = self.replica(process).next.as_ref().map(|next| next.attempt) {
            self.abort_group(process, older);
        }
        let members = group.members.iter().map(|one| one.worker.clone()).collect();
        self.replica(process).next = Some(Next {
            attempt,
            group,
            own,
            stands: own.is_none(),
            generation: Generation(0),
        });
        match own {
            Some(own) => self.build_ring(process, attempt, members, own),
            None => self.replica_tells(process, Told::Group(Input::NextBuilt { attempt })),
        }
    }

    /// The next group is committed as this generation.
    pub(crate) fn hold_next(&mut self, process: u64, attempt: Attempt, generation: Generation) {
        let next = self.replica(process).next.as_mut();
        if let Some(next) = next.filter(|next| next.attempt == attempt && next.stands) {
            next.generation = generation;
        }
    }

    /// A ring stands.
    pub(crate) fn connected(&mut self, process: u64, attempt: Attempt) -> Checked {
        let replica = self.replica(process);
        if replica.is_in(attempt) && replica.doing == Doing::Connecting {
            return self.take_start(process);
        }
        let next = replica.next.as_mut();
        if let Some(next) = next.filter(|next| next.attempt == attempt && !next.stands) {
            next.stands = true;
            self.replica_tells(process, Told::Group(Input::NextBuilt { attempt }));
        }
        Ok(())
    }

    pub(crate) fn not_connected(&mut self, process: u64, attempt: Attempt) -> Checked {
        let replica = self.replica(process);
        if replica.is_in(attempt) && replica.doing == Doing::Connecting {
            let missing = self.missing_neighbours(attempt, process);
            self.see("rings that could not be connected");
            return self.lose_group(process, "neighbours did not come", missing);
        }
        self.next_fails(process, attempt, "neighbours did not come");
        Ok(())
    }

    /// All members have to hold the state of the start.
    fn take_start(&mut self, process: u64) -> Checked {
        let replica = self.replica(process);
        let holding = replica.holding();
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        let Some(start) = &group.start else {
            return Ok(());
        };
        let rank = group.rank();
        match &start.state {
            StateSource::AllMembers => {
                let replica = self.replica(process);
                // Of the ring before, some came out of more than others.
                replica.reductions = 1;
                let place = TrainingPosition {
                    step: start.step,
                    phase: start.phase,
                    ..replica.agenda.training_position()
                };
                replica.agenda.set_position(start.parent, place);
                self.is_ready(process, group.attempt)
            }
            StateSource::Members { receivers, .. } => {
                let held = (!receivers.contains(&rank)).then_some(holding);
                self.hand_over(process, Doing::HandingOver, held)
            }
            StateSource::Checkpoint { source, .. } if *source == rank => {
                let transfer_us = self.plan.transfer_us;
                self.wait_for(process, Doing::Restoring, transfer_us, What::Restored);
                self.ambush();
                Ok(())
            }
            StateSource::Checkpoint { .. } => self.hand_over(process, Doing::HandingOver, None),
        }
    }

    pub(crate) fn restored(&mut self, process: u64) -> Checked {
        let Some(group) = self.replica(process).group.clone() else {
            return Ok(());
        };
        let Some(StartPoint {
            parent,
            state: StateSource::Checkpoint { checkpoint, .. },
            ..
        }) = &group.start
        else {
            return Ok(());
        };
        let step = StepIndex(checkpoint.step);
        let state = match self.read_in_turn(group.attempt, group.rank(), checkpoint) {
            Ok(state) => state,
            Err(last) if last == group.rank() => return self.unread(process, group.attempt, step),
            Err(last) => {
                let what = What::Unread(group.attempt, step);
                self.wake_member(group.attempt, last, what);
                let replica = self.replica(process);
                replica.wait(Doing::HandingOver);
                return match replica.is_broken {
                    true => self.lose_group(process, "the ring broke", Vec::new()),
                    false => Ok(()),
                };
            }
        };
        self.see("checkpoints read");
        // As if the state said that its epoch was evaluated.
        let samples = match self.is_mutated(Mutation::EvaluationIsLeftOut) {
            true => 0,
            false => state.samples,
        };
        let replica = self.replica(process);
        replica.state = state;
        replica.agenda.restore(*parent, step, samples, state.best);
        let holding = replica.holding();
        self.hand_over(process, Doing::HandingOver, Some(holding))
    }

    /// No member could read the checkpoint: the last one that looked leaves with the reason, and the others see the ring break.
    pub(crate) fn unread(&mut self, process: u64, attempt: Attempt, step: StepIndex) -> Checked {
        let replica = self.replica(process);
        if !replica.is_in(attempt) {
            return Ok(());
        }
        if !matches!(replica.doing, Doing::Restoring | Doing::HandingOver) {
            // It does not look yet.
            let what = What::Unread(attempt, step);
            self.soon_in(LOOK_US, process, Local::Wakes(Wake { ticket: 0, what }));
            return Ok(());
        }
        replica.wait(Doing::Idle);
        self.see("checkpoints that could not be read");
        self.leave_group(process, Leaving::Aborted);
        self.replica_tells(process, unreadable(attempt, step));
        self.take_commands(process)
    }

    /// Members agree about the state, and whoever lacks it takes it over.
    fn hand_over(&mut self, process: u64, doing: Doing, held: Option<Holding>) -> Checked {
        self.see("states handed over");
        if self.replica(process).hangs {
            self.get_stuck(process, doing, What::Examined(held));
            return Ok(());
        }
        self.replica(process).wait(doing);
        self.ambush();
        self.tell_held(process, held)
    }

    /// Tells the group what this member holds, if anything.
    pub(crate) fn tell_held(&mut self, process: u64, held: Option<Holding>) -> Checked {
        let replica = self.replica(process);
        let ticket = replica.ticket;
        let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) else {
            return Ok(());
        };
        // Newcomers don't know where the others stand.
        let tag = (StepIndex(0), Phase::Train, true);
        self.submit(attempt, process, ticket, tag, Part::State(held))
    }

    /// All members of the group hold this.
    pub(crate) fn agreed(&mut self, process: u64, holding: Holding) -> Checked {
        let keeps_own = self.is_mutated(Mutation::StateIsNotHandedOver);
        let replica = self.replica(process);
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        let entering = replica.entering;
        let generation = match &group.start {
            Some(start) => start.parent,
            None => entering,
        };
        replica.reductions = 1;
        if !keeps_own {
            replica.state = holding.state;
        }
        replica.agenda.set_position(generation, holding.place);
        replica.evaluated = holding.evaluated;
        if group.start.is_some() {
            return self.is_ready(process, group.attempt);
        }
        if let Some(before) = self.replica(process).before.take() {
            self.leave_ring(before, process, Leaving::Done);
        }
        self.see("members that went over to the next group");
        self.begin_generation(process, entering)
    }

    fn is_ready(&mut self, process: u64, attempt: Attempt) -> Checked {
        let replica = self.replica(process);
        replica.wait(Doing::Idle);
        let built = Input::CollectiveBuilt {
            attempt,
            state_digest: StateDigest(replica.state.digest()),
        };
        self.replica_tells(process, Told::Group(built));
        self.take_commands(process)
    }

    /// A newcomer waits in the next group for those that train.
    pub(crate) fn follow(
        &mut self,
        process: u64,
        attempt: Attempt,
        generation: Generation,
    ) -> Checked {
        self.leave_group(process, Leaving::Aborted);
        let replica = self.replica(process);
        let next = replica.next.take_if(|next| next.attempt == attempt);
        match next {
            Some(next) if next.own.is_some() => self.meet(process, next, generation),
            Some(_) | None => {
                let told = failed(attempt, "told to follow without a group", Vec::new());
                self.replica_tells(process, told);
                Ok(())
            }
        }
    }

    /// All members hold the next generation, and the step before it is complete.
    pub(crate) fn switch_over(&mut self, process: u64, next: Next) -> Checked {
        let generation = next.generation;
        let replica = self.replica(process);
        (replica.entering, replica.reductions) = (generation, 0);
        if next.own.is_some() {
            return self.meet(process, next, generation);
        }
        let successor = next.successor();
        let replica = self.replica(process);
        replica.switch = Some(next);
        if successor == Successor::NoGroup {
            // What is complete is on the disk before it leaves.
            let is_writing = replica.is_writing;
            self.see("groups that everyone left");
            if is_writing {
                self.replica(process).wait(Doing::SavingLast);
                return Ok(());
            }
        }
        self.left(process)
    }

    fn meet(&mut self, process: u64, next: Next, generation: Generation) -> Checked {
        let Next {
            attempt,
            group,
            own: Some(own),
            ..
        } = next
        else {
            return Ok(());
        };
        let replica = self.replica(process);
        let rank = group.members[own].rank;
        let before = replica.group.replace(Group {
            attempt,
            members: group.members,
            own,
            start: None,
        });
        replica.before = before.map(|before| before.attempt);
        (replica.entering, replica.reductions) = (generation, 0);
        (replica.is_broken, replica.trains) = (false, true);
        let held = (!group.receivers.contains(&rank)).then_some(replica.holding());
        if replica.aborted.contains(&attempt) {
            return self.lose_group(process, "it was told to end", Vec::new());
        }
        self.hand_over(process, Doing::Meeting, held)
    }

    /// The others went over, and this member did not. Its ring stays until it is told something.
    pub(crate) fn left(&mut self, process: u64) -> Checked {
        self.see("members that left");
        let replica = self.replica(process);
        replica.wait(Doing::Idle);
        replica.trains = false;
        let position = replica.agenda.position();
        let Some(next) = replica.switch.take() else {
            return Ok(());
        };
        let left = Input::Left {
            attempt: next.attempt,
            generation: next.generation,
            position,
        };
        self.replica_tells(process, Told::Group(left));
        self.take_commands(process)
    }

    /// The newest evaluation before a generation is told with its beginning.
    pub(crate) fn tell_end_before(&mut self, process: u64) {
        let replica = self.replica(process);
        let agenda = replica.agenda;
        let is_past = |(end, _): &(StepIndex, u64)| agenda.includes_evaluation(*end);
        if let Some((end, correct)) = replica.evaluated.filter(is_past) {
            let position = Position {
                step: end,
                ..agenda.position()
            };
            let epoch = self.toy.whole_epoch(end);
            self.replica_tells(
                process,
                Told::Evaluated {
                    position,
                    correct,
                    epoch,
                },
            );
        }
    }
}
