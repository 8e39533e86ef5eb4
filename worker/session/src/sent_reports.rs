//! Remembers a worker's reports to the coordinator, to resend them after a lost session.
//!
//! Reports are not acknowledged, so those sent just before a disconnect may be lost. In a new
//! session the worker resends its `Loaded` report, its state in the newest attempt, its evaluations
//! and its latest checkpoint slices. The coordinator ignores duplicates. Reports that a later one
//! supersedes are not kept.
//!
//! A *generation* is a fixed set of workers that train together; an *attempt* is one try to form a
//! generation.

use std::collections::VecDeque;

use convoy_common::not_finite::MAX_NOT_FINITE_STEPS;
use convoy_membership::{Output, Report as MembershipReport};
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;

use crate::report::encode_report;

/// How many checkpoint slices are resent. More than a worker writes between two session heartbeats,
/// but fewer than the checkpoints that the coordinator remembers, so that it recognises each.
const MAX_SLICES: usize = 16;

/// How many evaluations are resent; the same as the coordinator's limit. No later report replaces a
/// lost evaluation, and the job's audit needs all of them.
const MAX_EVALUATIONS: usize = 1_000;

/// The newest reports that must not be lost.
#[derive(Debug, Default)]
pub struct SentReports {
    loaded: Option<Report>,
    /// The newest generation entered. It is kept after the generation ends, because its work counts
    /// even if no coordinator saw it start.
    entered: Option<Report>,
    /// The latest report about the newest attempt.
    attempt: Option<Report>,
    /// The latest report about a planned switch.
    next: Option<Report>,
    /// From all generations, oldest first.
    evaluations: VecDeque<Report>,
    /// From all generations, oldest first.
    slices: VecDeque<Report>,
    /// The heartbeats that diagnose steps with a NaN or infinity, oldest first.
    not_finite: VecDeque<Report>,
}

impl SentReports {
    /// Encodes an outgoing membership report and records it. `dataset` is the fingerprint of the
    /// loaded data.
    pub fn encode_and_record(
        &mut self,
        membership_report: MembershipReport,
        dataset: Option<&v1::DatasetFingerprint>,
    ) -> Report {
        let is_switch_report = matches!(
            membership_report,
            MembershipReport::NextReady { .. } | MembershipReport::NextBroken { .. }
        );
        let wire = encode_report(membership_report, dataset);
        if is_switch_report {
            // `record` can't handle this: on the wire, `NextBroken` is the same as `Broken`.
            self.next = Some(wire.clone());
        } else {
            self.record(&wire);
        }
        wire
    }

    /// Records an outgoing report if it may need to be resent.
    pub fn record(&mut self, report: &Report) {
        match report {
            Report::Loaded(_) => self.loaded = Some(report.clone()),
            Report::Entered(_) => self.entered = Some(report.clone()),
            Report::Stopped(_)
            | Report::Ready(_)
            | Report::Broken(_)
            | Report::RestoreFailed(_)
            | Report::Left(_)
            | Report::Trained(_) => self.attempt = Some(report.clone()),
            Report::Evaluated(_) => {
                // Deduplicate: each generation repeats the last evaluation before it.
                self.evaluations
                    .retain(|existing| evaluation_step(existing) != evaluation_step(report));
                push_bounded(&mut self.evaluations, report, MAX_EVALUATIONS);
            }
            Report::SliceWritten(_) => push_bounded(&mut self.slices, report, MAX_SLICES),
            Report::Heartbeat(heartbeat) if heartbeat.not_finite.is_some() => {
                if !self.not_finite.contains(report) {
                    push_bounded(&mut self.not_finite, report, MAX_NOT_FINITE_STEPS);
                }
            }
            // These need no resending from here. In a new session, the coordinator repeats its
            // manifest and delete requests. `NextReady` is recorded by `encode_and_record`. A lost
            // state comparison is superseded by the next one.
            Report::ManifestWritten(_)
            | Report::CheckpointDeleted(_)
            | Report::NextReady(_)
            | Report::Hello(_)
            | Report::Heartbeat(_)
            | Report::Progress(_)
            | Report::Pulse(_)
            | Report::StateHeld(_)
            | Report::ShardComputed(_)
            | Report::Failed(_) => {}
        }
    }

