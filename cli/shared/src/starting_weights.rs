//! Validates a spec's network file (`model.file`) and starting weights (`model.init`) against each
//! other and the data, without building the network.

use std::ops::ControlFlow;
use std::path::Path;

use anyhow::{Context, bail};
use convoy_checkpoint::{Dtype, SCRIPT_KEY, WeightsFile};
use convoy_common::best::{RankingMetric, is_reserved};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::limits::MAX_CLASSES;
use convoy_common::metrics;
use convoy_common::schedule::Schedule;
use convoy_common::spec::{
    BestIs, Freeze, JobSpec, MemoryFormat, ModelName, ModelSpec, NetworkSource, Reproducibility,
    WeightsSource,
};
use convoy_common::task::Task;
use convoy_network::{
    BuiltInNetwork, NetworkDescription, NetworkError, NetworkFile, WeightMapping,
    standard_metric_names,
};

use crate::display::TransferBar;
use crate::failure::{UsageError, diagnose};
use crate::formatting::printable;
use crate::spec_file::Workload;

/// Validates the files, if the spec names any, and returns a one-line summary, followed by any
/// rendered warnings.
pub fn check(spec: &JobSpec, data: &Workload) -> anyhow::Result<Option<String>> {
    let Workload { model, images, .. } = data;
    let shape = [images.channels, images.height, images.width];
    if let Some(task) = &data.task {
        task.check_spec(spec)?;
    }
    if spec.python.is_some() {
        return Ok(None);
    }
    let path = match model.network() {
        NetworkSource::BuiltIn(_) => {
            check_built_in_metric(spec, model)?;
            return check_init(spec, data, shape);
        }
        NetworkSource::File(path) => path,
    };
    let file = open_custom_network(path, spec, (shape, model.outputs()));
    let file = file.context("model.file can't be used")?;
    check_memory_format(spec, &file)?;
    let RankingMetric { metric, direction } = ranking_metric(spec, &file.network)?;
    let mut summary = format!("network: {}", file.summary());
    if !is_reserved(&metric) {
        summary += &format!(
            "; the best epoch is the one with the {} {metric}",
            direction.name()
        );
    }
    if let Some(weights) = check_init(spec, data, shape)? {
        summary += &format!("; {weights}");
    }
    for warning in network_warnings(spec, data, path, &file.network) {
        summary += &format!("\n{}", warning.render());
    }
    Ok(Some(summary))
}

/// Refuses a network that may compute other results in the spec's memory format.
pub fn check_memory_format(spec: &JobSpec, file: &NetworkFile) -> anyhow::Result<()> {
    let is_channels_last = spec.training.memory_format == MemoryFormat::ChannelsLast;
    if is_channels_last && file.network.writes_through_reshape() {
        let headline = "the model modifies a reshaped tensor in place, and that write may be lost with channels_last";
        let hint = "export the model again, or set training.memory_format = \"contiguous\"";
        return Err(Diagnostic::error(Code::INVALID_MODEL, headline)
            .hint(hint)
            .into());
    }
    Ok(())
}

/// What may go wrong with the custom `network`, which was read from `path`.
fn network_warnings(
    spec: &JobSpec,
    data: &Workload,
    path: &Path,
    network: &NetworkDescription,
) -> Vec<Diagnostic> {
    let mut warnings = Vec::new();
    let mut warn = |headline: &str, hint: &str| {
        warnings.push(Diagnostic::warning(Code::INVALID_MODEL, headline).hint(hint));
    };
    let has_init = data.model.init.is_some();
    let may_be_untrained = !has_init && !network.is_trained;
    if may_be_untrained && spec.model.freeze == Freeze::Backbone {
        warn(
            "model.freeze freezes weights that may be untrained",
            "make sure that the model is pretrained",
        );
    }
    if may_be_untrained && spec.model.freeze_batch_norm {
        warn(
            "model.freeze_batch_norm freezes statistics that may be untrained",
            "make sure that the model is pretrained",
        );
    }
    let trained = WeightsFile::open(path).and_then(|file| file.trained_model());
    let has_other_classes = trained.is_ok_and(|trained| trained.classes != data.class_names);
    if has_other_classes && !has_init && !data.class_names.is_empty() && !data.is_sampled {
        warn(
            "the model was trained for other classes than this dataset has",
            "to fine-tune it, move its path from model.file to model.init, and set model.file to \
             the untrained model",
        );
    }
    let nondeterministic = Vec::from_iter(network.nondeterministic_gpu_operators());
    if spec.training.reproducibility == Reproducibility::Bitwise && !nondeterministic.is_empty() {
        let names = nondeterministic.join(", ");
        warn(
            &format!("GPUs have no deterministic kernel for {names}"),
            "set training.reproducibility = \"fast\" to train on GPUs",
        );
    }
    warnings
}

