//! The figures.

use convoy_cli::formatting::count;

use super::super::report::headed;
use super::leaders::{Figures, middle_and_p99};
use super::turn::Disturbed;
use super::{Contender, Row};
use crate::statistics::{Interval, Spread, quantile};

/// What disturbances cost beyond the step that is done anyway.
pub(super) fn disturbed(what: &str, rows: &[Row]) -> String {
    let mut table = headed(&[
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
    let ours = rows.iter().find(|row| row.contender == Contender::Convoy);
    for row in rows {
        let (costs, whole) = (sorted(net_seconds(row)), whole_seconds(row));
        let ratio = ours
            .filter(|ours| ours.contender != row.contender)
            .and_then(|ours| Interval::of_ratios(&whole, &whole_seconds(ours)));
        let steps = row.disturbed().filter(|found| found.seconds.is_some());
        let steps: Vec<f64> = steps.map(|found| found.median_step_seconds).collect();
        let unasked: usize = row.turns.iter().map(|turn| turn.unasked_losses).sum();
        table.add_row([
            row.contender.name(),
            format!("{} of {}", costs.len(), row.disturbed().count()),
            shown(&costs, |costs| quantile(costs, 0.5)),
            shown(&costs, |costs| quantile(costs, 0.95)),
            shown(&costs, |costs| quantile(costs, 1.0)),
            shown(&steps, median),
            shown(&whole, median),
            ratio.map_or_else(String::new, |ratio| {
                format!("{:.2} [{:.2} - {:.2}]", ratio.median, ratio.low, ratio.high)
            }),
            unasked.to_string(),
        ]);
    }
    format!(
        "\n{what}: until the others have completed their next step, less a step in the middle with so many\n{table}"
    )
}

/// What it costs that another worker comes in the place of one that was killed.
pub(super) fn joined(rows: &[Row]) -> Option<String> {
    rows.iter().flat_map(Row::joined).next()?;
    let mut table = headed(&[
        "",
        "joins",
        "step, ms",
        "longest of 10 around it, of a step: p50",
        "max",
    ]);
    for row in rows {
        let joined: Vec<_> = row.joined().collect();
        let ratios = joined
            .iter()
            .map(|joined| joined.longest_step_seconds / joined.median_step_seconds);
        let ratios = sorted(ratios.collect());
        if ratios.is_empty() {
            continue;
        }
        let steps = joined.iter().map(|joined| joined.median_step_seconds);
        table.add_row([
            row.contender.name(),
            joined.len().to_string(),
            shown(&steps.collect::<Vec<_>>(), median),
            format!("{:.2}", quantile(&ratios, 0.5)),
            format!("{:.2}", quantile(&ratios, 1.0)),
        ]);
    }
    Some(format!("\na worker joins those who train\n{table}"))
}

/// What the end of a leader is to a job.
pub(super) fn leaders(figures: &Figures) -> String {
    let mut table = headed(&["", "steps", "median, ms", "p99, ms"]);
    for (when, seconds) in [
        ("5 s before", &figures.before_seconds),
        ("5 s after", &figures.after_seconds),
    ] {
        let (median, p99) = middle_and_p99(seconds);
        let ms = |seconds: f64| format!("{:.1}", seconds * 1e3);
        table.add_row([
            when.to_owned(),
            seconds.len().to_string(),
            ms(median),
            ms(p99),
        ]);
    }
    let kills = count(u64::from(figures.kills), "kill");
    let waits = count(figures.coordinator_waits, "wait");
    format!("\nsteps around {kills} of the leading coordinator; {waits} for a coordinator\n{table}")
}

fn net_seconds(row: &Row) -> Vec<f64> {
    row.disturbed().filter_map(Disturbed::net_seconds).collect()
}

/// In the order in which contenders met the same disturbances.
fn whole_seconds(row: &Row) -> Vec<f64> {
    row.disturbed().filter_map(|found| found.seconds).collect()
}

fn sorted(mut seconds: Vec<f64>) -> Vec<f64> {
    seconds.sort_by(f64::total_cmp);
    seconds
}

fn median(seconds: &[f64]) -> f64 {
    Spread::of(seconds).map_or(0.0, |spread| spread.median)
}

/// Milliseconds; nothing of nothing.
fn shown(seconds: &[f64], figure: impl Fn(&[f64]) -> f64) -> String {
    match seconds {
        [] => String::new(),
        seconds => format!("{:.0}", figure(seconds) * 1e3),
    }
}

#[cfg(test)]
mod tests {
    use super::super::turn::{Disturbance, Joined, Outcome};
    use super::*;

    fn row(contender: Contender, seconds: &[Option<f64>]) -> Row {
        let disturbed = seconds.iter().map(|seconds| Disturbed {
            place: 0,
            seconds: *seconds,
            members: 2,
            median_step_seconds: 0.050,
        });
        let mut row = Row::new(contender, Disturbance::Killed);
        row.turns.push(Outcome {
            disturbed: disturbed.collect(),
            joined: vec![Joined {
                longest_step_seconds: 0.075,
                median_step_seconds: 0.050,
            }],
            ..Outcome::default()
        });
        row
    }

    #[test]
    fn costs_are_without_the_step_and_beside_ours() {
        let torchft = Contender::Torchft {
            heartbeat_ms: 1_000,
        };
        let rows = [
            row(Contender::Convoy, &[Some(0.150), Some(0.250)]),
            row(torchft, &[Some(1.050), None]),
        ];
        let text = disturbed("a worker is killed", &rows);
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
        let text = joined(&rows).unwrap();
        assert_eq!(text.matches("1.50").count(), 4, "{text}");
    }

    #[test]
    fn steps_around_the_end_of_a_leader_are_beside_those_before() {
        let text = leaders(&Figures {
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
