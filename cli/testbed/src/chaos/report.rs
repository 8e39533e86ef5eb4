//! Formats the results of a chaos run as tables and as JSON.

use comfy_table::Table;
use convoy_cli::display::{plain_table, table};
use convoy_cli::formatting::one_line;
use convoy_common::goodput::Goodput;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_toml_files::scenario::Action;
use serde::Serialize;
use serde_json::{Value, json};

use super::checks::Check;
use super::record::{ChaosRecord, Percentiles, Recovery};
use super::targeting::Subject;
use crate::timeline::{UnixMicros, group_steps};

/// Raise when a JSON field is removed or changes its meaning, not when one is added.
const FORMAT_VERSION: u32 = 1;

pub(super) struct ChaosReport<'a> {
    pub(super) scenario: &'a str,
    pub(super) seed: u64,
    pub(super) job: &'a JobId,
    pub(super) view: &'a v1::JobView,
    pub(super) record: &'a ChaosRecord,
    pub(super) recoveries: &'a [Recovery],
    pub(super) weights: Option<&'a str>,
    pub(super) checks: &'a [Check],
}

#[derive(Serialize)]
struct FaultRow<'a> {
    /// Since the first step.
    at_seconds: f64,
    action: Action,
    subjects: &'a [Subject],
    done: &'a [String],
    recovery_seconds: Option<f64>,
}

impl ChaosReport<'_> {
    /// Whether no check failed.
    pub(super) fn has_passed(&self) -> bool {
        self.checks.iter().all(|check| check.passed != Some(false))
    }

    /// The time of the first completed step, or else of the first observation.
    pub(super) fn start_time(&self) -> UnixMicros {
        let steps = self.record.completions.iter().map(|step| step.at);
        let spans = self.record.spans.by_subject().values().flatten();
        let start = steps.min().or_else(|| spans.map(|span| span.from).min());
        start.unwrap_or(UnixMicros(0))
    }

    fn faults(&self) -> Vec<FaultRow<'_>> {
        let start = self.start_time();
        let injected = self.record.injected.iter().zip(self.recoveries);
        injected
            .map(|(injected, recovery)| FaultRow {
                at_seconds: injected.at.seconds_after(start),
                action: injected.action,
                subjects: &injected.subjects,
                done: &injected.done,
                recovery_seconds: recovery.seconds,
            })
            .collect()
    }

    /// Lists each fault with its recovery time.
    pub(super) fn faults_table(&self) -> Table {
        let mut table = plain_table(["AT", "FAULT", "RECOVERY", "WHAT WAS DONE"]);
        for fault in self.faults() {
            let recovery = fault.recovery_seconds;
            table.add_row([
                format!("{:.1} s", fault.at_seconds),
                fault.action.to_string(),
                recovery.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.2} s")),
                one_line(&fault.done.join("; ")),
            ]);
        }
        table
    }

    /// Lists each check with its result.
    pub(super) fn checks_table(&self) -> Table {
        let rows = self.checks.iter().map(|check| {
            let verdict = match check.passed {
                Some(true) => "ok: ",
                Some(false) => "FAILED: ",
                None => "",
            };
            (check.name, format!("{verdict}{}", check.details))
        });
        let job = ("scenario", format!("{}, job {}", self.scenario, self.job));
        table(&std::iter::once(job).chain(rows).collect::<Vec<_>>())
    }

    /// All raw measurements. Times are Unix microseconds unless the key names another unit.
    pub(super) fn json(&self) -> Value {
        let steps = group_steps(&self.record.completions).into_iter();
        let steps = steps.map(|step| json!([step.at, step.group, step.step, step.members]));
        let spans = self.record.spans.by_subject().iter();
        let goodput: Option<Goodput> = convoy_cli::goodput::goodput(self.view);
        json!({
            "format": FORMAT_VERSION,
            "scenario": self.scenario,
            "seed": self.seed,
            "job": self.job,
            "passed": self.has_passed(),
            "checks": self.checks,
            "began": self.start_time(),
            "faults": self.faults(),
            "missed_faults": self.record.missed,
            "recovery_seconds": Percentiles::from_recoveries(self.recoveries),
            "goodput": goodput,
            "weights_sha256": self.weights,
            "generation": self.view.generation,
            "steps": {
                "columns": ["completed", "generation", "step", "members"],
                "rows": steps.collect::<Vec<_>>(),
            },
            "spans": spans
                .map(|(subject, spans)| json!({ "subject": subject, "spans": spans }))
                .collect::<Vec<_>>(),
        })
    }
}
