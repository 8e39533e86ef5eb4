//! What must hold in the end. Pure.

use convoy_cli::formatting::{count, percent_roughly};
use convoy_common::scenario::ScenarioChecks;
use convoy_proto::v1;
use convoy_status::JobState;
use serde::Serialize;

use super::record::{Percentiles, Record, Recovery};

/// Digits of a digest that tell two apart for people.
const SHOWN_DIGITS: usize = 12;

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    /// None where there was nothing to compare with, or nobody asked.
    pub(super) passed: Option<bool>,
    pub(super) found: String,
}

/// What the weights are compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reference {
    /// SHA-256 of the weights of a run without faults.
    Weights(String),
    /// Why there is none.
    LeftOut(&'static str),
    /// The run without faults did not end well.
    Failed(String),
}

/// What the scenario came to.
pub(super) struct Outcome<'a> {
    pub(super) view: &'a v1::JobView,
    pub(super) record: &'a Record,
    pub(super) recoveries: &'a [Recovery],
    /// Whether every epoch is proven, and the verdict.
    pub(super) audit: (bool, String),
    /// SHA-256 of the final weights.
    pub(super) weights: Option<String>,
    pub(super) reference: Reference,
    /// How processes ended that nobody killed; none where others look after them.
    pub(super) crashes: Option<&'a [String]>,
}

/// Everything that is looked at, in the order of its weight.
pub(super) fn check(outcome: &Outcome<'_>, wanted: &ScenarioChecks) -> Vec<Check> {
    let (is_proven, verdict) = outcome.audit.clone();
    let mut checks = vec![
        job(outcome.view),
        faults(outcome.record),
        Check {
            name: "audit",
            passed: Some(is_proven),
            found: verdict,
        },
        weights(outcome),
        crashes(outcome.crashes),
        goodput(outcome.view, wanted.least_goodput),
        recovery(outcome.recoveries, wanted.longest_recovery_s),
    ];
    checks.extend(
        wanted
            .least_input_copies
            .map(|least| inputs(outcome.view, least)),
    );
    let starts_s = &outcome.record.urgent_starts_s;
    checks.extend((!starts_s.is_empty()).then(|| urgent_jobs(starts_s)));
    checks
}

fn urgent_jobs(starts_s: &[Option<f64>]) -> Check {
    let starts = starts_s
        .iter()
        .map(|start| start.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.2} s")));
    Check {
        name: "urgent jobs",
        passed: Some(starts_s.iter().all(Option::is_some)),
        found: format!(
            "from submission to a reported step: {}",
            Vec::from_iter(starts).join(", ")
        ),
    }
}

fn inputs(view: &v1::JobView, least: usize) -> Check {
    let copies = view.inputs.iter().map(|input| input.node_ids.len()).min();
    let found = match copies {
        Some(copies) => format!("each on {} or more", count(copies as u64, "node")),
        None => "the job pinned none".to_owned(),
    };
    Check {
        name: "inputs",
        passed: Some(copies >= Some(least)),
        found: format!("{found} (at least {least})"),
    }
}

fn job(view: &v1::JobView) -> Check {
    let is_finished = view.state() == v1::JobState::Finished;
    let state = JobState::from(view.state());
    Check {
        name: "job",
        passed: Some(is_finished),
        found: match is_finished {
            true => format!("{state} in generation {}", view.generation),
            false => format!("{state}: {}", view.reason),
        },
    }
}

/// A scenario whose faults did not happen proves nothing. Where chance wanted more than the job lasted, that is nobody's mistake.
fn faults(record: &Record) -> Check {
    let caused = count(record.caused.len() as u64, "fault");
    let (by_chance, missed): (Vec<_>, Vec<_>) =
        record.missed.iter().partition(|missed| missed.is_random);
    let mut found = format!("{caused} caused");
    if let Some(missed) = missed.first() {
        found += &format!(", but {} failed: {}", missed.action, missed.reason);
    }
    if let Some(first) = by_chance.first() {
        let (number, reason) = (by_chance.len(), &first.reason);
        found += &format!("; {number} by chance did not happen: {reason}");
    }
    Check {
        name: "faults",
        passed: Some(missed.is_empty() && !record.caused.is_empty()),
        found,
    }
}

fn weights(outcome: &Outcome<'_>) -> Check {
    let short = |digest: &str| digest.chars().take(SHOWN_DIGITS).collect::<String>();
    let (passed, found) = match (&outcome.reference, &outcome.weights) {
        (Reference::LeftOut(reason), _) => (None, (*reason).to_owned()),
        (Reference::Failed(reason), _) => (
            Some(false),
            format!("the run without faults failed: {reason}"),
        ),
        (Reference::Weights(_), None) => (Some(false), "the job left no weights".to_owned()),
        (Reference::Weights(reference), Some(weights)) => {
            let (own, other) = (short(weights), short(reference));
            match weights.eq_ignore_ascii_case(reference) {
                true => (
                    Some(true),
                    format!("the same bits as without faults: SHA-256 {own}..."),
                ),
                false => (
                    Some(false),
                    format!("SHA-256 {own}..., without faults {other}..."),
                ),
            }
        }
    };
    Check {
        name: "weights",
        passed,
        found,
    }
}

