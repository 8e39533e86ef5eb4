//! The thread of a worker that owns the state: it takes commands in turn, and does what the replica of production does around the
//! toy job. How it comes to a group stands in [`super::groups`], and how it
//! writes checkpoints in [`super::saving`].

use std::collections::{BTreeSet, VecDeque};

use convoy_common::ids::{Attempt, Generation, Phase, Position, Rank, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_membership::{Agenda, Input, Member, StartPoint, WorkerTask, all_ready_to_switch};
use convoy_proto::v1;

use super::groups::Next;
use super::plan::Mutation;
use super::rings::{Holding, Leaving, Part};
use super::toy::{State, Sums, TEST_SAMPLES, Toy};
use super::workers::{Told, failed, worker_state};
use super::{Local, World};
use crate::record::{Checked, violated};

/// Most time to load data and model.
const LOAD_US: u64 = 300_000;

/// What the thread is told.
pub(crate) enum Command {
    Stand {
        attempt: Attempt,
    },
    Join(Box<Group>),
    Train(Attempt, Generation),
    /// Wait in the next group for those that train.
    Follow(Attempt, Generation),
}

/// A group, and the own place in it.
#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) attempt: Attempt,
    pub(crate) members: Vec<Member>,
    pub(crate) own: usize,
    /// None where the group follows a running one.
    pub(crate) start: Option<StartPoint<v1::Manifest>>,
}

/// The thread.
pub(crate) struct Replica {
    pub(crate) state: State,
    pub(crate) agenda: Agenda,
    /// The newest evaluation that it knows of: completed steps, and right answers.
    pub(crate) evaluated: Option<(StepIndex, u64)>,
    pub(crate) group: Option<Group>,
    /// The ring of the group before, until all have come to the next one.
    pub(crate) before: Option<Attempt>,
    /// What is built beside the running group.
    pub(crate) next: Option<Next>,
    /// All members hold it: the group switches before its next step.
    pub(crate) switch: Option<Next>,
    /// The generation that is being entered, or that the others enter.
    pub(crate) entering: Generation,
    /// Reductions that it came out of since the members of its group met, with that one.
    pub(crate) reductions: u64,
    inbox: VecDeque<Command>,
    pub(crate) doing: Doing,
    /// Grows with everything that it begins to wait for: what was waited for before comes too late.
    pub(crate) ticket: u64,
    /// Groups that were told to end.
    pub(crate) aborted: BTreeSet<Attempt>,
    /// It trains, and its pulse is told.
    pub(crate) trains: bool,
    /// With the next thing that it does by itself, it gets no further for a long time.
    pub(crate) hangs: bool,
    /// The ring broke while nothing was waited for.
    pub(crate) is_broken: bool,
    /// The next generation that was held as the newest step began.
    held: Generation,
    pub(crate) is_writing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doing {
    Starting,
    Loading,
    /// Waits for commands; a group may stand.
    Idle,
    Connecting,
    Restoring,
    HandingOver,
    /// Waits for all members of the next group.
    Meeting,
    Computing,
    Reducing,
    Evaluating,
    /// Waits for the checkpoint in flight.
    Saving,
    /// The same, as the last of a group that everyone leaves.
    SavingLast,
    /// Gets no further with what it does by itself.
    Stuck,
}

/// What a thread waited for.
pub(crate) struct Wake {
    pub(crate) ticket: u64,
    pub(crate) what: What,
}

pub(crate) enum What {
    Loaded,
    Restored,
    Computed,
    Reduced(Part),
    Aborted,
    /// It gets further with what it was stuck in.
    GetsFurther(Doing, Box<What>),
    /// It knows what it holds, and tells the others.
    Examined(Option<Holding>),
    /// The others come without a ticket: they are about a ring, which may be that of the next group.
    Connected(Attempt),
    NotConnected(Attempt),
    /// Nor could the last one that looked for it read the checkpoint of so many steps.
    Unread(Attempt, StepIndex),
    Broken {
        attempt: Attempt,
        unreachable: Vec<Rank>,
    },
}

impl Replica {
    pub(crate) fn new(toy: &Toy) -> Self {
        Self {
            state: toy.beginning(),
            agenda: Agenda::new(toy.course),
            evaluated: None,
            group: None,
            before: None,
            next: None,
            switch: None,
            entering: Generation(0),
            reductions: 0,
            inbox: VecDeque::new(),
            doing: Doing::Starting,
            ticket: 0,
            aborted: BTreeSet::new(),
            trains: false,
            hangs: false,
            is_broken: false,
            held: Generation(0),
            is_writing: false,
        }
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.doing != Doing::Starting
    }

