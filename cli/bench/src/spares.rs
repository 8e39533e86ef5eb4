//! `convoy bench spares`: measures the throughput of a large job whose workers are killed or become
//! slow. A *spare* is an extra worker that stands by to take over from a lost or slow one.
//!
//! Each worker has one data shard (its part of each batch) and sleeps instead of computing it, so a
//! machine with few cores can show how much capacity a large job loses.

mod figures;
mod trial;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use convoy_output::print_line;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::rotation;
use serde_json::json;

use self::figures::Figures;
use self::trial::Trial;
use crate::arguments::developer::{SparesArguments, SparesCase};
use crate::recovery::{TORCHFT_DEPENDENCY_PIN, TORCHFT_VERSION};
use crate::report::BenchReport;

/// The digests of the final weights of undisturbed jobs, keyed by (data shards, steps).
type References = BTreeMap<(u32, u32), Vec<u8>>;

/// Runs the cases, prints each result and writes the JSON report.
///
/// # Errors
/// Fails if a case that runs Convoy fails. A failure of another system is only recorded.
pub(super) async fn run(arguments: &SparesArguments) -> anyhow::Result<()> {
    let report = BenchReport::start(&arguments.common).await?;
    let python = report
        .python()
        .context("this benchmark runs Python scripts: remove --without-python")?;
    let cases = match arguments.cases.as_slice() {
        [] => SparesCase::value_variants(),
        cases => cases,
    };
    let torchft = cases
        .contains(&SparesCase::Torchft)
        .then_some(TORCHFT_VERSION);
    if let Some(version) = torchft {
        python
            .ensure_package(("torchft", version), TORCHFT_DEPENDENCY_PIN)
            .await?;
    }
    let mut root = ScratchFolder::create(&arguments.data_dir, "bench-spares")?;
    let (mut rows, mut references, mut has_failed) = (Vec::new(), References::new(), false);
    let rounds = 0..arguments.common.rounds.get() as usize;
    for index in rounds.flat_map(|round| rotation(cases.len(), round)) {
        let folder = root.path().join(format!("case-{}", rows.len() + 1));
        let trial = Trial::new(arguments, cases[index], python, folder);
        print_line(format_args!("\n{trial}"));
        let mut row = match run_and_check(&trial, &mut references).await {
            Ok(figures) => json!(figures),
            Err(error) => {
                print_line(format_args!("  failed: {error:#}"));
                has_failed |= trial.is_convoy();
                root.keep();
                json!({ "failed": format!("{error:#}") })
            }
        };
        row["case"] = json!(cases[index]);
        row["workers"] = json!(trial.workers);
        rows.push(row);
    }
    report.write(json!({
        "benchmark": "spares",
        "sleep_per_shard_ms": arguments.step_ms,
        "load_s": arguments.load_s,
        "every_s": arguments.every_s,
        "seed": arguments.seed,
        "torchft": torchft,
        "heartbeat_ms": arguments.heartbeat_ms,
        "collective_timeout_ms": arguments.collective_timeout_ms,
        "rows": rows,
    }))?;
    ensure!(
        !has_failed,
        "Convoy failed in a benchmark case: see the logs in {}",
        root.path().display()
    );
    Ok(())
}

/// Measures one trial. For Convoy, also checks that the final weights equal those of an undisturbed
/// run.
async fn run_and_check(trial: &Trial<'_>, references: &mut References) -> anyhow::Result<Figures> {
    let mut group = trial.start().await?;
    let figures = trial.measure(&mut group).await?;
    print_line(&figures);
    if let Some(weights) = trial.finish(group).await? {
        let expected = match references.entry((trial.workers, trial.steps())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(entry) => entry.insert(trial.undisturbed_weights().await?),
        };
        ensure!(
            weights == *expected,
            "the final weights differ from those of a run without faults"
        );
        print_line(
            "  passed the audit; the weights match those of a one-worker run without faults",
        );
    }
    Ok(figures)
}
