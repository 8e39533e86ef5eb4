//! Recomputes one data shard (part of a batch) for replay or NaN diagnosis. It measures each
//! operation, and if the shard gives a NaN or infinity, finds the samples that cause it.
//!
//! **Invariant:** an inspection leaves the training state unchanged and runs no all-reduce.

use std::ops::Range;

use convoy_common::spec::Precision;
use convoy_data::Batch;
use convoy_replay::inspection::{
    InspectedSample, InspectionRequest, LOSS_LAYER, LargestValue, LayerOutput, Magnitude,
    Operation, SampleDescription, ShardFailure, ShardInspection, find_failing_rows, other_rows,
};
use convoy_replay::losses::{SampleLoss, Scores};
use convoy_replay::picture::Picture;
use convoy_torch::{backward_on_this_thread, clear_autocast_cache, to_i64};
use tch::{Device, Kind, TchError, Tensor};

use crate::error::TrainingError;
use crate::fields::Fields;
use crate::forward::{ForwardInputs, ForwardOutput};
use crate::model::{NamedTensor, Pass, dropout_seed};
use crate::sample_outputs::unscored_outputs;
use crate::trainer::Trainer;

/// The result of a forward and a backward pass.
struct CheckedPass {
    forward: ForwardOutput,
    loss: f64,
    bad_buffer: Option<String>,
    is_finite: bool,
}

