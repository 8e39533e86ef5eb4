//! Formats the results of `convoy bench train` for one workload and worker count.

use comfy_table::{ContentArrangement, Table};
use convoy_cli::formatting::{count, grouped};
use convoy_common::spec::Reproducibility;
use convoy_testbed::statistics::{Spread, median};

use super::competitor::Framework;
use super::{BenchCase, CompetitorResults, fastest};
use crate::confidence::format_ratio;
use crate::group::StepBreakdown;
use crate::report::table_with_headers;

/// Formats the timings, followed by the step breakdown and peak memory if available.
pub(super) fn table(case: &BenchCase) -> String {
    let workers = count(u64::from(case.workers), "worker");
    let mode = if case.end_to_end {
        "end to end, including image loading, crop and flip"
    } else if case.workload.script.is_some() {
        "a Convoy job compared with DDP, including data loading"
    } else {
        "steps on batches in memory"
    };
    let title = format!(
        "{}, batch {}, {workers} with one thread each: {mode}",
        case.workload.name, case.workload.batch
    );
    let mut table = competitor_table(if case.end_to_end {
        END_TO_END_HEADERS
    } else {
        STEP_HEADERS
    });
    for outcome in &case.outcomes {
        add_row(&mut table, outcome, timing_cells(case, outcome));
    }
    let mut text = format!("{title}\n{table}");
    text.extend(case.outcomes.iter().filter_map(repeated_steps_note));
    text.extend(case.outcomes.iter().filter_map(|one| tls_note(case, one)));
    let parts = breakdown_table(case);
    if !parts.is_empty() {
        text += &format!("\nstep time breakdown in ms, median of all rounds and workers\n{parts}");
    }
    let mut memory = competitor_table(&["peak memory of\na worker, MB"]);
    for outcome in &case.outcomes {
        if let Some(bytes) = outcome.peak_bytes {
            add_row(&mut memory, outcome, [grouped(bytes / 1_000_000)]);
        }
    }
    if !memory.is_empty() {
        text += &format!("\n{memory}");
    }
    text
}

/// For a competitor with TLS, a line that compares its step time with the same setup without TLS.
fn tls_note(case: &BenchCase, outcome: &CompetitorResults) -> Option<String> {
    let competitor = Some(&outcome.competitor).filter(|competitor| competitor.uses_tls())?;
    let plaintext = competitor.with_tls(false);
    let baseline = fastest(&case.outcomes, |other| *other == plaintext)?;
    Some(format!(
        "\n{}, micro-batches per worker {}: step time relative to no TLS {}",
        competitor.label(),
        competitor.micro_batches(),
        format_ratio(&outcome.round_seconds, &baseline.round_seconds),
    ))
}

fn repeated_steps_note(outcome: &CompetitorResults) -> Option<String> {
    let (competitor, repeated) = (&outcome.competitor, outcome.repeated_steps);
    (repeated > 0).then(|| {
        format!(
            "\n{}, micro-batches per worker {}: {repeated} of {} steps were computed twice",
            competitor.label(),
            competitor.micro_batches(),
            outcome.step_seconds.iter().flatten().count(),
        )
    })
}

/// A table whose first two columns identify a competitor, followed by `headers`.
fn competitor_table(headers: &[&str]) -> Table {
    let mut table =
        table_with_headers(&[&["contender", "micro-batches\nper worker"], headers].concat());
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table
}

fn add_row(
    table: &mut Table,
    outcome: &CompetitorResults,
    cells: impl IntoIterator<Item = String>,
) {
    let competitor = &outcome.competitor;
    let identity = [competitor.label(), competitor.micro_batches().to_string()];
    table.add_row(identity.into_iter().chain(cells));
}

/// One row for each competitor that reports the phases of its steps.
fn breakdown_table(case: &BenchCase) -> Table {
    let mut table = competitor_table(BREAKDOWN_HEADERS);
    for outcome in &case.outcomes {
        let median_ms = |part: fn(&StepBreakdown) -> f64| {
            let values = Vec::from_iter(outcome.parts.iter().map(|parts| part(parts) * 1e3));
            format!("{:.2}", median(&values).unwrap_or(f64::NAN))
        };
        if !outcome.parts.is_empty() {
            add_row(&mut table, outcome, BREAKDOWN_PARTS.map(median_ms));
        }
    }
    table
}

