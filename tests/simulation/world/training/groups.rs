//! How a simulated replica (a worker's training thread) enters a group: either after a `Stop`, or
//! by switching to a next group that was built alongside the running one.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{Attempt, Generation, Phase, Position, StepIndex};
use convoy_membership::{
    Input, MemberList, NextGroup, StartPoint, StateSource, Successor, TrainingPosition,
};

use super::plan::Mutation;
use super::replicas::{Activity, Group, Wake, WakeCause};
use super::rings::{Contribution, LeaveReason, StateSnapshot};
use super::workers::{ReplicaMessage, collective_failed, restore_failed};
use super::{Event, ProcessEvent, World};
use crate::record::CheckResult;

/// A member that has not joined the ring within this time is unreachable.
const JOIN_TIMEOUT_US: u64 = 10_000_000;

/// Maximum delay before redelivering a wake-up to a member that is not in its ring yet.
const RETRY_US: u64 = 10_000;

/// The group that will succeed the running one.
#[derive(Clone)]
pub(crate) struct PendingGroup {
    pub(crate) attempt: Attempt,
    pub(crate) group: NextGroup,
    /// This worker's index among the members, or `None` if it is leaving.
    pub(crate) own_index: Option<usize>,
    is_connected: bool,
    /// 0 until the group is committed.
    generation: Generation,
}

impl PendingGroup {
    pub(crate) fn committed_generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn successor(&self) -> Successor {
        match self.group.members.world_size == 0 {
            true => Successor::NoGroup,
            false => Successor::Group,
        }
    }
}

impl World {
    pub(crate) fn leave_group(&mut self, process: u64, reason: LeaveReason) {
        let replica = self.replica(process);
        replica.is_broken = false;
        let group = replica.group.take().map(|group| group.attempt);
        let previous = replica.previous_ring.take();
        for attempt in group.into_iter().chain(previous) {
            self.leave_ring(attempt, process, reason);
        }
    }

    pub(crate) fn abandon_next(&mut self, process: u64) {
        let replica = self.replica(process);
        let (pending_group, switch) = (replica.next.take(), replica.pending_switch.take());
        for pending_group in pending_group.into_iter().chain(switch) {
            self.leave_ring(pending_group.attempt, process, LeaveReason::Aborted);
        }
    }

    /// Aborts a group: the next group immediately, the running one when the replica thread notices.
    pub(crate) fn abort_group(&mut self, process: u64, attempt: Attempt) {
        let replica = self.replica(process);
        replica.aborted.insert(attempt);
        let is_next = replica
            .next
            .as_ref()
            .is_some_and(|pending_group| pending_group.attempt == attempt);
        if is_next {
            self.leave_ring(attempt, process, LeaveReason::Aborted);
            return self.fail_next(process, attempt, "it was told to end");
        }
        let (wait_id, cause) = (self.replica(process).wait_id, WakeCause::Aborted);
        self.schedule_within(2_000, process, ProcessEvent::Wake(Wake { wait_id, cause }));
    }

    /// Reports that the next group failed, if it is still connecting.
    fn fail_next(&mut self, process: u64, attempt: Attempt, reason: &str) {
        let unreachable = self.missing_neighbours(attempt, process);
        let replica = self.replica(process);
        let building = replica.next.take_if(|pending_group| {
            pending_group.attempt == attempt && !pending_group.is_connected
        });
        if building.is_some() {
            self.leave_ring(attempt, process, LeaveReason::Aborted);
            let message = Input::NextFailed {
                attempt,
                reason: reason.to_owned(),
                unreachable,
            };
            self.notify_session(process, ReplicaMessage::Group(message));
        }
    }

    pub(crate) fn join_group(&mut self, process: u64, group: Group) {
        self.leave_group(process, LeaveReason::Aborted);
        let attempt = group.attempt;
        if self.replica(process).aborted.contains(&attempt) {
            let message = collective_failed(attempt, "the group was told to end", Vec::new());
            return self.notify_session(process, message);
        }
        let replica = self.replica(process);
        replica.group = Some(group.clone());
        replica.wait(Activity::Connecting);
        self.build_ring(process, attempt, &group.members, group.own_index);
    }