impl Trainer {
    /// Inspects the `batch` of a shard, in a step of `batch_samples` samples. The returned sample
    /// descriptions have no file names.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn inspect(
        &mut self,
        request: InspectionRequest<'_>,
        batch: &Batch,
        batch_samples: u64,
    ) -> Result<ShardInspection, TrainingError> {
        self.enter_step(request.step);
        self.buffers.begin_step().map_err(torch_error)?;
        let seed = dropout_seed(self.seed, request.step, request.shard);
        let (pass, divisor) = (Pass::Training { seed }, batch_samples as f64);
        // `true`: load the images even if their features are cached.
        let mut inputs = self.load_inputs(batch, pass, true)?;
        self.perturb_images(batch, &mut inputs, pass, divisor / self.loss_scale.factor())?;

        self.model.observe()?;
        let checked = self.check_pass(&inputs, pass, divisor);
        // End the observation before returning any error of the pass.
        let mut operations = self.model.take_operations()?;
        let checked = checked?;
        (request.on_progress)();
        if !self.model.has_loss() {
            operations.push(spec_loss(checked.loss, operations.len()));
        }
        let samples = self.inspect_samples(request, batch, &inputs, &checked.forward);
        let mut inspection = ShardInspection {
            samples: samples.map_err(torch_error)?,
            layer_outputs: layer_outputs(&operations),
            operations,
            failure: None,
        };
        if checked.is_finite {
            return Ok(inspection);
        }

        // Reload the batch without mixup or CutMix, so that each row is exactly one sample.
        let inputs = self.load_inputs(batch, Pass::Evaluation, true)?;
        let failing_rows = find_failing_rows(batch.len(), |rows| {
            (request.on_progress)();
            let selected = select_rows(&inputs, rows).map_err(torch_error)?;
            Ok::<_, TrainingError>(!self.check_pass(&selected, pass, divisor)?.is_finite)
        })?;
        let largest_inputs =
            |rows: &[usize]| self.largest_inputs(&inputs, rows).map_err(torch_error);
        let failing_inputs = largest_inputs(failing_rows.get(..1).unwrap_or_default())?;
        let other_inputs = largest_inputs(&other_rows(batch.len(), &failing_rows))?;
        // Find the operation that returned the loss. For a custom loss, it is the last one that has
        // a gradient and a non-finite output. Otherwise it is `spec_loss`, which was appended
        // above.
        let is_loss = |one: &Operation| one.has_bad_output() && one.gradient.is_some();
        let bad_loss = match self.model.has_loss() {
            true => inspection.operations.iter().rposition(is_loss),
            false => Some(inspection.operations.len() - 1),
        };
        // Convert rows of the unmixed batch to rows of `inspection.samples`, which mixing may have
        // reversed.
        let row_of = |row: usize| inspection.row_of(batch.samples[row]);
        inspection.failure = Some(ShardFailure {
            bad_loss: bad_loss.filter(|_| !checked.loss.is_finite()),
            bad_buffer: checked.bad_buffer,
            failing_rows: failing_rows.into_iter().filter_map(row_of).collect(),
            failing_inputs,
            other_inputs,
            largest_weight: largest_of(&self.model.registry.parameters).map_err(torch_error)?,
            is_f16: self.precision == Precision::F16,
        });
        Ok(inspection)
    }

    /// Runs a forward and a backward pass, and checks that they are finite. It uses no loss scale,
    /// because a step is skipped only if it fails even with the smallest scale.
    fn check_pass(
        &mut self,
        inputs: &ForwardInputs,
        pass: Pass,
        divisor: f64,
    ) -> Result<CheckedPass, TrainingError> {
        if self.stages() > 1 {
            backward_on_this_thread();
        }
        let forward = self.forward_with(None, inputs, pass);
        let checked =
            forward.and_then(|forward| self.check_backward(forward, divisor).map_err(torch_error));
        self.buffers.restore().map_err(torch_error)?;
        clear_autocast_cache()?;
        checked
    }

    fn check_backward(
        &self,
        forward: ForwardOutput,
        divisor: f64,
    ) -> Result<CheckedPass, TchError> {
        let registry = &self.model.registry;
        let parameters = registry.parameters.iter().map(|named| &named.tensor);
        let parameters = Vec::from_iter(parameters.filter(|tensor| tensor.requires_grad()));
        let generator = self.model.lock_generator();
        // Unlike `backward`, this neither accumulates gradients nor calls their hooks.
        let scaled = forward.loss.f_div_scalar(divisor)?;
        let gradients = Tensor::f_run_backward(&[scaled], &parameters, false, false)?;
        drop(generator);
        let (loss, buffer) = (
            forward.loss.f_double_value(&[])?,
            largest_of(&registry.buffers)?,
        );
        let mut is_finite = loss.is_finite() && buffer.value.is_finite();
        for gradient in &gradients {
            is_finite &= largest(gradient)?.is_finite();
        }
        Ok(CheckedPass {
            forward,
            loss,
            bad_buffer: (!buffer.value.is_finite()).then_some(buffer.name),
            is_finite,
        })
    }

    fn inspect_samples(
        &mut self,
        request: InspectionRequest<'_>,
        batch: &Batch,
        inputs: &ForwardInputs,
        forward: &ForwardOutput,
    ) -> Result<Vec<InspectedSample>, TchError> {
        let is_classifier = self.task().is_classifier;
        let mut outputs = unscored_outputs(batch, inputs.mix_ratio, is_classifier);
        outputs.scores = match self.sample_losses(batch.len())? {
            Some(losses) => Scores::losses(to_floats(&losses)?),
            None if is_classifier => Scores::Logits(to_floats(&forward.outputs)?),
            None => Scores::losses(Vec::new()),
        };
        let losses: Vec<SampleLoss> = outputs.losses();
        let shape = self.inputs.shape;
        let images = match request.with_pictures && !self.task().without_image {
            true => to_floats(&inputs.images)?,
            false => Vec::new(),
        };
        let mut images = images.chunks(shape.values().max(1));
        let sample = |(row, index): (usize, &u64)| {
            let shape = [shape.channels, shape.height, shape.width];
            let description = SampleDescription {
                index: *index,
                file: None,
                picture: images
                    .next()
                    .and_then(|image| Picture::from_planes(image, shape)),
            };
            InspectedSample::new(description, losses.get(row))
        };
        Ok(outputs.samples.iter().enumerate().map(sample).collect())
    }

    fn largest_inputs(
        &self,
        inputs: &ForwardInputs,
        rows: &[usize],
    ) -> Result<Vec<(String, f64)>, TchError> {
        let rows = Tensor::f_from_slice(&Vec::from_iter(rows.iter().copied().map(to_i64)))?;
        let names = self.task().fields().map(|field| field.name.as_str());
        let fields = names.zip(inputs.fields.inputs.iter().chain(&inputs.fields.targets));
        let measure = |(name, tensor): (&str, &Tensor)| {
            let selected = tensor.f_index_select(0, &rows.f_to_device(tensor.device())?)?;
            Ok((name.to_owned(), largest(&selected)?))
        };
        [("the image", &inputs.images)]
            .into_iter()
            .chain(fields)
            .map(measure)
            .collect()
    }
}

