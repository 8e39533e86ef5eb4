//! Detects poison data: a step whose samples crash every worker that computes them.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::order::SampleOrder;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::{Balance, JobSpec};
use convoy_state_machine::failure;
use convoy_state_machine::job::{Crashes, Job, WorkerProcess};
use convoy_state_machine::limits::MAX_CRASHES;
use convoy_state_machine::worker_set::format_workers;

/// The limit on samples named in a message. A data shard (a worker's part of a batch) may have
/// thousands.
const MAX_LISTED_SAMPLES: usize = 8;

/// The reason to fail the job, if repeated crashes point to the data of one step.
pub(super) fn poison_failure(job: &Job) -> Option<Diagnostic> {
    let crashes = job.crashes.as_ref()?;
    let mut workers = crashes.workers.clone();
    let crash_count = workers.len();
    workers.sort_unstable();
    workers.dedup();
    // If only one of several workers crashes, its node is a likelier cause than the data.
    let is_one_of_several = workers.len() < 2 && job.size() > 1;
    if crash_count < MAX_CRASHES || is_one_of_several {
        return None;
    }
    let shards: Vec<String> = crashes.shards.iter().map(ToString::to_string).collect();
    let last = crashes
        .workers
        .last()
        .and_then(|last| job.workers.get(last));
    let text = format!(
        "{crash_count} crashes in a row soon after step {} on {}, which owned data shards \
         {}{}. The data may be the cause, so Convoy stopped retrying",
        crashes.start,
        format_workers(&workers),
        shards.join(", "),
        suspected_samples(job, crashes).unwrap_or_default(),
    );
    let Some(WorkerProcess::Ended(exit_report)) = last.map(|last| &last.process) else {
        return Some(Diagnostic::error(Code::WORKER_FAILED, text));
    };
    let text = format!("{text}. Last crash: {}", exit_report.description);
    let failure = failure::from_text(Code::WORKER_FAILED, &text);
    Some(failure::with_last_lines(failure, exit_report))
}

/// The samples of the suspected shards in the first incomplete step, as a suffix for the message.
fn suspected_samples(job: &Job, crashes: &Crashes) -> Option<String> {
    let spec = JobSpec::from_json(job.spec.json()).ok()?;
    let StepIndex(step) = crashes.start;
    let plan = SamplePlan::from_spec(&spec, job.dataset.as_ref()?.train_samples).ok()?;
    if step > 0 && step.is_multiple_of(plan.steps_per_epoch()) {
        // The crash may have been in the previous epoch's evaluation instead.
        return None;
    }
    describe_samples(job, &spec, crashes.start, &crashes.shards)
}

/// Lists the samples that `shards` have in the step after `completed`, as a suffix for a message.
pub(super) fn describe_samples(
    job: &Job,
    spec: &JobSpec,
    completed: StepIndex,
    shards: &[ShardIndex],
) -> Option<String> {
    let is_balanced = spec.training.balance_classes == Balance::Sampling;
    let has_blocks = spec.streaming().is_some() || spec.raw_data().is_some();
    if has_blocks || is_balanced || spec.has_sampler() {
        // The sample order then depends on the data's blocks, its labels or a script's sampler,
        // which only the workers know.
        return None;
    }
    let samples = job.dataset.as_ref()?.train_samples;
    let plan = SamplePlan::from_spec(spec, samples).ok()?;
    let order = SampleOrder::new(spec.training.seed, plan.pass_of(completed), samples);
    let shards = shards.iter();
    let positions = shards.flat_map(|shard| plan.positions(completed, *shard));
    let listed: Vec<String> = positions
        .clone()
        .take(MAX_LISTED_SAMPLES)
        .map(|position| order.sample_at(position).to_string())
        .collect();
    let more = match positions.count().saturating_sub(listed.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        " with training samples {}{more}",
        listed.join(", ")
    ))
}