/// Fills the Hub's cache with `model.init`, for compute nodes that have no internet.
pub fn prefetch(spec: &JobSpec) -> Result<(), convoy_hub::HubError> {
    if let Some(WeightsSource::Hub(address)) = &spec.model.init {
        let hub = convoy_hub::for_job(spec);
        hub.check_available(address)?;
        convoy_hub::pin_and_download(&hub, address, TransferBar::start(false).progress())?;
    }
    Ok(())
}

/// Rejects a `training.best_by` metric that a built-in network lacks. Needs no data: an unspecified
/// class count is taken to be the maximum.
pub fn check_built_in_metric(spec: &JobSpec, model: &ModelSpec) -> Result<(), UsageError> {
    let (NetworkSource::BuiltIn(_), None) = (model.network(), &spec.python) else {
        return Ok(());
    };
    // The metrics don't depend on the images.
    let classifier = || Task::classifier([0; 3], model.classes.unwrap_or(MAX_CLASSES));
    let task = BuiltInNetwork::task(model).unwrap_or_else(classifier);
    let names = metrics::names(&task, standard_metric_names(&task));
    let ranking_metric = RankingMetric::from_spec(&spec.training, &names).map_err(|error| {
        UsageError(Diagnostic {
            code: Code::INVALID_VALUE,
            ..Diagnostic::from_error(&error)
        })
    })?;
    check_direction(&ranking_metric)
}

fn ranking_metric(spec: &JobSpec, network: &NetworkDescription) -> anyhow::Result<RankingMetric> {
    let task = network.task();
    let best = RankingMetric::from_spec(
        &spec.training,
        &metrics::names(&task, network.metric_names()),
    )?;
    let mut custom = network
        .metrics
        .iter()
        .flat_map(|metrics| &metrics.definitions);
    // Only for the standard metrics of a classifier is it known which direction is better.
    if task.is_classifier && !custom.any(|metric| metric.name == best.metric) {
        check_direction(&best)?;
    }
    Ok(best)
}

/// Rejects `best_is = "lowest"` for any standard metric other than the loss.
fn check_direction(RankingMetric { metric, direction }: &RankingMetric) -> Result<(), UsageError> {
    if *direction != BestIs::Lowest || metric == metrics::LOSS {
        return Ok(());
    }
    let headline = format!(
        "training.best_is can't be \"lowest\", because higher is always better for {metric}"
    );
    Err(UsageError(
        Diagnostic::error(Code::INVALID_VALUE, headline).hint("remove this key"),
    ))
}

/// Opens the network file and checks it against the data and the spec.
fn open_custom_network(
    path: &Path,
    spec: &JobSpec,
    (images, classes): ([usize; 3], u32),
) -> Result<NetworkFile, NetworkError> {
    let file = NetworkFile::open(path)?;
    file.check_data(images, classes)?;
    file.check_loss(spec.customizes_loss())?;
    Ok(file)
}