/// A graph has no module boundaries, so a layer is a run of consecutive operations with its name.
/// Its output is that of the last one with a gradient, or else of the last one.
fn layer_outputs(operations: &[Operation]) -> Vec<LayerOutput> {
    let is_listed = |one: &&Operation| one.output.is_some() && one.layer != LOSS_LAYER;
    let listed = Vec::from_iter(operations.iter().filter(is_listed));
    let runs = listed.chunk_by(|one, next| one.layer == next.layer);
    let output_of = |run: &[&Operation]| {
        let with_gradient = run.iter().rfind(|one| one.gradient.is_some());
        let last = with_gradient.or(run.last())?;
        Some(LayerOutput {
            layer: last.layer.clone(),
            output: last.output?,
            gradient: last.gradient,
        })
    };
    runs.filter_map(output_of).collect()
}

/// Describes the loss that the spec's `[training]` section selects as the operation at `index`.
/// That loss is not part of a graph, so it has no observation of its own.
fn spec_loss(loss: f64, index: usize) -> Operation {
    let (rms, largest) = (loss.abs(), loss.abs());
    Operation {
        name: "cross_entropy".to_owned(),
        layer: LOSS_LAYER.to_owned(),
        reads: Vec::from_iter(index.checked_sub(1)),
        output: Some(Magnitude { rms, largest }),
        ..Operation::default()
    }
}

/// Selects `rows` as a batch. A single row is duplicated, since BatchNorm and exported networks
/// need at least two.
fn select_rows(inputs: &ForwardInputs, rows: Range<usize>) -> Result<ForwardInputs, TchError> {
    let select = |tensor: &Tensor| {
        let selected = tensor.f_narrow(0, to_i64(rows.start), to_i64(rows.len()))?;
        match rows.len() {
            1 => Tensor::f_cat(&[&selected, &selected], 0),
            _ => Ok(selected),
        }
    };
    let select_all = |tensors: &[Tensor]| tensors.iter().map(select).collect::<Result<_, _>>();
    Ok(ForwardInputs {
        images: select(&inputs.images)?,
        labels: select(&inputs.labels)?,
        fields: Fields {
            inputs: select_all(&inputs.fields.inputs)?,
            targets: select_all(&inputs.fields.targets)?,
        },
        mix_ratio: None,
    })
}

/// The largest absolute value, which is NaN if any value is.
fn largest(tensor: &Tensor) -> Result<f64, TchError> {
    match tensor.defined() && tensor.numel() > 0 {
        true => tensor.f_detach()?.f_abs()?.f_max()?.f_double_value(&[]),
        false => Ok(0.0),
    }
}

fn largest_of(tensors: &[NamedTensor]) -> Result<LargestValue, TchError> {
    let value = |named: &NamedTensor| Ok((named.name.clone(), largest(&named.tensor)?));
    let values: Result<Vec<_>, TchError> = tensors.iter().map(value).collect();
    Ok(LargestValue::among(values?))
}

/// Downloads a tensor's values as f32, in row-major order.
fn to_floats(tensor: &Tensor) -> Result<Vec<f32>, TchError> {
    let on_host = tensor.f_detach()?.f_to_device(Device::Cpu)?;
    Vec::try_from(on_host.f_to_kind(Kind::Float)?.f_reshape([-1])?)
}

fn torch_error(source: TchError) -> TrainingError {
    TrainingError::torch("inspect a data shard", source)
}
