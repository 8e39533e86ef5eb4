//! Formats the coordinator benchmark's results as tables.

use comfy_table::Table;
use convoy_cli::formatting::{count, grouped};
use convoy_testbed::bench::report::table_with_headers;
use convoy_testbed::statistics::Spread;

use super::agents::AgentLoadResults;
use super::load::Operation;
use super::{Case, FailoverGaps, Measurements, Row, VALUE_BYTES};
use crate::confidence::ConfidenceInterval;

/// Selects the per-round values of one metric.
type MetricAccessor = fn(&Measurements) -> &[f64];

/// The label of a case, such as `64 writers`.
pub(super) fn name(case: Case) -> String {
    case_name(case.operation == Operation::Write, case.clients)
}

fn case_name(is_write: bool, clients: usize) -> String {
    count(clients as u64, if is_write { "writer" } else { "reader" })
}

/// Writes and reads: the medians over all rounds, and the factor by which Convoy is better.
pub(super) fn rows(rows: &[Row]) -> String {
    let mut table = table_with_headers(&["", "", "Convoy", "etcd", "better by [95 %]"]);
    for row in rows {
        let label = case_name(row.operation == "write", row.clients);
        // With one client, the throughput adds nothing to the median latency.
        if row.clients > 1 {
            let ratio = row
                .etcd
                .as_ref()
                .and_then(|etcd| ConfidenceInterval::from_ratios(&row.convoy.rate, &etcd.rate));
            add_row(
                &mut table,
                row,
                &label,
                "answers/s",
                |measurements| &measurements.rate,
                ratio,
            );
        }
        let times: [(&str, MetricAccessor); 2] = [
            ("p50, us", |measurements| &measurements.p50_us),
            ("p99, us", |measurements| &measurements.p99_us),
        ];
        for (unit, values) in times {
            let ratio = row.etcd.as_ref().and_then(|etcd| {
                ConfidenceInterval::from_ratios(values(etcd), values(&row.convoy))
            });
            add_row(&mut table, row, &label, unit, values, ratio);
        }
    }
    format!(
        "\nwrites of {VALUE_BYTES} bytes and linearizable reads, medians of all rounds\n{table}"
    )
}

fn add_row(
    table: &mut Table,
    row: &Row,
    label: &str,
    unit: &str,
    values: MetricAccessor,
    ratio: Option<ConfidenceInterval>,
) {
    let median = |measurements: &Measurements| {
        let spread = Spread::from_values(values(measurements));
        spread.map_or_else(String::new, |spread| grouped(spread.median.round() as u64))
    };
    let etcd = row.etcd.as_ref().map_or_else(String::new, median);
    let ratio = ratio.map_or_else(String::new, |ratio| {
        format!("{:.2} [{:.2} - {:.2}]", ratio.median, ratio.low, ratio.high)
    });
    table.add_row([label, unit, &median(&row.convoy), &etcd, &ratio]);
}

/// The time without acknowledged writes after a leader is killed.
pub(super) fn gaps(gaps: &FailoverGaps) -> String {
    let mut table = table_with_headers(&["", "median, s", "worst, s"]);
    for (label, gaps) in [("Convoy", &gaps.convoy), ("etcd", &gaps.etcd)] {
        if let Some(spread) = Spread::from_values(gaps) {
            let (median, worst) = (
                format!("{:.3}", spread.median),
                format!("{:.3}", spread.max),
            );
            table.add_row([label, &median, &worst]);
        }
    }
    let kills = count(gaps.convoy.len() as u64, "kill");
    format!("\nthe longest time without an acknowledged write, {kills} of the leader\n{table}")
}

/// The results of killing the leader of thousands of agents.
pub(super) fn storm(results: &super::storm::StormResults) -> String {
    let mut table = table_with_headers(&[
        "kill",
        "no write acknowledged, s",
        "all agents back, s",
        "terms",
    ]);
    let seconds = results.gap_seconds.iter().zip(&results.back_seconds);
    for (kill, ((gap, reconnect), terms)) in seconds.zip(&results.terms).enumerate() {
        let cells = [
            format!("{}", kill + 1),
            format!("{gap:.3}"),
            format!("{reconnect:.1}"),
            terms.to_string(),
        ];
        table.add_row(cells);
    }
    let agents = grouped(results.agents as u64);
    format!("\nthe leader of {agents} agents is killed, and all look for the next at once\n{table}")
}

/// The leader's load and directive latency with thousands of agents.
pub(super) fn agents(results: &AgentLoadResults) -> String {
    let mut table = table_with_headers(&["", ""]);
    let spread = Spread::from_values(&results.directive_seconds);
    let ms = |seconds: f64| format!("{:.0} ms", seconds * 1e3);
    table.add_row(["cores", &format!("{:.3}", results.cores)]);
    let mib = results.resident_bytes >> 20;
    table.add_row(["memory", &format!("{mib} MiB")]);
    table.add_row(["all attached", &format!("{:.1} s", results.attach_seconds)]);
    table.add_row([
        "a directive has reached half",
        &spread.map_or_else(String::new, |spread| ms(spread.median)),
    ]);
    table.add_row(["99 %", &ms(results.directive_p99_seconds())]);
    table.add_row([
        "all",
        &spread.map_or_else(String::new, |spread| ms(spread.max)),
    ]);
    let agents = grouped(results.directive_seconds.len() as u64);
    format!("\nthe leader with {agents} agents, each with a heartbeat every second\n{table}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurements(rate: f64) -> Measurements {
        Measurements {
            rate: vec![rate],
            p50_us: vec![1e6 / rate],
            p99_us: vec![2e6 / rate],
        }
    }

    fn row(clients: usize, etcd: Option<Measurements>) -> Row {
        Row {
            operation: "write",
            clients,
            connections: 1,
            convoy: measurements(4_000.0),
            etcd,
        }
    }

    #[test]
    fn factor_above_one_favours_convoy_for_both_throughput_and_latency() {
        let text = rows(&[row(64, Some(measurements(1_000.0)))]);
        assert_eq!(text.matches("4.00 [4.00 - 4.00]").count(), 3, "{text}");
        assert!(text.contains("64 writers"), "{text}");
        assert!(text.contains("4,000"), "{text}");
    }

    #[test]
    fn convoy_alone_has_no_factor() {
        let text = rows(&[row(1, None)]);
        assert!(!text.contains(" - "), "{text}");
        assert!(text.contains("250"), "{text}");
        let gaps = FailoverGaps {
            convoy: vec![0.25, 0.5, 0.3],
            etcd: Vec::new(),
        };
        let text = super::gaps(&gaps);
        assert!(text.contains("0.300") && text.contains("0.500"), "{text}");
        assert!(!text.contains("etcd"), "{text}");
    }
}