    /// Drops the reports that become obsolete when the worker adopts a newer attempt or starts
    /// training.
    pub fn on_output<C>(&mut self, output: &Output<C>) {
        match output {
            // A new attempt begins, so reports about the previous one and its planned switch are
            // stale.
            Output::QueryState { .. } => {
                self.attempt = None;
                self.next = None;
            }
            // A new generation begins, and its own `Entered` report will follow.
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

    /// The reports for a new session, in the order in which to send them: `Loaded` and `Entered`,
    /// then steps that were not finite, evaluations and slices, then the attempt's state. That
    /// comes last because it may announce that training is complete.
    #[must_use]
    pub fn to_resend(&self) -> Vec<Report> {
        let lifecycle = self.loaded.iter().chain(&self.entered);
        let attempts = self.attempt.iter().chain(&self.next);
        let results = self.not_finite.iter().chain(&self.evaluations);
        let results = results.chain(&self.slices);
        lifecycle.chain(results).chain(attempts).cloned().collect()
    }
}

/// Whether the worker sends a progress update before `report`. The report may be its last, and a
/// short job can end before the first periodic update.
#[must_use]
pub fn needs_progress_first(report: &Report) -> bool {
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

fn push_bounded(queue: &mut VecDeque<Report>, report: &Report, capacity: usize) {
    if queue.len() == capacity {
        queue.pop_front();
    }
    queue.push_back(report.clone());
}

/// The step of an evaluation report; `None` for other reports.
fn evaluation_step(report: &Report) -> Option<u64> {
    let Report::Evaluated(evaluated) = report else {
        return None;
    };
    Some(evaluated.evaluation.as_ref()?.step)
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
    fn running_generation_and_planned_switch_are_both_resent() {
        let mut sent = SentReports::default();
        let entered = Report::Entered(v1::Entered::default());
        let attempt = Attempt::default();
        sent.record(&entered);
        let next = sent.encode_and_record(MembershipReport::NextReady { attempt }, None);
        assert!(matches!(next, Report::NextReady(_)));
        sent.record(&written(3));
        assert_eq!(sent.to_resend(), [entered.clone(), written(3), next]);
        let broken = MembershipReport::NextBroken {
            attempt,
            generation: Generation::default(),
            reason: "nobody came".to_owned(),
            unreachable: Vec::new(),
        };
        let broken = sent.encode_and_record(broken, None);
        assert_eq!(sent.to_resend(), [entered.clone(), written(3), broken]);
        sent.on_output(&SWITCHED);
        sent.record(&entered);
        assert_eq!(sent.to_resend(), [entered, written(3)]);
    }

    #[test]
    fn latest_slices_are_resent_but_progress_is_not() {
        let mut sent = SentReports::default();
        sent.record(&loaded());
        sent.record(&Report::Progress(v1::Progress::default()));
        for step in 0..20 {
            sent.record(&written(step));
        }
        let mut expected = vec![loaded()];
        expected.extend((4..20).map(written));
        assert_eq!(sent.to_resend(), expected);
        assert_eq!(sent.to_resend(), expected, "each time anew");
    }

    #[test]
    fn step_that_was_not_finite_is_resent_once_and_before_the_end_of_training() {
        let mut sent = SentReports::default();
        let trained = Report::Trained(v1::Trained::default());
        let not_finite = Report::Heartbeat(v1::Heartbeat {
            not_finite: Some(Box::default()),
            ..Default::default()
        });
        let plain = Report::Heartbeat(v1::Heartbeat::default());
        for report in [&not_finite, &plain, &not_finite] {
            sent.record(report);
        }
        sent.on_output(&SWITCHED);
        sent.record(&trained);
        assert_eq!(sent.to_resend(), [not_finite, trained]);
    }

    #[test]
    fn evaluation_is_resent_after_any_number_of_slices() {
        let mut sent = SentReports::default();
        let evaluated = Report::Evaluated(v1::Evaluated::default());
        sent.record(&evaluated);
        for step in 0..40 {
            sent.record(&written(step));
        }
        assert_eq!(sent.to_resend().first(), Some(&evaluated));
    }

    #[test]
    fn entered_report_is_resent_after_the_generation_stopped() {
        let mut sent = SentReports::default();
        let entered = Report::Entered(v1::Entered::default());
        let evaluated = Report::Evaluated(v1::Evaluated::default());
        sent.record(&entered);
        sent.record(&evaluated);
        let attempt = Attempt::default();
        sent.on_output(&Output::<()>::QueryState { attempt });
        assert_eq!(sent.to_resend(), [entered, evaluated]);
    }

    #[test]
    fn only_the_latest_attempt_report_is_resent() {
        let mut sent = SentReports::default();
        sent.record(&ready());
        sent.record(&broken());
        sent.record(&written(3));
        assert_eq!(sent.to_resend(), [written(3), broken()]);
        sent.on_output(&SWITCHED);
        assert_eq!(sent.to_resend(), [written(3)]);
        sent.record(&ready());
        assert_eq!(sent.to_resend(), [written(3), ready()]);
    }
}