    fn build_ring(
        &mut self,
        process: u64,
        attempt: Attempt,
        members: &MemberList,
        own_index: usize,
    ) {
        let cause = WakeCause::ConnectTimeout(attempt);
        let event = ProcessEvent::Wake(Wake { wait_id: 0, cause });
        self.schedule(JOIN_TIMEOUT_US, Event::Process { process, event });
        self.join_ring(attempt, members, own_index, process);
        self.maybe_schedule_fault();
    }

    /// Builds the next group in the background while the replica trains.
    pub(crate) fn build_next(
        &mut self,
        process: u64,
        attempt: Attempt,
        group: NextGroup,
        own_index: Option<usize>,
    ) {
        if let Some(older) = self
            .replica(process)
            .next
            .as_ref()
            .map(|pending_group| pending_group.attempt)
        {
            self.abort_group(process, older);
        }
        let members = group.members.clone();
        self.replica(process).next = Some(PendingGroup {
            attempt,
            group,
            own_index,
            is_connected: own_index.is_none(),
            generation: Generation(0),
        });
        match own_index {
            Some(own_index) => self.build_ring(process, attempt, &members, own_index),
            None => {
                self.notify_session(process, ReplicaMessage::Group(Input::NextBuilt { attempt }))
            }
        }
    }

    /// Records that the next group was committed as `generation`.
    pub(crate) fn hold_next(&mut self, process: u64, attempt: Attempt, generation: Generation) {
        let pending_group = self.replica(process).next.as_mut();
        if let Some(pending_group) = pending_group
            .filter(|pending_group| pending_group.attempt == attempt && pending_group.is_connected)
        {
            pending_group.generation = generation;
        }
    }

    pub(crate) fn on_ring_connected(&mut self, process: u64, attempt: Attempt) -> CheckResult {
        let replica = self.replica(process);
        if replica.is_in(attempt) && replica.activity == Activity::Connecting {
            return self.acquire_start_state(process);
        }
        let pending_group = replica.next.as_mut();
        if let Some(pending_group) = pending_group
            .filter(|pending_group| pending_group.attempt == attempt && !pending_group.is_connected)
        {
            pending_group.is_connected = true;
            self.notify_session(process, ReplicaMessage::Group(Input::NextBuilt { attempt }));
        }
        Ok(())
    }

    pub(crate) fn on_connect_timeout(&mut self, process: u64, attempt: Attempt) -> CheckResult {
        let replica = self.replica(process);
        if replica.is_in(attempt) && replica.activity == Activity::Connecting {
            let missing = self.missing_neighbours(attempt, process);
            self.cover("rings that could not be connected");
            return self.fail_group(process, "neighbours did not come", missing);
        }
        self.fail_next(process, attempt, "neighbours did not come");
        Ok(())
    }

