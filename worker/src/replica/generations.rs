//! One generation after the other: how a member begins to train, goes over to the next group, and ends.
//!
//! A group that loses a member breaks, and everyone is stopped. One that takes a newcomer, or lets somebody go, switches between two
//! steps: the next group stands already (`next`), and all its members meet there. **Invariant:** the old group's connections stay until
//! all have come, because some may still wait for the end of its last step.

use std::sync::Arc;

use convoy_common::goodput::Activity;
use convoy_common::ids::{Attempt, Generation, Position, Rank};
use convoy_data::Pipeline;
use convoy_membership::Input;
use convoy_training::TrainingError;

use super::batches::batches;
use super::benchmark::Benchmark;
use super::epoch_end::EpochEnd;
use super::greeting::GroupVersion;
use super::group::{JoinError, Joined};
use super::handover::Handover;
use super::next::{Part, Prepared, Seat};
use super::training::{Interruption, Training};
use super::{Event, Teller};

/// How training ended, if nothing broke.
enum End {
    /// Everything of the job is done.
    Complete,
    /// The group switched to this generation, without this member.
    Left {
        attempt: Attempt,
        generation: Generation,
    },
}

impl Training {
    /// Trains from where the group was built for to the end of the job, or until the group breaks or goes on without this member.
    pub(super) fn train(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        teller: &Teller,
    ) -> Event {
        let Some(mut joined) = self.joined.take() else {
            return without_group(attempt, generation);
        };
        self.agenda.start_generation(generation);
        let ended = self.run(&mut joined, teller);
        self.ended(joined, ended, teller)
    }

    /// Waits in the next group for those that train, and goes on with them as [`Training::train`] does.
    pub(super) fn follow(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        teller: &Teller,
    ) -> Event {
        self.leave();
        let prepared = self.next.take().filter(|known| known.attempt == attempt);
        let Some(Part::Goes(seat)) = prepared.map(|prepared| prepared.part) else {
            return without_group(attempt, generation);
        };
        let Seat {
            mut joined,
            source,
            receivers,
        } = *seat;
        // Those that train wait for this member from now on.
        let liveness = Arc::clone(&self.liveness);
        let _follows = liveness.follow(Position {
            generation,
            ..self.agenda.position()
        });
        let ended = match self.meet(&joined, generation, source, receivers) {
            Ok(()) => self.run(&mut joined, teller),
            Err(error) => Err(error.into()),
        };
        self.ended(joined, ended, teller)
    }

    fn run(&mut self, joined: &mut Joined, teller: &Teller) -> Result<End, Interruption> {
        self.account_begins(joined.met_unix_ms);
        let liveness = Arc::clone(&self.liveness);
        let start = self.agenda.position();
        let _trains = liveness.begin(start);
        let mut batches = batches(&self.loaded, &joined.own.shards, start)?;
        loop {
            self.progress.begin(self.completed());
            let rank = joined.own.rank;
            let position = self.agenda.position();
            self.curves.begin(rank, position, &self.progress);
            teller.tell(Event::Group(Input::Entered {
                attempt: joined.attempt,
                generation: position.generation,
                start: self.agenda.training_position().generation_start,
            }));
            self.tell_end_before(teller);
            self.benchmark(joined, position.generation)?;
            let next = self.train_generation(joined, &mut batches, teller)?;
            let Some(Prepared {
                attempt,
                generation,
                part,
            }) = next
            else {
                self.saving.finish(&joined.abort)?;
                self.spent_on(Activity::Checkpoints);
                teller.publish(&self.progress);
                return Ok(End::Complete);
            };
            match part {
                Part::Goes(seat) => batches = self.go_over(joined, generation, *seat)?,
                Part::Leaves => {
                    return Ok(End::Left {
                        attempt,
                        generation,
                    });
                }
                Part::Last => {
                    // Nobody goes on: what is complete is on the disk before this member leaves.
                    self.saving.finish(&joined.abort)?;
                    self.spent_on(Activity::Checkpoints);
                    return Ok(End::Left {
                        attempt,
                        generation,
                    });
                }
            }
        }
    }

