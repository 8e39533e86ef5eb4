//! `convoy data show`: draws samples, as the network receives them, on one contact sheet (a PNG
//! grid).

mod sheet;
mod tiles;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use convoy_cli::failure::emit;
use convoy_cli::formatting::grouped;
use convoy_cli::spec_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::order::SampleOrder;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::{Balance, JobSpec};
use convoy_common::task::Task;
use convoy_data::{
    BalancedEpochs, BatchMaker, BatchRequest, Dataset, Pipeline, SampleOrdering, Split, Transform,
};
use convoy_output::{eprint_line, print_line};

use crate::arguments::{ShowDataArguments, SplitName};
use tiles::TilePainter;

pub(crate) fn show_data(arguments: &ShowDataArguments) -> anyhow::Result<ExitCode> {
    let mut spec: JobSpec = convoy_toml_files::read(&arguments.spec)?;
    spec.training.seed = arguments.seed.unwrap_or(spec.training.seed);
    let data = spec_file::data_table(&spec)?;
    let task = convoy_network::model_task(&spec.model).context("model.file can't be used")?;
    let source = spec_file::data_source(&spec)?;
    let (splits, notes) =
        spec_file::inspect_data(&source, data, spec.model.classes, task.as_ref(), false)?;
    notes.iter().for_each(emit);
    let (name, dataset) = match arguments.split {
        SplitName::Train => ("training", splits.train),
        SplitName::Test => ("test", splits.test),
        SplitName::Validation => (
            "validation",
            splits.validation.ok_or_else(|| {
                Diagnostic::error(Code::INVALID_USAGE, "the spec has no validation split")
                    .hint("set data.validation or data.validation_share, or show another --split")
            })?,
        ),
    };
    let count = u64::from(arguments.count).min(dataset.len() as u64);
    let is_training = arguments.split == SplitName::Train;
    let batches = match is_training {
        true => training_samples(&spec, task.as_ref(), &dataset, count)?,
        false => evaluation_samples(&spec, &dataset, count, source.example_span(dataset.len()))?,
    };
    let mut painter = TilePainter::new(data, task.unwrap_or_default(), &*dataset);
    let mut tiles = Vec::new();
    while let Some(batch) = batches.next() {
        tiles.push(painter.tile(&batch?));
    }
    let title = format!(
        "{count} of {}{} {name} samples, {}, seed {}",
        if source.is_sampled() { "about " } else { "" },
        grouped(dataset.estimated_len()),
        dataset.shape(),
        spec.training.seed
    );
    let default_path = || PathBuf::from(format!("{}-{name}.png", spec.name));
    let out = arguments.out.clone().unwrap_or_else(default_path);
    sheet::compose(&title, &tiles, &painter.legend()).save(&out)?;
    let augment = &data.augment;
    if is_training && (augment.mixup > 0.0 || augment.cutmix > 0.0) {
        emit(&Diagnostic::note(
            "mixup and cutmix are not shown; they mix these images in the training step",
        ));
    }
    if dataset.shape().channels > 3 {
        emit(&Diagnostic::note(
            "the first three channels are shown as red, green and blue",
        ));
    }
    painter.unrenderable_names().iter().for_each(eprint_line);
    print_line(format_args!("wrote {}: {title}", out.display()));
    Ok(ExitCode::SUCCESS)
}

fn single_sample_request(step: u64, shard: ShardIndex, position: u64) -> BatchRequest {
    BatchRequest {
        split: Split::Train,
        epoch: EpochIndex(0),
        step: StepIndex(step),
        shard,
        positions: position..position + 1,
    }
}

/// Returns the first samples that the job trains on, with their augmentation.
fn training_samples(
    spec: &JobSpec,
    task: Option<&Task>,
    dataset: &Arc<dyn Dataset>,
    count: u64,
) -> anyhow::Result<Pipeline> {
    let data = spec_file::data_table(spec)?;
    let (seed, shape) = (spec.training.seed, dataset.shape());
    let unaugmented = Transform::evaluation(shape, &data.mean, &data.std)?;
    let transform = match task {
        // A task's dataset augments images itself, since the targets must be transformed too.
        Some(_) => unaugmented.clone(),
        None => Transform::training(shape, &data.mean, &data.std, &data.augment, seed)?,
    };
    let is_balanced = spec.training.balance_classes == Balance::Sampling;
    let balanced = is_balanced.then(|| BalancedEpochs::new(&**dataset, seed).map(Arc::new));
    let maker = |transform, ordering| BatchMaker::new(Arc::clone(dataset), transform, ordering);
    let train =
        maker(transform, SampleOrdering::Shuffled { seed })?.with_balancing(balanced.transpose()?);
    // The pipeline needs a batch maker for evaluation too, but no request here uses it.
    let unused = maker(unaugmented, SampleOrdering::Sequential)?;
    let plan = SamplePlan::from_spec(spec, dataset.len() as u64)?.pass;
    // One request per sample, in the order of the first epoch, so that each batch is one tile.
    let requests = (0..plan.steps()).flat_map(move |step| {
        (0..plan.data_shards())
            .map(ShardIndex)
            .flat_map(move |shard| {
                let positions = plan.shard(step, shard);
                positions.map(move |position| single_sample_request(step, shard, position))
            })
    });
    Ok(Pipeline::start_job(
        train.with_windows(plan),
        unused,
        None, // no validation split
        requests.take(count as usize),
        1, // threads
        1, // batches to prefetch
    )?)
}

/// Picks samples at random among the first `span`, since adjacent ones are often all of one class.
fn evaluation_samples(
    spec: &JobSpec,
    dataset: &Arc<dyn Dataset>,
    count: u64,
    span: usize,
) -> anyhow::Result<Pipeline> {
    let data = spec_file::data_table(spec)?;
    let transform = Transform::evaluation(dataset.shape(), &data.mean, &data.std)?;
    let order = SampleOrder::new(spec.training.seed, EpochIndex(0), count.max(span as u64));
    // A pipeline with a single dataset serves it as the training split.
    let requests = (0..count)
        .map(move |position| single_sample_request(0, ShardIndex(0), order.sample_at(position)));
    let (dataset, ordering) = (Arc::clone(dataset), SampleOrdering::Sequential);
    // One thread, which prefetches one batch.
    Ok(Pipeline::start(
        dataset, transform, ordering, requests, 1, 1,
    )?)
}
