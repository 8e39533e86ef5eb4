//! Model of the replica, the worker thread that owns the training state. It executes commands in
//! order and trains the toy job as the production replica would. See [`super::groups`] for joining
//! groups and [`super::saving`] for checkpoints.

use std::collections::{BTreeSet, VecDeque};

use convoy_common::ids::{Attempt, Generation, Phase, Position, Rank, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_membership::{Agenda, Input, MemberList, StartPoint, WorkerTask, all_ready_to_switch};
use convoy_proto::v1;

use super::groups::PendingGroup;
use super::plan::Mutation;
use super::rings::{Contribution, LeaveReason, StateSnapshot};
use super::timed_checkpoints::CheckpointTimer;
use super::toy::{PartialStep, Sums, TEST_SAMPLES, ToyJob, ToyState};
use super::workers::{ReplicaMessage, collective_failed, worker_state};
use super::{ProcessEvent, World};
use crate::record::{CheckResult, violated};

/// Maximum time to load the data and model.
const LOAD_US: u64 = 300_000;

pub(crate) enum ReplicaCommand {
    QueryState {
        attempt: Attempt,
    },
    Join(Box<Group>),
    Train(Attempt, Generation),
    /// Enter the next group and wait there for the running members.
    JoinNext(Attempt, Generation),
}

/// A group and this worker's index in it.
#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) attempt: Attempt,
    pub(crate) members: MemberList,
    /// Into `members.listed`.
    pub(crate) own_index: usize,
    /// `None` if the group takes over from a running one.
    pub(crate) start: Option<StartPoint<v1::Manifest>>,
}

pub(crate) struct Replica {
    pub(crate) state: ToyState,
    partial_step: PartialStep,
    pub(crate) agenda: Agenda,
    /// The step and the number of correct predictions.
    pub(crate) last_evaluation: Option<(StepIndex, u64)>,
    pub(crate) group: Option<Group>,
    /// The previous group's ring, kept until all members have entered the next group.
    pub(crate) previous_ring: Option<Attempt>,
    /// The group being built alongside the running one.
    pub(crate) next: Option<PendingGroup>,
    /// The next group, once all members know its generation. They switch before the next step.
    pub(crate) pending_switch: Option<PendingGroup>,
    /// The generation that the group is switching to.
    pub(crate) entering: Generation,
    /// Reductions completed in this group, including the initial handover.
    pub(crate) reductions: u64,
    inbox: VecDeque<ReplicaCommand>,
    pub(crate) activity: Activity,
    /// Incremented for each wait, so that stale wake-ups can be recognized.
    pub(crate) wait_id: u64,
    /// Groups that were aborted.
    pub(crate) aborted: BTreeSet<Attempt>,
    /// While set, the worker sends `Pulse` reports.
    pub(crate) is_training: bool,
    /// The thread will hang in its next local operation.
    pub(crate) hangs: bool,
    /// The ring broke while no collective operation was pending.
    pub(crate) is_broken: bool,
    /// The committed next generation known at the start of the current step, or 0.
    next_generation: Generation,
    pub(crate) is_writing: bool,
    pub(crate) timer: CheckpointTimer,
    /// Totals over the completed steps.
    pub(crate) compute_us: u64,
    pub(crate) computed_shards: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Starting,
    Loading,
    /// Waits for commands, possibly in a connected group.
    Idle,
    Connecting,
    Restoring,
    HandingOver,
    /// Waits for all members of the next group.
    Switching,
    Computing,
    Reducing,
    Evaluating,
    /// Waits for the checkpoint in flight.
    Saving,
    /// Waits for the last checkpoint of a group that all members are leaving.
    SavingLast,
    /// Hangs in a local operation.
    Stuck,
}

/// A wake-up for the replica thread.
pub(crate) struct Wake {
    pub(crate) wait_id: u64,
    pub(crate) cause: WakeCause,
}

pub(crate) enum WakeCause {
    Loaded,
    Restored,
    Computed,
    Reduced(Contribution),
    Aborted,
    /// A hang ended: resume this activity with this cause.
    HangEnded(Activity, Box<WakeCause>),
    /// The local state, if any, is ready to be submitted to the handover.
    StateReady(Option<StateSnapshot>),
    /// This and the following causes ignore `wait_id`: they concern a ring, possibly the next
    /// group's.
    Connected(Attempt),
    ConnectTimeout(Attempt),
    /// No member could read the checkpoint of this step.
    RestoreFailed(Attempt, StepIndex),
    Broken {
        attempt: Attempt,
        unreachable: Vec<Rank>,
    },
}

