//! Formats the result tables of `convoy bench recovery`.

use convoy_cli::formatting::count;
use convoy_testbed::statistics::{median, quantile, sorted};

use super::leaders::FailoverResults;
use super::turn::RecoverySample;
use super::{Competitor, CompetitorResults};
use crate::confidence::format_ratio;
use crate::report::table_with_headers;

/// The table of recovery times. The main columns subtract the time of one normal step, which has to
/// run even without a fault.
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
        "spurious losses",
    ]);
    let convoy = rows
        .iter()
        .find(|results| results.competitor == Competitor::Convoy);
    for results in rows {
        let costs = sorted(results.recoveries().filter_map(RecoverySample::net_seconds));
        let totals = results.recoveries().filter_map(|recovery| recovery.seconds);
        // Convoy's own row gets no ratio.
        let convoy = convoy.filter(|convoy| convoy.competitor != results.competitor);
        let speedup = convoy.map(|convoy| format_speedup(results, convoy));
        let steps = results
            .recoveries()
            .filter(|recovery| recovery.seconds.is_some());
        let steps: Vec<f64> = steps.map(|recovery| recovery.median_step_seconds).collect();
        let spurious: usize = results.turns.iter().map(|turn| turn.spurious_losses).sum();
        table.add_row([
            results.competitor.name(),
            format!("{} of {}", costs.len(), results.recoveries().count()),
            quantile_ms(&costs, 0.5),
            quantile_ms(&costs, 0.95),
            quantile_ms(&costs, 1.0),
            median_ms(&steps),
            median_ms(&totals.collect::<Vec<_>>()),
            speedup.unwrap_or_default(),
            spurious.to_string(),
        ]);
    }
    format!(
        "\n{title}\ntime lost = time until the other workers complete their next step, minus \
         their median step time\n{table}"
    )
}

/// The slowdown when a replacement worker joins; `None` if none joined.
pub(super) fn joins(rows: &[CompetitorResults]) -> Option<String> {
    if rows.iter().all(|results| results.joins().count() == 0) {
        return None;
    }
    let mut table = table_with_headers(&[
        "",
        "joins",
        "step, ms",
        "longest of 10 around it, of a step: p50",
        "max",
    ]);
    for results in rows {
        let ratios = results
            .joins()
            .map(|join| join.longest_seconds / join.median_seconds);
        let ratios = sorted(ratios);
        if ratios.is_empty() {
            continue;
        }
        let steps = results.joins().map(|join| join.median_seconds);
        table.add_row([
            results.competitor.name(),
            ratios.len().to_string(),
            median_ms(&steps.collect::<Vec<_>>()),
            format!("{:.2}", quantile(&ratios, 0.5)),
            format!("{:.2}", quantile(&ratios, 1.0)),
        ]);
    }
    Some(format!(
        "\nstep times when a worker joins a running job\n{table}"
    ))
}

/// Step times before and after the leader is killed.
pub(super) fn failovers(results: &FailoverResults) -> String {
    let mut table = table_with_headers(&["", "steps", "median, ms", "p99, ms"]);
    for (label, seconds) in [
        ("5 s before", &results.before_seconds),
        ("5 s after", &results.after_seconds),
    ] {
        let ms = |seconds: f64| format!("{:.1}", seconds * 1e3);
        table.add_row([
            label.to_owned(),
            seconds.len().to_string(),
            ms(median(seconds).unwrap_or(0.0)),
            ms(quantile(seconds, 0.99)),
        ]);
    }
    let kills = count(u64::from(results.kills), "kill");
    let waits = count(results.coordinator_waits, "wait");
    format!(
        "\nstep times before and after {kills} of the leading coordinator; training had {waits} for a coordinator\n{table}"
    )
}

/// Compares the recovery times, including the step, of the faults from which both recovered.
fn format_speedup(results: &CompetitorResults, convoy: &CompetitorResults) -> String {
    let faults = results.recoveries().zip(convoy.recoveries());
    let (theirs, ours): (Vec<f64>, Vec<f64>) = faults
        .filter_map(|(theirs, ours)| theirs.seconds.zip(ours.seconds))
        .unzip();
    format_ratio(&theirs, &ours)
}

/// Formats a nearest-rank quantile in milliseconds; empty without samples.
fn quantile_ms(sorted_seconds: &[f64], fraction: f64) -> String {
    match sorted_seconds {
        [] => String::new(),
        _ => format!("{:.0}", quantile(sorted_seconds, fraction) * 1e3),
    }
}

/// Empty without samples.
fn median_ms(seconds: &[f64]) -> String {
    median(seconds).map_or_else(String::new, |median| format!("{:.0}", median * 1e3))
}

#[cfg(test)]
mod tests {
    use super::super::turn::{TurnOutcome, WorkerFault};
    use super::*;
    use crate::timeline::Join;

    fn row(competitor: Competitor, seconds: &[Option<f64>]) -> CompetitorResults {
        let samples = seconds.iter().map(|seconds| RecoverySample {
            worker_index: 0,
            seconds: *seconds,
            members: 2,
            median_step_seconds: 0.050,
        });
        let mut results = CompetitorResults::new(competitor, WorkerFault::Killed);
        results.turns.push(TurnOutcome {
            recoveries: samples.collect(),
            joins: vec![Join {
                longest_seconds: 0.075,
                median_seconds: 0.050,
            }],
            ..TurnOutcome::default()
        });
        results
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
    fn failed_recovery_does_not_shift_the_pairs_of_faults() {
        let convoy = row(Competitor::Convoy, &[Some(0.1), Some(0.5)]);
        let torchft = row(
            Competitor::Torchft { heartbeat_ms: 100 },
            &[None, Some(1.0)],
        );
        assert_eq!(format_speedup(&torchft, &convoy), "2.00 [2.00 - 2.00]");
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