/// A process that is started again after a crash would hide it.
fn crashes(crashes: Option<&[String]>) -> Check {
    let found = match crashes {
        None => "not looked for: the cluster is not the scenario's own".to_owned(),
        Some([]) => "none".to_owned(),
        Some(crashes) => {
            // The last words of each were told when it ended.
            let ends = crashes.iter().filter_map(|crash| crash.split(';').next());
            ends.collect::<Vec<_>>().join("; ")
        }
    };
    Check {
        name: "crashes",
        passed: crashes.map(<[String]>::is_empty),
        found,
    }
}

fn goodput(view: &v1::JobView, least: Option<f64>) -> Check {
    let goodput = convoy_cli::goodput::goodput(view);
    let share = goodput.as_ref().and_then(|goodput| goodput.share);
    let line = goodput.as_ref().and_then(convoy_cli::goodput::line);
    let found = line.unwrap_or_else(|| "unknown: the job made no step".to_owned());
    Check {
        name: "goodput",
        passed: least.map(|least| share.is_some_and(|share| share >= least)),
        found: match least {
            Some(least) => format!("{found} (at least {})", percent_roughly(least)),
            None => found,
        },
    }
}

fn recovery(recoveries: &[Recovery], longest_s: Option<f64>) -> Check {
    let percentiles = Percentiles::of(recoveries);
    let found = match percentiles {
        Some(Percentiles { p50, p90, max }) => {
            format!("p50 {p50:.2} s, p90 {p90:.2} s, max {max:.2} s without a step after a fault")
        }
        None => "no step followed a fault".to_owned(),
    };
    let max = percentiles.map(|percentiles| percentiles.max);
    Check {
        name: "recovery",
        passed: longest_s.map(|longest| max.is_some_and(|max| max <= longest)),
        found: match longest_s {
            Some(longest) => format!("{found} (at most {longest} s)"),
            None => found,
        },
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::scenario::Action;

    use super::super::record::Missed;
    use super::*;

    fn passed(reference: Reference, weights: &str, missed: Option<Missed>) -> Vec<Option<bool>> {
        let view = v1::JobView {
            state: v1::JobState::Finished.into(),
            goodput: Some(v1::Goodput {
                share: Some(0.8),
                wall_seconds: 10.0,
                ..Default::default()
            }),
            ..Default::default()
        };
        let record = Record {
            missed: missed.into_iter().collect(),
            ..Record::default()
        };
        let recoveries = [Recovery {
            fault: 0,
            seconds: Some(2.0),
        }];
        let outcome = Outcome {
            view: &view,
            record: &record,
            recoveries: &recoveries,
            audit: (true, String::new()),
            weights: Some(weights.to_owned()),
            reference,
            crashes: Some(&[]),
        };
        let wanted = ScenarioChecks {
            least_goodput: Some(0.9),
            longest_recovery_s: Some(2.5),
            ..ScenarioChecks::default()
        };
        let checks = check(&outcome, &wanted);
        checks.into_iter().map(|check| check.passed).collect()
    }

    #[test]
    fn each_check_fails_by_itself() {
        let same = Reference::Weights("AB".to_owned());
        let (yes, no) = (Some(true), Some(false));
        // No fault was caused, and goodput is too low.
        assert_eq!(
            passed(same.clone(), "ab", None),
            [yes, no, yes, yes, yes, no, yes]
        );
        assert_eq!(passed(same, "ac", None)[3], no);
        assert_eq!(passed(Reference::LeftOut("fast"), "ac", None)[3], None);
    }

    #[test]
    fn fault_that_never_came_is_named_with_its_reason() {
        let missed = |is_random| Record {
            missed: vec![Missed {
                action: Action::FillDisk,
                reason: "there is no checkpoint".to_owned(),
                at_step: None,
                is_random,
            }],
            ..Record::default()
        };
        let found = faults(&missed(false)).found;
        assert!(
            found.contains("fill_disk failed: there is no checkpoint"),
            "{found}"
        );
        assert_eq!(
            faults(&missed(true)).found,
            "0 faults caused; 1 by chance did not happen: there is no checkpoint"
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
            inputs(&view, 2).passed
        };
        assert_eq!(passed(&[2, 3]), Some(true));
        assert_eq!(passed(&[3, 1]), Some(false));
        assert_eq!(passed(&[]), Some(false));
    }

    #[test]
    fn crash_and_missing_measurement_fail() {
        let crash = ["coordinator 1 ended (signal 6); its last words:\n  oh".to_owned()];
        let check = crashes(Some(&crash));
        assert_eq!(check.found, "coordinator 1 ended (signal 6)");
        assert_eq!(check.passed, Some(false));
        assert_eq!(crashes(None).passed, None);
        assert_eq!(recovery(&[], Some(1.0)).passed, Some(false));
        assert_eq!(recovery(&[], None).passed, None);
    }
}
