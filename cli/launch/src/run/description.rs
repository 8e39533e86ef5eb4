//! The lines with which `convoy run` describes a run before it shows its progress.

use convoy_cli::formatting::{count, relative_to, size};
use convoy_cli::spec_file::Workload;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_inputs::CodeFiles;

use super::preflight::PreparedRun;
use crate::allocation::AllocationNode;

/// A function that returns a warning if the spec's data shards (the parts of each batch) are too
/// small for these workers.
pub type ShardWarning =
    fn(spec: &JobSpec, data: &Workload, workers: u32, on_gpus: bool) -> Option<Diagnostic>;

/// Describes the job, its data and its starting weights.
pub(super) fn job(
    prepared: &PreparedRun<'_>,
    on_gpus: bool,
    shard_warning: ShardWarning,
) -> Vec<String> {
    let (spec, workload) = (&prepared.setup.spec, &prepared.setup.workload);
    let (epochs, batch) = (spec.training.epochs.into(), spec.training.global_batch);
    let steps = match workload {
        Some(workload) => format!(
            "{} of {batch} images",
            count(workload.plan.total_steps(), "step")
        ),
        None => format!("steps of {batch} samples"),
    };
    let spares = match prepared.spares {
        0 => String::new(),
        spares => format!(" and {}", count(spares.into(), "spare")),
    };
    let mut lines = vec![format!(
        "job {}: {}{spares} for {} ({steps})",
        prepared.job(),
        count(prepared.workers.into(), "worker"),
        count(epochs, "epoch"),
    )];
    lines.extend(code(prepared));
    if !prepared.is_resume {
        let notes = prepared.setup.code.iter().flat_map(CodeFiles::notes);
        lines.extend(notes.map(|note| note.render()));
        lines.extend(prepared.setup.packages_warning.clone());
    }
    if let Some((line, warning)) = convoy_cli::streaming::announcement(spec) {
        lines.push(line);
        lines.extend(warning.iter().map(Diagnostic::render));
    }
    if let Some(workload) = workload {
        lines.push(format!("data: {} images", workload.describe_splits()));
        lines.extend(workload.notes.iter().map(Diagnostic::render));
    }
    lines.extend(prepared.setup.weights_summary.clone());
    // Skip the advice for a resumed run, whose spec can't be changed.
    if !prepared.is_resume {
        lines.extend(prepared.setup.spec_warning.iter().map(Diagnostic::render));
        if let Some(workload) = workload {
            let warning = shard_warning(spec, workload, prepared.workers, on_gpus);
            lines.extend(warning.iter().map(Diagnostic::render));
        }
    }
    // A fork has the name of its parent, which it continues already.
    if spec.fork.is_none()
        && let Some(job) = &prepared.unfinished
    {
        lines.push(format!(
            "job {job} did not finish: unless it is still running, you can continue it with --resume={job}"
        ));
    }
    lines
}

/// Says which code a job with a script runs, and in which Python.
fn code(prepared: &PreparedRun<'_>) -> Option<String> {
    let job = prepared.job();
    let python = match prepared.setup.spec.packages_file() {
        Some(file) => format!("a Python with the packages in {file:?}"),
        None => prepared.setup.python.as_ref()?.display().to_string(),
    };
    if prepared.is_resume {
        return Some(format!(
            "code: as saved when the job started, run by {python}; to pick up your later edits, \
             use `convoy fork {job}`"
        ));
    }
    if prepared.setup.stored.is_some() {
        return Some(format!("code: from the bucket, run by {python}"));
    }
    let (files, bytes) = prepared.setup.code.as_ref()?.totals();
    Some(format!(
        "code: {} ({}), run by {python}",
        count(files, "file"),
        size(bytes)
    ))
}

/// Describes the nodes, and where their logs and the dashboard are. The dashboard's URL has no
/// token, which would end up in logs; the page explains how to sign in.
pub(super) fn cluster(prepared: &PreparedRun<'_>, node: &AllocationNode) -> Vec<String> {
    let (setup, roster, founder) = (&prepared.setup, node.roster(), node.founder_address());
    let dashboard = |key_flag: &str| {
        format!(
            "dashboard: {founder}/ (or in a terminal: `convoy top --coordinator {founder}{key_flag}`)"
        )
    };
    if node.is_local() {
        let mut lines = vec![dashboard("")];
        if prepared.options.verbose {
            let pid = node.agent.pid();
            let log = relative_to(&setup.folder, node.agent.log());
            lines.push(format!("agent started: pid {pid}, log {log}"));
        }
        return lines;
    }
    let unit = node.launch.slurm.as_ref().map_or("node", |_| "task");
    let slot = if node.launch.gpus { "GPU" } else { "slot" };
    let slots = count(roster.slots.into(), slot);
    let mut lines = vec![format!(
        "on {} with {slots} and {}; logs in {}",
        count(roster.nodes.into(), unit),
        count(
            node.caller.endpoints().addresses().len() as u64,
            "coordinator"
        ),
        relative_to(&setup.folder, &node.agent.log().with_file_name("")),
    )];
    let (used, spares) = (
        prepared.workers + prepared.spares,
        setup.spec.elastic.spares,
    );
    // The number of workers that would leave slots for all spares.
    let fitting = roster.slots.saturating_sub(spares).max(1);
    if prepared.spares < spares {
        let headline = format!(
            "only {} of {} can start, because the workers need the other slots",
            prepared.spares,
            count(spares.into(), "spare"),
        );
        let missing = count((spares - prepared.spares).into(), slot);
        let warning = Diagnostic::warning(Code::TOO_FEW_SLOTS, headline).hint(format!(
            "add {missing}, or write a spec for fewer workers with `convoy new --workers {fitting}`"
        ));
        lines.push(warning.render());
    }
    if used < roster.slots {
        let (workers, bounds) = (prepared.workers, setup.spec.worker_bounds());
        let key = match bounds.max_workers < bounds.data_shards {
            true => "elastic.max_workers",
            false => "training.data_shards",
        };
        let headline = format!("only {used} of {slots} will be used, because {key} = {workers}");
        let hint =
            format!("to use all of them, write a spec with `convoy new --workers {fitting}`");
        let warning = Diagnostic::warning(Code::WORKER_COUNT, headline).hint(hint);
        lines.push(warning.render());
    }
    let key = node.launch.key_file.as_deref();
    let key_flag = key.map(|file| format!(" --cluster-key {}", relative_to(&setup.folder, file)));
    lines.push(dashboard(&key_flag.unwrap_or_default()));
    lines
}