impl Replica {
    pub(crate) fn new(toy: &ToyJob) -> Self {
        Self {
            state: toy.initial_state(),
            partial_step: PartialStep::default(),
            agenda: Agenda::new(toy.course),
            last_evaluation: None,
            group: None,
            previous_ring: None,
            next: None,
            pending_switch: None,
            entering: Generation(0),
            reductions: 0,
            inbox: VecDeque::new(),
            activity: Activity::Starting,
            wait_id: 0,
            aborted: BTreeSet::new(),
            is_training: false,
            hangs: false,
            is_broken: false,
            next_generation: Generation(0),
            is_writing: false,
            timer: CheckpointTimer::default(),
            compute_us: 0,
            computed_shards: 0,
        }
    }

    pub(crate) fn has_started(&self) -> bool {
        self.activity != Activity::Starting
    }

    /// Whether all steps, evaluations and checkpoint slices are complete.
    pub(crate) fn is_done(&self) -> bool {
        self.agenda.position().phase == Phase::Finish && self.group.is_none()
    }

    /// Whether the replica is sending or receiving the state.
    pub(crate) fn is_in_handover(&self) -> bool {
        matches!(self.activity, Activity::HandingOver | Activity::Switching)
    }

    pub(crate) fn wait(&mut self, activity: Activity) -> u64 {
        self.activity = activity;
        self.wait_id += 1;
        self.wait_id
    }

    pub(crate) fn waits_for_others(&self) -> bool {
        let waits = [
            Activity::Reducing,
            Activity::Evaluating,
            Activity::Switching,
        ];
        waits.contains(&self.activity)
    }

    pub(crate) fn is_in(&self, attempt: Attempt) -> bool {
        let group = self.group.as_ref();
        group.is_some_and(|group| group.attempt == attempt)
    }

    pub(crate) fn snapshot(&self) -> StateSnapshot {
        StateSnapshot {
            state: self.state,
            position: self.agenda.training_position(),
            last_evaluation: self.last_evaluation,
        }
    }
}

impl Group {
    pub(crate) fn new(
        attempt: Attempt,
        members: MemberList,
        own_index: usize,
        start: StartPoint<v1::Manifest>,
    ) -> Self {
        Self {
            attempt,
            members,
            own_index,
            start: Some(start),
        }
    }

    pub(crate) fn rank(&self) -> Rank {
        self.members.listed[self.own_index].rank
    }
}

impl World {
    pub(crate) fn replica(&mut self, process: u64) -> &mut Replica {
        let worker = self.workers.get_mut(&process);
        &mut worker.expect("only live workers do anything").replica
    }

    /// Starts a local activity that completes with `cause` within `max_us`.
    pub(crate) fn wait_for(
        &mut self,
        process: u64,
        activity: Activity,
        max_us: u64,
        cause: WakeCause,
    ) {
        if self.replica(process).hangs {
            return self.start_hang(process, activity, cause);
        }
        let wait_id = self.replica(process).wait(activity);
        self.schedule_within(max_us, process, ProcessEvent::Wake(Wake { wait_id, cause }));
    }

    pub(crate) fn start_replica(&mut self, process: u64) {
        self.wait_for(process, Activity::Loading, LOAD_US, WakeCause::Loaded);
    }

    pub(crate) fn send_command(&mut self, process: u64, command: ReplicaCommand) -> CheckResult {
        self.replica(process).inbox.push_back(command);
        self.process_commands(process)
    }

    pub(crate) fn process_commands(&mut self, process: u64) -> CheckResult {
        while self.replica(process).activity == Activity::Idle
            && let Some(command) = self.replica(process).inbox.pop_front()
        {
            match command {
                ReplicaCommand::QueryState { attempt } => {
                    self.leave_group(process, LeaveReason::Aborted);
                    self.abandon_next(process);
                    let worker_state = worker_state(attempt, self.replica(process));
                    self.notify_session(process, ReplicaMessage::Group(worker_state));
                }
                ReplicaCommand::Join(group) => self.join_group(process, *group),
                ReplicaCommand::Train(attempt, generation) => {
                    self.train(process, attempt, generation)?
                }
                ReplicaCommand::JoinNext(attempt, generation) => {
                    self.join_next(process, attempt, generation)?
                }
            }
        }
        Ok(())
    }

