//! Measures the overhead of TLS: two clusters of three coordinators take turns, one with TLS and
//! one in plaintext.

use convoy_output::{eprint_line, print_line};
use convoy_testbed::certificates::Security;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{median, rotation};
use serde::Serialize;
use serde_json::json;

use super::convoy_cluster::ConvoyCluster;
use super::load::{self, TurnResult};
use super::{cases, ensure_file_limit, failover, max_clients, storm, table};
use crate::arguments::developer::CoordinatorArguments;
use crate::confidence::format_ratio;
use crate::report::{BenchReport, table_with_headers};

/// One line of the results: a time in microseconds per round, without and with TLS.
#[derive(Debug, Serialize)]
struct Row {
    #[serde(rename = "what")]
    label: String,
    plaintext_and_tls_us: [Vec<f64>; 2],
}

/// Runs the benchmark, prints the results and writes the JSON report.
pub(super) async fn run(arguments: &CoordinatorArguments) -> anyhow::Result<()> {
    let report = BenchReport::without_python(arguments.rounds.get(), &arguments.file)?;
    ensure_file_limit(arguments.agents)?;
    let folder = ScratchFolder::create(&arguments.data_dir, "bench-tls")?;
    let start = async |name, security| {
        ConvoyCluster::start(&folder.path().join(name), security, max_clients(arguments)).await
    };
    let mut clusters = [
        start("plaintext", Security::Plaintext).await?,
        start("tls", Security::Tls).await?,
    ];
    let mut rows = Vec::new();
    for case in cases(arguments) {
        let turns = load::take_turns(&clusters, case, arguments).await?;
        // The inverse of the throughput, in microseconds per answer. It is not a latency.
        let times_us = |turns: Vec<TurnResult>| turns.iter().map(|turn| 1e6 / turn.rate).collect();
        rows.push(Row {
            label: format!("{}, for each answer", table::name(case)),
            plaintext_and_tls_us: turns.map(times_us),
        });
        eprint_line(format_args!("{}: done", table::name(case)));
    }
    let mut gaps = [Vec::new(), Vec::new()];
    for index in (0..arguments.kills as usize).flat_map(|kill| rotation(2, kill)) {
        gaps[index].push(1e6 * failover::measure_convoy(&mut clusters[index]).await?);
    }
    rows.push(Row {
        label: "no write after the leader is killed".to_owned(),
        plaintext_and_tls_us: gaps,
    });
    print_line(ratio_table(&rows));
    // Drop the plaintext cluster, so that it takes no CPU time from the other.
    let [plaintext, mut convoy] = clusters;
    drop(plaintext);
    let mut storm = None;
    if arguments.agents > 0 {
        let results = storm::measure(&mut convoy, arguments.agents as usize).await?;
        print_line(table::storm(&results));
        storm = Some(results);
    }
    report.write(json!({
        "benchmark": "coordinator with TLS",
        "turn_ms": arguments.turn_ms,
        "rows": rows,
        "leader_killed_with_agents": storm,
    }))
}

fn ratio_table(rows: &[Row]) -> String {
    let mut table = table_with_headers(&["", "plaintext, us", "TLS, us", "TLS / plaintext [95 %]"]);
    let format_median =
        |times: &[f64]| median(times).map_or_else(String::new, |median| format!("{median:.1}"));
    for row in rows {
        let [plaintext, tls] = &row.plaintext_and_tls_us;
        let ratio = format_ratio(tls, plaintext);
        table.add_row([
            &row.label,
            &format_median(plaintext),
            &format_median(tls),
            &ratio,
        ]);
    }
    format!("\nmedians of all rounds\n{table}")
}
