//! Runs a worker through successive *generations* (fixed sets of workers): starting to train,
//! switching to the next group, and finishing.
//!
//! Losing a member breaks the group and stops everyone. A planned join or departure instead
//! switches between two steps, to a group built in advance (see `next_group`).
//!
//! **Invariant:** the old group's connections stay open until all members have reached the new
//! group, because some may still be finishing the old group's last step.

use std::sync::Arc;
use std::time::Instant;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::goodput::Activity;
use convoy_common::ids::{Attempt, Generation, Position, Rank};
use convoy_membership::Input;

use super::benchmark::Benchmark;
use super::epoch_end::EpochEnd;
use super::group::{JoinError, JoinedGroup};
use super::interruption::Interruption;
use super::last_checkpoint::LastGroup;
use super::next_group::{PendingGroup, SwitchRole};
use super::step_waits::StepNotes;
use super::training::Training;
use super::{Event, EventSender, assertions};
use crate::{current_task, kernel_assertions};

/// How training ended, if there was no error.
enum TrainingOutcome {
    /// The job is complete.
    Complete,
    /// The group switched to this generation, without this member.
    Left {
        attempt: Attempt,
        generation: Generation,
    },
}

impl Training {
    /// Trains in the joined group until the job ends, the group fails, or it continues without this
    /// member.
    pub(super) fn train(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        sender: &EventSender,
    ) -> Event {
        let Some(mut group) = self.group.take() else {
            return missing_group_event(attempt, generation);
        };
        self.agenda.start_generation(generation);
        let step = self.agenda.position().step;
        // The state needs no checkpoint if it was just restored from one, or is the job's initial
        // state (`loaded.agenda()` is a fresh agenda at the job's start).
        let is_saved = self.checkpoints.restored_step == Some(step)
            || self.loaded.agenda().position().step == step;
        self.checkpoint_timer
            .on_group_formed(is_saved, Instant::now());
        let result = self.run(&mut group, sender);
        self.finish_training(group, result, sender)
    }

    /// For a joining worker: waits in the next group until the running members switch to it, then
    /// trains like [`Training::train`].
    pub(super) fn follow(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        sender: &EventSender,
    ) -> Event {
        self.leave();
        let prepared = self
            .builder
            .take()
            .filter(|candidate| candidate.attempt == attempt);
        let Some(SwitchRole::Continue(pending)) = prepared.map(|prepared| prepared.role) else {
            return missing_group_event(attempt, generation);
        };
        let PendingGroup {
            mut group,
            source,
            receivers,
        } = *pending;
        // From now on, the running members may be waiting for this one.
        let liveness = Arc::clone(&self.liveness);
        let _guard = liveness.start_following(Position {
            generation,
            ..self.agenda.position()
        });
        let result = match self.sync_with_group(&group, generation, source, receivers) {
            Ok(()) => self.run(&mut group, sender),
            Err(error) => Err(error.into()),
        };
        self.finish_training(group, result, sender)
    }

    /// Trains one generation after another, replacing `group` at each planned switch, until the job
    /// is complete or this member leaves.
    fn run(
        &mut self,
        group: &mut JoinedGroup,
        sender: &EventSender,
    ) -> Result<TrainingOutcome, Interruption> {
        self.start_time_account(group.formed_unix_ms);
        let liveness = Arc::clone(&self.liveness);
        let _guard = liveness.start_training(self.agenda.position());
        loop {
            self.progress.start_generation(self.completed());
            self.step_notes = StepNotes::default();
            let rank = group.own_member.rank;
            let position = self.agenda.position();
            self.last_group = Some(LastGroup {
                generation: position.generation,
                attempt: group.attempt,
                rank,
            });
            self.curves.start_generation(rank, position, &self.progress);
            sender.send(Event::Membership(Input::Entered {
                attempt: group.attempt,
                generation: position.generation,
                start: self.agenda.training_position().generation_start,
            }));
            self.resend_last_evaluation(sender);
            self.run_benchmark(group, position.generation)?;
            // `None` means that the job is complete.
            let next = self.train_generation(group, sender)?;
            let is_last_group = next
                .as_ref()
                .is_none_or(|next| matches!(next.role, SwitchRole::LastGroup));
            if is_last_group {
                // No group follows, so the last checkpoint must be durable first.
                let _disk_wait = liveness.wait_for_disk();
                self.checkpoints.finish(&group.abort)?;
                self.record_time(Activity::Checkpoints);
            }
            let Some(next) = next else {
                sender.publish(&self.progress);
                return Ok(TrainingOutcome::Complete);
            };
            let (attempt, generation) = (next.attempt, next.generation);
            let SwitchRole::Continue(pending) = next.role else {
                return Ok(TrainingOutcome::Left {
                    attempt,
                    generation,
                });
            };
            self.switch_group(group, generation, *pending)?;
        }
    }

