//! Measures the overhead of TLS: two clusters of three coordinators take turns, one with TLS and
//! one in plaintext.

use std::time::Duration;

use convoy_output::{eprint_line, print_line};
use convoy_testbed::bench::arguments::developer::CoordinatorArguments;
use convoy_testbed::bench::report::{BenchReport, table_with_headers};
use convoy_testbed::certificates::Security;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{median, rotation};
use serde::Serialize;
use serde_json::json;

use super::convoy_cluster::ConvoyCluster;
use super::load::{self, Client};
use super::{Case, cases, ensure_file_limit, failover, storm, table};
use crate::confidence::format_ratio;

const MODES: [Security; 2] = [Security::Plaintext, Security::Tls];

/// The time of each round in microseconds, in the order of [`MODES`].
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
    let max_clients = cases(arguments)
        .iter()
        .map(|case| case.clients)
        .max()
        .unwrap_or(1);
    let mut clusters = Vec::new();
    for security in MODES {
        let data_dir = folder.path().join(format!("{security:?}").to_lowercase());
        convoy_files::ensure_folder(&data_dir)?;
        let mut convoy = ConvoyCluster::start(&data_dir, security).await?;
        convoy.prepare(max_clients).await?;
        clusters.push(convoy);
    }
    let mut rows = Vec::new();
    for case in cases(arguments) {
        rows.push(measure(&clusters, case, arguments).await?);
    }
    let mut gaps = [Vec::new(), Vec::new()];
    for index in (0..arguments.kills as usize).flat_map(|kill| rotation(MODES.len(), kill)) {
        gaps[index].push(1e6 * failover::measure_convoy(&mut clusters[index]).await?);
    }
    rows.push(Row {
        label: "no write after the leader is killed".to_owned(),
        plaintext_and_tls_us: gaps,
    });
    print_line(ratio_table(&rows));
    // Drop the plaintext cluster, so that it takes no CPU time from the other.
    let tls_cluster = clusters.into_iter().next_back();
    let mut storm = None;
    if let Some(mut convoy) = tls_cluster.filter(|_| arguments.agents > 0) {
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

async fn measure(
    clusters: &[ConvoyCluster],
    case: Case,
    arguments: &CoordinatorArguments,
) -> anyhow::Result<Row> {
    let duration = Duration::from_millis(arguments.turn_ms.into());
    let mut times = [Vec::new(), Vec::new()];
    // Round 0 is a warm-up that allocates memory.
    for round in 0..=arguments.rounds.get() as usize {
        for index in rotation(MODES.len(), round) {
            let clients = clusters[index]
                .clients(case.clients, case.connections)
                .await?;
            let mut clients = clients.into_iter().map(Client::Convoy).collect();
            let turn = load::run_turn(&mut clients, case.operation, duration).await?;
            times[index].extend((round > 0).then_some(1e6 / turn.rate));
        }
    }
    eprint_line(format_args!("{}: done", table::name(case)));
    Ok(Row {
        label: format!("{}, for each answer", table::name(case)),
        plaintext_and_tls_us: times,
    })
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
