//! The pass/fail checks at the end of a chaos scenario. Does no I/O.

use convoy_cli::formatting::{count, percent_roughly};
use convoy_proto::v1;
use convoy_status::JobState;
use convoy_toml_files::scenario::ScenarioChecks;
use serde::Serialize;

use super::record::{ChaosRecord, Percentiles, Recovery};

/// Enough for a reader to distinguish two digests.
const SHORT_DIGEST_DIGITS: usize = 12;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    /// `None` if the check was not requested or had nothing to compare with.
    pub(super) passed: Option<bool>,
    /// A human-readable description of what the check found.
    #[serde(rename = "found")]
    pub(super) details: String,
}

/// The expected final weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReferenceWeights {
    /// SHA-256 of the weights of a run without faults.
    Weights(String),
    /// The comparison is skipped, for this reason.
    Skipped(&'static str),
    /// The run without faults failed, for this reason.
    Failed(String),
}

/// The input to the checks.
pub(super) struct ScenarioOutcome<'a> {
    pub(super) view: &'a v1::JobView,
    pub(super) record: &'a ChaosRecord,
    pub(super) recoveries: &'a [Recovery],
    /// Whether every epoch passed the audit, and the verdict text.
    pub(super) audit: (bool, String),
    /// SHA-256 of the final weights.
    pub(super) weights: Option<String>,
    pub(super) reference: ReferenceWeights,
    /// Unexpected process exits; `None` for an external cluster.
    pub(super) crashes: Option<&'a [String]>,
}

/// Returns the results, most important first.
pub(super) fn run_checks(outcome: &ScenarioOutcome<'_>, limits: &ScenarioChecks) -> Vec<Check> {
    let (audit_passed, verdict) = outcome.audit.clone();
    let mut checks = vec![
        check_job(outcome.view),
        check_faults(outcome.record),
        Check {
            name: "audit",
            passed: Some(audit_passed),
            details: verdict,
        },
        check_weights(outcome),
        check_crashes(outcome.crashes),
        check_goodput(outcome.view, limits.least_goodput),
        check_recovery(outcome.recoveries, limits.longest_recovery_s),
    ];
    checks.extend(
        limits
            .least_input_copies
            .map(|min| check_inputs(outcome.view, min)),
    );
    let starts_s = &outcome.record.urgent_starts_s;
    if !starts_s.is_empty() {
        checks.push(check_urgent_jobs(starts_s));
    }
    checks
}

fn check_urgent_jobs(starts_s: &[Option<f64>]) -> Check {
    let starts = starts_s
        .iter()
        .map(|start| start.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.2} s")));
    Check {
        name: "urgent jobs",
        passed: Some(starts_s.iter().all(Option::is_some)),
        details: format!(
            "time from submission to first step: {}",
            Vec::from_iter(starts).join(", ")
        ),
    }
}

/// Passes if the job has inputs and each is stored on at least `min` nodes.
fn check_inputs(view: &v1::JobView, min: usize) -> Check {
    let copies = view.inputs.iter().map(|input| input.node_ids.len()).min();
    let details = match copies {
        Some(copies) => format!(
            "every input is stored on {} or more",
            count(copies as u64, "node")
        ),
        None => "the job has no stored inputs".to_owned(),
    };
    Check {
        name: "inputs",
        passed: Some(copies.is_some_and(|copies| copies >= min)),
        details: format!("{details} (required: {min})"),
    }
}

fn check_job(view: &v1::JobView) -> Check {
    let is_finished = view.state() == v1::JobState::Finished;
    let state = JobState::from(view.state());
    Check {
        name: "job",
        passed: Some(is_finished),
        details: match is_finished {
            true => format!("{state} in generation {}", view.generation),
            false => format!("{state}: {}", view.reason),
        },
    }
}

/// Fails if a scripted fault was missed or none was injected, since such a run proves nothing.
/// Random faults may be missed.
fn check_faults(record: &ChaosRecord) -> Check {
    let injected = count(record.injected.len() as u64, "fault");
    let (missed_random, missed_scripted): (Vec<_>, Vec<_>) =
        record.missed.iter().partition(|missed| missed.is_random);
    let mut details = format!("{injected} caused");
    if let Some(missed) = missed_scripted.first() {
        details += &format!(", but {} failed: {}", missed.action, missed.reason);
    }
    if let Some(first) = missed_random.first() {
        let (number, reason) = (missed_random.len(), &first.reason);
        details += &format!("; {number} of the random faults could not be injected: {reason}");
    }
    Check {
        name: "faults",
        passed: Some(missed_scripted.is_empty() && !record.injected.is_empty()),
        details,
    }
}

fn check_weights(outcome: &ScenarioOutcome<'_>) -> Check {
    let short = |digest: &str| digest.chars().take(SHORT_DIGEST_DIGITS).collect::<String>();
    let (passed, details) = match (&outcome.reference, &outcome.weights) {
        (ReferenceWeights::Skipped(reason), _) => (None, (*reason).to_owned()),
        (ReferenceWeights::Failed(reason), _) => (
            Some(false),
            format!("the run without faults failed: {reason}"),
        ),
        (ReferenceWeights::Weights(_), None) => (Some(false), "the job left no weights".to_owned()),
        (ReferenceWeights::Weights(reference), Some(weights)) => {
            let (actual, expected) = (short(weights), short(reference));
            match weights.eq_ignore_ascii_case(reference) {
                true => (
                    Some(true),
                    format!("the same bits as without faults: SHA-256 {actual}..."),
                ),
                false => (
                    Some(false),
                    format!("SHA-256 is {actual}..., but {expected}... without faults"),
                ),
            }
        }
    };
    Check {
        name: "weights",
        passed,
        details,
    }
}