    /// With every step, evaluation and slice of the job.
    pub(crate) fn is_done(&self) -> bool {
        self.agenda.position().phase == Phase::Finish && self.group.is_none()
    }

    /// Whether it hands its state over, or takes one.
    pub(crate) fn hands_over(&self) -> bool {
        matches!(self.doing, Doing::HandingOver | Doing::Meeting)
    }

    pub(crate) fn wait(&mut self, doing: Doing) -> u64 {
        self.doing = doing;
        self.ticket += 1;
        self.ticket
    }

    pub(crate) fn waits_for_others(&self) -> bool {
        let waits = [Doing::Reducing, Doing::Evaluating, Doing::Meeting];
        waits.contains(&self.doing)
    }

    pub(crate) fn is_in(&self, attempt: Attempt) -> bool {
        let group = self.group.as_ref();
        group.is_some_and(|group| group.attempt == attempt)
    }

    pub(crate) fn holding(&self) -> Holding {
        Holding {
            state: self.state,
            place: self.agenda.training_position(),
            evaluated: self.evaluated,
        }
    }
}

impl Group {
    pub(crate) fn starting(
        attempt: Attempt,
        members: Vec<Member>,
        own: usize,
        start: StartPoint<v1::Manifest>,
    ) -> Self {
        Self {
            attempt,
            members,
            own,
            start: Some(start),
        }
    }

    pub(crate) fn rank(&self) -> Rank {
        self.members[self.own].rank
    }
}

impl World {
    pub(crate) fn replica(&mut self, process: u64) -> &mut Replica {
        let worker = self.workers.get_mut(&process);
        &mut worker.expect("only live workers do anything").replica
    }

    /// Begins to wait for something that takes at most so long.
    pub(crate) fn wait_for(&mut self, process: u64, doing: Doing, most_us: u64, what: What) {
        if self.replica(process).hangs {
            return self.get_stuck(process, doing, what);
        }
        let ticket = self.replica(process).wait(doing);
        self.soon_in(most_us, process, Local::Wakes(Wake { ticket, what }));
    }

    pub(crate) fn replica_begins(&mut self, process: u64) {
        self.wait_for(process, Doing::Loading, LOAD_US, What::Loaded);
    }

    pub(crate) fn command(&mut self, process: u64, command: Command) -> Checked {
        self.replica(process).inbox.push_back(command);
        self.take_commands(process)
    }

    pub(crate) fn take_commands(&mut self, process: u64) -> Checked {
        while self.replica(process).doing == Doing::Idle
            && let Some(command) = self.replica(process).inbox.pop_front()
        {
            match command {
                Command::Stand { attempt } => {
                    self.leave_group(process, Leaving::Aborted);
                    self.give_up_next(process);
                    let worker_state = worker_state(attempt, self.replica(process));
                    self.replica_tells(process, Told::Group(worker_state));
                }
                Command::Join(group) => self.join(process, *group),
                Command::Train(attempt, generation) => self.train(process, attempt, generation)?,
                Command::Follow(attempt, generation) => {
                    self.follow(process, attempt, generation)?
                }
            }
        }
        Ok(())
    }

    /// The thread can't go on in its group.
    pub(crate) fn lose_group(
        &mut self,
        process: u64,
        reason: &str,
        unreachable: Vec<Rank>,
    ) -> Checked {
        let replica = self.replica(process);
        replica.wait(Doing::Idle);
        replica.trains = false;
        if let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) {
            self.leave_group(process, Leaving::Aborted);
            self.replica_tells(process, failed(attempt, reason, unreachable));
        }
        self.take_commands(process)
    }