    /// Runs the spec's all-reduce benchmark, if any. Only in the first generation, when all members
    /// are at the same point.
    fn run_benchmark(&self, group: &JoinedGroup, generation: Generation) -> Result<(), JoinError> {
        if generation != Generation(1) {
            return Ok(());
        }
        let loaded = &self.loaded;
        let (Some(config), Some(new_timer)) = (&loaded.spec.benchmark, &loaded.job.allreduce_timer)
        else {
            return Ok(());
        };
        let benchmark = Benchmark {
            joined: group,
            builder: &self.builder,
            new_timer,
            over_nccl: loaded.numerics.on_gpu,
        };
        self.liveness.untimed(|| {
            if let Some(timer) = &loaded.job.compute_timer
                && config.measures_compute
            {
                benchmark.measure_compute(timer, config.rounds)?;
            }
            Ok(benchmark.run(config)?)
        })
    }

    /// Each generation reports the latest earlier evaluation again, in case the report was lost.
    fn resend_last_evaluation(&self, sender: &EventSender) {
        let is_past = |end: &EpochEnd| self.agenda.includes_evaluation(end.step);
        let end = self.progress.epoch_end.as_ref();
        if let Some(end) = end.filter(|end| is_past(end)) {
            sender.send(self.evaluation_event(end.clone(), Vec::new()));
        }
    }

    /// Switches to the next group between two steps.
    fn switch_group(
        &mut self,
        group: &mut JoinedGroup,
        generation: Generation,
        pending: PendingGroup,
    ) -> Result<(), Interruption> {
        let PendingGroup {
            group: next,
            source,
            receivers,
        } = pending;
        // A running member keeps its position, so it can load while the members synchronize.
        self.prefetch(&next)?;
        // Keep the old group open until all members have reached the new one; see the invariant
        // above.
        let old_group = std::mem::replace(group, next);
        self.sync_with_group(group, generation, source, receivers)?;
        drop(old_group);
        self.record_time(Activity::Recovery);
        Ok(())
    }

    /// Waits for all members of the next group, and brings them to the same position and state.
    fn sync_with_group(
        &mut self,
        group: &JoinedGroup,
        generation: Generation,
        source: Rank,
        receivers: Vec<Rank>,
    ) -> Result<(), JoinError> {
        self.sync_state(group, generation, source, receivers)?;
        self.activate_group(group)?;
        self.agenda.start_generation(generation);
        Ok(())
    }

    /// Closes the group, unless others still need it, and turns `result` into the event to report.
    fn finish_training(
        &mut self,
        group: JoinedGroup,
        result: Result<TrainingOutcome, Interruption>,
        sender: &EventSender,
    ) -> Event {
        self.record_time(Activity::Recovery);
        self.curves.flush();
        let (attempt, unreachable) = (group.attempt, group.unreachable());
        let ring_status = group.ring.check();
        let is_peer_closed = ring_status.is_err_and(|error| error.is_peer_closed());
        let position = self.agenda.position();
        let error = match result {
            Ok(TrainingOutcome::Left {
                attempt,
                generation,
            }) => {
                // Others may still be finishing the last step, so keep the connections until the
                // next command.
                self.group = Some(group);
                return Event::Membership(Input::Left {
                    attempt,
                    generation,
                    position,
                });
            }
            Ok(TrainingOutcome::Complete) => {
                group.ring.exit_barrier();
                drop(group);
                self.leave();
                return Event::Membership(Input::TrainingDone {
                    generation: position.generation,
                    position,
                });
            }
            // Whose fault an assertion is depends on the group, so look before closing that.
            Err(error) => assertions::review_interruption(error),
        };
        if error.is_group_failure() {
            current_task::interrupt();
        }
        // A dispute means that two members computed different results for the same data shard.
        let is_disputed = matches!(&error, Interruption::Training(error) if error.is_dispute());
        if is_disputed && group.ring.needs_confirmation() {
            // Let the others finish receiving the sum, from which they also learn of the mismatch.
            let _guard = self.liveness.start_training(position);
            self.liveness.wait_uncounted(|| group.ring.exit_barrier());
        }
        drop(group);
        self.leave();
        let (checks, engine) = (&self.checks, &mut *self.loaded.engine);
        if is_disputed && let Err(error) = checks.report_disputed_shard(position, engine, sender) {
            return error.into();
        }
        let reason = error.to_string();
        if error.is_group_failure() {
            Event::Membership(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable,
                is_peer_closed,
            })
        } else {
            self.has_failed = true;
            if kernel_assertions::find(None).is_none() {
                sender.send(Event::AwaitsSave);
            }
            error.into()
        }
    }
}

fn missing_group_event(attempt: Attempt, generation: Generation) -> Event {
    Event::Membership(Input::CollectiveFailed {
        attempt,
        reason: Diagnostic::bug(format!(
            "asked to train generation {generation} before joining a worker group"
        ))
        .to_string(),
        unreachable: Vec::new(),
        is_peer_closed: false,
    })
}
