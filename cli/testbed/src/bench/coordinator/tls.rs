//! What TLS costs: two clusters of three coordinators take turns, one of them in plaintext.

use std::time::Duration;

use convoy_output::{eprint_line, print_line};
use convoy_process::Spawner;
use serde::Serialize;
use serde_json::json;

use super::super::arguments::CoordinatorArguments;
use super::super::report::{Report, headed};
use super::load::{self, Client};
use super::ours::Ours;
use super::{Case, allow_files, cases, gap, storm, table};
use crate::certificates::Security;
use crate::statistics::{Interval, Spread, rotation};
use crate::workplace::Folder;

const CONTENDERS: [Security; 2] = [Security::Plaintext, Security::Tls];

/// Microseconds of each round, in the order of [`CONTENDERS`].
#[derive(Debug, Serialize)]
struct Row {
    what: String,
    plaintext_and_tls_us: [Vec<f64>; 2],
}

/// Measures everything that was asked for, prints it and writes it.
pub(super) async fn run(arguments: &CoordinatorArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let report = Report::without_python(arguments.rounds.get(), &arguments.file)?;
    allow_files(arguments.agents)?;
    let folder = Folder::create(&arguments.data_dir, "bench-tls")?;
    let everyone = cases(arguments)
        .iter()
        .map(|case| case.clients)
        .max()
        .unwrap_or(1);
    let mut clusters = Vec::new();
    for security in CONTENDERS {
        let own = folder.path().join(format!("{security:?}").to_lowercase());
        convoy_files::ensure_folder(&own)?;
        let mut ours = Ours::start(spawner, &own, security).await?;
        ours.prepare(everyone).await?;
        clusters.push(ours);
    }
    let mut rows = Vec::new();
    for case in cases(arguments) {
        rows.push(measure(&clusters, case, arguments).await?);
    }
    let mut gaps = [Vec::new(), Vec::new()];
    for index in (0..arguments.kills as usize).flat_map(|kill| rotation(CONTENDERS.len(), kill)) {
        gaps[index].push(1e6 * gap::of_ours(&mut clusters[index], spawner).await?);
    }
    rows.push(Row {
        what: "no write after the leader is killed".to_owned(),
        plaintext_and_tls_us: gaps,
    });
    print_line(ratios(&rows));
    // The cluster in plaintext would only take time from the other.
    let secured = clusters.into_iter().next_back();
    let mut storm = None;
    if let Some(mut ours) = secured.filter(|_| arguments.agents > 0) {
        let figures = storm::measure(&mut ours, arguments.agents as usize, spawner).await?;
        print_line(table::storm(&figures));
        storm = Some(figures);
    }
    report.write(json!({
        "benchmark": "coordinator with TLS",
        "turn_ms": arguments.turn_ms,
        "rows": rows,
        "leader_killed_with_agents": storm,
    }))
}

async fn measure(
    clusters: &[Ours],
    case: Case,
    arguments: &CoordinatorArguments,
) -> anyhow::Result<Row> {
    let length = Duration::from_millis(arguments.turn_ms.into());
    let mut times = [Vec::new(), Vec::new()];
    // The first round does not count: memory is found.
    for round in 0..=arguments.rounds.get() as usize {
        for index in rotation(CONTENDERS.len(), round) {
            let clients = clusters[index]
                .clients(case.clients, case.connections)
                .await?;
            let mut clients = clients.into_iter().map(Client::Ours).collect();
            let turn = load::turn(&mut clients, case.work, length).await?;
            times[index].extend((round > 0).then_some(1e6 / turn.rate));
        }
    }
    eprint_line(format_args!("{}: done", table::name(case)));
    Ok(Row {
        what: format!("{}, for each answer", table::name(case)),
        plaintext_and_tls_us: times,
    })
}

fn ratios(rows: &[Row]) -> String {
    let mut table = headed(&["", "plaintext, us", "TLS, us", "TLS / plaintext [95 %]"]);
    for Row {
        what,
        plaintext_and_tls_us: [plaintext, tls],
    } in rows
    {
        let median = |times| {
            Spread::of(times).map_or_else(String::new, |spread| format!("{:.1}", spread.median))
        };
        let ratio = Interval::of_ratios(tls, plaintext);
        let ratio = ratio.map_or_else(String::new, |ratio| {
            format!("{:.2} [{:.2} - {:.2}]", ratio.median, ratio.low, ratio.high)
        });
        table.add_row([what, &median(plaintext), &median(tls), &ratio]);
    }
    format!("\nmedians of all rounds\n{table}")
}
