//! `convoy bench nodes`: finds the nodes that compute or communicate more slowly than their peers
//! or a baseline, and drains them on request. The measurements come from a job with a worker in
//! every slot, so no other job disturbs them.

mod figures;
mod local;
mod table;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{count, one_line};
use convoy_cli::result_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::scheduling::{CPU_LABEL, GPU_LABEL};
use convoy_common::spec::AllreduceBenchmark;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_toml_files::baseline::Baseline;
use serde_json::json;

use self::figures::{NodeSpeed, node_speeds};
use self::verdict::{Margins, Verdict};
use crate::allreduce::nodes::run_job;
use crate::arguments::NodesArguments;
use crate::cluster::JobRunner;
use crate::report::BenchReport;

pub(crate) use self::local::self_test;

/// Large enough that bandwidth matters more than latency. Baselines depend on it.
const MESSAGE_BYTES: u64 = 16 << 20;

/// Compares the nodes, and fails if any is weak.
pub(crate) async fn run(arguments: &NodesArguments, runner: &mut JobRunner) -> anyhow::Result<()> {
    let weak = find_weak_nodes(arguments, runner).await?;
    if weak.is_empty() {
        return Ok(());
    }
    let headline = format!(
        "found {}: {}",
        count(weak.len() as u64, "weak node"),
        one_line(&weak.join(", "))
    );
    let hint = match arguments.drain {
        true => "after a repair, run `convoy drain NODE --undo`",
        false => "to keep jobs off weak nodes, add --drain",
    };
    bail!(Diagnostic::error(Code::WEAK_NODE, headline).hint(hint))
}

/// Measures the nodes, reports the results, and drains if asked to. Returns the weak nodes.
async fn find_weak_nodes(
    arguments: &NodesArguments,
    runner: &mut JobRunner,
) -> anyhow::Result<Vec<String>> {
    let report = BenchReport::for_cluster(arguments.rounds, &arguments.file)?;
    if let Some(file) = &arguments.save_baseline {
        result_file::check("--save-baseline", file)?;
    }
    let nodes = runner.nodes().await?;
    let hardware = common_hardware(&nodes)?;
    let baseline = arguments.baseline.as_deref();
    let baseline = baseline
        .map(|file| read_baseline(file, &hardware))
        .transpose()?;
    let speeds = measure(&nodes, arguments.rounds, runner).await?;
    let margins = Margins {
        compute_percent: arguments.margin,
        link_percent: arguments.link_margin,
    };
    let verdicts = verdict::judge(&speeds, baseline.as_ref(), margins);
    print_line(table::describe(&verdicts, baseline.as_ref()));
    if let Some(file) = &arguments.save_baseline {
        let median = verdict::median_node(&speeds, &hardware).context("no node was measured")?;
        result_file::write_text(file, &toml::to_string(&median)?)?;
        print_line(format_args!("the baseline is in {}", file.display()));
    }
    let weak = verdicts.iter().filter(|verdict| verdict.is_weak());
    let weak = Vec::from_iter(weak.map(|verdict| verdict.speed.node.clone()));
    report.write(json!({
        "benchmark": "nodes",
        "hardware": hardware,
        "baseline": baseline,
        "nodes": verdicts,
        "weak_nodes": weak,
    }))?;
    if arguments.drain {
        drain(&verdicts, arguments.max_drained, runner).await?;
    }
    Ok(weak)
}

/// The hardware of all `nodes`. Only equal nodes can be compared, or share a job.
fn common_hardware(nodes: &[v1::NodeView]) -> anyhow::Result<String> {
    let hardware = |node: &v1::NodeView| {
        let label = node.labels.get(GPU_LABEL).or(node.labels.get(CPU_LABEL));
        label.map_or("CPU", String::as_str).to_owned()
    };
    let kinds = Vec::from_iter(BTreeSet::from_iter(nodes.iter().map(hardware)));
    match &kinds[..] {
        [only] => Ok(only.clone()),
        [] => bail!(
            Diagnostic::error(Code::NO_NODES, "no node accepts workers")
                .hint("`convoy nodes` shows which are lost or drained")
        ),
        several => {
            let kinds = one_line(&several.join(", "));
            let error = UsageError::new(format!("the nodes have different hardware: {kinds}"));
            Err(error
                .hint("compare one kind at a time, as with --require gpu=h100")
                .into())
        }
    }
}

fn read_baseline(file: &Path, hardware: &str) -> anyhow::Result<Baseline> {
    let baseline: Baseline = convoy_toml_files::read(file)?;
    if baseline.hardware != hardware {
        let error = UsageError::new(format!(
            "the baseline {} is for {:?}, but the nodes have {hardware:?}",
            file.display(),
            baseline.hardware
        ));
        let hint = "select other nodes with --require, or write another file with --save-baseline";
        return Err(error.hint(hint).into());
    }
    Ok(baseline)
}

/// The node's slots, apart from those that a fault keeps out of service. Slots that are withheld
/// for other reasons usually return soon.
fn working_slots(node: &v1::NodeView) -> u32 {
    let has_fault = node.load.as_ref().is_some_and(|load| load.fault.is_some());
    let withheld = node.withheld.as_ref().filter(|_| has_fault);
    let withheld = withheld.map_or(0, |withheld| withheld.slots);
    node.slots.saturating_sub(withheld)
}

async fn measure(
    nodes: &[v1::NodeView],
    rounds: u32,
    runner: &mut JobRunner,
) -> anyhow::Result<Vec<NodeSpeed>> {
    let workers: u32 = nodes.iter().map(working_slots).sum();
    ensure!(
        (1..=MAX_DATA_SHARDS).contains(&workers),
        "the nodes have {workers} working slots, but 1 to {MAX_DATA_SHARDS} can be compared at a \
         time; select others with --require"
    );
    let benchmark = AllreduceBenchmark {
        sizes_bytes: vec![MESSAGE_BYTES],
        rounds,
        measures_compute: true,
    };
    let results = run_job(runner, workers, benchmark).await?;
    // Remove the job now, or a drain would copy its files.
    runner.clean_up().await;
    let speeds = node_speeds(&results)?;
    for node in nodes {
        if !speeds.iter().any(|speed| speed.node == node.node_id) {
            let name = one_line(&node.node_id);
            eprint_line(format_args!(
                "{name} was not measured, because it ran no worker"
            ));
        }
    }
    Ok(speeds)
}

async fn drain(
    verdicts: &[Verdict],
    max_drained: Option<usize>,
    runner: &JobRunner,
) -> anyhow::Result<()> {
    // Ask again, since nodes may have been lost or drained meanwhile.
    let nodes = runner.nodes().await?;
    let working = nodes.iter().filter(|node| working_slots(node) > 0);
    let available = BTreeSet::from_iter(working.map(|node| node.node_id.as_str()));
    for verdict in verdict::nodes_to_drain(verdicts, &available, max_drained)? {
        let node = NodeId::try_from(verdict.speed.node.clone())?;
        let reason = format!("`convoy bench nodes` found it weak: {}", verdict.summary());
        runner.jobs.drain_node(&node, Some(&reason)).await?;
        print_line(format_args!("{node} is draining"));
    }
    Ok(())
}