/// Checked explicitly, because automatic restarts would hide crashes.
fn check_crashes(crashes: Option<&[String]>) -> Check {
    let details = match crashes {
        None => "not checked: the scenario did not start this cluster".to_owned(),
        Some([]) => "none".to_owned(),
        Some(crashes) => {
            // Omit the log tails, which were printed when the processes exited.
            let summaries = crashes.iter().filter_map(|crash| crash.split(';').next());
            summaries.collect::<Vec<_>>().join("; ")
        }
    };
    Check {
        name: "crashes",
        passed: crashes.map(<[String]>::is_empty),
        details,
    }
}

fn check_goodput(view: &v1::JobView, min: Option<f64>) -> Check {
    let goodput = convoy_cli::goodput::goodput(view);
    let share = goodput.as_ref().and_then(|goodput| goodput.share);
    let line = goodput.as_ref().and_then(convoy_cli::goodput::line);
    let details = line.unwrap_or_else(|| "unknown: the job completed no steps".to_owned());
    Check {
        name: "goodput",
        passed: min.map(|min| share.is_some_and(|share| share >= min)),
        details: match min {
            Some(min) => format!("{details} (required: at least {})", percent_roughly(min)),
            None => details,
        },
    }
}

fn check_recovery(recoveries: &[Recovery], longest_s: Option<f64>) -> Check {
    let percentiles = Percentiles::from_recoveries(recoveries);
    let details = match percentiles {
        Some(Percentiles { p50, p90, max }) => {
            format!("training stalled for p50 {p50:.2} s, p90 {p90:.2} s, max {max:.2} s per fault")
        }
        None => "not measured: no step completed after a fault".to_owned(),
    };
    let max = percentiles.map(|percentiles| percentiles.max);
    Check {
        name: "recovery",
        passed: longest_s.map(|longest| max.is_some_and(|max| max <= longest)),
        details: match longest_s {
            Some(longest) => format!("{details} (limit: {longest} s)"),
            None => details,
        },
    }
}

#[cfg(test)]
mod tests {
    use convoy_toml_files::scenario::Action;

    use super::super::record::MissedFault;
    use super::*;

    fn passed(
        reference: ReferenceWeights,
        weights: &str,
        missed: Option<MissedFault>,
    ) -> Vec<Option<bool>> {
        let view = v1::JobView {
            state: v1::JobState::Finished.into(),
            goodput: Some(v1::Goodput {
                share: Some(0.8),
                wall_seconds: 10.0,
                ..Default::default()
            }),
            ..Default::default()
        };
        let record = ChaosRecord {
            missed: missed.into_iter().collect(),
            ..ChaosRecord::default()
        };
        let recoveries = [Recovery {
            fault: 0,
            seconds: Some(2.0),
        }];
        let outcome = ScenarioOutcome {
            view: &view,
            record: &record,
            recoveries: &recoveries,
            audit: (true, String::new()),
            weights: Some(weights.to_owned()),
            reference,
            crashes: Some(&[]),
        };
        let limits = ScenarioChecks {
            least_goodput: Some(0.9),
            longest_recovery_s: Some(2.5),
            ..ScenarioChecks::default()
        };
        let checks = run_checks(&outcome, &limits);
        checks.into_iter().map(|check| check.passed).collect()
    }

    #[test]
    fn checks_fail_independently() {
        let same = ReferenceWeights::Weights("AB".to_owned());
        let (yes, no) = (Some(true), Some(false));
        // No fault was injected, and goodput is too low.
        assert_eq!(
            passed(same.clone(), "ab", None),
            [yes, no, yes, yes, yes, no, yes]
        );
        assert_eq!(passed(same, "ac", None)[3], no);
        assert_eq!(
            passed(ReferenceWeights::Skipped("fast"), "ac", None)[3],
            None
        );
    }

    #[test]
    fn missed_fault_is_reported_with_its_reason() {
        let missed = |is_random| ChaosRecord {
            missed: vec![MissedFault {
                action: Action::FillDisk,
                reason: "there is no checkpoint".to_owned(),
                at_step: None,
                is_random,
            }],
            ..ChaosRecord::default()
        };
        let details = check_faults(&missed(false)).details;
        assert!(
            details.contains("fill_disk failed: there is no checkpoint"),
            "{details}"
        );
        assert_eq!(
            check_faults(&missed(true)).details,
            "0 faults caused; 1 of the random faults could not be injected: there is no checkpoint"
        );
    }

    #[test]
    fn input_on_too_few_nodes_fails() {
        let passed = |copies: &[usize]| {
            let input = |copies: &usize| v1::InputView {
                node_ids: vec![String::new(); *copies],
                ..Default::default()
            };
            let view = v1::JobView {
                inputs: copies.iter().map(input).collect(),
                ..Default::default()
            };
            check_inputs(&view, 2).passed
        };
        assert_eq!(passed(&[2, 3]), Some(true));
        assert_eq!(passed(&[3, 1]), Some(false));
        assert_eq!(passed(&[]), Some(false));
    }

    #[test]
    fn crash_and_missing_measurement_fail() {
        let crash = ["coordinator 1 ended (signal 6); its last output:\n  oh".to_owned()];
        let check = check_crashes(Some(&crash));
        assert_eq!(check.details, "coordinator 1 ended (signal 6)");
        assert_eq!(check.passed, Some(false));
        assert_eq!(check_crashes(None).passed, None);
        assert_eq!(check_recovery(&[], Some(1.0)).passed, Some(false));
        assert_eq!(check_recovery(&[], None).passed, None);
    }
}