    pub(crate) fn replica_wakes(&mut self, process: u64, wake: Wake) -> Checked {
        if !self.workers.contains_key(&process) {
            return Ok(());
        }
        let is_awaited = self.replica(process).ticket == wake.ticket;
        match wake.what {
            What::Connected(attempt) => self.connected(process, attempt),
            What::NotConnected(attempt) => self.not_connected(process, attempt),
            What::Unread(attempt, step) => self.unread(process, attempt, step),
            What::Broken {
                attempt,
                unreachable,
            } => self.ring_broke(process, attempt, unreachable),
            what if !is_awaited => self.comes_too_late(process, &what),
            What::Loaded => {
                self.replica(process).doing = Doing::Idle;
                self.replica_tells(process, Told::Loaded);
                self.take_commands(process)
            }
            What::GetsFurther(doing, what) => self.gets_further(process, doing, *what),
            What::Examined(held) => self.tell_held(process, held),
            What::Restored => self.restored(process),
            What::Computed => self.computed(process),
            What::Reduced(part) => {
                self.replica(process).reductions += 1;
                self.reduced(process, part)
            }
            What::Aborted => match self.replica(process).doing {
                Doing::Starting | Doing::Loading | Doing::Idle => Ok(()),
                Doing::Stuck => {
                    self.replica(process).is_broken = true;
                    Ok(())
                }
                Doing::Connecting
                | Doing::Restoring
                | Doing::HandingOver
                | Doing::Meeting
                | Doing::Computing
                | Doing::Reducing
                | Doing::Evaluating
                | Doing::Saving
                | Doing::SavingLast => self.lose_group(process, "it was told to end", Vec::new()),
            },
        }
    }

    fn reduced(&mut self, process: u64, part: Part) -> Checked {
        match part {
            Part::State(held) => self.agreed(process, held.expect("somebody held it")),
            Part::Sums(sums) if self.replica(process).doing == Doing::Evaluating => {
                self.evaluated(process, sums)
            }
            Part::Sums(sums) => self.stepped(process, sums),
        }
    }

    fn ring_broke(&mut self, process: u64, attempt: Attempt, unreachable: Vec<Rank>) -> Checked {
        let replica = self.replica(process);
        if !replica.is_in(attempt) {
            return Ok(());
        }
        match replica.doing {
            Doing::Reducing | Doing::Evaluating | Doing::HandingOver | Doing::Meeting => {
                self.lose_group(process, "the ring broke", unreachable)
            }
            // Noticed with the next operation.
            Doing::Starting
            | Doing::Loading
            | Doing::Idle
            | Doing::Connecting
            | Doing::Restoring
            | Doing::Computing
            | Doing::Saving
            | Doing::SavingLast
            | Doing::Stuck => {
                replica.is_broken = true;
                Ok(())
            }
        }
    }

    /// A reduction that others completed: whoever has left its group has no use for it.
    fn comes_too_late(&mut self, process: u64, what: &What) -> Checked {
        let What::Reduced(Part::Sums(sums)) = what else {
            return Ok(());
        };
        self.see("reductions completed by some and not by others");
        let is_mutated = self.is_mutated(Mutation::StepAfterStop);
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let Position { step, phase, .. } = replica.agenda.position();
        if is_mutated && replica.doing == Doing::Idle && phase == Phase::Train {
            replica.state = toy.stepped(replica.state, step, *sums);
            replica.agenda.on_step_completed(sums.writers);
        }
        Ok(())
    }

    fn train(&mut self, process: u64, attempt: Attempt, generation: Generation) -> Checked {
        if self.replica(process).group.is_none() {
            let told = failed(attempt, "told to train without a group", Vec::new());
            self.replica_tells(process, told);
            return Ok(());
        }
        self.begin_generation(process, generation)
    }