/// Accessors for the phases of a step, in the order of [`BREAKDOWN_HEADERS`].
const BREAKDOWN_PARTS: [fn(&StepBreakdown) -> f64; 5] = [
    |parts| parts.data,
    |parts| parts.forward,
    |parts| parts.backward,
    |parts| parts.reduction,
    |parts| parts.update,
];

const BREAKDOWN_HEADERS: &[&str] = &[
    "waiting\nfor data",
    "forward",
    "backward, with\nreduction behind it",
    "waiting for\nreduction",
    "update",
];

const STEP_HEADERS: &[&str] = &[
    "step ms\nmedian",
    "min",
    "max",
    "time over fastest PyTorch\nat equal micro-batches",
    "time over fastest\nPyTorch of all",
    "time over\nfast",
];

const END_TO_END_HEADERS: &[&str] = &[
    "images/s\nmedian",
    "min",
    "max",
    "images/s over fastest PyTorch\nat equal micro-batches",
    "images/s over fastest\nPyTorch of all",
    "images/s over\nfast",
];

fn timing_cells(case: &BenchCase, outcome: &CompetitorResults) -> Vec<String> {
    let spread = if case.end_to_end {
        let batch = f64::from(case.workload.batch);
        let rates = outcome.round_seconds.iter().map(|step| batch / step);
        format_spread(rates, |rate| grouped(rate.round() as u64))
    } else {
        let steps_ms = outcome.step_seconds.iter().flatten().map(|step| step * 1e3);
        format_spread(steps_ms, |step| format!("{step:.2}"))
    };
    let ratios = [
        ratio_to_pytorch(case, outcome, Some(outcome.competitor.micro_batches())),
        ratio_to_pytorch(case, outcome, None),
        ratio_to_fast_mode(case, outcome),
    ];
    let ratios = ratios.map(|ratio| ratio.map_or_else(String::new, |ratio| ratio.to_string()));
    [spread, ratios].concat()
}

fn format_spread(values: impl Iterator<Item = f64>, text: impl Fn(f64) -> String) -> [String; 3] {
    Spread::from_values(&Vec::from_iter(values)).map_or_else(Default::default, |spread| {
        [spread.median, spread.min, spread.max].map(text)
    })
}

/// Compares Convoy with the fastest PyTorch variant, optionally only among those with
/// `micro_batches`. The ratio is of step times, or of throughput for end-to-end cases.
pub(super) fn ratio_to_pytorch(
    case: &BenchCase,
    convoy: &CompetitorResults,
    micro_batches: Option<u32>,
) -> Option<Spread> {
    if convoy.competitor.framework() == Framework::Pytorch {
        return None;
    }
    let baseline = fastest(&case.outcomes, |competitor| {
        competitor.framework() == Framework::Pytorch
            && micro_batches.is_none_or(|required| competitor.micro_batches() == required)
    })?;
    ratio_between(case, convoy, baseline)
}

/// Compares bitwise mode with fast mode at the same number of micro-batches.
pub(super) fn ratio_to_fast_mode(case: &BenchCase, convoy: &CompetitorResults) -> Option<Spread> {
    if convoy.competitor.framework() != Framework::Convoy(Reproducibility::Bitwise) {
        return None;
    }
    let fast = case.outcomes.iter().find(|other| {
        other.competitor.framework() == Framework::Convoy(Reproducibility::Fast)
            && other.competitor.micro_batches() == convoy.competitor.micro_batches()
            && other.competitor.uses_tls() == convoy.competitor.uses_tls()
    })?;
    ratio_between(case, convoy, fast)
}

fn ratio_between(
    case: &BenchCase,
    convoy: &CompetitorResults,
    baseline: &CompetitorResults,
) -> Option<Spread> {
    let (convoy, baseline) = (&convoy.round_seconds, &baseline.round_seconds);
    if case.end_to_end {
        Spread::from_ratios(baseline, convoy)
    } else {
        Spread::from_ratios(convoy, baseline)
    }
}
