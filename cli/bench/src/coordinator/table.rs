//! Formats the coordinator benchmark's results as tables.

use convoy_cli::formatting::{count, grouped};
use convoy_testbed::statistics::{Spread, median, quantile};

use super::agents::AgentLoadResults;
use super::load::Operation;
use super::{Case, FailoverGaps, Row, VALUE_BYTES};
use crate::confidence::format_ratio;
use crate::report::table_with_headers;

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
        let (convoy, etcd) = (&row.convoy, row.etcd.clone().unwrap_or_default());
        let mut add_row = |unit: &str, convoy: &[f64], etcd: &[f64], factor: String| {
            table.add_row([
                &label,
                unit,
                &format_median(convoy),
                &format_median(etcd),
                &factor,
            ]);
        };
        // With one client, the throughput adds nothing to the median latency.
        if row.clients > 1 {
            let factor = format_ratio(&convoy.rate, &etcd.rate);
            add_row("answers/s", &convoy.rate, &etcd.rate, factor);
        }
        for (unit, convoy, etcd) in [
            ("p50, us", &convoy.p50_us, &etcd.p50_us),
            ("p99, us", &convoy.p99_us, &etcd.p99_us),
        ] {
            // A lower latency is better, so this ratio is the inverse of the one for the rate.
            add_row(unit, convoy, etcd, format_ratio(etcd, convoy));
        }
    }
    format!(
        "\nwrites of {VALUE_BYTES} bytes and linearizable reads, medians of all rounds\n{table}"
    )
}

fn format_median(values: &[f64]) -> String {
    median(values).map_or_else(String::new, |median| grouped(median.round() as u64))
}

/// The time without acknowledged writes after a leader is killed.
pub(super) fn gaps(gaps: &FailoverGaps) -> String {
    let mut table = table_with_headers(&["", "median, s", "worst, s"]);
    for (label, gaps) in [("Convoy", &gaps.convoy), ("etcd", &gaps.etcd)] {
        if let Some(Spread { median, max, .. }) = Spread::from_values(gaps) {
            table.add_row([label, &format!("{median:.3}"), &format!("{max:.3}")]);
        }
    }
    let kills = count(gaps.convoy.len() as u64, "kill");
    format!(
        "\nthe longest time without an acknowledged write, measured over {kills} of the leader\n{table}"
    )
}

/// The results of killing the leader of thousands of agents.
pub(super) fn storm(results: &super::storm::StormResults) -> String {
    let mut table = table_with_headers(&[
        "kill",
        "no write acknowledged, s",
        "all agents back, s",
        "terms",
    ]);
    let seconds = results.gap_seconds.iter().zip(&results.reconnect_seconds);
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
    format!(
        "\nrecovery after the leader is killed and all {agents} agents reconnect at once\n{table}"
    )
}

/// The leader's load and directive latency with thousands of agents.
pub(super) fn agents(results: &AgentLoadResults) -> String {
    let mut table = table_with_headers(&["", ""]);
    let ms = |seconds: f64| format!("{:.0} ms", seconds * 1e3);
    table.add_row(["cores", &format!("{:.3}", results.cores)]);
    let mib = results.resident_bytes >> 20;
    table.add_row(["memory", &format!("{mib} MiB")]);
    table.add_row(["all attached", &format!("{:.1} s", results.attach_seconds)]);
    if let Some(Spread { median, max, .. }) = Spread::from_values(&results.directive_seconds) {
        table.add_row(["a directive has reached half", &ms(median)]);
        table.add_row(["99 %", &ms(quantile(&results.directive_seconds, 0.99))]);
        table.add_row(["all", &ms(max)]);
    }
    let agents = grouped(results.directive_seconds.len() as u64);
    format!(
        "\nload on the leader with {agents} agents, each sending one heartbeat per second\n{table}"
    )
}

#[cfg(test)]
mod tests {
    use super::super::Measurements;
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