    /// Leaves the current group and reports its failure.
    pub(crate) fn fail_group(
        &mut self,
        process: u64,
        reason: &str,
        unreachable: Vec<Rank>,
    ) -> CheckResult {
        self.roll_back_step(process);
        let replica = self.replica(process);
        replica.wait(Activity::Idle);
        replica.is_training = false;
        if let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) {
            self.leave_group(process, LeaveReason::Aborted);
            self.notify_session(process, collective_failed(attempt, reason, unreachable));
        }
        self.process_commands(process)
    }

    fn roll_back_step(&mut self, process: u64) {
        let keeps_updates = self.is_mutated(Mutation::InterruptedStepIsKept);
        let replica = self.replica(process);
        let partial = std::mem::take(&mut replica.partial_step);
        if keeps_updates {
            replica.state = partial.applied_to(replica.state);
        }
        if partial.has_begun() {
            self.cover("steps interrupted after an update");
        }
    }

    pub(crate) fn on_replica_wake(&mut self, process: u64, wake: Wake) -> CheckResult {
        if !self.workers.contains_key(&process) {
            return Ok(());
        }
        let is_awaited = self.replica(process).wait_id == wake.wait_id;
        match wake.cause {
            WakeCause::Connected(attempt) => self.on_ring_connected(process, attempt),
            WakeCause::ConnectTimeout(attempt) => self.on_connect_timeout(process, attempt),
            WakeCause::RestoreFailed(attempt, step) => {
                self.on_restore_failed(process, attempt, step)
            }
            WakeCause::Broken {
                attempt,
                unreachable,
            } => self.on_ring_broken(process, attempt, unreachable),
            cause if !is_awaited => self.on_stale_wake(process, &cause),
            WakeCause::Loaded => {
                self.replica(process).activity = Activity::Idle;
                self.notify_session(process, ReplicaMessage::Loaded);
                self.process_commands(process)
            }
            WakeCause::HangEnded(activity, cause) => self.on_hang_ended(process, activity, *cause),
            WakeCause::StateReady(snapshot) => self.submit_state(process, snapshot),
            WakeCause::Restored => self.on_restore_done(process),
            WakeCause::Computed => self.on_computed(process),
            WakeCause::Reduced(contribution) => {
                self.replica(process).reductions += 1;
                self.on_reduced(process, contribution)
            }
            WakeCause::Aborted => match self.replica(process).activity {
                Activity::Starting | Activity::Loading | Activity::Idle => Ok(()),
                Activity::Stuck => {
                    self.replica(process).is_broken = true;
                    Ok(())
                }
                Activity::Connecting
                | Activity::Restoring
                | Activity::HandingOver
                | Activity::Switching
                | Activity::Computing
                | Activity::Reducing
                | Activity::Evaluating
                | Activity::Saving
                | Activity::SavingLast => {
                    self.fail_group(process, "it was told to end", Vec::new())
                }
            },
        }
    }

    fn on_reduced(&mut self, process: u64, contribution: Contribution) -> CheckResult {
        match contribution {
            Contribution::State(snapshot) => {
                self.on_handover_done(process, snapshot.expect("somebody held it"))
            }
            Contribution::Sums(sums) if self.replica(process).activity == Activity::Evaluating => {
                self.on_evaluated(process, sums)
            }
            Contribution::Sums(sums) => self.on_step_reduced(process, sums),
        }
    }

    fn on_step_reduced(&mut self, process: u64, sums: Sums) -> CheckResult {
        let toy = self.toy.clone();
        let replica = self.replica(process);
        if toy.is_last_reduction(replica.partial_step) {
            return self.apply_step(process, sums);
        }
        let step = replica.agenda.position().step;
        replica.partial_step = toy.continue_step(replica.state, replica.partial_step, step, sums);
        let step_us = self.plan.step_us;
        self.wait_for(process, Activity::Computing, step_us, WakeCause::Computed);
        Ok(())
    }

    fn on_ring_broken(
        &mut self,
        process: u64,
        attempt: Attempt,
        unreachable: Vec<Rank>,
    ) -> CheckResult {
        let replica = self.replica(process);
        if !replica.is_in(attempt) {
            return Ok(());
        }
        match replica.activity {
            Activity::Reducing
            | Activity::Evaluating
            | Activity::HandingOver
            | Activity::Switching => self.fail_group(process, "the ring broke", unreachable),
            // The next collective operation will notice the failure.
            Activity::Starting
            | Activity::Loading
            | Activity::Idle
            | Activity::Connecting
            | Activity::Restoring
            | Activity::Computing
            | Activity::Saving
            | Activity::SavingLast
            | Activity::Stuck => {
                replica.is_broken = true;
                Ok(())
            }
        }
    }

    /// Ignores a stale wake-up, such as a reduction that completed after this member left. The
    /// `StepAfterStop` mutation applies it anyway.
    fn on_stale_wake(&mut self, process: u64, cause: &WakeCause) -> CheckResult {
        let WakeCause::Reduced(Contribution::Sums(sums)) = cause else {
            return Ok(());
        };
        self.cover("reductions completed by some and not by others");
        if sums.ends_step {
            self.cover("steps of several reductions completed by some and not by others");
        }
        let is_mutated = self.is_mutated(Mutation::StepAfterStop);
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let Position { step, phase, .. } = replica.agenda.position();
        if is_mutated && replica.activity == Activity::Idle && phase == Phase::Train {
            replica.state = toy.apply_step(replica.state, step, *sums);
            replica.agenda.on_step_completed(sums.writers);
        }
        Ok(())
    }

    fn train(&mut self, process: u64, attempt: Attempt, generation: Generation) -> CheckResult {
        if self.replica(process).group.is_none() {
            let message = collective_failed(attempt, "told to train without a group", Vec::new());
            self.notify_session(process, message);
            return Ok(());
        }
        self.restart_timer(process);
        self.begin_generation(process, generation)
    }

    /// Starts a generation at this member's current position.
    pub(crate) fn begin_generation(&mut self, process: u64, generation: Generation) -> CheckResult {
        let replica = self.replica(process);
        let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) else {
            return Ok(());
        };
        replica.agenda.start_generation(generation);
        replica.is_training = true;
        let (position, state) = (replica.agenda.position(), replica.state);
        let ring = self.rings.get(&attempt);
        let members = ring.into_iter().flat_map(|ring| ring.members());
        let job = self.job.as_ref();
        let job = job.and_then(|id| self.coordinators.state().job(id));
        let job = job.expect("the state remembers the job");
        self.checks
            .check_generation_start(job, position, state, members)?;
        let entered = Input::Entered {
            attempt,
            generation,
            start: position.step,
        };
        self.notify_session(process, ReplicaMessage::Group(entered));
        self.report_last_evaluation(process);
        self.start_next_task(process)
    }

    /// Starts the next step, checkpoint, evaluation or group switch.
    pub(crate) fn start_next_task(&mut self, process: u64) -> CheckResult {
        let step_us = self.plan.step_us;
        let replica = self.replica(process);
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        if replica.aborted.contains(&group.attempt) {
            return self.fail_group(process, "it was told to end", Vec::new());
        }
        let successor = replica.pending_switch.as_ref().map(PendingGroup::successor);
        let task = replica.agenda.next_task(successor);
        let needs_ring = matches!(task, WorkerTask::Step { .. } | WorkerTask::Evaluate { .. });
        if replica.is_broken && needs_ring {
            let missing = self.missing_neighbours(group.attempt, process);
            return self.fail_group(process, "the ring broke", missing);
        }
        match task {
            WorkerTask::Step { .. } => {
                replica.next_generation = replica
                    .next
                    .as_ref()
                    .map_or(Generation(0), PendingGroup::committed_generation);
                self.vote_on_checkpoint(process)?;
                self.hang_if_planned(process);
                self.wait_for(process, Activity::Computing, step_us, WakeCause::Computed);
                Ok(())
            }
            WorkerTask::Save(due) => {
                self.record_due_checkpoint(process, due)?;
                match self.start_save(process, due) {
                    true => self.start_next_task(process),
                    false => Ok(()),
                }
            }
            WorkerTask::Evaluate { .. } => {
                let wait_id = replica.wait(Activity::Evaluating);
                let (weights, position) = (replica.state.weights, replica.agenda.position());
                let contribution =
                    self.toy
                        .evaluation(weights, group.members.world_size as usize, group.rank());
                let (tag, contribution) = (
                    (position.step, position.phase, false),
                    Contribution::Sums(contribution),
                );
                self.contribute(group.attempt, process, wait_id, tag, contribution)
            }
            WorkerTask::Switch => match replica.pending_switch.take() {
                Some(pending_group) => self.switch_over(process, pending_group),
                None => Ok(()),
            },
            WorkerTask::Done if replica.is_writing => {
                replica.wait(Activity::Saving);
                Ok(())
            }
            WorkerTask::Done => self.finish_training(process),
        }
    }

    fn finish_training(&mut self, process: u64) -> CheckResult {
        let replica = self.replica(process);
        let position = replica.agenda.position();
        replica.wait(Activity::Idle);
        replica.is_training = false;
        self.leave_group(process, LeaveReason::Done);
        let done = Input::TrainingDone {
            generation: position.generation,
            position,
        };
        self.notify_session(process, ReplicaMessage::Group(done));
        self.process_commands(process)
    }

    fn on_computed(&mut self, process: u64) -> CheckResult {
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let Some(group) = replica.group.clone() else {
            return Ok(());
        };
        if replica.is_broken {
            let missing = self.missing_neighbours(group.attempt, process);
            return self.fail_group(process, "the ring broke", missing);
        }
        let Position { step, phase, .. } = replica.agenda.position();
        let contributor = (group.attempt, group.rank());
        let shards = &group.members.listed[group.own_index].shards;
        let partial = replica.partial_step;
        let contribution = Sums {
            writers: u64::from(replica.is_writing),
            recent_checkpoints: u64::from(replica.timer.is_recent()),
            next_generations: replica.next_generation.0,
            ends_step: partial.has_begun() && toy.is_last_reduction(partial),
            ..toy.contribution(partial.applied_to(replica.state), step, shards, contributor)
        };
        let wait_id = replica.wait(Activity::Reducing);
        let (tag, contribution) = ((step, phase, false), Contribution::Sums(contribution));
        self.contribute(group.attempt, process, wait_id, tag, contribution)
    }

    /// Applies a completed step, updating state and position together.
    fn apply_step(&mut self, process: u64, sums: Sums) -> CheckResult {
        let toy = self.toy.clone();
        let replica = self.replica(process);
        let step = replica.agenda.position().step;
        let partial = std::mem::take(&mut replica.partial_step);
        replica.state = toy.apply_step(partial.applied_to(replica.state), step, sums);
        replica.agenda.set_timeline(toy.course_after(step.next()));
        replica.agenda.on_step_completed(sums.writers);
        let group = replica.group.as_ref();
        let members = group.map_or(1, |group| group.members.world_size);
        if all_ready_to_switch(replica.next_generation, sums.next_generations, members) {
            replica.pending_switch = replica.next.take();
        }
        let (position, state) = (replica.agenda.position(), replica.state);
        if position.phase == Phase::Evaluate && !toy.is_epoch_complete(state, position.step) {
            return violated(format!(
                "after {} steps an epoch took {} samples, or not each once",
                position.step, state.samples
            ));
        }
        self.checks.check_step(position, state)?;
        self.count_checkpoint_votes(process, sums);
        self.check_recovery_time(process)?;
        self.count_computed_shards(process);
        self.start_next_task(process)
    }

    fn on_evaluated(&mut self, process: u64, sums: Sums) -> CheckResult {
        let toy = self.toy.clone();
        let skips_reset = self.is_mutated(Mutation::SampleCountIsNotReset);
        let replica = self.replica(process);
        let position = replica.agenda.position();
        if sums.samples != TEST_SAMPLES {
            let samples = sums.samples;
            return violated(format!("an evaluation looked at {samples} samples"));
        }
        let completed = toy
            .course_after(position.step)
            .completed_epoch(position.step);
        let epoch = EpochSums {
            epoch: completed.expect("an epoch is evaluated at its end"),
            samples: replica.state.samples,
            hash_sum: replica.state.hash_sum,
        };
        if !skips_reset {
            (replica.state.samples, replica.state.hash_sum) = (0, 0);
        }
        replica.state.best.record(sums.correct);
        replica.agenda.on_evaluated(replica.state.best);
        replica.last_evaluation = Some((position.step, sums.correct));
        if !toy.course.is_checkpoint_due(position.step) {
            self.cover("epochs that ended without a checkpoint");
        }
        let message = ReplicaMessage::Evaluated {
            position,
            correct: sums.correct,
            epoch,
        };
        self.notify_session(process, message);
        self.start_next_task(process)
    }
}
