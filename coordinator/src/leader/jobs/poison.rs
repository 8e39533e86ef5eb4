//! Data that ends whoever computes it.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::order::SampleOrder;
use convoy_common::partition::EpochPlan;
use convoy_common::spec::JobSpec;
use convoy_state_machine::job::{Crashes, Job, WorkerProcess};
use convoy_state_machine::limits::MAX_CRASHES;
use convoy_state_machine::worker_set::format_workers;

/// Samples that are named; a data shard may have thousands.
const NAMED_SAMPLES: usize = 8;

/// Why the data of one step is likely to end whoever computes it.
pub(super) fn poisoned(job: &Job) -> Option<String> {
    let crashes = job.crashes.as_ref()?;
    let mut workers = crashes.workers.clone();
    let times = workers.len();
    workers.sort_unstable();
    workers.dedup();
    if times < MAX_CRASHES || (workers.len() < 2 && job.size() > 1) {
        return None;
    }
    let shards: Vec<String> = crashes.shards.iter().map(ToString::to_string).collect();
    let last = crashes
        .workers
        .last()
        .and_then(|last| job.workers.get(last));
    let last = match last.map(|last| &last.process) {
        Some(WorkerProcess::Ended(obituary)) => {
            let lines = obituary.last_lines.iter().map(|line| format!("\n  {line}"));
            format!(
                "; the last one: {}{}",
                obituary.description,
                lines.collect::<String>()
            )
        }
        Some(
            WorkerProcess::Assigned | WorkerProcess::Started { .. } | WorkerProcess::Evicted { .. },
        )
        | None => String::new(),
    };
    Some(format!(
        "{times} crashes in a row soon after step {} on {}, which owned data shards {}{}: another try makes no sense{last}",
        crashes.start,
        format_workers(&workers),
        shards.join(", "),
        samples(job, crashes).unwrap_or_default(),
    ))
}

/// What the step after the last complete one has for these data shards, as the end of a sentence.
fn samples(job: &Job, crashes: &Crashes) -> Option<String> {
    let spec = JobSpec::from_json(job.spec.json()).ok()?;
    let samples = job.dataset.as_ref()?.train_samples;
    let global_batch = spec.training.global_batch.into();
    let plan = EpochPlan::new(samples, global_batch, spec.data_shards()).ok()?;
    let StepIndex(step) = crashes.start;
    if step > 0 && step.is_multiple_of(plan.steps()) {
        // It may have been the evaluation of the epoch before.
        return None;
    }
    let epoch = EpochIndex(u32::try_from(step / plan.steps()).ok()?);
    let order = SampleOrder::new(spec.training.seed, epoch, samples);
    let shards = crashes.shards.iter();
    let positions = shards.flat_map(|shard| plan.shard(step % plan.steps(), *shard));
    let named: Vec<String> = positions
        .clone()
        .take(NAMED_SAMPLES)
        .map(|position| order.sample_at(position).to_string())
        .collect();
    let more = match positions.count().saturating_sub(named.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(" with training samples {}{more}", named.join(", ")))
}