    /// Obtains the group's starting state from memory, from another member or from a checkpoint.
    fn acquire_start_state(&mut self, process: u64) -> CheckResult {
        let replica = self.replica(process);
        let snapshot = replica.snapshot();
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
                // Reset the count: members completed different numbers of reductions in the old
                // ring.
                replica.reductions = 1;
                let position = TrainingPosition {
                    step: start.step,
                    phase: start.phase,
                    ..replica.agenda.training_position()
                };
                replica.agenda.set_position(start.parent, position);
                self.report_ready(process, group.attempt)
            }
            StateSource::Members { receivers, .. } => {
                let local_state = (!receivers.contains(&rank)).then_some(snapshot);
                self.hand_over(process, Activity::HandingOver, local_state)
            }
            StateSource::Checkpoint { source, .. } if *source == rank => {
                let transfer_us = self.plan.transfer_us;
                self.wait_for(
                    process,
                    Activity::Restoring,
                    transfer_us,
                    WakeCause::Restored,
                );
                self.maybe_schedule_fault();
                Ok(())
            }
            StateSource::Checkpoint { .. } => self.hand_over(process, Activity::HandingOver, None),
        }
    }

    pub(crate) fn on_restore_done(&mut self, process: u64) -> CheckResult {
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
            Err(last) if last == group.rank() => {
                return self.on_restore_failed(process, group.attempt, step);
            }
            Err(last) => {
                let cause = WakeCause::RestoreFailed(group.attempt, step);
                self.wake_member(group.attempt, last, cause);
                let replica = self.replica(process);
                replica.wait(Activity::HandingOver);
                return match replica.is_broken {
                    true => self.fail_group(process, "the ring broke", Vec::new()),
                    false => Ok(()),
                };
            }
        };
        self.cover("checkpoints read");
        self.record_restore(Generation(checkpoint.generation), step);
        // The mutation makes the epoch appear already evaluated.
        let samples = match self.is_mutated(Mutation::EvaluationIsSkipped) {
            true => 0,
            false => state.samples,
        };
        let course = self.toy.course_after(step);
        let replica = self.replica(process);
        replica.state = state;
        replica.agenda.set_timeline(course);
        replica.agenda.restore(*parent, step, samples, state.best);
        let snapshot = replica.snapshot();
        self.hand_over(process, Activity::HandingOver, Some(snapshot))
    }

    /// No member could read the checkpoint. The last one to try reports the error and leaves, which
    /// breaks the ring.
    pub(crate) fn on_restore_failed(
        &mut self,
        process: u64,
        attempt: Attempt,
        step: StepIndex,
    ) -> CheckResult {
        let replica = self.replica(process);
        if !replica.is_in(attempt) {
            return Ok(());
        }
        if !matches!(
            replica.activity,
            Activity::Restoring | Activity::HandingOver
        ) {
            // This member has not reached the restore yet.
            let cause = WakeCause::RestoreFailed(attempt, step);
            self.schedule_within(
                RETRY_US,
                process,
                ProcessEvent::Wake(Wake { wait_id: 0, cause }),
            );
            return Ok(());
        }
        replica.wait(Activity::Idle);
        self.cover("checkpoints that could not be read");
        self.leave_group(process, LeaveReason::Aborted);
        self.notify_session(process, restore_failed(attempt, step));
        self.process_commands(process)
    }

    /// Starts the handover, in which members that have the state send it to those that don't.
    fn hand_over(
        &mut self,
        process: u64,
        activity: Activity,
        local_state: Option<StateSnapshot>,
    ) -> CheckResult {
        self.cover("states handed over");
        if self.replica(process).hangs {
            self.start_hang(process, activity, WakeCause::StateReady(local_state));
            return Ok(());
        }
        self.replica(process).wait(activity);
        self.maybe_schedule_fault();
        self.submit_state(process, local_state)
    }

    /// Contributes this member's state, if it has one, to the handover.
    pub(crate) fn submit_state(
        &mut self,
        process: u64,
        local_state: Option<StateSnapshot>,
    ) -> CheckResult {
        let replica = self.replica(process);
        let wait_id = replica.wait_id;
        let Some(attempt) = replica.group.as_ref().map(|group| group.attempt) else {
            return Ok(());
        };
        // Use a fixed tag, since joining workers don't know the group's position.
        let tag = (StepIndex(0), Phase::Train, true);
        self.contribute(
            attempt,
            process,
            wait_id,
            tag,
            Contribution::State(local_state),
        )
    }

    /// Adopts the state that the group agreed on.
    pub(crate) fn on_handover_done(
        &mut self,
        process: u64,
        snapshot: StateSnapshot,
    ) -> CheckResult {
        let keeps_own = self.is_mutated(Mutation::StateIsNotHandedOver);
        let course = self.toy.course_after(snapshot.position.step);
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
            replica.state = snapshot.state;
        }
        replica.agenda.set_timeline(course);
        replica.agenda.set_position(generation, snapshot.position);
        replica.last_evaluation = snapshot.last_evaluation;
        if group.start.is_some() {
            return self.report_ready(process, group.attempt);
        }
        if let Some(previous) = self.replica(process).previous_ring.take() {
            self.leave_ring(previous, process, LeaveReason::Done);
        }
        self.cover("members that went over to the next group");
        self.begin_generation(process, entering)
    }

    fn report_ready(&mut self, process: u64, attempt: Attempt) -> CheckResult {
        let replica = self.replica(process);
        replica.wait(Activity::Idle);
        let message = Input::CollectiveBuilt {
            attempt,
            state_digest: StateDigest(replica.state.digest()),
        };
        self.notify_session(process, ReplicaMessage::Group(message));
        self.process_commands(process)
    }

    /// Makes a joining worker enter the next group and wait there for the running members.
    pub(crate) fn join_next(
        &mut self,
        process: u64,
        attempt: Attempt,
        generation: Generation,
    ) -> CheckResult {
        self.leave_group(process, LeaveReason::Aborted);
        let replica = self.replica(process);
        let pending_group = replica
            .next
            .take_if(|pending_group| pending_group.attempt == attempt);
        match pending_group {
            Some(pending_group) if pending_group.own_index.is_some() => {
                self.enter_next(process, pending_group, generation)
            }
            Some(_) | None => {
                let message =
                    collective_failed(attempt, "told to follow without a group", Vec::new());
                self.notify_session(process, message);
                Ok(())
            }
        }
    }

    /// Switches groups between two steps, once all members know the next generation.
    pub(crate) fn switch_over(&mut self, process: u64, pending_group: PendingGroup) -> CheckResult {
        let generation = pending_group.generation;
        let replica = self.replica(process);
        (replica.entering, replica.reductions) = (generation, 0);
        if pending_group.own_index.is_some() {
            return self.enter_next(process, pending_group, generation);
        }
        let successor = pending_group.successor();
        let replica = self.replica(process);
        replica.pending_switch = Some(pending_group);
        if successor == Successor::NoGroup {
            // Finish writing the checkpoint before leaving.
            let is_writing = replica.is_writing;
            self.cover("groups that everyone left");
            if is_writing {
                self.replica(process).wait(Activity::SavingLast);
                return Ok(());
            }
        }
        self.finish_leaving(process)
    }

    fn enter_next(
        &mut self,
        process: u64,
        pending_group: PendingGroup,
        generation: Generation,
    ) -> CheckResult {
        let PendingGroup {
            attempt,
            group,
            own_index: Some(own_index),
            ..
        } = pending_group
        else {
            return Ok(());
        };
        let replica = self.replica(process);
        let rank = group.members.listed[own_index].rank;
        let previous = replica.group.replace(Group {
            attempt,
            members: group.members,
            own_index,
            start: None,
        });
        replica.previous_ring = previous.map(|previous| previous.attempt);
        (replica.entering, replica.reductions) = (generation, 0);
        (replica.is_broken, replica.is_training) = (false, true);
        let local_state = (!group.receivers.contains(&rank)).then_some(replica.snapshot());
        if replica.aborted.contains(&attempt) {
            return self.fail_group(process, "it was told to end", Vec::new());
        }
        self.hand_over(process, Activity::Switching, local_state)
    }

    /// Reports that this member left at the switch. Its ring stays open until the next command.
    pub(crate) fn finish_leaving(&mut self, process: u64) -> CheckResult {
        self.cover("members that left");
        let replica = self.replica(process);
        replica.wait(Activity::Idle);
        replica.is_training = false;
        let position = replica.agenda.position();
        let Some(pending_group) = replica.pending_switch.take() else {
            return Ok(());
        };
        let message = Input::Left {
            attempt: pending_group.attempt,
            generation: pending_group.generation,
            position,
        };
        self.notify_session(process, ReplicaMessage::Group(message));
        self.process_commands(process)
    }

    /// Reports the latest evaluation again at the start of a generation.
    pub(crate) fn report_last_evaluation(&mut self, process: u64) {
        let replica = self.replica(process);
        let agenda = replica.agenda;
        let is_past = |(end, _): &(StepIndex, u64)| agenda.includes_evaluation(*end);
        if let Some((end, correct)) = replica.last_evaluation.filter(is_past) {
            let position = Position {
                step: end,
                ..agenda.position()
            };
            let epoch = self.toy.epoch_sums(end);
            self.notify_session(
                process,
                ReplicaMessage::Evaluated {
                    position,
                    correct,
                    epoch,
                },
            );
        }
    }
}
