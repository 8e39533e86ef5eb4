//! What a scenario came to, for people and for programs.

use comfy_table::Table;
use convoy_cli::display::{plain_table, table};
use convoy_cli::formatting::one_line;
use convoy_common::goodput::Goodput;
use convoy_common::ids::JobId;
use convoy_common::scenario::Action;
use convoy_proto::v1;
use serde::Serialize;
use serde_json::{Value, json};

use super::checks::Check;
use super::orders::Subject;
use super::record::{Percentiles, Record, Recovery};
use crate::timeline::{Timeline, UnixMicros};

/// Version of the JSON: raised when a field changes its meaning or goes, not when one is added.
const FORMAT: u32 = 1;

/// All that there is to tell.
pub(super) struct Report<'a> {
    pub(super) scenario: &'a str,
    pub(super) seed: u64,
    pub(super) job: &'a JobId,
    pub(super) view: &'a v1::JobView,
    pub(super) record: &'a Record,
    pub(super) recoveries: &'a [Recovery],
    pub(super) weights: Option<&'a str>,
    pub(super) checks: &'a [Check],
}

#[derive(Serialize)]
struct Fault<'a> {
    /// Since the first step.
    at_seconds: f64,
    action: Action,
    subjects: &'a [Subject],
    done: &'a [String],
    recovery_seconds: Option<f64>,
}

impl Report<'_> {
    /// Whether everything that was looked at is as it must be.
    pub(super) fn is_passed(&self) -> bool {
        self.checks.iter().all(|check| check.passed != Some(false))
    }

    /// When the first step was complete; the first thing that was seen where none was.
    pub(super) fn began(&self) -> UnixMicros {
        let steps = self.record.completions.iter().map(|step| step.at);
        let spans = self.record.spans.all().values().flatten();
        let first = |times: &mut dyn Iterator<Item = UnixMicros>| {
            times.min_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal))
        };
        let seen = first(&mut steps.into_iter());
        let seen = seen.or_else(|| first(&mut spans.map(|span| span.from)));
        seen.unwrap_or(UnixMicros(0))
    }

    fn faults(&self) -> Vec<Fault<'_>> {
        let began = self.began();
        let caused = self.record.caused.iter().zip(self.recoveries);
        caused
            .map(|(caused, recovery)| Fault {
                at_seconds: caused.at.seconds_after(began),
                action: caused.action,
                subjects: &caused.subjects,
                done: &caused.done,
                recovery_seconds: recovery.seconds,
            })
            .collect()
    }

    /// Each fault, and what it cost.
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

    /// Each check, and whether it holds.
    pub(super) fn checks_table(&self) -> Table {
        let rows = self.checks.iter().map(|check| {
            let verdict = match check.passed {
                Some(true) => "ok: ",
                Some(false) => "FAILED: ",
                None => "",
            };
            (check.name, format!("{verdict}{}", check.found))
        });
        let job = ("scenario", format!("{}, job {}", self.scenario, self.job));
        table(&std::iter::once(job).chain(rows).collect::<Vec<_>>())
    }

    /// All raw figures; times are microseconds since 1970, where no other unit is said.
    pub(super) fn json(&self) -> Value {
        let timeline = Timeline::of(&self.record.completions);
        let steps = timeline.steps().iter();
        let steps = steps.map(|step| json!([step.at, step.group, step.step, step.members]));
        let spans = self.record.spans.all().iter();
        let goodput: Option<Goodput> = convoy_cli::goodput::goodput(self.view);
        json!({
            "format": FORMAT,
            "scenario": self.scenario,
            "seed": self.seed,
            "job": self.job,
            "passed": self.is_passed(),
            "checks": self.checks,
            "began": self.began(),
            "faults": self.faults(),
            "missed_faults": self.record.missed,
            "recovery_seconds": Percentiles::of(self.recoveries),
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
