//! Formats the results of `convoy bench train` for one workload and worker count.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use convoy_cli::formatting::{count, grouped};
use convoy_common::spec::Reproducibility;
use convoy_testbed::bench::group::StepBreakdown;
use convoy_testbed::bench::report::format_ratio;
use convoy_testbed::statistics::Spread;

use super::competitor::Framework;
use super::{BenchCase, CompetitorResults, fastest};

/// Formats the timings, followed by the step breakdown and peak memory if available.
pub(super) fn table(case: &BenchCase) -> String {
    let workers = count(u64::from(case.workers), "worker");
    let mode = if case.end_to_end {
        "from file to update, with crop and flip"
    } else {
        "steps on batches in memory"
    };
    let title = format!(
        "{}, batch {}, {workers} with one thread each: {mode}",
        case.workload.name(),
        case.workload.batch()
    );
    let mut table = table_with_headers(if case.end_to_end {
        END_TO_END_HEADERS
    } else {
        STEP_HEADERS
    });
    for competitor_results in &case.outcomes {
        table.add_row(row(case, competitor_results));
    }
    let mut text = format!("{title}\n{table}");
    text.extend(case.outcomes.iter().filter_map(repeated_steps_note));
    if let Some(parts) = breakdown_table(case) {
        text += &format!(
            "\nwhere the time of a step goes: ms, median of all rounds and workers\n{parts}"
        );
    }
    let mut memory = table_with_headers([
        "contender",
        "micro-batches\nper worker",
        "peak memory of\na worker, MB",
    ]);
    for CompetitorResults {
        contender: competitor,
        peak_bytes,
        ..
    } in &case.outcomes
    {
        let row = |bytes: u64| {
            [
                competitor.label(),
                competitor.micro_batches().to_string(),
                grouped(bytes / 1_000_000),
            ]
        };
        memory.add_rows(peak_bytes.map(row));
    }
    if !memory.is_empty() {
        text += &format!("\n{memory}");
    }
    text
}

fn repeated_steps_note(competitor_results: &CompetitorResults) -> Option<String> {
    let (competitor, repeated) = (
        &competitor_results.contender,
        competitor_results.repeated_steps,
    );
    (repeated > 0).then(|| {
        format!(
            "\n{}, micro-batches per worker {}: {repeated} of {} steps were computed twice",
            competitor.label(),
            competitor.micro_batches(),
            competitor_results.step_seconds.iter().flatten().count(),
        )
    })
}

fn table_with_headers<const N: usize>(headers: [&str; N]) -> Table {
    let mut table = Table::new();
    table
        .load_style(UTF8_FULL_CONDENSED)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_header(headers);
    table
}

/// One row for each competitor that reports the phases of its steps.
fn breakdown_table(case: &BenchCase) -> Option<Table> {
    let mut with_breakdown = case
        .outcomes
        .iter()
        .filter(|competitor_results| !competitor_results.parts.is_empty())
        .peekable();
    with_breakdown.peek()?;
    let mut table = table_with_headers(BREAKDOWN_HEADERS);
    for competitor_results in with_breakdown {
        let median = |part: fn(&StepBreakdown) -> f64| {
            let values: Vec<f64> = competitor_results
                .parts
                .iter()
                .map(|step_breakdown| part(step_breakdown) * 1e3)
                .collect();
            Spread::from_values(&values)
                .map_or_else(String::new, |spread| format!("{:.2}", spread.median))
        };
        table.add_row([
            competitor_results.contender.label(),
            competitor_results.contender.micro_batches().to_string(),
            median(|step_breakdown| step_breakdown.data),
            median(|step_breakdown| step_breakdown.forward),
            median(|step_breakdown| step_breakdown.backward),
            median(|step_breakdown| step_breakdown.reduction),
            median(|step_breakdown| step_breakdown.update),
        ]);
    }
    Some(table)
}

const BREAKDOWN_HEADERS: [&str; 7] = [
    "contender",
    "micro-batches\nper worker",
    "waiting\nfor data",
    "forward",
    "backward, with\nreduction behind it",
    "waiting for\nreduction",
    "update",
];

const STEP_HEADERS: [&str; 8] = [
    "contender",
    "micro-batches\nper worker",
    "step ms\nmedian",
    "min",
    "max",
    "time over fastest PyTorch\nat equal micro-batches",
    "time over fastest\nPyTorch of all",
    "time over\nfast",
];

const END_TO_END_HEADERS: [&str; 8] = [
    "contender",
    "micro-batches\nper worker",
    "images/s\nmedian",
    "min",
    "max",
    "images/s over fastest PyTorch\nat equal micro-batches",
    "images/s over fastest\nPyTorch of all",
    "images/s over\nfast",
];

fn row(case: &BenchCase, competitor_results: &CompetitorResults) -> [String; 8] {
    let cells = if case.end_to_end {
        let batch = f64::from(case.workload.batch());
        let rates: Vec<f64> = competitor_results
            .round_seconds
            .iter()
            .map(|step| batch / step)
            .collect();
        format_spread(&rates, |rate| grouped(rate.round() as u64))
    } else {
        let steps: Vec<f64> = competitor_results
            .step_seconds
            .iter()
            .flatten()
            .map(|step| step * 1e3)
            .collect();
        format_spread(&steps, |step| format!("{step:.2}"))
    };
    let micro_batches = competitor_results.contender.micro_batches();
    let equal = ratio_to_pytorch(case, competitor_results, Some(micro_batches));
    let overall = ratio_to_pytorch(case, competitor_results, None);
    let text = |ratio: Option<Spread>| ratio.map(format_ratio).unwrap_or_default();
    let [median, min, max] = cells;
    [
        competitor_results.contender.label(),
        micro_batches.to_string(),
        median,
        min,
        max,
        text(equal),
        text(overall),
        text(ratio_to_fast_mode(case, competitor_results)),
    ]
}

fn format_spread(values: &[f64], text: impl Fn(f64) -> String) -> [String; 3] {
    Spread::from_values(values).map_or_else(Default::default, |spread| {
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
    if convoy.contender.framework() == Framework::Pytorch {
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
    if convoy.contender.framework() != Framework::Convoy(Reproducibility::Bitwise) {
        return None;
    }
    let fast = case.outcomes.iter().find(|other| {
        other.contender.framework() == Framework::Convoy(Reproducibility::Fast)
            && other.contender.micro_batches() == convoy.contender.micro_batches()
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