    /// A generation begins where this member stands.
    pub(crate) fn begin_generation(&mut self, process: u64, generation: Generation) -> Checked {
        let replica = self.replica(process);
        let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) else {
            return Ok(());
        };
        replica.agenda.start_generation(generation);
        replica.trains = true;
        let (position, state) = (replica.agenda.position(), replica.state);
        let ring = self.rings.get(&attempt);
        let company = ring.into_iter().flat_map(|ring| ring.members());
        let job = self.job.as_ref();
        let job = job.and_then(|id| self.coordinators.state().job(id));
        let job = job.expect("the state remembers the job");
        self.checks.begins(job, position, state, company)?;
        let entered = Input::Entered {
            attempt,
            generation,
            start: position.step,
        };
        self.replica_tells(process, Told::Group(entered));
        self.tell_end_before(process);
        self.go_on(process)
    }

    /// Begins with what comes next in the course of the job.
    pub(crate) fn go_on(&mut self, process: u64) -> Checked {
        let step_us = self.plan.step_us;
        let replica = self.replica(process);
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        if replica.aborted.contains(&group.attempt) {
            return self.lose_group(process, "it was told to end", Vec::new());
        }
        let successor = replica.switch.as_ref().map(Next::successor);
        let task = replica.agenda.next_task(successor);
        let asks_the_ring = matches!(task, WorkerTask::Step { .. } | WorkerTask::Evaluate { .. });
        if replica.is_broken && asks_the_ring {
            let missing = self.missing_neighbours(group.attempt, process);
            return self.lose_group(process, "the ring broke", missing);
        }
        match task {
            WorkerTask::Step { .. } => {
                replica.held = replica.next.as_ref().map_or(Generation(0), Next::held);
                self.wait_for(process, Doing::Computing, step_us, What::Computed);
                Ok(())
            }
            WorkerTask::Save(due) => match self.save(process, due) {
                true => self.go_on(process),
                false => Ok(()),
            },
            WorkerTask::Evaluate { .. } => {
                let ticket = replica.wait(Doing::Evaluating);
                let (weights, position) = (replica.state.weights, replica.agenda.position());
                let part = self
                    .toy
                    .evaluation(weights, group.members.len(), group.rank());
                let (tag, part) = ((position.step, position.phase, false), Part::Sums(part));
                self.submit(group.attempt, process, ticket, tag, part)
            }
            WorkerTask::Switch => match replica.switch.take() {
                Some(next) => self.switch_over(process, next),
                None => Ok(()),
            },
            WorkerTask::Done if replica.is_writing => {
                replica.wait(Doing::Saving);
                Ok(())
            }
            WorkerTask::Done => self.is_complete(process),
        }
    }

    fn is_complete(&mut self, process: u64) -> Checked {
        let replica = self.replica(process);
        let position = replica.agenda.position();
        replica.wait(Doing::Idle);
        replica.trains = false;
        self.leave_group(process, Leaving::Done);
        let done = Input::TrainingDone {
            generation: position.generation,
            position,
        };
        self.replica_tells(process, Told::Group(done));
        self.take_commands(process)
    }

    fn computed(&mut self, process: u64) -> Checked {
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        if replica.is_broken {
            let missing = self.missing_neighbours(group.attempt, process);
            return self.lose_group(process, "the ring broke", missing);
        }
        let Position { step, phase, .. } = replica.agenda.position();
        let by = (group.attempt, group.rank());
        let shards = &group.members[group.own].shards;
        let part = Sums {
            writers: u64::from(replica.is_writing),
            held: replica.held.0,
            ..toy.contribution(replica.state, step, shards, by)
        };
        let ticket = replica.wait(Doing::Reducing);
        let (tag, part) = ((step, phase, false), Part::Sums(part));
        self.submit(group.attempt, process, ticket, tag, part)
    }

    /// A step is complete: state and position move together.
    fn stepped(&mut self, process: u64, sums: Sums) -> Checked {
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let step = replica.agenda.position().step;
        replica.state = toy.stepped(replica.state, step, sums);
        replica.agenda.on_step_completed(sums.writers);
        let group = replica.group.as_ref();
        let members = group.map_or(1, |group| group.members.len() as u32);
        if all_ready_to_switch(replica.held, sums.held, members) {
            replica.switch = replica.next.take();
        }
        let (position, state) = (replica.agenda.position(), replica.state);
        if position.phase == Phase::Evaluate && !toy.is_whole(state) {
            return violated(format!(
                "after {} steps an epoch took {} samples, or not each once",
                position.step, state.samples
            ));
        }
        self.checks.stepped(position, state)?;
        self.note_step(process)?;
        self.go_on(process)
    }

    fn evaluated(&mut self, process: u64, sums: Sums) -> Checked {
        let toy = self.toy.clone();
        let goes_on = self.is_mutated(Mutation::AccountingGoesOn);
        let replica = self.replica(process);
        let position = replica.agenda.position();
        if sums.samples != TEST_SAMPLES {
            let samples = sums.samples;
            return violated(format!("an evaluation looked at {samples} samples"));
        }
        let completed = toy.course.completed_epoch(position.step);
        let epoch = EpochSums {
            epoch: completed.expect("an epoch is evaluated at its end"),
            samples: replica.state.samples,
            hash_sum: replica.state.hash_sum,
        };
        if !goes_on {
            (replica.state.samples, replica.state.hash_sum) = (0, 0);
        }
        replica.state.best.record(sums.correct);
        replica.agenda.on_evaluated(replica.state.best);
        replica.evaluated = Some((position.step, sums.correct));
        if !toy.course.is_checkpoint_due(position.step) {
            self.see("epochs that ended without a checkpoint");
        }
        let told = Told::Evaluated {
            position,
            correct: sums.correct,
            epoch,
        };
        self.replica_tells(process, told);
        self.go_on(process)
    }
}
