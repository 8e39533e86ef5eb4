//! What a worker has told the coordinator, and tells it again when a session was lost.
//!
//! A report that was sent into a dying session may not have arrived, and nobody says so. So in the next session the worker says
//! again that it has loaded, how it stands in its newest attempt, its evaluations, and the newest slices that it wrote; the coordinator
//! takes each once. Not kept is what a later report makes up for.

use std::collections::VecDeque;

use convoy_membership::{Output, Report as Decided};
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;

use crate::report::report;

/// More than a worker says between two signs of life of a session, and fewer than the checkpoints that the coordinator
/// remembers, so that it still knows each.
const MAX_SLICES: usize = 16;

/// As many as the coordinators remember. Nothing makes up for one that is missing: the audit of the job needs each.
const MAX_EVALUATIONS: usize = 1_000;

/// The newest reports that must not be lost.
#[derive(Debug, Default)]
pub struct SentReports {
    loaded: Option<Report>,
    /// The newest generation that the worker entered. It may be over before a coordinator hears that it began, and what was done in it counts.
    entered: Option<Report>,
    /// The last word about the newest attempt; what an older attempt came to matters no more.
    attempt: Option<Report>,
    /// The last word about the group that is to follow.
    next: Option<Report>,
    /// Of any generation, oldest first.
    evaluations: VecDeque<Report>,
    /// The same.
    slices: VecDeque<Report>,
}

/// What becomes of a report.
enum Keeping {
    /// Until the worker ends.
    Loaded,
    /// Until the worker enters another generation.
    Entered,
    /// Until there is another about an attempt.
    Attempt,
    /// Until there are far more.
    Evaluation,
    /// For some time.
    Slice,
    Not,
}

impl SentReports {
    /// The wire form of what membership has to say, which is being said. `dataset` is what was loaded.
    pub fn decided(
        &mut self,
        decided: Decided,
        dataset: Option<&v1::DatasetFingerprint>,
    ) -> Report {
        let is_of_next = matches!(
            decided,
            Decided::NextReady { .. } | Decided::NextBroken { .. }
        );
        let wire = report(decided, dataset);
        if is_of_next {
            // Even if it is that it broke.
            self.next = Some(wire.clone());
        } else {
            self.note(&wire);
        }
        wire
    }

    /// This is being said.
    pub fn note(&mut self, report: &Report) {
        match keeping(report) {
            Keeping::Loaded => self.loaded = Some(report.clone()),
            Keeping::Entered => self.entered = Some(report.clone()),
            Keeping::Attempt => self.attempt = Some(report.clone()),
            Keeping::Evaluation => {
                // Each generation tells of the newest one before it.
                self.evaluations
                    .retain(|known| evaluated(known) != evaluated(report));
                keep(&mut self.evaluations, report, MAX_EVALUATIONS);
            }
            Keeping::Slice => keep(&mut self.slices, report, MAX_SLICES),
            Keeping::Not => {}
        }
    }

    /// Membership has decided this. Where a newer attempt is adopted, or the newest one trains, what was said about it is answered.
    pub fn follow<C>(&mut self, decided: &Output<C>) {
        match decided {
            Output::QueryState { .. } => {
                self.attempt = None;
                self.next = None;
            }
            Output::StartTraining { .. } | Output::Switched => {
                self.entered = None;
                self.attempt = None;
                self.next = None;
            }
            Output::Report(_)
            | Output::LeaveCollective { .. }
            | Output::BuildCollective { .. }
            | Output::BuildNext { .. }
            | Output::ArmSwitch { .. }
            | Output::EnterNext { .. }
            | Output::Exit { .. }
            | Output::Ignored { .. } => {}
        }
    }

    /// What to say again. That a generation began comes before what was done in it, and the last word about the attempt last: it may
    /// be that everything is done.
    #[must_use]
    pub fn again(&self) -> Vec<Report> {
        let standing = self.loaded.iter().chain(&self.entered);
        let attempts = self.attempt.iter().chain(&self.next);
        let facts = self.evaluations.iter().chain(&self.slices);
        standing.chain(facts).chain(attempts).cloned().collect()
    }
}

/// Whether a worker first says how far the job is: this may be the last that is heard of it, and a short job is over before anyone asks.
#[must_use]
pub fn tells_progress_first(report: &Report) -> bool {
    match report {
        Report::Evaluated(_)
        | Report::Broken(_)
        | Report::Left(_)
        | Report::Trained(_)
        | Report::Failed(_) => true,
        Report::Hello(_)
        | Report::Heartbeat(_)
        | Report::Loaded(_)
        | Report::Stopped(_)
        | Report::Ready(_)
        | Report::RestoreFailed(_)
        | Report::NextReady(_)
        | Report::Entered(_)
        | Report::Progress(_)
        | Report::Pulse(_)
        | Report::StateHeld(_)
        | Report::ShardComputed(_)
        | Report::SliceWritten(_)
        | Report::ManifestWritten(_)
        | Report::CheckpointDeleted(_) => false,
    }
}