    /// In the first generation only, where all members are at the same point.
    fn benchmark(&self, joined: &Joined, generation: Generation) -> Result<(), JoinError> {
        let wanted = self.loaded.spec.benchmark.as_ref();
        let Some(wanted) = wanted.filter(|_| generation == Generation(1)) else {
            return Ok(());
        };
        let benchmark = Benchmark {
            joined,
            next: &self.next,
            processor: self.loaded.trainer.device_type(),
        };
        Ok(benchmark.run(wanted)?)
    }

    /// Each generation tells of the newest evaluation before it too.
    fn tell_end_before(&self, teller: &Teller) {
        let is_past = |end: &EpochEnd| self.agenda.includes_evaluation(end.step);
        let end = self.progress.epoch_end.as_ref();
        if let Some(end) = end.filter(|end| is_past(end)) {
            teller.tell(self.told(end.clone(), Vec::new()));
        }
    }

    /// Goes over to the next group between two steps. Returns the batches of the own shards there.
    fn go_over(
        &mut self,
        joined: &mut Joined,
        generation: Generation,
        seat: Seat,
    ) -> Result<Pipeline, Interruption> {
        let Seat {
            joined: next,
            source,
            receivers,
        } = seat;
        // The first are made while all meet.
        let start = self.agenda.position();
        let batches = batches(&self.loaded, &next.own.shards, start)?;
        let before = std::mem::replace(joined, next);
        self.meet(joined, generation, source, receivers)?;
        drop(before);
        self.spent_on(Activity::Recovery);
        Ok(batches)
    }

    /// All members of the next group come to stand at the same place, with the same state; whoever comes first waits.
    fn meet(
        &mut self,
        joined: &Joined,
        generation: Generation,
        source: Rank,
        receivers: Vec<Rank>,
    ) -> Result<(), JoinError> {
        let handover = Handover {
            generation,
            source,
            receivers,
            metric_count: joined.version.metric_count(&self.loaded.trainer),
            has_skipped_samples: joined.version >= GroupVersion::SKIPPED_SAMPLES,
        };
        self.agree(&*joined.ring, &handover)?;
        self.enter(joined)?;
        self.agenda.start_generation(generation);
        Ok(())
    }

    fn ended(
        &mut self,
        joined: Joined,
        ended: Result<End, Interruption>,
        teller: &Teller,
    ) -> Event {
        self.spent_on(Activity::Recovery);
        self.curves.rest();
        let (attempt, unreachable) = (joined.attempt, joined.unreachable());
        let position = self.agenda.position();
        let error = match ended {
            Ok(End::Left {
                attempt,
                generation,
            }) => {
                // Others may still wait for the end of its last step: the connections stay until this worker is told something.
                self.joined = Some(joined);
                return Event::Group(Input::Left {
                    attempt,
                    generation,
                    position,
                });
            }
            Ok(End::Complete) => {
                joined.ring.exit_barrier();
                drop(joined);
                self.leave();
                return Event::Group(Input::TrainingDone {
                    generation: position.generation,
                    position,
                });
            }
            Err(error) => error,
        };
        let is_disputed = matches!(
            error,
            Interruption::Training(TrainingError::ResultMismatch { .. })
        );
        if is_disputed && joined.ring.needs_confirmation() {
            // The others must learn of the dispute too, from the sum that they still receive.
            let _trains = self.liveness.begin(position);
            self.liveness.wait_uncounted(|| joined.ring.exit_barrier());
        }
        drop(joined);
        self.leave();
        if is_disputed && let Err(error) = self.tell_shard(teller) {
            let reason = error.to_string();
            return Event::Failed { reason };
        }
        let reason = error.to_string();
        if error.is_of_the_group() {
            Event::Group(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable,
            })
        } else {
            Event::Failed { reason }
        }
    }
}

fn without_group(attempt: Attempt, generation: Generation) -> Event {
    Event::Group(Input::CollectiveFailed {
        attempt,
        reason: format!("told to train generation {generation} without a group"),
        unreachable: Vec::new(),
    })
}