/// Validates and describes the fork point or the weights of `model.init`, if there are any.
fn check_init(
    spec: &JobSpec,
    data: &Workload,
    images: [usize; 3],
) -> anyhow::Result<Option<String>> {
    let Workload { model, plan, .. } = data;
    if let Some(fork) = &spec.fork {
        if data.is_sampled {
            return Ok(None);
        }
        spec.check_fork(data.train_samples, plan.steps_per_epoch())
            .map_err(|error| UsageError(error.diagnostic()))?;
        let rate = Schedule::from_spec(spec, plan.steps_per_epoch()).at(fork.step);
        let (parent, step) = (printable(&fork.job), fork.parent_step());
        return Ok(Some(format!(
            "fork: continues job {parent} after step {step}, at a learning rate of {rate:.3e}"
        )));
    }
    let Some(source) = &model.init else {
        return Ok(None);
    };
    let unusable = "model.init can't be used";
    let path = match source {
        WeightsSource::File(path) => path.clone(),
        WeightsSource::Hub(address) => convoy_hub::for_job(spec)
            .download(address, &mut |_| ControlFlow::Continue(()))
            .context(unusable)?,
    };
    let mut file = match WeightsFile::open(&path).context(unusable) {
        Err(error) if !path.exists() && !has_weights_extension(&path) => {
            bail!(diagnose(&error).hint(pretrained_hint(model.name)))
        }
        result => result?,
    };
    let is_from_script = file.metadata(SCRIPT_KEY).is_some();
    let mut weight_mapping = match WeightMapping::new(model, images, &file) {
        Err(error) if is_from_script => bail!(script_weights_error(&error)),
        result => result.context(unusable)?,
    };
    weight_mapping.match_classes(&file, &data.class_names);
    for name in weight_mapping.sources.values().map(|tensor| &tensor.name) {
        let tensor = file.read(name).context(unusable)?;
        if !are_finite(tensor.dtype, &tensor.bytes) {
            let name = printable(name);
            let headline = format!("{unusable}: {source} has NaN or infinite values in {name}");
            bail!(Diagnostic::error(Code::INVALID_MODEL, headline).hint("use another file"));
        }
    }
    Ok(Some(format!(
        "weights: starting from {source}, {weight_mapping}"
    )))
}

fn has_weights_extension(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(
        extension,
        Some("safetensors" | "pt" | "pth" | "bin" | "ckpt")
    )
}

/// The address of a built-in network's ImageNet weights, if it has any.
#[must_use]
pub fn pretrained_address(name: ModelName) -> Option<String> {
    (name != ModelName::SmallCnn).then(|| format!("hf://timm/{}.a1_in1k", name.as_str()))
}

/// The hint for a `model.init` such as "imagenet", which may not be meant as a path.
fn pretrained_hint(name: Option<ModelName>) -> String {
    match name.map(pretrained_address) {
        Some(Some(address)) => {
            format!("correct the path, or for ImageNet weights set model.init = \"{address}\"")
        }
        Some(None) => "correct the path, or remove model.init: only the ResNets have pretrained \
                       weights"
            .to_owned(),
        None => "correct the path, or write hf://OWNER/NAME for weights on the Hugging Face Hub"
            .to_owned(),
    }
}

fn script_weights_error(mismatch: &(dyn std::error::Error + 'static)) -> Diagnostic {
    let headline = "model.init was trained by a Python script and does not match this model";
    Diagnostic::error(Code::INVALID_MODEL, headline)
        .cause(Diagnostic::from_error(mismatch).summary())
        .hint(
            "continue the original job with `convoy fork`, or download its weights with `convoy \
             fetch` and load them in a script's model()",
        )
}

/// Whether all values are finite. Infinity and NaN have all exponent bits set, and the exponent is
/// in the last two bytes of a little-endian value.
fn are_finite(dtype: Dtype, bytes: &[u8]) -> bool {
    let exponent_mask = match dtype {
        Dtype::F16 => 0x7c00,
        Dtype::Bf16 | Dtype::F32 => 0x7f80,
        Dtype::F64 => 0x7ff0,
        Dtype::Bool | Dtype::U8 | Dtype::I32 | Dtype::I64 => return true,
    };
    let mut high_bytes = bytes.chunks(dtype.bytes()).filter_map(<[u8]>::last_chunk);
    high_bytes.all(|pair| u16::from_le_bytes(*pair) & exponent_mask != exponent_mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretrained_hint_fits_the_network() {
        let hint = pretrained_hint(Some(ModelName::Resnet50));
        assert!(hint.contains("hf://timm/resnet50.a1_in1k"), "{hint}");
        assert!(!pretrained_hint(Some(ModelName::SmallCnn)).contains("hf://"));
    }

    #[test]
    fn infinite_and_nan_weights_are_detected() {
        for value in [0.0, f32::MAX, f32::NEG_INFINITY, f32::NAN] {
            let double = f64::from(value).to_le_bytes();
            assert_eq!(
                are_finite(Dtype::F32, &value.to_le_bytes()),
                value.is_finite()
            );
            assert_eq!(are_finite(Dtype::F64, &double), value.is_finite());
        }
    }
}