fn keep(newest: &mut VecDeque<Report>, report: &Report, most: usize) {
    if newest.len() == most {
        newest.pop_front();
    }
    newest.push_back(report.clone());
}

/// After how many steps, if it is an evaluation.
fn evaluated(report: &Report) -> Option<u64> {
    let Report::Evaluated(evaluated) = report else {
        return None;
    };
    Some(evaluated.evaluation.as_ref()?.step)
}

fn keeping(report: &Report) -> Keeping {
    match report {
        Report::Loaded(_) => Keeping::Loaded,
        Report::Stopped(_)
        | Report::Ready(_)
        | Report::Broken(_)
        | Report::RestoreFailed(_)
        | Report::Left(_)
        | Report::Trained(_) => Keeping::Attempt,
        Report::Entered(_) => Keeping::Entered,
        Report::Evaluated(_) => Keeping::Evaluation,
        Report::SliceWritten(_) => Keeping::Slice,
        // Who is told in a new session to write or delete it again says it again; the next group has its own way here; the next
        // comparison makes up for one that was lost.
        Report::ManifestWritten(_)
        | Report::CheckpointDeleted(_)
        | Report::NextReady(_)
        | Report::Hello(_)
        | Report::Heartbeat(_)
        | Report::Progress(_)
        | Report::Pulse(_)
        | Report::StateHeld(_)
        | Report::ShardComputed(_)
        | Report::Failed(_) => Keeping::Not,
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Attempt, Generation};

    use super::*;

    const SWITCHED: Output<()> = Output::Switched;

    fn written(step: u64) -> Report {
        Report::SliceWritten(v1::SliceWritten {
            step,
            ..v1::SliceWritten::default()
        })
    }

    fn loaded() -> Report {
        Report::Loaded(v1::Loaded::default())
    }

    fn ready() -> Report {
        Report::Ready(v1::Ready::default())
    }

    fn broken() -> Report {
        Report::Broken(v1::CollectiveBroken::default())
    }

    #[test]
    fn running_generation_and_the_group_that_is_to_follow_are_said_again_together() {
        let mut said = SentReports::default();
        let entered = Report::Entered(v1::Entered::default());
        let attempt = Attempt::default();
        said.note(&entered);
        let next = said.decided(Decided::NextReady { attempt }, None);
        assert!(matches!(next, Report::NextReady(_)));
        said.note(&written(3));
        assert_eq!(said.again(), [entered.clone(), written(3), next]);
        let broken = Decided::NextBroken {
            attempt,
            generation: Generation::default(),
            reason: "nobody came".to_owned(),
            unreachable: Vec::new(),
        };
        let broken = said.decided(broken, None);
        assert_eq!(said.again(), [entered.clone(), written(3), broken]);
        said.follow(&SWITCHED);
        said.note(&entered);
        assert_eq!(said.again(), [entered, written(3)]);
    }

    #[test]
    fn newest_facts_are_said_again_and_what_is_made_up_for_is_not() {
        let mut said = SentReports::default();
        said.note(&loaded());
        said.note(&Report::Progress(v1::Progress::default()));
        for step in 0..20 {
            said.note(&written(step));
        }
        let mut expected = vec![loaded()];
        expected.extend((4..20).map(written));
        assert_eq!(said.again(), expected);
        assert_eq!(said.again(), expected, "each time anew");
    }

    #[test]
    fn evaluation_is_said_again_however_much_was_written_since() {
        let mut said = SentReports::default();
        let evaluated = Report::Evaluated(v1::Evaluated::default());
        said.note(&evaluated);
        for step in 0..40 {
            said.note(&written(step));
        }
        assert_eq!(said.again().first(), Some(&evaluated));
    }

    #[test]
    fn generation_whose_beginning_nobody_heard_of_is_said_again_after_it_broke() {
        let mut said = SentReports::default();
        let entered = Report::Entered(v1::Entered::default());
        let evaluated = Report::Evaluated(v1::Evaluated::default());
        said.note(&entered);
        said.note(&evaluated);
        let attempt = Attempt::default();
        said.follow(&Output::<()>::QueryState { attempt });
        assert_eq!(said.again(), [entered, evaluated]);
    }

    #[test]
    fn of_several_attempts_only_the_last_word_about_the_newest_is_said_again() {
        let mut said = SentReports::default();
        said.note(&ready());
        said.note(&broken());
        said.note(&written(3));
        assert_eq!(said.again(), [written(3), broken()]);
        said.follow(&SWITCHED);
        assert_eq!(said.again(), [written(3)]);
        said.note(&ready());
        assert_eq!(said.again(), [written(3), ready()]);
    }
}
