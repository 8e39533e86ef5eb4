//! Formats the result tables of `convoy bench recovery`.

use convoy_cli::formatting::count;
use convoy_testbed::bench::report::table_with_headers;
use convoy_testbed::statistics::{Spread, quantile};

use super::leaders::{FailoverResults, median_and_p99};
use super::turn::RecoverySample;
use super::{Competitor, CompetitorResults};
use crate::confidence::ConfidenceInterval;

/// Recovery times, net of the step that has to run anyway.
pub(super) fn recoveries(title: &str, rows: &[CompetitorResults]) -> String {
    let mut table = table_with_headers(&[
        "",
        "went on",
        "p50, ms",
        "p95, ms",
        "max, ms",
        "step, ms",
        "with the step: p50, ms",
        "Convoy is faster by [95 %]",
        "lost unasked",
    ]);
    let convoy = rows
        .iter()
        .find(|competitor_results| competitor_results.contender == Competitor::Convoy);
    for competitor_results in rows {
        let (costs, totals) = (
            sorted(net_seconds(competitor_results)),
            total_seconds(competitor_results),
        );
        let ratio = convoy
            .filter(|convoy| convoy.contender != competitor_results.contender)
            .and_then(|convoy| ConfidenceInterval::from_ratios(&totals, &total_seconds(convoy)));
        let steps = competitor_results
            .recoveries()
            .filter(|recovery| recovery.seconds.is_some());
        let steps: Vec<f64> = steps.map(|recovery| recovery.median_step_seconds).collect();
        let spurious: usize = competitor_results
            .turns
            .iter()
            .map(|turn| turn.spurious_losses)
            .sum();
        table.add_row([
            competitor_results.contender.name(),
            format!(
                "{} of {}",
                costs.len(),
                competitor_results.recoveries().count()
            ),
            format_ms(&costs, |costs| quantile(costs, 0.5)),
            format_ms(&costs, |costs| quantile(costs, 0.95)),
            format_ms(&costs, |costs| quantile(costs, 1.0)),
            format_ms(&steps, median),
            format_ms(&totals, median),
            ratio.map_or_else(String::new, |ratio| {
                format!("{:.2} [{:.2} - {:.2}]", ratio.median, ratio.low, ratio.high)
            }),
            spurious.to_string(),
        ]);
    }
    format!(
        "\n{title}: until the others have completed their next step, less a step in the middle with so many\n{table}"
    )
}

/// The slowdown when a replacement worker joins; `None` if none joined.
pub(super) fn joins(rows: &[CompetitorResults]) -> Option<String> {
    rows.iter().flat_map(CompetitorResults::joins).next()?;
    let mut table = table_with_headers(&[
        "",
        "joins",
        "step, ms",
        "longest of 10 around it, of a step: p50",
        "max",
    ]);
    for competitor_results in rows {
        let join_stats: Vec<_> = competitor_results.joins().collect();
        let ratios = join_stats
            .iter()
            .map(|join_stats| join_stats.longest_step_seconds / join_stats.median_step_seconds);
        let ratios = sorted(ratios.collect());
        if ratios.is_empty() {
            continue;
        }
        let steps = join_stats
            .iter()
            .map(|join_stats| join_stats.median_step_seconds);
        table.add_row([
            competitor_results.contender.name(),
            join_stats.len().to_string(),
            format_ms(&steps.collect::<Vec<_>>(), median),
            format!("{:.2}", quantile(&ratios, 0.5)),
            format!("{:.2}", quantile(&ratios, 1.0)),
        ]);
    }
    Some(format!("\na worker joins those who train\n{table}"))
}

/// Step times before and after the leader is killed.
pub(super) fn failovers(results: &FailoverResults) -> String {
    let mut table = table_with_headers(&["", "steps", "median, ms", "p99, ms"]);
    for (label, seconds) in [
        ("5 s before", &results.before_seconds),
        ("5 s after", &results.after_seconds),
    ] {
        let (median, p99) = median_and_p99(seconds);
        let ms = |seconds: f64| format!("{:.1}", seconds * 1e3);
        table.add_row([
            label.to_owned(),
            seconds.len().to_string(),
            ms(median),
            ms(p99),
        ]);
    }
    let kills = count(u64::from(results.kills), "kill");
    let waits = count(results.coordinator_waits, "wait");
    format!("\nsteps around {kills} of the leading coordinator; {waits} for a coordinator\n{table}")
}

fn net_seconds(competitor_results: &CompetitorResults) -> Vec<f64> {
    competitor_results
        .recoveries()
        .filter_map(RecoverySample::net_seconds)
        .collect()
}

/// Recovery times including the step, in fault order so that competitors can be paired.
fn total_seconds(competitor_results: &CompetitorResults) -> Vec<f64> {
    competitor_results
        .recoveries()
        .filter_map(|recovery| recovery.seconds)
        .collect()
}

fn sorted(mut seconds: Vec<f64>) -> Vec<f64> {
    seconds.sort_by(f64::total_cmp);
    seconds
}

fn median(seconds: &[f64]) -> f64 {
    Spread::from_values(seconds).map_or(0.0, |spread| spread.median)
}

/// Formats `statistic(seconds)` in milliseconds; empty without samples.
fn format_ms(seconds: &[f64], statistic: impl Fn(&[f64]) -> f64) -> String {
    match seconds {
        [] => String::new(),
        seconds => format!("{:.0}", statistic(seconds) * 1e3),
    }
}

#[cfg(test)]
mod tests {
    use super::super::turn::{JoinSample, TurnOutcome, WorkerFault};
    use super::*;

    fn row(competitor: Competitor, seconds: &[Option<f64>]) -> CompetitorResults {
        let samples = seconds.iter().map(|seconds| RecoverySample {
            worker_index: 0,
            seconds: *seconds,
            members: 2,
            median_step_seconds: 0.050,
        });
        let mut competitor_results = CompetitorResults::new(competitor, WorkerFault::Killed);
        competitor_results.turns.push(TurnOutcome {
            disturbed: samples.collect(),
            joined: vec![JoinSample {
                longest_step_seconds: 0.075,
                median_step_seconds: 0.050,
            }],
            ..TurnOutcome::default()
        });
        competitor_results
    }

    #[test]
    fn recovery_times_exclude_the_step_and_are_compared_with_convoy() {
        let torchft = Competitor::Torchft {
            heartbeat_ms: 1_000,
        };
        let rows = [
            row(Competitor::Convoy, &[Some(0.150), Some(0.250)]),
            row(torchft, &[Some(1.050), None]),
        ];
        let text = recoveries("a worker is killed", &rows);
        for part in [
            "2 of 2",
            "1 of 2",
            " 100 ",
            " 200 ",
            " 1000 ",
            "7.00 [7.00 - 7.00]",
            "torchft, 1000 ms",
        ] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
        let text = joins(&rows).unwrap();
        assert_eq!(text.matches("1.50").count(), 4, "{text}");
    }

    #[test]
    fn failover_table_shows_steps_before_and_after() {
        let text = failovers(&FailoverResults {
            kills: 2,
            before_seconds: vec![0.060],
            after_seconds: vec![0.061, 0.090],
            coordinator_waits: 0,
        });
        for part in ["2 kills", "0 waits", "60.0", "75.5", "90.0"] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
    }
}
